//! Cache of answers from the host's resolvers. Answers are kept for as long as their TTL says;
//! expired ones are used only when no resolver answers (RFC 8767).
//!
//! The cache has two generations. When the young one is full it becomes the old one; entries that
//! are used again move to the young one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use parking_lot::Mutex;

use crate::upstreams::Servers;

/// Maximum number of answers per generation.
const MAX_KEPT: usize = 4096;
/// Largest answer that is cached, in bytes.
const MAX_ANSWER: usize = 4096;
/// Maximum time an answer is cached, whatever its TTL.
const MAX_TTL: Duration = Duration::from_secs(86_400);
/// Maximum time a negative answer is cached: new names are soon looked up again by clients that
/// missed them.
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(30);
/// TTL of expired answers (RFC 8767 §4).
const STALE_TTL: u32 = 30;

/// Everything an answer depends on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    query: Query,
    dnssec_ok: bool,
    checking_disabled: bool,
}

impl Key {
    fn of(request: &Message) -> Option<Self> {
        let dnssec_ok = request.edns.as_ref().is_some_and(|e| e.flags().dnssec_ok);
        Some(Self {
            query: request.queries.first()?.clone(),
            dnssec_ok,
            checking_disabled: request.metadata.checking_disabled,
        })
    }
}

#[derive(Debug)]
struct Cached {
    answer: Message,
    /// Resolvers the answer came from. Other resolvers may answer differently.
    servers: Arc<Servers>,
    since: Duration,
    lifetime: Duration,
}

#[derive(Debug)]
pub(crate) enum Found {
    Fresh(Message),
    /// Expired: only for clients that would get no answer otherwise.
    Stale(Message),
    /// From resolvers that the host no longer uses: only if no resolver answers. When the host
    /// loses its uplink, its `resolv.conf` often has no resolver at all.
    Former(Message),
}

#[derive(Debug, Default)]
struct Generations {
    young: HashMap<Key, Arc<Cached>>,
    old: HashMap<Key, Arc<Cached>>,
}

#[derive(Debug, Default)]
pub(crate) struct Cache(Mutex<Generations>);

impl Cache {
    /// Looks up the answer to this question. `servers` are the host's present resolvers. `now`
    /// counts from any fixed moment.
    pub(crate) fn find(
        &self,
        servers: &Arc<Servers>,
        request: &Message,
        now: Duration,
    ) -> Option<Found> {
        let key = Key::of(request)?;
        let cached = self.0.lock().find_and_promote(key)?;

        let age = now.saturating_sub(cached.since);
        let mut answer = cached.answer.clone();
        let is_former = !Arc::ptr_eq(&cached.servers, servers);
        if age < cached.lifetime && !is_former {
            let passed = age.as_secs() as u32;
            set_ttls(&mut answer, |ttl| ttl.saturating_sub(passed));
            return Some(Found::Fresh(answer));
        }
        if age > cached.lifetime + MAX_TTL {
            return None;
        }

        set_ttls(&mut answer, |_| STALE_TTL);
        if !is_former {
            Some(Found::Stale(answer))
        } else if is_negative(&answer) {
            // The present resolvers may know the name.
            None
        } else {
            Some(Found::Former(answer))
        }
    }

    /// Caches an answer, if its TTL allows that.
    pub(crate) fn store(
        &self,
        servers: &Arc<Servers>,
        request: &Message,
        answer: &Message,
        now: Duration,
    ) {
        let Some(key) = Key::of(request) else { return };
        let Some(lifetime) = lifetime(answer) else {
            return;
        };
        if answer.to_vec().map_or(usize::MAX, |bytes| bytes.len()) > MAX_ANSWER {
            return;
        }

        let cached = Arc::new(Cached {
            answer: answer.clone(),
            servers: servers.clone(),
            since: now,
            lifetime,
        });
        let mut generations = self.0.lock();
        generations.old.remove(&key);
        generations.store(key, cached);
    }
}

impl Generations {
    fn find_and_promote(&mut self, key: Key) -> Option<Arc<Cached>> {
        if let Some(cached) = self.young.get(&key) {
            return Some(cached.clone());
        }

        let cached = self.old.remove(&key)?;
        self.store(key, cached.clone());
        Some(cached)
    }

    fn store(&mut self, key: Key, cached: Arc<Cached>) {
        if self.young.len() >= MAX_KEPT {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, cached);
    }
}

/// Returns how long an answer may be cached, or `None` if it has no TTL.
fn lifetime(answer: &Message) -> Option<Duration> {
    if answer.metadata.truncation {
        return None;
    }
    let code = answer.metadata.response_code;
    if !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return None;
    }

    let shortest = answer.answers.iter().map(|record| record.ttl).min();
    let lifetime = if is_negative(answer) {
        // A CNAME before the SOA may expire sooner.
        let ttl = soa_ttl(answer)?.min(shortest.unwrap_or(u32::MAX));
        Duration::from_secs(ttl.into()).min(MAX_NEGATIVE_TTL)
    } else {
        Duration::from_secs(shortest?.into()).min(MAX_TTL)
    };
    (!lifetime.is_zero()).then_some(lifetime)
}

/// Returns the smaller of the SOA record's two TTLs (RFC 2308 §5).
fn soa_ttl(answer: &Message) -> Option<u32> {
    answer
        .authorities
        .iter()
        .find_map(|record| match &record.data {
            RData::SOA(soa) => Some(soa.minimum.min(record.ttl)),
            _ => None,
        })
}

/// Whether the name or the record does not exist, perhaps behind a CNAME.
fn is_negative(answer: &Message) -> bool {
    let wanted = answer
        .queries
        .first()
        .map_or(RecordType::ANY, Query::query_type);
    let mut types = answer.answers.iter().map(Record::record_type);
    let has_wanted = types.any(|found| wanted == RecordType::ANY || wanted == found);
    answer.metadata.response_code == ResponseCode::NXDomain || !has_wanted
}

