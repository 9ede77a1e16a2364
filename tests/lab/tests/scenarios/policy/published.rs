//! Published ports under a policy, and for listed clients only.

use std::time::Duration;

use weft_lab::{Host, Lab};

use super::{reaches, refused_by};
use crate::why::wait_until_works;

#[test]
fn a_container_gets_one_verdict_through_every_host() {
    let lab = Lab::profiled("policy-published");
    let hosts = lab.trio();
    let [h1, h2, _] = &hosts;
    h1.weft(&["network", "create", "blue"]).ok();
    let _db = h2.serve("db", &[]);
    h1.publish("db");
    let (web, job, guest) = (
        h1.serve("web", &[]),
        h1.serve("job", &[]),
        h1.serve_in("blue", "guest"),
    );
    let ports = hosts.each_ref().map(|host| format!("{}:8080", host.v4()));
    for to in &ports {
        lab.wait("without a policy", 20, || reaches(&guest, to));
    }
    h1.weft(&["policy", "allow", "web", "db:80"]).ok();
    h1.weft(&["policy", "enforce", "default"]).ok();
    for to in &ports {
        lab.wait("with a rule", 20, || reaches(&web, to));
        assert!(!reaches(&job, to) && !reaches(&guest, to), "{to}");
        assert_eq!(refused_by(h1, "guest", to), "weft policy allow guest db:80");
    }
    // A rule for one host's address has the same effect everywhere.
    h1.weft(&["policy", "allow", "job", &ports[2]]).ok();
    for to in &ports {
        lab.wait("by a rule for an address", 20, || reaches(&job, to));
    }
}

#[test]
fn a_policy_applies_to_a_port_that_stays_on_another_host() {
    let lab = Lab::new("policy-local-port");
    let [h1, h2] = lab.pair();
    h1.weft(&["network", "create", "blue"]).ok();
    // The label that `mode: host` sets.
    let local = "weft.publish-local=8080:80";
    let _db = h2.serve_with("db", &["-p", "8080:80", "--label", local]);
    let (web, guest) = (h1.serve("web", &[]), h1.serve_in("blue", "guest"));
    let to = format!("{}:8080", h2.v4());
    lab.wait("without a policy", 20, || reaches(&guest, &to));
    assert!(!reaches(&guest, &format!("{}:8080", h1.v4())));

    h1.weft(&["policy", "allow", "web", "db:80"]).ok();
    h1.weft(&["policy", "enforce", "default"]).ok();
    lab.wait("with a rule", 20, || reaches(&web, &to));
    assert!(!reaches(&guest, &to));
    assert_eq!(
        refused_by(&h1, "guest", &to),
        "weft policy allow guest db:80"
    );
    let why = wait_until_works(&lab, &h1, "web", &to);
    assert!(!why.contains("0.0.0.0"), "{why}");
}

#[test]
fn a_published_port_admits_only_the_listed_clients() {
    let lab = Lab::new("publish-from");
    let hosts = lab.two();
    lab.cluster_with(&hosts, [&[], &["--no-respect-firewall"]]);
    let [h1, h2] = &hosts;
    let h3 = lab.host("h3", h2.subnet());
    h3.join(h1);
    let (office, stranger) = (
        lab.client("office", &lab.subnet("o")),
        lab.client("stranger", &lab.subnet("s")),
    );
    let _admin = h1.serve("admin", &[]);
    let create = [
        "service", "create", "admin", "--port", "80", "--port", "80/udp",
    ];
    h1.weft(
        &[
            &create[..],
            &["--publish", "8080:80", "--publish", "8080:80/udp"],
        ]
        .concat(),
    )
    .ok();
    let ports = [h1, h2, &h3]
        .map(|host| {
            [
                format!("{}:8080", host.v4()),
                format!("[{}]:8080", host.v6()),
            ]
        })
        .concat();
    let answers = |client: &Host, proto: &str, to: &str| {
        client.tool(&["ask", proto, to, "--wait", "1"]).is_ok()
    };
    let wait_until = |client: &Host, wanted: bool| {
        std::thread::scope(|scope| {
            for (proto, to) in ports.iter().flat_map(|to| [("tcp", to), ("udp", to)]) {
                let what = format!("{} to {to}/{proto}: {wanted}", client.name());
                let lab = &lab;
                scope.spawn(move || lab.wait(&what, 30, || answers(client, proto, to) == wanted));
            }
        });
    };
    wait_until(&stranger, true);
    let mut open = stranger.spawn_tool("hold", &["hold", &ports[0]]);
    open.wait_for("ok 1 ", Duration::from_secs(20));
    let listed = format!("{}/24,{}", office.v4(), office.v6());
    let service = h2
        .weft(&["service", "update", "admin", "--publish-from", &listed])
        .ok();
    assert!(service.contains("published for"), "{service}");
    wait_until(&stranger, false);
    wait_until(&office, true);
    open.wait(Duration::from_secs(30));
    // The host's own programs are always admitted.
    h1.tool(&["ask", "tcp", "127.0.0.1:8080", "--wait", "20"])
        .ok();
    wait_until_works(&lab, h1, &office.v4().to_string(), &ports[4]);
    // The backend's host refuses what another host lets through.
    let dropped = || {
        h1.weft(&[
            "exec",
            "--",
            "nft",
            "list",
            "chain",
            "inet",
            "weft",
            "lb_sources",
        ])
        .ok()
    };
    let before = dropped();
    // To its own rules, the stranger now looks like the office.
    let (listed, real) = (office.v4(), stranger.v4());
    let disguise = format!(
        "table ip test {{
  chain listed {{ type filter hook prerouting priority mangle + 5; ip saddr {real} ip saddr set {listed}; }}
  chain real {{ type filter hook prerouting priority mangle + 15; ip saddr {listed} ip saddr set {real}; }}
}}"
    );
    h3.run_with(&["nft", "-f", "-"], disguise.as_bytes()).ok();
    lab.wait("the backend's host drops it", 30, || {
        assert!(!answers(&stranger, "tcp", &ports[4]));
        dropped() != before
    });
    h3.run(&["nft", "delete", "table", "ip", "test"]).ok();
    h1.weft(&["restart"]).ok();
    assert!(!answers(&stranger, "tcp", &ports[0]));
    let repair = refused_by(h1, &stranger.v4().to_string(), &ports[0]);
    h1.weft(&Vec::from_iter(repair.split(' ').skip(1))).ok();
    stranger
        .tool(&["ask", "tcp", &ports[0], "--wait", "20"])
        .ok();
    assert!(!answers(&stranger, "tcp", &ports[1]));
    h1.weft(&["service", "update", "admin", "--no-publish-from"])
        .ok();
    wait_until(&stranger, true);
}
