//! A second copy of the `vxlan` carrier's filter, in a table that other programs can't flush,
//! change or delete. The kernel binds it to the socket that created it (`NFT_TABLE_F_OWNER`, since
//! Linux 5.12) and deletes it with that socket. So flushing the host's rules opens nothing while
//! the daemon lives. When the daemon dies, the copy in `inet weft` still exists.
//!
//! While the first copy exists, this one costs nothing: the first copy exempts accepted packets
//! from connection tracking, and chains of type `nat` only see the first packet of tracked
//! connections. A dropped packet creates no connection, so the next packet is checked again.
//!
//! The table is created with netlink messages, because nft(8) has its own socket and the table
//! would disappear with it.
//!
//! Its chains, with type, hook and priority:
//!
//! * `in` (nat, prerouting, conntrack + 10) accepts VXLAN from a peer's address and inner MAC, and
//!   drops other VXLAN. Packets of a peer that agreed to ESP must have been encrypted.
//! * `out` (nat, output, conntrack + 10) drops VXLAN from sockets of the host.
//! * `through` (filter, forward, filter - 9) drops VXLAN.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};

use weft_model::carrier::{Seal, VxlanView};
use weft_model::layout::VXLAN_PORT;

use crate::linux::netlink::nfnetlink::{Batch, TableFamily, kind, open};
use crate::linux::netlink::raw::{CREATE, RawSocket, push, terminated};
use crate::linux::nftables::encode::{
    ACCEPT, AFTER_CONNTRACK, Chain, DROP, ITEM, LOCAL_OUT, META_L4PROTO, META_NFPROTO,
    NETWORK_HEADER, NFPROTO_IPV4, NFPROTO_IPV6, NFT_MSG_DELSETELEM, NFT_MSG_NEWSET,
    NFT_MSG_NEWSETELEM, PRE_ROUTING, REG, TRANSPORT_HEADER, VALUE, chain, expression, is_equal,
    is_meta, meta, nested, new_chain, new_rule, new_table, numbers, payload, tracked, verdict,
};

const FORWARD: u32 = 2;
/// Runs after the equivalent chain in `inet weft`, which counts the packets that it drops.
const BEFORE_FILTER: i32 = -10 + 1;
const META_SKUID: u32 = 10;
const META_SECPATH: u32 = 25;
/// The first register of four bytes.
const REG32: u32 = 8;
/// Bytes of a MAC in a key. It is padded with two zero bytes, because registers are filled in
/// words.
const MAC: usize = 8;
/// Maximum number of elements per message: an attribute is limited to 64 KiB.
const ELEMENTS: usize = 1024;

/// IP version of the outer header: its netfilter number, the offset and length of the source
/// address, and nft(8)'s type for such addresses.
#[derive(Clone, Copy)]
struct Version {
    nfproto: u8,
    source: u32,
    length: usize,
    shown_as: u32,
}

const V4: Version = Version {
    nfproto: NFPROTO_IPV4,
    source: 12,
    length: 4,
    shown_as: 7,
};
const V6: Version = Version {
    nfproto: NFPROTO_IPV6,
    source: 8,
    length: 16,
    shown_as: 8,
};
/// nft(8)'s type for MAC addresses.
const ETHER_ADDR: u32 = 9;

impl Version {
    /// Returns the length of a key in bytes: an address and a MAC.
    fn key(self) -> usize {
        self.length + MAC
    }
}

/// A set of peers with the same IP version and encryption. Rules of the same transaction refer to
/// it by its ID.
#[derive(Clone, Copy)]
struct Set {
    name: &'static str,
    id: u32,
    seal: Seal,
    version: Version,
}

const SETS: [Set; 4] = [
    set("peers", 1, Seal::Plain, V4),
    set("sealed", 2, Seal::Esp, V4),
    set("peers6", 3, Seal::Plain, V6),
    set("sealed6", 4, Seal::Esp, V6),
];

