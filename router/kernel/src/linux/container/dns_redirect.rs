//! Redirects DNS queries (port 53) of the programs in a namespace to weft's sockets there, whatever
//! server they are sent to. So programs resolve the cluster's names in addition to those of their
//! own servers, and no file needs to be edited.
//!
//! The rules are in a table that the kernel deletes with the socket that created it
//! ([`encode`](crate::linux::nftables::encode)). So when the daemon ends for any reason, queries go
//! to their original servers at once. This needs Linux 5.12.
//!
//! weft's own queries carry a packet mark that exempts them, so they reach the server that the
//! program had asked.
//!
//! Over UDP, only the selected [`Queries`] are redirected. The kernel translates all packets of a
//! connection like its first one, but a program may send any query from one port. So each kind of
//! query is tracked in a conntrack zone of its own. All TCP connections are redirected, because
//! their first packet has no name.

mod queries;

use std::io;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};

use parking_lot::{Mutex, MutexGuard};
use socket2::{Domain, Socket, Type};
use weft_model::Proto;

pub use self::queries::Queries;
use crate::linux::netlink::conntrack;
use crate::linux::netlink::nfnetlink::{Batch, TableFamily, open};
use crate::linux::netlink::raw::{RawSocket, push};
use crate::linux::nftables::encode::{
    ACCEPT, LOCAL_OUT, META_L4PROTO, META_MARK, META_NFPROTO, NETWORK_HEADER, NFPROTO_IPV4,
    NFPROTO_IPV6, REG, TRANSPORT_HEADER, chain, delete_rules, expression, is_equal, is_meta, jump,
    load, new_chain, new_chain_without_hook, new_rule, new_table, numbers, payload, verdict,
};

const DNS: u16 = 53;
/// Mark of packets that are not redirected: "weft" in ASCII.
pub(super) const MARK: u32 = 0x7765_6674;
const CHAIN: &str = "out";
/// Version 0.5.0 has a chain `apart` with another priority, which can't be changed. It does no harm.
const ZONES: &str = "zones";
const SELECT: &str = "select";
const SELECTED: &str = "selected";
/// The first zone that a packet gets is final. Istio assigns its own at priority -300.
const BEFORE_OTHER_ZONES: i32 = -300 - 10;
/// `NFT_CT_ZONE`.
const CT_ZONE: u32 = 17;
/// `NFTA_CT_DREG`, `NFTA_CT_SREG`.
const CT_DESTINATION: u16 = 1;
const CT_SOURCE: u16 = 4;
/// Zone of weft's own queries.
const OWN_ZONE: u16 = 6783;
/// Zone of the queries over UDP that are redirected.
const SELECTED_ZONE: u16 = 6784;
/// Comes before the chains of container engines, which redirect queries to their own servers at
/// priority -100.
const BEFORE_ENGINES: i32 = -100 - 10;
/// `NF_NAT_RANGE_PROTO_SPECIFIED`.
const TO_PORT: u32 = 2;

/// A socket that receives redirected queries of one protocol and IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedirectTarget {
    pub proto: Proto,
    /// Listen address. It must be a loopback address, because the kernel redirects packets there.
    pub at: SocketAddr,
}

/// The redirection rules of one namespace. They exist until this value is dropped or
/// [removed](Self::remove).
#[derive(Debug)]
pub struct DnsRedirect(Mutex<Option<RawSocket>>);

impl DnsRedirect {
    /// Starts redirecting queries in the calling thread's namespace. The listeners must be ready.
    ///
    /// # Errors
    /// The kernel is older than Linux 5.12 or refuses the rules.
    pub fn install(sockets: &[RedirectTarget], queries: Queries) -> io::Result<Self> {
        let socket = open()?;
        let table = table_of(&socket)?;
        let mut batch = Batch::new(TableFamily::Inet);
        new_table(&mut batch, &table);
        write_chains(&mut batch, &table, sockets, queries);

        socket.transact(&batch.finish())?;
        Ok(Self(Mutex::new(Some(socket))))
    }

    /// Replaces the rules in one step, also those of an earlier version. Does nothing once they are
    /// removed.
    pub fn replace(&self, sockets: &[RedirectTarget], queries: Queries) -> io::Result<()> {
        let socket = self.lock();
        let Some(socket) = socket.as_ref() else {
            return Ok(());
        };

        let mut batch = Batch::new(TableFamily::Inet);
        write_chains(&mut batch, &table_of(socket)?, sockets, queries);
        socket.transact(&batch.finish())
    }

    /// Takes over the rules of another process, which has passed on its socket.
    pub fn adopt(socket: OwnedFd) -> io::Result<Self> {
        let socket = RawSocket::adopt(socket)?;
        Ok(Self(Mutex::new(Some(socket))))
    }

    /// Duplicates the socket that owns the rules.
    pub fn socket(&self) -> io::Result<OwnedFd> {
        let socket = self.lock();
        let socket = socket.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        socket.as_fd().try_clone_to_owned()
    }

