//! Removes records from resolvers' answers that point to addresses the client could not reach by
//! itself. Otherwise a web page from outside could make a browser talk to internal services (DNS
//! rebinding).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::op::Message;
use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::SVCB;
use hickory_proto::rr::rdata::svcb::SvcParamValue;

use crate::cluster_space::ClusterSpace;
use crate::reply;

/// Kind of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Client {
    /// A host, whose own services listen on loopback.
    Host,
    /// A container. Its loopback addresses are harmless, and blocklists answer with addresses in
    /// 127.0.0.0/8.
    Container,
}

/// Returns the reply for the client and the number of removed records.
pub(crate) fn pass_on(
    request: &Message,
    answer: &Message,
    inside: &ClusterSpace,
    client: Client,
) -> (Message, u64) {
    let mut reply = reply::bare(request, answer.metadata.response_code);
    reply.answers.clone_from(&answer.answers);
    reply.authorities.clone_from(&answer.authorities);
    reply.additionals.clone_from(&answer.additionals);
    reply.metadata.authoritative = answer.metadata.authoritative;
    reply.metadata.authentic_data = answer.metadata.authentic_data;
    reply.metadata.recursion_available = answer.metadata.recursion_available;
    reply.metadata.truncation = answer.metadata.truncation;

    let mut dropped = 0;
    for section in [
        &mut reply.answers,
        &mut reply.authorities,
        &mut reply.additionals,
    ] {
        let before = section.len();
        section.retain(|record| !points_inside(&record.data, inside, client));
        dropped += (before - section.len()) as u64;
    }
    (reply, dropped)
}

fn points_inside(data: &RData, inside: &ClusterSpace, client: Client) -> bool {
    let mut addresses = addresses_in(data).into_iter();
    addresses.any(|ip| is_inside(ip, inside, client))
}

/// Returns the addresses that a client may connect to because of this record.
pub(crate) fn addresses_in(data: &RData) -> Vec<IpAddr> {
    match data {
        RData::A(ip) => vec![ip.0.into()],
        RData::AAAA(ip) => vec![ip.0.into()],
        RData::SVCB(svcb) => hints(svcb),
        RData::HTTPS(https) => hints(&https.0),
        _ => Vec::new(),
    }
}

/// SVCB records may carry address hints (RFC 9460 §7.3).
fn hints(svcb: &SVCB) -> Vec<IpAddr> {
    let hints = svcb.svc_params.iter().flat_map(|(_, value)| match value {
        SvcParamValue::Ipv4Hint(hint) => hint.0.iter().map(|ip| ip.0.into()).collect(),
        SvcParamValue::Ipv6Hint(hint) => hint.0.iter().map(|ip| ip.0.into()).collect(),
        _ => Vec::new(),
    });
    hints.collect()
}

fn is_inside(ip: IpAddr, inside: &ClusterSpace, client: Client) -> bool {
    let ip = ip.to_canonical();
    // Many programs treat 0.0.0.0/8 as the local host. Blocklists answer with addresses of
    // 127.0.0.0/8 other than 127.0.0.1.
    let is_this_host = match ip {
        IpAddr::V4(v4) => v4 == Ipv4Addr::LOCALHOST || v4.octets()[0] == 0,
        IpAddr::V6(v6) => v6 == Ipv6Addr::LOCALHOST || v6.is_unspecified(),
    };
    inside.holds(ip) || (is_this_host && client == Client::Host)
}

#[cfg(test)]
mod tests {
    use weft_model::view::View;
    use weft_model::{AddressPlan, ClusterId, NodeId};

    use super::*;

    #[test]
    fn cluster_addresses_are_recognized_in_every_notation() {
        let cluster = ClusterId([0xab; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let inside = ClusterSpace::of(&View::empty(NodeId([1; 32]), cluster, plan));
        let is_found = |text: &str| {
            let ip = text.parse().unwrap();
            [Client::Host, Client::Container].map(|client| is_inside(ip, &inside, client))
        };
        for ip in [
            "10.32.0.1",
            "10.47.255.255",
            "::ffff:10.32.0.1",
            "fdab:abab:abab::1",
        ] {
            assert_eq!(is_found(ip), [true, true], "{ip}");
        }
        for ip in ["127.0.0.1", "0.0.0.0", "::1", "::", "::ffff:127.0.0.1"] {
            assert_eq!(is_found(ip), [true, false], "{ip}");
        }
        for ip in [
            "127.0.0.2",
            "10.48.0.1",
            "192.168.1.1",
            "2001:db8::1",
            "fd00::1",
        ] {
            assert_eq!(is_found(ip), [false, false], "{ip}");
        }
    }
}
