//! Path MTU: discovered without ICMP messages, and followed when it changes.

use std::net::SocketAddr;
use std::time::Duration;

use weft_lab::{Container, Host, Lab, wait_for_answers};

/// Path MTU of the only peer according to `weft peers`.
pub(crate) fn mtu(host: &Host) -> u64 {
    host.only_peer()["mtu"].as_u64().unwrap_or_default()
}

/// Two hosts that reach each other by IPv4 only, over links changed by `change`, with a container
/// on each.
pub(crate) fn pair(lab: &Lab, change: impl Fn(&Host)) -> ([Host; 2], Container, Container) {
    let hosts = lab.two();
    for host in &hosts {
        host.use_ipv4_alone();
        change(host);
    }
    lab.cluster(&hosts);
    let (a, b) = (hosts[0].serve("a", &[]), hosts[1].serve("b", &[]));
    (hosts, a, b)
}

/// Does an inner packet of this many bytes, with "don't fragment", get a reply?
fn passes(a: &Container, b: &Container, bytes: u64) -> bool {
    let (size, to) = ((bytes - 28).to_string(), b.ip().to_string());
    a.run(&["ping", "-c1", "-w3", "-Mdo", "-s", &size, &to])
        .is_ok()
}

/// Size of the inner packet in an IPv4 packet of this size.
fn inner(outer: u64) -> u64 {
    outer - 20 - 8 - 33
}

/// Routes follow a moment after sessions, and a sender that was refused before remembers the old
/// MTU.
fn longest_passes(lab: &Lab, [a, b]: [&Container; 2], length: u64) {
    lab.wait("one packet as long", 10, || {
        a.forget_path_mtus();
        passes(a, b, length)
    });
}

#[test]
fn path_mtu_black_holes_are_detected() {
    let lab = Lab::new("hole");
    let (hosts, a, b) = pair(&lab, |host| host.drop_longer_than(1400));
    let [h1, h2] = &hosts;
    lab.wait("20 MB over a path of 1400 bytes", 60, || {
        a.fetches(&b, 20_000_000)
    });
    lab.wait("both know", 20, || {
        a.pings(&b.ip().to_string()) && mtu(h1) == inner(1400) && mtu(h2) == inner(1400)
    });
    hosts.iter().for_each(|host| host.drop_longer_than(1320));
    lab.wait("20 MB over a path that shrank", 60, || {
        a.fetches(&b, 20_000_000)
    });
    lab.wait("both know that, too", 30, || {
        a.pings(&b.ip().to_string()) && mtu(h1) == inner(1320) && mtu(h2) == inner(1320)
    });
    longest_passes(&lab, [&a, &b], inner(1320));
    // Larger packets are refused with an error to the sender.
    assert!(!passes(&a, &b, inner(1320) + 1));
}

#[test]
fn the_narrowest_path_carries_connections_and_ipv6() {
    let lab = Lab::new("narrowest");
    let (hosts, a, b) = pair(&lab, |host| host.drop_longer_than(1200));
    let [h1, h2] = &hosts;
    lab.wait("20 MB over a path of 1200 bytes", 60, || {
        a.fetches(&b, 20_000_000)
    });
    lab.wait("both know", 30, || {
        a.pings(&b.ip().to_string()) && mtu(h1) == inner(1200) && mtu(h2) == inner(1200)
    });
    assert_no_ipv6_loss(&lab, [&a, &b]);
}

#[test]
fn long_frames_are_used_where_they_work() {
    let lab = Lab::new("jumbo");
    let (hosts, a, b) = pair(&lab, |host| host.set_mtu(9000));
    let [h1, h2] = &hosts;
    lab.wait("frames of 9,000 bytes", 30, || {
        a.pings(&b.ip().to_string()) && mtu(h1) == inner(9000) && mtu(h2) == inner(9000)
    });
    longest_passes(&lab, [&a, &b], inner(9000));
    assert!(a.fetches(&b, 20_000_000));
}

#[test]
fn long_frames_are_not_used_where_they_only_seem_to_work() {
    let lab = Lab::new("nojumbo");
    let (hosts, a, b) = pair(&lab, |host| {
        host.set_mtu(9000);
        host.drop_longer_than(1500);
    });
    let [h1, h2] = &hosts;
    lab.wait("20 MB", 60, || a.fetches(&b, 20_000_000));
    lab.wait("ordinary frames", 30, || {
        a.pings(&b.ip().to_string()) && mtu(h1) == inner(1500) && mtu(h2) == inner(1500)
    });
}

