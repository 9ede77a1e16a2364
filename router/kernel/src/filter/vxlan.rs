//! Filter rules for the `vxlan` carrier. VXLAN does not authenticate the sender. The host accepts
//! it only from the outer address and inner MAC of a peer that has agreed to use it, and weft's
//! namespace only accepts the peer's own overlay addresses from that MAC. For peers that agreed to
//! use ESP, packets without it are dropped in both directions, even if the kernel's IPsec policies
//! are missing. Hosts without trusted subnets and ESP have none of these rules.
//!
//! Packets are dropped unless a rule accepts them. The opposite, a rule that drops packets that are
//! *not* in a set, would never match a fragment that ends before the inner header, and so accept
//! it.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use weft_model::carrier::{Seal, VxlanPeer, VxlanView};
use weft_model::layout::{NFT_TABLE, VXLAN_CARRIER, VXLAN_CARRIER6, VXLAN_PORT, mac_text};
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::rules;
use weft_model::view::View;

/// The chains on the host, with their number of rules. Any other number means that another program
/// has changed them.
pub(crate) const HOST_CHAINS: [(&str, usize); 5] = [
    ("base_raw", 1),
    ("base_vxlan_in", 5),
    ("base_leak", 3),
    ("base_vxlan_sent", 6),
    ("base_vxlan_through", 1),
];

/// Set in weft's namespace of the peers' MACs, with packet counters.
pub(crate) const PEERS: &str = "base_vxlan_macs";

/// Tests the set key that old versions of nft don't support (before 1.0.1).
pub(crate) const PROBE: &str = "table inet weft {
chain probe {
  ip saddr . @th,176,48 { 0.0.0.0 . 0x0 } notrack accept
}
}
";

/// Sets in the table `netdev weft` that count the traffic to and from each MAC.
pub(crate) const SENT: &str = "vxlan_sent";
pub(crate) const RECEIVED: &str = "vxlan_received";

/// Traffic between this host and one MAC on a carrier. A super-packet counts as one packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CarrierTraffic {
    pub tx_packets: u64,
    /// Bytes without the Ethernet header.
    pub tx_bytes: u64,
    pub rx_packets: u64,
    /// Bytes without the Ethernet header.
    pub rx_bytes: u64,
}

/// Returns commands that count the traffic of these MACs. They extend an existing table, so that
/// its counters continue. The rules are at the devices' own hooks, because an outgoing packet has
/// no MAC addresses before.
pub(crate) fn counting(devices: &BTreeSet<&str>, macs: &[[u8; 6]]) -> String {
    let mut out = format!("add table netdev {NFT_TABLE}\n");
    let macs: Vec<String> = macs.iter().map(|mac| mac_text(*mac)).collect();
    for (set, direction, hook, end) in [
        (SENT, "out", "egress", "daddr"),
        (RECEIVED, "in", "ingress", "saddr"),
    ] {
        let _ = writeln!(
            out,
            "add set netdev {NFT_TABLE} {set} {{ type ether_addr; counter; }}"
        );

        for device in devices {
            // The device of a chain can't be changed.
            let chain = match *device {
                VXLAN_CARRIER => format!("vxlan_{direction}"),
                other => format!("{other}_{direction}"),
            };
            let _ = writeln!(
                out,
                "add chain netdev {NFT_TABLE} {chain} {{ type filter hook {hook} device \
                 \"{device}\" priority 0; policy accept; }}
flush chain netdev {NFT_TABLE} {chain}
add rule netdev {NFT_TABLE} {chain} ether {end} @{set}"
            );
        }

        if !macs.is_empty() {
            let _ = writeln!(
                out,
                "add element netdev {NFT_TABLE} {set} {{ {} }}",
                macs.join(", ")
            );
        }
    }
    out
}

/// Returns the first rules of the host's chains for incoming and outgoing packets. They come first
/// so that VXLAN packets pass no other rules.
pub(super) fn host_first(view: &View) -> [Option<String>; 2] {
    let rule = |chain| format!("udp dport {VXLAN_PORT} goto {chain}");
    ["base_vxlan_in", "base_vxlan_sent"].map(|chain| view.vxlan.as_ref().map(|_| rule(chain)))
}

/// Adds the host's chains. The carrier's own packets come from weft's namespace, so no local user
/// has a socket for them. They bypass connection tracking, which would cost more than the carrier
/// itself.
///
/// The peers are listed in anonymous sets. Between two packets of 50 KB, a named set's structures
/// drop out of the processor's cache, and loading them again costs more than the rest of the chain.
pub(super) fn host(table: &mut Table, view: &View) {
    let Some(vxlan) = &view.vxlan else { return };

    let mut received = Vec::new();
    let mut sent = rules!["meta skuid >= 0 counter drop"];
    for family @ Family { ip, .. } in Family::BOTH {
        for (seal, from_esp, to_esp) in [
            (Seal::Plain, "", ""),
            (Seal::Esp, "meta secpath exists ", "rt ipsec exists "),
        ] {
            let (senders, addresses) = listed(vxlan, seal, family);
            received.push(format!(
                "{from_esp}{ip} saddr . @th,176,48 {senders} notrack accept"
            ));
            sent.push(format!("{ip} daddr {addresses} {to_esp}notrack accept"));
        }
    }
    table.chain("base_vxlan_in", rules![received, "counter drop"]);
    table.chain("base_vxlan_sent", rules![sent, "counter drop"]);

    let hook = "filter hook forward priority filter - 10";
    let rules = rules!["udp dport {VXLAN_PORT} counter drop"];
    table.base_chain("base_vxlan_through", hook, Policy::Accept, rules);

    clear_checksums_after_nat(table, vxlan);
}

