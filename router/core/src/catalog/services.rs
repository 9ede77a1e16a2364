//! Caches decoded services, and reads only changed records again. With ten thousand services,
//! adding one must not cost a scan of all. Unchanged services keep their place in memory, by which
//! callers recognise them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Catalog;
use super::log::Slot;
use super::order::rank;
use super::read::{as_service, decode, slots_of};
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
            self.refresh_service(key);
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

    /// Reads one service into the cache.
    fn refresh_service(&mut self, key: Vec<u8>) {
        let slot = (Kind::SERVICE, key);
        let service = self.read_service(&slot);
        let is_contested = self.all_in(&slot).nth(1).is_some();

        let (_, key) = slot;
        let cache = &mut self.services;
        if is_contested {
            cache.contested.insert(key.clone());
        }

        let Some(service) = service else {
            cache.read.remove(&key);
            return;
        };
        if cache.read.get(&key).is_none_or(|old| **old != service) {
            cache.read.insert(key, Arc::new(service));
        }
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
        logs.filter_map(|log| log.record(&slot))
            .filter_map(|record| match &decode(record)?.0 {
                Object::ServiceExtras(extras) if extras.of == born => Some((record, extras)),
                _ => None,
            })
            .max_by_key(|(record, _)| rank(record))
            .map(|(_, extras)| extras)
    }
}
