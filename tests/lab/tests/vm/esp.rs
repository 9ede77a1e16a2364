//! VXLAN encrypted by the kernel (`--esp always`, or `auto` if that is faster): traffic on the
//! wire, rejected packets, lost keys, and paths that block ESP.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_lab::{
    Forged, Frame, Host, Lab, TIMES, by_carrier, converse, forged_file, has_marker, vxlan_mac,
    wait_for_answers,
};

use crate::pair::{capture_conversation, containers, hold, hosts};

const VXLAN: u16 = 6784;
/// ESP in UDP.
const NAT_TRAVERSAL: u16 = 6785;
const ESP: [&str; 2] = ["--esp", "always"];

/// Two hosts, returned once both use ESP. IPv4 only, because with both versions either may be
/// faster.
fn sealing(lab: &Lab) -> [Host; 2] {
    sealing_by(lab, Host::use_ipv4_alone)
}

fn sealing_by(lab: &Lab, version: impl Fn(&Host)) -> [Host; 2] {
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &subnet));
    hosts.iter().for_each(version);
    lab.cluster_with(&hosts, [&ESP, &ESP]);
    wait_carrier(lab, &hosts, "esp");
    hosts
}

pub(crate) fn wait_carrier(lab: &Lab, hosts: &[Host; 2], carrier: &str) {
    lab.wait(&format!("both hosts use {carrier}"), 90, || {
        hosts
            .iter()
            .all(|host| host.only_peer()["carrier"] == carrier)
    });
}

fn is_esp(frame: &Frame) -> bool {
    let packet = frame.packet();
    packet.first() == Some(&0x45) && packet.get(9) == Some(&50)
}

fn is_esp6(frame: &Frame) -> bool {
    let packet = frame.packet();
    packet.first().is_some_and(|first| first >> 4 == 6) && packet.get(6) == Some(&50)
}

/// Neither containers' data nor plain VXLAN is visible outside of ESP.
fn nothing_in_the_clear(frames: &[Frame]) {
    let clear = frames.iter().find(|f| f.is_udp(VXLAN) || has_marker(f));
    assert!(clear.is_none(), "in the clear: {clear:?}");
}

/// SPIs of the keys in the host's kernel.
fn keys(host: &Host) -> BTreeSet<String> {
    let states = host.run(&["ip", "xfrm", "state", "list", "nokeys"]).ok();
    let numbers = states
        .lines()
        .filter_map(|line| line.trim().strip_prefix("proto esp spi "));
    numbers
        .filter_map(|rest| rest.split(' ').next())
        .map(str::to_owned)
        .collect()
}

fn policies(host: &Host) -> String {
    host.run(&["ip", "xfrm", "policy"]).ok()
}

#[test]
fn bench_measures_esp_and_udp() {
    let lab = Lab::new("espbench");
    let hosts = sealing(&lab);
    let measure = ["bench", "h2", "--seconds", "5", "--most", "5", "--json"];
    // An emulated machine that is busy may be too slow once.
    let mut output = None;
    lab.wait("it is measured", 300, || {
        let out = hosts[0].weft(&measure);
        output = out.is_ok().then(|| out.json());
        output.is_some()
    });
    let output = output.unwrap();
    let carriers = output["carriers"].as_array().unwrap();
    assert_eq!(
        by_carrier(&output),
        [("esp", true), ("udp", false)],
        "{output:#}"
    );
    for path in carriers.iter().flat_map(|c| [&c["sent"], &c["received"]]) {
        assert!(path["mbit_per_second"].as_f64() > Some(0.0), "{output:#}");
    }
}

