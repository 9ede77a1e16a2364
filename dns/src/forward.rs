//! Forwards queries to the host's own resolvers. Only the question is sent, with a new id and from
//! a new socket.
//!
//! hickory-resolver can't name the interface of a link-local server, has no order of servers as
//! [`Round`] does, and returns records instead of whole messages, which clients must get unchanged.
//!
//! The sockets are opened in the network namespace of the server's threads, which must be the
//! host's.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hickory_proto::op::{Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, DecodeError};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use weft_model::Backoff;

use crate::client::{self, UdpClient};
use crate::reply;
use crate::server_order::{Round, Step};
use crate::upstreams::{Server, Servers};

/// Time until a datagram without an answer is sent again. The query's timeout ends the retries.
const RESEND: Backoff = Backoff::new(Duration::from_secs(1), Duration::MAX);
/// How long to listen to a resolver after another one's answer was used, to find out whether it
/// works again.
const LINGER: Duration = Duration::from_secs(2);

/// Returns the resolvers' answer, or `None` if none of them answers. SERVFAIL, NOTIMP and REFUSED
/// count only if no resolver answers better, as in the C library.
pub(crate) async fn ask(
    servers: &Servers,
    order: &[Arc<Server>],
    question: Message,
) -> Option<Message> {
    let conf = &servers.conf;
    let silent: Vec<bool> = order.iter().map(|s| s.is_silent.load(Relaxed)).collect();
    let mut round = Round::new(&silent, conf.timeout, conf.attempts);
    let begun = Instant::now();
    let end = begun + conf.timeout * conf.attempts;
    let question = Arc::new(question);

    // Each resolver sends at most one message.
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut answers: Vec<Option<Message>> = vec![None; order.len()];
    let chosen = loop {
        match round.next(begun.elapsed()) {
            Step::Ask(index) => {
                let attempt = Attempt {
                    server: order[index].clone(),
                    question: question.clone(),
                    tcp: conf.tcp,
                    end,
                };
                tokio::spawn(attempt.run(index, sender.clone()));
            }
            Step::Wait(until) => {
                let received = timeout_at(begun + until, receiver.recv()).await;
                let Ok(Some(Outcome { index, answer })) = received else {
                    continue;
                };
                match &answer {
                    Ok(answer) if !is_server_failure(answer) => round.on_answer(index),
                    _ => round.on_failure(index),
                }
                answers[index] = answer.ok();
            }
            Step::Take(index) => break answers[index].take(),
            Step::GiveUp => break answers.into_iter().flatten().next(),
        }
    };

    for (index, server) in order.iter().enumerate() {
        if round.was_silent(index, begun.elapsed()) {
            server.is_silent.store(true, Relaxed);
        }
    }
    chosen
}

/// Whether the resolver failed, which says nothing about the name.
pub(crate) fn is_server_failure(answer: &Message) -> bool {
    matches!(
        answer.metadata.response_code,
        ResponseCode::ServFail | ResponseCode::Refused | ResponseCode::NotImp
    )
}

/// A resolver that is being queried.
struct Attempt {
    server: Arc<Server>,
    question: Arc<Message>,
    tcp: bool,
    end: Instant,
}

struct Outcome {
    /// Position of the resolver in the query's order.
    index: usize,
    answer: io::Result<Message>,
}

impl Attempt {
    async fn run(self, index: usize, sender: mpsc::UnboundedSender<Outcome>) {
        let answer = tokio::select! {
            answer = timeout_at(self.end, self.exchange()) => answer,
            () = self.abandoned(&sender) => return,
        };
        let Ok(answer) = answer else { return };

        if answer.is_ok() {
            self.server.is_silent.store(false, Relaxed);
        }
        // Another resolver may have answered the query by now.
        let _ = sender.send(Outcome { index, answer });
    }

    /// Returns when the answer is no longer needed. One task per resolver listens a while longer,
    /// to find out whether a silent resolver works again.
    async fn abandoned(&self, sender: &mpsc::UnboundedSender<Outcome>) {
        sender.closed().await;

        let was_watched = self.server.is_watched.swap(true, Relaxed);
        if !was_watched {
            let _watch = Watch(&self.server);
            sleep(LINGER).await;
        }
    }

