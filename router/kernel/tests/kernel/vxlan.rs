//! The `vxlan` carrier: its devices, the peers behind each MAC, and its filter.

use std::net::IpAddr;

use weft_kernel::nft;
use weft_kernel::{KernelError, WeftNetns};
use weft_model::carrier::{Seal, VxlanPeer, VxlanView};
use weft_model::layout::{
    VXLAN_CARRIER, VXLAN_CARRIER6, VXLAN_CARRIERS, mac_text, peer_nexthop, vxlan_carrier, vxlan_mac,
};
use weft_model::{NodeId, PeerNumber};

use crate::lab::{Lab, on_a_host, run, sh};

/// Addresses of peer 1 for both IP versions, before and after it moves.
const HOMES: [[&str; 2]; 2] = [["192.0.2.2", "192.0.2.9"], ["2001:db8::2", "2001:db8::9"]];

fn peer(carries: bool) -> VxlanPeer {
    peer_at(HOMES[0][0], carries)
}

fn peer_at(addr: &str, carries: bool) -> VxlanPeer {
    let id = NodeId([2; 32]);
    VxlanPeer {
        id,
        number: PeerNumber(1),
        mac: vxlan_mac(&id),
        addr: addr.parse().unwrap(),
        seal: Seal::Plain,
        carries,
        mtu: 1450,
    }
}

fn own_mac() -> [u8; 6] {
    vxlan_mac(&NodeId([1; 32]))
}

/// Creates the view and the filter of a host that accepts VXLAN from these peers. Returns the
/// device's index.
fn trusting(lab: &mut Lab, peers: Vec<VxlanPeer>) -> u32 {
    let mac = own_mac();
    let host = peers.first().map(|peer| peer.addr);
    let device = host.map_or(VXLAN_CARRIER, vxlan_carrier);
    lab.view.vxlan = Some(VxlanView {
        mac,
        peers,
        esp: Vec::new(),
    });
    lab.local.vxlan.clear();
    lab.bring_up();
    let index = ensure(lab, device).unwrap();
    lab.local.vxlan.insert(device);
    index
}

fn ensure(lab: &Lab, device: &str) -> Result<u32, KernelError> {
    lab.weft_netns().ensure_vxlan(&lab.host, device, own_mac())
}

/// Creates a stand-in for the TAP.
fn sealed_carrier(lab: &Lab) {
    lab.in_weft_netns(
        "ip link add wu0 type veth peer name wuf && ip link set wu0 up && ip link set wuf up",
    );
}

fn next_hop(lab: &Lab) -> String {
    let id = peer_nexthop(PeerNumber(1));
    lab.in_weft_netns(&format!("ip nexthop show id {id}"))
}

#[test]
fn moving_a_vxlan_peer_replaces_its_next_hop() {
    for (device, homes) in VXLAN_CARRIERS.into_iter().zip(HOMES) {
        on_a_host(|lab| peers_are_neighbours(lab, device, homes));
    }
}

