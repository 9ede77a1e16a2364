//! The running carrier: starts the threads, hands them the peer table, and stops them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use weft_model::underlay::{Dscp, Offload, UdpEnds, UnderlayAddr};
use weft_model::{NodeId, layout};

use crate::counters::Counters;
use crate::error::CarrierError;
use crate::packet::offload::Offloads;
use crate::packet::run::Run;
use crate::path::group::GroupSender;
use crate::path::shared::{CarrierEvent, Shared};
use crate::path::table::{PeerTable, States, Table};
use crate::socket::BindAddresses;
use crate::socket::id::{Family, Share, SocketId};
use crate::socket::readiness::{Readiness, Source};
use crate::socket::source_ports::MAX_SOURCE_PORTS;
use crate::socket::tcp::Streams;
use crate::socket::underlay::Underlay;
use crate::system::descriptors::Descriptors;
use crate::system::waker::Waker;
use crate::thread::reception::Reception;
use crate::thread::stream_reader::{self, stream_loop};
use crate::thread::tap::Tap;
use crate::thread::threads::{
    Helpers, Receiver, receive_further, receive_loop, send_further, send_loop,
};

/// Configuration of a carrier.
#[derive(Debug)]
pub struct CarrierConfig {
    /// weft's network namespace.
    pub netns: OwnedFd,
    /// Name of the TAP in that namespace.
    pub tap_name: String,
    pub mtu: u32,
    /// UDP port; 0 takes any free one.
    pub port: u16,
    /// Port for TCP connections. `None` disables them.
    pub tcp_port: Option<u16>,
    /// Local IPv4 address; unspecified means all.
    pub bind_v4: Ipv4Addr,
    /// Local IPv6 address; unspecified means all.
    pub bind_v6: Ipv6Addr,
    /// How much of the inner packets' traffic class the outer header reveals.
    pub dscp: Dscp,
    /// Offloads to leave off.
    pub no_offload: Vec<Offload>,
    /// Number of TAP queues, from 1 to [`MAX_QUEUES`]. Each has one thread that reads it, and one
    /// per IP version that reads the sockets.
    pub queues: u8,
    /// Number of source ports to spread flows over, including the main port: 1 to
    /// [`MAX_SOURCE_PORTS`].
    pub source_ports: u8,
    /// Descriptors from a carrier that has stopped. Those that don't match this configuration are
    /// closed and reopened.
    pub given: Descriptors,
}

impl CarrierConfig {
    /// Returns the default configuration: `wu0` in the namespace `netns`, and `port` on all
    /// addresses.
    pub fn new(netns: OwnedFd, port: u16) -> Self {
        Self {
            netns,
            tap_name: layout::UDP_CARRIER.to_owned(),
            mtu: layout::DEVICE_MTU,
            port,
            tcp_port: None,
            bind_v4: Ipv4Addr::UNSPECIFIED,
            bind_v6: Ipv6Addr::UNSPECIFIED,
            dscp: Dscp::default(),
            no_offload: Vec::new(),
            queues: 1,
            source_ports: 1,
            given: Descriptors::default(),
        }
    }
}

/// Maximum number of TAP queues. With more, the kernel's own paths limit the throughput.
pub const MAX_QUEUES: u8 = 8;

struct Worker {
    thread: JoinHandle<()>,
    waker: Arc<Waker>,
}

/// The running carrier. Dropping it stops the threads and closes the sockets and the TAP. The
/// device remains.
pub struct Carrier {
    shared: Arc<Shared>,
    underlay: Arc<Underlay>,
    tap: Arc<Tap>,
    states: Mutex<States>,
    group: Mutex<GroupSender>,
    workers: Vec<Worker>,
}

impl std::fmt::Debug for Carrier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Carrier")
            .field("port", &self.port())
            .finish_non_exhaustive()
    }
}

