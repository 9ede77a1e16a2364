//! Lookups in the cluster's names, with an index of the latest view that all queries share.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query};
use parking_lot::Mutex;
use weft_model::view::View;

use crate::openings::{self, Answerer, Lookup, Opener};
use crate::reply;
use crate::zone::{Answer, Client, Kind, Zone};

/// Returns the current view. It is called for every query, so it must be cheap and must not block.
pub type ViewSource = Arc<dyn Fn() -> Arc<View> + Send + Sync>;

/// The index may be outdated for this many times as long as it takes to build. This bounds the CPU
/// time spent on indexing, however often names change.
const MAX_LAG: u32 = 10;

pub(crate) struct Names {
    view: ViewSource,
    ipv6: bool,
    opener: Opener,
    indexed: Mutex<Option<Indexed>>,
    shuffle: AtomicU64,
}

struct Indexed {
    zone: Arc<Zone>,
    at: Instant,
    took: Duration,
}

impl Names {
    /// Without `ipv6`, overlay addresses get no AAAA records.
    pub(crate) fn new(view: ViewSource, ipv6: bool, opener: Opener) -> Self {
        Self {
            view,
            ipv6,
            opener,
            indexed: Mutex::new(None),
            shuffle: AtomicU64::new(RandomState::new().build_hasher().finish()),
        }
    }

    /// Returns the answer for a client, the client, and the index in which both were found.
    pub(crate) fn look_up(
        &self,
        query: &Query,
        identify: impl Fn(&Zone) -> Client,
    ) -> (Answer, Client, Arc<Zone>) {
        let labels: Vec<&[u8]> = query.name().iter().collect();
        let (kind, seed) = (reply::kind(query), self.shuffle.fetch_add(1, Relaxed));
        let answer_of = |zone: Arc<Zone>| {
            let client = identify(&zone);
            (
                zone.answer(&client.client_kind, &labels, kind, seed),
                client,
                zone,
            )
        };
        let found = answer_of(self.zone());
        if matches!(found.0, Answer::Found(_)) {
            return found;
        }
        // The name, the client or its rule may be new: programs look up names right after their
        // start.
        let newer = self.indexed(u32::from(!found.2.has_policy()));
        match Arc::ptr_eq(&found.2, &newer) {
            true => found,
            false => answer_of(newer),
        }
    }

    /// Reports an answer. If the host's resolvers gave it, clients of a rule for the name can
    /// connect when this returns.
    ///
    /// Networks without a policy count, too: their connections must continue when they get one.
    pub(crate) async fn report(
        &self,
        zone: &Zone,
        client: &Client,
        answer: &Message,
        by: Answerer,
    ) {
        if let Some((name, addresses)) = openings::found(answer) {
            let lookup = Lookup::Answered {
                rules: zone.rules_for(&name),
                client: client.addresses.first().copied(),
                name,
                addresses,
                by,
            };
            (self.opener)(lookup).await;
        }
    }

    /// Reports a query that the policy refuses.
    pub(crate) async fn report_refused(&self, client: &Client, query: &Query) {
        let is_address = matches!(reply::kind(query), Kind::A | Kind::Aaaa);
        let name = openings::name_of(query.name()).filter(|_| is_address);
        if let (Some(name), Some(&client)) = (name, client.addresses.first()) {
            (self.opener)(Lookup::Refused { client, name }).await;
        }
    }

    /// Returns the index of the current view, or a slightly older one.
    pub(crate) fn zone(&self) -> Arc<Zone> {
        self.indexed(MAX_LAG)
    }

    fn indexed(&self, behind: u32) -> Arc<Zone> {
        let view = (self.view)();
        let mut indexed = self.indexed.lock();
        if let Some(stored) = &*indexed
            && (stored.zone.is_of(&view) || stored.at.elapsed() < stored.took * behind)
        {
            return stored.zone.clone();
        }
        let start = Instant::now();
        let zone = Arc::new(Zone::new(view, self.ipv6));
        *indexed = Some(Indexed {
            zone: zone.clone(),
            at: Instant::now(),
            took: start.elapsed(),
        });
        zone
    }
}
