//! A model of the core and the kernel. An action takes effect at one moment, and the machine learns
//! its result at a later one.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use rand::RngExt;
use weft_core::node::CommandError;
use weft_model::objects::{Attached, Endpoint};
use weft_model::{EndpointId, ErrorKind, Label};

use super::Violation;
use super::users::CONTAINERS;
use super::world::{Interface, ME, World};
use crate::{Action, JobId, Outcome, Place};

#[derive(Debug)]
pub(super) enum Pending {
    Action(JobId, Action),
    /// `None` after a failure.
    Result(JobId, Option<Outcome>),
    Listing(BTreeSet<EndpointId>),
    Missing(BTreeSet<EndpointId>),
    InterfaceEvent,
}

impl World {
    pub(super) fn begin_action(&mut self, job: JobId, action: Action) {
        if let Action::CreateInside { place, .. } = &action {
            let is_alone = !self.pending.iter().any(|other| match other {
                Pending::Action(_, Action::CreateInside { place: other, .. }) => other == place,
                _ => false,
            });
            self.expect(is_alone, Violation::TwoChangesInOneNamespace);
        }

        let pending = match action {
            // These enter the core's queue at once.
            Action::Describe(_) | Action::Release(_) => Pending::Result(job, self.attempt(action)),
            action => Pending::Action(job, action),
        };
        self.pending.push(pending);
    }

    pub(super) fn interrupt(&mut self, job: JobId) {
        for pending in &mut self.pending {
            if matches!(pending, Pending::Action(own, Action::AwaitMove(_)) if *own == job) {
                *pending = Pending::Result(job, Some(Outcome::Interrupted));
            }
        }
    }

    pub(super) fn can_advance(&self, pending: &Pending) -> bool {
        match pending {
            Pending::Action(_, Action::AwaitMove(id)) => self
                .interfaces
                .get(id)
                .is_some_and(|interface| interface.inside.is_some()),
            Pending::Action(_, Action::Allocate(_) | Action::Reserve { .. }) => {
                self.view.starting.is_none()
            }
            _ => true,
        }
    }

    pub(super) fn advance_action(&mut self) {
        // The newest goes first more often, so that old ones get very late.
        let last = self.pending.len().saturating_sub(1);
        let nth = self.random.random_range(0..=3 * last).min(last);
        if !self
            .pending
            .get(nth)
            .is_some_and(|pending| self.can_advance(pending))
        {
            return;
        }

        let pending = self.pending.remove(nth);
        self.print(&pending);
        match pending {
            Pending::Action(job, action) => {
                let result = self.attempt(action);
                self.pending.push(Pending::Result(job, result));
            }
            Pending::Result(job, result) => {
                let error = CommandError {
                    kind: ErrorKind::Internal,
                    text: String::new(),
                };
                self.input(|world| world.life.on_outcome(job, result.ok_or(error)));
            }
            Pending::Listing(mut ids) => {
                let fails = self.has_fault();
                ids.retain(|id| !fails && !self.interfaces.contains_key(id));
                self.pending.push(Pending::Missing(ids));
            }
            Pending::Missing(ids) => self.input(|world| world.life.on_missing(&ids)),
            Pending::InterfaceEvent => self.input(|world| world.life.doubt_interfaces()),
        }
    }

    pub(super) fn has_fault(&mut self) -> bool {
        self.random.random_bool(self.fault_rate)
    }

    pub(super) fn attempt(&mut self, action: Action) -> Option<Outcome> {
        // A failed check counts as an answer, and the removal at the start is not repeated.
        let can_fail = !matches!(
            action,
            Action::CheckInterface(_) | Action::RemoveOtherInterfaces(_)
        );
        if !can_fail || !self.has_fault() {
            return self.perform(action);
        }

        self.give_up_cut_off();
        // An error does not prove that nothing has happened.
        if self.random.random() {
            self.perform(action);
        }
        None
    }

