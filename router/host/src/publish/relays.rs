//! Connections that the daemon relays itself, so that they end with it: those of the host's own
//! processes to published ports, and those with a PROXY protocol header. A daemon that was replaced
//! exits only after its relayed connections have ended.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tracing::{debug, info};
use weft_model::Proto;
use weft_model::objects::Published;
use weft_model::waits::{Limit, Usage};

use super::proxied::ProxyListeners;
use crate::system::machine_size;
use crate::system::signals::Signals;
use crate::warning::DaemonWarning;

/// Interval for checking whether weft was stopped.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Limit for relayed connections on all ports.
const MAX_RELAYS: usize = 8192;
/// Limit for UDP clients of one published port.
const UDP_CLIENTS: usize = 1024;
/// How long a UDP port counts as full after a client found no free slot. Clients that replace others
/// and then leave, such as the test packet of `weft why`, free single slots.
const FULL_FOR: Duration = Duration::from_secs(10);

/// Buffer for each direction, in bytes. Less would reduce throughput, more would cost memory.
const BUFFER: usize = 32 * 1024;
/// Idle time after which TCP keepalive probes are sent, so that connections of vanished clients
/// end.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// Counts and limits relayed connections. Clones share their state.
#[derive(Clone, Debug)]
pub struct Relays {
    count: Arc<watch::Sender<usize>>,
    slots: Arc<Semaphore>,
    /// Limit for one port or container, so that a program that leaks connections can't use up all.
    limit_of_one: usize,
    /// Limits in use, by the name of the port or container.
    port_limits: Arc<Mutex<BTreeMap<String, LimitInUse>>>,
    /// Listeners in containers, which stay active while one daemon replaces another.
    proxy_listeners: ProxyListeners,
}

/// Limit of a port or container, until that drops its [`PortLimit`].
#[derive(Debug)]
struct LimitInUse {
    slots: Weak<Semaphore>,
    last_full: Arc<Mutex<Option<Instant>>>,
    proto: Proto,
    port: Option<u16>,
}

impl LimitInUse {
    fn free_slots(&self) -> Option<usize> {
        Some(self.slots.upgrade()?.available_permits())
    }

    fn is_full(&self, now: Instant) -> bool {
        let was_full = self.last_full.lock().is_some_and(|at| now < at + FULL_FOR);
        self.free_slots().is_some_and(|free| free == 0 || was_full)
    }
}

impl Default for Relays {
    fn default() -> Self {
        let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
        let max = max_relays(descriptors, machine_size::memory());
        Self {
            count: Arc::new(watch::Sender::new(0)),
            slots: Arc::new(Semaphore::new(max)),
            limit_of_one: max / 2,
            port_limits: Arc::default(),
            proxy_listeners: ProxyListeners::default(),
        }
    }
}

/// Limit for connections. Each takes two descriptors, and half of all descriptors are reserved for
/// everything else. Their buffers may take an eighth of the `memory`, which is in bytes.
fn max_relays(descriptors: u64, memory: u64) -> usize {
    let by_memory = memory / 8 / (2 * BUFFER as u64);
    usize::try_from(by_memory.min(descriptors / 4))
        .map_or(MAX_RELAYS, |max| max.clamp(2, MAX_RELAYS))
}

/// A relayed connection.
struct Relayed {
    relays: Relays,
    _slots: [OwnedSemaphorePermit; 2],
}

/// Limit for the connections of one published port or container.
#[derive(Clone)]
pub(super) struct PortLimit {
    slots: Arc<Semaphore>,
    last_full: Arc<Mutex<Option<Instant>>>,
}

impl PortLimit {
    /// Returns a slot for one more client, or `None` if all are in use.
    pub(super) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        let slot = self.slots.clone().try_acquire_owned().ok();
        if slot.is_none() {
            *self.last_full.lock() = Some(Instant::now());
        }
        slot
    }

    pub(super) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.slots.clone().acquire_owned().await.ok()
    }
}

impl Relays {
    /// Listeners in containers.
    pub fn proxy_listeners(&self) -> &ProxyListeners {
        &self.proxy_listeners
    }

    /// Returns the limit for a range of ports or a container.
    pub(super) fn limit_for(&self, name: String) -> PortLimit {
        self.new_limit(name, Proto::Tcp, None, self.limit_of_one)
    }

    /// Returns the limit for the connections or UDP clients of a single published port.
    pub(super) fn limit_for_port(&self, name: String, port: Published) -> PortLimit {
        let max = match port.proto {
            Proto::Tcp => self.limit_of_one,
            Proto::Udp => UDP_CLIENTS,
        };
        self.new_limit(name, port.proto, Some(port.port), max)
    }

    fn new_limit(&self, name: String, proto: Proto, port: Option<u16>, max: usize) -> PortLimit {
        let slots = Arc::new(Semaphore::new(max));
        let last_full = Arc::new(Mutex::new(None));
        let mut port_limits = self.port_limits.lock();
        // A pass for each new port would take quadratic time.
        if port_limits.len().is_power_of_two() {
            port_limits.retain(|_, limit| limit.slots.strong_count() > 0);
        }
        let limit = LimitInUse {
            slots: Arc::downgrade(&slots),
            last_full: last_full.clone(),
            port,
            proto,
        };
        port_limits.insert(name, limit);
        PortLimit { slots, last_full }
    }

    /// Warnings for ports and containers that have reached their limit.
    pub fn warnings(&self) -> Vec<DaemonWarning> {
        let port_limits = self.port_limits.lock();
        port_limits
            .iter()
            .filter(|(_, limit)| limit.is_full(Instant::now()))
            .map(|(name, limit)| match limit.proto {
                Proto::Tcp => DaemonWarning::RelaysFull {
                    of: name.clone(),
                    port: limit.port,
                    max: self.limit_of_one,
                },
                Proto::Udp => DaemonWarning::UdpClientsFull {
                    of: name.clone(),
                    port: limit.port,
                    max: UDP_CLIENTS,
                },
            })
            .collect()
    }

