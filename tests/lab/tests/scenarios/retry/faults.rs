//! Single ways in which a replica fails halfway.

use std::time::Duration;

use nix::sys::signal::Signal;
use weft_lab::Host;

use super::rig::{Event, NAMES, Results, Rig};
use super::{create, idle, is_served_by, listen};
use crate::labels::words;

fn end(millis: u64) -> Event<'static> {
    (millis, Box::new(|| {}))
}

#[track_caller]
fn all_are_accepted(results: &Results) {
    for tally in results.of_weft() {
        assert_eq!(tally.refused, [""; 0], "{}", tally.label);
    }
}

fn repeat_syns_once(rig: &Rig) {
    let once = words("sysctl -we net.ipv4.tcp_syn_retries=1 net.ipv4.tcp_syn_linear_timeouts=0");
    rig.client.run(&once).ok();
    rig.outside.run(&once).ok();
}

#[test]
fn gap_of_the_only_good_replica_costs_no_more_than_without_the_other() {
    let rig = Rig::new("gap");
    rig.set("b", "closed");
    rig.shows(["ready", "failing", "ready"]);
    weft_lab::signal(rig.replicas[2].pid(), Signal::SIGKILL);
    rig.lab.wait("two replicas are left", 30, || {
        let row = rig.hosts[0]
            .weft(&words("service inspect web --json"))
            .json();
        row["states"].as_array().unwrap().len() == 2
    });

    let gaps = [3500, 4250, 5000].into_iter();
    let gaps = gaps.flat_map(|at| [rig.event(at, "a", "closed"), rig.event(at + 50, "a", "")]);
    let results = rig.run("random", "", gaps.chain([end(7000)]).collect());
    for tally in results.of_weft() {
        // The clients don't connect at the same moments, so each edge of a gap can differ by one.
        assert!(
            tally.refused.len() <= results.failures("a") + 6,
            "{tally:?}"
        );
    }
}

#[test]
fn one_repeated_syn_is_enough_when_two_of_three_replicas_refuse() {
    let rig = Rig::new("refusals");
    rig.shows(["ready"; 3]);
    repeat_syns_once(&rig);
    for (scheduler, good) in [("hash", "b"), ("rr", "c")] {
        rig.update(&format!("--scheduler {scheduler}"));
        let bad = NAMES.into_iter().filter(|name| *name != good);
        let events =
            bad.flat_map(|name| [rig.event(200, name, "closed"), rig.event(2000, name, "")]);
        let results = rig.run("random", "", events.collect());
        all_are_accepted(&results);
        rig.shows(["ready"; 3]);
    }

    // A client that was prompted has answered with a reset, and has not waited for its timer.
    let resets = ["awk", "/^Tcp: [0-9]/ { print $15 }", "/proc/net/snmp"];
    assert_ne!(rig.outside.run(&resets).ok(), "0");
}

/// The daemon needs seconds to search so many flows for those of the replica.
#[test]
#[ignore = "fills the connection table that all scenarios share"]
fn one_repeated_syn_is_enough_when_a_replica_vanishes_beside_200_000_flows() {
    let rig = Rig::new("flows");
    rig.shows(["ready"; 3]);
    repeat_syns_once(&rig);
    let [h1, _] = &rig.hosts;
    let keep = "sysctl -w net.netfilter.nf_conntrack_udp_timeout=300";
    h1.weft(&words(&format!("exec -- {keep}"))).ok();
    let fill = format!(
        "for ((n = 0; n < 20000; n++)); do echo >/dev/udp/{}/$((n + 1000)); done",
        rig.client.ip()
    );
    // Each command has a time limit.
    for _ in 0..10 {
        h1.run(&["bash", "-c", &fill]).ok();
    }
    let count = h1.weft(&words("exec -- conntrack -C")).ok();
    assert!(count.parse::<u32>().unwrap() > 190_000, "{count}");

    let kill = || weft_lab::signal(rig.replicas[1].pid(), Signal::SIGKILL);
    all_are_accepted(&rig.run("random", "", vec![(500, Box::new(kill)), end(4000)]));
}