    /// Removes the rules, unless another process has a duplicate of their socket. This takes the
    /// kernel some milliseconds.
    pub fn remove(&self) {
        let socket = self.lock().take();
        drop(socket);
    }

    /// Returns the server to which `client` had sent its query before it was redirected.
    pub fn original_server(
        &self,
        listener: RedirectTarget,
        client: SocketAddr,
    ) -> io::Result<SocketAddr> {
        let socket = self.lock();
        let socket = socket.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        conntrack::translated_from(socket, listener.proto, listener.at, client)
    }

    fn lock(&self) -> MutexGuard<'_, Option<RawSocket>> {
        self.0.lock()
    }
}

/// Each table has a unique name, because the old and the new daemon may both have one during a
/// handover.
fn table_of(socket: &RawSocket) -> io::Result<String> {
    Ok(format!("weft_names_{}", socket.port()?))
}

/// Creates the chains that are missing, and replaces the rules of all.
fn write_chains(batch: &mut Batch, table: &str, sockets: &[RedirectTarget], queries: Queries) {
    let zones = chain(ZONES, "filter", LOCAL_OUT, BEFORE_OTHER_ZONES);
    new_chain(batch, table, zones);
    new_chain(batch, table, chain(CHAIN, "nat", LOCAL_OUT, BEFORE_ENGINES));
    for name in [SELECT, SELECTED] {
        new_chain_without_hook(batch, table, name);
    }

    let is_own = || is_meta(META_MARK, &MARK.to_ne_bytes());
    let zones = vec![
        [is_own(), set_zone(OWN_ZONE), verdict(ACCEPT)].concat(),
        [is_query(Proto::Udp), jump(SELECT)].concat(),
    ];
    let exemptions = [is_own(), is_link_local()].map(|is| [is, verdict(ACCEPT)].concat());
    let redirects = sockets.iter().map(redirect_rule);

    for (name, rules) in [
        (
            SELECTED,
            vec![[set_zone(SELECTED_ZONE), verdict(ACCEPT)].concat()],
        ),
        (SELECT, queries.rules(&jump(SELECTED))),
        (ZONES, zones),
        (CHAIN, exemptions.into_iter().chain(redirects).collect()),
    ] {
        delete_rules(batch, table, name, None);
        for rule in rules {
            new_rule(batch, table, name, &rule);
        }
    }
}

/// Tracks a query in a separate conntrack zone. Only the original direction has the zone, so
/// replies are still matched.
fn set_zone(zone: u16) -> Vec<u8> {
    [load(&zone.to_ne_bytes()), original_zone(CT_SOURCE)].concat()
}

/// Builds the expression that writes or reads the zone of the original direction.
fn original_zone(register_attribute: u16) -> Vec<u8> {
    let mut zone = numbers(&[(2, CT_ZONE), (register_attribute, REG)]);
    push(&mut zone, 3, &[0]);
    expression("ct", &zone)
}

fn is_query(proto: Proto) -> Vec<u8> {
    [
        is_meta(META_L4PROTO, &[proto.number()]),
        payload(TRANSPORT_HEADER, 2, 2, REG),
        is_equal(&DNS.to_be_bytes()),
    ]
    .concat()
}

/// Matches queries to link-local servers. They are not redirected, because the link they were meant
/// for can't be determined afterwards.
fn is_link_local() -> Vec<u8> {
    let destination = payload(NETWORK_HEADER, 24, 2, REG);
    [
        is_meta(META_NFPROTO, &[NFPROTO_IPV6]),
        destination,
        is_equal(&[0xfe, 0x80]),
    ]
    .concat()
}

fn redirect_rule(socket: &RedirectTarget) -> Vec<u8> {
    let version = match socket.at {
        SocketAddr::V4(_) => NFPROTO_IPV4,
        SocketAddr::V6(_) => NFPROTO_IPV6,
    };
    let is_selected = match socket.proto {
        Proto::Udp => [
            original_zone(CT_DESTINATION),
            is_equal(&SELECTED_ZONE.to_ne_bytes()),
        ]
        .concat(),
        Proto::Tcp => Vec::new(),
    };
    [
        is_meta(META_NFPROTO, &[version]),
        is_query(socket.proto),
        is_selected,
        load(&socket.at.port().to_be_bytes()),
        expression("redir", &numbers(&[(1, REG), (3, TO_PORT)])),
    ]
    .concat()
}

/// Creates sockets in the calling thread's namespace whose packets are not redirected.
pub mod unredirected {
    use super::*;

    /// Returns a socket connected to `server`.
    pub fn udp(server: SocketAddr) -> io::Result<UdpSocket> {
        let socket = marked(server, Type::DGRAM)?;
        socket.connect(&server.into())?;
        Ok(socket.into())
    }

    /// Returns a socket that is not connected yet.
    pub fn tcp(server: SocketAddr) -> io::Result<TcpStream> {
        marked(server, Type::STREAM).map(TcpStream::from)
    }

    fn marked(server: SocketAddr, kind: Type) -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(server), kind, None)?;
        socket.set_nonblocking(true)?;
        socket.set_mark(MARK)?;
        Ok(socket)
    }
}
