//! Changes the entry of one TCP connection whose handshake has only begun.

use std::io;
use std::net::{IpAddr, SocketAddr};

use weft_model::Proto;
use weft_model::host::TcpPhase;

use super::{
    CTA_TIMEOUT, CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, IPCTNL_MSG_CT_DELETE, IPCTNL_MSG_CT_GET,
    NLA_F_NESTED, TCP_STATE, TCP_SYN_SENT, deletion, kind, tracked, tuple,
};
use crate::linux::netlink::raw::{ACK, CREATE, RawSocket, push};

const IPCTNL_MSG_CT_NEW: u16 = 0;
const NLM_F_EXCL: u16 = 0x200;
const CTA_NAT_DST: u16 = 13;
const CTA_NAT_V4_MINIP: u16 = 1;
const CTA_NAT_PROTO: u16 = 3;
const CTA_NAT_V6_MINIP: u16 = 4;
const CTA_PROTONAT_PORT_MIN: u16 = 1;
/// `CTA_PROTOINFO_TCP_FLAGS_ORIGINAL` and `_REPLY`.
const TCP_FLAGS: [u16; 2] = [4, 5];
const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 0x08;
/// Lifetime of a new entry without further packets, in seconds.
const TIMEOUT: u32 = 30;

/// Deletes the entry of a connection that has had no answer. Returns false if it has had one.
pub(crate) fn abandon(socket: &RawSocket, client: SocketAddr, to: SocketAddr) -> io::Result<bool> {
    let found = socket.request(kind(IPCTNL_MSG_CT_GET), ACK, &naming(client, to))?;
    let mut is_unanswered =
        |entry: &[u8]| tracked(entry).is_some_and(|flow| flow.phase == Some(TcpPhase::Unanswered));
    let request = found
        .iter()
        .find_map(|entry| deletion(&entry.body, &mut is_unanswered));
    let Some(request) = request else {
        return Ok(false);
    };
    socket.request(kind(IPCTNL_MSG_CT_DELETE), ACK, &request)?;
    Ok(true)
}

/// Creates the entry that a SYN would have left if rules had translated it to `translated`.
pub(crate) fn translate(
    socket: &RawSocket,
    client: SocketAddr,
    to: SocketAddr,
    translated: SocketAddr,
) -> io::Result<()> {
    let mut request = naming(client, to);
    let reply = tuple(Proto::Tcp, to, client);
    push(&mut request, CTA_TUPLE_REPLY | NLA_F_NESTED, &reply);
    push(&mut request, CTA_TIMEOUT, &TIMEOUT.to_be_bytes());

    let mut nat = match translated.ip() {
        IpAddr::V4(ip) => one(CTA_NAT_V4_MINIP, &ip.octets()),
        IpAddr::V6(ip) => one(CTA_NAT_V6_MINIP, &ip.octets()),
    };
    let port = one(CTA_PROTONAT_PORT_MIN, &translated.port().to_be_bytes());
    push(&mut nat, CTA_NAT_PROTO | NLA_F_NESTED, &port);
    push(&mut request, CTA_NAT_DST | NLA_F_NESTED, &nat);

    let [info, of_tcp, state] = TCP_STATE;
    let mut tcp = one(state, &[TCP_SYN_SENT]);
    // The kernel has not seen the SYN, so it can't know the window. The bytes are flags and mask.
    for direction in TCP_FLAGS {
        push(&mut tcp, direction, &[IP_CT_TCP_FLAG_BE_LIBERAL; 2]);
    }
    let tcp = one(of_tcp | NLA_F_NESTED, &tcp);
    push(&mut request, info | NLA_F_NESTED, &tcp);

    let flags = ACK | CREATE | NLM_F_EXCL;
    socket.request(kind(IPCTNL_MSG_CT_NEW), flags, &request)?;
    Ok(())
}

/// Begins a request for the connection with these original addresses.
fn naming(client: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let family = if to.is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    let mut request = vec![family as u8, 0, 0, 0];
    let original = tuple(Proto::Tcp, client, to);
    push(&mut request, CTA_TUPLE_ORIG | NLA_F_NESTED, &original);
    request
}

fn one(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut attribute = Vec::new();
    push(&mut attribute, kind, value);
    attribute
}
