//! Balances connections to services with a table in weft's namespace. Each new connection needs two
//! map look-ups, whatever the number of services. A change only sends the differing elements, in
//! one transaction.
//!
//! nft(8) would need a chain and maps for each service. For 10,000 services that takes minutes to
//! load, because the kernel scans all sets of a table whenever it adds one. nft(8) also can't share
//! a map between IPv4 and IPv6, which halves the elements.
//!
//! | map | key | value |
//! |---|---|---|
//! | `fronts` | virtual IP, protocol, port | verdict: the chain for the service's number of slots |
//! | `slots` | the same and a slot number | address and port of the backend |
//! | `own` | this host's address, protocol, published port | verdict: the chain `own_of_N` |
//! | `own_fronts` | the same | virtual IP, protocol, port |
//!
//! The table has these chains:
//!
//! * `services` (prerouting, dstnat + 10) looks up the chain for a connection. It runs after
//!   `lb_nat`, which handles all other services.
//! * `of_N` hashes a connection to one of N slots, and translates the destination.
//! * `own_of_N` does the same for published ports.

mod change;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use weft_model::Proto;
use weft_model::objects::{PublishedAt, ServiceKey};
use weft_model::service_map::{HeaderField, PacketHash, ServiceMap, Slots};

use self::change::Change;
use crate::error::{Doing, Result};
use crate::linux::netlink::nfnetlink::{self, Batch, TableFamily, kind, open};
use crate::linux::netlink::raw::{CREATE, push, terminated};
use crate::linux::netlink::transactions::ForeignChanges;
use crate::linux::nftables::encode::{
    META_L4PROTO, META_NFPROTO, NETWORK_HEADER, NFPROTO_IPV4, NFPROTO_IPV6, NFT_MSG_NEWSET,
    NFT_MSG_NEWTABLE, PRE_ROUTING, REG, TRANSPORT_HEADER, chain, expression, is_equal, is_marked,
    is_meta, load_to, look_up, meta_to, new_chain, new_chain_without_hook, new_rule, numbers,
    payload, shifted,
};
use crate::linux::tables::map_size::MapSizes;
use crate::linux::tables::nft::Where;
use crate::linux::tables::snapshot::Snapshot;

/// Name of the table, of family `inet`.
const TABLE: &str = "weft_services";
const NFT_MSG_DELTABLE: u16 = 2;
const NFTA_SET_DESC: u16 = 9;
const NFTA_SET_DESC_SIZE: u16 = 1;
const NFTA_HASH_SREG: u16 = 1;
const NFTA_HASH_DREG: u16 = 2;
const NFTA_HASH_LEN: u16 = 3;
const NFTA_HASH_MODULUS: u16 = 4;
const NFTA_HASH_SEED: u16 = 5;
const NFT_SET_MAP: u32 = 8;
const NFT_DATA_VERDICT: u32 = 0xffff_ff00;
/// nft(8)'s type numbers. They only determine how nft shows the elements.
const IPV4: u32 = 7;
const IPV6: u32 = 8;
const PROTOCOL: u32 = 12;
const SERVICE: u32 = 13;
const MARK: u32 = 19;
/// Changes with more elements than this, about ten services, are applied with notifications paused.
const QUIET_CHANGE: usize = 500;
/// Number of bits by which slot numbers are shifted; see [`word`].
const SHIFT: u32 = 1;
/// Runs after `lb_nat`. The exact value does not matter within `dstnat`.
const BEHIND_LB_NAT: i32 = -100 + 10;

/// Returns the number of a 4-byte register. The first four are used for comparisons.
///
/// nft(8) refuses to list a whole ruleset if it can't determine the type of a register: that of a
/// hash result, or all but the first that a map look-up fills. So slot numbers are shifted by one
/// bit, and registers that a map fills are loaded with a constant before. nft can list both.
const fn word(number: u32) -> u32 {
    8 + number
}
/// Input of the hash.
const HASHED: u32 = word(0);
/// Key of `own`: address of the host, protocol, port.
const OWN_KEY: u32 = word(0);
/// The word before [`KEY`], which the result of `own_fronts` also fills.
const BEFORE_KEY: u32 = word(5);
/// Key of `fronts` and `slots`: virtual IP, protocol, port, slot.
const KEY: u32 = word(6);
/// IPv6 address of the backend. Its first word is the same for all backends.
const BACKEND6: u32 = word(10);
const BACKEND4: u32 = word(13);
const BACKEND_PORT: u32 = word(14);