#[test]
fn syn_that_a_full_queue_drops_goes_to_another_replica() {
    let rig = Rig::new("full");
    rig.shows(["ready"; 3]);
    let events = vec![
        rig.event(200, "a", "full"),
        rig.event(200, "b", "full"),
        end(3000),
    ];
    let results = rig.run("random", "", events);
    all_are_accepted(&results);
    rig.shows(["failing", "failing", "ready"]);
}

#[test]
fn connection_waits_for_the_only_replica_that_may_answer_with_and_without_a_daemon() {
    let rig = Rig::new("patient");
    rig.set("b", "closed");
    rig.set("c", "closed");
    rig.shows(["ready", "failing", "failing"]);
    let [a, ..] = &rig.replicas;
    for has_daemon in [true, false] {
        if !has_daemon {
            rig.hosts[0].kill9();
        }
        let silent = "add table inet gap; add chain inet gap in { type filter hook input priority 0; }; \
                      add rule inet gap in tcp dport 80 counter drop";
        a.run(&["nft", silent]).ok();
        let mut curl = rig
            .client
            .spawn(&rig.hosts[0], "curl", &["curl", "-sS", &rig.vips[0]]);
        rig.lab
            .wait("the client has repeated its SYN for seconds", 60, || {
                assert_eq!(curl.ended(), None, "{}", curl.stderr());
                let sockets = rig.client.run(&words("ss -Hto state syn-sent")).ok();
                ["4)", "5)", "6)"]
                    .iter()
                    .any(|count| sockets.contains(count))
            });
        a.run(&words("nft delete table inet gap")).ok();
        assert_eq!(curl.wait(Duration::from_secs(70)), 0, "{}", curl.stderr());
    }
}

#[test]
fn frozen_replica_gets_nothing_until_it_accepts_again_but_a_busy_one_does() {
    let rig = Rig::new("frozen");
    rig.update("--scheduler least-connections");
    rig.shows(["ready"; 3]);
    rig.set("b", "frozen");
    rig.run("leastconn", "", vec![end(8000)]);
    // All its clients have given up.
    let row = rig.hosts[0]
        .weft(&words("service inspect web --json"))
        .json();
    let mut states = row["states"].as_array().unwrap().iter();
    let frozen = states.find(|one| one["name"] == "b").unwrap();
    assert!(frozen["connections"]["open"].as_u64() > Some(0), "{frozen}");
    rig.shows(["ready", "failing", "ready"]);
    let text = rig.hosts[0].weft(&words("service inspect web")).ok();
    assert!(
        text.contains("does not accept its connections at port 80"),
        "{text}"
    );

    let why = rig.hosts[0].weft(&words("why client b:80")).stdout;
    assert!(why.contains("does not accept its connections"), "{why}");
    let events = rig.hosts[0].weft(&["events"]).ok();
    assert!(
        events.contains("b on h2 is failing in service web"),
        "{events}"
    );

    let results = rig.run("leastconn", "", vec![end(1000)]);
    for tally in results.of_weft() {
        assert_eq!(results.failures(&tally.label), 0, "{tally:?}");
    }

    rig.set("b", "");
    rig.shows(["ready"; 3]);
    rig.update("--scheduler round-robin");
    rig.set("b", "busy");
    // A hundred requests wait for it during three seconds.
    let many = format!("seq 99 | xargs -P99 -I@ curl -s -w ' ' {}", rig.vips[0]);
    let answers = rig.client.run(&["sh", "-c", &many]).ok();
    assert_eq!(answers.matches('b').count(), 33, "{answers}");
}

#[test]
fn short_gap_moves_only_the_refused_connection_of_a_client_with_affinity() {
    let rig = Rig::new("gap-affinity");
    rig.update("--affinity 30m --scheduler round-robin");
    rig.shows(["ready"; 3]);
    let server = || rig.client.run(&["curl", "-sS", &rig.vips[0]]).ok();
    let own = server();

    // A rule instead of a closed listener, which a slow machine would leave closed for too long.
    let replica = rig.replicas.iter().find(|one| one.name() == own).unwrap();
    let refuse = "add table inet gap; add chain inet gap in { type filter hook input priority 0; }; \
                  add rule inet gap in tcp dport 80 reject with tcp reset";
    replica.run(&["nft", refuse]).ok();
    let substitute = server();
    assert_ne!(substitute, own);
    assert_eq!(server(), substitute);
    replica.run(&words("nft delete table inet gap")).ok();
    assert_eq!(server(), own);
}

