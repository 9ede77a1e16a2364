//! The WireGuard sessions of all devices. boringtun implements the protocol. This module finds the
//! device of a datagram, follows its address, and checks the sources of its packets. No I/O.
//!
//! INVARIANT: only an authentic datagram changes a device's path, and a packet passes only with the
//! device's own source address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519;
use weft_model::objects::PublicKey;
use weft_model::underlay::UdpEnds;
use weft_model::{EndpointId, Secret};

/// Longest datagram in bytes. boringtun panics if a buffer is too short, so longer ones never reach
/// it.
pub(crate) const MAX_DATAGRAM: usize = 2048;
/// Bytes that WireGuard adds to a packet.
pub(crate) const OVERHEAD: usize = 32;
/// Above this many handshakes per second, a sender must first prove its address with a cookie.
/// After a restart, all 256 devices that a host may have answer at once.
const MAX_HANDSHAKES: u64 = 400;
/// Seconds after which a silent device counts as disconnected: two keepalives are missing.
const MAX_SILENCE: u32 = 60;
/// boringtun uses the low byte of a session's index itself.
const INDEX_SHIFT: u32 = 8;

pub(crate) type Buffer = [u8; MAX_DATAGRAM];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    pub id: EndpointId,
    pub key: PublicKey,
    pub ip: Ipv4Addr,
    pub ip6: Ipv6Addr,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceState {
    /// Addresses of the last authentic datagram.
    pub path: Option<UdpEnds>,
    /// `None` without a valid session.
    pub handshake_age: Option<Duration>,
    /// Age of the last handshake, also if its session has expired.
    pub last_handshake: Option<Duration>,
    pub is_connected: bool,
}

struct Session {
    device: Device,
    tunnel: Tunn,
    path: Option<UdpEnds>,
    /// Seconds since the last authentic datagram.
    silence: u32,
    /// Time of the last handshake, as of the last tick.
    handshake: Option<Instant>,
}

impl Session {
    fn state(&self) -> DeviceState {
        let handshake_age = self.tunnel.time_since_last_handshake();
        DeviceState {
            path: self.path,
            handshake_age,
            last_handshake: handshake_age.or(self.handshake.map(|time| time.elapsed())),
            is_connected: handshake_age.is_some() && self.silence < MAX_SILENCE,
        }
    }
}

pub(crate) struct Sessions {
    secret: x25519::StaticSecret,
    public: x25519::PublicKey,
    limiter: RateLimiter,
    /// A limiter that never asks for a cookie. The tunnels use it, because their cookie replies
    /// would look like responses to authentic datagrams.
    unlimited: Arc<RateLimiter>,
    by_number: BTreeMap<u32, Session>,
}

impl Sessions {
    pub(crate) fn new(secret: &Secret<32>) -> Self {
        let secret = x25519::StaticSecret::from(*secret.expose());
        let public = x25519::PublicKey::from(&secret);
        Self {
            limiter: RateLimiter::new(&public, MAX_HANDSHAKES),
            unlimited: Arc::new(RateLimiter::new(&public, u64::MAX)),
            by_number: BTreeMap::new(),
            secret,
            public,
        }
    }

    /// Adds a device and returns its number. `path` is known after a restart. The gateway then
    /// begins the handshake, because the device would use its old session for 15 s.
    pub(crate) fn add(
        &mut self,
        device: Device,
        path: Option<UdpEnds>,
        mut send: impl FnMut(UdpEnds, &[u8]),
    ) -> u32 {
        let number = (0..)
            .find(|number| !self.by_number.contains_key(number))
            .unwrap_or_default();
        let mut tunnel = Tunn::new(
            self.secret.clone(),
            device.key.0.into(),
            None,
            None,
            number,
            Some(self.unlimited.clone()),
        );

        if let Some(path) = path
            && let TunnResult::WriteToNetwork(datagram) =
                tunnel.format_handshake_initiation(&mut [0; MAX_DATAGRAM], false)
        {
            send(path, datagram);
        }

        self.by_number.insert(
            number,
            Session {
                device,
                tunnel,
                path,
                silence: 0,
                handshake: None,
            },
        );
        number
    }

    pub(crate) fn remove(&mut self, number: u32) {
        self.by_number.remove(&number);
    }