fn set_ttls(answer: &mut Message, change: impl Fn(u32) -> u32) {
    let sections = [
        &mut answer.answers,
        &mut answer.authorities,
        &mut answer.additionals,
    ];
    for record in sections.into_iter().flatten() {
        // The TTL field of OPT has flags (RFC 6891 §6.1.3).
        if record.record_type() != RecordType::OPT {
            record.ttl = change(record.ttl);
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::OpCode;
    use hickory_proto::rr::Name;
    use hickory_proto::rr::rdata::{A, CNAME, SOA};

    use super::*;
    use crate::{ResolvConf, Upstreams};

    fn servers() -> Arc<Servers> {
        Upstreams::new(ResolvConf::of(Vec::new())).servers()
    }

    fn request(name: &str) -> Message {
        let mut request = Message::query();
        request.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        request
    }

    fn answer(request: &Message, ttl: u32) -> Message {
        let mut answer = Message::response(request.metadata.id, OpCode::Query);
        answer.queries.clone_from(&request.queries);
        let name = request.queries[0].name().clone();
        answer.answers = vec![Record::from_rdata(
            name,
            ttl,
            RData::A(A::new(192, 0, 2, 1)),
        )];
        answer
    }

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn answers_expire_by_their_ttl_and_then_serve_as_a_last_resort() {
        let (cache, of, query) = (Cache::default(), servers(), request("a.example."));
        cache.store(&of, &query, &answer(&query, 60), secs(100));
        let found = cache.find(&of, &request("A.Example."), secs(110));
        assert!(matches!(found, Some(Found::Fresh(m)) if m.answers[0].ttl == 50));
        let found = cache.find(&of, &query, secs(160));
        assert!(matches!(found, Some(Found::Stale(m)) if m.answers[0].ttl == STALE_TTL));
        assert!(cache.find(&of, &query, secs(200_000)).is_none());
        assert!(cache.find(&of, &request("b.example."), secs(100)).is_none());
    }

    #[test]
    fn answers_of_former_resolvers_are_the_last_resort() {
        let (cache, of, query) = (Cache::default(), servers(), request("a.example."));
        cache.store(&of, &query, &answer(&query, 60), secs(100));
        let found = cache.find(&servers(), &query, secs(110));
        assert!(matches!(found, Some(Found::Former(m)) if m.answers[0].ttl == STALE_TTL));
        assert!(matches!(
            cache.find(&of, &query, secs(110)),
            Some(Found::Fresh(_))
        ));
        let mut unknown = answer(&query, 60);
        unknown.metadata.response_code = ResponseCode::NXDomain;
        let name = Name::from_ascii("example.").unwrap();
        let soa = SOA::new(name.clone(), name.clone(), 1, 1, 1, 1, 60);
        unknown.authorities = vec![Record::from_rdata(name, 60, RData::SOA(soa))];
        cache.store(&of, &query, &unknown, secs(100));
        assert!(cache.find(&of, &query, secs(110)).is_some());
        assert!(cache.find(&servers(), &query, secs(110)).is_none());
    }

    #[test]
    fn answers_without_a_ttl_are_not_cached() {
        let query = request("a.example.");
        let mut none = answer(&query, 0);
        assert_eq!(lifetime(&none), None);
        none.answers.clear();
        none.metadata.response_code = ResponseCode::NXDomain;
        assert_eq!(lifetime(&none), None);
        let name = Name::from_ascii("example.").unwrap();
        let soa = SOA::new(name.clone(), name.clone(), 1, 1, 1, 1, 7);
        none.authorities = vec![Record::from_rdata(name, 3600, RData::SOA(soa))];
        assert_eq!(lifetime(&none), Some(secs(7)));
        none.metadata.response_code = ResponseCode::ServFail;
        assert_eq!(lifetime(&none), None);
    }

    #[test]
    fn negative_answers_behind_a_cname_are_cached_briefly() {
        let query = request("a.example.");
        let name = |text: &str| Name::from_ascii(text).unwrap();
        let soa = SOA::new(name("example."), name("example."), 1, 1, 1, 1, 3600);
        let alias = |ttl| {
            let mut alias = answer(&query, ttl);
            alias.answers[0].data = RData::CNAME(CNAME(name("b.example.")));
            alias.authorities = vec![Record::from_rdata(
                name("example."),
                3600,
                RData::SOA(soa.clone()),
            )];
            alias
        };
        for code in [ResponseCode::NoError, ResponseCode::NXDomain] {
            for (ttl, lives) in [(86_400, MAX_NEGATIVE_TTL), (5, secs(5))] {
                let mut alias = alias(ttl);
                alias.metadata.response_code = code;
                assert_eq!(lifetime(&alias), Some(lives), "{code}");
            }
        }
        let mut found = alias(86_400);
        found.answers.extend(answer(&query, 600).answers);
        assert_eq!(
            lifetime(&found),
            Some(secs(600)),
            "the alias leads to a record"
        );
    }

    #[test]
    fn memory_is_bounded_and_what_is_asked_for_stays() {
        let (cache, of) = (Cache::default(), servers());
        let name = |n: usize| request(&format!("n{n}.example."));
        for n in 0..3 * MAX_KEPT {
            cache.store(&of, &name(n), &answer(&name(n), 60), secs(0));
            assert!(cache.find(&of, &name(0), secs(0)).is_some());
        }
        let guard = cache.0.lock();
        assert!(guard.young.len() <= MAX_KEPT && guard.old.len() <= MAX_KEPT);
    }
}
