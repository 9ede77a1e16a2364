//! Decides which ports a host reserves, and which publishers a reservation keeps away.
//!
//! A host reserves a port when two applications want it: for the one that it serves. Services that
//! users created are exempt, because creating one is a decision for the whole cluster. A publisher
//! on the host itself is never kept away, and takes the reservation over.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::NodeId;
use crate::objects::{Application, PROJECT_LABEL, PortReservation, Published, Service};
use crate::reach;
use crate::view::View;

/// Most names by which a reservation recognizes containers, so that it fits into a record.
const MAX_NAMES: usize = 8;

/// A service whose ports are subject to reservations.
pub(crate) struct Publisher {
    application: Application,
    /// It has a container on the host in question.
    is_local: bool,
    /// Docker's containers have neither names nor a project until they run.
    is_described: bool,
}

impl Publisher {
    /// Returns `None` for a service that a user created.
    pub(crate) fn of(view: &View, service: &Service, host: NodeId) -> Option<Self> {
        let spec = &service.spec;
        if service.is_created() {
            return None;
        }

        let backends = view.selected(service);
        let application = if !service.is_of_containers() {
            Application::Service(spec.name.clone())
        } else if let Some(project) = spec.selector.get(PROJECT_LABEL) {
            Application::Project(project.clone())
        } else {
            let names = backends.iter().flat_map(|e| &e.names);
            let names = std::iter::once(&spec.name).chain(names);
            Application::Containers(names.take(MAX_NAMES).cloned().collect())
        };

        Some(Self {
            application,
            is_local: backends.iter().any(|e| e.node == host),
            is_described: backends
                .iter()
                .any(|e| !e.names.is_empty() || e.details_revision().is_some()),
        })
    }

    pub(crate) fn is_kept_away_by(&self, reservation: &PortReservation) -> bool {
        !self.is_local && !reservation.holder.is(&self.application)
    }
}

/// Returns all requests for ports of this host by applications that can be told apart.
fn requests(view: &View) -> Vec<(Published, &Service, Publisher)> {
    let mut requests = Vec::new();
    for service in view.publishing() {
        for (port, _) in service.spec.published() {
            let publisher = Publisher::of(view, service, view.me);
            let publisher = publisher.filter(|publisher| publisher.is_described);
            requests.extend(publisher.map(|publisher| (port, service, publisher)));
        }
    }
    requests
}

/// Returns the reservations that this host must have, including the present ones that remain.
///
/// `programs` has the published ports that programs of this host use. `is_here` says whether this
/// host has an address.
pub fn wanted(
    view: &View,
    programs: &BTreeMap<Published, String>,
    is_here: impl Fn(IpAddr) -> bool,
) -> Vec<PortReservation> {
    let mut reserved: Vec<PortReservation> = view.reservations_of(view.me).cloned().collect();
    let assigned = reach::published(view);
    let mut requests = requests(view);
    requests.retain(|(port, ..)| port.addr.is_none_or(&is_here));
    requests.sort_by_key(|(_, _, publisher)| !publisher.is_local);

    for (port, service, publisher) in &requests {
        let is_served = assigned
            .get(port)
            .is_some_and(|(served, _)| std::ptr::eq(*served, *service));
        if !is_served {
            continue;
        }

        let holder = match programs.get(port) {
            Some(program) if !publisher.is_local => Application::Program(program.clone()),
            _ => publisher.application.clone(),
        };
        let reservation = PortReservation::new(port, holder);
        let is_rival =
            |other: &PortReservation| other.overlaps(port) && !other.holder.is(&reservation.holder);

        let mut is_contested = requests.iter().any(|(wanted, _, other)| {
            reservation.overlaps(wanted) && !other.application.is(&reservation.holder)
        });
        if publisher.is_local {
            let before = reserved.len();
            reserved.retain(|other| !is_rival(other) || is_held_locally(other, &requests));
            is_contested |= reserved.len() < before;
        }

        let is_decided = reserved.iter().any(|other| {
            let is_same_place = (other.ports, other.addr) == (reservation.ports, reservation.addr);
            is_same_place || (!publisher.is_local && is_rival(other))
        });
        if is_contested && !is_decided {
            reserved.push(reservation);
        }
    }
    reserved
}

/// Whether the holder publishes the reserved port from this host.
fn is_held_locally(
    reservation: &PortReservation,
    requests: &[(Published, &Service, Publisher)],
) -> bool {
    requests.iter().any(|(port, _, publisher)| {
        publisher.is_local
            && reservation.overlaps(port)
            && reservation.holder.is(&publisher.application)
    })
}

/// A reservation that keeps a publisher away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Withheld<'a> {
    pub reservation: &'a PortReservation,
    /// The holder publishes the port from some host. False for programs.
    pub is_in_use: bool,
}

/// Returns this host's reservations that keep a publisher away.
pub fn withheld(view: &View) -> Vec<Withheld<'_>> {
    if view.reservations_of(view.me).next().is_none() {
        return Vec::new();
    }

    let requests = requests(view);
    let withheld = view.reservations_of(view.me).filter_map(|reservation| {
        let mut publishers = requests
            .iter()
            .filter(|(port, ..)| reservation.overlaps(port))
            .map(|(_, _, publisher)| publisher);
        let is_in_effect = publishers.clone().any(|p| p.is_kept_away_by(reservation));
        is_in_effect.then(|| Withheld {
            reservation,
            is_in_use: publishers.any(|p| !p.is_kept_away_by(reservation)),
        })
    });
    withheld.collect()
}

#[cfg(test)]
mod tests;
