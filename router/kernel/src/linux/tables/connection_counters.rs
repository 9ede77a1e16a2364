//! Reads the traffic counters of all connections through weft's namespace from connection tracking.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::socket::{SockProtocol, setsockopt, sockopt};
use weft_model::AddressPlan;
use weft_model::owner::Via;

use crate::error::{Doing, Result};
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::conntrack::{
    CTA_ID, CTA_PROTO_DST_PORT, CTA_PROTO_NUM, CTA_PROTO_SRC_PORT, CTA_TUPLE_ORIG, CTA_TUPLE_PROTO,
    CTA_TUPLE_REPLY, HEADER, IPCTNL_MSG_CT_GET, addresses, kind, via,
};
use crate::linux::netlink::nfnetlink;
use crate::linux::netlink::raw::{DUMP, Notifications, RawSocket, attribute, be32, be64};
use crate::linux::nftables::command::{feed, removing, replacing};
use crate::linux::system::sysctl;
use crate::linux::tables::snapshot::CountingTable;

const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_TIMEOUT: u16 = 7;
const CTA_COUNTERS_ORIG: u16 = 9;
const CTA_COUNTERS_REPLY: u16 = 10;
const CTA_TIMESTAMP: u16 = 20;
const CTA_PROTO_ICMP_TYPE: u16 = 5;
const CTA_PROTO_ICMPV6_TYPE: u16 = 8;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const CTA_COUNTERS_PACKETS: u16 = 1;
const CTA_COUNTERS_BYTES: u16 = 2;
const CTA_TIMESTAMP_START: u16 = 1;
const CTA_TIMESTAMP_STOP: u16 = 2;
/// Exists in weft's namespace while connections are counted.
const TABLE: &str = "weft_flows";
/// `IPS_ASSURED`: packets were seen in both directions.
const ASSURED: u32 = 1 << 2;
/// Multicast group `NFNLGRP_CONNTRACK_DESTROY`.
const ENDED: u32 = 1 << 2;
/// Receive buffer in bytes. It holds the events of about ten thousand ended connections.
const BUFFER: usize = 16 << 20;

const TCP: u8 = 6;
const UDP: u8 = 17;
/// Sysctls with the timeout of each TCP state, in the order of `nf_conntrack_tcp.h`.
const TCP_STATES: [&str; 9] = [
    "",
    "tcp_timeout_syn_sent",
    "tcp_timeout_syn_recv",
    "tcp_timeout_established",
    "tcp_timeout_fin_wait",
    "tcp_timeout_close_wait",
    "tcp_timeout_last_ack",
    "tcp_timeout_time_wait",
    "tcp_timeout_close",
];
const TIME_WAIT: u8 = 7;

/// Traffic of a connection. UDP flows and echo requests count as connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountedConnection {
    /// ID in the kernel, which may be reused later.
    pub id: u32,
    /// IP protocol number.
    pub proto: u8,
    /// The client.
    pub from: SocketAddr,
    pub via: Via,
    /// The address that the client uses. For ICMP, the port contains type and code, one byte each.
    pub to: SocketAddr,
    /// The address after translation.
    pub translated_to: SocketAddr,
    /// Traffic from the client.
    pub sent: Volume,
    /// Traffic to the client.
    pub received: Volume,
    /// Start time, since the Unix epoch.
    pub began: Duration,
    /// Time of the last packet since the Unix epoch, accurate to a second.
    pub last: Duration,
    /// Whether the connection has ended.
    pub is_over: bool,
}

/// Number of IP packets and their bytes, including headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    pub packets: u64,
    pub bytes: u64,
}

/// Reads the connections, and is notified of each one that ends.
#[derive(Debug)]
pub struct ConnectionCounters {
    requests: RawSocket,
    events: RawSocket,
    timeouts: Timeouts,
}

impl WeftNetns {
    /// Makes the kernel count the traffic of all new connections. Packets no longer bypass
    /// connection tracking.
    ///
    /// # Errors
    /// The kernel refuses a setting or a rule.
    pub fn count_connections(&self, plan: &AddressPlan) -> Result<CountingTable> {
        self.fast.is_off.store(true, Ordering::Relaxed);
        self.run(|| {
            switch("1")?;
            feed(&replacing(&format!("inet {TABLE}"), tracking(plan)))?;
            CountingTable::read(nfnetlink::TableFamily::Inet, TABLE)
        })?
    }

