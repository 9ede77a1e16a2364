//! The fast path between containers on either carrier: used whenever allowed, and only then.

use std::net::IpAddr;

use weft_lab::{Container, Host, Lab, hold, wait_for_answers};

use super::{TRUSTED, trusting, wait_carrier};

const OTHER_NETWORK: [&str; 2] = ["--trusted-subnet", "198.51.100.0/24"];

/// A carrier and its device.
type Carrier = (&'static str, &'static str);
const VXLAN: Carrier = ("vxlan", "wx0");
const UDP: Carrier = ("udp", "wu0");

/// Two hosts that reach each other by one carrier.
fn pair(lab: &Lab, (carrier, _): Carrier) -> [Host; 2] {
    if carrier == VXLAN.0 {
        return trusting(lab);
    }
    let hosts = lab.two();
    lab.cluster(&hosts);
    hosts
}

/// Attached directly (TCX), or as a filter on kernels without TCX.
fn stands(host: &Host, device: &str) -> bool {
    let by_itself = ["exec", "--", &Host::binary("lab-tool"), "ingress", device];
    let filters = [
        "exec", "--", "tc", "filter", "show", "dev", device, "ingress",
    ];
    host.weft(&by_itself).stdout.contains("1 programs")
        || host.weft(&filters).stdout.contains("from_peers")
}

fn wait_installed(lab: &Lab, hosts: &[Host; 2], (_, device): Carrier) {
    lab.wait("the fast path is laid", 20, || {
        let installed =
            |host: &Host| host.fast_path("tx_packets").is_some() && stands(host, device);
        hosts.iter().all(installed)
    });
}

/// Number of packets on the fast path during `work`.
fn taken(host: &Host, which: &str, meanwhile: impl FnOnce()) -> u64 {
    let count = || host.fast_path(which).unwrap_or(0);
    let before = count();
    meanwhile();
    count().saturating_sub(before)
}

/// Repeats `work` until the fast path takes more than `least` of its packets. While a peer's
/// carrier or path MTU changes, all packets take the slow path.
fn wait_taken(lab: &Lab, host: &Host, which: &str, least: u64, work: impl Fn()) {
    let what = format!("the fast path takes more than {least} {which}");
    lab.wait(&what, 20, || taken(host, which, &work) > least);
}

#[test]
fn container_traffic_uses_the_fast_path_over_vxlan() {
    connections_take_it("fastvxlan", VXLAN);
}

#[test]
fn container_traffic_uses_the_fast_path_over_udp() {
    connections_take_it("fastudp", UDP);
}

/// With both IP versions.
fn connections_take_it(name: &str, carrier: Carrier) {
    let lab = Lab::new(name);
    let hosts = pair(&lab, carrier);
    let [h1, h2] = &hosts;
    let (a, b) = (h1.serve("a", &[]), Container::drain(h2, "b", &[]));
    wait_installed(&lab, &hosts, carrier);
    for (version, at) in [(4, IpAddr::from(b.ip())), (6, b.ip6().into())] {
        let paths = [
            (h1, "tx_packets"),
            (h2, "rx_packets"),
            (h2, "tx_packets"),
            (h1, "rx_packets"),
        ];
        let counts = || {
            paths
                .iter()
                .map(|(host, which)| host.fast_path(which).unwrap_or(0))
        };
        // Packets take the slow path until the host has heard of the container.
        lab.wait(&format!("IPv{version} takes it"), 20, || {
            let before: Vec<u64> = counts().collect();
            a.uploads(at, 32);
            // About 64 KiB per packet, and nearly all of them on the fast path.
            let mut rose = counts()
                .zip(before)
                .map(|(now, before)| now.saturating_sub(before));
            rose.all(|packets| packets > 50)
        });
    }
    lab.wait("pings pass", 20, || {
        a.pings(&b.ip().to_string()) && a.pings(&b.ip6().to_string())
    });
    // Packets that exceed the path MTU are refused with an error to the sender, not lost.
    lab.wait("who sends too long a packet is told so", 20, || {
        // The MTU changes with the path. A sender that remembers an error gets no second one.
        a.forget_path_mtus();
        let mtu = h1.only_peer()["mtu"].as_u64().unwrap_or(0);
        let size = format!("-s{}", mtu.saturating_sub(27));
        let long = ["ping", "-c2", "-w5", "-Mdo", &size, &b.ip().to_string()];
        a.run(&long).stdout.contains(&format!("mtu = {mtu}"))
    });
}

#[test]
fn whole_connections_use_the_fast_path_over_vxlan() {
    connections_begin_and_end_on_it("fastsyn", VXLAN);
}

#[test]
fn whole_connections_use_the_fast_path_over_udp() {
    connections_begin_and_end_on_it("fastsynudp", UDP);
}

