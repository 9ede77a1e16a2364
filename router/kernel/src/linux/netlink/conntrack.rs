//! Connection tracking: deletes connections of removed addresses and former backends, and finds the
//! original destination of translated connections.

pub(crate) mod handshake;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::SockProtocol;
use weft_model::Proto;
use weft_model::host::{TcpPhase, Tracked};
use weft_model::owner::Via;

use crate::linux::netlink::raw::{
    ACK, DUMP, Message, RawSocket, attribute, attributes, be32, ip_address, protocol, push,
};
use crate::linux::system::sysctl;

const NFNL_SUBSYS_CTNETLINK: u16 = 1;
pub(crate) const IPCTNL_MSG_CT_GET: u16 = 1;
const IPCTNL_MSG_CT_DELETE: u16 = 2;
pub(crate) const CTA_TUPLE_ORIG: u16 = 1;
pub(crate) const CTA_TUPLE_REPLY: u16 = 2;
/// `CTA_PROTOINFO`, `CTA_PROTOINFO_TCP` and `CTA_PROTOINFO_TCP_STATE`, each nested in the one
/// before.
const TCP_STATE: [u16; 3] = [4, 1, 1];
/// `TCP_CONNTRACK_TIME_WAIT` and `TCP_CONNTRACK_CLOSE`, which nft's `ct count` does not count.
const TCP_CLOSED: [&[u8]; 2] = [&[7], &[8]];
const TCP_SYN_SENT: u8 = 1;
/// `TCP_CONNTRACK_ESTABLISHED` and the next states. A repeated FIN also leads to the last one.
const TCP_ESTABLISHED: u8 = 3;
const TCP_FIN_WAIT: u8 = 4;
const TCP_CLOSE_WAIT: u8 = 5;
const TCP_LAST_ACK: u8 = 6;
const CTA_STATUS: u16 = 3;
const IPS_SEEN_REPLY: u32 = 1 << 1;
/// Seconds until the entry expires.
const CTA_TIMEOUT: u16 = 7;
const CTA_MARK: u16 = 8;
pub(crate) const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
/// `CTA_FILTER_F_CTA_PROTO_NUM`, from the kernel's internal header `nf_internals.h`.
const BY_PROTOCOL: u32 = 1 << 3;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_ZONE: u16 = 3;
pub(crate) const CTA_TUPLE_PROTO: u16 = 2;
pub(crate) const CTA_PROTO_NUM: u16 = 1;
pub(crate) const CTA_PROTO_SRC_PORT: u16 = 2;
pub(crate) const CTA_PROTO_DST_PORT: u16 = 3;
const NLA_F_NESTED: u16 = 0x8000;
/// Length of `struct nfgenmsg`: family, version, resource ID.
pub(crate) const HEADER: usize = 4;

pub(crate) fn kind(message: u16) -> u16 {
    NFNL_SUBSYS_CTNETLINK << 8 | message
}

/// Connection tracking entries that were deleted.
#[derive(Debug, Default)]
pub struct Forgotten {
    /// Number of entries, of all protocols.
    pub count: usize,
    /// The TCP connections among them whose ends must be told.
    pub unfinished: Vec<Tracked>,
}

/// Deletes the connections in the calling thread's namespace that have one of these addresses at
/// either end.
pub(crate) fn forget(gone: &[IpAddr]) -> io::Result<Forgotten> {
    if gone.is_empty() {
        return Ok(Forgotten::default());
    }

    let mut unfinished = Vec::new();
    let count = forget_if(|entry| {
        let tuples = [CTA_TUPLE_ORIG, CTA_TUPLE_REPLY].map(|which| attribute(entry, which));
        let mut addresses = tuples.into_iter().flatten().flat_map(addresses);
        let is_gone = addresses.any(|ip| gone.contains(&ip));
        if is_gone {
            unfinished.extend(tracked(entry).filter(Tracked::has_unaware_end));
        }
        is_gone
    })?;
    Ok(Forgotten { count, unfinished })
}