    pub(crate) fn states(&self) -> BTreeMap<EndpointId, DeviceState> {
        self.by_number
            .values()
            .map(|session| (session.device.id, session.state()))
            .collect()
    }

    /// Handles a datagram from anybody. If it has a packet, returns the device's number and the
    /// packet's length in `out`.
    pub(crate) fn open(
        &mut self,
        from: UdpEnds,
        datagram: &[u8],
        out: &mut Buffer,
        mut send: impl FnMut(UdpEnds, &[u8]),
    ) -> Option<(u32, usize)> {
        if datagram.len() > MAX_DATAGRAM {
            return None;
        }

        let packet = match self
            .limiter
            .verify_packet(Some(from.to.ip()), datagram, out)
        {
            Ok(packet) => packet,
            Err(TunnResult::WriteToNetwork(cookie)) => {
                send(from, cookie);
                return None;
            }
            Err(_) => return None,
        };

        let number = self.sender_of(&packet)?;
        let Session {
            device,
            tunnel,
            path,
            silence,
            ..
        } = self.by_number.get_mut(&number)?;
        let (source, length): (IpAddr, _) = match tunnel.decapsulate(None, datagram, out) {
            TunnResult::Err(_) => return None,
            // Any observer of a handshake can forge a cookie reply.
            _ if matches!(packet, Packet::PacketCookieReply(_)) => return None,
            TunnResult::WriteToTunnelV4(packet, source) => (source.into(), packet.len()),
            TunnResult::WriteToTunnelV6(packet, source) => (source.into(), packet.len()),
            result => {
                *path = Some(from);
                *silence = 0;
                if let TunnResult::WriteToNetwork(reply) = result {
                    send(from, reply);
                }

                // Sends the packets that waited for the session. A responder may do so only after
                // the initiator's first one.
                while !matches!(packet, Packet::HandshakeInit(_))
                    && let TunnResult::WriteToNetwork(queued) = tunnel.decapsulate(None, &[], out)
                {
                    send(from, queued);
                }
                return None;
            }
        };

        *path = Some(from);
        *silence = 0;
        (source == device.ip || source == device.ip6).then_some((number, length))
    }

    fn sender_of(&self, packet: &Packet<'_>) -> Option<u32> {
        let index = match packet {
            Packet::HandshakeInit(init) => {
                let key = parse_handshake_anon(&self.secret, &self.public, init)
                    .ok()?
                    .peer_static_public;
                return self.by_number.iter().find_map(|(number, session)| {
                    (session.device.key.0 == key).then_some(*number)
                });
            }
            Packet::HandshakeResponse(response) => response.receiver_idx,
            Packet::PacketCookieReply(reply) => reply.receiver_idx,
            Packet::PacketData(data) => data.receiver_idx,
        };
        Some(index >> INDEX_SHIFT)
    }

    /// Returns the destination and length of the datagram in `out`: the sealed packet, or a
    /// handshake for which the packet waits.
    pub(crate) fn seal(
        &mut self,
        number: u32,
        packet: &[u8],
        out: &mut Buffer,
    ) -> Option<(UdpEnds, usize)> {
        if packet.len() + OVERHEAD > MAX_DATAGRAM {
            return None;
        }

        let session = self.by_number.get_mut(&number)?;
        let path = session.path?;
        match session.tunnel.encapsulate(packet, out) {
            TunnResult::WriteToNetwork(datagram) => Some((path, datagram.len())),
            _ => None,
        }
    }

    /// Renews and expires sessions. Must be called once a second.
    pub(crate) fn tick(&mut self, mut send: impl FnMut(UdpEnds, &[u8])) {
        self.limiter.reset_count();

        let mut out = [0; MAX_DATAGRAM];
        for session in self.by_number.values_mut() {
            session.silence = session.silence.saturating_add(1);
            if let Some(age) = session.tunnel.time_since_last_handshake() {
                session.handshake = Instant::now().checked_sub(age);
            }

            let result = session.tunnel.update_timers(&mut out);
            if let TunnResult::WriteToNetwork(datagram) = result
                && let Some(path) = session.path
            {
                send(path, datagram);
            }
        }
    }
}
