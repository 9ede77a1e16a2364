//! Differences between two states of the table of services, split into transactions that the
//! process may send.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use weft_model::objects::ServiceKey;
use weft_model::sorted_diff::differing;

use super::{
    FRONTS, MAPS, Map, OWN, OWN_FRONTS, SLOTS, ServiceMap, Slots, TABLE, key, own_key,
    own_slot_chain, slot_chain, slot_key,
};
use crate::linux::netlink::nfnetlink::{Batch, kind};
use crate::linux::netlink::raw::{CREATE, push, terminated};
use crate::linux::nftables::encode::{
    ITEM, NFT_MSG_DELSETELEM, NFT_MSG_NEWSETELEM, VALUE, goto, nested,
};

/// Maximum bytes of elements per attribute. The limit is 64 KiB, including nested headers.
const MAX_ATTRIBUTE: usize = 60_000;

/// Changed elements by service.
#[derive(Default)]
pub(super) struct Change(BTreeMap<ServiceKey, Elements>);

/// Elements to remove and to add for each map, encoded for netlink.
#[derive(Default)]
pub(super) struct Elements {
    gone: [Vec<Vec<u8>>; 4],
    new: [Vec<Vec<u8>>; 4],
}

impl Change {
    pub(super) fn between(old: &ServiceMap, new: &ServiceMap) -> Self {
        let mut change = Self::default();
        change.fronts(old, new);
        change.published(old, new);
        change
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        let all = self.0.values().flat_map(Elements::all);
        all.map(Vec::len).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.values().map(Elements::bytes).sum()
    }

    /// Splits the change into transactions of at most `max` bytes. All elements of a service stay
    /// together, so that its connections see either the old state or the new one. Returns at least
    /// one part.
    pub(super) fn in_parts(self, max: usize) -> Vec<Elements> {
        let mut parts = vec![Elements::default()];
        let mut filled = 0;
        for elements in self.0.into_values() {
            let more = elements.bytes();
            if filled > 0 && filled + more > max {
                parts.push(Elements::default());
                filled = 0;
            }

            filled += more;
            if let Some(part) = parts.last_mut() {
                part.append(elements);
            }
        }
        parts
    }

    fn fronts(&mut self, old: &ServiceMap, new: &ServiceMap) {
        let changed = differing(&old.fronts, &new.fronts, |(one, _), (other, _)| {
            one.cmp(other)
        });
        for (before, now) in changed {
            match (before, now) {
                (before, Some((front, now))) => {
                    let elements = self.0.entry(*front).or_default();
                    elements.front(new, *front, before.map(|(_, slots)| slots), now);
                }
                (Some((front, (_, slots))), None) => {
                    let elements = self.0.entry(*front).or_default();
                    elements.remove(&FRONTS, &key(*front));
                    for slot in 0..slots.len() {
                        elements.remove(&SLOTS, &slot_key(*front, slot));
                    }
                }
                (None, None) => {}
            }
        }
    }

    fn published(&mut self, old: &ServiceMap, new: &ServiceMap) {
        for (place, front) in &old.published {
            let stays = new.published.get(place) == Some(front);
            if !stays || published_chain(old, front) != published_chain(new, front) {
                // If another service takes over the published port, both changes belong together.
                let elements = self.0.entry(*new.published.get(place).unwrap_or(front));
                let elements = elements.or_default();
                elements.remove(&OWN, &own_key(place));
                elements.remove(&OWN_FRONTS, &own_key(place));
            }
        }

        for (place, front) in &new.published {
            let existed = old.published.get(place) == Some(front);
            if let Some(to) = published_chain(new, front)
                && !(existed && published_chain(old, front).as_ref() == Some(&to))
            {
                let elements = self.0.entry(*front).or_default();
                elements.add(&OWN, &own_key(place), &goto(&to));
                let front = [&[0; 4], &key(*front)[..]].concat();
                elements.add(&OWN_FRONTS, &own_key(place), &nested(VALUE, &front));
            }
        }
    }
}

/// Returns the chain for the published ports of a service.
fn published_chain(service_map: &ServiceMap, front: &ServiceKey) -> Option<String> {
    let (_, slots) = service_map.fronts.get(front)?;
    Some(own_slot_chain(slots.len()))
}

/// Returns the address and port of a slot's backend.
fn backend_at(slots: &Slots, slot: usize) -> Option<(Ipv4Addr, u16)> {
    let (port, backends) = slots;
    Some((*backends.get(slot)?, *port))
}

impl Elements {
    fn all(&self) -> impl Iterator<Item = &Vec<Vec<u8>>> {
        self.gone.iter().chain(&self.new)
    }

    fn bytes(&self) -> usize {
        self.all().flatten().map(Vec::len).sum()
    }

    fn append(&mut self, other: Self) {
        let others = other.gone.into_iter().chain(other.new);
        let own = self.gone.iter_mut().chain(&mut self.new);
        for (own, mut more) in own.zip(others) {
            own.append(&mut more);
        }
    }

