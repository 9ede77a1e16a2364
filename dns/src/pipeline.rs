//! The path of every query, whichever socket it arrived on.
//!
//! ```text
//! query -> the client's networks outside the cluster -> the cluster's names -> policy
//!
//! policy -> refused
//!       |-> the client's own server, unchanged
//!       \-> the host's resolvers -> open the filter
//! ```

use std::future::ready;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use hickory_proto::op::{Header, HeaderCounts, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::Record;
use hickory_proto::serialize::binary::BinEncoder;
use hickory_server::net::NetError;
use hickory_server::net::runtime::{Time, TokioTime};
use hickory_server::net::xfer::Protocol;
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::{MessageResponse, MessageResponseBuilder};

use crate::counters::count;
use crate::names::ZoneAnswer;
use crate::openings::{self, Answerer, name_of};
use crate::reply;
use crate::resolve::Resolver;
use crate::zone::{Access, Answer, Client, Zone};

/// Sockets on which queries arrive. The defaults are for weft's own address, whose clients have no
/// other name server.
pub(crate) trait Origin: Send + Sync + Unpin + 'static {
    fn client(&self, zone: &Zone, from: IpAddr) -> Client;

    /// Returns the reply for a name in the client's networks outside the cluster, which takes
    /// precedence.
    fn private_reply(&self, _query: &Message) -> impl Future<Output = Option<Message>> + Send {
        ready(None)
    }

    /// Keeps the client's C library from sorting the addresses of replicas.
    fn preserve_order(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Whether the client has addressed a server of its own.
    fn has_own_server(&self) -> bool {
        false
    }

    /// Whether queries to that server would leave the cluster although the packet filter refuses
    /// the client's own packets.
    fn bypasses_filter(&self) -> impl Future<Output = bool> + Send {
        ready(true)
    }

    /// Sends the query to that server, and its answers to the client, both unchanged.
    fn relay(&self, _query: &[u8]) -> impl Future<Output = ()> + Send {
        ready(())
    }
}

/// weft's own address, where a client is identified by its source address.
pub(crate) struct Direct;

impl Origin for Direct {
    fn client(&self, zone: &Zone, from: IpAddr) -> Client {
        zone.client_at(from)
    }
}

pub(crate) struct Pipeline<O> {
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) origin: O,
}

/// A serialized reply.
pub(crate) struct Reply {
    pub(crate) bytes: Vec<u8>,
    /// `None` if the query could not be parsed.
    pub(crate) info: Option<ResponseInfo>,
}

impl<O: Origin> Pipeline<O> {
    /// Returns `None` if the query gets no reply, or if the client's own server replies.
    pub(crate) async fn reply(
        &self,
        query: &[u8],
        from: SocketAddr,
        protocol: Protocol,
    ) -> Option<Reply> {
        let Some(request) = reply::read(query, from, protocol) else {
            return self.reply_to_malformed(query, from.ip()).await;
        };

        let writer = Writer::new(&request);
        let written = writer.written.clone();
        self.handle_request::<_, TokioTime>(&request, writer).await;
        Arc::into_inner(written)?.into_inner()
    }

    /// The client's own server may understand more than weft.
    async fn reply_to_malformed(&self, query: &[u8], from: IpAddr) -> Option<Reply> {
        let zone = self.resolver.names.zone();
        let access = zone.access(&self.origin.client(&zone, from), None);
        if self.origin.has_own_server() && !self.is_confined(access).await {
            self.origin.relay(query).await;
            return None;
        }

        count(&self.resolver.counters.rejected);
        let bytes = reply::form_error(query)?;
        Some(Reply { bytes, info: None })
    }

    /// Whether weft must apply the policy to the client's queries, because the packet filter can't.
    async fn is_confined(&self, access: Access) -> bool {
        access.is_closed && self.origin.bypasses_filter().await
    }