    fn perform(&mut self, action: Action) -> Option<Outcome> {
        match action {
            Action::Allocate(request) => return Some(self.allocate(request.names.clone())),
            Action::Reserve { .. } => return Some(self.allocate(Vec::new())),
            Action::Describe(wanted) => {
                let nth = self
                    .view
                    .endpoints
                    .iter()
                    .position(|record| record.id == wanted.id);
                let nth = nth.filter(|_| self.view.starting.is_none())?;
                self.change_records(|records| records[nth].names = wanted.names);
            }
            Action::Release(id) => {
                self.change_records(|records| records.retain(|record| record.id != id))
            }
            Action::AwaitRules => self.apply_rules(),

            Action::CheckNamespace(place) => {
                return self.container_at(&place).and(Some(Outcome::Done));
            }
            Action::CheckInterface(id) => return self.interfaces.get(&id).and(Some(Outcome::Done)),
            Action::CreateInside {
                endpoint,
                ifname,
                place,
            } => {
                let nth = self.container_at(&place)?;
                self.expect(
                    self.policed.contains(&endpoint.id),
                    Violation::InterfaceBeforeRules,
                );
                return self
                    .create(endpoint, ifname, Some(nth))
                    .map(Outcome::Created);
            }
            Action::CreateOnHost(endpoint) => {
                let attached = self.create(endpoint, "eth0".to_owned(), None)?;
                return Some(Outcome::CreatedOnHost {
                    attached,
                    name: String::new(),
                });
            }
            Action::AwaitMove(id) => {
                let namespace = self.place(self.interfaces[&id].inside?).namespace;
                return Some(Outcome::Moved {
                    namespace,
                    ifname: "eth0".to_owned(),
                });
            }
            Action::RemoveInterface(id) => self.remove_interfaces(|other, _| *other == id),
            Action::RemoveOtherInterfaces(known) => {
                self.remove_interfaces(|id, _| !known.contains(id))
            }

            Action::EndDrain(_)
            | Action::OpenPorts
            | Action::EndConnections(_)
            | Action::BeginNames(_)
            | Action::EndNames(_)
            | Action::RouteOthers(_)
            | Action::Adapt(_) => {}
        }
        Some(Outcome::Done)
    }

    /// Assigns the lowest free address, so that a released one is in use again soon.
    fn allocate(&mut self, names: Vec<Label>) -> Outcome {
        let mut addresses = (1..=u8::MAX).map(|nth| Ipv4Addr::new(10, 32, 0, nth));
        let ip = addresses.find(|ip| self.view.endpoints.iter().all(|record| record.ip != *ip));
        self.last_number += 1;

        let mut endpoint = Endpoint::new(EndpointId([self.last_number; 8]), ME, ip.unwrap());
        endpoint.names = names;
        self.change_records(|records| records.push(endpoint.clone()));
        Outcome::Allocated(endpoint)
    }

    fn container_at(&self, place: &Place) -> Option<usize> {
        (0..CONTAINERS).find(|nth| place.namespace.is_some() && self.place(*nth) == *place)
    }

    fn create(
        &mut self,
        endpoint: Endpoint,
        ifname: String,
        inside: Option<usize>,
    ) -> Option<Attached> {
        let Endpoint {
            id,
            ip,
            names,
            network,
            ..
        } = endpoint;
        if self.interfaces.contains_key(&id) {
            return None;
        }
        let is_free = self.interfaces.values().all(|other| other.ip != ip);
        self.expect(is_free, Violation::AddressTwice);
        self.interfaces.insert(id, Interface { ip, inside });

        Some(Attached {
            id,
            ip,
            ifname,
            names,
            network,
            ip6: Ipv6Addr::UNSPECIFIED,
            gateway: ip,
            gateway6: Ipv6Addr::UNSPECIFIED,
            mac: String::new(),
            veth: String::new(),
            mtu: 1500,
            dns: ip,
            domain: String::new(),
        })
    }

    pub(super) fn remove_interfaces(
        &mut self,
        is_removed: impl Fn(&EndpointId, &Interface) -> bool,
    ) {
        let removed = self
            .interfaces
            .iter()
            .filter(|(id, interface)| is_removed(id, interface));
        for id in Vec::from_iter(removed.map(|(id, _)| *id)) {
            self.interfaces.remove(&id);
            self.expect(
                !self.promised.contains_key(&id),
                Violation::RunningLostInterface,
            );
            if !self.has_fault() {
                self.pending.push(Pending::InterfaceEvent);
            }
        }
    }
}