struct Map {
    name: &'static str,
    id: u32,
    key: &'static [u32],
    /// Length of the key in bytes.
    key_length: u32,
    /// Types of the value. Empty for a verdict map.
    data: &'static [u32],
}

impl Map {
    /// Builds the expression that looks up the registers from `key` on, and stores the value from
    /// register `to` on.
    fn look_up(&self, key: u32, to: u32) -> Vec<u8> {
        look_up(self.name, self.id, key, to)
    }
}

const FRONTS: Map = Map {
    name: "fronts",
    id: 1,
    key: &[IPV4, PROTOCOL, SERVICE],
    key_length: 12,
    data: &[],
};
const SLOTS: Map = Map {
    name: "slots",
    id: 2,
    key: &[IPV4, PROTOCOL, SERVICE, MARK],
    key_length: 16,
    data: &[MARK, MARK, IPV4, SERVICE],
};
const OWN: Map = Map {
    name: "own",
    id: 3,
    key: &[IPV6, PROTOCOL, SERVICE],
    key_length: 24,
    data: &[],
};
const OWN_FRONTS: Map = Map {
    name: "own_fronts",
    id: 4,
    key: &[IPV6, PROTOCOL, SERVICE],
    key_length: 24,
    data: &[MARK, IPV4, PROTOCOL, SERVICE],
};
/// All maps, in the order of their IDs.
const MAPS: [Map; 4] = [FRONTS, SLOTS, OWN, OWN_FRONTS];

/// Manages the table.
#[derive(Debug, Default)]
pub struct ServiceTable {
    last: Option<Applied>,
    was_changed: bool,
}

#[derive(Debug)]
struct Applied {
    service_map: Arc<ServiceMap>,
    /// Slot numbers N for which the chains `of_N` exist.
    slot_counts: BTreeSet<usize>,
    rules: Snapshot,
    map_sizes: MapSizes<4>,
    foreign: ForeignChanges,
}

/// Returns the number of elements of each map.
fn counts(service_map: &ServiceMap) -> [usize; 4] {
    let slots = service_map.fronts.values().map(|(_, slots)| slots.len());
    let own = service_map.published.len();
    [service_map.fronts.len(), slots.sum(), own, own]
}

/// Whether both need the same rules, so that only elements differ.
fn have_same_rules(one: &ServiceMap, other: &ServiceMap) -> bool {
    one.plan == other.plan
        && one.ipv6 == other.ipv6
        && one.hash == other.hash
        && one.asks_vip == other.asks_vip
        && one.asks_host == other.asks_host
}

/// Returns netfilter's numbers of the IP versions that services have.
fn families(service_map: &ServiceMap) -> &'static [u8] {
    if service_map.ipv6 {
        &[NFPROTO_IPV4, NFPROTO_IPV6]
    } else {
        &[NFPROTO_IPV4]
    }
}

impl ServiceTable {
    /// Updates the table. Only the differences to the last known state are sent, or the whole table
    /// if another program has changed it. This takes one transaction, or several if the process may
    /// not send that much at once.
    ///
    /// # Errors
    /// The kernel refuses the change. Earlier transactions stay in force, and the next call
    /// replaces the whole table.
    pub fn reconcile(&mut self, place: Where<'_>, service_map: &Arc<ServiceMap>) -> Result<()> {
        // The state is unknown until everything succeeds. After a failure, the next call replaces
        // the whole table.
        let last = self.last.take();
        let was_applied = last.is_some();

        let done = place.run(|| -> io::Result<(Applied, bool)> {
            let foreign = place.transactions().foreign()?;
            let last = match last {
                Some(last) if last.is_intact(foreign)? => Some(last),
                _ => None,
            };
            let was_intact = last.is_some();
            let applied = apply(last, foreign, service_map, place)?;
            Ok((applied, was_intact))
        })?;

        let (applied, was_intact) = done.doing(|| "update the table of services".into())?;
        self.was_changed = was_applied && !was_intact;
        self.last = Some(applied);
        Ok(())
    }