/// Connections without a virtual IP are never tracked, on either path.
fn connections_begin_and_end_on_it(name: &str, carrier: Carrier) {
    let lab = Lab::new(name);
    let hosts = pair(&lab, carrier);
    let [h1, h2] = &hosts;
    let (a, near) = (h1.serve("a", &[]), h1.serve("near", &[]));
    let b = h2.serve_with("b", &["--label", "role=b"]);
    wait_installed(&lab, &hosts, carrier);
    const VISITS: u64 = 10;
    let visit = |to: &str| (0..VISITS).for_each(|_| drop(a.ask("tcp", to).ok()));
    for at in [format!("{}:80", b.ip()), format!("[{}]:80", b.ip6())] {
        // SYN, the ACK of the server's SYN, the request, and the end.
        wait_taken(&lab, h1, "tx_packets", VISITS * 4 - 1, || visit(&at));
    }
    visit(&format!("{}:80", near.ip()));
    let tracked = |host: &Host| {
        let list = [
            "exec",
            "--",
            "conntrack",
            "-L",
            "-p",
            "tcp",
            "--dport",
            "80",
        ];
        [&[][..], &["-f", "ipv6"]]
            .map(|family| host.weft(&[&list[..], family].concat()).stdout)
            .concat()
    };
    for host in &hosts {
        assert_eq!(tracked(host), "");
    }
    let create = [
        "service", "create", "s", "--port", "80", "--select", "role=b",
    ];
    h1.weft(&create).ok();
    let rows = h1.weft(&["service", "ls", "--json"]).json();
    let vip = rows[0]["vip"].as_str().unwrap().to_owned();
    lab.wait("the service answers", 20, || {
        a.ask("tcp", &format!("{vip}:80")).is_ok()
    });
    let entries = tracked(h1);
    assert!(entries.contains(&format!("dst={vip}")), "{entries}");
    assert!(entries.contains("[ASSURED]"), "{entries}");
}

#[test]
fn translated_connections_avoid_the_fast_path_over_vxlan() {
    what_a_virtual_address_stands_for_goes_the_long_way("fastvip", VXLAN);
}

#[test]
fn translated_connections_avoid_the_fast_path_over_udp() {
    what_a_virtual_address_stands_for_goes_the_long_way("fastvipudp", UDP);
}

/// Even after the service has gone. Its packets have the addresses of one container, but belong to
/// a connection to a virtual IP.
fn what_a_virtual_address_stands_for_goes_the_long_way(name: &str, carrier: Carrier) {
    let lab = Lab::new(name);
    let hosts = pair(&lab, carrier);
    let [h1, h2] = &hosts;
    let a = h1.serve("a", &[]);
    let b = Container::drain(h2, "b", &["--label", "role=drain"]);
    let other = h2.serve("c", &[]);
    let create = [
        "service",
        "create",
        "drain",
        "--port",
        "80",
        "--select",
        "role=drain",
    ];
    h1.weft(&create).ok();
    let rows = h1.weft(&["service", "ls", "--json"]).json();
    let vip: IpAddr = rows[0]["vip"].as_str().unwrap().parse().unwrap();
    wait_installed(&lab, &hosts, carrier);
    lab.wait("the service answers", 20, || {
        a.tool(&["pour", &format!("{vip}:80"), "1"]).is_ok()
    });
    for at in [vip, b.ip().into()] {
        let back = taken(h1, "rx_packets", || a.uploads(at, 16));
        assert!(
            back < 20,
            "{back} of the answers from {at} took the fast path"
        );
    }
    wait_taken(&lab, h1, "rx_packets", 50, || {
        assert!(a.fetches(&other, 10_000_000));
    });
    h1.weft(&["service", "rm", "drain"]).ok();
    wait_installed(&lab, &hosts, carrier);
    let back = taken(h1, "rx_packets", || a.uploads(b.ip(), 16));
    assert!(
        back < 20,
        "{back} answers of what a service stood for took the fast path"
    );
}

#[test]
fn the_fast_path_separates_networks_over_vxlan() {
    it_leads_to_no_other_network("fastnets", VXLAN);
}

#[test]
fn the_fast_path_separates_networks_over_udp() {
    it_leads_to_no_other_network("fastnetsudp", UDP);
}

fn it_leads_to_no_other_network(name: &str, carrier: Carrier) {
    let lab = Lab::new(name);
    let hosts = pair(&lab, carrier);
    let [h1, h2] = &hosts;
    h1.weft(&["network", "create", "blue"]).ok();
    let a = h1.serve("a", &[]);
    let near = h2.serve("near", &[]);
    let far = h2.serve_in("blue", "far");
    wait_installed(&lab, &hosts, carrier);
    lab.wait("its network answers", 20, || {
        a.pings(&near.ip().to_string())
    });
    for to in [far.ip().to_string(), far.ip6().to_string()] {
        assert!(!a.pings(&to), "{to}");
    }
}

