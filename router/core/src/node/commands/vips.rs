//! Keeps virtual IPs unique. Two services can get the same virtual IP in three ways: the removal of
//! a service was void, because its writer had been removed and its last records don't count; both
//! sides of a split took addresses by force; or two copies of a node ran. The owner of the address
//! gives one of the services a new one, because only the owner decides about that part of the
//! range.
//!
//! Services with an impossible virtual IP, such as that of the name servers, are hidden: only a
//! misbehaving member writes them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::node::cluster::Cluster;
use crate::node::io::Output;
use crate::node::requests::Purpose;
use crate::roster::Rights;
use weft_model::objects::{Object, Service};
use weft_model::warning::ClusterWarning;
use weft_model::{NodeId, Now};

impl Cluster {
    /// All services with a valid virtual IP.
    pub(in crate::node) fn services(&mut self) -> Vec<Arc<Service>> {
        let mut services = self.catalog.services();
        services.retain(|service| self.space.plan.is_vip(service.vip));
        services
    }

    fn report_impossible_vips(&mut self, out: &mut Vec<Output>) {
        for service in self.catalog.services() {
            let vip = service.vip;
            if !self.space.plan.is_vip(vip) {
                let service = service.spec.name.clone();
                self.warn_once(ClusterWarning::ImpossibleVip { service, vip }, out);
            }
        }
    }

    /// Removes this node's companion records of services and networks that were removed.
    pub(in crate::node) fn remove_orphaned_extras(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.may_write() {
            return;
        }
        for (kind, key) in self.catalog.orphaned_extras() {
            // Ignore errors: the record has no effect without its object, even if a new one has the
            // same name.
            let _ = self.remove(now, kind, &key, Vec::new(), out);
        }
    }

    /// Gives a new virtual IP to each service that shares one of this node's with an older service.
    pub(in crate::node) fn separate_services(&mut self, now: Now, out: &mut Vec<Output>) {
        self.upkeep.vips_are_unique = false;
        if !self.may_write() || !self.rights().has(Rights::PUBLISH) {
            return;
        }
        if self.catalog.are_vips_valid() {
            self.upkeep.vips_are_unique = true;
            return;
        }
        self.report_impossible_vips(out);
        let in_common = self.catalog.services_sharing_vips();
        self.upkeep.vips_are_unique = in_common.is_empty();
        for (first, service) in in_common {
            if self.space.ring.owner(service.vip) != Some(self.me.id()) {
                continue;
            }
            let Ok(vip) = self.space.allocator.allocate_vip() else {
                let is_this =
                    |purpose: &Purpose| matches!(purpose, Purpose::SeparateServices { .. });
                if !self.requests.wait_for(is_this) {
                    self.request_separate_vips(now, BTreeSet::new());
                }
                return;
            };
            let (old, name) = (service.vip, service.name.clone());
            let moved = Object::Service(service.moved(vip));
            if self.put(now, &moved, Vec::new(), out).is_ok() {
                out.push(Output::ClusterWarning(ClusterWarning::ServicesParted {
                    first,
                    service: name,
                    old,
                    vip,
                }));
            }
        }
    }

    /// Requests a virtual IP for a service that shares one. If that fails, the next periodic check
    /// tries again.
    pub(in crate::node) fn request_separate_vips(&mut self, now: Now, tried: BTreeSet<NodeId>) {
        self.request_vips(now, tried, |tried| Purpose::SeparateServices { tried });
    }
}