    /// Undoes [`Self::count_connections`], even if another process had called it.
    ///
    /// # Errors
    /// The kernel refuses a setting or a rule.
    pub fn count_no_connections(&self) -> Result<()> {
        self.fast.is_off.store(false, Ordering::Relaxed);
        self.run(|| {
            // Without the table, the counters may be on for external endpoints.
            let chains = nfnetlink::chains().doing(|| "read the nft chains".into())?;
            if chains.iter().any(|chain| chain.table == TABLE) {
                switch("0")?;
                feed(&removing(&format!("inet {TABLE}")))?;
            }
            Ok(())
        })?
    }

    /// Starts to follow the connections of weft's namespace. Needs [`Self::count_connections`].
    ///
    /// # Errors
    /// The netlink sockets can't be opened.
    pub fn accounts(&self) -> Result<ConnectionCounters> {
        self.run(ConnectionCounters::open)?
            .doing(|| "follow connections".into())
    }
}

/// Enables or disables the kernel's counters.
fn switch(value: &str) -> Result<()> {
    for name in ["nf_conntrack_acct", "nf_conntrack_timestamp"] {
        let set = sysctl::ensure(&format!("net/netfilter/{name}"), value);
        set.doing(|| format!("set {name} to {value}"))?;
    }
    Ok(())
}

/// Returns a chain that makes the kernel track all TCP connections. weft's filter exempts
/// connections within a network from tracking (`notrack`), but this has no effect on packets that
/// already have a conntrack zone. So this chain assigns the default zone before.
fn tracking(plan: &AddressPlan) -> String {
    let range = plan.range;
    let range6 = plan.range6();
    format!(
        "chain track {{
  type filter hook prerouting priority -320; policy accept;
  ip saddr {range} ip daddr {range} meta l4proto tcp ct zone set 0
  ip6 saddr {range6} ip6 daddr {range6} meta l4proto tcp ct zone set 0
}}"
    )
}

impl ConnectionCounters {
    /// Opens the sockets in the calling thread's namespace.
    fn open() -> io::Result<Self> {
        let events = RawSocket::subscribe(SockProtocol::NetlinkNetFilter, ENDED)?;
        // In a user namespace, the size is limited to `net.core.rmem_max`.
        if setsockopt(&events, sockopt::RcvBufForce, &BUFFER).is_err() {
            setsockopt(&events, sockopt::RcvBuf, &BUFFER)?;
        }

        Ok(Self {
            requests: RawSocket::open(SockProtocol::NetlinkNetFilter)?,
            events,
            timeouts: Timeouts::read()?,
        })
    }

    /// Passes all connections to `take`.
    ///
    /// # Errors
    /// The kernel's answer can't be read.
    pub fn all(&self, mut take: impl FnMut(CountedConnection)) -> io::Result<()> {
        let now = now();
        let all = self
            .requests
            .request(kind(IPCTNL_MSG_CT_GET), DUMP, &[0; HEADER])?;

        for message in &all {
            if let Some(connection) = read(&message.body, now, &self.timeouts) {
                take(connection);
            }
        }
        Ok(())
    }

    /// Passes the connections that have ended since the last call to `take`, without waiting.
    /// Returns false if some are missing because the buffer was full.
    ///
    /// # Errors
    /// The kernel's notifications can't be read.
    pub fn ended(&self, mut take: impl FnMut(CountedConnection)) -> io::Result<bool> {
        let (messages, is_complete) = match self.events.notifications()? {
            Notifications::Messages(messages) => (messages, true),
            Notifications::Overflow(messages) => (messages, false),
        };

        let now = now();
        for message in &messages {
            if let Some(mut connection) = read(&message.body, now, &self.timeouts) {
                connection.is_over = true;
                take(connection);
            }
        }
        Ok(is_complete)
    }
}

fn now() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// Timeouts of connection tracking. The kernel reports the remaining time of a connection; the
/// difference is the time since its last packet.
#[derive(Clone, Debug, Default)]
struct Timeouts {
    tcp: [Duration; TCP_STATES.len()],
    udp: Duration,
    udp_stream: Duration,
    others: Duration,
}

impl Timeouts {
    /// Reads the values of the calling thread's namespace.
    fn read() -> io::Result<Self> {
        let mut tcp = [Duration::ZERO; TCP_STATES.len()];
        for (state, name) in TCP_STATES.iter().enumerate().skip(1) {
            tcp[state] = read_timeout(name)?;
        }

        Ok(Self {
            tcp,
            udp: read_timeout("udp_timeout")?,
            udp_stream: read_timeout("udp_timeout_stream")?,
            others: read_timeout("icmp_timeout")?,
        })
    }

