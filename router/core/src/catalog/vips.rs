//! Tracks the owners of virtual IPs by service name. With ten thousand services, adding one must
//! not cost a scan of all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::Catalog;
use super::changes::{Account, Changes, tally};
use super::log::Slot;
use super::read::as_service;
use weft_model::AddressPlan;
use weft_model::objects::Kind;

/// Addresses of one service name, without repetitions.
#[derive(Clone, Debug, Default)]
struct Addresses {
    /// Addresses of its services in force.
    reserved: Vec<Ipv4Addr>,
    /// All addresses in its records.
    mentioned: Vec<Ipv4Addr>,
}

/// State at the last change.
#[derive(Clone, Debug, Default)]
pub(super) struct Vips {
    by_name: BTreeMap<Vec<u8>, Addresses>,
    /// Number of names whose service in force has an address.
    reserved: BTreeMap<Ipv4Addr, u32>,
    /// Number of names whose records contain an address.
    mentioned: BTreeMap<Ipv4Addr, u32>,
    /// Addresses in the records of several names, and addresses that no service may have.
    faulty: BTreeSet<Ipv4Addr>,
}

impl Vips {
    /// Adds the addresses of one name to the counters, or subtracts them.
    fn count(&mut self, addresses: &Addresses, account: Account, plan: &AddressPlan) {
        for ip in &addresses.reserved {
            tally(&mut self.reserved, *ip, account);
        }

        for ip in &addresses.mentioned {
            tally(&mut self.mentioned, *ip, account);
            let names = self.mentioned.get(ip).copied().unwrap_or_default();
            if names > 1 || (names == 1 && !plan.is_vip(*ip)) {
                self.faulty.insert(*ip);
            } else {
                self.faulty.remove(ip);
            }
        }
    }
}

impl Catalog {
    /// Updates the state, and adds the affected addresses to `changes`.
    pub(super) fn update_vips(&mut self, changes: &mut Changes) {
        let services = changes.shared.iter().filter(|slot| slot.0 == Kind::SERVICE);
        for slot in services {
            let (_, name) = slot;
            let old = self.vips.by_name.remove(name).unwrap_or_default();
            let new = self.service_addresses(slot);

            self.vips.count(&old, Account::Out, &self.plan);
            self.vips.count(&new, Account::In, &self.plan);
            changes.addresses.extend(&old.reserved);
            changes.addresses.extend(&new.reserved);

            if !new.reserved.is_empty() || !new.mentioned.is_empty() {
                self.vips.by_name.insert(name.clone(), new);
            }
        }
    }

    fn service_addresses(&self, slot: &Slot) -> Addresses {
        let mut reserved = Vec::new();
        self.note_vips(slot, &mut reserved);
        reserved.sort_unstable();
        reserved.dedup();

        let services = self.all_in(slot).filter_map(as_service);
        let mut mentioned: Vec<Ipv4Addr> = services.map(|(_, service)| service.vip).collect();
        mentioned.sort_unstable();
        mentioned.dedup();

        Addresses {
            reserved: reserved.into_iter().map(Ipv4Addr::from).collect(),
            mentioned,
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