#[test]
fn esp_encrypts_vxlan_and_forged_packets_are_dropped() {
    let lab = Lab::new("esp");
    let hosts = sealing(&lab);
    let pair = containers(&lab, &hosts);
    let frames = capture_conversation(&lab, &hosts[0], &pair, is_esp);
    nothing_in_the_clear(&frames);
    for host in &hosts {
        let row = host.only_peer();
        assert_eq!(row["mtu"], 1416, "{row}");
        let why = row["carrier_why"].as_str().unwrap();
        assert!(why.contains("ESP"), "{why}");
        let text = host.weft(&["peers"]).ok();
        assert!(text.contains("esp"), "{text}");
        // As shown by the kernel.
        let policies = policies(host);
        let requests = policies.matches("proto esp reqid").count();
        assert!(
            requests == 2 && !policies.contains("level use"),
            "{policies}"
        );
        let states = host.run(&["ip", "xfrm", "state", "list", "nokeys"]).ok();
        assert!(
            states.contains("rfc4106(gcm(aes))") && states.contains("esn"),
            "{states}"
        );
    }
    // The largest packets, and a stream.
    let to = pair[1].ip().to_string();
    let big = ["ping", "-c3", "-w15", "-Mdo", "-s1388", &to];
    assert!(pair[0].run(&big).is_ok(), "{}", pair[0].run(&big));
    lab.wait("a download takes the fast path", 60, || {
        assert!(pair[0].fetches(&pair[1], 3_000_000));
        let mut counters = hosts.iter().zip(["rx_packets", "tx_packets"]);
        counters.all(|(host, which)| host.fast_path(which) > Some(20))
    });
    // The perfect forgery: the peer's own address and MAC, from within the subnet.
    let perfect = Forged {
        from: hosts[0].v4().into(),
        to: hosts[1].v4().into(),
        macs: (vxlan_mac(&hosts[0]), vxlan_mac(&hosts[1])),
        inner: (pair[0].ip(), pair[1].ip()),
        text: "forged",
    };
    let tool = Host::binary("lab-tool");
    let mut packets = vec![perfect.packet()];
    packets.extend(perfect.fragments(24));
    let file = forged_file(&lab, "perfect", &packets);
    let sent = lab.router().run(&[&tool, "replay", &file, "--exact"]).ok();
    assert_eq!(sent, (TIMES * packets.len()).to_string());
    // All packets sent before have been processed.
    converse(pair.each_ref());
    let received = pair[1].server_log();
    assert!(!received.contains("forged"), "{received}");
    let dropped = hosts[1].run(&["nft", "list", "chain", "inet", "weft", "base_vxlan_in"]);
    assert!(!dropped.ok().contains("counter packets 0 "));
}

#[test]
fn removed_esp_keys_and_policies_leak_no_plaintext_and_are_restored() {
    let lab = Lab::new("espflush");
    let hosts = sealing(&lab);
    let pair = containers(&lab, &hosts);
    let hold = hold(&hosts[0], &pair);
    let capture = hosts[0].capture("flush");
    let before = keys(&hosts[0]);
    hosts[0].run(&["ip", "xfrm", "state", "flush"]).ok();
    wait_for_answers(&lab, &hold);
    lab.wait("there are other keys", 60, || {
        let now = keys(&hosts[0]);
        now.len() >= 2 && now.is_disjoint(&before)
    });
    wait_carrier(&lab, &hosts, "esp");
    // Without a policy the kernel would send unencrypted packets, which the filter blocks.
    for host in &hosts {
        host.run(&["ip", "xfrm", "policy", "flush"]).ok();
        wait_for_answers(&lab, &hold);
        lab.wait("the policies are back", 30, || {
            policies(host).matches("proto esp reqid").count() == 2
        });
    }
    wait_carrier(&lab, &hosts, "esp");
    wait_for_answers(&lab, &hold);
    nothing_in_the_clear(&capture.stop());
    capture_conversation(&lab, &hosts[0], &pair, is_esp);
}