const fn set(name: &'static str, id: u32, seal: Seal, version: Version) -> Set {
    Set {
        name,
        id,
        seal,
        version,
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Sender {
    uses_esp: bool,
    /// Source address of the outer packets.
    address: IpAddr,
    mac: [u8; 6],
}

/// Peers that may send VXLAN.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Senders(BTreeSet<Sender>);

impl Senders {
    /// Returns the peers that have agreed to use VXLAN.
    pub(crate) fn of(vxlan: &VxlanView) -> Self {
        let peers = vxlan.peers.iter();
        let senders = peers.map(|peer| Sender {
            uses_esp: peer.seal == Seal::Esp,
            address: peer.addr,
            mac: peer.mac,
        });
        Self(senders.collect())
    }

    /// Returns the keys of one set.
    fn keys(&self, set: Set) -> impl Iterator<Item = Vec<u8>> {
        let is_sealed = set.seal == Seal::Esp;
        let own = self
            .0
            .iter()
            .filter(move |sender| sender.uses_esp == is_sealed);
        own.filter_map(move |Sender { address, mac, .. }| {
            let mut key = match address {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            };
            let is_of_set = key.len() == set.version.length;
            key.extend(mac);
            key.resize(set.version.key(), 0);
            is_of_set.then_some(key)
        })
    }
}

/// The table, which the kernel deletes when this value is dropped.
#[derive(Debug)]
pub(crate) struct VxlanFilter {
    socket: RawSocket,
    table: String,
    senders: Senders,
}

impl VxlanFilter {
    /// Creates the table in the calling thread's namespace.
    pub(crate) fn create(senders: &Senders) -> io::Result<Self> {
        let socket = open()?;
        // Each table has a unique name, because the old and the new daemon may both have one during
        // a handover.
        let table = format!("weft_vxlan_{}", socket.port()?);

        let mut batch = Batch::new(TableFamily::Inet);
        new_table(&mut batch, &table);
        for set in SETS {
            batch.add(kind(NFT_MSG_NEWSET), CREATE, |body| {
                new_set(body, &table, set);
            });
        }
        fill(&mut batch, &table, senders);

        for chain in CHAINS {
            new_chain(&mut batch, &table, chain);
        }
        for (chain, rule) in rules() {
            new_rule(&mut batch, &table, chain, &rule);
        }

        socket.transact(&batch.finish())?;
        Ok(Self {
            socket,
            table,
            senders: senders.clone(),
        })
    }

    /// Returns the socket that owns the table.
    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Replaces the list of accepted peers in one transaction.
    pub(crate) fn set_senders(&mut self, senders: &Senders) -> io::Result<()> {
        if self.senders == *senders {
            return Ok(());
        }

        let mut batch = Batch::new(TableFamily::Inet);
        for set in SETS {
            batch.add(kind(NFT_MSG_DELSETELEM), 0, |body| {
                push(body, 1, &terminated(&self.table));
                push(body, 2, &terminated(set.name));
            });
        }
        fill(&mut batch, &self.table, senders);

        self.socket.transact(&batch.finish())?;
        self.senders.clone_from(senders);
        Ok(())
    }
}

fn new_set(body: &mut Vec<u8>, table: &str, set: Set) {
    push(body, 1, &terminated(table));
    push(body, 2, &terminated(set.name));
    push(body, 3, &0u32.to_be_bytes());
    let shown_as = set.version.shown_as << 6 | ETHER_ADDR;
    push(body, 4, &shown_as.to_be_bytes());
    push(body, 5, &(set.version.key() as u32).to_be_bytes());
    push(body, 10, &set.id.to_be_bytes());
}

fn fill(batch: &mut Batch, table: &str, senders: &Senders) {
    for set in SETS {
        let keys: Vec<Vec<u8>> = senders.keys(set).collect();
        for some in keys.chunks(ELEMENTS) {
            let elements: Vec<u8> = some.iter().flat_map(|key| element(key)).collect();
            batch.add(kind(NFT_MSG_NEWSETELEM), CREATE, |body| {
                push(body, 1, &terminated(table));
                push(body, 2, &terminated(set.name));
                push(body, 4, &set.id.to_be_bytes());
                push(body, 3, &elements);
            });
        }
    }
}

fn element(key: &[u8]) -> Vec<u8> {
    nested(ITEM, &nested(1, &nested(VALUE, key)))
}

const CHAINS: [Chain; 3] = [
    chain("in", "nat", PRE_ROUTING, AFTER_CONNTRACK),
    chain("out", "nat", LOCAL_OUT, AFTER_CONNTRACK),
    chain("through", "filter", FORWARD, BEFORE_FILTER),
];

/// Returns each rule with its chain. The first rules of `in` don't match a fragment that ends
/// before the inner header, so the last one drops it. The remaining fragments are useless without
/// it.
fn rules() -> Vec<(&'static str, Vec<u8>)> {
    let accepting = SETS.map(|set| {
        let out_of_esp = match set.seal {
            Seal::Plain => Vec::new(),
            Seal::Esp => is_meta(META_SECPATH, &[1]),
        };
        let Version {
            nfproto,
            source,
            length,
            ..
        } = set.version;
        let rule = [
            is_vxlan(),
            out_of_esp,
            is_meta(META_NFPROTO, &[nfproto]),
            payload(NETWORK_HEADER, source, length as u32, REG32),
            // The MAC follows the UDP and VXLAN headers and the inner destination address.
            payload(TRANSPORT_HEADER, 8 + 8 + 6, 6, REG32 + length as u32 / 4),
            is_listed(REG32, set),
            verdict(ACCEPT),
        ];
        ("in", rule.concat())
    });

    let others = [
        ("in", [is_vxlan(), tracked(), count_and_drop()].concat()),
        // Packets without a socket have no user and don't match.
        (
            "out",
            [is_vxlan(), meta(META_SKUID), count_and_drop()].concat(),
        ),
        ("through", [is_vxlan(), count_and_drop()].concat()),
    ];
    accepting.into_iter().chain(others).collect()
}

fn is_vxlan() -> Vec<u8> {
    [
        is_meta(META_L4PROTO, &[17]),
        payload(TRANSPORT_HEADER, 2, 2, REG),
        is_equal(&VXLAN_PORT.to_be_bytes()),
    ]
    .concat()
}

fn count_and_drop() -> Vec<u8> {
    [expression("counter", &[]), verdict(DROP)].concat()
}

fn is_listed(register: u32, set: Set) -> Vec<u8> {
    let mut data = nested(1, &terminated(set.name));
    data.extend(numbers(&[(2, register), (4, set.id)]));
    expression("lookup", &data)
}
