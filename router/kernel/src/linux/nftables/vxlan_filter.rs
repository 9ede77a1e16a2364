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

use crate::linux::netlink::nfnetlink::{Batch, TableFamily, open};
use crate::linux::netlink::raw::RawSocket;
use crate::linux::nftables::encode::{
    ACCEPT, AFTER_CONNTRACK, AT_LEAST, Chain, DROP, FORWARD, LOCAL_OUT, META_L4PROTO, META_NFPROTO,
    NETWORK_HEADER, NFPROTO_IPV4, NFPROTO_IPV6, PRE_ROUTING, REG, TRANSPORT_HEADER, chain, compare,
    delete_rules, expression, is_equal, is_meta, jump, meta, new_chain, new_chain_without_hook,
    new_rule, new_table, owned_name, payload, tracked, verdict,
};

/// Runs after the equivalent chain in `inet weft`, which counts the packets that it drops.
const BEFORE_FILTER: i32 = -10 + 1;
const META_SKUID: u32 = 10;
const META_SECPATH: u32 = 25;
/// Chain with one rule per peer. nft(8) could list a set of addresses and MACs, but not load it.
const PEERS: &str = "peers";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Sender {
    uses_esp: bool,
    /// Source address of the outer packets.
    address: IpAddr,
    mac: [u8; 6],
}

impl Sender {
    fn rule(&self) -> Vec<u8> {
        let (nfproto, offset, address) = match self.address {
            IpAddr::V4(address) => (NFPROTO_IPV4, 12, address.octets().to_vec()),
            IpAddr::V6(address) => (NFPROTO_IPV6, 8, address.octets().to_vec()),
        };
        let out_of_esp = self.uses_esp.then(|| is_meta(META_SECPATH, &[1]));

        [
            out_of_esp.unwrap_or_default(),
            is_meta(META_NFPROTO, &[nfproto]),
            payload(NETWORK_HEADER, offset, address.len() as u32, REG),
            is_equal(&address),
            // The MAC follows the UDP and VXLAN headers and the inner destination address.
            payload(TRANSPORT_HEADER, 8 + 8 + 6, 6, REG),
            is_equal(&self.mac),
            verdict(ACCEPT),
        ]
        .concat()
    }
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
        let table = owned_name("vxlan", socket.port()?);

        let mut batch = Batch::new(TableFamily::Inet);
        new_table(&mut batch, &table);
        new_chain_without_hook(&mut batch, &table, PEERS);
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
        delete_rules(&mut batch, &self.table, PEERS, None);
        fill(&mut batch, &self.table, senders);

        self.socket.transact(&batch.finish())?;
        self.senders.clone_from(senders);
        Ok(())
    }
}

fn fill(batch: &mut Batch, table: &str, senders: &Senders) {
    for sender in &senders.0 {
        new_rule(batch, table, PEERS, &sender.rule());
    }
}

const CHAINS: [Chain; 3] = [
    chain("in", "nat", PRE_ROUTING, AFTER_CONNTRACK),
    chain("out", "nat", LOCAL_OUT, AFTER_CONNTRACK),
    chain("through", "filter", FORWARD, BEFORE_FILTER),
];

/// Returns each rule with its chain. The peers' rules don't match a fragment that ends before the
/// inner header, so `in` drops it. The remaining fragments are useless without it.
fn rules() -> [(&'static str, Vec<u8>); 4] {
    [
        ("in", [is_vxlan(), jump(PEERS)].concat()),
        ("in", [is_vxlan(), tracked(), count_and_drop()].concat()),
        // Packets without a socket have no user and don't match.
        (
            "out",
            [
                is_vxlan(),
                meta(META_SKUID),
                compare(AT_LEAST, &[0; 4]),
                count_and_drop(),
            ]
            .concat(),
        ),
        ("through", [is_vxlan(), count_and_drop()].concat()),
    ]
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