impl Carrier {
    /// Opens the sockets in the calling thread's namespace and the TAP in weft's, and starts the
    /// threads. They call `events`, which must not block.
    pub fn start(
        config: CarrierConfig,
        events: Box<dyn Fn(CarrierEvent) + Send + Sync>,
    ) -> Result<Self, CarrierError> {
        let Descriptors { taps, v4, v6, tcp } = config.given;
        let addresses = BindAddresses {
            v4: config.bind_v4,
            v6: config.bind_v6,
        };
        let (streams, poll) = Streams::open(config.tcp_port, addresses, tcp)?;
        let mut underlay = Underlay::bind(config.port, addresses, v4, v6, streams)?;
        underlay.open_source_ports(config.source_ports.min(MAX_SOURCE_PORTS), addresses)?;

        let queues = usize::from(config.queues.clamp(1, MAX_QUEUES));
        let tap = Tap::open(&config.netns, &config.tap_name, config.mtu, queues, taps)?;

        let offloads = Offloads::new(&config.no_offload);
        underlay.use_offloads(&offloads);
        tap.use_offloads(&offloads)?;

        let shared = Shared::new(events, config.dscp, offloads)
            .with_further_ports(underlay.further_source_ports());
        let mut carrier = Self {
            shared: Arc::new(shared),
            underlay: Arc::new(underlay),
            tap: Arc::new(tap),
            states: Mutex::default(),
            group: Mutex::new(GroupSender::new()),
            workers: Vec::new(),
        };
        carrier.spawn_threads(poll)?;
        Ok(carrier)
    }

    /// Duplicates the descriptors for the next carrier. Call it when this one has stopped.
    pub fn descriptors(&self) -> io::Result<Descriptors> {
        let (v4, v6) = self.underlay.sockets()?;
        Ok(Descriptors {
            taps: self.tap.descriptors()?,
            v4: Some(v4),
            v6,
            tcp: self.underlay.streams.listeners()?,
        })
    }

    fn spawn_stream_reader(&mut self, poll: mio::Poll) -> Result<(), CarrierError> {
        let waker = Waker::new().map_err(CarrierError::Threads)?;
        let listeners = stream_reader::register(&poll, &self.underlay.streams, &waker)
            .map_err(CarrierError::Threads)?;

        let tap = self.tap.clone();
        let underlay = self.underlay.clone();
        self.spawn_with_waker("weft-tcp", waker, move |shared, waker| {
            stream_loop(shared, &tap, &underlay, poll, listeners, waker);
        })?;
        Ok(())
    }

    fn spawn_threads(&mut self, poll: mio::Poll) -> Result<(), CarrierError> {
        self.spawn_stream_reader(poll)?;

        for source in 1..=self.underlay.further_source_ports() {
            for family in Family::ALL {
                self.spawn_further_receiver(family, source)?;
            }
        }

        // The descriptors that the first sender waits for in single-thread mode.
        let all = Arc::new(Readiness::new().map_err(CarrierError::Threads)?);
        let mut helpers = Helpers::default();
        for queue in 0..self.tap.queues() {
            all.add(self.tap.queue(queue), Source::Tap(queue as u8))
                .map_err(CarrierError::Threads)?;
            if queue > 0 {
                helpers.senders.push(self.spawn_further_sender(queue)?);
            }
        }
        for family in Family::ALL {
            helpers
                .receivers
                .extend(self.spawn_receivers(family, &all)?);
        }

        let tap = self.tap.clone();
        let underlay = self.underlay.clone();
        self.spawn_reader("weft-send", all, move |shared, readiness, waker| {
            send_loop(shared, &tap, &underlay, &helpers, readiness, waker);
        })?;
        Ok(())
    }

    fn spawn_further_sender(&mut self, queue: usize) -> Result<Arc<Waker>, CarrierError> {
        let tap = self.tap.clone();
        let underlay = self.underlay.clone();
        self.spawn("weft-send", move |shared, waker| {
            send_further(shared, &tap, queue, &underlay, waker);
        })
    }