#[test]
fn closed_ports_of_a_range_are_refused() {
    let rig = Rig::new("scan");
    rig.update("--port 80-130 --no-publish");
    let vip = rig.vips[0].replace(":80", "");
    let tool = Host::binary("lab-tool");
    let scan = format!(
        "seq 91 130 | xargs -P40 -I@ {tool} ask tcp {vip}:@ --wait 3 2>&1 | grep -o refused | wc -l"
    );
    rig.lab.wait("the range is served", 20, || {
        rig.client
            .run(&["curl", "-s", &format!("{vip}:82")])
            .is_ok()
    });
    assert_eq!(rig.client.run(&["sh", "-c", &scan]).ok(), "40");
}

#[test]
fn replica_on_a_lossy_host_loses_its_share() {
    let rig = Rig::new("lossy");
    rig.shows(["ready"; 3]);
    rig.hosts[1].drop_percent(25);
    let results = rig.run("random", "", vec![end(3000)]);
    all_are_accepted(&results);

    rig.lab.wait("the loss lasts", 120, || {
        rig.client
            .lost_pings(20, &["-i", "0.02", &rig.replicas[1].ip().to_string()]);
        rig.hosts[0].only_peer()["lasting_loss_percent"].is_number()
    });
    for tally in rig.run("random", "", vec![end(1000)]).of_weft() {
        assert!(!tally.servers.contains("b"), "{tally:?}");
    }
}

#[test]
fn retry_passes_the_policy() {
    let rig = Rig::new("policy");
    let [h1, _] = &rig.hosts;
    for line in ["policy allow client a:80", "policy enforce default"] {
        h1.weft(&words(line)).ok();
    }
    let get = || {
        rig.client
            .run(&["curl", "-s", "-m", "5", &rig.vips[0]])
            .stdout
    };
    rig.lab.wait("only a answers", 30, || {
        let answers = String::from_iter((0..12).map(|_| get()));
        answers.contains('a') && answers.replace('a', "").is_empty()
    });

    let refuse = "add table inet gap; add chain inet gap in { type filter hook input priority 0; }; \
                  add rule inet gap in tcp dport 80 counter reject with tcp reset";
    rig.replicas[0].run(&["nft", refuse]).ok();
    assert_eq!(String::from_iter((0..30).map(|_| get())), "");
    let counted = rig.replicas[0].run(&words("nft list table inet gap")).ok();
    assert!(!counted.contains("packets 0 "), "{counted}");
}

#[test]
fn redirected_port_is_ready_and_ipv6_alone_is_named() {
    let lab = weft_lab::Lab::new("retry-truth");
    let h1 = lab.host("h1", &lab.subnet("a"));
    h1.up(&[]);
    let [a, b, c] = NAMES.map(|name| idle(&h1, name));
    let _a = listen(&h1, &a);
    let redirect = "add table inet app; add chain inet app in { type nat hook prerouting priority 0; }; \
                    add rule inet app in tcp dport 80 redirect to 8000";
    b.run(&["nft", redirect]).ok();
    let _others = [(&b, "--port 8000"), (&c, "--only ::")].map(|(one, flags)| {
        let serve = format!("serve --name {} {flags}", one.name());
        let mut server = one.spawn_tool(&h1, one.name(), &words(&serve));
        server.wait_for("ready", Duration::from_secs(10));
        server
    });

    let client = h1.serve("client", &[]);
    let [vip, _] = create(&h1, "--port 80");
    lab.wait("only c has a fault", 30, || {
        let text = h1.weft(&words("service inspect web")).ok();
        text.contains("it listens only on IPv6") && !text.contains("nothing listens")
    });
    is_served_by(&lab, &client, &vip, "a b");
}
