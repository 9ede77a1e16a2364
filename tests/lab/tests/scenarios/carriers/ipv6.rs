//! Hosts that reach each other by IPv6 have a separate VXLAN device, with the same protection.

use weft_lab::{Container, Host, Lab, capture_conversation, has_marker, hold, wait_for_answers};

use super::{VXLAN, is_plain, wait_carrier, why};

/// A prefix that contains all IPv6 subnets of the lab.
const TRUSTED: [&str; 2] = ["--trusted-subnet", "2001:db8::/32"];

/// Two hosts without IPv4 on one subnet, returned once each reaches the other by VXLAN.
pub(super) fn trusting(lab: &Lab) -> [Host; 2] {
    let subnet = lab.subnet("a");
    let hosts = lab.pair_by(&subnet, Host::use_ipv6_alone, [&TRUSTED, &TRUSTED]);
    wait_carrier(lab, &hosts, "vxlan");
    hosts
}

fn has_device(host: &Host) -> bool {
    let links = host.weft(&["exec", "--", "ip", "-br", "link"]).ok();
    links.contains("wx6")
}

#[test]
fn hosts_that_both_trust_their_ipv6_network_use_vxlan() {
    let lab = Lab::new("vxlan6");
    let hosts = trusting(&lab);
    let [h1, h2] = &hosts;
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let drain = Container::drain(h2, "drain", &[]);
    let frames = capture_conversation(&lab, h1, [&a, &b], 5, |frame| {
        is_plain(frame) && frame.packet()[0] >> 4 == 6
    });
    let sealed = frames.iter().find(|f| has_marker(f) && !f.is_udp(VXLAN));
    assert!(sealed.is_none(), "{sealed:?}");
    for host in &hosts {
        let row = host.only_peer();
        assert_eq!(row["mtu"], 1430, "{row}");
        assert!(why(host).contains("trusted"), "{row}");
        assert!(has_device(host));
    }
    // The largest packets, with both IP versions in the overlay.
    for (to, payload) in [(b.ip().to_string(), 1402), (b.ip6().to_string(), 1382)] {
        let size = format!("-s{payload}");
        let big = ["ping", "-c3", "-w5", "-Mdo", &size, &to];
        assert!(a.run(&big).is_ok(), "{}", a.run(&big));
    }
    let count = |host: &Host, which: &str| host.only_peer()[which].as_u64().unwrap();
    let before = count(h2, "rx_bytes");
    lab.wait("an upload takes the fast path", 20, || {
        a.uploads(drain.ip(), 32);
        let counters = [h1.fast_path("tx_packets"), h2.fast_path("rx_packets")];
        counters.iter().all(|packets| *packets > Some(50))
    });
    let came = count(h2, "rx_bytes") - before;
    assert!(came > 32 << 20, "{came} bytes are counted");
}

/// One host has both IP versions, the others one each: the first has a device for each, and the
/// other two communicate through it.
#[test]
fn peers_of_either_version_stand_side_by_side() {
    let lab = Lab::new("vxboth");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "h3"].map(|name| lab.host(name, &subnet));
    let [h1, h2, h3] = &hosts;
    h2.use_ipv4_alone();
    h3.use_ipv6_alone();
    let trusted = [&super::TRUSTED[..], &TRUSTED[..]].concat();
    h1.up(&trusted);
    let join = [&["--join", "-"], &trusted[..]].concat();
    for host in [h2, h3] {
        host.up_with(&join, h1.token(&[]).as_bytes()).ok();
    }
    lab.wait_members(&hosts);
    let carriers = || {
        let mut rows = h1.peers().into_iter();
        rows.all(|row| row["carrier"] == "vxlan")
    };
    lab.wait("the first uses vxlan to both", 30, carriers);
    assert!(has_device(h1) && has_device(h3) && !has_device(h2));
    let [a, b, c] = [(h1, "a"), (h2, "b"), (h3, "c")].map(|(host, name)| host.serve(name, &[]));
    for (one, other) in [(&a, &b), (&a, &c), (&b, &c)] {
        assert!(one.fetches(other, 3_000_000));
    }
    let connection = hold(h1, [&a, &b], 10, 15);
    h3.weft(&["down"]).ok();
    h3.weft(&["reset"]).ok();
    h1.weft(&["node", "rm", h3.name(), "--force"]);
    lab.wait("the device goes with the last who wants it", 30, || {
        !has_device(h1)
    });
    wait_for_answers(&lab, &connection);
    assert!(carriers());
}

/// One address is added and another removed: packets switch the IP version, and no connection
/// breaks.
#[test]
fn connections_survive_a_change_to_ipv6() {
    let lab = Lab::new("vxchange");
    let subnet = lab.subnet("a");
    let trusted = [&super::TRUSTED[..], &TRUSTED[..]].concat();
    let hosts = lab.pair_with(&subnet, [&trusted, &trusted]);
    let [h1, h2] = &hosts;
    wait_carrier(&lab, &hosts, "vxlan");
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let connection = hold(h1, [&a, &b], 40, 15);
    h2.use_ipv6_alone();
    lab.wait("both reach each other by IPv6", 60, || {
        let by_v6 = |host: &Host| {
            host.only_peer()["path"]
                .as_str()
                .unwrap_or("")
                .starts_with('[')
        };
        hosts.iter().all(by_v6)
    });
    wait_carrier(&lab, &hosts, "vxlan");
    assert!(hosts.iter().all(has_device));
    wait_for_answers(&lab, &connection);
    capture_conversation(&lab, h1, [&a, &b], 5, |frame| {
        is_plain(frame) && frame.packet()[0] >> 4 == 6
    });
}

/// During a short fault, one host changes the IP version, and the other has no reason to.
#[test]
fn hosts_agree_on_one_of_two_equal_paths() {
    let lab = Lab::new("vxagree");
    let trusted = [&super::TRUSTED[..], &TRUSTED[..]].concat();
    let hosts = lab.pair_with(&lab.subnet("a"), [&trusted, &trusted]);
    let uses_v6 = |host: &Host| host.only_peer()["path"].to_string().contains('[');
    for host in &hosts {
        wait_carrier(&lab, &hosts, "vxlan");
        let used_v6 = uses_v6(host);
        let version = if used_v6 { "ipv6" } else { "ipv4" };
        host.netns().nft(&format!("table inet fault {{ chain in {{ type filter hook input priority 0; meta nfproto {version} udp dport 6783 drop; }}; }}"));
        lab.wait("a host changes its path", 30, || {
            hosts.iter().any(|host| uses_v6(host) != used_v6)
        });
        host.netns().nft("delete table inet fault");
        lab.wait("both use the same path", 30, || {
            uses_v6(&hosts[0]) == uses_v6(&hosts[1])
        });
    }
    wait_carrier(&lab, &hosts, "vxlan");
}