    fn with(&self, proto: u8, state: u8, is_assured: bool) -> Duration {
        match proto {
            TCP => self
                .tcp
                .get(usize::from(state))
                .copied()
                .unwrap_or_default(),
            UDP if is_assured => self.udp_stream,
            UDP => self.udp,
            _ => self.others,
        }
    }
}

fn read_timeout(name: &str) -> io::Result<Duration> {
    let value = sysctl::read(&format!("net/netfilter/nf_conntrack_{name}"))?;
    let seconds = value.and_then(|text| text.parse().ok());
    Ok(Duration::from_secs(seconds.unwrap_or_default()))
}

/// Parses a connection. Returns `None` if the kernel has not counted it from its beginning.
fn read(body: &[u8], now: Duration, timeouts: &Timeouts) -> Option<CountedConnection> {
    let all = body.get(HEADER..)?;
    let original = attribute(all, CTA_TUPLE_ORIG)?;
    let reply = attribute(all, CTA_TUPLE_REPLY)?;
    let transport = attribute(original, CTA_TUPLE_PROTO)?;
    let proto = *attribute(transport, CTA_PROTO_NUM)?.first()?;
    let [from, to] = addresses(original)[..] else {
        return None;
    };
    let [translated_to, _] = addresses(reply)[..] else {
        return None;
    };

    let times = attribute(all, CTA_TIMESTAMP)?;
    let began = timestamp(times, CTA_TIMESTAMP_START)?;
    let ended = timestamp(times, CTA_TIMESTAMP_STOP);

    let state = attribute(all, CTA_PROTOINFO)
        .and_then(|info| attribute(info, CTA_PROTOINFO_TCP))
        .and_then(|tcp| attribute(tcp, CTA_PROTOINFO_TCP_STATE)?.first().copied())
        .unwrap_or_default();
    let is_assured = attribute(all, CTA_STATUS).and_then(be32)? & ASSURED != 0;
    let left = attribute(all, CTA_TIMEOUT).and_then(be32).unwrap_or(0);
    let idle = timeouts
        .with(proto, state, is_assured)
        .saturating_sub(Duration::from_secs(left.into()));
    let until = ended.unwrap_or(now);

    Some(CountedConnection {
        id: be32(attribute(all, CTA_ID)?)?,
        proto,
        from: SocketAddr::new(from, port(transport, CTA_PROTO_SRC_PORT)),
        via: via(all),
        to: SocketAddr::new(to, port_or_type(transport)),
        translated_to: SocketAddr::new(translated_to, translated_port(reply, transport)),
        sent: volume(attribute(all, CTA_COUNTERS_ORIG)?)?,
        received: volume(attribute(all, CTA_COUNTERS_REPLY)?)?,
        began,
        last: until.saturating_sub(idle).clamp(began, until.max(began)),
        is_over: ended.is_some() || state >= TIME_WAIT,
    })
}

/// Returns 0 for protocols without ports.
fn port(transport: &[u8], which: u16) -> u16 {
    let bytes = attribute(transport, which).and_then(|port| port.try_into().ok());
    bytes.map_or(0, u16::from_be_bytes)
}

fn port_or_type(transport: &[u8]) -> u16 {
    let byte = |kind| Some(u16::from(*attribute(transport, kind)?.first()?));
    [CTA_PROTO_ICMP_TYPE, CTA_PROTO_ICMPV6_TYPE]
        .into_iter()
        // The attribute for the code has the next number.
        .find_map(|kind| Some(byte(kind)? << 8 | byte(kind + 1)?))
        .unwrap_or_else(|| port(transport, CTA_PROTO_DST_PORT))
}

/// Returns the source port of the replies. For ICMP, this is the type and code of the request.
fn translated_port(reply: &[u8], transport: &[u8]) -> u16 {
    let answers =
        attribute(reply, CTA_TUPLE_PROTO).filter(|t| attribute(t, CTA_PROTO_SRC_PORT).is_some());
    answers.map_or_else(|| port_or_type(transport), |t| port(t, CTA_PROTO_SRC_PORT))
}

fn volume(counters: &[u8]) -> Option<Volume> {
    Some(Volume {
        packets: be64(attribute(counters, CTA_COUNTERS_PACKETS)?)?,
        bytes: be64(attribute(counters, CTA_COUNTERS_BYTES)?)?,
    })
}

fn timestamp(times: &[u8], which: u16) -> Option<Duration> {
    be64(attribute(times, which)?).map(Duration::from_nanos)
}