fn peers_are_neighbours(lab: &mut Lab, device: &'static str, [home, next]: [&str; 2]) {
    sealed_carrier(lab);
    let peer = |carries| peer_at(home, carries);
    let mac = mac_text(peer(true).mac);
    let index = trusting(lab, vec![peer(false)]);
    lab.bring_up();
    let link = lab.in_weft_netns(&format!("ip -d link show {device}"));
    for part in [
        "vxlan id 6783",
        "dstport 6784",
        "nolearning",
        "df set",
        "mtu 9000",
        mac_text(own_mac()).as_str(),
        "UP",
    ] {
        assert!(link.contains(part), "{part}: {link}");
    }
    let entries = || lab.in_weft_netns(&format!("bridge fdb show dev {device}"));
    let leads = format!("{mac} dst {home} ");
    assert!(
        entries().contains(&leads) && entries().contains("self permanent"),
        "{}",
        entries()
    );
    let neighbours = lab.in_weft_netns(&format!("ip -6 neigh show dev {device}"));
    assert!(
        neighbours.contains(&format!("fe80::77:1 lladdr {mac} PERMANENT")),
        "{neighbours}"
    );
    assert!(next_hop(lab).contains("dev wu0"), "{}", next_hop(lab));
    // Packets now use VXLAN: only the next-hop object changes, and all routes follow.
    lab.view.vxlan.as_mut().unwrap().peers[0] = peer(true);
    let (report, _) = lab.bring_up();
    assert!(next_hop(lab).contains(&format!("via fe80::77:1 dev {device}")));
    let routes = lab.in_weft_netns("ip -4 route show 10.32.128.0/17");
    assert!(routes.contains("mtu 1450"), "{routes}");
    assert!(report.failures.is_empty());
    let (again, host) = lab.bring_up();
    assert_eq!((again.changes, host.report.changes), (0, 0), "{again:?}");
    // One peer has a new address, and another one has left.
    lab.view.vxlan.as_mut().unwrap().peers[0] = peer_at(next, true);
    lab.bring_up();
    let entries = || lab.in_weft_netns(&format!("bridge fdb show dev {device}"));
    assert!(entries().contains(next) && !entries().contains(&leads));
    lab.view.vxlan.as_mut().unwrap().peers.clear();
    lab.bring_up();
    let entries = lab.in_weft_netns(&format!("bridge fdb show dev {device}"));
    assert_eq!(entries.trim(), "");
    let neighbours = format!("ip neigh show dev {device} nud permanent");
    assert_eq!(lab.in_weft_netns(&neighbours), "");
    assert!(next_hop(lab).contains("dev wu0"));
    // The next start adopts the device.
    assert_eq!(ensure(lab, device).unwrap(), index);
}

#[test]
fn devices_for_both_ip_versions_coexist_and_close_without_their_filter() {
    on_a_host(|lab| {
        trusting(lab, vec![peer(true), peer_at(HOMES[1][0], true)]);
        ensure(lab, VXLAN_CARRIER6).unwrap();
        let ports = sh("ss -Hlnu");
        assert!(ports.contains("0.0.0.0:6784") && ports.contains("[::]:6784"));
        sh("nft flush ruleset");
        lab.weft_netns().close_unguarded_vxlan(&lab.host).unwrap();
        assert!(!sh("ss -Hlnu").contains(":6784"));
        for device in VXLAN_CARRIERS {
            let link = lab.in_weft_netns(&format!("ip -br link show {device}"));
            assert!(!link.contains("UP"), "{link}");
        }
    });
}

#[test]
fn foreign_forwarding_entries_are_removed() {
    on_a_host(|lab| {
        trusting(lab, vec![peer(true)]);
        lab.bring_up();
        let clean = lab.in_weft_netns("bridge fdb show dev wx0");
        lab.in_weft_netns("bridge fdb append 00:00:00:00:00:00 dev wx0 dst 192.0.2.66");
        lab.in_weft_netns("bridge fdb add 02:00:00:00:00:66 dev wx0 dst 192.0.2.66");
        lab.bring_up();
        assert_eq!(lab.in_weft_netns("bridge fdb show dev wx0"), clean);
    });
}

#[test]
fn while_the_device_is_down_peers_use_the_udp_carrier() {
    on_a_host(|lab| {
        sealed_carrier(lab);
        trusting(lab, vec![peer(true)]);
        lab.bring_up();
        assert!(next_hop(lab).contains("dev wx0"));
        lab.weft_netns().close_vxlan(VXLAN_CARRIER).unwrap();
        lab.local.vxlan.clear();
        lab.bring_up();
        assert!(next_hop(lab).contains("dev wu0"));
        let routes = lab.in_weft_netns("ip -4 route show 10.32.128.0/17");
        assert!(routes.contains("mtu 1400"), "{routes}");
        // When closed, the host has no socket for it.
        assert!(!sh("ss -Hlnu").contains(":6784"));
        lab.weft_netns().remove_vxlan(VXLAN_CARRIER).unwrap();
        lab.weft_netns().remove_vxlan(VXLAN_CARRIER).unwrap();
        assert!(!lab.in_weft_netns("ip -br link").contains("wx0"));
    });
}