/// Deletes the TCP and UDP flows in the calling thread's namespace for which `is_stale` returns
/// true. Returns them.
pub(crate) fn forget_flows(is_stale: impl Fn(&Tracked) -> bool) -> io::Result<Vec<Tracked>> {
    let mut stale = Vec::new();
    forget_if(|entry| {
        let found = tracked(entry).filter(&is_stale);
        stale.extend(found);
        found.is_some()
    })?;
    Ok(stale)
}

/// Returns all flows of one protocol in the calling thread's namespace.
pub(crate) fn flows(proto: Proto) -> io::Result<Vec<Tracked>> {
    flows_where(proto, |_| true)
}

/// Returns the UDP flows in the calling thread's namespace that have got a reply, and have had a
/// packet in the last `seconds`. Each packet sets the entry's timer to one of two settings.
pub(crate) fn active_udp_flows(seconds: u32) -> io::Result<Vec<Tracked>> {
    let mut timeouts = Vec::new();
    for name in ["udp_timeout", "udp_timeout_stream"] {
        let value = sysctl::read(&format!("net/netfilter/nf_conntrack_{name}"))?;
        timeouts.extend(value.and_then(|value| value.parse::<u32>().ok()));
    }

    flows_where(Proto::Udp, |entry| {
        let number = |kind| attribute(entry, kind).and_then(be32).unwrap_or(0);
        let is_recent =
            |full: &u32| (full.saturating_sub(seconds)..=*full).contains(&number(CTA_TIMEOUT));
        number(CTA_STATUS) & IPS_SEEN_REPLY != 0 && timeouts.iter().any(is_recent)
    })
}

fn flows_where(proto: Proto, is_selected: impl Fn(&[u8]) -> bool) -> io::Result<Vec<Tracked>> {
    let mut found = Vec::new();
    if count() == Some(0) {
        return Ok(found);
    }

    let socket = RawSocket::open(SockProtocol::NetlinkNetFilter)?;
    // The kernel only filters by protocol if the request names an IP version.
    for family in [libc::AF_INET, libc::AF_INET6] {
        let request = of_protocol(family as u8, proto);
        socket.each(kind(IPCTNL_MSG_CT_GET), DUMP, &request, |answer| {
            let entry = answer.body.get(HEADER..).filter(|entry| is_selected(entry));
            let flow = entry.and_then(tracked);
            // Kernels before Linux 5.8 ignore the filter.
            found.extend(flow.filter(|flow| flow.proto == proto));
        })?;
    }
    Ok(found)
}

/// Counts the open connections of the calling thread's namespace by their clients' addresses.
/// Returns nothing if it tracks fewer than `min`.
pub(crate) fn open_by_client(min: usize) -> io::Result<BTreeMap<IpAddr, usize>> {
    let mut counts = BTreeMap::new();
    if count().is_some_and(|count| count < min) {
        return Ok(counts);
    }

    let socket = RawSocket::open(SockProtocol::NetlinkNetFilter)?;
    socket.each(kind(IPCTNL_MSG_CT_GET), DUMP, &[0; HEADER], |answer| {
        let body = answer.body.get(HEADER..).unwrap_or_default();
        let state = TCP_STATE.into_iter().try_fold(body, attribute);
        let original = attribute(body, CTA_TUPLE_ORIG).unwrap_or_default();
        if !state.is_some_and(|state| TCP_CLOSED.contains(&state))
            && counts_as_connection(original)
            && let Some(client) = addresses(original).first()
        {
            *counts.entry(*client).or_default() += 1;
        }
    })?;
    Ok(counts)
}

/// DNS queries have a limit of their own. A connection's second pass, after kube-proxy, is in
/// another zone.
fn counts_as_connection(original: &[u8]) -> bool {
    let proto = [CTA_TUPLE_PROTO, CTA_PROTO_NUM]
        .into_iter()
        .try_fold(original, attribute);
    let is_query =
        proto == Some(&[Proto::Udp.number()]) && port(original, CTA_PROTO_DST_PORT) == Some(53);
    !is_query && attribute(original, CTA_TUPLE_ZONE).is_none()
}