/// Sends the largest packets that IPv6 allows without path MTU discovery from each side, and
/// returns the lost ones.
fn lost_ipv6([a, b]: [&Container; 2], count: u32) -> Vec<u32> {
    [(a, b), (b, a)]
        .map(|(from, to)| {
            from.lost_pings(count, &["-i0.05", "-Mdo", "-s1232", &to.ip6().to_string()])
        })
        .concat()
}

/// Waits for the first packet, because `weft peers` shows a new carrier or MTU a moment before the
/// kernel's routes use it.
fn assert_no_ipv6_loss(lab: &Lab, ends: [&Container; 2]) {
    lab.wait("a packet of 1280 bytes", 5, || {
        lost_ipv6(ends, 1).is_empty()
    });
    assert_eq!(lost_ipv6(ends, 20), Vec::<u32>::new());
}

/// Maximum segment size of the container's connections, according to its kernel.
fn segment_sizes(a: &Container, to: &str) -> Vec<u64> {
    let output = a.run(&["ss", "-tinH", "dst", to]).ok();
    let sizes = output
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("mss:"));
    sizes.filter_map(|size| size.parse().ok()).collect()
}

#[test]
fn ipv6_works_on_paths_below_its_minimum_mtu() {
    let lab = Lab::new("small");
    let (hosts, a, b) = pair(&lab, |host| host.drop_longer_than(1280));
    let [h1, h2] = &hosts;
    let c = Container::drain(h2, "c", &[]);
    lab.wait("both know the path", 60, || {
        a.fetches(&b, 1_000_000) && mtu(h1) == inner(1280) && mtu(h2) == inner(1280)
    });
    assert_no_ipv6_loss(&lab, [&a, &b]);
    // TCP segments are not fragmented: with their headers of 60 bytes they fit the path.
    let to = SocketAddr::new(b.ip6().into(), 80).to_string();
    let mut connection = a.spawn_tool(h1, "hold", &["hold", &to]);
    connection.wait_for("ok 5 ", Duration::from_secs(15));
    lab.wait("a connection's segments fit the path", 20, || {
        let sizes = segment_sizes(&a, &to);
        !sizes.is_empty() && sizes.iter().all(|size| *size <= inner(1280) - 60)
    });
    wait_for_answers(&lab, &connection);
    a.uploads(c.ip6(), 32);
    let torn = |host: &Host| host.only_peer()["drops"]["malformed"].clone();
    assert!(torn(h1).is_null() && torn(h2).is_null());
    // Longer packets are refused, and the sender fragments them.
    let to = b.ip6().to_string();
    let longer = |how: &str| a.run(&["ping", "-c1", "-W3", how, "-s4000", &to]);
    assert!(!longer("-Mdo").is_ok());
    lab.wait("a longer one, cut by its sender", 10, || {
        longer("-Mdont").is_ok()
    });
}

#[test]
fn ipv6_works_on_such_paths_through_a_relay() {
    let lab = Lab::new("smallvia");
    let hosts = lab.trio();
    for host in &hosts {
        host.drop_longer_than(1280);
    }
    let [h1, h2, _] = &hosts;
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    lab.wait("they talk", 20, || a.pings(&b.ip().to_string()));
    h1.cut(h2);
    lab.wait("around the cut", 20, || {
        a.pings(&b.ip().to_string()) && h1.peer(h2.name())["relay"].is_string()
    });
    lab.wait("in halves", 30, || lost_ipv6([&a, &b], 20).is_empty());
}

#[test]
fn paths_too_small_for_vxlan_use_udp() {
    let lab = Lab::new("smallplain");
    let trusted = ["--trusted-subnet", "192.0.2.0/24,198.51.100.0/24"];
    let hosts = lab.two();
    lab.cluster_with(&hosts, [&trusted, &trusted]);
    let (a, b) = (hosts[0].serve("a", &[]), hosts[1].serve("b", &[]));
    let carrier = |host: &Host, carrier: &str| host.only_peer()["carrier"] == carrier;
    lab.wait("plain", 20, || {
        a.pings(&b.ip().to_string()) && hosts.iter().all(|host| carrier(host, "vxlan"))
    });
    hosts.iter().for_each(|host| host.drop_longer_than(1300));
    lab.wait("userspace", 60, || {
        a.fetches(&b, 1_000_000) && hosts.iter().all(|host| carrier(host, "udp"))
    });
    let why = hosts[0].only_peer()["carrier_why"].to_string();
    assert!(why.contains("bytes, and IPv6 needs 1280"), "{why}");
    assert_no_ipv6_loss(&lab, [&a, &b]);
}
