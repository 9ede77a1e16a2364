//! Services change their published ports, and never take a port from another service.

use weft_lab::{Container, Host, Lab};

fn update(host: &Host, publish: &str) {
    host.weft(&["service", "update", "web", "--publish", publish])
        .ok();
}

#[test]
fn a_published_port_can_move_to_one_address_and_back() {
    let lab = Lab::profiled("republished");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let _web = h1.serve("web", &[]);
    // "Any address", as written by container engines.
    let create = ["service", "create", "web", "--port", "80"];
    h1.weft(&[&create[..], &["--publish", "0.0.0.0:8080:80"]].concat())
        .ok();
    let client = format!("web {}", outside.v4());
    let answers = |host: &Host| {
        let out = outside.tool(&["ask", "tcp", &format!("{}:8080", host.v4())]);
        out.is_ok() && out.ok().starts_with(&client)
    };
    lab.wait("both hosts answer, and know the client", 20, || {
        answers(&h1) && answers(&h2)
    });
    update(&h1, &format!("{}:8080:80", h1.v4()));
    lab.wait("one does", 20, || answers(&h1) && !answers(&h2));
    update(&h2, "8080:80");
    lab.wait("both do again", 20, || answers(&h1) && answers(&h2));
}

#[test]
fn a_container_s_published_port_is_exclusive() {
    let lab = Lab::profiled("taken");
    let [h1, h2] = lab.pair();
    let server = [
        &Host::binary("lab-tool"),
        "serve",
        "--name",
        "shop",
        "--port",
        "80",
    ];
    let _shop = Container::start(&h2, "shop", &["-p", "9090:80"], &server);
    let create = ["service", "create", "web", "--port", "80"];
    let mut refused = String::new();
    lab.wait("the other host has heard of it", 10, || {
        let out = h1.weft(&[&create[..], &["--publish", "9090:80"]].concat());
        let is_refused = !out.is_ok();
        match is_refused {
            true => refused = out.fails_with(1),
            false => drop(h1.weft(&["service", "rm", "web"])),
        }
        is_refused
    });
    assert!(refused.contains("published by container shop"), "{refused}");
}

#[test]
fn draining_on_another_host_waits_for_connections() {
    let lab = Lab::profiled("drainfar");
    let [h1, h2] = lab.pair();
    let _web = h2.serve("web", &[]);
    let row = h1
        .weft(&["service", "create", "web", "--port", "80", "--json"])
        .json();
    let client = h1.serve("client", &[]);
    let hold = format!(
        "exec 3<>/dev/tcp/{}/80 && echo held && sleep 60",
        row["vip"].as_str().unwrap()
    );
    let mut holder = client.spawn(&h1, "holder", &["bash", "-c", &hold]);
    holder.wait_for("held", std::time::Duration::from_secs(10));
    let drain = ["service", "drain", "web", "--backend", "web", "--json"];
    let far = h1.weft(&[&drain[..], &["--limit", "1s"]].concat()).json();
    assert_eq!(far["open"], 1, "{far}");
    drop(holder);
    let done = h1.weft(&drain).json();
    assert_eq!(done["open"], 0, "{done}");
    // If its host is drained as well, the service stays drained until both are undone.
    h2.weft(&["node", "drain"]).ok();
    let undone = h1.weft(&["service", "drain", "web", "--backend", "web", "--undo"]);
    assert!(undone.ok().contains("is still drained"));
}