    async fn exchange(&self) -> io::Result<Message> {
        let upstream = self.server.addr;
        let question = &*self.question;
        let bytes = question.to_vec().map_err(io::Error::other)?;
        if self.tcp {
            return over_tcp(upstream, question, &bytes).await;
        }

        let answer = over_udp(upstream, question, &bytes).await?;
        if !answer.metadata.truncation {
            return Ok(answer);
        }

        // A truncated answer is better than none if the resolver does not support TCP.
        match timeout(LINGER, over_tcp(upstream, question, &bytes)).await {
            Ok(Ok(whole)) => Ok(whole),
            _ => Ok(answer),
        }
    }
}

struct Watch<'a>(&'a Server);

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.0.is_watched.store(false, Relaxed);
    }
}

/// Builds the query to a resolver: the client's question with a new random id and weft's own EDNS
/// record. The client's options are not forwarded.
pub(crate) fn question(request: &Message) -> Message {
    let mut question = client::recursive_query(request.queries.clone());
    question.metadata.checking_disabled = request.metadata.checking_disabled;
    question.metadata.authentic_data = request.metadata.authentic_data;

    if let (Some(own), Some(requested)) = (&mut question.edns, &request.edns) {
        own.set_dnssec_ok(requested.flags().dnssec_ok);
    } else {
        question.edns = None;
    }
    question
}

async fn over_udp(upstream: SocketAddr, question: &Message, bytes: &[u8]) -> io::Result<Message> {
    let mut client = UdpClient::connect(upstream).await?;
    let mut delay = RESEND.first;
    loop {
        let exchange = client.exchange_with(bytes, |answer| matching(question, answer));
        match timeout(delay, exchange).await {
            Ok(answer) => return Ok(answer?),
            Err(_) => delay = RESEND.after(delay),
        }
    }
}

async fn over_tcp(upstream: SocketAddr, question: &Message, bytes: &[u8]) -> io::Result<Message> {
    let stream = TcpStream::connect(upstream).await?;
    let answer = client::exchange_over_tcp(stream, bytes).await?;
    matching(question, &answer).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Parses the bytes if they are the answer to this query. Resolvers that refuse may leave the
/// question out. An answer that can't be parsed counts as SERVFAIL.
pub(crate) fn matching(question: &Message, bytes: &[u8]) -> Option<Message> {
    let request = question.queries.first()?;
    if bytes.get(..2)? != question.metadata.id.to_be_bytes() || reply::questions(bytes)? > 1 {
        return None;
    }

    let answer = Message::from_vec(bytes)
        .or_else(|_| parse_as_failure(bytes))
        .ok()?;

    let is_answer = answer.metadata.message_type == MessageType::Response
        && answer.metadata.op_code == OpCode::Query;
    let same = match answer.queries.first() {
        Some(echoed) => same_question(echoed, request),
        None => answer.metadata.response_code != ResponseCode::NoError && answer.answers.is_empty(),
    };
    (is_answer && same).then_some(answer)
}

/// Parses only header and question. Some servers truncate answers in the middle of a record; TCP
/// has the whole answer.
fn parse_as_failure(bytes: &[u8]) -> Result<Message, DecodeError> {
    let mut decoder = BinDecoder::new(bytes);
    let mut answer = Message::query();
    answer.metadata = Header::read(&mut decoder)?.metadata;
    answer.queries = vec![Query::read(&mut decoder)?];
    answer.metadata.response_code = ResponseCode::ServFail;
    Ok(answer)
}

fn same_question(a: &Query, b: &Query) -> bool {
    a.name() == b.name() && a.query_type() == b.query_type() && a.query_class() == b.query_class()
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::A;
    use hickory_proto::rr::{Name, RData, Record, RecordType};

    use super::*;

    #[test]
    fn answer_that_ends_within_a_record_is_truncated() {
        let name = Name::from_ascii("a.example.").unwrap();
        let mut request = Message::query();
        request.add_query(Query::query(name.clone(), RecordType::A));
        let question = question(&request);
        let mut answer = Message::response(question.metadata.id, OpCode::Query);
        answer.queries.clone_from(&question.queries);
        answer.answers = vec![Record::from_rdata(name, 60, RData::A(A::new(192, 0, 2, 1)))];
        answer.metadata.truncation = true;
        let mut bytes = answer.to_vec().unwrap();
        assert_eq!(matching(&question, &bytes).unwrap().answers.len(), 1);
        bytes.truncate(bytes.len() - 2);
        let cut = matching(&question, &bytes).unwrap();
        assert!(cut.metadata.truncation && is_server_failure(&cut));
        bytes[0] ^= 1;
        assert!(matching(&question, &bytes).is_none(), "another query's");
    }
}
