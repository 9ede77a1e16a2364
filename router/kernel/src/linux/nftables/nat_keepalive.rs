//! Keeps NAT active while the host's nftables rules are flushed.
//!
//! Connections to published ports, and from containers to the outside, depend on the kernel's
//! address translation. It continues as long as any chain of type `nat` exists. Flushing the host's
//! ruleset deletes the last one. Until weft's table is restored, packets of a client would then
//! reach the host itself, which does not know the connection and resets it.
//!
//! So weft keeps an empty chain of that type in a table that other programs can't flush
//! (`NFT_TABLE_F_OWNER`, since Linux 5.12). It only sees the first packet of each connection.

use std::io;

use crate::linux::netlink::nfnetlink::{Batch, TableFamily, open};
use crate::linux::netlink::raw::RawSocket;
use crate::linux::nftables::encode::{
    AFTER_CONNTRACK, PRE_ROUTING, chain, new_chain, new_rule, new_table, owned_name, tracked,
};

const CHAIN: &str = "keep";

/// The table, which the kernel deletes when this value is dropped.
#[derive(Debug)]
pub(crate) struct NatKeepalive {
    _socket: RawSocket,
}

impl NatKeepalive {
    /// Creates the table in the calling thread's namespace.
    pub(crate) fn create() -> io::Result<Self> {
        let socket = open()?;
        let table = owned_name("nat", socket.port()?);

        let mut batch = Batch::new(TableFamily::Inet);
        new_table(&mut batch, &table);
        new_chain(
            &mut batch,
            &table,
            chain(CHAIN, "nat", PRE_ROUTING, AFTER_CONNTRACK),
        );
        new_rule(&mut batch, &table, CHAIN, &tracked());

        socket.transact(&batch.finish())?;
        Ok(Self { _socket: socket })
    }
}
