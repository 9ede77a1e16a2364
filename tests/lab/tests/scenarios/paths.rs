//! The path between two hosts: direct if possible, otherwise through a third host.

use std::time::Instant;

use serde_json::Value;
use weft_lab::{Host, Lab, Subnet};

fn row(host: &Host, peer: &Host) -> Value {
    host.peer(peer.name())
}

fn is_direct(host: &Host, peer: &Host) -> bool {
    row(host, peer)["path"].is_string()
}

fn goes_through(host: &Host, peer: &Host, relay: &Host) -> bool {
    row(host, peer)["relay"] == relay.name()
}

/// A public host, and two more, each in a subnet created by `behind`.
pub(crate) fn homes(lab: &Lab, behind: fn(&Lab, &str, &Subnet) -> Subnet) -> [Host; 3] {
    let public = lab.subnet("net");
    let (left, right) = (behind(lab, "l", &public), behind(lab, "r", &public));
    let hosts = [
        lab.host("hub", &public),
        lab.host("left", &left),
        lab.host("right", &right),
    ];
    lab.cluster(&hosts);
    hosts
}

#[test]
fn two_hosts_behind_port_preserving_nats_connect_directly() {
    let lab = Lab::new("punch");
    let [_, left, right] = homes(&lab, Lab::nat);
    let (a, b) = (left.serve("a", &[]), right.serve("b", &[]));
    lab.wait("they talk", 20, || a.pings(&b.ip().to_string()));
    lab.wait("without anybody between", 30, || {
        is_direct(&left, &right) && is_direct(&right, &left)
    });
    a.run(&["ping", "-c3", "-W2", &b.ip().to_string()]).ok();
}

