//! Spares the first packets of published ports their [loop](crate::filter::first_packet) on a host
//! without rules for incoming traffic.
//!
//! Only a running daemon notices new rules. So the rule that admits all packets is in a table that
//! the kernel deletes with the daemon's socket (`NFT_TABLE_F_OWNER`, since Linux 5.12).

use std::io;

use weft_model::layout::ADMITTED;

use crate::linux::netlink::nfnetlink::{Batch, TableFamily, open};
use crate::linux::netlink::raw::RawSocket;
use crate::linux::nftables::encode::{
    AFTER_CONNTRACK, PRE_ROUTING, REG, chain, expression, load, new_chain, new_rule, new_table,
    numbers, owned_name,
};

const CHAIN: &str = "admit";
const META_PRIORITY: u32 = 2;
const NFTA_META_KEY: u16 = 2;
const NFTA_META_SREG: u16 = 3;

/// The table, which the kernel deletes when this value is dropped.
#[derive(Debug)]
pub(crate) struct Unfiltered {
    _socket: RawSocket,
}

impl Unfiltered {
    /// Creates the table in the calling thread's namespace.
    pub(crate) fn create() -> io::Result<Self> {
        let socket = open()?;
        let table = owned_name("unfiltered", socket.port()?);
        let priority = numbers(&[(NFTA_META_KEY, META_PRIORITY), (NFTA_META_SREG, REG)]);
        let rule = [load(&ADMITTED.to_ne_bytes()), expression("meta", &priority)].concat();

        let mut batch = Batch::new(TableFamily::Inet);
        new_table(&mut batch, &table);
        let first_packets = chain(CHAIN, "nat", PRE_ROUTING, AFTER_CONNTRACK);
        new_chain(&mut batch, &table, first_packets);
        new_rule(&mut batch, &table, CHAIN, &rule);

        socket.transact(&batch.finish())?;
        Ok(Self { _socket: socket })
    }
}
