//! Connected sockets for the peers' addresses, on the same port as the main socket, which receives
//! from everybody. A connected socket caches its route, whereas the main one looks it up for each
//! datagram. They are only an optimisation: all are read alike, and what a connected socket can't
//! send is sent by the main one.
//!
//! A connected socket also keeps the source address that it had when it was connected. So when
//! paths or the host's routes may have changed, weft checks whether that address is still right.
//!
//! Closing a socket discards its queue. So a socket that is no longer needed is first retired, and
//! closed later.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use weft_model::underlay::UdpEnds;

use crate::socket::id::{Family, Share, SocketId};
use crate::socket::readiness::{Readiness, Source};
use crate::socket::udp::UdpPort;

/// Maximum number of connected sockets. Before Linux 6.13, the kernel searches all sockets of a
/// port for each received datagram.
const MAX: usize = 32;

/// The connected socket for one peer address.
#[derive(Debug)]
pub(crate) struct PeerSocket {
    id: SocketId,
    peer: UdpEnds,
    /// Source address on the route to the peer when the socket was opened.
    source: Option<IpAddr>,
    port: UdpPort,
    is_retired: AtomicBool,
}

impl PeerSocket {
    fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }
}

impl Deref for PeerSocket {
    type Target = UdpPort;

    fn deref(&self) -> &UdpPort {
        &self.port
    }
}

/// All connected sockets.
#[derive(Debug, Default)]
pub(crate) struct PeerSockets {
    sockets: RwLock<Vec<Arc<PeerSocket>>>,
    registry: Mutex<Registry>,
    is_gro_off: AtomicBool,
}

/// Numbers the sockets and registers them with their readers. Its lock serialises all changes.
#[derive(Debug, Default)]
struct Registry {
    /// Number of the last opened socket.
    last: u32,
    /// The threads that read the sockets.
    readers: Vec<(Share, Arc<Readiness>)>,
}

impl Registry {
    fn readers(&self, id: SocketId) -> impl Iterator<Item = &Readiness> {
        let readers = self.readers.iter().filter(move |(share, _)| share.has(id));
        readers.map(|(_, readiness)| &**readiness)
    }

    /// Returns a new ID. IDs repeat after 2^32 sockets, long after the first ones are closed.
    fn next_id(&mut self, family: Family) -> SocketId {
        self.last = self.last.checked_add(1).unwrap_or(1);
        SocketId {
            family,
            number: self.last,
        }
    }

    /// Registers a socket with the threads that read it.
    fn register(&self, socket: &PeerSocket) -> io::Result<()> {
        self.readers(socket.id)
            .try_for_each(|reader| reader.add(socket.as_fd(), Source::Socket(socket.id)))
    }

    fn deregister(&self, socket: &PeerSocket) {
        for reader in self.readers(socket.id) {
            reader.remove(socket.as_fd());
        }
    }
}

impl PeerSockets {
    /// Adds a thread that reads the sockets of `share`. Must be called before the first socket is
    /// opened.
    pub(crate) fn add_reader(&self, share: Share, readiness: Arc<Readiness>) {
        self.registry().readers.push((share, readiness));
    }

    /// Returns the socket for an address.
    pub(crate) fn towards(&self, peer: impl Into<UdpEnds>) -> Option<Arc<PeerSocket>> {
        let peer = peer.into();
        self.find(|socket| socket.peer == peer && !socket.is_retired())
    }

    pub(crate) fn get(&self, id: SocketId) -> Option<Arc<PeerSocket>> {
        self.find(|socket| socket.id == id)
    }

    fn find(&self, matches: impl Fn(&PeerSocket) -> bool) -> Option<Arc<PeerSocket>> {
        let sockets = self.sockets();
        sockets.iter().find(|socket| matches(socket)).cloned()
    }

    /// Switches GRO on or off for all connected sockets.
    pub(crate) fn set_gro(&self, enabled: bool) -> io::Result<()> {
        // New sockets read `is_gro_off` under this lock.
        let _registry = self.registry();
        self.is_gro_off.store(!enabled, Ordering::Relaxed);

        let sockets = self.sockets();
        sockets
            .iter()
            .try_for_each(|socket| socket.set_gro(enabled))
    }

