//! Multicast and broadcast between containers on several hosts.

use std::time::Duration;

use serde_json::Value;
use weft_lab::{Container, Host, Lab, Spawned};

use crate::disks::warning;

/// A program in the container that has joined the group, and prints its datagrams.
pub(crate) fn join(host: &Host, container: &Container, group: &str) -> Spawned {
    let log = format!(
        "join-{}-{}",
        container.name(),
        group.replace([':', '[', ']'], "-")
    );
    let mut member = container.spawn_tool(host, &log, &["join", group]);
    member.wait_for("ready", Duration::from_secs(10));
    member
}

/// Sends one datagram to the group, with TTL 1.
fn send(from: &Container, group: &str, length: usize, text: &str) {
    let length = length.to_string();
    from.tool(&["to-group", group, "1", "0", &length, text])
        .ok();
}

/// Sends datagrams until all members have got one with this text. Groups are known on other hosts
/// after a moment.
pub(crate) fn reaches(lab: &Lab, from: &Container, group: &str, text: &str, members: &[&Spawned]) {
    lab.wait(&format!("{text} to {group}"), 20, || {
        send(from, group, 100, text);
        members.iter().all(|member| member.stdout().contains(text))
    });
}

#[test]
fn groups_reach_their_members_in_the_same_network_on_all_hosts() {
    let lab = Lab::profiled("multicast");
    let [h1, h2] = lab.pair();
    h1.weft(&["network", "create", "blue"]).ok();
    let (a, b) = (h1.serve("a", &[]), h1.serve("b", &[]));
    let (c, other) = (h2.serve("c", &[]), h2.serve("other", &[]));
    let blue = h2.serve_in("blue", "blue");
    for group in [
        "239.1.2.3:5000",
        "224.0.0.251:5353",
        "[ff02::fb]:5353",
        "[ff05::77]:5001",
    ] {
        let members = [join(&h1, &b, group), join(&h2, &c, group)];
        let outsider = join(&h2, &blue, group);
        reaches(&lab, &a, group, "hello", &members.each_ref());
        // The longest packet of the interface, and one that the sender fragments.
        for (length, text) in [(8900, "long"), (30_000, "fragmented")] {
            send(&a, group, length, text);
            lab.wait(text, 10, || {
                let line = format!(" {length} {text} 0");
                members.iter().all(|member| member.stdout().contains(&line))
            });
        }
        assert_eq!(outsider.stdout().trim(), "ready", "another network");
        let ip = a.ip().to_string();
        let is_v4 = !group.starts_with('[');
        assert!(
            !is_v4 || members[1].stdout().contains(&ip),
            "source address"
        );
    }
    let all = join(&h2, &other, "255.255.255.255:6000");
    reaches(&lab, &a, "255.255.255.255:6000", "broadcast", &[&all]);
    let groups = h1.weft(&["multicast", "ls"]).ok();
    assert!(groups.contains("255.255.255.255"), "{groups}");
}

/// Multicast frames that the container's interface has received.
fn received(container: &Container) -> u64 {
    let link = container
        .run(&["ip", "-s", "-j", "link", "show", "eth0"])
        .json();
    link[0]["stats64"]["rx"]["multicast"]
        .as_u64()
        .expect("a counter")
}

/// Answer of `weft why`, whether it works or not.
fn why(host: &Host, from: &str, to: &str) -> Value {
    let output = host.weft(&["why", from, to, "--json"]);
    serde_json::from_str(&output.stdout).expect("JSON")
}

/// Number of packets to the group that this host's containers have sent or got.
fn packets(host: &Host, group: &str) -> u64 {
    let rows = host.weft(&["multicast", "ls", "--json"]).json();
    let groups = rows["groups"].as_array().cloned().unwrap_or_default();
    let mut rows = groups.iter().filter(|row| row["group"] == group);
    rows.next()
        .map_or(0, |row| row["packets"].as_u64().expect("a number"))
}

