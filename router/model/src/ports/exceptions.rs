//! Ports whose IPv4 clients bypass a host's rules for incoming traffic, because they did before the
//! host was upgraded. Only an upgrade creates them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::firewall::Place;
use super::{Claim, claims};
use crate::EndpointId;
use crate::objects::{Application, Endpoint, Span};
use crate::view::View;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exception {
    #[serde(flatten)]
    pub place: Place,
    pub application: Application,
    /// The administrator wants to keep it, so it causes no warning.
    pub is_confirmed: bool,
}

impl Exception {
    fn with_ports(&self, ports: Span) -> Self {
        let place = Place {
            ports,
            ..self.place
        };
        Self {
            place,
            ..self.clone()
        }
    }

    /// Returns the part of a new port of an application that this exception would open.
    pub fn part_for(&self, place: Place, application: &Application) -> Option<Span> {
        let part = self.place.ports.shared(&place.ports)?;
        (self.place.address == place.address && self.application.is(application)).then_some(part)
    }

    /// Returns the part of a served place that this exception opens.
    pub fn part_of(&self, place: Place, claim: &Claim<'_>) -> Option<Span> {
        let part = self.place.ports.shared(&place.ports)?;
        (self.place.address == claim.place.addr && claim.by.is(&self.application)).then_some(part)
    }
}

/// Request to confirm or remove a host's exceptions for some ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExceptionRequest {
    pub ports: Span,
    /// Without it, the request is for all addresses.
    #[serde(default)]
    pub address: Option<IpAddr>,
    pub keep: bool,
}

/// The rules for incoming traffic, as far as they decide about exceptions.
pub trait Defaults {
    /// Returns the parts of a place that only a default closes for IPv4 clients.
    fn closed_by_default(&self, place: Place) -> Vec<Span>;
    /// Returns the parts that a rule for these very ports closes.
    fn denied(&self, place: Place) -> Vec<Span>;
}

/// All exceptions of a host, as it stores them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exceptions {
    pub granted: Vec<Exception>,
    /// An earlier release has run here last, and its ports were not examined yet.
    pub is_due: bool,
    /// Containers that were stopped or unreachable at the upgrade. Their ports show when they return.
    pub absent: BTreeSet<EndpointId>,
    /// The ports that this release has served last. If the previous one runs for a while, as in a
    /// failed attempt to go back, they get no new exceptions.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub examined: BTreeSet<Place>,
}

impl Exceptions {
    /// Ends the exceptions that a rule denies.
    pub fn end_denied(&mut self, firewall: &impl Defaults) {
        let parts = self.granted.iter().flat_map(|exception| {
            let denied = firewall.denied(exception.place);
            let rest = exception.place.ports.without(denied).into_iter();
            rest.map(|ports| exception.with_ports(ports))
        });
        self.granted = parts.collect();
    }

    /// Adds the exceptions for ports that were open before the upgrade.
    pub fn grant(&mut self, view: &View, firewall: &impl Defaults) {
        if !self.is_due && self.absent.is_empty() {
            return;
        }

        let away = view.away.iter().filter(|away| !away.is_removed);
        let away = away.map(|away| &away.endpoint).chain(&view.awaited);
        let is_upgrade = std::mem::take(&mut self.is_due);
        if is_upgrade {
            let stopped = view.endpoints.iter().filter(|e| !e.is_described());
            let absent = stopped.chain(away.clone()).filter(|e| e.is_workload());
            self.absent.extend(absent.map(|e| e.id));
        }

        let present = view.endpoints.iter();
        let returned = present.filter(|e| self.absent.contains(&e.id) && e.is_described());
        let returned: Vec<&Endpoint> = returned.collect();
        let mut examined = BTreeSet::new();
        for claim in claims(view).iter().filter(|c| !c.by.is_anonymous()) {
            // Docker may start a container with a second endpoint, which then has its ports.
            let owners = returned.iter().filter(|old| {
                let mut containers = claim.by.containers_on(old.node);
                !claim.by.service.is_created() && containers.any(|e| e.is_replica_of(old))
            });
            let owners: Vec<EndpointId> = owners.map(|e| e.id).collect();
            if (is_upgrade || !owners.is_empty()) && claim.by.may_be_served_on(view.me) {
                self.add(claim, firewall);
            }
            examined.extend(owners);
        }

        let known: BTreeSet<EndpointId> = view.endpoints.iter().chain(away).map(|e| e.id).collect();
        self.absent
            .retain(|id| known.contains(id) && !examined.contains(id));
    }

    /// Records the ports about which the firewall and the present exceptions decide.
    pub fn settle(&mut self, view: &View) {
        self.examined = claims(view)
            .iter()
            .map(|claim| claim.place.into())
            .collect();
    }

    fn add(&mut self, claim: &Claim<'_>, firewall: &impl Defaults) {
        let place = Place::from(claim.place);
        if claim.by.is_host_port_of_pod() || self.examined.contains(&place) {
            return;
        }

        let known = self.granted.iter().filter_map(|e| e.part_of(place, claim));
        let known: Vec<Span> = known.collect();
        for closed in firewall.closed_by_default(place) {
            let new = closed.without(known.clone()).into_iter();
            self.granted.extend(new.map(|ports| Exception {
                place: Place { ports, ..place },
                application: claim.by.application(),
                is_confirmed: false,
            }));
        }
    }

    /// Confirms or removes the parts of exceptions that have these ports, and returns them.
    pub fn apply(&mut self, request: &ExceptionRequest) -> Vec<Exception> {
        let mut meant = Vec::new();
        for old in std::mem::take(&mut self.granted) {
            let is_there = request.address.is_none() || request.address == old.place.address;
            let part = old.place.ports.shared(&request.ports).filter(|_| is_there);
            let rest = old
                .place
                .ports
                .without(part.into_iter().collect())
                .into_iter();
            self.granted.extend(rest.map(|ports| old.with_ports(ports)));
            meant.extend(part.map(|ports| old.with_ports(ports)));
        }

        if request.keep {
            for exception in &mut meant {
                exception.is_confirmed = true;
            }
            self.granted.extend(meant.iter().cloned());
        }
        meant
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Proto;

    const STORED: &str = r#"{"granted":[{"proto":"tcp","first":8000,"last":8100,"application":{"project":"shop"},"is_confirmed":false}],"is_due":false,"absent":[]}"#;

    fn request(port: u16, address: Option<IpAddr>, keep: bool) -> ExceptionRequest {
        let ports = Span::new(Proto::Tcp, port, 1);
        ExceptionRequest {
            ports,
            address,
            keep,
        }
    }

    #[test]
    fn a_request_changes_only_its_own_ports() {
        let mut all: Exceptions = serde_json::from_str(STORED).unwrap();
        assert_eq!(serde_json::to_string(&all).unwrap(), STORED);
        assert_eq!(
            all.apply(&request(8005, Some([192, 0, 2, 1].into()), false)),
            []
        );
        assert_eq!(all.apply(&request(8005, None, false)).len(), 1);
        assert_eq!(all.apply(&request(8100, None, true)).len(), 1);

        let left = all
            .granted
            .iter()
            .map(|e| (e.place.ports.first, e.place.ports.last, e.is_confirmed));
        let expected = [(8000, 8004, false), (8006, 8099, false), (8100, 8100, true)];
        assert_eq!(left.collect::<Vec<_>>(), expected);
    }
}