    async fn answer(&self, request: &Request) -> Option<Message> {
        if request.metadata.message_type == MessageType::Response {
            return None;
        }

        let resolver = &*self.resolver;
        let query = reply::query_of(request);
        let question = query.queries.first()?;
        if let Some(reply) = self.origin.private_reply(&query).await {
            return Some(reply);
        }

        let identify = |zone: &Zone| self.origin.client(zone, request.src().ip());
        let found = resolver.names.look_up(question, request.src(), identify);
        if found.offers_choice() {
            self.origin.preserve_order().await;
        }
        let ZoneAnswer {
            answer,
            client,
            zone,
        } = found;
        let name = if zone.has_rules_for_names() {
            name_of(question.name())
        } else {
            None
        };
        let access = zone.access(&client, name.as_ref());

        // Container engines have short names of their own.
        let is_foreign = matches!(answer, Answer::Forward | Answer::NoName(None));
        let is_confined = is_foreign && self.is_confined(access).await;
        if is_foreign && self.origin.has_own_server() && !is_confined && !access.is_by_rule {
            self.origin.relay(request.as_slice()).await;
            return None;
        }

        count(&resolver.counters.queries);
        if let Some(code) = reply::objection(&query) {
            return Some(self.reject(&query, code));
        }
        if let Some(reply) = reply::from_zone(&query, answer, zone.revision()) {
            count(&resolver.counters.from_cluster);
            return Some(reply);
        }

        // RFC 1034 §4.3.1: recursion only on request.
        if !query.metadata.recursion_desired {
            return Some(self.reject(&query, ResponseCode::Refused));
        }
        if is_confined && !access.is_allowed {
            let code = self.on_refused(&zone, &client, question).await;
            return Some(self.reject(&query, code));
        }

        let mut reply = resolver.resolve(&query, &client, request.src().ip()).await;
        if name.is_some_and(|name| !zone.rules_for(&name).is_empty()) {
            openings::limit_ttls(&mut reply);
        }
        resolver
            .names
            .report(&zone, &client, &reply, Answerer::Host)
            .await;
        Some(reply)
    }

    fn reject(&self, query: &Message, code: ResponseCode) -> Message {
        count(&self.resolver.counters.rejected);
        reply::bare(query, code)
    }

    /// Returns the code for a name that the policy refuses.
    async fn on_refused(&self, zone: &Zone, client: &Client, question: &Query) -> ResponseCode {
        // After REFUSED, musl would try neither the next search domain nor the name itself.
        if zone.has_search_domain(client, question.name()) {
            return ResponseCode::NXDomain;
        }

        self.resolver.names.report_refused(client, question).await;
        ResponseCode::Refused
    }
}

#[async_trait]
impl<O: Origin> RequestHandler for Pipeline<O> {
    async fn handle_request<R: ResponseHandler, T: Time>(
        &self,
        request: &Request,
        mut handler: R,
    ) -> ResponseInfo {
        let unanswered = ResponseInfo::from(Header {
            metadata: request.metadata,
            counts: HeaderCounts::default(),
        });
        match self.answer(request).await {
            Some(reply) => send(request, reply, &mut handler)
                .await
                .unwrap_or(unanswered),
            None => unanswered,
        }
    }
}

async fn send(
    request: &Request,
    mut reply: Message,
    handler: &mut impl ResponseHandler,
) -> Result<ResponseInfo, NetError> {
    let max_length = usize::from(reply::limit(request));
    if !reply.additionals.is_empty() && reply.to_vec()?.len() > max_length {
        // RFC 2181 §9: leaving out additional records is no truncation.
        reply.additionals.clear();
    }

    let response = MessageResponseBuilder::new(&request.queries, reply.edns.as_ref()).build(
        reply.metadata,
        &reply.answers,
        &reply.authorities,
        [],
        &reply.additionals,
    );
    handler.send_response(response).await
}

/// Serializes a response for the caller, which sends it with others. A truncated response keeps the
/// OPT record and as many answers as fit: resolvers without TCP (old musl) use them.
#[derive(Clone)]
struct Writer {
    /// In bytes.
    limit: u16,
    written: Arc<OnceLock<Reply>>,
}

impl Writer {
    fn new(request: &Request) -> Self {
        Self {
            limit: reply::limit(request),
            written: Arc::default(),
        }
    }
}

#[async_trait]
impl ResponseHandler for Writer {
    async fn send_response<'a>(
        &mut self,
        response: MessageResponse<
            '_,
            'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
        >,
    ) -> Result<ResponseInfo, NetError> {
        let mut bytes = Vec::with_capacity(512);
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(self.limit);
        let info = response.destructive_emit(&mut encoder)?;
        // Removes the beginning of a record that did not fit.
        encoder.trim();

        self.written.get_or_init(|| Reply {
            bytes,
            info: Some(info),
        });
        Ok(info)
    }
}

/// Serializes a reply as the pipeline does.
pub(crate) async fn serialize(request: &Request, reply: Message) -> Option<Vec<u8>> {
    let mut writer = Writer::new(request);
    send(request, reply, &mut writer).await.ok()?;
    Some(Arc::into_inner(writer.written)?.into_inner()?.bytes)
}