#[test]
fn packets_go_only_to_hosts_and_containers_with_members() {
    let lab = Lab::profiled("multicast-members");
    let [h1, h2, h3] = lab.trio();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let (beside, elsewhere) = (h2.serve("beside", &[]), h3.serve("elsewhere", &[]));
    let member = join(&h2, &b, "239.1.2.3:5000");
    reaches(&lab, &a, "239.1.2.3:5000", "first", &[&member]);
    let before = [&beside, &elsewhere].map(received);
    for _ in 0..50 {
        send(&a, "239.1.2.3:5000", 100, "more");
    }
    lab.wait("all of them", 10, || {
        member.stdout().matches("more").count() == 50
    });
    // Queries of groups may arrive at any time.
    for (container, before) in [&beside, &elsewhere].into_iter().zip(before) {
        let more = received(container) - before;
        assert!(more < 5, "{} got {more} packets", container.name());
    }
    assert!(packets(&h2, "239.1.2.3") >= 50);
    assert_eq!(packets(&h3, "239.1.2.3"), 0);
    let output = why(&h3, "a", "239.1.2.3");
    assert_eq!(output["text"], "packets from a to 239.1.2.3 reach b on h2");
    // A group without members.
    drop(member);
    lab.wait("b has left the group", 20, || {
        why(&h1, "a", "239.1.2.3")["fault"] == "no-member"
    });
}

#[test]
fn multicast_can_be_disabled_and_follows_policies() {
    let lab = Lab::profiled("multicast-rules");
    let [h1, h2] = lab.pair();
    let (a, b, c) = (h1.serve("a", &[]), h2.serve("b", &[]), h2.serve("c", &[]));
    let group = "239.1.2.3:5000";
    let members = [join(&h2, &b, group), join(&h2, &c, group)];
    reaches(&lab, &a, group, "open", &members.each_ref());
    let off = h2
        .weft(&["network", "set", "default", "--multicast", "off"])
        .ok();
    assert_eq!(off, "multicast is off in network default");
    lab.wait("a knows", 10, || {
        why(&h1, "a", "239.1.2.3")["fault"] == "multicast-off"
    });
    send(&a, group, 100, "disabled");
    let repair = &why(&h1, "a", "239.1.2.3")["repair"];
    assert_eq!(repair, "weft network set default --multicast on");
    h2.paste(repair.as_str().unwrap()).ok();
    reaches(&lab, &a, group, "enabled", &members.each_ref());
    // With an enforced policy, a rule must allow the port.
    h1.weft(&["policy", "allow", "a", "b:5000/udp"]).ok();
    h1.weft(&["policy", "enforce", "default"]).ok();
    reaches(&lab, &a, group, "allowed", &[&members[0]]);
    send(&a, "239.1.2.3:5001", 100, "port");
    for text in ["disabled", "allowed"] {
        assert!(
            !members[1].stdout().contains(text),
            "{text}: {}",
            members[1].stdout()
        );
    }
    let why = why(&h1, "a", "239.1.2.3:5001/udp");
    assert_eq!(why["fault"], "policy", "{why}");
}

#[test]
fn members_are_found_again_after_a_restart() {
    let lab = Lab::profiled_without("multicast-restart", &["systemd"]);
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let member = join(&h2, &b, "239.1.2.3:5000");
    reaches(&lab, &a, "239.1.2.3:5000", "before", &[&member]);
    h2.weft(&["restart"]).ok();
    reaches(&lab, &a, "239.1.2.3:5000", "after", &[&member]);
    let rows = h1.weft(&["multicast", "ls", "--json"]).json();
    assert_eq!(rows["groups"][0]["members"][0]["name"], "b", "{rows}");
}

#[test]
fn a_flood_is_limited_named_and_harms_no_others() {
    let lab = Lab::profiled("multicast-flood");
    let [h1, h2] = lab.pair();
    let (a, loud, b) = (
        h1.serve("a", &[]),
        h1.serve("loud", &[]),
        h2.serve("b", &[]),
    );
    let calm = join(&h2, &b, "239.1.1.1:5000");
    reaches(&lab, &a, "239.1.1.1:5000", "begin", &[&calm]);
    let flooded = join(&h2, &b, "239.9.9.9:5000");
    reaches(&lab, &loud, "239.9.9.9:5000", "begin", &[&flooded]);
    let mut flood = loud.spawn_tool(
        &h1,
        "flood",
        &["to-group", "239.9.9.9:5000", "400000", "0", "1000", "flood"],
    );
    let sent = a.tool(&["to-group", "239.1.1.1:5000", "1000", "200", "100", "calm"]);
    assert!(sent.is_ok());
    let arrived = || calm.stdout().matches("calm").count();
    let is_unharmed = lab.becomes_true(30, || arrived() >= 950);
    assert!(is_unharmed, "{} of 1,000 calm datagrams", arrived());
    lab.wait("the excess is named", 20, || {
        h1.weft(&["status"])
            .ok()
            .contains("container loud sends more than 10mbit of multicast")
    });
    flood.wait(Duration::from_secs(60));
}

