//! The result of [`assign`](super::assign()): where each port of a host leads, and why the other
//! claims don't get it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Claim;
use crate::Proto;
use crate::objects::{ClosedPorts, ForwardedPorts, Obstacle, PortReservation, Published, Service};

#[derive(Debug, Default)]
pub struct PortTable<'a> {
    /// Ports at one address precede those at all addresses, and `None` closes them there. Any two
    /// keys have either the same ports, or no port in common.
    pub routes: BTreeMap<Published, Option<Claim<'a>>>,
    /// In the order of their ports.
    pub refused: Vec<Refused<'a>>,
    /// The reservations that the host must have from now on.
    pub reservations: Vec<PortReservation>,
}

/// A part of a claim that the host does not serve.
#[derive(Debug)]
pub struct Refused<'a> {
    pub place: Published,
    pub claim: Claim<'a>,
    pub reason: Refusal<'a>,
}

#[derive(Debug)]
pub enum Refusal<'a> {
    Closed(ClosedPorts),
    LostTo {
        winner: Claim<'a>,
        /// Why the host does not serve the winner either.
        closed: Option<ClosedPorts>,
        /// The claim would not get the port without the winner either.
        is_barred: bool,
    },
}

impl<'a> PortTable<'a> {
    pub fn served(&self) -> impl Iterator<Item = (Published, &Claim<'a>)> {
        let routes = self.routes.iter();
        routes.filter_map(|(place, claim)| Some((*place, claim.as_ref()?)))
    }

    /// Returns the services that the host serves, with the ports of their virtual addresses.
    pub fn frontends(&self) -> impl Iterator<Item = (&'a Service, ForwardedPorts)> {
        self.served()
            .map(|(place, claim)| (claim.by.service, claim.behind(place.span())))
    }

    /// Returns the claims that this or another host can serve. A claim can occur several times.
    pub fn served_anywhere(&self) -> impl Iterator<Item = &Claim<'a>> {
        let elsewhere = self.refused.iter().filter(|refused| match &refused.reason {
            Refusal::Closed(closed) => !closed.obstacle.is_forbidden(),
            Refusal::LostTo { winner, .. } => !winner.by.service.is_created(),
        });
        let served = self.served().map(|(_, claim)| claim);
        let all = served.chain(elsewhere.map(|refused| &refused.claim));
        all.filter(|claim| claim.by.service.is_routed())
    }

    /// Returns the claim that gets traffic to this address and port.
    pub fn at(&self, to: IpAddr, proto: Proto, port: u16) -> Option<&Claim<'a>> {
        published_at(&self.routes, to, proto, port)?.as_ref()
    }

    /// Returns a claim to this address and port that a reservation keeps away from a closed port.
    pub fn withheld_at(&self, to: IpAddr, proto: Proto, port: u16) -> Option<&Claim<'a>> {
        let mut closed = self.closed();
        let found = closed.find(|(refused, closed)| {
            matches!(closed.obstacle, Obstacle::Reserved(_))
                && refused.place.shares_address(Some(to))
                && refused.place.span().has(proto, port)
        });
        found.map(|(refused, _)| &refused.claim)
    }

    /// Returns the claims whose ports the host serves for nobody, each with the reason.
    pub fn closed(&self) -> impl Iterator<Item = (&Refused<'a>, &ClosedPorts)> {
        let refused = self.refused.iter();
        refused.filter_map(|refused| match &refused.reason {
            Refusal::Closed(closed) => Some((refused, closed)),
            Refusal::LostTo { .. } => None,
        })
    }
}

/// Looks up a port in a map with the keys of [`PortTable::routes`].
pub fn published_at<T>(
    published: &BTreeMap<Published, T>,
    to: IpAddr,
    proto: Proto,
    port: u16,
) -> Option<&T> {
    // Ranges are sorted behind all single ports.
    let first_range = Published {
        count: 2,
        ..Published::one(Proto::Tcp, None, 0)
    };

    for addr in [Some(to), None] {
        if let Some(value) = published.get(&Published::one(proto, addr, port)) {
            return Some(value);
        }
        for (range, value) in published.range(first_range..) {
            if range.addr == addr && range.span().has(proto, port) {
                return Some(value);
            }
        }
    }
    None
}
