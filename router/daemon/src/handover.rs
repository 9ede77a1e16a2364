//! Replaces a daemon without interruption: the successor takes over the descriptors, so that next
//! hops, queues and listeners are kept. At no time do both read from the same descriptor or write
//! to the same database.
//!
//! ```text
//! successor (weft restart)        predecessor (the daemon that runs)
//!   POST /v1/handover, upgrade ─▶   begin: new clients wait in the listener's queue;
//!                                   core, kernel thread and disk end in order;
//!                                   packets are still carried
//!   ◀── descriptors, released ───   the state directory is unlocked
//!   locks the state directory, opens the database
//!   ─── take ───────────────────▶   packet threads, name servers and listeners' tasks end
//!   ◀── stopped ─────────────────   packets and queries now wait in the kernel's queues
//!   reads the descriptors, renews its sessions
//!   ─── up ─────────────────────▶   exits without removing anything
//! ```
//!
//! The predecessor keeps the descriptors until `up`. If the connection breaks before that, because
//! the successor failed or was killed, it starts again with them. If the successor hangs, it is
//! killed first, because it would keep the state directory locked.
//!
//! A successor hangs if it has not begun to read packets after five seconds, not counting time in
//! which it needs a processor or the disk. After `up`, the predecessor remains only for connections
//! that pass through it: those of the host's own programs to published ports, and those with a
//! PROXY protocol header.
//!
//! The new daemon checks each inherited descriptor before it uses it: for the TAP interface, its
//! name, type and namespace; for a socket, its address and namespace. It replaces descriptors that
//! do not match. It does not set the MAC address of an inherited TAP interface, because even
//! setting the same address makes the kernel delete the neighbour entries.

mod channel;
mod handing;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use hyper::body::Bytes;
use hyper::header::{CONNECTION, HOST, UPGRADE};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tracing::warn;
use weft_carrier::Descriptors;
use weft_host::containers::names_inside::{NamespaceSockets, Purpose};
use weft_host::publish::relays::Relays;
use weft_host::system::{http, threads};
use weft_model::control::{ErrorBody, SOCKET};
use weft_model::objects::Published;

use self::channel::{Channel, Message};
pub(crate) use self::handing::{Handing, Outcome};

/// The protocol by which the control socket's connection is upgraded.
pub(crate) const PROTOCOL: &str = "weft-handover";

/// Timeout for answers that need no work, with a margin for overloaded machines.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the predecessor's release, which waits for containers that are being attached, and
/// for the disk.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the successor to open the database, which takes milliseconds. Meanwhile, this node
/// does not answer gossip, and members would consider it dead after a few seconds.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval for checking whether a successor that prepares is slow or hangs.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for the rest of the successor's start.
const START_TIMEOUT: Duration = Duration::from_secs(90);

const TAP: &str = "tap";
const UDP4: &str = "udp4";
const UDP6: &str = "udp6";
const TCP: &str = "tcp";
const CONTROL: &str = "control";
const DNS_UDP: &str = "dns-udp";
const DNS_TCP: &str = "dns-tcp";
const PLACEHOLDER: &str = "placeholder";
const SHIELD: &str = "shield";
const LAN_MARKER: &str = "lan-marker";
/// Name servers in containers.
const INSIDE: [(&str, Purpose); 3] = [
    ("inside-rules", Purpose::Rules),
    ("inside-udp", Purpose::Udp),
    ("inside-tcp", Purpose::Tcp),
];

/// Descriptors that pass from one daemon to the next.
#[derive(Debug, Default)]
pub(crate) struct Inheritance {
    /// TAP device and sockets of the tunnels.
    pub(crate) carrier: Descriptors,
    /// Listener of the control socket, in which clients wait.
    pub(crate) control: Option<OwnedFd>,
    /// Sockets of the name server.
    pub(crate) dns_udp: Vec<OwnedFd>,
    pub(crate) dns_tcp: Vec<OwnedFd>,
    /// Listeners of published ports.
    pub(crate) placeholders: BTreeMap<Published, OwnedFd>,
    /// Owns the extra filter of the `vxlan` carrier.
    pub(crate) shield: Option<OwnedFd>,
    /// Keeps the interface that shows that this host serves a LAN.
    pub(crate) lan_marker: Option<OwnedFd>,
    /// Sockets of name servers in containers.
    pub(crate) inside: NamespaceSockets,
    /// Counter of relayed connections. It is used only if the same process starts again.
    pub(crate) relays: Relays,
}

/// A descriptor with its name in the protocol.
struct NamedDescriptor<'a> {
    name: &'static str,
    /// Published port of a placeholder.
    port: Option<Published>,
    fd: &'a OwnedFd,
}