/// Keys of a session with traffic are replaced after two minutes.
#[test]
fn new_keys_lose_no_packet() {
    let lab = Lab::new("esprekey");
    let hosts = sealing(&lab);
    let pair = containers(&lab, &hosts);
    let before = keys(&hosts[0]);
    // ping hardly waits for its last replies, so they don't count.
    let count = "710";
    let to = pair[1].ip().to_string();
    let ping = ["ping", "-n", "-i", "0.2", "-c", count, "-W", "10", &to];
    let wait = Duration::from_secs(240);
    let mut process = pair[0].spawn(&hosts[0], "ping", &ping);
    lab.wait("there are other keys alone", 200, || {
        let now = keys(&hosts[0]);
        now.len() == 2 && now.is_disjoint(&before)
    });
    let code = process.wait(wait);
    let output = process.stdout();
    assert!(
        code == 0 && (1..=700).all(|n| output.contains(&format!("icmp_seq={n} ttl="))),
        "{output}"
    );
    assert_eq!(hosts[0].only_peer()["carrier"], "esp");
}

#[test]
fn a_restart_replaces_the_esp_keys_of_a_killed_daemon() {
    let lab = Lab::new("espkill");
    let hosts = sealing(&lab);
    let [h1, h2] = &hosts;
    let pair = containers(&lab, &hosts);
    let hold = hold(h1, &pair);
    let before = keys(h2);
    assert!(before.len() >= 2, "{before:?}");
    h2.kill9();
    // The kernel continues by itself.
    wait_for_answers(&lab, &hold);
    h2.up(&ESP);
    lab.wait("new keys alone", 60, || {
        let now = keys(h2);
        now.len() == 2 && now.is_disjoint(&before)
    });
    wait_carrier(&lab, &hosts, "esp");
    wait_for_answers(&lab, &hold);
    h2.kill9();
    h2.up(&[]);
    wait_carrier(&lab, &hosts, "udp");
    wait_for_answers(&lab, &hold);
    let why = h1.only_peer()["carrier_why"].to_string();
    assert!(why.contains("the peer does not use"), "{why}");
    lab.wait("nothing of it is left on either", 30, || {
        hosts
            .iter()
            .all(|host| keys(host).is_empty() && policies(host).is_empty())
    });
    assert!(!h2.run(&["nft", "list", "ruleset"]).ok().contains("6784"));
    h1.weft(&["down"]).ok();
    assert!(keys(h1).is_empty() && policies(h1).is_empty());
}

#[test]
fn blocked_esp_falls_back_to_udp_until_it_works() {
    let lab = Lab::new("espblock");
    let hosts = sealing(&lab);
    let pair = containers(&lab, &hosts);
    let hold = hold(&hosts[0], &pair);
    let block = "table inet lab { chain block { type filter hook prerouting priority -500; meta l4proto esp drop; }; }\n";
    // One direction first: each host decides for the packets it sends.
    hosts[1].netns().nft(block);
    lab.wait("what goes that way goes through the tunnel", 60, || {
        hosts[0].only_peer()["carrier"] == "udp"
    });
    let why = hosts[0].only_peer()["carrier_why"].to_string();
    assert!(why.contains("do not arrive"), "{why}");
    assert_eq!(hosts[1].only_peer()["carrier"], "esp");
    wait_for_answers(&lab, &hold);
    hosts[0].netns().nft(block);
    wait_carrier(&lab, &hosts, "udp");
    wait_for_answers(&lab, &hold);
    for host in &hosts {
        host.netns().nft("delete table inet lab\n");
    }
    wait_carrier(&lab, &hosts, "esp");
    wait_for_answers(&lab, &hold);
}

/// Ports on which the host's kernel reaches its peer through a NAT.
fn ports_in_use(host: &Host) -> BTreeSet<String> {
    let states = host.run(&["ip", "xfrm", "state", "list", "nokeys"]).ok();
    let outbound = format!("sport {NAT_TRAVERSAL} dport ");
    let ports = states.lines().filter_map(|line| line.split_once(&outbound));
    let ports = ports.filter_map(|(_, rest)| rest.split(' ').next());
    ports.map(str::to_owned).collect()
}

