//! The record in which versions up to 0.5.0 reported a closed port. It has no effect, but stored
//! logs can contain it.

use serde::{Deserialize, Serialize};

use crate::{NodeId, Proto};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishConflict {
    pub node: NodeId,
    pub proto: Proto,
    pub port: u16,
    pub owner: String,
}

impl PublishConflict {
    pub(super) fn key(&self) -> Vec<u8> {
        let [high, low] = self.port.to_be_bytes();
        vec![self.proto.number(), high, low]
    }
}