impl<'a> NamedDescriptor<'a> {
    fn new(name: &'static str, fd: &'a OwnedFd) -> Self {
        let port = None;
        Self { name, port, fd }
    }
}

impl Inheritance {
    /// Takes out the sockets of the name server.
    pub(crate) fn name_server(&mut self) -> weft_dns::Sockets {
        let udp = std::mem::take(&mut self.dns_udp).into_iter();
        let tcp = std::mem::take(&mut self.dns_tcp).into_iter();
        weft_dns::Sockets {
            udp: udp.map(Into::into).collect(),
            tcp: tcp.map(Into::into).collect(),
        }
    }

    fn parts(&self) -> impl Iterator<Item = NamedDescriptor<'_>> {
        let Descriptors { taps, v4, v6, tcp } = &self.carrier;
        let by_name = [
            (UDP4, v4.as_slice()),
            (UDP6, v6.as_slice()),
            (CONTROL, self.control.as_slice()),
            (SHIELD, self.shield.as_slice()),
            (LAN_MARKER, self.lan_marker.as_slice()),
            (TAP, taps),
            (TCP, tcp),
            (DNS_UDP, &self.dns_udp),
            (DNS_TCP, &self.dns_tcp),
        ];

        let mut parts = Vec::new();
        for (name, descriptors) in by_name {
            parts.extend(descriptors.iter().map(|fd| NamedDescriptor::new(name, fd)));
        }
        for (purpose, fd) in &self.inside {
            if let Some((name, _)) = INSIDE.into_iter().find(|(_, known)| known == purpose) {
                parts.push(NamedDescriptor::new(name, fd));
            }
        }
        for (port, fd) in &self.placeholders {
            parts.push(NamedDescriptor {
                name: PLACEHOLDER,
                port: Some(*port),
                fd,
            });
        }
        parts.into_iter()
    }

    /// Adds a received descriptor. Unknown ones are closed.
    fn add(&mut self, name: &str, port: Option<Published>, fd: OwnedFd) {
        match (name, port) {
            (TAP, _) => self.carrier.taps.push(fd),
            (UDP4, _) => self.carrier.v4 = Some(fd),
            (UDP6, _) => self.carrier.v6 = Some(fd),
            (TCP, _) => self.carrier.tcp.push(fd),
            (CONTROL, _) => self.control = Some(fd),
            (SHIELD, _) => self.shield = Some(fd),
            (LAN_MARKER, _) => self.lan_marker = Some(fd),
            (DNS_UDP, _) => self.dns_udp.push(fd),
            (DNS_TCP, _) => self.dns_tcp.push(fd),
            (PLACEHOLDER, Some(port)) => drop(self.placeholders.insert(port, fd)),
            _ => match INSIDE.into_iter().find(|(known, _)| *known == name) {
                Some((_, purpose)) => self.inside.push((purpose, fd)),
                None => warn!(
                    name,
                    "the previous daemon handed over a descriptor with an unknown name"
                ),
            },
        }
    }
}

/// The previous daemon, from its successor's view. It resumes if this is dropped before
/// [`Predecessor::finish`].
pub(crate) struct Predecessor(Channel);

impl Predecessor {
    /// Requests a handover from the daemon of this run directory.
    pub(crate) async fn request(run_dir: &Path) -> Result<Self> {
        let stream = UnixStream::connect(run_dir.join(SOCKET))
            .await
            .context("the running daemon does not answer")?;
        let request = Request::post(weft_client::routes::HANDOVER.path())
            .header(HOST, "weft")
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, PROTOCOL)
            .body(Bytes::new())?;

        let mut answer = tokio::time::timeout(TIMEOUT, http::send(stream, request))
            .await
            .context("the running daemon does not answer")??;
        if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            let body = answer.read_body(usize::MAX).await?.to_bytes();
            match serde_json::from_slice::<ErrorBody>(&body) {
                Ok(error) => bail!("{}", error.error),
                Err(_) => bail!("the running daemon does not support a handover"),
            }
        }

        let channel = into_channel(answer.upgrade().await?)?;
        channel.send(&Message::Begin, None).await?;
        Ok(Self(channel))
    }

    /// Receives the descriptors. Afterwards, the state directory is unlocked.
    pub(crate) async fn receive_descriptors(&mut self) -> Result<Inheritance> {
        let mut inheritance = Inheritance::default();
        loop {
            match self.0.receive(RELEASE_TIMEOUT).await.context(LOST)? {
                (Message::Descriptor { name, place }, Some(fd)) => {
                    let port = place.map(|(proto, addr, port)| Published::one(proto, addr, port));
                    inheritance.add(&name, port, fd);
                }
                (Message::Released, _) => return Ok(inheritance),
                (message, _) => bail!("unexpected message {message:?} from the running daemon"),
            }
        }
    }

    /// Waits until the predecessor no longer reads the descriptors.
    pub(crate) async fn take_over(&mut self) -> Result<()> {
        self.0.send(&Message::Take, None).await.context(LOST)?;
        self.0.expect(Message::Stopped, TIMEOUT).await.context(LOST)
    }

    /// Reports that the start is complete, so that the predecessor exits.
    pub(crate) async fn finish(self) {
        // Fails if it has exited already.
        let _ = self.0.send(&Message::Up, None).await;
    }
}

