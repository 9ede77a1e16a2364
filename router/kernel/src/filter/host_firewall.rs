//! The host's chains that extend its firewall's decisions to published ports ([`Protection`]).

use std::fmt::Display;

use weft_model::Proto;
use weft_model::layout::HOST_VETH;
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::rules;

use super::host::device_key;
use crate::firewall::published::{Limit, Protection};

/// Returns the rules that drop new connections of clients that the firewall does not admit.
pub(super) fn limits(table: &mut Table, protection: &Protection) -> Vec<String> {
    let mut rules = limit_rules(table, "base_limit", &protection.limits);
    for (number, entrance) in protection.entrances.iter().enumerate() {
        let chain = format!("base_entrance_{number}");
        let limits = limit_rules(table, &chain, &entrance.limits);
        table.chain(&chain, limits);

        let device = entrance.device.as_ref().map(|device| {
            let (suffix, key) = device_key(device.index, &device.name);
            format!("iif{suffix} {key}")
        });
        let address = entrance
            .address
            .map(|ip| format!("ct original ip6 daddr {ip}"));
        rules.push(rules!["meta nfproto ipv6", device, address, "goto {chain}"].join(" "));
    }
    if rules.is_empty() {
        return rules;
    }

    table.chain("base_limits", rules);
    rules!["jump base_limits"]
}

fn limit_rules(table: &mut Table, prefix: &str, limits: &[Limit]) -> Vec<String> {
    let mut rules = Vec::new();
    for (
        number,
        Limit {
            is_v6,
            proto,
            ports,
            clients,
        },
    ) in limits.iter().enumerate()
    {
        // nft 1.0 lists an anonymous set of such ports in a form that it can't load.
        let set = format!("{prefix}_ports_{number}");
        let ports = ports.iter().map(|(first, last)| range([first, last]));
        table.set(&set, SetKind::Interval, "inet_service", ports);

        let Family { ip, version, .. } = if *is_v6 { Family::V6 } else { Family::V4 };
        let others = if clients.is_empty() {
            format!("meta nfproto ipv{version}")
        } else {
            format!(
                "{ip} saddr != {}",
                anonymous(clients.addresses(*is_v6).map(range))
            )
        };
        rules.push(format!(
            "{others} meta l4proto {proto} ct original proto-dst @{set} counter drop"
        ));
    }
    rules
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