/// Builds the request for all flows of one protocol.
fn of_protocol(family: u8, proto: Proto) -> Vec<u8> {
    let mut number = Vec::new();
    push(&mut number, CTA_PROTO_NUM, &[proto.number()]);
    let mut transport = Vec::new();
    push(&mut transport, CTA_TUPLE_PROTO | NLA_F_NESTED, &number);
    let mut flags = Vec::new();
    push(
        &mut flags,
        CTA_FILTER_ORIG_FLAGS,
        &BY_PROTOCOL.to_ne_bytes(),
    );

    let mut request = vec![family, 0, 0, 0];
    push(&mut request, CTA_TUPLE_ORIG | NLA_F_NESTED, &transport);
    push(&mut request, CTA_FILTER | NLA_F_NESTED, &flags);
    request
}

/// Returns the number of tracked connections in the calling thread's namespace. This is cheap,
/// whereas listing them takes milliseconds, because the kernel searches a table shared by all
/// namespaces.
fn count() -> Option<usize> {
    let count = sysctl::read("net/netfilter/nf_conntrack_count");
    count.ok()??.parse().ok()
}

fn forget_if(mut is_stale: impl FnMut(&[u8]) -> bool) -> io::Result<usize> {
    if count() == Some(0) {
        return Ok(0);
    }

    let socket = RawSocket::open(SockProtocol::NetlinkNetFilter)?;
    let mut forgotten = 0;
    for message in socket.request(kind(IPCTNL_MSG_CT_GET), DUMP, &[0; HEADER])? {
        let Some(request) = deletion(&message.body, &mut is_stale) else {
            continue;
        };
        match socket.request(kind(IPCTNL_MSG_CT_DELETE), ACK, &request) {
            Ok(_) => forgotten += 1,
            // The connection has ended in the meantime.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(forgotten)
}

/// Builds the request to delete a connection if `is_stale` returns true for its entry. The
/// attributes that identify it are copied from the kernel's message.
fn deletion(body: &[u8], is_stale: &mut impl FnMut(&[u8]) -> bool) -> Option<Vec<u8>> {
    let family = *body.first()?;
    let attributes = body.get(HEADER..)?;
    let original = attribute(attributes, CTA_TUPLE_ORIG)?;
    if !is_stale(attributes) {
        return None;
    }

    let mut request = vec![family, 0, 0, 0];
    push(&mut request, CTA_TUPLE_ORIG | NLA_F_NESTED, original);
    for plain in [CTA_ID, CTA_ZONE] {
        if let Some(value) = attribute(attributes, plain) {
            push(&mut request, plain, value);
        }
    }
    Some(request)
}

/// Parses the attributes of an entry. Returns `None` for protocols without ports.
fn tracked(entry: &[u8]) -> Option<Tracked> {
    let original = attribute(entry, CTA_TUPLE_ORIG)?;
    let reply = attribute(entry, CTA_TUPLE_REPLY)?;
    let number = attribute(attribute(original, CTA_TUPLE_PROTO)?, CTA_PROTO_NUM)?;
    let proto = protocol(number)?;
    let [client, to] = addresses(original)[..] else {
        return None;
    };
    let [translated_to, translated_from] = addresses(reply)[..] else {
        return None;
    };
    let phase = match TCP_STATE.into_iter().try_fold(entry, attribute) {
        Some([TCP_SYN_SENT]) => Some(TcpPhase::Unanswered),
        Some([TCP_ESTABLISHED]) => Some(TcpPhase::Established),
        Some([TCP_FIN_WAIT | TCP_LAST_ACK]) => Some(TcpPhase::CloseUnanswered),
        Some([TCP_CLOSE_WAIT]) => Some(TcpPhase::Closing),
        _ => None,
    };

    Some(Tracked {
        proto,
        client: SocketAddr::new(client, port(original, CTA_PROTO_SRC_PORT)?),
        to: SocketAddr::new(to, port(original, CTA_PROTO_DST_PORT)?),
        translated_to: SocketAddr::new(translated_to, port(reply, CTA_PROTO_SRC_PORT)?),
        translated_from: SocketAddr::new(translated_from, port(reply, CTA_PROTO_DST_PORT)?),
        phase,
        via: via(entry),
    })
}

/// Reads the way of a connection from the attributes of its entry.
pub(crate) fn via(entry: &[u8]) -> Via {
    Via::of_mark(attribute(entry, CTA_MARK).and_then(be32).unwrap_or(0))
}

fn port(tuple: &[u8], which: u16) -> Option<u16> {
    let port = attribute(attribute(tuple, CTA_TUPLE_PROTO)?, which)?;
    Some(u16::from_be_bytes(port.try_into().ok()?))
}

/// Returns source and destination, in this order.
pub(crate) fn addresses(tuple: &[u8]) -> Vec<IpAddr> {
    let ips = attribute(tuple, CTA_TUPLE_IP).unwrap_or_default();
    attributes(ips)
        .filter_map(|(_, ip)| ip_address(ip))
        .collect()
}

/// Returns the original destination of a connection from `client` that the kernel redirected to
/// `here`. The look-up uses the socket's namespace.
pub(crate) fn translated_from(
    socket: &RawSocket,
    proto: Proto,
    here: SocketAddr,
    client: SocketAddr,
) -> io::Result<SocketAddr> {
    let family = match here {
        SocketAddr::V4(_) => libc::AF_INET as u8,
        SocketAddr::V6(_) => libc::AF_INET6 as u8,
    };
    let mut request = vec![family, 0, 0, 0];
    let answer = tuple(proto, here, client);
    push(&mut request, CTA_TUPLE_REPLY | NLA_F_NESTED, &answer);

    let found = socket.request(kind(IPCTNL_MSG_CT_GET), ACK, &request)?;
    let original = found.iter().find_map(original_destination);
    original.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Builds the conntrack tuple of packets between two addresses.
fn tuple(proto: Proto, from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    // `CTA_IP_V4_SRC` and `_DST`, followed by those for IPv6.
    let mut ips = Vec::new();
    for (ip, v4, v6) in [(from.ip(), 1, 3), (to.ip(), 2, 4)] {
        match ip {
            IpAddr::V4(ip) => push(&mut ips, v4, &ip.octets()),
            IpAddr::V6(ip) => push(&mut ips, v6, &ip.octets()),
        }
    }

    let mut transport = Vec::new();
    push(&mut transport, CTA_PROTO_NUM, &[proto.number()]);
    push(
        &mut transport,
        CTA_PROTO_SRC_PORT,
        &from.port().to_be_bytes(),
    );
    push(&mut transport, CTA_PROTO_DST_PORT, &to.port().to_be_bytes());

    let mut tuple = Vec::new();
    push(&mut tuple, CTA_TUPLE_IP | NLA_F_NESTED, &ips);
    push(&mut tuple, CTA_TUPLE_PROTO | NLA_F_NESTED, &transport);
    tuple
}

fn original_destination(found: &Message) -> Option<SocketAddr> {
    let original = attribute(found.body.get(HEADER..)?, CTA_TUPLE_ORIG)?;
    // Source and destination.
    let to = *addresses(original).get(1)?;
    Some(SocketAddr::new(to, port(original, CTA_PROTO_DST_PORT)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tracked_flow_has_its_original_and_its_translated_destination() {
        let client = SocketAddr::from(([10, 32, 0, 5], 4000));
        let vip = SocketAddr::from(([10, 47, 0, 2], 53));
        let backend = SocketAddr::from(([10, 32, 0, 9], 5353));
        let original = tuple(Proto::Udp, client, vip);
        let reply = tuple(Proto::Udp, backend, client);
        let mut entry = Vec::new();
        push(&mut entry, CTA_TUPLE_ORIG | NLA_F_NESTED, &original);
        push(&mut entry, CTA_TUPLE_REPLY | NLA_F_NESTED, &reply);
        push(&mut entry, CTA_MARK, &7_u32.to_be_bytes());
        let flow = tracked(&entry).unwrap();
        assert_eq!(flow.via, Via::Peer(weft_model::PeerNumber(7)));
        assert_eq!((flow.to, flow.translated_to), (vip, backend));
        assert_eq!((flow.proto, flow.client), (Proto::Udp, client));
    }
}
