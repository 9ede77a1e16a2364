//! Reads the backends that the balancer's rules have seen refuse a connection.

use std::io;
use std::net::SocketAddr;

use weft_model::layout::NFT_TABLE;

use crate::error::{Doing, Result};
use crate::linux::netlink::nfnetlink::{self, Batch, TableFamily, kind};
use crate::linux::netlink::raw::{RawSocket, push, terminated};
use crate::linux::netlink::transactions::OwnTransactions;
use crate::linux::tables::nft::Where;
use crate::linux::tables::policy_sets::socket_address;

const NFT_MSG_DELSETELEM: u16 = 14;

/// Reader of sets of `address . port` in one namespace. It keeps its socket, because it is used
/// several times a second.
pub struct RefusalSets {
    socket: RawSocket,
    transactions: OwnTransactions,
}

impl RefusalSets {
    pub fn open(place: Where<'_>) -> Result<Self> {
        let socket = place.run(nfnetlink::open)?;
        Ok(Self {
            socket: socket.doing(|| "open netlink for refused connections".into())?,
            transactions: place.transactions().clone(),
        })
    }

    /// Returns the elements of a set and empties it. A set that does not exist has none.
    pub fn take(&self, set: &str) -> io::Result<Vec<SocketAddr>> {
        let keys = nfnetlink::keys_by(&self.socket, TableFamily::Inet, NFT_TABLE, set)?;
        if keys.is_empty() {
            return Ok(Vec::new());
        }

        // A deletion of single elements would fail as a whole if one of them has expired. A
        // refusal that is lost in between is noted again with the client's next SYN.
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
        Ok(keys.iter().filter_map(|key| socket_address(key)).collect())
    }
}