    /// Returns the use of all relays, and of the fullest TCP and UDP port.
    pub fn usage(&self) -> [Usage; 3] {
        let port_limits = self.port_limits.lock();
        let fullest = |limit, proto, max: usize| {
            let ports = port_limits.values().filter(|port| port.proto == proto);
            let free = ports.filter_map(LimitInUse::free_slots);
            Usage::new(limit, max.saturating_sub(free.min().unwrap_or(max)), max)
        };
        [
            Usage::new(Limit::Relays, *self.count.borrow(), 2 * self.limit_of_one),
            fullest(Limit::RelaysOfPort, Proto::Tcp, self.limit_of_one),
            fullest(Limit::UdpClientsOfPort, Proto::Udp, UDP_CLIENTS),
        ]
    }

    /// Waits for a free slot. Must be called before a connection is accepted, so that further
    /// connections queue in the kernel.
    async fn slots(&self, limit: &PortLimit) -> Option<[OwnedSemaphorePermit; 2]> {
        let port_slot = limit.acquire().await?;
        let host_slot = self.slots.clone().acquire_owned().await.ok()?;
        Some([port_slot, host_slot])
    }

    /// Accepts connections of a listener for ever, and relays each in its own task.
    pub(super) async fn accept_all<F>(
        self,
        listener: TcpListener,
        limit: PortLimit,
        relay: impl Fn(TcpStream) -> F + Send,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        loop {
            let Some(slots) = self.slots(&limit).await else {
                return;
            };
            let client = match listener.accept().await {
                Ok((client, _)) => client,
                Err(error) => {
                    debug!(%error, "can't accept a connection");
                    // If no descriptors are left, the next attempt would fail at once.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };

            let relayed = self.begin(slots);
            let relaying = relay(client);
            tokio::spawn(async move {
                relaying.await;
                drop(relayed);
            });
        }
    }

    /// Counts a connection.
    fn begin(&self, slots: [OwnedSemaphorePermit; 2]) -> Relayed {
        self.count.send_modify(|count| *count += 1);
        Relayed {
            relays: self.clone(),
            _slots: slots,
        }
    }

    /// Waits until no connection is relayed.
    pub async fn ended(&self) {
        // Fails only without a sender, which `self` has.
        let _ = self.count.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Waits until all connections have ended and the next daemon has taken over all listeners,
    /// until a signal arrives, or until weft's network namespace is gone.
    pub async fn outlast(&self, signals: &mut Signals, weft_netns: &Path) {
        let ended = async {
            self.proxy_listeners.wait_for_successor().await;
            let count = *self.count.borrow();
            if count > 0 {
                info!(count, "waiting for relayed connections to end");
            }
            self.ended().await;
        };
        let gone = async {
            while weft_netns.exists() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };

        tokio::select! {
            () = ended => {}
            () = signals.received() => {}
            () = gone => {}
        }
    }
}

impl Drop for Relayed {
    fn drop(&mut self) {
        self.relays.count.send_modify(|count| *count -= 1);
    }
}

/// Relays data in both directions until both sides have closed. If one side fails, the other is
/// reset.
pub(super) async fn carry(mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME);
    SockRef::from(&client).set_tcp_keepalive(&keepalive)?;

    let carried =
        tokio::io::copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER, BUFFER).await;
    if carried.is_err() {
        reset(&client);
        reset(&server);
    }
    carried.map(drop)
}

/// Has the connection reset when it is dropped, so that the peer notices the failure.
pub fn reset(connection: &TcpStream) {
    // Fails if the connection is gone already.
    let _ = SockRef::from(connection).set_linger(Some(Duration::ZERO));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_descriptors_are_reserved() {
        assert_eq!(max_relays(1024, 1 << 30), 256);
        assert_eq!(max_relays(1 << 16, 1 << 30), 2048);
        assert_eq!(max_relays(1 << 16, 4 << 30), MAX_RELAYS);
        assert_eq!(max_relays(u64::MAX, u64::MAX), MAX_RELAYS);
    }

    #[test]
    fn udp_port_counts_as_full_while_clients_replace_each_other() {
        let relays = Relays::default();
        let port = relays.limit_for_port("dns".to_owned(), Published::one(Proto::Udp, None, 53));
        let is_full = |at| relays.port_limits.lock()["dns"].is_full(at);
        let start = Instant::now();
        assert!(!is_full(start));

        let mut slots: Vec<_> = std::iter::from_fn(|| port.try_acquire()).collect();
        assert!(is_full(Instant::now() + FULL_FOR));
        slots.pop();
        assert!(is_full(start));
        assert!(!is_full(Instant::now() + FULL_FOR));
    }

    #[tokio::test]
    async fn one_port_leaves_room_for_others() {
        let relays = Relays::default();
        let [leaking, other] = ["leaking", "other"].map(|name| relays.limit_for(name.to_owned()));
        let mut slots = Vec::new();
        for _ in 0..relays.limit_of_one {
            slots.push(relays.begin(relays.slots(&leaking).await.unwrap()));
        }
        assert_eq!(leaking.slots.available_permits(), 0);
        let [DaemonWarning::RelaysFull { of, .. }] = &relays.warnings()[..] else {
            panic!("{:?}", relays.warnings())
        };
        assert_eq!(of, "leaking");
        assert!(relays.slots(&other).await.is_some());
        slots.pop();
        assert!(relays.slots(&leaking).await.is_some());
    }
}
