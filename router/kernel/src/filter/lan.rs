//! Rules for LANs (`weft attach --lan`). Their gateway applies the policy. Other hosts treat the
//! machines like clients of a published port, but accept all ports.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use weft_model::admissions::{Admissions, admissions, admissions_of};
use weft_model::layout::{HOST_VETH, HOST_VETH_FAR, PEER_MARK_MASK};
use weft_model::nftables::{Family, Policy, Table, anonymous};
use weft_model::objects::{Endpoint, ForwardedPorts, NetworkView, PolicyMode, Service, Span};
use weft_model::ports::predicted;
use weft_model::reach::{self, networks_apart};
use weft_model::rules;
use weft_model::view::View;

use super::policy::{ports, record_chain};
use super::{address_sets, both, outside};
use crate::firewall::packet::STATUS_DNAT;

fn own_lans(view: &View) -> impl Iterator<Item = &Endpoint> {
    view.own_externals().filter(|e| e.is_lan())
}

fn from(subnet: IpNet) -> String {
    format!("{} saddr {subnet}", Family::of(subnet.addr()).ip)
}

/// Returns the ports of virtual IPs that this host's published ports are translated to.
fn published(view: &View) -> Vec<(Ipv4Addr, Span)> {
    let table = predicted(view, view.me);
    table
        .frontends()
        .map(|(service, ports)| (service.vip, Span::new(ports.proto, ports.port, ports.count)))
        .collect()
}

/// Returns the rules that accept machines of other gateways. The connection's mark is the peer that
/// it came from.
pub(super) fn from_peers(view: &View) -> Vec<String> {
    let rules = view.lans_of_peers().into_iter().map(|(peer, subnet)| {
        let Family { ip, version, .. } = Family::of(subnet.addr());
        format!(
            "ct mark and {PEER_MARK_MASK:#x} == {:#x} {} {ip} daddr @base_local{version} accept",
            peer.0,
            from(subnet)
        )
    });
    rules.collect()
}

/// Adds a chain for each of this host's LANs to weft's namespace. Returns the rules that jump to
/// them.
pub(super) fn netns_chains(table: &mut Table, view: &View) -> Vec<String> {
    let mut jumps = Vec::new();
    let mut cached_admissions = None;
    for lan in own_lans(view) {
        let chain = format!("base_lan_{}", lan.id);
        let admissions = cached_admissions.get_or_insert_with(|| admissions(view));
        let rules = policy(table, view, lan, admissions);
        table.chain(&chain, rules);
        jumps.extend(
            lan.subnets()
                .iter()
                .copied()
                .map(|subnet| format!("iifname \"{HOST_VETH_FAR}\" {} goto {chain}", from(subnet))),
        );
    }
    jumps
}

/// Adds the chain that gives machines in the cluster's range the address of their LAN.
pub(super) fn inner_chain(table: &mut Table, view: &View) {
    let rules = view.own_inner_subnets().map(|(subnet, lan)| {
        let from = from(subnet);
        format!("iifname \"{HOST_VETH_FAR}\" {from} snat ip to {}", lan.ip)
    });
    let rules: Vec<String> = rules.collect();
    if !rules.is_empty() {
        let hook = "nat hook postrouting priority srcnat - 5";
        table.base_chain("base_inner_lan", hook, Policy::Accept, rules);
    }
}

/// Returns the host's rules that keep these machines from appearing as the host, unless they use
/// a published port.
pub(super) fn unmasqueraded(view: &View) -> Vec<String> {
    let rules = view.own_inner_subnets().map(|(subnet, _)| {
        let from = from(subnet);
        format!("{from} oifname \"{HOST_VETH}\" ct status and {STATUS_DNAT:#x} == 0 accept")
    });
    rules.collect()
}

/// Returns the rules that accept connections to the servers that admit the LAN, and adds their
/// sets.
fn admitted(
    table: &mut Table,
    view: &View,
    lan: &Endpoint,
    admissions: &Admissions,
) -> Vec<String> {
    let mut servers: BTreeMap<Option<Span>, Vec<Ipv4Addr>> = BTreeMap::new();
    for (ip, admissions) in admissions {
        for admission in admissions.iter().filter(|one| view.selects(&one.from, lan)) {
            servers.entry(admission.ports).or_default().push(*ip);
        }
    }

    let mut rules = Vec::new();
    for (number, (span, mut ips)) in servers.into_iter().enumerate() {
        let set = format!("base_lan_{}_{number}_", lan.id);
        let ports = ports(span, "dport");
        ips.dedup();
        address_sets(table, view, &set, &ips);
        rules.extend(both(|Family { ip, version, .. }| {
            format!("{ports}{ip} daddr @{set}{version} accept")
        }));
    }
    rules
}

