//! Blocks of addresses for networks: which ones are available, their owners, and how one node gets
//! a complete block.
//!
//! A node can create a network only from a block that it owns completely and that is unused. So two
//! nodes that are separated can't create overlapping networks.

use std::collections::BTreeSet;

use ipnet::Ipv4Net;

use super::{Allocator, NoDonation, addresses};
use weft_model::NodeId;
use weft_model::claims::from_the_start;
use weft_model::in_use::overlap;
use weft_model::objects::Grant;

/// A block that can become a network once one node owns all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub net: Ipv4Net,
    /// Owners of its parts.
    pub owners: BTreeSet<NodeId>,
}

/// Why a block can't become a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockError {
    /// The block is too large, too small, or outside of the range.
    #[error("{0} can't be a network of this cluster")]
    NotOne(Ipv4Net),
    /// The block overlaps another network or the virtual IPs.
    #[error("{0} overlaps {1}")]
    Overlaps(Ipv4Net, Ipv4Net),
    /// The block contains an address that is in use, or was until a moment ago.
    #[error("an address in {0} is in use, or was a moment ago")]
    InUse(Ipv4Net),
    /// This node owns no part of the block.
    #[error("it no longer owns any part of {0}")]
    NotOurs(Ipv4Net),
}

impl Allocator {
    /// Checks whether `net` can become a network. Its owner does not matter.
    pub fn check_block(&self, net: &Ipv4Net) -> Result<(), BlockError> {
        if !self.plan.is_network(net) {
            return match from_the_start(&self.plan)
                .into_iter()
                .find(|n| overlap(n, net))
            {
                Some(other) => Err(BlockError::Overlaps(*net, other)),
                None => Err(BlockError::NotOne(*net)),
            };
        }
        if let Some(other) = self.networks.iter().find(|n| overlap(n, net)) {
            return Err(BlockError::Overlaps(*net, *other));
        }

        let is_held_here = self.reserved.range(addresses(net)).next().is_some()
            || self.resting.range(addresses(net)).next().is_some();
        if is_held_here || self.used(net) > 0 {
            return Err(BlockError::InUse(*net));
        }
        Ok(())
    }

    pub fn block(&self, net: &Ipv4Net) -> Block {
        let owners = self.ring.owners().into_iter();
        Block {
            net: *net,
            owners: owners
                .filter(|owner| !self.ring.parts_in(owner, net).is_empty())
                .collect(),
        }
    }

    /// Blocks of one size that can become networks. This node's own ones come first, then those of
    /// one other node, then those of several.
    pub fn blocks(&self, prefix_len: u8) -> Vec<Block> {
        let Ok(nets) = self.plan.range.subnets(prefix_len) else {
            return Vec::new();
        };

        let mut blocks: Vec<Block> = nets
            .filter(|net| self.check_block(net).is_ok())
            .map(|net| self.block(&net))
            .collect();
        blocks.sort_by_key(|block| (self.other_owner_count(block), block.net));
        blocks
    }

    /// Whether this node owns all of `net`, and nothing in it is in use.
    pub fn is_own_block(&self, net: &Ipv4Net) -> bool {
        self.check_block(net).is_ok()
            && self.ring.parts_in(&self.me, net) == [addresses(net).into_inner()]
    }

    /// Marks a block as a network before its record is in the catalog.
    pub fn hold_block(&mut self, net: Ipv4Net) {
        self.networks.push(net);
    }

    /// Reverts [`Self::hold_block`], because the record could not be written.
    pub fn drop_block(&mut self, net: &Ipv4Net) {
        self.networks.retain(|reserved| reserved != net);
    }

    /// Grants all of this node's parts of a block to a node that creates a network from it.
    pub fn donate_block(&mut self, net: &Ipv4Net, to: NodeId) -> Result<Vec<Grant>, NoDonation> {
        self.check_block(net)?;
        let parts = self.ring.parts_in(&self.me, net);
        if parts.is_empty() {
            return Err(BlockError::NotOurs(*net).into());
        }

        if parts
            .iter()
            .any(|&(start, last)| self.is_locked(start, last))
        {
            // Ask for the whole block. Otherwise addresses unlocked for one part would be locked
            // again for the next.
            let (start, last) = addresses(net).into_inner();
            return Err(NoDonation::Guarded(start, last));
        }

        let mut grants = Vec::new();
        for (start, last) in parts {
            grants.push(self.give(start, last, to));
        }
        Ok(grants)
    }

    fn other_owner_count(&self, block: &Block) -> usize {
        block.owners.iter().filter(|id| **id != self.me).count()
    }
}
