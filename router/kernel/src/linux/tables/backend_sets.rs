//! Reads the sets in which the balancer's rules count the connections of backends.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use weft_model::Proto;
use weft_model::layout::NFT_TABLE;

use crate::error::{Doing, Result};
use crate::linux::netlink::nfnetlink::{self, Batch, TableFamily, kind};
use crate::linux::netlink::raw::{RawSocket, ip_address, protocol, push, terminated};
use crate::linux::netlink::transactions::OwnTransactions;
use crate::linux::tables::nft::Where;

const NFT_MSG_DELSETELEM: u16 = 14;

/// Packets by the protocol, address and port of a backend.
pub type PortCounters = BTreeMap<(Proto, SocketAddr), u64>;

/// Reader of these sets in one namespace. It keeps its socket, because it is used
/// several times a second.
pub struct BackendSets {
    socket: RawSocket,
    transactions: OwnTransactions,
}

impl BackendSets {
    pub fn open(place: Where<'_>) -> Result<Self> {
        let socket = place.run(nfnetlink::open)?;
        Ok(Self {
            socket: socket.doing(|| "open netlink for the balancer's sets".into())?,
            transactions: place.transactions().clone(),
        })
    }

    /// Returns the counters of a set of `address . protocol . port`. A missing set has none.
    pub fn counters(&self, set: &str) -> io::Result<PortCounters> {
        let elements = nfnetlink::counted_by(&self.socket, TableFamily::Inet, NFT_TABLE, set)?;
        let counters = elements.iter().filter_map(|(key, counted)| {
            // Each part is padded to four bytes.
            let (ip, transport) = key.split_last_chunk::<8>()?;
            let port = u16::from_be_bytes([transport[4], transport[5]]);
            let backend = SocketAddr::new(ip_address(ip)?, port);
            Some(((protocol(transport)?, backend), counted.packets))
        });
        Ok(counters.collect())
    }

    pub fn clear(&self, set: &str) -> io::Result<()> {
        let mut batch = Batch::new(TableFamily::Inet);
        batch.add(kind(NFT_MSG_DELSETELEM), 0, |body| {
            push(body, 1, &terminated(NFT_TABLE));
            push(body, 2, &terminated(set));
        });
        match self.socket.transact(&batch.finish()) {
            Ok(()) => self.transactions.count(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