    /// Starts one reader per TAP queue for the sockets of an IP version. Returns none if the host
    /// lacks that version.
    fn spawn_receivers(
        &mut self,
        family: Family,
        all: &Arc<Readiness>,
    ) -> Result<Vec<Receiver>, CarrierError> {
        if self.underlay.socket(family, 0).is_none() {
            return Ok(Vec::new());
        }

        self.watch_sockets(Share::whole(family), all)?;

        let readers = self.tap.queues() as u32;
        let shares = (0..readers).map(|index| Share {
            family,
            index,
            readers,
        });
        shares.map(|share| self.spawn_receiver(share)).collect()
    }

    /// Adds the sockets of `share` to `readiness`, including sockets that are opened later.
    fn watch_sockets(&self, share: Share, readiness: &Arc<Readiness>) -> Result<(), CarrierError> {
        let main = SocketId::main(share.family);
        if share.has(main)
            && let Some(socket) = self.underlay.socket_by_id(main)
        {
            readiness
                .add(&*socket, Source::Socket(main))
                .map_err(CarrierError::Threads)?;
        }
        self.underlay.peers.add_reader(share, readiness.clone());
        Ok(())
    }

    fn spawn_receiver(&mut self, share: Share) -> Result<Receiver, CarrierError> {
        let readiness = Arc::new(Readiness::new().map_err(CarrierError::Threads)?);
        self.watch_sockets(share, &readiness)?;

        let tap = self.tap.clone();
        let underlay = self.underlay.clone();
        let reception = Arc::new(Mutex::new(Reception::new(&self.shared)));
        let shared_with_sender = reception.clone();
        let name = receiver_name(share.family);

        let waker = self.spawn_reader(name, readiness, move |shared, readiness, waker| {
            receive_loop(shared, &tap, &underlay, &reception, readiness, waker);
        })?;
        Ok(Receiver {
            share,
            reception: shared_with_sender,
            waker,
        })
    }

    /// Starts the reader of an additional source port, if the host has that IP version.
    fn spawn_further_receiver(&mut self, family: Family, source: u8) -> Result<(), CarrierError> {
        if self.underlay.socket(family, source).is_none() {
            return Ok(());
        }

        let tap = self.tap.clone();
        let underlay = self.underlay.clone();
        let reception = Mutex::new(Reception::new(&self.shared));
        self.spawn(receiver_name(family), move |shared, waker| {
            if let Some(socket) = underlay.socket(family, source) {
                receive_further(shared, &tap, &underlay, socket, &reception, waker);
            }
        })?;
        Ok(())
    }

    /// Starts a thread that waits for its waker and for `readiness`.
    fn spawn_reader(
        &mut self,
        name: &str,
        readiness: Arc<Readiness>,
        work: impl FnOnce(&Shared, &Readiness, &Waker) + Send + 'static,
    ) -> Result<Arc<Waker>, CarrierError> {
        let own = readiness.clone();
        let waker = self.spawn(name, move |shared, waker| work(shared, &own, waker))?;
        readiness
            .add(&*waker, Source::Waker)
            .map_err(CarrierError::Threads)?;
        Ok(waker)
    }

    fn spawn(
        &mut self,
        name: &str,
        work: impl FnOnce(&Shared, &Waker) + Send + 'static,
    ) -> Result<Arc<Waker>, CarrierError> {
        let waker = Waker::new().map_err(CarrierError::Threads)?;
        self.spawn_with_waker(name, waker, work)
    }

    fn spawn_with_waker(
        &mut self,
        name: &str,
        waker: Waker,
        work: impl FnOnce(&Shared, &Waker) + Send + 'static,
    ) -> Result<Arc<Waker>, CarrierError> {
        let waker = Arc::new(waker);
        let shared = self.shared.clone();
        let own_waker = waker.clone();
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || work(&shared, &own_waker))
            .map_err(CarrierError::Threads)?;