/// Clears the UDP checksum of VXLAN packets that passed a NAT inside ESP (RFC 3948 §3.1.2).
///
/// The checksum covers the addresses, and the NAT can't update it. The kernel ignores that it is
/// wrong, but derives the sum of the inner packet from it, and then logs "hw csum failure".
fn clear_checksums_after_nat(table: &mut Table, vxlan: &VxlanView) {
    let mut rules = Vec::new();
    for family @ Family { ip, .. } in Family::BOTH {
        let peers = vxlan.esp.iter();
        let peers = peers.filter(|peer| peer.udp.is_some() && Family::of(peer.theirs) == family);
        let addresses: BTreeSet<String> = peers.map(|peer| peer.theirs.to_string()).collect();
        if !addresses.is_empty() {
            let addresses = anonymous(addresses);
            rules.push(format!(
                "udp dport {VXLAN_PORT} {ip} saddr {addresses} udp checksum set 0"
            ));
        }
    }

    if !rules.is_empty() {
        let hook = "filter hook input priority mangle";
        table.base_chain("base_vxlan_nat", hook, Policy::Accept, rules);
    }
}

/// Returns two anonymous sets: the peers' outer addresses with and without the inner source MAC.
/// The MAC follows the UDP header (64 bits), the VXLAN header (64) and the inner destination MAC
/// (48).
fn listed(vxlan: &VxlanView, seal: Seal, family: Family) -> (String, String) {
    let peers: Vec<&VxlanPeer> = vxlan
        .peers
        .iter()
        .filter(|peer| peer.seal == seal && Family::of(peer.addr) == family)
        .collect();

    // nft refuses an empty anonymous set. No packet has this address.
    if peers.is_empty() {
        let nobody = if family == Family::V4 {
            "0.0.0.0"
        } else {
            "::"
        };
        return (format!("{{ {nobody} . 0x0 }}"), anonymous([nobody]));
    }

    let senders = peers.iter().map(|peer| {
        let mac: String = peer.mac.map(|octet| format!("{octet:02x}")).concat();
        format!("{} . 0x{mac}", peer.addr)
    });
    let addresses: BTreeSet<String> = peers.iter().map(|peer| peer.addr.to_string()).collect();
    (anonymous(senders), anonymous(addresses))
}

/// Adds the sets of weft's namespace: the peers' MACs, and the overlay addresses that each may send
/// from.
pub(super) fn netns_sets(table: &mut Table, view: &View) {
    let Some(vxlan) = &view.vxlan else { return };
    let macs = vxlan.peers.iter().map(|peer| mac_text(peer.mac));
    table.set(PEERS, SetKind::Counted, "ether_addr", macs);

    for family @ Family { version, addr, .. } in Family::BOTH {
        let sources = vxlan.peers.iter().flat_map(|peer| {
            let member = view.member(&peer.id);
            let mac = mac_text(peer.mac);
            let prefixes = member.into_iter().flat_map(|member| &member.prefixes);
            prefixes.map(move |net| format!("{mac} . {}", family.block(&view.plan, *net)))
        });
        let name = format!("base_vxlan_sources{version}");
        let types = format!("ether_addr . {addr}");
        table.set(name, SetKind::Interval, types, sources);
    }
}

/// Adds the chains of weft's namespace that check the sender, as the daemon does for packets from
/// `wu0`. They also clear the packet mark of outgoing packets. The mark identifies a peer in this
/// namespace, but may have another meaning where the outer packet is routed.
pub(super) fn netns_chains(table: &mut Table, view: &View) {
    if view.vxlan.is_none() {
        return;
    }

    let rules = rules!["ether saddr @{PEERS} goto base_vxlan_peer", "counter drop"];
    table.chain("base_vxlan", rules);

    let range = view.plan.range;
    let range6 = view.plan.range6();
    let rules = rules![
        "ip saddr {range} ether saddr . ip saddr != @base_vxlan_sources4 counter drop",
        "ip6 saddr {range6} ether saddr . ip6 saddr != @base_vxlan_sources6 counter drop",
        "goto base_carrier",
    ];
    table.chain("base_vxlan_peer", rules);

    let carriers = format!("{{ \"{VXLAN_CARRIER}\", \"{VXLAN_CARRIER6}\" }}");
    let rules = rules!["meta mark != 0 oifname {carriers} meta mark set 0"];
    let hook = "filter hook postrouting priority mangle";
    table.base_chain("base_unmark", hook, Policy::Accept, rules);
}
