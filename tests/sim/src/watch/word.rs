//! Objects that a node confirmed must still be shown by it.

use std::net::Ipv4Addr;

use weft_core::catalog::Catalog;
use weft_model::Label;
use weft_model::objects::{Kind, Object, endpoint_key, label_key};

use super::{Known, history};
use crate::promises::Ledger;

/// Endpoints, each in the node's own part of the range.
pub(super) fn keeps_endpoints(known: Known<'_>, ledger: &mut Ledger, lines: &mut Vec<String>) {
    let Known {
        host, me, catalog, ..
    } = known;
    for id in ledger.of_host(host) {
        let Some((_, ip)) = ledger.endpoints.get(&id).copied() else {
            continue;
        };
        let owner = known.ring.owner(ip);
        // A member may take over a removed node's space and lie about the votes. The current owner
        // is known only at the end.
        let stolen = owner.is_some_and(|owner| ledger.liars.contains(&owner));
        let excused = ledger.excuses(ip) || stolen || ledger.lying.contains(&host);
        match catalog.endpoint(&me, &endpoint_key(&id)) {
            Some(endpoint) if endpoint.ip == ip => {}
            Some(endpoint) if excused => ledger.readdressed(&id, endpoint.ip),
            _ if ledger.is_tainted(ip) => {}
            _ => lines.push(format!("{host} lost {id} at {ip}, which it acknowledged")),
        }
        // Grants made by a node just before its removal may be void. The host that has the space
        // takes it over, which requires a write.
        let void = owner.is_some_and(|owner| known.roster.revoked().contains_key(&owner));
        if owner != Some(me) && !void && !excused {
            let grants = history(catalog, ip.into());
            lines.push(format!(
                "{host} gave {ip}, which is not its own but {owner:?}'s: {grants}"
            ));
        }
    }
}

/// Services, each with its address.
pub(super) fn keeps_services(known: Known<'_>, ledger: &mut Ledger, lines: &mut Vec<String>) {
    let Known { host, catalog, .. } = known;
    let mut overruled = Vec::new();
    let made = ledger.services.iter();
    for (name, (_, vip)) in made.filter(|(_, (maker, _))| *maker == host) {
        let shown = shown_vip(catalog, name);
        let retained = shown.is_some_and(|shown| shown == *vip || ledger.had(name, shown));
        let lied = !ledger.liars.is_empty() && shown == known.node.plan().map(|plan| plan.dns4());
        // The copy that separated the two addresses may be gone before any other host heard of it.
        let of_twins = shown.is_some() && ledger.is_tainted(*vip);
        if lied || (of_twins && !retained) {
            overruled.push(name.clone());
        } else if !retained && !ledger.is_loose(name) {
            lines.push(format!(
                "{host} shows {name} at {shown:?}, which it acknowledged at {vip}"
            ));
        }
    }
    overruled.iter().for_each(|name| ledger.loosen(name));
}

fn shown_vip(catalog: &Catalog, name: &Label) -> Option<Ipv4Addr> {
    match catalog.shared_object(Kind::SERVICE, &label_key(name)) {
        Some(Object::Service(service)) => Some(service.vip),
        _ => None,
    }
}