    /// Whether another program had changed the table before the last call of [`Self::reconcile`].
    pub fn was_changed(&self) -> bool {
        self.was_changed
    }
}

impl Applied {
    /// Whether the table is as last applied. The slots are not checked: with 10,000 services there
    /// are 300,000, and the kernel takes seconds to list them.
    fn is_intact(&self, foreign: ForeignChanges) -> io::Result<bool> {
        if foreign == self.foreign {
            return Ok(true);
        }
        // During a change by others, the list may lack elements that exist before and after. So a
        // second attempt decides.
        Ok(self.matches_kernel()? || self.matches_kernel()?)
    }

    fn matches_kernel(&self) -> io::Result<bool> {
        if !self.rules.matches_kernel()? {
            return Ok(false);
        }

        let fronts = self.service_map.fronts.keys().map(|front| key(*front));
        let own = self.service_map.published.keys().map(own_key);
        Ok(has_keys(&FRONTS, &fronts.collect())? && has_keys(&OWN, &own.collect())?)
    }
}

/// Whether the kernel's map has exactly these keys.
fn has_keys(map: &Map, wanted: &BTreeSet<Vec<u8>>) -> io::Result<bool> {
    let found = nfnetlink::keys(TableFamily::Inet, TABLE, map.name)?;
    Ok(found.len() == wanted.len() && found.iter().all(|key| wanted.contains(key)))
}

/// Updates the table in the calling thread's namespace, starting from `last` if that state is known
/// to be intact.
fn apply(
    last: Option<Applied>,
    foreign: ForeignChanges,
    service_map: &Arc<ServiceMap>,
    place: Where<'_>,
) -> io::Result<Applied> {
    let last = match last {
        // Fast path for the periodic call with an unchanged plan.
        Some(last) if Arc::ptr_eq(&last.service_map, service_map) => {
            return Ok(Applied { foreign, ..last });
        }
        other => other.filter(|last| {
            have_same_rules(&last.service_map, service_map)
                && last.map_sizes.fits(counts(service_map))
        }),
    };

    let empty = ServiceMap {
        fronts: BTreeMap::new(),
        published: BTreeMap::new(),
        ..**service_map
    };
    let old = last.as_ref().map_or(&empty, |last| &*last.service_map);
    let change = Change::between(old, service_map);
    if change.is_empty()
        && let Some(last) = last
    {
        return Ok(Applied {
            service_map: service_map.clone(),
            foreign,
            ..last
        });
    }

    let mut batch = Batch::new(TableFamily::Inet);
    let (mut slot_counts, map_sizes) = match &last {
        Some(last) => (last.slot_counts.clone(), last.map_sizes),
        None => {
            let map_sizes = MapSizes::for_elements(counts(service_map));
            new_table(&mut batch, service_map, map_sizes);
            (BTreeSet::new(), map_sizes)
        }
    };
    let mut has_new_chains = false;
    for (_, slots) in service_map.fronts.values() {
        let is_new = slot_counts.insert(slots.len());
        if is_new {
            has_new_chains = true;
            new_slot_chains(&mut batch, service_map, slots.len());
        }
    }

    send(batch, change, place)?;

    let rules = match last {
        Some(last) if !has_new_chains => last.rules,
        _ => Snapshot::take(TableFamily::Inet, TABLE)?,
    };
    Ok(Applied {
        service_map: service_map.clone(),
        slot_counts,
        rules,
        map_sizes,
        foreign,
    })
}

/// Sends `batch` and then the changed elements, in as few transactions as the socket allows.
fn send(mut batch: Batch, change: Change, place: Where<'_>) -> io::Result<()> {
    let paused = match place {
        Where::Netns(netns) if change.len() > QUIET_CHANGE => netns.subscription.pause(),
        _ => None,
    };

    let socket = open()?;
    let max = socket.enlarge_send_buffer(batch.bytes() + change.bytes())?;
    for part in change.in_parts(max.saturating_sub(batch.bytes())) {
        part.put(&mut batch);
        socket.transact(&batch.finish())?;
        place.transactions().count();
        batch = Batch::new(TableFamily::Inet);
    }

    drop(paused);
    Ok(())
}