        let worker = Worker {
            thread,
            waker: waker.clone(),
        };
        self.workers.push(worker);
        Ok(waker)
    }

    /// Replaces the whole table. It applies from the next packet on.
    pub fn set_table(&self, table: PeerTable) {
        let mut states = self.states.lock().unwrap_or_else(PoisonError::into_inner);
        let table = Table::new(table, &mut states);
        // Under the lock, so that the newest table is stored last.
        self.shared.set_table(table);
        drop(states);

        self.shared.has_table.store(true, Ordering::Release);
        self.wake();
        self.reconcile_peer_sockets(false);
    }

    /// Updates the sockets after changes of the host's addresses and routes, so that datagrams
    /// leave from the right address. Must be called every few seconds.
    pub fn update_routes(&self) {
        self.reconcile_peer_sockets(true);
    }

    fn reconcile_peer_sockets(&self, ask_routes: bool) {
        let addresses: Vec<_> = self.shared.table().udp_addresses().collect();
        self.underlay.reconcile_peer_sockets(&addresses, ask_routes);
    }

    /// Sends a datagram unchanged: handshakes, and datagrams that the core has sealed. If a TCP
    /// path has no connection, it is established and the datagram waits for it.
    pub fn send(&self, to: UnderlayAddr, datagram: &[u8]) -> io::Result<()> {
        match to.ends() {
            Some(ends) => self.underlay.towards(ends.to)?.send_now(ends, datagram),
            None => {
                let run = Run::of_one(datagram);
                self.underlay.streams.send_or_dial(to.socket(), run)
            }
        }
    }

    /// Sends a container's multicast or broadcast packet to these peers. `frame` is as read from a
    /// packet socket with a virtio header (packet(7), `PACKET_VNET_HDR`).
    pub fn send_to_group(&self, frame: &mut [u8], to: &[NodeId]) {
        let table = self.shared.table();
        let mut group = self.group.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(reason) = group.send(&table, &self.shared, &*self.underlay, frame, to) {
            self.shared.drops.count(reason);
        }
    }

    /// Returns the MTU of the kernel's route between these ends, including the outer IP header. The
    /// kernel lowers it after "packet too big" messages.
    pub fn path_mtu(&self, to: impl Into<UdpEnds>) -> Option<u16> {
        self.underlay.path_mtu(to)
    }

    /// Returns the local address from which packets to `to` are sent.
    pub fn path_source(&self, to: impl Into<UdpEnds>) -> Option<IpAddr> {
        self.underlay.path_source(to)
    }

    /// Returns the UDP port in use.
    pub fn port(&self) -> u16 {
        self.underlay.port()
    }

    /// Whether the underlay has IPv6.
    pub fn has_v6(&self) -> bool {
        self.underlay.v6.is_some()
    }

    /// Returns the number of drops, and the traffic of all peers in the table.
    pub fn counters(&self) -> Counters {
        let table = self.shared.table();
        Counters {
            drops: self.shared.drops.read(),
            offloads: self.shared.offloads.read(),
            peers: table
                .peers
                .iter()
                .map(|peer| {
                    let state = &peer.state;
                    let ports = state.source_ports.count();
                    state.traffic.read(peer.number, state.gso.state(), ports)
                })
                .collect(),
        }
    }

    /// Stops the threads and waits for them. Packets that have not been sent are lost.
    pub fn stop(self) {
        drop(self);
    }

    fn wake(&self) {
        for worker in &self.workers {
            worker.waker.wake();
        }
    }
}

fn receiver_name(family: Family) -> &'static str {
    match family {
        Family::V4 => "weft-receive4",
        Family::V6 => "weft-receive6",
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.wake();
        for worker in self.workers.drain(..) {
            // A thread that panicked has already ended.
            let _ = worker.thread.join();
        }
    }
}