#[test]
fn a_device_with_wrong_settings_is_replaced() {
    on_a_host(|lab| {
        trusting(lab, vec![]);
        for wrong in [
            "id 6783 dstport 6784 learning",
            "id 6783 dstport 4789 nolearning",
            "id 1 dstport 6784 nolearning",
        ] {
            lab.weft_netns().remove_vxlan(VXLAN_CARRIER).unwrap();
            lab.in_weft_netns(&format!("ip link add wx0 type vxlan {wrong}"));
            ensure(lab, VXLAN_CARRIER).unwrap();
            let link = lab.in_weft_netns("ip -d link show wx0");
            for part in ["vxlan id 6783", "dstport 6784", "nolearning", "df set"] {
                assert!(link.contains(part), "{wrong}: {link}");
            }
        }
    });
}

#[test]
fn a_port_or_network_identifier_in_use_is_reported() {
    on_a_host(|lab| {
        trusting(lab, vec![]);
        // A leftover of a killed daemon.
        let name = format!("{}b", lab.name);
        let (other, _) = WeftNetns::open_or_create(&name).unwrap();
        let error = other
            .ensure_vxlan(&lab.host, VXLAN_CARRIER, own_mac())
            .unwrap_err();
        let teardown = lab.host.teardown(&name, &mut Default::default());
        assert!(matches!(error, KernelError::VxlanTaken), "{error}");
        assert!(teardown.is_empty(), "{teardown:?}");
        lab.weft_netns().close_vxlan(VXLAN_CARRIER).unwrap();
        let _squatter = std::net::UdpSocket::bind("0.0.0.0:6784").unwrap();
        let error = ensure(lab, VXLAN_CARRIER).unwrap_err();
        assert!(matches!(error, KernelError::VxlanTaken), "{error}");
    });
}

#[test]
fn an_incomplete_filter_counts_as_missing() {
    on_a_host(|lab| {
        lab.bring_up();
        assert!(!nft::guards_vxlan(&lab.host).unwrap(), "not asked for");
        trusting(lab, vec![peer(true)]);
        for damage in [
            "flush ruleset",
            "delete table inet weft",
            "flush chain inet weft base_vxlan_in",
            "flush chain inet weft base_leak",
            "flush chain inet weft base_vxlan_through",
            "insert rule inet weft base_vxlan_in accept",
            "add table inet weft '{ flags dormant; }'",
        ] {
            lab.bring_up();
            assert!(nft::guards_vxlan(&lab.host).unwrap(), "before {damage}");
            ensure(lab, VXLAN_CARRIER).unwrap();
            sh(&format!("nft {damage}"));
            assert!(!nft::guards_vxlan(&lab.host).unwrap(), "after {damage}");
            lab.weft_netns().close_unguarded_vxlan(&lab.host).unwrap();
            let link = lab.in_weft_netns("ip -br link show wx0");
            assert!(!link.contains("UP"), "after {damage}: {link}");
        }
    });
}

#[test]
fn changed_counters_are_noticed_and_restored() {
    on_a_host(|lab| {
        trusting(lab, vec![peer(true)]);
        lab.bring_up();
        let netns = lab.weft_netns();
        let count = || nft::count_vxlan(netns, &[VXLAN_CARRIER].into(), &[own_mac()]).unwrap();
        let listed = || lab.in_weft_netns("nft list table netdev weft");
        count();
        let whole = listed();
        for damage in [
            "add table netdev weft '{ flags dormant; }'",
            "flush table netdev weft",
            "chain netdev weft vxlan_in '{ policy drop; }'",
        ] {
            let mut table = count();
            assert!(table.is_intact(netns), "before {damage}");
            lab.in_weft_netns(&format!("nft {damage}"));
            assert!(!table.is_intact(netns), "after {damage}");
            count();
            assert_eq!(listed(), whole, "{damage}");
        }
    });
}