#[test]
fn esp_uses_udp_behind_a_nat_and_follows_its_port() {
    let lab = Lab::new("espnat");
    let public = lab.subnet("public");
    let home = lab.random_nat("home", &public);
    let hosts = [lab.host("h1", &public), lab.host("h2", &home)];
    hosts[0].up(&ESP);
    let join = [&["--join", "-"], &ESP[..]].concat();
    hosts[1].up_with(&join, hosts[0].token(&[]).as_bytes()).ok();
    lab.wait_members(&hosts);
    wait_carrier(&lab, &hosts, "esp");
    let pair = containers(&lab, &hosts);
    let frames = capture_conversation(&lab, &hosts[0], &pair, |f| f.is_udp(NAT_TRAVERSAL));
    nothing_in_the_clear(&frames);
    assert!(!frames.iter().any(is_esp), "no NAT knows whose that is");
    for host in &hosts {
        let row = host.only_peer();
        assert_eq!(row["mtu"], 1408, "{row}");
        let why = row["carrier_why"].as_str().unwrap();
        assert!(why.contains("ESP inside UDP"), "{why}");
    }
    let to = pair[0].ip().to_string();
    let big = ["ping", "-c3", "-w15", "-Mdo", "-s1380", &to];
    assert!(pair[1].run(&big).is_ok(), "{}", pair[1].run(&big));
    assert!(pair[1].fetches(&pair[0], 3_000_000));
    assert!(pair[0].fetches(&pair[1], 3_000_000));
    let hold = hold(&hosts[0], &pair);
    let before = ports_in_use(&hosts[0]);
    assert!(!before.contains(&NAT_TRAVERSAL.to_string()), "{before:?}");
    home.forget_mappings();
    lab.wait("the kernel sends to another port", 60, || {
        let now = ports_in_use(&hosts[0]);
        !now.is_empty() && now.is_disjoint(&before)
    });
    wait_for_answers(&lab, &hold);
    wait_carrier(&lab, &hosts, "esp");
    // No peer may send ESP to this host any more.
    hosts[1].kill9();
    hosts[1].up(&[]);
    wait_carrier(&lab, &hosts, "udp");
    wait_for_answers(&lab, &hold);
    lab.wait("the port is closed, and nothing is left", 30, || {
        hosts.iter().all(|host| {
            let open = host.run(&["ss", "-Hlnu"]).ok();
            let is_open = open.contains(&format!(":{NAT_TRAVERSAL}"));
            !is_open && keys(host).is_empty() && policies(host).is_empty()
        })
    });
}

#[test]
fn esp_works_over_ipv6() {
    let lab = Lab::new("esp6");
    let hosts = sealing_by(&lab, Host::use_ipv6_alone);
    let pair = containers(&lab, &hosts);
    let frames = capture_conversation(&lab, &hosts[0], &pair, is_esp6);
    nothing_in_the_clear(&frames);
    assert_eq!(hosts[0].only_peer()["mtu"], 1396);
    let to = pair[1].ip().to_string();
    let big = ["ping", "-c3", "-w15", "-Mdo", "-s1368", &to];
    assert!(pair[0].run(&big).is_ok(), "{}", pair[0].run(&big));
    assert!(pair[0].fetches(&pair[1], 3_000_000));
    let hold = hold(&hosts[0], &pair);
    let perfect = Forged {
        from: hosts[0].v6().into(),
        to: hosts[1].v6().into(),
        macs: (vxlan_mac(&hosts[0]), vxlan_mac(&hosts[1])),
        inner: (pair[0].ip(), pair[1].ip()),
        text: "forged",
    };
    let mut packets = vec![perfect.packet()];
    packets.extend(perfect.fragments(24));
    packets.extend(perfect.behind_options());
    let file = forged_file(&lab, "perfect", &packets);
    let tool = Host::binary("lab-tool");
    let sent = lab.router().run(&[&tool, "replay", &file, "--exact"]).ok();
    assert_eq!(sent, (TIMES * packets.len()).to_string());
    // Neither lost keys nor lost policies cause unencrypted packets.
    let capture = hosts[0].capture("flush");
    let before = keys(&hosts[0]);
    hosts[0].run(&["ip", "xfrm", "state", "flush"]).ok();
    hosts[0].run(&["ip", "xfrm", "policy", "flush"]).ok();
    wait_for_answers(&lab, &hold);
    lab.wait("there are other keys", 60, || {
        let now = keys(&hosts[0]);
        now.len() >= 2 && now.is_disjoint(&before)
    });
    wait_carrier(&lab, &hosts, "esp");
    wait_for_answers(&lab, &hold);
    assert!(!pair[1].server_log().contains("forged"));
    nothing_in_the_clear(&capture.stop());
    hosts[1].kill9();
    hosts[1].up(&[]);
    wait_carrier(&lab, &hosts, "udp");
    lab.wait("nothing of it is left on either", 30, || {
        hosts
            .iter()
            .all(|host| keys(host).is_empty() && policies(host).is_empty())
    });
}

