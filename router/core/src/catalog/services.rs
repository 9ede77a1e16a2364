//! Caches decoded services, and reads only changed records again. With ten thousand services,
//! adding one must not cost a scan of all. Unchanged services keep their place in memory, by which
//! callers recognise them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Catalog;
use super::log::Slot;
use super::order::rank;
use super::read::{as_service, decode, slots_of};
use crate::record::Record;
use weft_model::ServiceName;
use weft_model::objects::{Birth, Kind, Object, Service, ServiceExtras, label_key};

/// Services at the last read, by key.
#[derive(Clone, Debug, Default)]
pub(super) struct Services {
    read: BTreeMap<Vec<u8>, Arc<Service>>,
    /// Services with records of several members. Which one is in force may depend on how much of
    /// their logs is known, so these are read each time.
    contested: BTreeSet<Vec<u8>>,
}

impl Catalog {
    /// Services in the order of their names.
    pub fn services(&mut self) -> Vec<Arc<Service>> {
        let mut touched = self.tracker.take_services();
        touched.append(&mut self.services.contested);
        for key in touched {
            let slot = (Kind::SERVICE, key);
            let service = self.read_service(&slot);
            let is_contested = self.all_in(&slot).nth(1).is_some();
            let (key, known) = (slot.1, &mut self.services);
            if is_contested {
                known.contested.insert(key.clone());
            }
            match service {
                None => drop(known.read.remove(&key)),
                Some(service) if known.read.get(&key).is_some_and(|old| **old == service) => {}
                Some(service) => drop(known.read.insert(key, Arc::new(service))),
            }
        }
        debug_assert!(
            crate::mutation::is_any_on() || {
                let slots = self.shared.range(slots_of(Kind::SERVICE));
                let all = slots.filter_map(|(slot, _)| self.read_service(slot));
                self.services.read.values().map(|s| (**s).clone()).eq(all)
            },
            "incremental and full reads agree"
        );
        self.services.read.values().cloned().collect()
    }

    pub(crate) fn service(&self, name: &ServiceName) -> Option<Service> {
        self.read_service(&(Kind::SERVICE, label_key(name)))
    }

    fn read_service(&self, slot: &Slot) -> Option<Service> {
        let (lineage, record) = as_service(self.winner(slot)?)?;
        let extras = self.service_extras(&record.name, lineage.born);
        Some(Service::read(record, extras))
    }

    /// The companion record of a service. Each member has one in its own log, so that removing it
    /// affects no other member's. The last one is in force.
    pub(super) fn service_extras(&self, name: &ServiceName, born: Birth) -> Option<&ServiceExtras> {
        let slot = (Kind::SERVICE_EXTRAS, label_key(name));
        let logs = self.logs.values().filter(|log| !log.is_mute);
        let of_this = |record| match &decode(record)?.0 {
            Object::ServiceExtras(extras) if extras.of == born => Some((record, extras)),
            _ => None,
        };
        let records = logs.filter_map(|log| log.record(&slot)).filter_map(of_this);
        let last = records.max_by_key(|(record, _): &(&Record, _)| rank(record));
        last.map(|(_, extras)| extras)
    }
}