/// Builds a key of `fronts` as it is laid out in registers: each part begins at a 4-byte word.
fn key(front: ServiceKey) -> Vec<u8> {
    let mut key = front.vip.octets().to_vec();
    key.extend(port_of(front.proto, front.port));
    key
}

fn port_of(proto: Proto, port: u16) -> [u8; 8] {
    let [high, low] = port.to_be_bytes();
    [proto.number(), 0, 0, 0, high, low, 0, 0]
}

fn slot_key(front: ServiceKey, slot: usize) -> Vec<u8> {
    let mut key = key(front);
    key.extend(((slot as u32) << SHIFT).to_ne_bytes());
    key
}

fn own_key(at: &PublishedAt) -> Vec<u8> {
    let ip = match at.ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    let mut key = ip.octets().to_vec();
    key.extend(port_of(at.proto, at.port));
    key
}

/// Returns the name of the chain for a number of slots.
fn slot_chain(slots: usize) -> String {
    format!("of_{slots}")
}

fn own_slot_chain(slots: usize) -> String {
    format!("own_of_{slots}")
}

/// Creates the table, replacing an existing one of the same name.
fn new_table(batch: &mut Batch, service_map: &ServiceMap, map_sizes: MapSizes<4>) {
    for message in [NFT_MSG_NEWTABLE, NFT_MSG_DELTABLE, NFT_MSG_NEWTABLE] {
        batch.add(kind(message), CREATE, |body| {
            push(body, 1, &terminated(TABLE));
        });
    }

    for map in MAPS {
        batch.add(kind(NFT_MSG_NEWSET), CREATE, |body| {
            new_map(body, &map);
            if let Some(max) = map_sizes.size(map.id as usize - 1) {
                push(body, NFTA_SET_DESC, &numbers(&[(NFTA_SET_DESC_SIZE, max)]));
            }
        });
    }

    let base = chain("services", "nat", PRE_ROUTING, BEHIND_LB_NAT);
    new_chain(batch, TABLE, base);
    for family in families(service_map) {
        for rule in entries(service_map, *family) {
            new_rule(batch, TABLE, "services", &rule);
        }
    }
}

/// Returns nft(8)'s number for a concatenation of types.
fn shown_as(types: &[u32]) -> u32 {
    types.iter().fold(0, |all, one| all << 6 | one)
}

fn new_map(body: &mut Vec<u8>, map: &Map) {
    let (data, length) = match map.data {
        [] => (NFT_DATA_VERDICT, 0),
        some => (shown_as(some), 4 * some.len() as u32),
    };

    push(body, 1, &terminated(TABLE));
    push(body, 2, &terminated(map.name));
    let words = [
        (3, NFT_SET_MAP),
        (4, shown_as(map.key)),
        (5, map.key_length),
        (6, data),
        (7, length),
        (10, map.id),
    ];
    // Verdicts have no length.
    let words = words.into_iter().filter(|word| *word != (7, 0));
    body.extend(numbers(&words.collect::<Vec<_>>()));
}

/// Builds the two rules that look up the chain for a connection, for one IP version.
fn entries(service_map: &ServiceMap, family: u8) -> [Vec<u8>; 2] {
    let is_v4 = family == NFPROTO_IPV4;
    let is_family = is_meta(META_NFPROTO, &[family]);

    // All virtual IPv6 addresses share a prefix, and the name server has it, too.
    let vips = if is_v4 {
        Vec::new()
    } else {
        let begin = payload(NETWORK_HEADER, 24, 12, REG);
        [begin, is_equal(&service_map.plan.dns6().octets()[..12])].concat()
    };
    let to_vip = [
        is_marked(service_map.asks_vip),
        is_family.clone(),
        vips,
        payload(NETWORK_HEADER, if is_v4 { 16 } else { 36 }, 4, KEY),
        protocol_and_port(KEY + 1),
        FRONTS.look_up(KEY, 0),
    ];

    let to_host = [
        is_marked(service_map.asks_host),
        is_family,
        own_address(is_v4),
        protocol_and_port(OWN_KEY + 4),
        OWN.look_up(OWN_KEY, 0),
    ];
    [to_vip.concat(), to_host.concat()]
}

