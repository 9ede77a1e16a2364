//! How far the current start of the node has come. A node may write records and allocate addresses
//! only once it knows all records that it wrote in earlier starts, and owns a part of the address
//! range.

use std::collections::BTreeSet;

use super::io::Output;
use weft_model::objects::Endpoint;
use weft_model::{EndpointId, Generation};

/// How far ahead of this node's generation another one is believed to be. Generations count seconds
/// since 1970, or starts. The limit keeps a lying peer from exhausting the numbers.
const MAX_LEAP: u64 = 1 << 32;

#[derive(Debug)]
pub(super) struct Lifecycle {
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

impl Lifecycle {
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

    /// Permits writes. Returns the endpoints that were released until now.
    pub(super) fn set_ready(&mut self) -> BTreeSet<EndpointId> {
        self.ready = true;
        std::mem::take(&mut self.released)
    }

    pub(super) fn is_announced(&self) -> bool {
        self.announced
    }

    pub(super) fn announce(&mut self, out: &mut Vec<Output>) {
        self.announced = true;
        out.push(Output::Ready);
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

    /// Hides an endpoint until the node may remove its record.
    pub(super) fn hide_released(&mut self, endpoint: EndpointId) {
        self.released.insert(endpoint);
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