#[test]
fn a_sender_near_its_limit_is_named() {
    let lab = Lab::new("multicast-near");
    let h1 = lab.host("h1", &lab.subnet("a"));
    h1.up(&[]);
    let loud = h1.serve_with("loud", &["--limit-multicast", "100kbit"]);
    let stream = [
        "to-group",
        "239.9.9.9:5000",
        "10000",
        "100",
        "1000",
        "stream",
    ];
    let sender = loud.spawn_tool(&h1, "stream", &stream);
    lab.wait("the sender is named", 30, || {
        warning(&h1, "limit-near").is_some_and(|warning| {
            let fields = &warning["fields"];
            fields["container"] == "loud"
                && fields["limit"] == "container-multicast"
                && fields["max"] == "100000"
        })
    });
    drop(sender);
    lab.wait("the warning has ended", 30, || {
        warning(&h1, "limit-near").is_none()
    });
}

#[test]
fn a_watched_network_suggests_rules_for_groups() {
    let lab = Lab::profiled("multicast-watched");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    h1.weft(&["policy", "watch", "default"]).ok();
    let member = join(&h2, &b, "239.1.2.3:5000");
    reaches(&lab, &a, "239.1.2.3:5000", "watched", &[&member]);
    lab.wait("a rule is suggested", 20, || {
        let output = h2.weft(&["policy", "suggest", "default"]).ok();
        output.contains("allow a b:5000/udp")
    });
}

#[test]
fn tap_shows_the_groups_packets_that_a_container_gets() {
    let lab = Lab::new("multicast-tap");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let member = join(&h2, &b, "239.1.2.3:5000");
    let weft = h2.program("weft");
    let mut tap = h2.spawn("tap", &[&weft, "tap", "b"]);
    tap.wait_for("until ctrl-C", Duration::from_secs(10));
    reaches(&lab, &a, "239.1.2.3:5000", "seen", &[&member]);
    lab.wait("the packet is shown", 10, || {
        tap.stdout().contains("> 239.1.2.3:5000 udp, 128 bytes")
    });
}

#[test]
fn containers_reach_each_other_at_link_local_addresses() {
    let lab = Lab::new("multicast-neighbours");
    let [h1, h2] = lab.pair();
    let (a, b, c) = (h1.serve("a", &[]), h2.serve("b", &[]), h1.serve("c", &[]));
    h1.weft(&["network", "create", "blue"]).ok();
    let blue = h1.serve_in("blue", "blue");
    let link_local = |container: &Container| {
        let addrs = container
            .run(&["ip", "-o", "-6", "addr", "show", "dev", "eth0"])
            .ok();
        let mut words = addrs.split([' ', '/']);
        words
            .find(|word| word.starts_with("fe80"))
            .expect("an address")
            .to_owned()
    };
    for to in [&b, &c] {
        assert!(
            a.pings(&format!("{}%eth0", link_local(to))),
            "{}",
            to.name()
        );
        let url = format!("http://[{}%25eth0]/bytes/3000000", link_local(to));
        let fetched = a.run(&[
            "curl",
            "-sS",
            "--max-time",
            "30",
            "-o",
            "/dev/null",
            "-w",
            "%{size_download}",
            &url,
        ]);
        assert_eq!(fetched.ok().trim(), "3000000", "{}", to.name());
    }
    assert!(
        !a.pings(&format!("{}%eth0", link_local(&blue))),
        "another network"
    );
}

#[test]
fn groups_span_hosts_that_use_vxlan() {
    let lab = Lab::new("multicast-vxlan");
    let trusted = ["--trusted-subnet", "192.0.2.0/24"];
    let [h1, h2] = lab.pair_by(&lab.subnet("a"), Host::use_ipv4_alone, [&trusted, &trusted]);
    lab.wait("both use VXLAN", 30, || {
        h1.only_peer()["carrier"] == "vxlan"
    });
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let member = join(&h2, &b, "239.1.2.3:5000");
    reaches(&lab, &a, "239.1.2.3:5000", "hello", &[&member]);
}
