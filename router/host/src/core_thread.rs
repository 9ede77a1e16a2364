//! The thread that owns the [`Node`]: passes inputs to it and carries out its outputs. Nothing here
//! may block for long, because gossip runs on this thread, and a node that answers late is
//! considered dead.

mod clock;
mod passes;
mod worker;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use weft_carrier::{Carrier, CarrierEvent, VxlanProbes};
use weft_core::carriers::Devices;
use weft_core::node::{Command, CommandError, JoinFailure, Node, Reply};
use weft_core::vm::VmGeneration;
use weft_model::carrier::EspState;
use weft_model::objects::{Liveness, Member, PublishedPort};
use weft_model::view::{PeerView, View};
use weft_model::warning::ClusterWarning;
use weft_model::{EndpointId, ErrorKind, NodeId, NodeName, Now, PeerNumber};

use crate::error::ApiError;
use crate::store::disk::{Disk, DiskEvent};
pub use passes::Passes;
use worker::{Outlets, Worker};

pub use clock::Clock;

/// Capacity of the core's queue. When it is full, requests are refused and the carrier's events are
/// dropped. Peers repeat what is lost.
const QUEUE: usize = 8192;
/// How long a command waits for a new session. This is enough for a handshake through a relay.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Input of the core thread.
pub enum Message {
    Carrier(CarrierEvent),
    /// The `Mark` has changed.
    Mark,
    /// Request of the API.
    Command(Command, oneshot::Sender<Result<Reply, CommandError>>),
    /// Answer to [`Notice::CheckPublish`]: the owner of an occupied port.
    PublishChecked(u64, Option<String>),
    /// Answer to [`Notice::CheckInForce`] and [`Notice::Drain`]: the reason for a failure.
    InForce(u64, Option<String>),
    /// Answer to [`Notice::Query`].
    Seen(u64, Result<Vec<u8>, String>),
    /// Addresses of this host, and the addresses at which peers may reach it.
    HostAddrs(Vec<IpAddr>, Vec<SocketAddr>),
    /// The host was renamed.
    MachineName(NodeName),
    /// Possible new addresses of a member.
    Found(NodeId, Vec<SocketAddr>),
    /// Search for lost members at these broadcast or multicast addresses.
    Seek(Vec<SocketAddr>),
    /// Send an echo request to this peer.
    Probe(NodeId),
    /// Packets that VXLAN has carried to and from a peer since the last such message.
    KernelTraffic {
        peer: NodeId,
        packets: u64,
        bytes: u64,
    },
    /// Active devices of the `vxlan` carrier with their probe senders, or why there are none.
    Vxlan(Devices<Arc<VxlanProbes>>),
    /// Keys for ESP that the kernel has.
    Esp(EspState),
    /// A peer's ESP packets (in UDP) come from a new address or port.
    EspPort(PeerNumber, (IpAddr, u16)),
    /// A probe arrived over VXLAN: sender's MAC address and nonce.
    VxlanProbe([u8; 6], u64),
    /// Request for the state of all peers.
    Peers(oneshot::Sender<Vec<PeerView>>),
    /// Notify the peers and stop.
    Leave,
}

/// Output of the core thread for the rest of the daemon.
pub enum Notice {
    /// The node is a member and can assign addresses.
    Ready,
    JoinFailed(JoinFailure),
    /// Request to check whether these ports are free.
    CheckPublish(u64, Vec<PublishedPort>),
    /// Request to confirm when the current view is in force in the kernel.
    CheckInForce(u64),
    /// Another member asks to drain this endpoint (`true`), or to undo that.
    Drain(u64, EndpointId, bool),
    /// Another member's query about this host.
    Query(u64, NodeId, Vec<u8>),
    /// The peers were notified.
    Left,
    /// The daemon can't continue.
    Fatal(String),
}

/// Handle to the thread.
#[derive(Clone)]
pub struct Core {
    queue: SyncSender<Message>,
    view: watch::Receiver<Option<Arc<View>>>,
    first_view: Arc<Mutex<Option<Arc<View>>>>,
    mark: Arc<Mark>,
    warnings: Arc<Mutex<Vec<ClusterWarning>>>,
    clock: Clock,
}

/// Receiving end of the queue. It is created before the thread, because carrier and disk need
/// senders first.
pub struct Inbox {
    queue: SyncSender<Message>,
    messages: Receiver<Message>,
    mark: Arc<Mark>,
}

/// State that must reach the core even if the queue is full.
#[derive(Default)]
struct Mark {
    /// Highest batch that is on disk. Batches are numbered from 1 without gaps and written in
    /// order.
    highest: AtomicU64,
    /// The disk started or stopped refusing writes.
    refusal_changed: AtomicBool,
    /// The thread must end.
    ends: AtomicBool,
}

impl Default for Inbox {
    fn default() -> Self {
        let (queue, messages) = sync_channel(QUEUE);
        Self {
            queue,
            messages,
            mark: Arc::default(),
        }
    }
}

impl Inbox {
    /// Callback for the disk thread. It never waits for the core: the mark holds the state, and the
    /// message only wakes the core.
    pub fn disk(&self) -> impl Fn(DiskEvent) + Send + 'static {
        let queue = self.queue.clone();
        let mark = self.mark.clone();
        move |event| {
            match event {
                DiskEvent::Written(Some(id)) => drop(mark.highest.fetch_max(id, Ordering::AcqRel)),
                // Rows of the daemon itself, which the core doesn't track.
                DiskEvent::Written(None) => return,
                DiskEvent::Refusal => mark.refusal_changed.store(true, Ordering::Release),
            }
            let _ = queue.try_send(Message::Mark);
        }
    }

    /// Callback for the carrier's threads. It never waits: messages are dropped while the queue is
    /// full.
    pub fn carrier(&self) -> Box<dyn Fn(CarrierEvent) + Send + Sync> {
        let queue = self.queue.clone();
        Box::new(move |event| match queue.try_send(Message::Carrier(event)) {
            Ok(()) | Err(TrySendError::Disconnected(_)) | Err(TrySendError::Full(_)) => {}
        })
    }
}