#[test]
fn other_programs_can_t_delete_the_second_filter() {
    on_a_host(|lab| {
        trusting(lab, vec![peer(true), peer_at(HOMES[1][0], true)]);
        lab.bring_up();
        let vxlan = lab.view.vxlan.clone().unwrap();
        lab.host.install_vxlan_filter(&vxlan).unwrap();
        ensure(lab, VXLAN_CARRIER).unwrap();
        let shown = sh("nft list ruleset");
        for text in [
            "flags owner",
            "ip saddr 192.0.2.2 @th,176,48",
            "meta skuid",
            "ip6 saddr 2001:db8::2 @th,176,48",
        ] {
            assert!(shown.contains(text), "{text}: {shown}");
        }
        let rules = || sh("nft list ruleset | sed -n '/^table inet weft_vxlan_/,/^}/p'");
        let before = rules();
        sh("nft flush ruleset");
        assert_eq!(rules(), before);
        lab.weft_netns().close_unguarded_vxlan(&lab.host).unwrap();
        let link = lab.in_weft_netns("ip -br link show wx0");
        assert!(link.contains("UP"), "{link}");
        // With other peers, and then with none.
        let mut other = vxlan.clone();
        other.peers[0].addr = "192.0.2.77".parse().unwrap();
        lab.host.install_vxlan_filter(&other).unwrap();
        assert!(rules().contains("192.0.2.77") && !rules().contains("192.0.2.2 "));
        assert!(rules().contains("2001:db8::2 "));
        other.peers.clear();
        lab.host.install_vxlan_filter(&other).unwrap();
        assert!(!rules().contains("saddr"));
        lab.host.remove_vxlan_filter();
        assert!(!lab.host.has_vxlan_filter());
        assert_eq!(sh("nft list ruleset"), "");
        lab.weft_netns().close_unguarded_vxlan(&lab.host).unwrap();
        let link = lab.in_weft_netns("ip -br link show wx0");
        assert!(!link.contains("UP"), "{link}");
    });
}

#[test]
fn a_host_without_trusted_networks_has_no_vxlan() {
    on_a_host(|lab| {
        lab.bring_up();
        let host = sh("nft list ruleset");
        let weft_netns = lab.in_weft_netns("nft list ruleset");
        for text in [host, weft_netns] {
            assert!(!text.contains("6784") && !text.contains("wx0"), "{text}");
            assert!(!text.contains("vxlan"), "{text}");
        }
    });
}

#[test]
fn teardown_removes_the_device() {
    on_a_host(|lab| {
        trusting(lab, vec![peer(true)]);
        lab.bring_up();
        assert!(lab.teardown().is_empty());
        // The network identifier is free again.
        sh("ip link add again type vxlan id 6783 dstport 6784");
        assert!(run("ip link show wx0").stdout.is_empty());
        assert_eq!(sh("nft list ruleset"), "");
    });
}

/// Tests the rules with packets from a neighbour on the LAN.
#[test]
fn vxlan_is_only_accepted_from_the_peer_s_address_and_mac() {
    on_a_host(|lab| takes_from_the_peer_alone(lab, "192.0.2.1", "192.0.2.2", "192.0.2.3"));
}

#[test]
fn the_same_holds_for_ipv6() {
    on_a_host(|lab| takes_from_the_peer_alone(lab, "2001:db8::1", "2001:db8::2", "2001:db8::3"));
}

fn takes_from_the_peer_alone(lab: &mut Lab, own: &str, home: &str, other: &str) {
    let by = peer_at(home, true);
    let sender = Sender::new(lab, own, by);
    let lab = &*lab;
    let chain = || sh("nft list chain inet weft base_vxlan_in");
    let mac = mac_text(by.mac);
    sender.send(home, &mac);
    let first = sender.arrived(lab);
    assert!(first >= 3, "the peer gets in: {first} {}", chain());
    // Packets are counted per peer.
    let received = nft::vxlan_traffic(lab.weft_netns()).unwrap();
    assert!(received[&by.mac].rx_packets >= 3, "{received:?}");
    sender.send(home, OTHER_MAC);
    assert_eq!(first, sender.arrived(lab), "another MAC: {}", chain());
    sender.leave(home);
    sender.send(other, &mac);
    assert_eq!(first, sender.arrived(lab), "another address: {}", chain());
    assert!(!chain().contains("packets 0 "), "counted: {}", chain());
}

