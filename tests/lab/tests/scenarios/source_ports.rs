//! Traffic spread over several source ports, for networks that limit the rate of each flow.

use weft_lab::{Container, Host, Lab};

/// Number of concurrent connections, with a megabyte on each.
const FLOWS: usize = 24;
/// Megabytes that the network allows per source port: less than all connections together transfer.
const CAP: usize = 20;

fn pair(lab: &Lab, ports: &str) -> [Host; 2] {
    let subnet = lab.subnet("a");
    // Single datagrams, since the limit would accept or drop whole GSO packets.
    let flags = ["--source-ports", ports, "--no-offload", "gso"];
    lab.pair_by(&subnet, Host::use_ipv4_alone, [&flags, &flags])
}

/// Transfers a megabyte on each of [`FLOWS`] connections at the same time.
fn pour(from: &Container, to: &Container) {
    let at = format!("{}:80", to.ip());
    std::thread::scope(|scope| {
        for _ in 0..FLOWS {
            scope.spawn(|| {
                let output = from.tool(&["pour", &at, "1"]).ok();
                assert!(output.ends_with("whole"), "{output}");
            });
        }
    });
}

/// Counts incoming packets from `host` by source port of its tunnel, and limits each port. Clouds
/// limit the rate; a total amount does not depend on the machine's speed.
fn count_and_cap_ports(lab: &Lab, host: &Host) {
    lab.router().nft(&format!(
        "table netdev spread {{
            set seen {{ type inet_service; flags dynamic; counter; }}
            set used {{ type inet_service; flags dynamic; }}
            chain in {{
                type filter hook ingress device \"{}\" priority 0;
                udp dport 6783 update @seen {{ udp sport }}
                udp dport 6783 add @used {{ udp sport quota over {CAP} mbytes }} drop
            }}
        }}",
        host.router_interface()
    ));
}

fn packets_by_port(lab: &Lab) -> Vec<(u16, u64)> {
    let list = ["nft", "list", "set", "netdev", "spread", "seen"];
    let listed = lab.router().run(&list).ok();
    let elements = listed.split_once("elements = {").map_or("", |(_, e)| e);
    let read = |element: &str| {
        let words: Vec<&str> = element.split_whitespace().collect();
        let packets = words.iter().position(|word| *word == "packets")?;
        Some((
            words[0].parse().ok()?,
            words.get(packets + 1)?.parse().ok()?,
        ))
    };
    elements.split(',').filter_map(read).collect()
}

fn wait_for_ports(lab: &Lab, from: &Host, a: &Container, b: &Container, count: u64) {
    // Source ports are tested once there is traffic.
    lab.wait("the source ports were tried", 20, || {
        a.pings(&b.ip().to_string());
        from.peer("h2")["source_ports"] == count
    });
}

#[test]
fn flows_leave_by_as_many_source_ports_as_were_asked_for_and_nothing_is_taken_for_a_move() {
    let lab = Lab::profiled("sports");
    let [h1, h2] = pair(&lab, "4");
    let (a, b) = (h1.serve("a", &[]), Container::drain(&h2, "drain", &[]));
    wait_for_ports(&lab, &h1, &a, &b, 4);
    count_and_cap_ports(&lab, &h1);
    let path = h2.peer("h1")["path"].clone();
    pour(&a, &b);
    let seen = packets_by_port(&lab);
    let busy = seen.iter().filter(|(_, packets)| *packets > 500);
    assert_eq!(busy.count(), 4, "{seen:?}");
    assert!(seen.iter().any(|(port, _)| *port == 6783), "{seen:?}");
    assert_eq!(h2.peer("h1")["path"], path);
    let shown = h1.weft(&["peers"]).ok();
    assert!(shown.contains("4 source ports"), "{shown}");
}

#[test]
fn a_firewall_that_allows_only_one_port_is_sufficient() {
    // The firewall is at the first uplink only.
    let lab = Lab::profiled_without("sportsfw", &["two-uplinks"]);
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &subnet));
    let [h1, h2] = &hosts;
    lab.router().nft(&format!(
        "table netdev strict {{
            chain in {{
                type filter hook ingress device \"{}\" priority 0;
                udp dport 6783 udp sport != 6783 drop
            }}
        }}",
        h1.router_interface()
    ));
    h1.up(&["--source-ports", "3"]);
    let token = h1.token(&[]);
    h2.up(&["--join", &token, "--source-ports", "3"]);
    lab.wait_members(&hosts);
    let (a, b) = (h1.serve("a", &[]), Container::drain(h2, "drain", &[]));
    let back = h2.serve("back", &[]);
    pour(&a, &b);
    assert_eq!(h1.peer("h2")["source_ports"], 1);
    // The other direction is not limited.
    lab.wait("h2's ports were tried", 20, || {
        back.pings(&a.ip().to_string());
        h2.peer("h1")["source_ports"] == 3
    });
    assert_eq!(h1.peer("h2")["source_ports"], 1);
}
