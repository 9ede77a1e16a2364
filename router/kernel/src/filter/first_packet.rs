//! Lets the host's own rules for incoming traffic decide about new connections to published ports.
//!
//! ```text
//! eth0 --> lb_nat: PENDING, not translated --> the host's INPUT chains --> dropped, or:
//!      --> table ip weft: a COPY leaves by weft-loop, and the original is dropped
//!      --> a tc filter returns the copy to eth0
//! eth0 --> ADMITTED --> lb_nat: translated --> the host's FORWARD chains --> weft0
//! ```
//!
//! Connection tracking forgets the original and remembers the copy, so all later packets are
//! translated at once. The copy arrives at the original's device, so rules for forwarded traffic,
//! reverse path filters and policy routing treat it like the original.
//!
//! The stages are packet priorities. The copy's gateway stands for its device: each gateway has its
//! own MAC address, by which the filter selects. Rules name no device of weft's, because saved rules
//! must load before weft starts.
//!
//! `dup` sets IPv4's flag "don't fragment" on an unfragmented copy, and newer kernels let no rule clear it.

use std::collections::BTreeMap;

use weft_model::layout::{ADMITTED, LOOP_VETH};
use weft_model::nftables::{Family, Policy, SetKind, Table};
use weft_model::rules;
use weft_model::view::View;

use super::bridges::device_set;
use super::host::{Guard, device_key};
use crate::firewall::needs::{Forwarded, Input};
use crate::gateway::Gateway;

const PENDING: u32 = 0x7700_0010;
const COPY: u32 = 0x7700_0020;

/// Adds the chain to which the balancer sends a first packet that is not admitted yet. Packets that
/// return from it are translated.
pub(super) fn judge(table: &mut Table, view: &View, guard: &Guard) {
    if guard.judged.is_empty() {
        return table.chain("base_judge", Vec::new());
    }

    let containers = device_set(&guard.bridges.of_engines);
    let mut rules = rules![
        // If another program has removed the rule that admits a copy, it must not circle.
        "meta priority {COPY:#x} drop",
        containers.map(|set| format!("iifname {set} return"))
    ];
    // Other members reach the backends anyway. Anyone can forge the source of a datagram.
    let members = view.member_sources();
    for family @ Family { ip, version, .. } in Family::BOTH {
        let set = format!("base_members{version}");
        let own = members.iter().filter(|one| Family::of(**one) == family);
        let kind = format!("ipv{version}_addr");
        table.set(&set, SetKind::Plain, &kind, own.map(ToString::to_string));
        rules.push(format!("meta l4proto tcp {ip} saddr @{set} return"));
    }

    // As in the translation, ports at one address come first.
    let (at_all, at_one): (Vec<_>, Vec<_>) = guard.judged.iter().partition(|p| p.address.is_none());
    rules.extend(at_one.into_iter().map(rule));

    for family @ Family { version, .. } in Family::BOTH {
        let judged = at_all.iter().copied();
        let judged = judged.filter(|p| Family::of(p.vip) == family && p.input == Input::Judged);
        let (single, ranges): (Vec<_>, Vec<_>) = judged.partition(|p| p.published.count() == 1);

        let set = format!("base_judged{version}");
        let ports = single.iter().map(|port| port.published);
        let ports = ports.map(|ports| format!("{} . {}", ports.proto, ports.first));
        table.set(&set, SetKind::Plain, "inet_proto . inet_service", ports);
        rules.push(format!(
            "meta nfproto ipv{version} meta l4proto . th dport @{set} goto base_pending"
        ));
        rules.extend(ranges.into_iter().map(rule));
    }
    table.chain("base_judge", rules);

    // A translation that changes nothing keeps other programs from translating the packet.
    let rules = rules![
        "meta priority set {PENDING:#x}",
        "dnat ip to ip daddr",
        "dnat ip6 to ip6 daddr",
    ];
    table.chain("base_pending", rules);

    // A copy must stay on the host even if its route is missing.
    let rules = rules!["meta priority {COPY:#x} oifname != \"{LOOP_VETH}\" counter drop"];
    table.base_chain(
        "base_copies",
        "filter hook output priority raw",
        Policy::Accept,
        rules,
    );
}

fn rule(port: &Forwarded) -> String {
    let Family { ip, version, .. } = Family::of(port.vip);
    let to = match port.address {
        Some(address) => format!("{ip} daddr {address}"),
        None => format!("meta nfproto ipv{version}"),
    };
    let verdict = match port.input {
        Input::Judged => "goto base_pending",
        Input::Excepted | Input::Bypassed => "return",
    };
    let ports = port.published;
    format!("{to} {} dport {} {verdict}", ports.proto, ports.numbers())
}

/// Returns the table `ip weft` or `ip6 weft`. The family `inet` has no `dup`. `devices` are those at
/// which clients can arrive.
pub(crate) fn copying(devices: &BTreeMap<Gateway, String>, is_v6: bool) -> Table {
    let mut table = Table::default();

    // Only the confirmation of the connection comes later. IPv6 does that at `i32::MAX - 1`.
    let hook = format!("filter hook input priority {}", i32::MAX - 2);
    let rules = rules![
        // Some firewalls drop only SYNs, and any other segment would clear the way for one. The
        // host answers it with a reset.
        "meta priority {PENDING:#x} tcp flags & (fin | syn | rst | ack) != syn accept",
        "meta priority {PENDING:#x} goto copy",
    ];
    table.base_chain("accepted", &hook, Policy::Accept, rules);

    let copies = devices.iter().map(|(gateway, name)| {
        let (suffix, key) = device_key(gateway.0, name);
        format!("iif{suffix} {key} dup to {} drop", gateway.address(is_v6))
    });
    let rules = rules!["meta priority set {COPY:#x}", copies, "drop"];
    table.chain("copy", rules);

    let rules = rules!["meta priority {COPY:#x} meta mark set 0 meta priority set {ADMITTED:#x}"];
    // After reassembly, and before other programs' rules, which set the mark again.
    let hook = "filter hook prerouting priority raw - 10";
    table.base_chain("returned", hook, Policy::Accept, rules);
    table
}
