//! Lookups in the cluster's names, with an index of the latest view that all queries share.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query};
use parking_lot::Mutex;
use weft_model::view::View;

use crate::openings::{self, Answerer, Lookup, Opener};
use crate::pairs::Pairs;
use crate::reply;
use crate::zone::{Answer, Client, Data, Kind, Zone};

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
    pairs: Pairs,
}

struct Indexed {
    zone: Arc<Zone>,
    built_at: Instant,
    build_time: Duration,
}

/// An answer and its client, with the zone in which both were found.
pub(crate) struct ZoneAnswer {
    pub(crate) answer: Answer,
    pub(crate) client: Client,
    pub(crate) zone: Arc<Zone>,
}

impl ZoneAnswer {
    /// Returns the records if they are several IPv4 addresses.
    fn replicas(&self) -> Option<&[Data]> {
        match &self.answer {
            Answer::Found(all) if matches!(all[..], [Data::A(_), .., Data::A(_)]) => Some(all),
            _ => None,
        }
    }

    /// Whether the client will choose among replicas. It is not one of them: these look for each
    /// other.
    pub(crate) fn offers_choice(&self) -> bool {
        let mut own = self.client.addresses.iter();
        self.replicas()
            .is_some_and(|all| !own.any(|ip| all.contains(&Data::A(*ip))))
    }
}

impl Names {
    /// Without `ipv6`, overlay addresses get no AAAA records.
    pub(crate) fn new(view: ViewSource, ipv6: bool, opener: Opener) -> Self {
        Self {
            view,
            ipv6,
            opener,
            indexed: Mutex::new(None),
            pairs: Pairs::default(),
            shuffle: AtomicU64::new(RandomState::new().build_hasher().finish()),
        }
    }

    pub(crate) fn look_up(
        &self,
        query: &Query,
        from: SocketAddr,
        identify: impl Fn(&Zone) -> Client,
    ) -> ZoneAnswer {
        let kind = match reply::kind(query) {
            Kind::Aaaa if self.pairs.complete(from, query.name()) => Kind::AaaaAfterA,
            kind => kind,
        };
        let found = self.find(query, kind, identify);
        if found.replicas().is_some() {
            self.pairs.begin(from, query.name());
        }
        found
    }

    fn find(&self, query: &Query, kind: Kind, identify: impl Fn(&Zone) -> Client) -> ZoneAnswer {
        let labels: Vec<&[u8]> = query.name().iter().collect();
        let seed = self.shuffle.fetch_add(1, Relaxed);
        let answer_of = |zone: Arc<Zone>| {
            let client = identify(&zone);
            let answer = zone.answer(&client.client_kind, &labels, kind, seed);
            ZoneAnswer {
                answer,
                client,
                zone,
            }
        };

        let found = answer_of(self.zone());
        if matches!(found.answer, Answer::Found(_)) {
            return found;
        }

        // The name, the client or its rule may be new: programs look up names right after their
        // start.
        let max_lag = if found.zone.has_policy() { 0 } else { 1 };
        let newer = self.indexed(max_lag);
        if Arc::ptr_eq(&found.zone, &newer) {
            found
        } else {
            answer_of(newer)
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
        if matches!(reply::kind(query), Kind::A | Kind::Aaaa)
            && let Some(name) = openings::name_of(query.name())
            && let Some(&client) = client.addresses.first()
        {
            (self.opener)(Lookup::Refused { client, name }).await;
        }
    }

    /// Returns the index of the current view, or a slightly older one.
    pub(crate) fn zone(&self) -> Arc<Zone> {
        self.indexed(MAX_LAG)
    }

    /// Rebuilds an outdated index if it is older than `max_lag` times its build time.
    fn indexed(&self, max_lag: u32) -> Arc<Zone> {
        let view = (self.view)();
        let mut indexed = self.indexed.lock();
        if let Some(stored) = &*indexed
            && (stored.zone.is_of(&view) || stored.built_at.elapsed() < stored.build_time * max_lag)
        {
            return stored.zone.clone();
        }

        let start = Instant::now();
        let zone = Arc::new(Zone::new(view, self.ipv6));
        *indexed = Some(Indexed {
            zone: zone.clone(),
            built_at: Instant::now(),
            build_time: start.elapsed(),
        });
        zone
    }
}
