//! A client whose query was redirected, and the relay to the server that it addressed.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Name;
use hickory_server::net::xfer::Protocol;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use weft_model::Proto;

use super::{Container, OtherServers};
use crate::client::UdpClient;
use crate::pipeline::{Origin, serialize};
use crate::reply;
use crate::zone::{Client, Zone};

pub(super) enum Link {
    Udp {
        socket: Arc<UdpSocket>,
        /// False if the container has too many queries at other servers.
        may_wait: bool,
    },
    /// Queries for the connection to the client's own server.
    Tcp(mpsc::Sender<Vec<u8>>),
}

pub(super) struct Redirected<S> {
    pub(super) container: Arc<Container<S>>,
    /// weft's socket that the query was redirected to.
    pub(super) here: SocketAddr,
    pub(super) client: SocketAddr,
    pub(super) link: Link,
}

impl<S: OtherServers> Origin for Redirected<S> {
    fn client(&self, zone: &Zone, _: IpAddr) -> Client {
        let project = self.container.servers.project();
        let endpoints = &self.container.endpoints;
        endpoints.with(|ids| zone.client_with(ids, project))
    }

    async fn private_reply(&self, query: &Message) -> Option<Message> {
        let name = query.queries.first()?.name().to_ascii();
        let servers = &self.container.servers;
        let (full, server) = servers
            .find_in_other_networks(name.trim_end_matches('.'))
            .await?;

        let reply = self.ask_by_full_name(&full, server, query).await;
        Some(reply.unwrap_or_else(|_| reply::bare(query, ResponseCode::ServFail)))
    }

    async fn preserve_order(&self) {
        self.container.servers.preserve_order().await;
    }

    fn has_own_server(&self) -> bool {
        true
    }

    async fn bypasses_filter(&self) -> bool {
        match self.server() {
            Ok(server) => self.container.servers.bypasses_filter(server).await,
            Err(_) => true,
        }
    }

    async fn relay(&self, query: &[u8]) {
        match &self.link {
            Link::Udp {
                may_wait: false, ..
            } => {}
            Link::Udp { socket, .. } => {
                if let Some(answer) = self.relay_datagram(query).await {
                    // A lost answer is like any lost datagram: the client retries.
                    let _ = socket.send_to(&answer, self.client).await;
                }
            }
            // Fails only if the connection has ended.
            Link::Tcp(queries) => drop(queries.send(query.to_vec()).await),
        }
    }
}

impl<S: OtherServers> Redirected<S> {
    /// Returns the server that the client addressed.
    fn server(&self) -> io::Result<SocketAddr> {
        let proto = match self.link {
            Link::Udp { .. } => Proto::Udp,
            Link::Tcp(_) => Proto::Tcp,
        };
        let servers = &self.container.servers;
        servers.original_server(proto, self.here, self.client)
    }

    /// If the server refuses the connection, the client gets SERVFAIL at once and can try its next
    /// server. If the server does not answer, neither does this one.
    async fn relay_datagram(&self, query: &[u8]) -> Option<Vec<u8>> {
        let request = reply::read(query, self.client, Protocol::Udp);
        let max_answer = request.as_ref().map_or(0, |request| request.max_payload());
        let exchange = async {
            let server = self.server()?;
            io::Result::Ok((server, self.exchange(server, query, max_answer).await?))
        };

        match exchange.await {
            Ok((server, answer)) => {
                self.container.report(server, &answer).await;
                Some(answer)
            }
            Err(_) => {
                let request = request?;
                let failure = reply::bare(&reply::query_of(&request), ResponseCode::ServFail);
                serialize(&request, failure).await
            }
        }
    }

    /// Queries another server for the full name, and answers for the short one in the query.
    async fn ask_by_full_name(
        &self,
        full: &str,
        server: SocketAddr,
        query: &Message,
    ) -> io::Result<Message> {
        let full = Name::from_ascii(format!("{full}.")).map_err(io::Error::other)?;
        let mut query = query.clone();
        let question = query.queries.first_mut();
        let question = question.ok_or(io::ErrorKind::InvalidData)?;
        let short = std::mem::replace(&mut question.name, full.clone());

        let bytes = query.to_vec().map_err(io::Error::other)?;
        let answer = self.exchange(server, &bytes, query.max_payload()).await?;
        let mut answer = Message::from_vec(&answer).map_err(io::Error::other)?;

        for record in &mut answer.answers {
            if record.name == full {
                record.name.clone_from(&short);
            }
        }
        Ok(answer)
    }

    /// `max_answer` is the size of an answer that the client accepts, in bytes.
    async fn exchange(
        &self,
        server: SocketAddr,
        query: &[u8],
        max_answer: u16,
    ) -> io::Result<Vec<u8>> {
        let socket = self.container.servers.udp(server).await?;
        let mut client = UdpClient::new(socket, server, max_answer);
        Ok(client.exchange(query).await?)
    }
}
