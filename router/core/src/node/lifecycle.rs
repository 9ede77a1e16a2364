//! How far the current start of the node has come. A node may write records and allocate addresses
//! only once it knows all records that it wrote in earlier starts, and owns a part of the address
//! range.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::Cluster;
use super::io::{Output, Reply};
use weft_model::objects::{Endpoint, Kind, endpoint_key};
use weft_model::{EndpointId, Generation, Now};

/// Time that the addresses granted with the welcome take to arrive as records.
const GRANT_DELAY: Duration = Duration::from_millis(500);
/// How long a new node requests others for a part of the default network.
const SPACE_TIMEOUT: Duration = Duration::from_secs(8);
/// How far ahead of this node's generation another one is believed to be. Generations count seconds
/// since 1970, or starts. The limit keeps a lying peer from exhausting the numbers.
const MAX_LEAP: u64 = 1 << 32;

/// State of the current start. See the module's documentation.
#[derive(Debug)]
pub(super) struct Life {
    generation: Generation,
    /// A peer has a session with this start, so it takes this start for the latest.
    is_known: bool,
    /// Latest generation in this node's own log, which the node is about to exceed.
    overtaking: Option<Generation>,
    /// Containers from a former cluster that had only this host. They have no addresses here yet.
    brought_along: Vec<Endpoint>,
    /// The node may write records and allocate addresses.
    ready: bool,
    /// Endpoints released before the node was ready. They are hidden now, and their records are
    /// removed later.
    released: BTreeSet<EndpointId>,
    /// [`Output::Ready`] was sent.
    announced: bool,
    leaving: bool,
}

impl Life {
    pub(super) fn new(generation: Generation) -> Self {
        Self {
            generation,
            is_known: false,
            overtaking: None,
            brought_along: Vec::new(),
            ready: false,
            released: BTreeSet::new(),
            announced: false,
            leaving: false,
        }
    }

    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    /// Whether the node may write records and allocate addresses.
    pub(super) fn is_ready(&self) -> bool {
        self.ready
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving
    }

    pub(super) fn leave(&mut self) {
        self.leaving = true;
    }

    pub(super) fn on_session(&mut self) {
        self.is_known = true;
    }

    /// Whether the endpoint was released before its record could be removed.
    pub(super) fn is_released(&self, endpoint: &EndpointId) -> bool {
        self.released.contains(endpoint)
    }

    pub(super) fn bring_along(&mut self, endpoints: Vec<Endpoint>) {
        self.brought_along = endpoints;
    }

    pub(super) fn take_brought_along(&mut self) -> Vec<Endpoint> {
        std::mem::take(&mut self.brought_along)
    }

    /// Whether peers know this start and it has written records. Then a later start in their memory
    /// is another process with this node's key.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_known && self.ready
    }

    /// Whether a generation that others attribute to this node can be true.
    pub(super) fn is_believed(&self, seen: Generation) -> bool {
        seen.0.saturating_sub(self.generation.0) <= MAX_LEAP
    }

    /// Notes that the node is about to exceed `last`. Returns false if that was noted before.
    pub(super) fn overtake(&mut self, last: Generation) -> bool {
        self.overtaking.replace(last) != Some(last)
    }

    /// Continues as a later start. Returns false if this one is no earlier.
    pub(super) fn become_later(&mut self, later: Generation) -> bool {
        let is_later = later > self.generation;
        if is_later {
            self.generation = later;
        }
        is_later
    }
}

impl Cluster {
    /// Whether the node may write records by itself: it is ready, a member, and not leaving.
    pub(super) fn may_write(&self) -> bool {
        self.life.ready && !self.life.leaving && self.is_member()
    }

    pub(super) fn become_ready(&mut self, now: Now, out: &mut Vec<Output>) {
        if !self.life.ready {
            if !self.sync.ready(now, &self.meta.roster) || self.overtakes_own_log(now, out) {
                return;
            }
            self.end_pause(now, out);
            self.spare_lost_records(now, out);
            self.life.ready = true;
            self.changes.mark_view();
            for endpoint in std::mem::take(&mut self.life.released) {
                // An error is harmless: nothing is attached there any more.
                let _ = self.release(now, &endpoint, Vec::new(), out);
            }
            let closed = self.catalog.close_own_log();
            self.persist(now, closed, Vec::new(), out);
            // Record this node's voters as soon as it may write.
            self.space.wake(now);
            self.write_node_info(now, out);
            self.write_conflicts(now, out);
        }
        if !self.life.announced {
            if self.awaits_space(now) {
                return;
            }
            self.attach_brought_along(now, out);
            self.life.announced = true;
            self.changes.mark_view();
            self.show_changes(out);
            out.push(Output::Ready);
        }
    }

    /// Hides an endpoint that is gone. Its record is removed once the node is ready.
    pub(super) fn release_early(&mut self, id: u64, gone: EndpointId, out: &mut Vec<Output>) {
        let key = endpoint_key(&gone);
        let is_known = self.catalog.own_object(&self.me.id(), Kind::ENDPOINT, &key);
        if is_known.is_some() && self.life.released.insert(gone) {
            self.changes.mark_view();
            self.show_changes(out);
        }
        out.push(Output::Reply(id, Ok(Reply::Done)));
    }

    /// Whether the node still waits for a part of the default network. The part comes with the
    /// welcome, or other members are asked for one. After [`SPACE_TIMEOUT`] the node starts without
    /// one, so that a full default network keeps no host out.
    fn awaits_space(&mut self, now: Now) -> bool {
        if self.has_default_space() {
            return false;
        }
        let since = self.space.waits_since(now);
        let waited = now.since(since);
        if waited < GRANT_DELAY {
            self.space.wake(since.plus(GRANT_DELAY));
            return true;
        }
        let gives_up = waited >= SPACE_TIMEOUT && !self.space.ring.parts(&self.me.id()).is_empty();
        if !gives_up {
            if waited < SPACE_TIMEOUT {
                self.space.wake(since.plus(SPACE_TIMEOUT));
            }
            self.request_first_space(now);
        }
        !gives_up
    }

    pub(super) fn has_default_space(&self) -> bool {
        let net = self.space.plan.default_network();
        !self.space.ring.parts_in(&self.me.id(), &net).is_empty()
    }
}
