//! Decides whether a container may start with its ports, by a trial assignment.

use std::net::{IpAddr, Ipv4Addr};

use super::claims::claims_beside;
use super::{Claim, Claimant, HostFacts, Refusal, assign, claims};
use crate::objects::{
    ClosedPorts, Endpoint, Labels, ServiceSpec, Span, declared_services, service_of_container,
};
use crate::view::View;
use crate::{EndpointId, Label};

/// Why ports can't be published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("can't publish port {port}: {0}", port = .0.ports.first)]
    Forbidden(ClosedPorts),
    #[error(
        "can't publish {port}: already published by {holder}; choose another port, or stop \
         publishing it there"
    )]
    Taken { port: Span, holder: String },
    /// One of the two containers has no names yet, so they may be replicas.
    #[error("can't publish {0}: another container is starting with it")]
    Undecided(Span),
}

/// Returns a stand-in for a container that is about to start on this host. `names`: `None` if the
/// engine will report them later.
pub fn newcomer(view: &View, names: Option<&[Label]>, labels: Labels) -> Endpoint {
    let mut container = Endpoint::new(EndpointId([0; 8]), view.me, Ipv4Addr::UNSPECIFIED);
    container.labels = labels.into();
    if let Some(names) = names {
        container.names = names.to_vec();
        // It is younger than all others.
        container.set_details_revision(u64::MAX);
    }
    container
}

/// Returns the ports that weft must not select for a container, each with its owner. A port that
/// is left to weft must contest no claim, whichever would win.
pub fn in_use(view: &View) -> Vec<(Span, String)> {
    let claimed = claims(view).into_iter();
    let claimed = claimed.map(|claim| (claim.place.span(), claim.by.service.spec.name.to_string()));

    // Another host's declaration is no claim until its service is created, a moment later.
    let declared = declared_services(view.endpoints.iter().filter(|e| e.node != view.me));
    let declared = declared.into_iter().flat_map(|(name, ports)| {
        let spans = ServiceSpec::new(name.clone(), ports).published_spans();
        spans.into_iter().map(move |span| (span, name.to_string()))
    });

    // A host without the right to publish could otherwise reserve all ports of the cluster.
    let reserved = view.reservations.iter();
    let reserved = reserved.filter(|(host, _)| *host == view.me || view.may_publish(host));
    let reserved = reserved.map(|(_, reserved)| (reserved.ports, reserved.holder.to_string()));
    claimed.chain(declared).chain(reserved).collect()
}

/// Checks the ports of a new container of this host. It must neither lose a port to a created
/// service or to a container of the host that has the address, nor take one from such a container.
/// `is_here` says whether this host has an address.
pub fn admit(
    view: &View,
    host: &HostFacts,
    container: &Endpoint,
    is_here: impl Fn(IpAddr) -> bool,
) -> Result<(), Rejection> {
    let service = service_of_container(container, view.plan.container_ports4());
    let spans = service.spec.published_spans();
    if let Some(closed) = spans.iter().find_map(|span| host.forbidden_in(*span)) {
        return Err(Rejection::Forbidden(closed.clone()));
    }

    let all = claims_beside(view, &service, container);
    let named = container.published_ports().iter();
    let named: Vec<IpAddr> = named.filter_map(|ports| ports.addr).collect();
    let owners = view.member_addresses();
    for &ip in named.iter().filter(|ip| !is_here(**ip)) {
        if let Some(&owner) = owners.get(&ip) {
            let owner = HostFacts::of(view, owner);
            trial(&all, &owner, container, |addr| addr == Some(ip))?;
        }
    }

    // Another application's port at another host's address leaves this host's addresses free.
    trial(&all, host, container, |addr| {
        addr.is_none_or(|ip| named.contains(&ip) || is_here(ip))
    })
}

/// Checks the cells of one host at the addresses that `matters` accepts.
fn trial(
    claims: &[Claim<'_>],
    host: &HostFacts,
    container: &Endpoint,
    matters: impl Fn(Option<IpAddr>) -> bool,
) -> Result<(), Rejection> {
    let is_new = |by: &Claimant<'_>| by.containers().iter().any(|e| std::ptr::eq(*e, container));
    let table = assign(claims, host);

    let mut verdict = Ok(());
    for refused in table.refused.iter().filter(|r| matters(r.place.addr)) {
        let Refusal::LostTo {
            winner, is_barred, ..
        } = &refused.reason
        else {
            continue;
        };
        let loser = &refused.claim;
        let other = match (is_new(&winner.by), is_new(&loser.by)) {
            (false, true) => &winner.by,
            (true, false) if !is_barred => &loser.by,
            _ => continue,
        };

        let port = Span::new(refused.place.proto, refused.place.port, 1);
        let taken = || Rejection::Taken {
            port,
            holder: other.to_string(),
        };
        if other.service.is_created() {
            return Err(taken());
        }

        let is_shared = other.service.selects(container) || !winner.by.is_rival_of(&loser.by);
        if is_shared || !other.runs_on(host.node) {
            continue;
        }
        if other.is_described() && container.is_described() {
            return Err(taken());
        }
        verdict = Err(Rejection::Undecided(port));
    }
    verdict
}