#[test]
fn two_hosts_behind_symmetric_nats_use_an_encrypted_relay() {
    let lab = Lab::new("symmetric");
    let [hub, left, right] = homes(&lab, Lab::random_nat);
    let (a, b) = (left.serve("a", &[]), right.serve("b", &[]));
    lab.wait("they talk", 20, || a.pings(&b.ip().to_string()));
    assert!(goes_through(&left, &right, &hub) && goes_through(&right, &left, &hub));
    let text = left.weft(&["peers"]).ok();
    assert!(
        text.contains("right is reached through hub; also tried: "),
        "{text}"
    );
    let tried = row(&left, &right)["paths"].clone();
    let inside = format!("{}:6783", right.v4());
    let refused = tried.as_array().into_iter().flatten().any(|path| {
        path["path"] == inside && path["answered"] == false && path["unanswered"].as_u64() > Some(0)
    });
    assert!(refused, "{tried}");

    let capture = hub.capture("between");
    let word = b"a word that nobody between may read";
    let answer = a.ask("tcp", &format!("{}:80", b.ip())).ok();
    assert!(answer.starts_with("b "), "{answer}");
    let sent = a.run(&[
        "ping",
        "-c3",
        "-i0.2",
        "-p",
        &hex(&word[..16]),
        &b.ip().to_string(),
    ]);
    sent.ok();
    let frames = capture.stop();
    assert!(frames.iter().any(|frame| frame.is_udp(6783)));
    assert!(!frames.iter().any(|frame| frame.contains(&word[..16])));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn a_host_behind_nat_reaches_a_public_host_directly() {
    let lab = Lab::new("halfnat");
    let public = lab.subnet("net");
    let (first, second) = (lab.nat("l", &public), lab.random_nat("r", &public));
    let hosts = [
        lab.host("hub", &public),
        lab.host("left", &first),
        lab.host("right", &second),
    ];
    lab.cluster(&hosts);
    let [hub, left, right] = &hosts;
    lab.wait("the public one is reached directly", 20, || {
        is_direct(left, hub) && is_direct(right, hub) && is_direct(hub, left)
    });
}

#[test]
fn two_hosts_behind_one_nat_connect_locally() {
    let lab = Lab::new("inside");
    let public = lab.subnet("net");
    let home = lab.nat("home", &public);
    let hosts = [
        lab.host("hub", &public),
        lab.host("left", &home),
        lab.host("right", &home),
    ];
    lab.cluster(&hosts);
    let [_, left, right] = &hosts;
    let (a, b) = (left.serve("a", &[]), right.serve("b", &[]));
    lab.wait("they talk", 20, || a.pings(&b.ip().to_string()));
    lab.wait("over the private network", 20, || {
        row(left, right)["path"] == format!("{}:6783", right.v4())
            && row(right, left)["path"] == format!("{}:6783", left.v4())
    });
}

#[test]
fn traffic_avoids_a_broken_link_and_returns_to_it() {
    let lab = Lab::new("around");
    let [h1, h2, h3] = lab.trio();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let b_ip = b.ip().to_string();
    lab.wait("they talk", 20, || a.pings(&b_ip));
    assert!(is_direct(&h1, &h2));
    h1.cut(&h2);
    lab.wait("around the cut", 20, || a.pings(&b_ip));
    lab.wait("both say so", 10, || {
        goes_through(&h1, &h2, &h3) && goes_through(&h2, &h1, &h3)
    });
    assert_eq!((h1.alive(), h2.alive(), h3.alive()), (3, 3, 3));
    // A large transfer over this path arrives complete.
    let answer = a.ask("tcp", &format!("{b_ip}:80")).ok();
    assert!(answer.starts_with("b "), "{answer}");
    h1.heal(&h2);
    lab.wait("directly again", 90, || {
        a.pings(&b_ip) && is_direct(&h1, &h2) && is_direct(&h2, &h1)
    });
}

#[test]
fn no_relay_is_respected() {
    let lab = Lab::new("norelay");
    let public = ["a", "b", "c"].map(|name| lab.subnet(name));
    let [h1, h2, h3] =
        [("h1", 0), ("h2", 1), ("h3", 2)].map(|(name, n)| lab.host(name, &public[n]));
    h3.up(&["--no-relay"]);
    h1.join(&h3);
    h2.join(&h3);
    lab.wait_members(&[h1.clone(), h2.clone(), h3.clone()]);
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    lab.wait("they talk", 20, || a.pings(&b.ip().to_string()));
    h1.cut(&h2);
    lab.wait("the way is gone", 20, || {
        row(&h1, &h2)["liveness"] == "silent"
    });
    assert!(!a.pings(&b.ip().to_string()));
    assert!(!goes_through(&h1, &h2, &h3));
}

/// The time before an event that affects sessions.
struct Before(Instant);

impl Before {
    /// Both hosts still have their earlier session: if a peer's move were missed, it would get a
    /// new session after the old one has timed out.
    fn was_the_handshake_of(&self, hosts: [&Host; 2]) {
        for (host, peer) in [(hosts[0], hosts[1]), (hosts[1], hosts[0])] {
            let since = self.0.elapsed().as_secs_f64();
            let row = row(host, peer);
            let age = row["handshake_age_secs"].as_f64().unwrap_or_default();
            assert!(age >= since, "a handshake {age} s ago, not {since}: {row}");
        }
    }
}

#[test]
fn sessions_follow_a_host_to_its_new_address() {
    let lab = Lab::new("roam");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let b_ip = b.ip().to_string();
    lab.wait("they talk", 20, || a.pings(&b_ip));
    let (old, gateway) = (h1.v4().to_string(), h1.subnet_gateway().to_string());
    let new = old
        .rsplit_once('.')
        .map(|(net, _)| format!("{net}.77"))
        .unwrap();
    // All at once, like a DHCP client: routes vanish with the address.
    let batch = lab.dir().join("move");
    let lines = format!(
        "addr del {old}/24 dev eth0\naddr add {new}/24 dev eth0\nroute replace default via {gateway}\n"
    );
    std::fs::write(&batch, lines).unwrap();
    let before = Before(Instant::now());
    h1.netns()
        .ip(&["-batch", &batch.display().to_string()])
        .ok();
    h1.netns()
        .ip(&["-6", "addr", "flush", "dev", "eth0", "scope", "global"])
        .ok();
    lab.wait("the other one says where it is now", 10, || {
        a.pings(&b_ip) && row(&h2, &h1)["path"] == format!("{new}:6783")
    });
    before.was_the_handshake_of([&h1, &h2]);
}

/// As when changing from Wi-Fi to a cable: both addresses exist, but packets from the old one are
/// lost.
#[test]
fn sessions_follow_a_change_of_the_route_source() {
    let lab = Lab::new("turn");
    let [h1, h2] = lab.pair();
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let b_ip = b.ip().to_string();
    lab.wait("they talk", 20, || a.pings(&b_ip));
    let (old, gateway) = (h1.v4().to_string(), h1.subnet_gateway().to_string());
    let new = old
        .rsplit_once('.')
        .map(|(net, _)| format!("{net}.77"))
        .unwrap();
    for host in [&h1, &h2] {
        host.netns()
            .ip(&["-6", "addr", "flush", "dev", "eth0", "scope", "global"])
            .ok();
    }
    h1.netns()
        .ip(&["addr", "add", &format!("{new}/24"), "dev", "eth0"])
        .ok();
    lab.wait("they talk by IPv4", 20, || {
        row(&h2, &h1)["path"] == format!("{old}:6783") && a.pings(&b_ip)
    });
    let local = || {
        h1.run(&["ss", "-Hun", "state", "established", "sport = :6783"])
            .stdout
    };
    assert!(local().contains(&old), "{}", local());
    let rules = format!(
        "table inet gone {{ chain i {{ type filter hook input priority 0; ip daddr {old} udp dport 6783 drop; }}
         chain o {{ type filter hook output priority 0; ip saddr {old} udp sport 6783 drop; }}; }}"
    );
    let before = Before(Instant::now());
    h1.run(&["nft", &rules]).ok();
    let default = ["route", "replace", "default", "via", &gateway, "src", &new];
    h1.netns().ip(&default).ok();
    lab.wait("the other one says where it is now", 10, || {
        a.pings(&b_ip) && row(&h2, &h1)["path"] == format!("{new}:6783")
    });
    assert!(local().contains(&new), "{}", local());
    before.was_the_handshake_of([&h1, &h2]);
}