#[test]
fn connections_survive_a_smaller_path_mtu_over_vxlan() {
    let lab = Lab::new("fastmtu");
    let hosts = lab.two();
    let flags = [&TRUSTED[..], &OTHER_NETWORK[..]].concat();
    for host in &hosts {
        host.use_ipv4_alone();
    }
    lab.cluster_with(&hosts, [&flags, &flags]);
    wait_carrier(&lab, &hosts, "vxlan");
    goes_on_where_its_path_shrinks(&lab, &hosts, VXLAN);
}

#[test]
fn connections_survive_a_smaller_path_mtu_over_udp() {
    let lab = Lab::new("fastmtuudp");
    goes_on_where_its_path_shrinks(&lab, &pair(&lab, UDP), UDP);
}

/// Segments of existing connections are too long from then on. The slow path informs the sender,
/// whose packets then return to the fast path on either carrier.
fn goes_on_where_its_path_shrinks(lab: &Lab, hosts: &[Host; 2], carrier: Carrier) {
    let [h1, h2] = hosts;
    let (a, b) = (h1.serve("a", &[]), Container::drain(h2, "b", &[]));
    wait_installed(lab, hosts, carrier);
    let (at, mib) = (format!("{}:80", b.ip()), 1024_u64);
    let mut pouring = a.spawn_tool(h1, "pouring", &["pour", &at, &mib.to_string()]);
    lab.wait("it flows", 20, || {
        h1.fast_path("tx_packets").unwrap_or(0) > 500
    });
    hosts.iter().for_each(|host| host.drop_longer_than(1400));
    pouring.wait_for(
        &format!("{} bytes, whole", mib << 20),
        std::time::Duration::from_secs(180),
    );
    wait_installed(lab, hosts, UDP);
    wait_taken(lab, h1, "tx_packets", 50, || a.uploads(b.ip(), 16));
}

#[test]
fn the_fast_path_is_restored_after_a_restart() {
    let lab = Lab::new("fastkill");
    let hosts = trusting(&lab);
    let [h1, h2] = &hosts;
    let (a, b) = (
        h1.serve("a", &[]),
        h2.serve_with("b", &["--label", "role=b"]),
    );
    h1.weft(&[
        "service", "create", "s", "--port", "80", "--select", "role=b",
    ])
    .ok();
    wait_installed(&lab, &hosts, VXLAN);
    let connection = hold(h1, [&a, &b], 10, 15);
    let translated = || {
        let list = [
            "exec",
            "--",
            "nft",
            "list",
            "set",
            "netdev",
            "weft_fast",
            "translated4",
        ];
        h1.weft(&list).stdout
    };
    let element = format!("{} . tcp . 80", b.ip());
    lab.wait("it knows what the service stands for", 20, || {
        translated().contains(&element)
    });
    h1.weft(&["service", "rm", "s"]).ok();
    // Earlier versions used nftables rules in the table of the saved state: remnants of such a
    // daemon are removed.
    let of_old = "add chain netdev weft_fast old { type filter hook ingress device wx0 priority 0; }; add rule netdev weft_fast old counter";
    h1.weft(&["exec", "--", "nft", of_old]).ok();
    h1.kill9();
    wait_for_answers(&lab, &connection);
    h1.up(&TRUSTED);
    wait_carrier(&lab, &hosts, "vxlan");
    wait_installed(&lab, &hosts, VXLAN);
    assert!(translated().contains(&element), "{}", translated());
    let rules = h1.weft(&["exec", "--", "nft", "list", "table", "netdev", "weft_fast"]);
    assert!(!rules.stdout.contains("chain"), "{}", rules.stdout);
    wait_for_answers(&lab, &connection);
    // Someone removes the program and the saved state: both are restored.
    let tool = Host::binary("lab-tool");
    let by_itself = ["exec", "--", &tool, "ingress", "wx0", "clear"];
    h1.weft(&by_itself).ok();
    // Fails if the program was not attached as a filter.
    h1.weft(&["exec", "--", "tc", "qdisc", "del", "dev", "wx0", "clsact"]);
    let forgotten = [
        "exec",
        "--",
        "nft",
        "delete",
        "table",
        "netdev",
        "weft_fast",
    ];
    h1.weft(&forgotten).ok();
    lab.wait("it is laid again", 20, || {
        stands(h1, "wx0") && translated().contains(&element)
    });
    wait_for_answers(&lab, &connection);
}
