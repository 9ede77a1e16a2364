//! State that all queries of a server share, and lookups at the host's resolvers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::cache::{Cache, Found};
use crate::counters::{Counters, count};
use crate::fair_queue::FairQueue;
use crate::forward;
use crate::limits::{Limits, Rate};
use crate::names::Names;
use crate::prepared::{QueryKey, Replies, Sources};
use crate::rebinding::{Client, pass_on};
use crate::reply;
use crate::upstreams::Upstreams;
use crate::zone::{self, ClientKind};

/// Time after which an expired answer is better than waiting longer (RFC 8767 §5).
const STALE_AFTER: Duration = Duration::from_millis(1800);

/// Result of a lookup in the prepared replies.
pub(crate) enum Prepared {
    Hit(Vec<u8>),
    Miss(Miss),
    /// The datagram is too short or too long for a plain query.
    Uncacheable,
}

/// A query without a prepared reply.
pub(crate) struct Miss {
    key: QueryKey,
    /// INVARIANT: read before the reply is computed. If the zone changes in between, the reply is
    /// stored under the old zone and never used. A later read would make an old reply look new.
    sources: Sources,
}

pub(crate) struct Resolver {
    pub(crate) names: Names,
    upstreams: Upstreams,
    rate: Mutex<Rate>,
    queue: Arc<FairQueue>,
    cache: Arc<Cache>,
    replies: Replies,
    started: Instant,
    pub(crate) counters: Arc<Counters>,
}

