//! The rules that pick a slot of a [`Schedule`](crate::Schedule) by a hash.

use std::net::Ipv4Addr;

use weft_model::Proto;
use weft_model::nftables::{Family, anonymous};
use weft_model::service_map::{HeaderField, PacketHash};

use super::{backend_chain, families};
use crate::balance::Balance;
use crate::frontend::Frontend;
use crate::plan::LbPlan;

/// Returns the rules that translate to the backend of a connection's slot. They don't match if
/// `is_included` refuses that backend.
pub(super) fn translate(
    plan: &LbPlan,
    at: &Frontend,
    balance: &Balance,
    hash: PacketHash,
    is_included: impl Fn(Ipv4Addr) -> bool,
) -> Vec<String> {
    let slots = &balance.schedule.slots;
    let proto = at.proto;
    // Port ranges keep the port number.
    let port = match at.is_range() {
        true => String::new(),
        false => format!(" : {}", balance.target),
    };

    let mut keys = keys(slots);
    keys.retain(|(_, backend)| is_included(*backend));
    // A backend with a tiny share can lack a slot, and nft refuses an empty map.
    if keys.is_empty() {
        return Vec::new();
    }

    let rules = families(plan).map(|family @ Family { ip, .. }| {
        let elements = keys.iter();
        let map = anonymous(
            elements.map(|(key, to)| format!("{key} : {}", family.address(&plan.plan, *to))),
        );
        let slot = slot_number(hash, family, proto, slots.len());
        format!("meta l4proto {proto} dnat {ip} to {slot} map {map}{port}")
    });
    rules.collect()
}

/// Returns the rules that continue in the [`backend_chain`] of a connection's slot.
pub(super) fn dispatch(
    plan: &LbPlan,
    at: &Frontend,
    slots: &[Ipv4Addr],
    hash: PacketHash,
) -> Vec<String> {
    let verdicts = verdicts(at, slots);
    let rules = families(plan).map(|family| {
        let slot = slot_number(hash, family, at.proto, slots.len());
        format!("meta nfproto ipv{} {slot} vmap {verdicts}", family.version)
    });
    rules.collect()
}

/// Returns a map from each slot to its [`backend_chain`].
pub(super) fn verdicts(at: &Frontend, slots: &[Ipv4Addr]) -> String {
    let keys = keys(slots).into_iter();
    anonymous(keys.map(|(key, backend)| format!("{key} : goto {}", backend_chain(at, backend))))
}

fn slot_number(hash: PacketHash, family: Family, proto: Proto, slots: usize) -> String {
    let fields = hash.fields.iter().map(|field| match field {
        HeaderField::SourceAddress => format!("{} saddr", family.ip),
        HeaderField::SourcePort => format!("{proto} sport"),
    });
    let input = fields.collect::<Vec<_>>().join(" . ");
    format!("jhash {input} mod {slots} seed {:#x}", hash.seed)
}

/// Returns the keys of a map for these slots, with their backends.
fn keys(slots: &[Ipv4Addr]) -> Vec<(String, Ipv4Addr)> {
    let numbered = slots.iter().enumerate();
    numbered.map(|(slot, ip)| (slot.to_string(), *ip)).collect()
}
