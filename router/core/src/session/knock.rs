//! Searches for peers that have been down for long, with little traffic.
//!
//! A *knock* is the first datagram of a handshake alone, a fifth of the bytes. It proves its
//! sender and can't be replayed. A peer that waits in vain for the key share calls back with a
//! handshake of its own. Some peers don't know the sender yet, so a
//! complete initiation replaces a knock from time to time.

use std::time::Duration;

use super::initiation::{Form, Recipient};
use super::{SessionEvent, Sessions, Trust};
use weft_model::wire::Message;
use weft_model::{NodeId, Now};

/// How long an initiation waits for its key share before it counts as a knock.
const CALL_BACK_AFTER: Duration = Duration::from_millis(400);

/// Intervals for all lost peers together.
struct Intervals {
    knock: Duration,
    complete: Duration,
}

/// Adds about a seventh to the traffic of an idle host.
const CONNECTED: Intervals = Intervals {
    knock: Duration::from_secs(5),
    complete: Duration::from_secs(90),
};
/// A host without sessions spends what gossip would cost.
const ALONE: Intervals = Intervals {
    knock: Duration::from_millis(800),
    complete: Duration::from_secs(8),
};

/// When the last knock and the last complete initiation were sent.
#[derive(Default)]
pub(super) struct Knocks {
    knock: Now,
    complete: Now,
}

impl Knocks {
    fn take_due(&mut self, now: Now, intervals: &Intervals) -> Option<Form> {
        if now.since(self.knock) < intervals.knock {
            return None;
        }
        self.knock = now;

        if now.since(self.complete) < intervals.complete {
            return Some(Form::Knock);
        }
        self.complete = now;
        Some(Form::Complete)
    }
}

impl Sessions {
    /// Sends a message if there is a session with the peer. Otherwise knocks, if that is due.
    pub(crate) fn seek(
        &mut self,
        now: Now,
        peer: &NodeId,
        message: &Message,
        trust: &impl Trust,
        out: &mut Vec<SessionEvent>,
    ) {
        let is_alone = self.links.active().all(|link| link.current.is_none());
        let (Some(link), Some(noise_key)) = (self.links.get(peer), trust.noise_key(peer)) else {
            return;
        };
        if link.current.is_some() {
            return self.send(now, peer, message, trust, out);
        }
        if link.dial.is_some() || !trust.is_member(peer) {
            return;
        }

        let intervals = if is_alone { &ALONE } else { &CONNECTED };
        let Some(form) = self.knocks.take_due(now, intervals) else {
            return;
        };
        let Some(link) = self.links.get_mut(peer) else {
            return;
        };
        link.paths.add_sources(&self.registry.own);
        let mut paths = link.paths.to_try();
        paths.retain(|path| path.direct().is_some());

        // The first path has worked last, and gets half of the knocks.
        let random = &mut self.registry.random;
        let index = random.range(2) * random.range(paths.len() as u64);
        if let Some(path) = paths.get(index as usize) {
            let recipient = Recipient {
                peer: *peer,
                noise_key,
                path: *path,
            };
            self.send_initiation(now, recipient, form, trust, out);
        }
    }

    /// Begins handshakes with the peers that have knocked.
    pub(super) fn call_back(&mut self, now: Now, trust: &impl Trust, out: &mut Vec<SessionEvent>) {
        let mut callers = Vec::new();
        for link in self.links.active_mut() {
            if let Some(knock) = &mut link.incomplete
                && !knock.is_called_back
                && now.since(knock.since) >= CALL_BACK_AFTER
                && link.current.is_none()
                && link.pending.is_empty()
            {
                knock.is_called_back = true;
                callers.push((link.peer, knock.from));
                link.start_dial(now);
            }
        }

        for (peer, path) in callers {
            self.initiate(now, &peer, Some(path), trust, out);
        }
    }
}