/// Loads the protocol into register `to`, and the destination port into the next one.
fn protocol_and_port(to: u32) -> Vec<u8> {
    let port = payload(TRANSPORT_HEADER, 2, 2, to + 1);
    [meta_to(META_L4PROTO, to), port].concat()
}

/// Loads the destination address as an IPv6 address.
fn own_address(is_v4: bool) -> Vec<u8> {
    if is_v4 {
        let mapped = Ipv4Addr::UNSPECIFIED.to_ipv6_mapped().octets();
        let address = payload(NETWORK_HEADER, 16, 4, OWN_KEY + 3);
        [load_to(&mapped[..12], OWN_KEY), address].concat()
    } else {
        payload(NETWORK_HEADER, 24, 16, OWN_KEY)
    }
}

/// Creates the chains for services with this number of slots.
fn new_slot_chains(batch: &mut Batch, service_map: &ServiceMap, slots: usize) {
    for chain in [slot_chain(slots), own_slot_chain(slots)] {
        new_chain_without_hook(batch, TABLE, &chain);
    }

    for family in families(service_map) {
        let is_v4 = *family == NFPROTO_IPV4;
        let vip = payload(NETWORK_HEADER, if is_v4 { 16 } else { 36 }, 4, KEY);
        let front = [vip, protocol_and_port(KEY + 1)].concat();
        let rule = translation(service_map, is_v4, slots, &front);
        new_rule(batch, TABLE, &slot_chain(slots), &rule);

        let own = [
            filled_by_maps(&[KEY, KEY + 1, KEY + 2]),
            own_address(is_v4),
            protocol_and_port(OWN_KEY + 4),
            OWN_FRONTS.look_up(OWN_KEY, BEFORE_KEY),
        ];
        let rule = translation(service_map, is_v4, slots, &own.concat());
        new_rule(batch, TABLE, &own_slot_chain(slots), &rule);
    }
}

fn filled_by_maps(words: &[u32]) -> Vec<u8> {
    words
        .iter()
        .flat_map(|word| load_to(&[0; 4], *word))
        .collect()
}

/// Leaves the number of a slot in the last word of [`KEY`].
fn slot_number(hash: PacketHash, is_v4: bool, slots: usize) -> Vec<u8> {
    let mut expressions = Vec::new();
    let mut words = 0;
    for field in hash.fields {
        let (header, offset, length) = match field {
            HeaderField::SourceAddress if is_v4 => (NETWORK_HEADER, 12, 4),
            HeaderField::SourceAddress => (NETWORK_HEADER, 8, 16),
            HeaderField::SourcePort => (TRANSPORT_HEADER, 0, 2),
        };
        expressions.extend(payload(header, offset, length, HASHED + words));
        // nft(8) pads each part of a concatenation too, so its rules choose the same slot.
        words += length.div_ceil(4);
    }

    let attributes = numbers(&[
        (NFTA_HASH_SREG, HASHED),
        (NFTA_HASH_DREG, KEY + 3),
        (NFTA_HASH_LEN, 4 * words),
        (NFTA_HASH_MODULUS, slots as u32),
        (NFTA_HASH_SEED, hash.seed),
    ]);
    [expressions, expression("hash", &attributes)].concat()
}

/// Builds the rule that chooses a slot and translates the destination. `front` loads the service's
/// key.
fn translation(service_map: &ServiceMap, is_v4: bool, slots: usize, front: &[u8]) -> Vec<u8> {
    let family = if is_v4 { NFPROTO_IPV4 } else { NFPROTO_IPV6 };
    let first = service_map.plan.v6(Ipv4Addr::UNSPECIFIED).octets();
    let address = if is_v4 { BACKEND4 } else { BACKEND6 };
    let dnat = numbers(&[(1, 1), (2, family.into()), (3, address), (5, BACKEND_PORT)]);

    [
        is_meta(META_NFPROTO, &[family]),
        front.to_vec(),
        slot_number(service_map.hash, is_v4, slots),
        shifted(KEY + 3, SHIFT),
        load_to(&first[..4], BACKEND6),
        filled_by_maps(&[BACKEND4, BACKEND_PORT]),
        SLOTS.look_up(KEY, BACKEND6 + 1),
        expression("nat", &dnat),
    ]
    .concat()
}
