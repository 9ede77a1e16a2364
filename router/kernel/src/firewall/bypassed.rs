//! Finds rules that look as if they protected a published port, but that its clients never meet.

use weft_model::objects::HostPorts;

use super::Packet;
use super::evaluate::Checks;
use super::needs::{Device, uplinks};
use super::table::{Hook, Table, bases};

/// Returns those of these ports that the rules for incoming traffic close for the IPv4 clients of
/// an uplink, or open only for a list of them.
pub(crate) fn restricted_by_input(
    tables: &[Table],
    devices: &[Device],
    ports: &HostPorts,
) -> HostPorts {
    let drops = |packet: Packet| {
        bases(tables, Hook::Input, false).any(|(table, base)| {
            let fate = table.rules.fate(base, &packet, Checks::OfClients);
            fate.default_drop().is_some()
        })
    };

    let uplinks = uplinks(devices);
    let restricted = ports.iter().copied().filter(|&(proto, port)| {
        uplinks
            .iter()
            .any(|uplink| drops(Packet::to_host(*uplink, proto, port)))
    });
    restricted.collect()
}