const LOST: &str = "the running daemon aborted the handover";

/// The next daemon, from its predecessor's view.
pub(crate) struct Successor(Channel);

impl Successor {
    /// Accepts a successor on an upgraded connection, after its first message.
    pub(crate) async fn accept(upgrade: OnUpgrade) -> Result<Self> {
        let upgraded = tokio::time::timeout(TIMEOUT, upgrade).await??;
        let mut channel = into_channel(upgraded)?;
        channel.expect(Message::Begin, TIMEOUT).await?;
        Ok(Self(channel))
    }

    /// Sends duplicates of the descriptors, and waits until the successor is ready to read them.
    pub(crate) async fn send_descriptors(&mut self, inheritance: &Inheritance) -> io::Result<()> {
        for part in inheritance.parts() {
            let message = Message::Descriptor {
                name: part.name.to_owned(),
                place: part.port.map(|port| (port.proto, port.addr, port.port)),
            };
            self.0.send(&message, Some(part.fd.as_fd())).await?;
        }

        self.0.send(&Message::Released, None).await?;
        let ready = self.prepared().await;
        self.kill_if_late(ready)
    }

    /// Waits for the successor to open the database. Time in which it needs a processor or the disk
    /// does not count towards `PREPARE_TIMEOUT`, because this daemon could not resume any faster.
    async fn prepared(&mut self) -> io::Result<()> {
        let begun = Instant::now();
        let mut idle = Duration::ZERO;

        while idle < PREPARE_TIMEOUT && begun.elapsed() < START_TIMEOUT {
            match self.0.expect(Message::Take, CHECK_INTERVAL).await {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
                outcome => return outcome,
            }
            if !self.0.peer().is_ok_and(threads::is_busy) {
                idle += CHECK_INTERVAL;
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Confirms that this process no longer reads the descriptors, and waits for the end of the
    /// successor's start.
    pub(crate) async fn resign(mut self) -> io::Result<()> {
        self.0.send(&Message::Stopped, None).await?;
        let up = self.0.expect(Message::Up, START_TIMEOUT).await;
        self.kill_if_late(up)
    }

    /// Kills a successor that timed out, so that it can't resume later, when the predecessor runs
    /// again.
    fn kill_if_late(&self, outcome: io::Result<()>) -> io::Result<()> {
        if let Err(error) = &outcome
            && error.kind() == io::ErrorKind::TimedOut
        {
            self.0.kill_peer()?;
        }
        outcome
    }
}

fn into_channel(upgraded: Upgraded) -> Result<Channel> {
    let Ok(parts) = upgraded.downcast::<TokioIo<UnixStream>>() else {
        bail!("the connection to the control socket has an unexpected type");
    };
    Ok(Channel::new(parts.io.into_inner(), parts.read_buf.to_vec()))
}

#[cfg(test)]
mod tests {
    use weft_model::Proto;

    use super::*;

    fn descriptor() -> OwnedFd {
        std::io::pipe().unwrap().0.into()
    }

    fn names(inheritance: &Inheritance) -> Vec<(&'static str, Option<Published>)> {
        let parts = inheritance.parts();
        parts.map(|part| (part.name, part.port)).collect()
    }

    #[test]
    fn successor_restores_every_descriptor() {
        let port = Published::one(Proto::Tcp, None, 8080);
        let given = Inheritance {
            carrier: Descriptors {
                taps: vec![descriptor(), descriptor()],
                v4: Some(descriptor()),
                v6: Some(descriptor()),
                tcp: vec![descriptor()],
            },
            control: Some(descriptor()),
            dns_udp: vec![descriptor()],
            dns_tcp: vec![descriptor()],
            placeholders: BTreeMap::from([(port, descriptor())]),
            shield: Some(descriptor()),
            lan_marker: Some(descriptor()),
            inside: INSIDE.map(|(_, purpose)| (purpose, descriptor())).into(),
            relays: Relays::default(),
        };
        let mut taken = Inheritance::default();
        for part in given.parts() {
            taken.add(part.name, part.port, part.fd.try_clone().unwrap());
        }
        taken.add("of-a-later-weft", None, descriptor());
        assert_eq!(names(&given).len(), 14);
        assert_eq!(names(&taken), names(&given));
    }
}
