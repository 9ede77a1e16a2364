//! Finds rules that look as if they protected a published port, but that its clients never meet.

use std::collections::BTreeSet;

use super::Packet;
use super::bridges::{DEFAULT_BRIDGE, is_of_network};
use super::evaluate::Fate;
use super::needs::{Device, Needs, uplinks};
use super::openings::{DOCKER_BRIDGES, DOCKER_USER};
use super::packet::OTHER_DEVICE;
use super::published::{Forms, Named, admitted};
use super::ranges::Ranges;
use super::table::{Hook, Table, fates};

/// Returns each chain and bridge for which a rule drops clients of the bridge's containers, while
/// these clients reach a published port with the same number.
pub(super) fn drops_for_bridges(
    tables: &[Table],
    devices: &[Device],
    needs: &Needs,
) -> BTreeSet<(String, String)> {
    let own = without_docker_s_rules(tables);
    let bridges = bridges(devices);
    let mut found = BTreeSet::new();
    for (port, _) in Named::for_any_device(&own).groups(needs.published.iter()) {
        for uplink in uplinks(devices) {
            let Forms { seen, applied } = port.forms(uplink, needs);
            let clients = admitted(tables, Hook::Forward, &seen).intersection(&admitted(
                tables,
                Hook::Forward,
                &applied,
            ));

            let to = |device: &str, destination| Packet {
                to: Some(device.to_owned()),
                destination,
                alias: None,
                ..applied.clone()
            };
            let general = fates(&own, Hook::Forward, &to(OTHER_DEVICE, Some(port.vip)));
            for bridge in &bridges {
                // The bridge's own address stands for its subnet.
                let address = bridge.ips().find(|ip| ip.is_ipv6() == port.vip.is_ipv6());
                let special = fates(
                    &own,
                    Hook::Forward,
                    &to(&bridge.name, address.or(Some(port.vip))),
                );
                for ((table, special), (_, general)) in special.iter().zip(&general) {
                    let chains = chains_with_further_drops(special, general, &clients);
                    found.extend(chains.map(|chain| (table.full_name(chain), bridge.name.clone())));
                }
            }
        }
    }
    found
}

/// Returns the chains whose drops apply to some of these clients only in the `special` case.
fn chains_with_further_drops<'a>(
    special: &'a Fate,
    general: &'a Fate,
    clients: &'a Ranges,
) -> impl Iterator<Item = &'a str> {
    let shared: BTreeSet<_> = general
        .drops
        .iter()
        .map(|(dropped, _)| &dropped.at)
        .collect();
    let certain = special.drops.iter().filter(move |(dropped, whom)| {
        !shared.contains(&dropped.at) && !clients.intersection(whom).is_empty()
    });
    let possible = special.skipped.difference(&general.skipped);
    let possible = possible.filter(|_| !clients.is_empty());
    certain
        .map(|(dropped, _)| &dropped.at)
        .chain(possible)
        .map(|at| &*at.chain)
}

/// Docker's own chains drop all traffic to a bridge that is not for one of its published ports.
fn without_docker_s_rules(tables: &[Table]) -> Vec<Table> {
    let mut own: Vec<Table> = tables
        .iter()
        .filter(|table| table.name != DOCKER_BRIDGES)
        .cloned()
        .collect();
    for table in &mut own {
        let chains = &mut table.rules.chains;
        chains.retain(|name, _| name == DOCKER_USER || !name.starts_with("DOCKER"));
    }
    own
}

/// The default bridge counts also before Docker has created it.
fn bridges(devices: &[Device]) -> Vec<Device> {
    let default = devices.iter().find(|device| device.name == DEFAULT_BRIDGE);
    let default = default.cloned().unwrap_or_else(|| Device {
        name: DEFAULT_BRIDGE.to_owned(),
        ..Device::default()
    });

    let others = devices.iter().filter(|device| is_of_network(&device.name));
    others.cloned().chain([default]).collect()
}
