//! Cache of serialized replies. Most queries repeat an earlier one byte for byte, except for the
//! id, and need no parsing.
//!
//! Replies are reused for a second, so that their TTLs stay right, and only while names and
//! resolvers are unchanged.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use hickory_server::server::ResponseInfo;
use parking_lot::Mutex;

use crate::reply::HEADER;
use crate::upstreams::Servers;
use crate::zone::Zone;

const LIFETIME: Duration = Duration::from_secs(1);
/// Maximum number of replies.
const MAX_REPLIES: usize = 8192;
/// Longest query that is looked up, in bytes.
const MAX_QUERY: usize = 512;

/// A query without its id, and the client it came from.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct QueryKey {
    client: IpAddr,
    bytes: Box<[u8]>,
}

/// State that replies depend on.
pub(crate) struct Sources {
    pub(crate) zone: Arc<Zone>,
    pub(crate) servers: Arc<Servers>,
}

pub(crate) struct Hit {
    pub(crate) reply: Vec<u8>,
    pub(crate) from_cluster: bool,
}

struct StoredReply {
    /// Without the id.
    bytes: Box<[u8]>,
    since: Instant,
    /// The reply came from the cluster's names.
    from_cluster: bool,
}

#[derive(Default)]
struct State {
    sources: Option<Sources>,
    replies: HashMap<QueryKey, StoredReply>,
}

#[derive(Default)]
pub(crate) struct Replies(Mutex<State>);

impl Replies {
    /// Returns the reply to this query, with the query's id.
    pub(crate) fn find(&self, key: &QueryKey, id: [u8; 2], sources: &Sources) -> Option<Hit> {
        let state = self.0.lock();
        if !state.is_from(sources) {
            return None;
        }

        let stored = state.replies.get(key)?;
        let is_valid = stored.since.elapsed() < LIFETIME;
        is_valid.then(|| Hit {
            reply: [&id, &stored.bytes[..]].concat(),
            from_cluster: stored.from_cluster,
        })
    }

    /// Stores a reply for the same client's next identical query.
    pub(crate) fn store(&self, key: QueryKey, reply: &[u8], from_cluster: bool, sources: Sources) {
        let mut state = self.0.lock();
        if !state.is_from(&sources) || state.replies.len() >= MAX_REPLIES {
            state.replies.clear();
            state.sources = Some(sources);
        }

        let stored = StoredReply {
            bytes: reply[2..].into(),
            since: Instant::now(),
            from_cluster,
        };
        state.replies.insert(key, stored);
    }
}

impl State {
    fn is_from(&self, sources: &Sources) -> bool {
        self.sources.as_ref().is_some_and(|own| {
            Arc::ptr_eq(&own.zone, &sources.zone) && Arc::ptr_eq(&own.servers, &sources.servers)
        })
    }
}

impl QueryKey {
    /// Returns `None` for datagrams that can't be a plain query.
    pub(crate) fn read(datagram: &[u8], client: SocketAddr) -> Option<Self> {
        let is_plain = (HEADER..=MAX_QUERY).contains(&datagram.len());
        is_plain.then(|| Self {
            client: client.ip(),
            bytes: datagram[2..].into(),
        })
    }
}

/// Whether the next identical query may get the same reply. Answers with several addresses are
/// shuffled each time.
pub(crate) fn is_reusable(reply: &ResponseInfo) -> bool {
    let is_answer = reply.response_code == ResponseCode::NoError;
    is_answer && (!reply.authoritative || reply.counts().answers == 1)
}
