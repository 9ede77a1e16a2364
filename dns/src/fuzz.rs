//! Entry points for the fuzz targets in `tests/fuzz`: the server without sockets.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hickory_server::net::xfer::Protocol;

pub use crate::cluster_space::ClusterSpace;
use crate::limits::Limits;
use crate::names::{Names, ViewSource};
use crate::pipeline::{Direct, Pipeline, serialize};
pub use crate::rebinding::Client;
use crate::resolve::Resolver;
use crate::udp::{Outcome, handle};
use crate::{ResolvConf, Upstreams, forward, rebinding, reply};

/// Server without sockets and without resolvers to forward to.
pub struct Server(Arc<Pipeline<Direct>>);

impl Server {
    pub fn new(view: ViewSource, limits: Limits) -> Self {
        let upstreams = Upstreams::new(ResolvConf::of(Vec::new()));
        let names = Names::new(view, true, crate::no_filter());
        Self(Arc::new(Pipeline {
            resolver: Arc::new(Resolver::new(names, upstreams, limits, Arc::default())),
            origin: Direct,
        }))
    }

    /// Handles a datagram. Returns `None` if it gets no reply.
    pub async fn udp(&self, bytes: &[u8], from: SocketAddr) -> Option<Vec<u8>> {
        match handle(&self.0, bytes, from) {
            Outcome::Done(reply) => reply,
            Outcome::Waiting(reply) => Some(reply.await?.bytes),
        }
    }

    /// Handles a TCP message, without its length field. An unreadable query gets a bare header.
    pub async fn tcp(&self, bytes: &[u8], from: SocketAddr) -> Option<Vec<u8>> {
        Some(self.0.reply(bytes, from, Protocol::Tcp).await?.bytes)
    }
}

/// Forwards a client's query to a resolver played by `answer`, which gets the forwarded query
/// because its reply must repeat the id. Returns the reply to the client.
pub async fn forwarded(
    query: &[u8],
    answer: impl FnOnce(&[u8]) -> Vec<u8>,
    inside: &ClusterSpace,
    client: Client,
) -> Option<Vec<u8>> {
    let request = reply::read(query, (Ipv4Addr::LOCALHOST, 53).into(), Protocol::Udp)?;
    let query = reply::query_of(&request);

    let question = forward::question(&query);
    let answer = forward::matching(&question, &answer(&question.to_vec().ok()?))?;

    let (reply, _) = rebinding::pass_on(&query, &answer, inside, client);
    serialize(&request, reply).await
}
