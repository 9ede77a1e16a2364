//! What time and people leave behind: removed objects, dead hosts, and removals that wait. The
//! simulator has more cases.

use weft_lab::{Host, Lab};

use crate::disks::warning;

fn members(host: &Host) -> u64 {
    host.status()["nodes"].as_u64().unwrap()
}

#[test]
fn removed_rules_free_their_room() {
    let lab = Lab::new("sweeps");
    let [h1, h2] = lab.pair();
    for round in 0..12 {
        let file =
            String::from_iter((0..100).map(|nth| format!("allow app-{round}-{nth} db:5432\n")));
        // The other host must have the previous removals first.
        lab.wait("the rules fit", 10, || {
            h1.weft_with(&["policy", "apply", "-"], file.as_bytes())
                .is_ok()
        });
    }
    let export = |host: &Host| host.weft(&["policy", "export"]).ok();
    lab.wait("both have the same rules", 20, || {
        export(&h1) == export(&h2)
    });
    assert_eq!(export(&h2).lines().count(), 100);
}

#[test]
fn rules_exceed_64_kib_if_all_hosts_have_this_version() {
    let lab = Lab::new("many-rules");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&["--metrics", "127.0.0.1:9783"]);
    let file = String::from_iter((0..600).map(|nth| format!("allow app-{nth} db:5432\n")));
    host.weft_with(&["policy", "apply", "-"], file.as_bytes())
        .ok();

    assert_eq!(host.weft(&["policy", "export"]).ok().lines().count(), 600);
    assert_eq!(warning(&host, "limit-near"), None);
    let metrics = host
        .run(&["curl", "-sS", "http://127.0.0.1:9783/metrics"])
        .ok();
    assert!(
        metrics.contains("weft_limit_max{limit=\"policy-bytes\"} 4194304"),
        "{metrics}"
    );
}

#[test]
fn a_host_joins_after_two_workers_were_forgotten() {
    let lab = Lab::new("forgotten");
    let subnet = lab.subnet("a");
    let [server, w1, w2, w3] = ["server", "w1", "w2", "w3"].map(|name| lab.host(name, &subnet));
    server.up(&[]);
    for worker in [&w1, &w2] {
        worker.join(&server);
        lab.wait("it is a member", 20, || {
            server.peer(worker.name())["liveness"] == "alive"
        });
        worker.kill9();
    }
    w3.join(&server);
    let (here, there) = (server.serve("here", &[]), w3.serve("there", &[]));
    lab.wait("it works", 20, || here.pings(&there.ip().to_string()));
    lab.wait("both are down", 30, || server.alive() == 2);
    for dead in ["w1", "w2"] {
        server.weft(&["node", "rm", dead, "--force"]).ok();
    }
    assert_eq!(members(&server), 2);
}

#[test]
fn a_pending_removal_is_shown_and_its_commands_work() {
    let lab = Lab::new("pending");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "h3", "h4"].map(|name| lab.host(name, &subnet));
    lab.cluster(&hosts);
    let [h1, h2, ..] = &hosts;
    h2.weft(&["node", "rm", "h3", "--force"]).ok();
    let text = h2.weft(&["node", "rm", "h4"]).fails_with(1);
    assert!(text.contains("run on h1: weft node rm h4."), "{text}");
    assert!(
        text.contains("run on h2: weft node rm h4 --cancel"),
        "{text}"
    );
    assert!(
        text.contains(
            warning(h1, "removal-pending").unwrap()["text"]
                .as_str()
                .unwrap()
        )
    );
    assert!(
        h1.weft(&["node", "rm", "h4", "--cancel"])
            .fails_with(1)
            .contains("cancel it on h2")
    );
    h2.weft(&["node", "rm", "h4", "--cancel"]).ok();
    lab.wait("it is cancelled", 20, || {
        warning(h1, "removal-pending").is_none()
    });
    assert_eq!(members(h1), 3);
    h1.weft(&["node", "rm", "h4"]).ok();
    lab.wait("it is removed", 20, || members(h2) == 2);
}

#[test]
fn a_host_that_receives_nothing_gets_no_connections() {
    let lab = Lab::new("deaf");
    let [h1, h2, h3] = lab.trio();
    let _backends = [h1.serve("x", &["web"]), h2.serve("y", &["web"])];
    let client = h3.serve("client", &[]);
    let service = h1
        .weft(&["service", "create", "web", "--port", "80", "--json"])
        .json();
    let to = format!("{}:80", service["vip"].as_str().unwrap());
    let answerer = || client.tool(&["ask", "tcp", &to, "--wait", "1"]).stdout;
    lab.wait("both serve", 20, || answerer().starts_with("y "));
    h2.netns().nft("table inet deaf { chain in { type filter hook prerouting priority -500; iifname eth0 drop; }; }");
    lab.wait("it is avoided", 5, || {
        (0..20).all(|_| answerer().starts_with("x "))
    });
    h2.netns().nft("delete table inet deaf");
    lab.wait("it serves again", 40, || answerer().starts_with("y "));
}

#[test]
fn a_container_starts_while_the_creator_of_its_network_is_off() {
    let lab = Lab::new("shares");
    let [h1, h2] = lab.pair();
    h1.weft(&["network", "create", "blue"]).ok();
    lab.wait("it has a share", 20, || {
        h2.network("blue")
            .is_some_and(|row| row["free_here"].as_u64() > Some(0))
    });
    h1.kill9();
    h2.serve_in("blue", "first");
}