    fn remove(&mut self, map: &Map, key: &[u8]) {
        let element = nested(ITEM, &nested(1, &nested(VALUE, key)));
        self.gone[map.id as usize - 1].push(element);
    }

    fn add(&mut self, map: &Map, key: &[u8], data: &[u8]) {
        let mut body = nested(1, &nested(VALUE, key));
        push(&mut body, 2, data);
        self.new[map.id as usize - 1].push(nested(ITEM, &body));
    }

    fn front(
        &mut self,
        service_map: &ServiceMap,
        front: ServiceKey,
        before: Option<&Slots>,
        now: &Slots,
    ) {
        let (_, backends) = now;
        let new_count = backends.len();
        let old_count = before.map_or(0, |(_, backends)| backends.len());
        if old_count != new_count {
            if before.is_some() {
                self.remove(&FRONTS, &key(front));
            }
            self.add(&FRONTS, &key(front), &goto(&slot_chain(new_count)));
        }

        for slot in 0..old_count.max(new_count) {
            let old = before.and_then(|before| backend_at(before, slot));
            let new = backend_at(now, slot);
            if old == new {
                continue;
            }

            let key = slot_key(front, slot);
            if old.is_some() {
                self.remove(&SLOTS, &key);
            }
            if let Some((backend, port)) = new {
                // All but the first word of the IPv6 address, which ends with the IPv4 address.
                let mut data = service_map.plan.v6(backend).octets()[4..].to_vec();
                data.extend(port.to_be_bytes());
                data.extend([0; 2]);
                self.add(&SLOTS, &key, &nested(VALUE, &data));
            }
        }
    }

    pub(super) fn put(&self, batch: &mut Batch) {
        // Removals come first, because an element may return with another value.
        for (map, gone) in MAPS.iter().zip(&self.gone) {
            elements(batch, NFT_MSG_DELSETELEM, 0, map, gone);
        }
        for (map, new) in MAPS.iter().zip(&self.new) {
            elements(batch, NFT_MSG_NEWSETELEM, CREATE, map, new);
        }
    }
}

fn elements(batch: &mut Batch, message: u16, flags: u16, map: &Map, all: &[Vec<u8>]) {
    let longest = all.iter().map(Vec::len).max().unwrap_or(1);
    for some in all.chunks(MAX_ATTRIBUTE / longest) {
        batch.add(kind(message), flags, |body| {
            push(body, 1, &terminated(TABLE));
            push(body, 2, &terminated(map.name));
            push(body, 4, &map.id.to_be_bytes());
            push(body, 3, &some.concat());
        });
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use weft_model::objects::PublishedAt;
    use weft_model::{AddressPlan, ClusterId, Proto};

    use super::*;

    fn service_map(services: u8, backend: u8) -> ServiceMap {
        let front = |n| ServiceKey {
            vip: [10, 47, 0, n].into(),
            proto: Proto::Tcp,
            port: 80,
        };
        let published = |n: u8| PublishedAt {
            ip: [192, 0, 2, 1].into(),
            proto: Proto::Tcp,
            port: n.into(),
        };
        let slots: Vec<Ipv4Addr> = vec![[10, 32, 0, backend].into(); 31];
        ServiceMap {
            plan: AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([7; 16])).unwrap(),
            ipv6: true,
            hash: weft_lb::CONNECTION_HASH,
            asks_vip: 1,
            asks_host: 2,
            fronts: (1..=services)
                .map(|n| (front(n), (80, slots.clone().into())))
                .collect(),
            published: (1..=services).map(|n| (published(n), front(n))).collect(),
        }
    }

    #[test]
    fn a_large_change_is_split_between_services() {
        let (none, old, new) = (service_map(0, 1), service_map(100, 1), service_map(100, 2));
        for (old, new) in [(&none, &old), (&old, &new), (&new, &none)] {
            let change = || Change::between(old, new);
            let (all, count) = (change().bytes(), change().len());
            assert_eq!(change().in_parts(all).len(), 1);
            let parts = change().in_parts(all / 10);
            assert!((10..=12).contains(&parts.len()), "{}", parts.len());
            assert!(parts.iter().all(|part| part.bytes() <= all / 10));
            let counts = parts
                .iter()
                .map(|part| part.all().map(Vec::len).sum::<usize>());
            assert_eq!(counts.sum::<usize>(), count);
            // A slot whose backend changes never disappears.
            for part in parts.iter().filter(|_| count == 2 * 31 * 100) {
                assert_eq!(part.gone[1].len(), part.new[1].len());
            }
            // The limit may be smaller than one service. Each service then has its own part.
            assert_eq!(change().in_parts(0).len(), 100);
        }
        assert_eq!(Change::between(&new, &new).in_parts(0).len(), 1);
    }
}