    /// Opens and closes sockets so that there is one for each of these addresses, up to [`MAX`].
    /// `main_socket` returns the main socket. With `ask_routes`, a socket is replaced if `source`
    /// returns another source address than it has.
    pub(crate) fn reconcile<'a>(
        &self,
        wanted: &[UdpEnds],
        main_socket: impl Fn(SocketAddr) -> Option<&'a UdpPort>,
        source: impl Fn(UdpEnds) -> Option<IpAddr>,
        ask_routes: bool,
    ) {
        let wanted = &wanted[..wanted.len().min(MAX)];
        let mut registry = self.registry();
        let before = self.sockets().clone();
        let (drained, mut sockets): (Vec<_>, Vec<_>) = before
            .into_iter()
            .partition(|socket| socket.is_retired() && !socket.has_input());

        for socket in sockets.iter().filter(|socket| !socket.is_retired()) {
            let is_obsolete = !wanted.contains(&socket.peer)
                || (ask_routes && source(socket.peer) != socket.source);
            if is_obsolete {
                socket.is_retired.store(true, Ordering::Relaxed);
                socket.port.retire();
            }
        }

        for &peer in wanted {
            let has_socket = sockets.iter().any(|s| s.peer == peer && !s.is_retired());
            if !has_socket && let Some(main_socket) = main_socket(peer.to) {
                // If no connected socket can be opened, the main one is used.
                sockets.extend(self.open(&mut registry, main_socket, peer, source(peer)));
            }
        }

        *self.sockets.write().unwrap_or_else(PoisonError::into_inner) = sockets;
        for socket in drained {
            registry.deregister(&socket);
        }
    }

    fn open(
        &self,
        registry: &mut Registry,
        main_socket: &UdpPort,
        peer: UdpEnds,
        source: Option<IpAddr>,
    ) -> io::Result<Arc<PeerSocket>> {
        let port = main_socket.connected_to(peer)?;
        port.set_gro(!self.is_gro_off.load(Ordering::Relaxed))?;

        let socket = PeerSocket {
            id: registry.next_id(Family::of(peer.to)),
            peer,
            source,
            port,
            is_retired: AtomicBool::new(false),
        };
        registry.register(&socket)?;
        Ok(Arc::new(socket))
    }

    fn sockets(&self) -> RwLockReadGuard<'_, Vec<Arc<PeerSocket>>> {
        self.sockets.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, Ipv6Addr};
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};
    use weft_model::underlay::UnderlayAddr;

    use crate::socket::BindAddresses;
    use crate::socket::underlay::Underlay;
    use crate::socket::underlay::tests::{any, any_on, received, run_of};

    /// Waits for the main sockets and the peers' sockets, like a packet thread.
    fn reader(underlay: &Underlay) -> Arc<Readiness> {
        let readiness = Arc::new(Readiness::new().unwrap());
        for family in Family::ALL {
            let socket = underlay.socket(family, 0).unwrap();
            let main = Source::Socket(SocketId::main(family));
            readiness.add(socket, main).unwrap();
            underlay
                .peers
                .add_reader(Share::whole(family), readiness.clone());
        }
        readiness
    }

    /// Returns the number of the only socket that received something, and the received data.
    fn came(underlay: &Underlay, readiness: &Readiness) -> (u32, Vec<u8>) {
        let came = readiness.wait(2000).unwrap();
        let ids: Vec<_> = came.sockets().collect();
        let [id] = ids[..] else {
            panic!("{ids:?}");
        };
        (id.number, received(&underlay.socket_by_id(id).unwrap()).0)
    }

    fn address(of: &Underlay, family: Family) -> SocketAddr {
        let ip: IpAddr = match family {
            Family::V4 => Ipv4Addr::LOCALHOST.into(),
            Family::V6 => Ipv6Addr::LOCALHOST.into(),
        };
        (ip, of.port()).into()
    }

    #[test]
    #[ignore = "needs root"]
    fn a_peer_uses_its_own_socket_on_the_same_port() {
        for family in Family::ALL {
            let (me, peer, stranger) = (any().unwrap(), any().unwrap(), any().unwrap());
            let readiness = reader(&me);
            let [mine, its] = [&me, &peer].map(|of| address(of, family));
            me.reconcile_peer_sockets(&[its.into()], false);
            peer.send_run(mine, 0, run_of(b"peer", 4)).unwrap();
            assert_eq!(came(&me, &readiness), (1, b"peer".to_vec()));
            stranger.send_run(mine, 0, run_of(b"other", 5)).unwrap();
            assert_eq!(came(&me, &readiness), (0, b"other".to_vec()));
            // The peer still knows the host by the address it had.
            let back = reader(&peer);
            peer.reconcile_peer_sockets(&[mine.into()], false);
            me.send_run(its, 0, run_of(&[7; 300], 100)).unwrap();
            assert_eq!(came(&peer, &back), (1, vec![7; 300]));
            // The main socket is used when the address no longer belongs to a peer.
            me.reconcile_peer_sockets(&[], false);
            peer.send_run(mine, 0, run_of(b"again", 5)).unwrap();
            assert_eq!(came(&me, &readiness), (0, b"again".to_vec()));
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_change_of_the_path_loses_no_datagram() {
        for family in Family::ALL {
            let (me, peer) = (any().unwrap(), any().unwrap());
            let readiness = reader(&me);
            let [mine, its] = [&me, &peer].map(|of| address(of, family));
            me.reconcile_peer_sockets(&[its.into()], false);
            let own = me.peers.towards(its).unwrap();
            peer.send_run(mine, 0, run_of(b"queued", 6)).unwrap();
            crate::system::sys::wait_readable([own.as_fd()], 2000).unwrap();
            for _ in 0..2 {
                me.reconcile_peer_sockets(&[], false);
            }
            assert_eq!(came(&me, &readiness), (1, b"queued".to_vec()));
            // A thread that still holds the socket falls back to the main one.
            assert!(own.send(its, run_of(b"late", 4)).is_err());
            me.reconcile_peer_sockets(&[], false);
            assert!(me.peers.sockets().is_empty());
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn sockets_are_kept_while_their_peer_exists_and_their_number_is_limited() {
        let me = any().unwrap();
        let peers: Vec<UdpEnds> = (1..=60)
            .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())
            .collect();
        let places = || -> Vec<Option<u32>> {
            let socket = |to: &UdpEnds| Some(me.peers.towards(*to)?.id.number);
            peers.iter().map(socket).collect()
        };
        me.reconcile_peer_sockets(&peers, false);
        let before = places();
        assert!(before[..MAX].iter().all(Option::is_some));
        assert!(before[MAX..].iter().all(Option::is_none));
        me.reconcile_peer_sockets(&peers[1..], true);
        let after = places();
        assert_eq!(after[1..MAX], before[1..MAX]);
        assert_eq!((after[0], after[MAX].is_some()), (None, true));
    }

    #[test]
    #[ignore = "needs root"]
    fn gro_can_be_switched_for_existing_and_new_sockets() {
        let (me, peer) = (any().unwrap(), any().unwrap());
        let [mine, its] = [&me, &peer].map(|of| address(of, Family::V4));
        let joined = || {
            peer.send_run(mine, 0, run_of(&[7; 3000], 1000)).unwrap();
            let own = me.peers.towards(its).unwrap();
            let (bytes, _, _) = received(&own);
            let is_whole = bytes.len() == 3000;
            for _ in 0..if is_whole { 0 } else { 2 } {
                received(&own);
            }
            is_whole
        };
        me.reconcile_peer_sockets(&[its.into()], false);
        assert!(joined());
        me.peers.set_gro(false).unwrap();
        assert!(!joined());
        me.reconcile_peer_sockets(&[], false);
        me.reconcile_peer_sockets(&[its.into()], false);
        assert!(!joined());
    }

    #[test]
    #[ignore = "needs root"]
    fn no_socket_is_opened_from_another_namespace() {
        let (me, peer) = (any().unwrap(), any().unwrap());
        let its = address(&peer, Family::V4);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
                me.reconcile_peer_sockets(&[its.into()], false);
            });
        });
        assert!(me.peers.towards(its).is_none());
    }

    fn ip(line: &str) {
        let status = Command::new("ip").args(line.split_whitespace()).status();
        assert!(status.unwrap().success(), "ip {line}");
    }

    #[test]
    #[ignore = "needs root"]
    fn a_changed_source_address_is_used() {
        let scene = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
            ip("link set lo up");
            ip("addr add 192.0.2.1/32 dev lo");
            ip("addr add 192.0.2.2/32 dev lo");
            ip("route add local 192.0.2.9 dev lo src 192.0.2.1");
            let everywhere = BindAddresses {
                v4: Ipv4Addr::UNSPECIFIED,
                v6: Ipv6Addr::UNSPECIFIED,
            };
            let (me, peer) = (any_on(everywhere).unwrap(), any_on(everywhere).unwrap());
            let its = SocketAddr::from(([192, 0, 2, 9], peer.port()));
            let seen_from = || {
                me.send_run(its, 0, run_of(b"hello", 5)).unwrap();
                let mut buffer = [0; 10];
                let mut meta = [quinn_udp::RecvMeta::default()];
                let mut buffers = [io::IoSliceMut::new(&mut buffer)];
                crate::system::sys::wait_readable([peer.v4.as_fd()], 2000).unwrap();
                assert_eq!(peer.v4.receive(&mut buffers, &mut meta).unwrap(), 1);
                meta[0].addr.ip()
            };
            let [first, second] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
            me.reconcile_peer_sockets(&[its.into()], false);
            assert_eq!(seen_from(), first);
            // Both addresses still exist, so only the route shows the change.
            ip("route replace local 192.0.2.9 dev lo src 192.0.2.2");
            let number = me.peers.towards(its).unwrap().id.number;
            me.reconcile_peer_sockets(&[its.into()], true);
            assert_eq!(seen_from(), second);
            let anew = me.peers.towards(its).unwrap().id.number;
            assert_ne!(anew, number);
            me.reconcile_peer_sockets(&[its.into()], true);
            assert_eq!(me.peers.towards(its).unwrap().id.number, anew);
            // The address is gone. Before any route is checked, the main socket sends what the
            // connected one can't.
            ip("route replace local 192.0.2.9 dev lo src 192.0.2.1");
            ip("addr del 192.0.2.2/32 dev lo");
            assert_eq!(seen_from(), first);
        };
        std::thread::spawn(scene).join().unwrap();
    }

    /// Returns the sender of the only datagram that waits at `at`.
    fn seen_from(at: &UdpPort) -> SocketAddr {
        let mut buffer = [0; 10];
        let mut meta = [quinn_udp::RecvMeta::default()];
        let mut buffers = [io::IoSliceMut::new(&mut buffer)];
        assert_eq!(
            crate::system::sys::wait_readable([at.as_fd()], 2000).unwrap(),
            [true]
        );
        assert_eq!(at.receive(&mut buffers, &mut meta).unwrap(), 1);
        meta[0].addr
    }

    #[test]
    #[ignore = "needs root"]
    fn a_reply_leaves_from_the_address_that_was_asked() {
        let scene = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
            ip("link set lo up");
            let everywhere = BindAddresses {
                v4: Ipv4Addr::UNSPECIFIED,
                v6: Ipv6Addr::UNSPECIFIED,
            };
            let all = [
                (Family::V4, ["192.0.2.1", "192.0.2.2", "192.0.2.9"]),
                (Family::V6, ["2001:db8::1", "2001:db8::2", "2001:db8::9"]),
            ];
            for (family, own) in all {
                own.iter()
                    .for_each(|own| ip(&format!("addr add {own} dev lo")));
                let own = own.map(|own| own.parse::<IpAddr>().unwrap());
                let (me, peer) = (any_on(everywhere).unwrap(), any_on(everywhere).unwrap());
                // By default, packets that a host sends to itself have their destination address as
                // source.
                let usual = own[2];
                let its = SocketAddr::new(usual, peer.port());
                for (requested, connected) in
                    own.into_iter().flat_map(|ip| [(ip, false), (ip, true)])
                {
                    let back = me.path_back(UnderlayAddr::UdpFrom(requested, its));
                    assert_eq!(back.source(), (requested != usual).then_some(requested));
                    let back = back.ends().unwrap();
                    me.reconcile_peer_sockets(&[back][..usize::from(connected)], true);
                    assert_eq!(me.peers.towards(back).is_some(), connected);
                    me.send_run(back, 0, run_of(b"answer", 6)).unwrap();
                    let at = peer.socket(family, 0).unwrap();
                    assert_eq!(seen_from(at), SocketAddr::new(requested, me.port()));
                }
            }
        };
        std::thread::spawn(scene).join().unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn a_pending_icmp_error_loses_no_datagram() {
        let (me, peer) = (any().unwrap(), any().unwrap());
        let its = address(&peer, Family::V4);
        me.reconcile_peer_sockets(&[its.into()], false);
        drop(peer);
        // There is no listener. The kernel reports that error at the socket's next call.
        let own = me.peers.towards(its).unwrap();
        me.send_run(its, 0, run_of(b"nobody", 6)).unwrap();
        crate::system::sys::wait_readable([own.as_fd()], 2000).unwrap();
        let (peer, _) = (
            std::net::UdpSocket::bind(its).unwrap(),
            me.send_run(its, 0, run_of(b"hello", 5)).unwrap(),
        );
        let mut buffer = [0; 10];
        assert_eq!(peer.recv(&mut buffer).unwrap(), 5);
    }
}
