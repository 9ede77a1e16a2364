//! Contested and closed ports beside a host with 0.5.0.

use std::time::Duration;

use weft_lab::{Lab, Release};

use super::theft::change_to;
use crate::labels::{warns, words};
use crate::ports::leads_to;
use crate::ports::table::lists;

#[test]
fn order_of_claims_changes_only_when_all_hosts_are_upgraded() {
    let lab = Lab::new("released-ports");
    let hosts = lab.two();
    let [old, new] = &hosts;
    old.install(Release::Fifth);
    lab.cluster(&hosts);

    let _shop = old.serve_with(
        "shop",
        &words("--label weft.service=shop --label weft.ports=8080:80"),
    );
    let at_new = format!("{}:8080", new.v4());
    leads_to(&lab, old, &at_new, "shop");
    let _blog = new.serve_with("blog", &words("-p 8080:80"));
    warns(&lab, new, "older than 0.6.0");
    leads_to(&lab, old, &at_new, "shop");
    lists(&lab, new, "ports of h1 are unknown: an older weft");

    // Each version reads the other's closed ports.
    let _held = [(old, new, "9001"), (new, old, "9002")].map(|(host, other, port)| {
        let mut program = host.spawn_tool("own", &["serve", "--name", "own", "--port", port]);
        program.wait_for("ready", Duration::from_secs(10));
        let container = other.serve_with(&format!("c{port}"), &["-p", &format!("{port}:80")]);
        warns(
            &lab,
            other,
            &format!("{port}/tcp is in use on {} by lab-tool", host.name()),
        );
        (program, container)
    });

    change_to(old, Release::Current);
    warns(&lab, new, "weft port release 8080/tcp");
    new.weft(&words("port release 8080/tcp")).ok();
    leads_to(&lab, old, &at_new, "blog");

    change_to(new, Release::Fifth);
    leads_to(&lab, old, &at_new, "blog");
    leads_to(&lab, new, &format!("{}:8080", old.v4()), "shop");
    warns(&lab, new, "9001/tcp is in use on h1 by lab-tool");
}