impl Core {
    /// Returns the current view of the cluster, or an error while the daemon is starting.
    pub fn current_view(&self) -> Result<Arc<View>, ApiError> {
        let text = "the daemon is still starting; try again in a moment";
        self.view()
            .ok_or_else(|| ApiError::new(ErrorKind::Unavailable, text))
    }

    /// Starts the thread.
    pub fn start(
        inbox: Inbox,
        node: Node,
        clock: Clock,
        vm: VmGeneration,
        disk: Arc<Disk>,
        carrier: Arc<Carrier>,
        notices: mpsc::UnboundedSender<Notice>,
    ) -> anyhow::Result<(Self, std::thread::JoinHandle<()>)> {
        let (view_sender, view) = watch::channel(None);
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let core = Self {
            queue: inbox.queue,
            view,
            first_view: Arc::default(),
            mark: inbox.mark.clone(),
            warnings: warnings.clone(),
            clock,
        };

        let outlets = Outlets {
            notices,
            view: view_sender,
            first_view: Some(core.first_view.clone()),
            warnings,
        };
        let worker = Worker::new(node, clock, vm, disk, inbox.mark, carrier, outlets);
        let thread = std::thread::Builder::new()
            .name("weft-core".to_owned())
            .spawn(move || worker.run(&inbox.messages))?;
        Ok((core, thread))
    }

    /// Returns the current view, or `None` before the node is a member.
    pub fn view(&self) -> Option<Arc<View>> {
        self.view.borrow().clone()
    }

    /// Returns the driver for a background task that follows the view.
    pub fn passes(&self) -> Passes {
        Passes::new(self.watch())
    }

    /// Returns a receiver that is notified when the view changes.
    pub fn watch(&self) -> watch::Receiver<Option<Arc<View>>> {
        self.view.clone()
    }

    /// Current time of the node's clock.
    pub fn now(&self) -> Now {
        self.clock.now()
    }

    /// Waits until the node may write records and assign addresses. After some starts, this takes a
    /// while.
    pub async fn may_write(&self) {
        let mut views = self.watch();
        let writable = views.wait_for(|view| view.as_ref().is_none_or(|v| v.starting.is_none()));
        // Fails if the core has ended, which the next request will report.
        drop(writable.await);
    }

    /// Sends a request to the node. Requests that write wait until the node may write; those that
    /// only release something don't.
    pub async fn command(&self, command: Command) -> Result<Reply, CommandError> {
        if !matches!(command, Command::Release(_)) {
            self.may_write().await;
        }
        self.ask(command).await
    }

    /// Like [`Self::command`], but queues the request immediately, so that requests are processed
    /// in the order of the calls.
    pub fn ask(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Reply, CommandError>> + use<> {
        let (sender, answer) = oneshot::channel();
        let why = match self.queue.try_send(Message::Command(command, sender)) {
            Err(TrySendError::Full(_)) => "this host is overloaded; try again",
            Ok(()) | Err(TrySendError::Disconnected(_)) => {
                "the daemon is stopping; try again once it is up"
            }
        };

        async move {
            answer.await.unwrap_or_else(|_| {
                Err(CommandError {
                    kind: ErrorKind::Unavailable,
                    text: why.to_owned(),
                })
            })
        }
    }

    /// Returns the state of all peers, for `weft peers`.
    pub async fn peers(&self) -> Vec<PeerView> {
        let (sender, answer) = oneshot::channel();
        self.tell(Message::Peers(sender));
        answer.await.unwrap_or_default()
    }

    /// Establishes sessions with those of these live members that have none, as in a large cluster.
    /// Waits until they exist, or for `HANDSHAKE_TIMEOUT`.
    pub async fn connect(&self, members: &[&Member]) {
        let mut views = self.watch();
        let connected = async {
            loop {
                let peers = self.peers().await;
                let has_session = |id| peers.iter().any(|p| p.id == id && p.carrier.is_some());
                let missing: Vec<&&Member> = members
                    .iter()
                    .filter(|m| m.liveness == Liveness::Alive && !has_session(m.id))
                    .collect();
                for member in &missing {
                    self.tell(Message::Carrier(CarrierEvent::Wanted(member.number)));
                }

                if missing.is_empty() || views.changed().await.is_err() {
                    return;
                }
            }
        };

        let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, connected).await;
    }

    /// Queues a message. It is dropped if the queue is full, so it must be one that is repeated.
    pub fn tell(&self, message: Message) {
        let _ = self.queue.try_send(message);
    }

    /// Ends the thread after the queued messages.
    pub fn stop(&self) {
        self.mark.ends.store(true, Ordering::Release);
        self.tell(Message::Mark);
    }

    /// Returns, once, the view of the stored state. Peers may have changed each later one.
    pub fn take_first_view(&self) -> Option<Arc<View>> {
        self.first_view.lock().take()
    }

    /// Returns the node's warnings, latest last.
    pub fn warnings(&self) -> Vec<ClusterWarning> {
        self.warnings.lock().clone()
    }
}
