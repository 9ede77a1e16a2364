//! Rules for destinations outside of the cluster ([`weft_model::outside`]), and for the programs of
//! other hosts.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::nftables::{Family, SetKind, Table, anonymous};
use weft_model::objects::{Domain, Rule, Selector};
use weft_model::outside::{Outside, named_addresses};
use weft_model::rules;
use weft_model::view::View;

use super::{TO_SERVER, hash};
use crate::filter::both;

/// Adds the chain `base_outside` and its sets.
pub(super) fn add(table: &mut Table, view: &View, outside: &Outside) {
    address_sets(table, "base_members", view.member_addresses().keys());
    for (name, ips) in &outside.names {
        address_sets(table, &name_set(name), ips.iter());
    }

    let mut named = Vec::new();
    let mut others = Vec::new();
    for rule in &view.rules {
        let addresses = named_addresses(view, &rule.to.at).into_iter();
        named.extend(addresses.map(|ip| accept(rule, ip.into())));

        match (&rule.to.at, rule.to.at.domain()) {
            (Selector::Outside(net), _) if net.prefix_len() < net.max_prefix_len() => {
                others.push(accept(rule, *net));
            }
            (Selector::Internet, _) => {
                others.extend(both(|family| clients(rule, family) + " jump base_internet"));
                internet_chain(table, outside);
            }
            (_, Some(name)) if outside.names.contains_key(&name) => {
                let to = name_set(&name);
                others.extend(both(|family @ Family { ip, version, .. }| {
                    format!("{} {ip} daddr @{to}{version} accept", clients(rule, family))
                }));
            }
            _ => {}
        }
    }

    let rules = rules![
        named,
        "ip daddr @base_members4 return",
        "ip6 daddr @base_members6 return",
        others,
    ];
    table.chain("base_outside", rules);
}

/// Returns the rules that accept connections to the programs of hosts. The hosts decide which of
/// their ports are open.
pub(super) fn to_hosts(view: &View) -> Vec<String> {
    let mut rules = Vec::new();
    for rule in &view.rules {
        if let Selector::Host(name) = &rule.to.at {
            for host in view.hosts_named(name) {
                rules.extend(both(|family| {
                    accept(rule, family.address(&view.plan, host.ip).into())
                }));
            }
        }
    }
    rules
}

fn internet_chain(table: &mut Table, outside: &Outside) {
    let not_public = outside.not_public();
    let others = both(|family| {
        let nets = not_public
            .iter()
            .filter(|net| Family::of(net.addr()) == family);
        format!("{} daddr {} return", family.ip, anonymous(nets))
    });
    table.chain("base_internet", rules![others, "accept"]);
}

/// Returns the conditions for a rule's ports and clients.
fn clients(rule: &Rule, family: Family) -> String {
    TO_SERVER.matching(family, rule.to.ports, &rule.from)
}

/// Returns the rule for the IP version of `to`.
fn accept(rule: &Rule, to: IpNet) -> String {
    let family = Family::of(to.addr());
    format!("{} {} daddr {to} accept", clients(rule, family), family.ip)
}

fn address_sets<'a>(table: &mut Table, name: &str, ips: impl Iterator<Item = &'a IpAddr> + Clone) {
    for family @ Family { version, addr, .. } in Family::BOTH {
        let ips = ips.clone().filter(|ip| Family::of(**ip) == family);
        table.set(format!("{name}{version}"), SetKind::Plain, addr, ips);
    }
}

/// Name of the set without the IP version.
pub(crate) fn name_set(name: &Domain) -> String {
    format!("base_name_{}_", hash(name.as_str()))
}
