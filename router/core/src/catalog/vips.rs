//! Tracks the owners of virtual IPs by service name. With ten thousand services, adding one must
//! not cost a scan of all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::Catalog;
use super::changes::{Account, Changes, tally};
use super::read::as_service;
use weft_model::objects::Kind;

/// State at the last change.
#[derive(Clone, Debug, Default)]
pub(super) struct Vips {
    /// Per name: the addresses of its services in force, and all addresses in its records.
    by_name: BTreeMap<Vec<u8>, [Vec<Ipv4Addr>; 2]>,
    /// Number of names whose service in force has an address.
    reserved: BTreeMap<Ipv4Addr, u32>,
    /// Number of names whose records contain an address.
    mentioned: BTreeMap<Ipv4Addr, u32>,
    /// Addresses in the records of several names, and addresses that no service may have.
    faulty: BTreeSet<Ipv4Addr>,
}

impl Catalog {
    /// Updates the state, and adds the affected addresses to `changes`.
    pub(super) fn update_vips(&mut self, changes: &mut Changes) {
        let services = changes.shared.iter().filter(|slot| slot.0 == Kind::SERVICE);
        for slot in services {
            let mut reserved = Vec::new();
            self.note_vips(slot, &mut reserved);
            let mut reserved: Vec<Ipv4Addr> = reserved.into_iter().map(Ipv4Addr::from).collect();
            let services = self.all_in(slot).filter_map(as_service);
            let mut mentioned: Vec<Ipv4Addr> = services.map(|(_, service)| service.vip).collect();
            for of in [&mut reserved, &mut mentioned] {
                of.sort_unstable();
                of.dedup();
            }
            let vips = &mut self.vips;
            let new = [reserved, mentioned];
            let old = vips.by_name.remove(&slot.1).unwrap_or_default();
            for (all, account) in [(&old, Account::Out), (&new, Account::In)] {
                for ip in &all[0] {
                    tally(&mut vips.reserved, *ip, account);
                    changes.addresses.insert(*ip);
                }
                for ip in &all[1] {
                    tally(&mut vips.mentioned, *ip, account);
                    let names = vips.mentioned.get(ip).copied().unwrap_or_default();
                    if names > 1 || (names == 1 && !self.plan.is_vip(*ip)) {
                        vips.faulty.insert(*ip)
                    } else {
                        vips.faulty.remove(ip)
                    };
                }
            }
            if new.iter().any(|all| !all.is_empty()) {
                vips.by_name.insert(slot.1.clone(), new);
            }
        }
    }

    /// Whether a service has this address.
    pub(super) fn is_vip_held(&self, ip: Ipv4Addr) -> bool {
        self.vips.reserved.contains_key(&ip)
    }

    /// Whether each service has a valid address of its own.
    pub(crate) fn are_vips_valid(&self) -> bool {
        self.vips.faulty.is_empty()
    }
}
