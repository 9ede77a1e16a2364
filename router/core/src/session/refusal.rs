//! Answers nodes that get no session with the reason: nodes that were removed while they were off,
//! or admitted by a removed node, and nodes in an outdated generation. All others get no answer.

use std::collections::BTreeMap;
use std::time::Duration;

use super::handshake::{Received, Refusal};
use super::{SessionEvent, Sessions};
use weft_model::path::Path;
use weft_model::{NodeId, Now};

/// Shortest time between two refusals to one node.
const GAP: Duration = Duration::from_secs(10);
/// Most nodes that are refused within that time.
const MAX_REFUSED: usize = 64;

/// When each node was last refused.
#[derive(Debug, Default)]
pub(super) struct Refused(BTreeMap<NodeId, Now>);

impl Refused {
    /// Whether this node may be refused again. If so, notes the time.
    fn take_turn(&mut self, now: Now, caller: NodeId) -> bool {
        self.0.retain(|_, refused| now.since(*refused) < GAP);
        let due = self.0.len() < MAX_REFUSED && !self.0.contains_key(&caller);
        if due {
            self.0.insert(caller, now);
        }
        due
    }
}

impl Sessions {
    /// Responds to an initiation with a reason instead of a session. Keeps no state.
    pub(super) fn refuse(
        &mut self,
        now: Now,
        from: Path,
        arrived: Received,
        refusal: Refusal,
        out: &mut Vec<SessionEvent>,
    ) {
        let caller = arrived.payload.node;
        if !self.refused.take_turn(now, caller) {
            return;
        }

        let payload = self.response(Some(refusal));
        // No session has index 0.
        if let Some((datagram, _)) = self.context.answer(arrived, 0, &payload, None) {
            out.push(SessionEvent::send(from, caller, datagram));
        }
    }
}