/// The state after all rules were flushed and before they are restored.
#[test]
fn the_second_filter_alone_is_sufficient() {
    on_a_host(|lab| {
        let (home, other) = ("192.0.2.2", "192.0.2.3");
        let by = peer_at(home, true);
        let sender = Sender::new(lab, "192.0.2.1", by);
        let lab = &*lab;
        lab.host
            .install_vxlan_filter(lab.view.vxlan.as_ref().unwrap())
            .unwrap();
        sh("nft flush ruleset");
        let mac = mac_text(by.mac);
        sender.leave(home);
        sender.send(other, &mac);
        sender.leave(other);
        sender.send(home, OTHER_MAC);
        let forged = sender.arrived(lab);
        assert_eq!(forged, 0, "{}", sh("nft list ruleset"));
        sender.send(home, &mac);
        let arrived = sender.arrived(lab);
        assert!(arrived >= 3, "{arrived} {}", sh("nft list ruleset"));
        // Processes of the host can't send VXLAN either.
        let netns = &sender.netns;
        let count = "table inet count { chain heard { type filter hook prerouting priority 0; udp dport 6784 udp length 13 counter; }; }";
        sh(&format!("ip netns exec {netns} nft '{count}'"));
        let say = || run(&format!("bash -c 'echo word > /dev/udp/{home}/6784'"));
        let on_event = || sh(&format!("ip netns exec {netns} nft list table inet count"));
        say();
        assert!(on_event().contains("packets 0 "), "{}", on_event());
        lab.host.remove_vxlan_filter();
        say();
        assert!(on_event().contains("packets 1 "), "{}", on_event());
    });
}

const OTHER_MAC: &str = "02:00:00:00:00:09";

/// A neighbour on the LAN with its own VXLAN device, which can use any MAC.
struct Sender {
    netns: String,
    own: String,
    device: &'static str,
    length: u8,
}

impl Sender {
    fn new(lab: &mut Lab, own: &str, by: VxlanPeer) -> Self {
        let netns = lab.lan();
        let device = vxlan_carrier(by.addr);
        let (length, any) = match by.addr {
            IpAddr::V4(_) => (24, ""),
            IpAddr::V6(_) => (64, "local ::"),
        };
        let mac = by.mac;
        trusting(lab, vec![by]);
        lab.bring_up();
        let devices = [device].into();
        nft::count_vxlan(lab.weft_netns(), &devices, &[mac]).unwrap();
        sh(&format!(
            "ip -n {netns} link add vx type vxlan id 6783 dstport 6784 nolearning {any}"
        ));
        Self {
            netns,
            own: own.to_owned(),
            device,
            length,
        }
    }

    /// Sends three packets from this address and MAC.
    fn send(&self, address: &str, mac: &str) {
        let (netns, own, length) = (&self.netns, &self.own, self.length);
        let own_mac = mac_text(own_mac());
        sh(&format!(
            "ip -n {netns} link set vx down; ip -n {netns} link set vx address {mac}; \
             ip -n {netns} addr replace {address}/{length} dev up1 nodad; ip -n {netns} link set vx up; \
             ip -n {netns} addr replace 198.18.0.1/24 dev vx; \
             bridge -n {netns} fdb replace {own_mac} dev vx dst {own} src_vni 6783; \
             ip -n {netns} neigh replace 198.18.0.2 lladdr {own_mac} dev vx"
        ));
        run(&format!(
            "ip netns exec {netns} ping -c3 -i0.05 -W1 198.18.0.2"
        ));
    }

    /// Removes the address from the neighbour.
    fn leave(&self, address: &str) {
        let (netns, length) = (&self.netns, self.length);
        sh(&format!(
            "ip -n {netns} addr del {address}/{length} dev up1"
        ));
    }

    /// Returns the number of packets that the host's device has received.
    fn arrived(&self, lab: &Lab) -> u32 {
        let stats = lab.in_weft_netns(&format!("ip -j -s link show {}", self.device));
        let at = stats.find("\"rx\":{").unwrap();
        let packets = stats[at..].split("\"packets\":").nth(1).unwrap();
        packets.split(',').next().unwrap().parse().unwrap()
    }
}
