//! weft's schedulers beside the kernel's IPVS.

use std::time::Duration;

use weft_lab::{Host, Lab, Pool, shares};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Sets the scheduler and the weights of both balancers.
fn configure(weft: &Host, ipvs: &Host, scheduler: &str, weights: [u16; 3]) {
    let ip = ipvs.v4();
    ipvs.run(&words(&format!("ipvsadm -E -t {ip}:8080 -s {scheduler}")))
        .ok();
    let mut update = format!("service update web --scheduler {scheduler}");
    for (n, weight) in weights.iter().enumerate() {
        ipvs.run(&words(&format!(
            "ipvsadm -e -t {ip}:8080 -r {ip}:900{n} -m -w {weight}"
        )))
        .ok();
        update += &format!(" --weight {}={weight}", NAMES[n]);
    }
    weft.weft(&words(&update)).ok();
}

#[test]
fn shares_are_those_of_ipvs() {
    let lab = Lab::new("vmipvs");
    let subnet = lab.subnet("a");
    let [weft, ipvs, client] = &["h1", "ipvs", "client"].map(|name| lab.host(name, &subnet));
    weft.up(&["--esp", "never"]);
    let _containers = NAMES.map(|name| weft.serve(name, &["web"]));
    weft.weft(&words("service create web -p 8080:80")).ok();

    let ip = ipvs.v4();
    ipvs.run(&words(&format!("ipvsadm -A -t {ip}:8080"))).ok();
    let _servers = [0, 1, 2].map(|n| {
        ipvs.run(&words(&format!(
            "ipvsadm -a -t {ip}:8080 -r {ip}:900{n} -m"
        )))
        .ok();
        let serve = format!("serve --name {} --port 900{n}", NAMES[n]);
        let mut server = ipvs.spawn_tool(NAMES[n], &words(&serve));
        server.wait_for("ready", Duration::from_secs(60));
        server
    });
    let both = |pool: &mut Pool, count| {
        [weft, ipvs].map(|host| shares(pool.tcp(&format!("{}:8080", host.v4()), count)))
    };

    for (weights, expected) in [([1, 1, 1], "a=30 b=30 c=30"), ([1, 2, 3], "a=15 b=30 c=45")] {
        configure(weft, ipvs, "wrr", weights);
        assert_eq!(both(&mut Pool::on(client), 90), [expected; 2]);
    }

    let mut pool = Pool::on(client);
    configure(weft, ipvs, "wrr", [1, 1, 0]);
    assert_eq!(both(&mut pool, 60), ["a=30 b=30"; 2]);
    configure(weft, ipvs, "wlc", [1, 1, 1]);
    lab.wait("weft has counted", 60, || {
        weft.weft(&words("exec -- nft list table inet weft"))
            .ok()
            .contains("comment \"after")
    });
    configure(weft, ipvs, "wlc", [1, 1, 1]);
    assert_eq!(both(&mut pool, 10), ["c=10"; 2]);
}
