//! A member's call to a host that is about to join. It opens the member's NAT or firewall for that
//! host, and shows the host where to send its initiation. It proves nothing else, because anybody
//! who has seen it can repeat it.

use serde::{Deserialize, Serialize};

use crate::session::cookie::MacKeys;
use crate::token::Token;
use weft_model::NodeId;
use weft_model::wire::DatagramType;

/// The two indices of a join response. No session has index 0.
const NO_INDICES: [u8; 8] = [0; 8];

/// The MAC of one member's call for one token. With it, the member can call without the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call([u8; 16]);

impl Call {
    pub fn new(token: &Token, member: &NodeId) -> Self {
        Self(MacKeys::new(token.secret()).finish(&mut body(member), None))
    }

    pub fn datagram(&self, member: &NodeId) -> Vec<u8> {
        let no_cookie = [0; 16];
        [&body(member)[..], &self.0, &no_cookie].concat()
    }

    /// Returns the calling member, if a join response without its MACs is a call.
    pub(super) fn caller(body: &[u8]) -> Option<NodeId> {
        let id = body.get(4..)?.strip_prefix(&NO_INDICES)?;
        id.try_into().ok().map(NodeId)
    }
}

fn body(member: &NodeId) -> Vec<u8> {
    [
        &DatagramType::JoinResponse.head()[..],
        &NO_INDICES,
        &member.0,
    ]
    .concat()
}
