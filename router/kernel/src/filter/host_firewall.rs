//! The host's chains that extend its firewall's decisions to published ports ([`Protection`]).

use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};

use weft_model::Proto;
use weft_model::layout::HOST_VETH;
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::rules;

use super::host::device_key;
use crate::firewall::published::{Entrance, Limit, Protection};

/// Returns the rules that drop new connections of clients that the firewall does not admit.
pub(super) fn limits(table: &mut Table, protection: &Protection) -> Vec<String> {
    rules![
        entrances(table, "base_port_limits", &protection.forward),
        entrances(table, "base_user_limits", &protection.docker_user)
    ]
}

/// Adds the chain that selects a packet's entrance, and returns the jump to it.
fn entrances(table: &mut Table, name: &str, entrances: &[Entrance]) -> Vec<String> {
    let mut rules = Vec::new();
    for (number, entrance) in entrances.iter().enumerate() {
        let chain = format!("{name}_{number}");
        let limits = entrance
            .limits
            .iter()
            .map(|limit| limit_rule(table, limit))
            .collect();
        table.chain(&chain, limits);

        let device = entrance.device.as_ref().map(|device| {
            let (suffix, key) = device_key(device.index, &device.name);
            format!("iif{suffix} {key}")
        });
        rules.push(rules![device, "goto {chain}"].join(" "));
    }
    if rules.is_empty() {
        return rules;
    }

    table.chain(name, rules);
    rules!["jump {name}"]
}

fn limit_rule(table: &mut Table, limit: &Limit) -> String {
    let Limit {
        is_v6,
        proto,
        ports,
        clients,
    } = limit;
    // nft 1.0 lists an anonymous set of such ports in a form that it can't load.
    let ports = ports.iter().map(|(first, last)| range([first, last]));
    let ports = interval_set(table, "inet_service", ports.collect());

    let Family { ip, version, addr } = if *is_v6 { Family::V6 } else { Family::V4 };
    let others = if clients.is_empty() {
        format!("meta nfproto ipv{version}")
    } else {
        let clients = interval_set(table, addr, clients.addresses(*is_v6).map(range).collect());
        format!("{ip} saddr != @{clients}")
    };
    format!("{others} meta l4proto {proto} ct original proto-dst @{ports} counter drop")
}

/// Adds a set that is named after its content, and returns the name. Rules share equal sets, and
/// no set changes its ranges, which would replace the whole table.
fn interval_set(table: &mut Table, types: &str, elements: Vec<String>) -> String {
    let mut hasher = DefaultHasher::new();
    elements.hash(&mut hasher);
    let name = format!("base_limit_{:016x}", hasher.finish());
    table.set(&name, SetKind::Interval, types, elements);
    name
}

fn range<T: Display + PartialEq>([first, last]: [T; 2]) -> String {
    if first == last {
        first.to_string()
    } else {
        format!("{first}-{last}")
    }
}

/// Gives packets the containers' port before all other forward chains, and the virtual IP's port
/// again after them.
pub(super) fn renumber(table: &mut Table, protection: &Protection) {
    if protection.renumbered.is_empty() {
        return;
    }

    let published = format!("oifname \"{HOST_VETH}\" ct direction original ct status dnat");
    let mut before = Vec::new();
    let mut after = Vec::new();
    // With `udp`, nft would turn an absent checksum into a wrong one. `th` leaves it unchanged.
    for (proto, header) in [(Proto::Tcp, "tcp"), (Proto::Udp, "th")] {
        let set_port = format!("{published} meta l4proto {proto} {header} dport set");
        after.push(format!("{set_port} ct reply proto-src"));

        for family @ Family { ip, .. } in Family::BOTH {
            let ports: Vec<_> = protection
                .renumbered
                .iter()
                .filter(|((of, vip, _), _)| *of == proto && Family::of(*vip) == family)
                .map(|((_, vip, port), target)| format!("{vip} . {port} : {target}"))
                .collect();
            if !ports.is_empty() {
                before.push(format!(
                    "{set_port} {ip} daddr . {header} dport map {}",
                    anonymous(ports)
                ));
            }
        }
    }

    table.base_chain(
        "base_renumber",
        "filter hook forward priority -10000",
        Policy::Accept,
        before,
    );
    table.base_chain(
        "base_renumbered",
        "filter hook forward priority 10000",
        Policy::Accept,
        after,
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::ranges::Ranges;

    #[test]
    fn another_restricted_port_does_not_replace_the_table() {
        let [old, new] = [8080, 8081].map(|last| {
            let limit = Limit {
                is_v6: true,
                proto: Proto::Tcp,
                ports: Ranges::between(8080, last),
                clients: Ranges::between(1, 9),
            };
            let mut table = Table::default();
            let rule = limit_rule(&mut table, &limit);
            table.chain("limits", vec![rule]);
            table
        });
        let commands = crate::table::commands(&old, &new).unwrap();
        assert!(!commands.contains("::9"), "{commands}");
    }
}