/// Returns the rules that apply the policy to a LAN. `base_policy` can't do that: it selects
/// clients by their cluster addresses, which the machines don't have.
fn policy(table: &mut Table, view: &View, lan: &Endpoint, admissions: &Admissions) -> Vec<String> {
    let refuse = "counter reject with icmpx type admin-prohibited";
    let admitted = admitted(table, view, lan, admissions);
    let networks = networks_apart(view);
    let Some((own, _)) = networks
        .iter()
        .find(|(network, _)| network.contains(lan.ip))
    else {
        return rules!["{refuse}"];
    };

    let accept = format!("base_lan_{}_accept", lan.id);
    let watched = to_networks(view, &networks, "jump base_lan_unmatched", |network| {
        own.policy == PolicyMode::Watch || network.policy == PolicyMode::Watch
    });
    table.chain(&accept, rules![watched, "accept"]);

    let goto_accept = format!("goto {accept}");
    let services = format!("base_lan_{}_services", lan.id);
    let open = to_networks(view, &networks, &goto_accept, |network| {
        !own.is_closed() && !network.is_closed()
    });
    table.chain(&services, open);
    table.chain("base_lan_unmatched", record(view));

    let own_network = to_networks(view, &networks, &goto_accept, |network| {
        network.name == own.name && !own.enforces()
    });
    // Only the host knows whether the machine has used a published port or its virtual IP.
    let published = published(view)
        .into_iter()
        .flat_map(|(vip, Span { proto, first, last })| {
            both(|family @ Family { ip, .. }| {
                let vip = family.address(&view.plan, vip);
                format!(
                    "meta l4proto {proto} ct original {ip} daddr {vip} \
                 ct original proto-dst {first}-{last} accept"
                )
            })
        });

    rules![
        "ip daddr @base_hosts4 {refuse}",
        "ip6 daddr @base_hosts6 {refuse}",
        admitted,
        own_network,
        outside::through_service(view, &format!("jump {services}")),
        published,
        "jump base_lan_unmatched",
        "tcp flags & (syn | ack) != syn counter reject with tcp reset",
        "{refuse}",
    ]
}

/// Returns the rules that give a verdict to packets for the selected networks, if there are any.
fn to_networks(
    view: &View,
    networks: &[(&NetworkView, Vec<Ipv4Net>)],
    verdict: &str,
    is_selected: impl Fn(&NetworkView) -> bool,
) -> Vec<String> {
    let blocks: Vec<_> = networks
        .iter()
        .filter(|(network, _)| is_selected(network))
        .flat_map(|(_, blocks)| blocks)
        .collect();
    if blocks.is_empty() {
        return Vec::new();
    }

    let rules = both(|family| {
        let blocks = anonymous(blocks.iter().map(|net| family.block(&view.plan, **net)));
        format!("{} daddr {blocks} {verdict}", family.ip)
    });
    rules.into()
}

/// Returns the rules that record a connection for `weft policy suggest`.
fn record(view: &View) -> Vec<String> {
    if !view.has_policy() {
        return Vec::new();
    }

    vec!["meta l4proto { tcp, udp } jump base_record".to_owned()]
}

/// Returns the host's rules for packets to the cluster. They see every packet that was not sent to
/// a published port.
pub(super) fn host_rules(table: &mut Table, view: &View) -> Vec<String> {
    // Most hosts serve no LAN.
    let published = LazyCell::new(|| predicted(view, view.me));
    let mut jumps = Vec::new();
    for lan in own_lans(view) {
        let refused = published
            .frontends()
            .filter(|(service, _)| service.vip != view.plan.container_ports4())
            .filter(|(service, ports)| !reaches_all(view, lan, service, ports))
            .flat_map(|(service, at)| {
                both(|family| {
                    let ports = ports(Some(Span::new(at.proto, at.port, at.count)), "dport");
                    let vip = family.address(&view.plan, service.vip);
                    format!("{ports}{} daddr {vip} goto base_lan_refused", family.ip)
                })
            });
        let refused: Vec<String> = refused.collect();
        if !refused.is_empty() {
            refusal_chain(table);
        }

        let shared = both(|family| {
            let vip = family.address(&view.plan, view.plan.container_ports4());
            format!("{} daddr {vip} counter reject", family.ip)
        });
        let chain = format!("base_lan_{}", lan.id);
        // A packet from another interface than the subnet's has a forged source.
        table.chain(
            &chain,
            rules![
                "ct status dnat return",
                "ct direction reply return",
                "fib saddr . iif oif missing counter drop",
                shared,
                refused,
                "accept"
            ],
        );

        jumps.extend(
            lan.subnets()
                .iter()
                .copied()
                .map(|subnet| format!("{} jump {chain}", from(subnet))),
        );
    }
    jumps
}

/// Adds the host's chain that refuses a LAN. weft's namespace never sees these connections, so the
/// host records them for `weft policy suggest`.
fn refusal_chain(table: &mut Table) {
    record_chain(table);
    let rules = rules![
        "ct state new meta l4proto {{ tcp, udp }} jump base_record",
        "counter reject with icmpx type admin-prohibited",
    ];
    table.chain("base_lan_refused", rules);
}

/// Whether the LAN may connect to each backend, because the host can't know which one gets the
/// connection.
fn reaches_all(view: &View, lan: &Endpoint, service: &Service, ports: &ForwardedPorts) -> bool {
    let Span { proto, first, last } = Span::new(ports.proto, ports.target, ports.count);
    reach::published_backends(view, service)
        .into_iter()
        .all(|to| {
            if view.closed_network(lan.ip).is_none() && view.closed_network(to.ip).is_none() {
                return true;
            }

            admissions_of(view, to).iter().any(|admission| {
                view.selects(&admission.from, lan)
                    && admission
                        .ports
                        .is_none_or(|span| span.has(proto, first) && span.has(proto, last))
            })
        })
}
