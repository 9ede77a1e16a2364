//! Parses queries and builds replies.

use std::net::SocketAddr;

use hickory_proto::op::{Edns, Message, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, NS, PTR, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_server::net::xfer::Protocol;
use hickory_server::server::Request;

use crate::zone::{Answer, DOMAIN, Data, Kind, TTL};

/// Largest UDP reply, in bytes: larger ones are fragmented in some networks (DNS flag day 2020).
pub(crate) const MAX_UDP: u16 = 1232;
/// Largest UDP reply to a client without EDNS (RFC 1035 §4.2.1).
const PLAIN_UDP: u16 = 512;
/// Length of a DNS header in bytes.
pub(crate) const HEADER: usize = 12;

/// Parses a query. Returns `None` if it is malformed or has not exactly one question. The count is
/// checked first, so that the parser allocates nothing for 65,535 announced questions.
pub(crate) fn read(bytes: &[u8], from: SocketAddr, protocol: Protocol) -> Option<Request> {
    if questions(bytes)? != 1 || !is_uncompressed(bytes.get(HEADER..)?) {
        return None;
    }
    Request::from_bytes(bytes.to_vec(), from, protocol).ok()
}

/// Returns the parts of a request that its answer depends on: header, question and EDNS record.
pub(crate) fn query_of(request: &Request) -> Message {
    let mut query = Message::response(request.metadata.id, request.metadata.op_code);
    query.metadata = request.metadata;
    let questions = request.queries.queries().iter();
    query.queries = questions.map(|lower| lower.original().clone()).collect();
    query.edns.clone_from(&request.edns);
    query
}

/// Whether the name has no compression pointers. In a query a pointer could only refer to the
/// header, which is different in the reply that repeats the question.
fn is_uncompressed(mut bytes: &[u8]) -> bool {
    while let Some((length, rest)) = bytes.split_first() {
        match length {
            0 => return true,
            1..=63 => bytes = rest.get(usize::from(*length)..).unwrap_or_default(),
            _ => return false,
        }
    }
    false
}

/// Number of questions according to the header.
pub(crate) fn questions(bytes: &[u8]) -> Option<u16> {
    let count = bytes.get(..HEADER)?.get(4..6)?;
    Some(u16::from_be_bytes([count[0], count[1]]))
}

/// Record type of the question, as far as the zone distinguishes it.
pub(crate) fn kind(query: &Query) -> Kind {
    match query.query_type() {
        RecordType::A => Kind::A,
        RecordType::AAAA => Kind::Aaaa,
        RecordType::PTR => Kind::Ptr,
        RecordType::SOA => Kind::Soa,
        RecordType::NS => Kind::Ns,
        RecordType::SRV => Kind::Srv,
        RecordType::DS | RecordType::DNSKEY => Kind::Delegation,
        RecordType::ANY => Kind::Any,
        _ => Kind::Other,
    }
}

/// Returns the error code for a query that is invalid or unsupported whatever its name.
pub(crate) fn objection(request: &Message) -> Option<ResponseCode> {
    let query = request.queries.first();
    if request.metadata.op_code != OpCode::Query {
        Some(ResponseCode::NotImp)
    } else if request.version() != 0 {
        Some(ResponseCode::BADVERS)
    } else if request.queries.len() != 1 {
        Some(ResponseCode::FormErr)
    } else if query.is_some_and(is_refused) {
        Some(ResponseCode::Refused)
    } else {
        None
    }
}

/// Whether the query is for another class than IN, or for a zone transfer.
fn is_refused(query: &Query) -> bool {
    query.query_class() != DNSClass::IN
        || matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR)
}

/// Builds an empty reply with this code.
pub(crate) fn bare(request: &Message, code: ResponseCode) -> Message {
    let mut reply = Message::response(request.metadata.id, request.metadata.op_code);
    reply.metadata = Metadata::response_from_request(&request.metadata);
    reply.metadata.recursion_available = true;
    reply.metadata.response_code = code;
    reply.queries.clone_from(&request.queries);
    reply.edns = request.edns.as_ref().map(edns);
    reply
}

/// Builds the EDNS record of a reply: the client's payload size within the limits, its DO bit, and
/// no options.
fn edns(requested: &Edns) -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(requested.max_payload().clamp(PLAIN_UDP, MAX_UDP));
    edns.set_dnssec_ok(requested.flags().dnssec_ok);
    edns
}

/// Maximum size of the reply, in bytes.
pub(crate) fn limit(request: &Request) -> u16 {
    match request.protocol() {
        Protocol::Udp => request.max_payload().min(MAX_UDP),
        _ => u16::MAX,
    }
}

/// Builds the reply from the zone's answer. Returns `None` if the query must be forwarded.
pub(crate) fn from_zone(request: &Message, answer: Answer, revision: u64) -> Option<Message> {
    let query = request.queries.first()?;
    let mut reply = bare(request, ResponseCode::NoError);
    reply.metadata.authoritative = true;

    match answer {
        Answer::Forward => return None,
        Answer::Found(data) => {
            let records = data.into_iter().filter_map(|d| rdata(d, revision));
            reply.answers = records
                .map(|d| Record::from_rdata(query.name().clone(), TTL, d))
                .collect();
        }
        Answer::NoData(apex) => reply.authorities.extend(soa_of(apex, revision)),
        Answer::Absent => reply.metadata.response_code = ResponseCode::NXDomain,
        Answer::NoName(apex) => {
            reply.metadata.response_code = ResponseCode::NXDomain;
            reply.authorities.extend(soa_of(apex, revision));
        }
    }
    Some(reply)
}

