//! Tables of the fast path's programs. Up to [`Known::FEW`] elements are compiled into the program,
//! which is faster; more are stored in a map, which can change while the program runs.

use std::collections::BTreeSet;
use std::io;

use super::contents::Elements;
use crate::filter::fastpath::program::{self, ALLOWED_LEN, BACKEND_LEN, Key, Known, PREFIX_LEN};
use crate::filter::fastpath::{Allowed, Backend};
use crate::linux::system::bpf::{ElementSize, Map, MapKind};

/// Length of a device index, and of an address, in bytes.
pub(super) const WORD: usize = 4;
/// Minimum size of a map. Maps have room for twice as many elements as they start with.
const MIN_ROOM: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) name: &'static str,
    /// [`MapKind::Hash`] for whole keys, [`MapKind::LpmTrie`] for prefixes.
    pub(super) kind: MapKind,
    /// Length of a value in bytes.
    pub(super) value: usize,
}

/// A table, and the map that holds its values. The map must be open while a program that refers to
/// it is loaded.
#[derive(Debug)]
pub(super) struct Table {
    shape: Shape,
    elements: Elements,
    pub(super) known: Known,
    map: Map,
    /// Number of elements that fit into the map.
    room: usize,
}

impl Table {
    pub(super) fn new(shape: Shape, elements: &Elements) -> io::Result<Self> {
        let (known, map, room) = match is_few(elements) {
            true => few(shape, elements)?,
            false => many(shape, elements)?,
        };
        Ok(Self {
            shape,
            elements: elements.clone(),
            known,
            map,
            room,
        })
    }

    /// Updates the elements. Returns true if programs that use the table must be reloaded.
    pub(super) fn update(&mut self, wanted: &Elements) -> io::Result<bool> {
        if self.elements == *wanted {
            return Ok(false);
        }
        if matches!(self.known, Known::Few { .. }) || is_few(wanted) || wanted.len() > self.room {
            *self = Self::new(self.shape, wanted)?;
            return Ok(true);
        }

        for net in self.elements.keys().filter(|net| !wanted.contains_key(net)) {
            self.map.remove(&self.shape.key(*net))?;
        }
        for (net, value) in wanted {
            if self.elements.get(net) != Some(value) {
                self.map.put(&self.shape.key(*net), value)?;
            }
        }
        self.elements.clone_from(wanted);
        Ok(false)
    }
}

impl Shape {
    fn key(self, net: ipnet::Ipv4Net) -> Vec<u8> {
        match self.kind {
            MapKind::LpmTrie => program::prefix(net.prefix_len(), net.network()),
            MapKind::Hash | MapKind::Array => net.addr().octets().to_vec(),
        }
    }
}

/// The kernel refuses a program whose lookups can never succeed, so an empty table uses a map.
fn is_few(elements: &Elements) -> bool {
    (1..=Known::FEW).contains(&elements.len())
}

fn few(shape: Shape, elements: &Elements) -> io::Result<(Known, Map, usize)> {
    let mut elements: Vec<_> = elements.iter().collect();
    // The program takes the first that matches.
    elements.sort_by_key(|(net, _)| std::cmp::Reverse(net.prefix_len()));
    let keys = elements.iter();
    let keys = keys.map(|(net, _)| Key::prefix(net.prefix_len(), net.network()));
    let values: Vec<u8> = elements
        .iter()
        .flat_map(|(_, value)| value.iter().copied())
        .collect();

    let sizes = ElementSize {
        key: WORD,
        value: values.len(),
    };
    let map = Map::new(MapKind::Array, shape.name, sizes, 1)?;
    map.put(&0_u32.to_ne_bytes(), &values)?;
    let known = Known::Few {
        map: map.descriptor(),
        length: shape.value,
        keys: keys.collect(),
    };
    Ok((known, map, 0))
}

fn many(shape: Shape, elements: &Elements) -> io::Result<(Known, Map, usize)> {
    let room = room_for(elements.len());
    let key = match shape.kind {
        MapKind::LpmTrie => PREFIX_LEN,
        MapKind::Hash | MapKind::Array => WORD,
    };
    let sizes = ElementSize {
        key,
        value: shape.value,
    };

    let map = Map::new(shape.kind, shape.name, sizes, room)?;
    for (net, value) in elements {
        map.put(&shape.key(*net), value)?;
    }
    Ok((Known::Map(map.descriptor()), map, room))
}

fn room_for(count: usize) -> usize {
    (2 * count).max(MIN_ROOM)
}

/// Elements of a [`KeySet`].
pub(super) trait SetKey: Copy + Ord {
    const NAME: &'static str;
    /// Length of the key in bytes.
    const LEN: usize;
    fn bytes(self) -> Vec<u8>;
    /// Stands for all ports.
    fn is_any_port(self) -> bool;
}

/// Targets of virtual IPs.
impl SetKey for Backend {
    const NAME: &'static str = "weft_backends";
    const LEN: usize = BACKEND_LEN;

    fn bytes(self) -> Vec<u8> {
        program::backend(self)
    }

    fn is_any_port(self) -> bool {
        self.port == 0
    }
}

/// Connections that policy rules allow.
impl SetKey for Allowed {
    const NAME: &'static str = "weft_allowed";
    const LEN: usize = ALLOWED_LEN;

    fn bytes(self) -> Vec<u8> {
        program::allowed(self)
    }

    fn is_any_port(self) -> bool {
        self.server.port == 0
    }
}

/// A set in a map.
#[derive(Debug)]
pub(super) struct KeySet<K> {
    /// `None` if programs need no lookup.
    known: Option<BTreeSet<K>>,
    map: Option<Map>,
    room: usize,
}

impl<K: SetKey> KeySet<K> {
    pub(super) fn new(wanted: Option<&BTreeSet<K>>) -> io::Result<Self> {
        let room = room_for(wanted.map_or(0, BTreeSet::len));
        let map = match wanted {
            None => None,
            Some(keys) => {
                let sizes = ElementSize {
                    key: K::LEN,
                    value: 1,
                };
                let map = Map::new(MapKind::Hash, K::NAME, sizes, room)?;
                for key in keys {
                    map.put(&key.bytes(), &[1])?;
                }
                Some(map)
            }
        };

        Ok(Self {
            known: wanted.cloned(),
            map,
            room,
        })
    }

    pub(super) fn descriptor(&self) -> Option<i32> {
        self.map.as_ref().map(Map::descriptor)
    }

    /// Whether an element stands for all ports of its address.
    pub(super) fn any_port(&self) -> bool {
        any_port(self.known.as_ref())
    }

    /// Updates the elements. Returns true if programs must be reloaded.
    pub(super) fn update(&mut self, wanted: Option<&BTreeSet<K>>) -> io::Result<bool> {
        if self.known.as_ref() == wanted {
            return Ok(false);
        }

        let is_same_kind = any_port(wanted) == self.any_port();
        if let (Some(map), Some(known), Some(wanted)) = (&self.map, &self.known, wanted)
            && wanted.len() <= self.room
            && is_same_kind
        {
            for key in known.difference(wanted) {
                map.remove(&key.bytes())?;
            }
            for key in wanted.difference(known) {
                map.put(&key.bytes(), &[1])?;
            }
            self.known = Some(wanted.clone());
            return Ok(false);
        }

        *self = Self::new(wanted)?;
        Ok(true)
    }
}

fn any_port<K: SetKey>(keys: Option<&BTreeSet<K>>) -> bool {
    keys.into_iter().flatten().any(|key| key.is_any_port())
}