#[test]
fn the_path_table_covers_all_hosts_and_names_silent_ones() {
    let lab = Lab::new("allpaths");
    let [h1, h2, h3] = lab.trio();
    let mesh = || h1.weft(&["path", "--json"]).json();
    let paths = |mesh: &Value| mesh["ways"].as_array().unwrap().clone();
    lab.wait("each has a round trip to each", 20, || {
        let paths = paths(&mesh());
        let is_known = |path: &Value| path["carrier"] == "udp" && path["rtt_ms"].is_number();
        paths.len() == 6 && paths.iter().all(is_known)
    });
    // A busy host may miss one query.
    lab.wait("people see that, too", 20, || {
        let text = h1.weft(&["path"]).ok();
        let lines: Vec<&str> = text.lines().collect();
        let is_whole =
            lines[0].ends_with("h3") && lines.get(3).is_some_and(|l| l.starts_with("h3"));
        is_whole && text.matches(" ms udp").count() == 6
    });

    h2.cut(&h3);
    lab.wait("h1 stands between", 30, || {
        let between = |path: &Value| path["from"] == "h2" && path["relay"] == "h1";
        paths(&mesh()).iter().any(between)
    });
    let says = |host: &Host, what: &str| host.weft(&["path"]).ok().contains(what);
    lab.wait("people see that, too", 20, || {
        says(&h1, "h2 reaches h3 through h1")
    });

    h3.isolate();
    lab.wait("h3 is missed", 30, || mesh()["silent"]["h3"].is_string());
    lab.wait("people see that, too", 20, || {
        says(&h2, "h3 did not answer")
    });
}
