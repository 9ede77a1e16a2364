//! The rules that pick a slot of a [`Schedule`](crate::Schedule) by a hash.

use std::net::Ipv4Addr;

use weft_model::Proto;
use weft_model::nftables::{Family, anonymous};
use weft_model::service_map::{HeaderField, PacketHash};

use super::{backend_chain, families};
use crate::balance::Balance;
use crate::frontend::Frontend;
use crate::plan::LbPlan;

/// Number of elements that ranges must save.
const MIN_SAVING: usize = 256;
/// Most keys in a rule. An unprivileged host can't send the kernel a rule with thousands.
const MAX_KEYS: usize = 512;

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
    let mut rules = Vec::new();
    for family @ Family { ip, .. } in families(plan) {
        let slot = slot_number(hash, family, proto, slots.len());
        let element =
            |(key, to): &(String, Ipv4Addr)| format!("{key} : {}", family.address(&plan.plan, *to));
        rules.extend(keys.chunks(MAX_KEYS).map(|some| {
            let map = anonymous(some.iter().map(element));
            format!("meta l4proto {proto} dnat {ip} to {slot} map {map}{port}")
        }));
    }
    rules
}

/// Returns the rules that continue in the [`backend_chain`] of a connection's slot.
pub(super) fn dispatch(
    plan: &LbPlan,
    at: &Frontend,
    slots: &[Ipv4Addr],
    hash: PacketHash,
) -> Vec<String> {
    let keys = keys(slots);
    let mut rules = Vec::new();
    for family @ Family { version, .. } in families(plan) {
        let slot = slot_number(hash, family, at.proto, slots.len());
        let maps = keys.chunks(MAX_KEYS).map(|some| verdict_map(at, some));
        rules.extend(maps.map(|map| format!("meta nfproto ipv{version} {slot} vmap {map}")));
    }
    rules
}

/// Returns a map from each slot to its [`backend_chain`].
pub(super) fn verdicts(at: &Frontend, slots: &[Ipv4Addr]) -> String {
    verdict_map(at, &keys(slots))
}

fn verdict_map(at: &Frontend, keys: &[(String, Ipv4Addr)]) -> String {
    let keys = keys.iter();
    anonymous(keys.map(|(key, backend)| format!("{key} : goto {}", backend_chain(at, *backend))))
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
    // A range takes two elements in the kernel, and is slower to look up.
    let has_ranges = slots.chunk_by(Ipv4Addr::eq).count() * 2 + MIN_SAVING < slots.len();

    let mut keys = Vec::new();
    let mut first = 0;
    for run in slots.chunk_by(|one, next| has_ranges && one == next) {
        let key = match run.len() {
            1 => first.to_string(),
            length => format!("{first}-{}", first + length - 1),
        };
        keys.push((key, run[0]));
        first += run.len();
    }
    keys
}