/// NAT for IPv6 is rare, but exists.
#[test]
fn esp_uses_udp_behind_an_ipv6_nat() {
    let lab = Lab::new("esp6nat");
    let hosts = lab.two();
    hosts.iter().for_each(Host::use_ipv6_alone);
    lab.router().nft(
        "table ip6 lab {
            chain post { type nat hook postrouting priority srcnat; oifname br-a masquerade random; }
            chain in { type filter hook forward priority 0; iifname br-a ct state new drop; }
        }
        ",
    );
    lab.cluster_with(&hosts, [&ESP, &ESP]);
    wait_carrier(&lab, &hosts, "esp");
    let pair = containers(&lab, &hosts);
    let frames = capture_conversation(&lab, &hosts[0], &pair, |f| f.is_udp(NAT_TRAVERSAL));
    nothing_in_the_clear(&frames);
    assert!(!frames.iter().any(is_esp6), "no NAT knows whose that is");
    assert_eq!(hosts[0].only_peer()["mtu"], 1388);
    let to = pair[0].ip().to_string();
    let big = ["ping", "-c3", "-w15", "-Mdo", "-s1360", &to];
    assert!(pair[1].run(&big).is_ok(), "{}", pair[1].run(&big));
    assert!(pair[0].fetches(&pair[1], 3_000_000));
}

fn measured(host: &Host) -> serde_json::Value {
    let bytes = std::fs::read(host.state_dir().join("esp.json")).unwrap();
    serde_json::from_slice(&bytes).unwrap()
}

/// The kernel's speed relative to weft's.
fn ratio(speeds: &serde_json::Value) -> f64 {
    let [kernel, own] = ["kernel", "own"].map(|of| speeds[of].as_f64().unwrap());
    assert!(kernel > 0.0 && own > 0.0);
    kernel / own
}

#[test]
fn esp_auto_measures_once_and_uses_the_faster_one() {
    let lab = Lab::new("espauto");
    let auto = ["--esp", "auto"];
    let hosts = hosts(&lab, [&auto, &auto]);
    let both = hosts.iter().all(|host| {
        let speeds = &measured(host)["speeds"];
        eprintln!("{speeds}");
        ratio(speeds) > 1.1 || (ratio(speeds) > 0.9 && ratio(&speeds["requests"]) > 1.2)
    });
    wait_carrier(&lab, &hosts, if both { "esp" } else { "udp" });

    // On another machine the result would differ.
    for (stream, requests, carrier) in [(200, 100, "esp"), (50, 200, "udp"), (95, 200, "esp")] {
        for host in &hosts {
            let mut saved = measured(host);
            saved["speeds"] = serde_json::json!({
                "kernel": stream,
                "own": 100,
                "requests": {"kernel": requests, "own": 100},
            });
            std::fs::write(host.state_dir().join("esp.json"), saved.to_string()).unwrap();
            host.kill9();
            host.up(&auto);
            assert_eq!(measured(host), saved, "measured again");
        }
        lab.wait_members(&hosts);
        wait_carrier(&lab, &hosts, carrier);
    }
}