impl Resolver {
    pub(crate) fn new(
        names: Names,
        upstreams: Upstreams,
        limits: Limits,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            names,
            upstreams,
            rate: Mutex::new(Rate::new(limits.per_client_rate)),
            queue: FairQueue::new(limits.in_flight, limits.waiting),
            cache: Arc::default(),
            replies: Replies::default(),
            started: Instant::now(),
            counters,
        }
    }

    /// Takes a token of the client's rate limit. Queries beyond the limit are dropped without being
    /// parsed.
    pub(crate) fn admits(&self, from: SocketAddr) -> bool {
        let mut rate = self.rate.lock();
        let admits = rate.allow(from.ip(), self.started.elapsed());
        if !admits {
            self.counters.count_dropped(from.ip(), 1);
        }
        admits
    }

    /// Looks for the stored reply to an identical query.
    pub(crate) fn prepared(&self, datagram: &[u8], from: SocketAddr) -> Prepared {
        let Some(key) = QueryKey::read(datagram, from) else {
            return Prepared::Uncacheable;
        };
        let id = [datagram[0], datagram[1]];
        let sources = self.sources();
        let Some(hit) = self.replies.find(&key, id, &sources) else {
            return Prepared::Miss(Miss { key, sources });
        };

        count(&self.counters.queries);
        if hit.from_cluster {
            count(&self.counters.from_cluster);
        } else {
            count(&self.counters.from_cache);
        }
        Prepared::Hit(hit.reply)
    }

    /// Stores a reply for identical queries.
    pub(crate) fn prepare(&self, miss: Miss, from_cluster: bool, reply: &[u8]) {
        self.replies
            .store(miss.key, reply, from_cluster, miss.sources);
    }

    fn sources(&self) -> Sources {
        Sources {
            zone: self.names.zone(),
            servers: self.upstreams.servers(),
        }
    }

    fn cached(&self, request: &Message) -> Option<Found> {
        let servers = self.upstreams.servers();
        self.cache.find(&servers, request, self.started.elapsed())
    }

    /// Removes records this client must not get.
    fn for_client(&self, request: &Message, answer: &Message, from: &zone::Client) -> Message {
        let zone = self.names.zone();
        let client = match from.client_kind {
            ClientKind::Host => Client::Host,
            ClientKind::Container(_) | ClientKind::Project(..) | ClientKind::Pod(_) => {
                Client::Container
            }
        };

        let (reply, dropped) = pass_on(request, answer, zone.claimed(), client);
        self.counters.rebinding_dropped.fetch_add(dropped, Relaxed);
        reply
    }

    /// Answers from the cache, or asks the host's resolvers.
    pub(crate) async fn resolve(
        &self,
        request: &Message,
        from: &zone::Client,
        source: IpAddr,
    ) -> Message {
        if let Some(Found::Fresh(answer)) = self.cached(request) {
            count(&self.counters.from_cache);
            return self.for_client(request, &answer, from);
        }

        // Redirected queries of different containers can have the same source address.
        let ip = from.addresses.first().map_or(source, |ip| (*ip).into());
        let Some(turn) = self.queue.take(ip).await else {
            count(&self.counters.busy);
            self.counters.note_excess(ip, 1);
            return reply::bare(request, ResponseCode::ServFail);
        };

        // Another client may have asked the same question in the meantime.
        let (stale, max_wait) = match self.cached(request) {
            Some(Found::Fresh(answer)) => {
                count(&self.counters.from_cache);
                return self.for_client(request, &answer, from);
            }
            Some(Found::Stale(answer)) => (Some(answer), STALE_AFTER),
            Some(Found::Former(answer)) => (Some(answer), Duration::MAX),
            None => (None, Duration::MAX),
        };

        let servers = self.upstreams.servers();
        let order = servers.in_order(self.names.zone().claimed());
        if order.is_empty() {
            return self.without_resolver(request, None, stale, from);
        }

        // Runs as a task of its own, so that the answer is cached even if this client has gone.
        let cache = self.cache.clone();
        let started = self.started;
        let query = request.clone();
        let forwarding = tokio::spawn(async move {
            let answer = forward::ask(&servers, &order, forward::question(&query)).await;
            if let Some(answer) = &answer {
                cache.store(&servers, &query, answer, started.elapsed());
            }
            drop(turn);
            answer
        });

        let answer = timeout(max_wait, forwarding).await;
        match answer.ok().and_then(Result::ok).flatten() {
            Some(answer) if !forward::is_server_failure(&answer) => {
                count(&self.counters.forwarded);
                self.for_client(request, &answer, from)
            }
            failure => self.without_resolver(request, failure, stale, from),
        }
    }

    /// Returns the reply when no resolver can answer: an expired answer from the cache (RFC 8767
    /// §4), else the error of a resolver.
    fn without_resolver(
        &self,
        request: &Message,
        failure: Option<Message>,
        stale: Option<Message>,
        from: &zone::Client,
    ) -> Message {
        let (answer, counter) = match (stale, failure) {
            (Some(stale), _) => (stale, &self.counters.from_cache),
            (None, Some(failure)) => (failure, &self.counters.forwarded),
            (None, None) => {
                count(&self.counters.upstream_failed);
                return reply::bare(request, ResponseCode::ServFail);
            }
        };

        count(counter);
        self.for_client(request, &answer, from)
    }
}

#[cfg(test)]
mod tests {
    use weft_model::view::View;
    use weft_model::{AddressPlan, ClusterId, NodeId};

    use super::*;
    use crate::{ResolvConf, no_filter};

    const MESSAGE: [u8; reply::HEADER] = [0; reply::HEADER];

    fn new_view() -> Arc<View> {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        Arc::new(View::empty(NodeId([1; 32]), cluster, plan))
    }

    #[test]
    fn reply_from_an_old_zone_is_not_reused_in_the_new_one() {
        let view = Arc::new(Mutex::new(new_view()));
        let source = view.clone();
        let names = Names::new(Arc::new(move || source.lock().clone()), true, no_filter());
        let upstreams = Upstreams::new(ResolvConf::of(Vec::new()));
        let resolver = Resolver::new(names, upstreams, Limits::default(), Arc::default());
        let client = SocketAddr::from(([10, 32, 0, 2], 1024));
        let Prepared::Miss(miss) = resolver.prepared(&MESSAGE, client) else {
            panic!("nothing is stored yet");
        };

        let changed = new_view();
        *view.lock() = changed.clone();
        while !resolver.names.zone().is_of(&changed) {
            std::thread::yield_now();
        }
        resolver.prepare(miss, true, &MESSAGE);

        let found = resolver.prepared(&MESSAGE, client);
        assert!(matches!(found, Prepared::Miss(_)));
    }
}