fn rdata(data: Data, revision: u64) -> Option<RData> {
    Some(match data {
        Data::A(ip) => RData::A(A(ip)),
        Data::Aaaa(ip) => RData::AAAA(AAAA(ip)),
        Data::Ptr(name) => RData::PTR(PTR(absolute(&name)?)),
        Data::Ns => RData::NS(NS(server_name()?)),
        Data::Soa => RData::SOA(soa(revision)?),
        Data::Srv {
            weight,
            port,
            target,
        } => RData::SRV(SRV::new(0, weight, port, absolute(&target)?)),
    })
}

fn absolute(name: &str) -> Option<Name> {
    Name::from_ascii(format!("{name}.")).ok()
}

fn server_name() -> Option<Name> {
    absolute(&format!("dns.{DOMAIN}"))
}

/// Builds a SOA record. Its minimum says how long negative answers may be cached (RFC 2308).
fn soa(revision: u64) -> Option<SOA> {
    let mailbox = absolute(&format!("hostmaster.{DOMAIN}"))?;
    let ttl = TTL as i32;
    // Serial numbers have 32 bits and wrap (RFC 1982).
    let serial = revision as u32;
    Some(SOA::new(
        server_name()?,
        mailbox,
        serial,
        ttl,
        ttl,
        3600,
        TTL,
    ))
}

fn soa_of(apex: Option<String>, revision: u64) -> Option<Record> {
    let zone = absolute(&apex?)?;
    Some(Record::from_rdata(zone, TTL, RData::SOA(soa(revision)?)))
}

/// Builds the header of a FORMERR reply to a malformed query. Returns `None` for incomplete headers
/// and for replies, which must not be answered.
pub(crate) fn form_error(bytes: &[u8]) -> Option<Vec<u8>> {
    let header = bytes.get(..HEADER)?;
    let is_reply = header[2] & 0x80 != 0;
    if is_reply {
        return None;
    }

    let op_code = header[2] & 0x78;
    let flags = [0x80 | op_code, ResponseCode::FormErr.low()];
    Some([&header[..2], &flags, &[0; 8]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(edns: Option<u16>) -> Message {
        let mut request = Message::query();
        let name = Name::from_ascii("web.weft.internal.").unwrap();
        request.add_query(Query::query(name, RecordType::A));
        if let Some(size) = edns {
            let mut edns = Edns::new();
            edns.set_max_payload(size);
            request.set_edns(edns);
        }
        request
    }

    fn read(bytes: &[u8]) -> Option<Request> {
        super::read(bytes, ([10, 32, 0, 1], 4000).into(), Protocol::Udp)
    }

    /// Serializes a reply with a hundred addresses.
    async fn large(request: &Message, protocol: Protocol) -> Vec<u8> {
        let data = (0..100u32).map(|n| Data::A(n.into())).collect();
        let reply = from_zone(request, Answer::Found(data), 7).unwrap();
        let from = ([10, 32, 0, 1], 4000).into();
        let request = super::read(&request.to_vec().unwrap(), from, protocol).unwrap();
        crate::pipeline::serialize(&request, reply).await.unwrap()
    }

    #[tokio::test]
    async fn a_reply_that_is_too_large_says_so_and_keeps_its_opt_record() {
        for (requested, limit) in [
            (None, 512),
            (Some(100), 512),
            (Some(800), 800),
            (Some(4096), 1232),
        ] {
            let request = request(requested);
            let bytes = large(&request, Protocol::Udp).await;
            assert!(
                bytes.len() <= limit && bytes.len() + 40 > limit,
                "{}",
                bytes.len()
            );
            let read = Message::from_vec(&bytes).unwrap();
            assert!(read.metadata.truncation);
            assert_eq!(read.edns.is_some(), requested.is_some());
            assert_eq!(read.queries, request.queries);
        }
        let whole = large(&request(None), Protocol::Tcp).await;
        let whole = Message::from_vec(&whole).unwrap();
        assert!(!whole.metadata.truncation);
        assert_eq!(whole.answers.len(), 100);
    }

    #[test]
    fn garbage_is_a_form_error_or_silence() {
        assert!(read(&[]).is_none());
        assert!(form_error(&[0; 11]).is_none());
        assert!(form_error(&[0xff; 12]).is_none(), "a reply gets no reply");
        let mut many_questions = [0u8; 12];
        many_questions[4..6].copy_from_slice(&[0xff, 0xff]);
        assert!(read(&many_questions).is_none());
        assert_eq!(form_error(&many_questions).unwrap()[3], 1);
    }

    #[test]
    fn questions_with_compression_pointers_are_rejected() {
        let plain = request(None).to_vec().unwrap();
        assert!(read(&plain).is_some());
        // A pointer to the flags, read as a label of one byte and the root.
        let pointer = [&plain[..HEADER], &[1, b'a', 0xc0, 2, 0, 1, 0, 1]].concat();
        assert!(Message::from_vec(&pointer).is_ok(), "hickory follows it");
        assert!(read(&pointer).is_none());
        for end in 0..plain.len() {
            assert!(read(&plain[..end]).is_none());
        }
    }
}
