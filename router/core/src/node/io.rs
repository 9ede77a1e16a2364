//! Inputs and outputs of a [`super::Node`].

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};

use crate::carriers::{Devices, Esp};
use crate::catalog::Catalog;
use crate::crypto::{Cipher, Random};
use crate::session::join::Call;
use crate::store::Batch;
use crate::sync::Past;
use crate::token::Token;
use crate::vm::VmGeneration;
use weft_model::carrier::EspState;
use weft_model::control::TokenRequest;
use weft_model::in_use::InUse;
use weft_model::objects::{
    AfterTheft, Announcement, BoundName, CheckResult, Endpoint, EndpointKind, Groups, Level,
    NameSpec, NetworkSpec, NetworkView, PolicyChange, PublicKey, PublishedPort, Service,
    ServiceSpec, WriteError,
};
use weft_model::path::Path;
use weft_model::underlay::{HostName, UnderlayAddr};
use weft_model::view::NewBinding;
use weft_model::warning::ClusterWarning;
use weft_model::{
    EndpointId, EndpointName, ErrorKind, NetworkName, NodeId, NodeName, PeerNumber, ServiceName,
    WallMicros, command,
};

/// Origin of a node's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Named {
    /// Set by a person. It replaces the node's previous name.
    ByPerson,
    /// The machine's name.
    ByMachine,
    /// A placeholder: the machine has no name at the moment.
    ByNobody,
}

/// Configuration that a node starts with.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Name for people, if the node has none yet.
    pub name: NodeName,
    /// Origin of `name`.
    pub named: Named,
    /// [`Level::OURS`], except in simulations of other releases.
    pub level: Level,
    /// Preferred AEAD. The shell knows whether the CPU accelerates AES.
    pub cipher: Cipher,
    /// Addresses on which the host serves published ports.
    pub host_addrs: Vec<IpAddr>,
    /// Addresses at which peers may reach this node, best first.
    pub underlay: Vec<SocketAddr>,
    /// DNS names of this host. Peers look them up when its addresses have changed.
    pub names: Vec<HostName>,
    /// Port of the TCP listener at the addresses in `underlay`.
    pub tcp_port: Option<NonZeroU16>,
    /// Relay datagrams between members that can't reach each other.
    pub relay: bool,
    /// Leave a path that works for a clearly better one.
    pub detours: bool,
    /// Send and ask for parity on lossy links.
    pub repair: bool,
    /// Underlay networks on which this host accepts and sends unencrypted VXLAN.
    pub trusted_subnets: Vec<IpNet>,
    /// Whether the kernel can encrypt VXLAN with ESP.
    pub esp: Esp,
    /// Generation of the virtual machine, read before the node has drawn any key.
    pub vm: VmGeneration,
}

/// How a node becomes a member.
#[derive(Debug)]
pub enum Start {
    /// Creates a cluster.
    Found {
        /// Address range of the cluster.
        range: Ipv4Net,
    },
    /// Joins a cluster.
    Join {
        token: Box<Token>,
        /// Addresses in use on this host. The node refuses to join a cluster whose range would take
        /// any of them away.
        in_use: Vec<InUse>,
        /// The key was created for this join. A host that lost its database joins again with its
        /// old key.
        key_is_new: bool,
    },
    /// Is a member already. The stored state says of which cluster.
    Resume(Past),
}

/// An event for the node to handle.
#[derive(Debug)]
pub enum Input<'a> {
    /// A datagram arrived. Encrypted ones may come this way, too: the simulator has no carrier.
    Datagram {
        from: Path,
        /// Decrypted in place.
        bytes: &'a mut [u8],
    },
    /// The carrier decrypted a frame that is not a packet.
    Opened {
        /// Local index of the session.
        local_index: u32,
        from: Path,
        kind: u8,
        body: &'a [u8],
    },
    /// The carrier has packets for a peer but no session to encrypt them with.
    Wanted(PeerNumber),
    /// The same for datagrams that it should relay to the peer.
    WantedForOther(PeerNumber),
    /// The kernel has carried further packets to and from a peer, with VXLAN or ESP.
    KernelTraffic {
        peer: NodeId,
        packets: u64,
        bytes: u64,
    },
    /// Authenticated packets arrived along another path than the session's.
    Moved {
        /// Local index of the session.
        local_index: u32,
        from: Path,
    },
    /// A TCP connection with this remote address closed. Authenticated datagrams had arrived along
    /// it.
    ConnectionLost(SocketAddr),
    /// The batch with this number is durable.
    Persisted(u64),
    /// The disk accepts no writes, for the given reason; `None` once it does again. The shell keeps
    /// the batches and retries.
    DiskRefuses(Option<String>),
    /// A batch is overdue. The view then shows this node's changes, although peers don't get them
    /// yet.
    DiskLags,
    /// Reading of the wall clock. The shell sends it at least every few seconds.
    Wall(WallMicros),
    /// The machine may be a copy of one that still runs, as after resuming a snapshot or when the
    /// clock jumped. The node replaces all keys with this generator before it sends anything else.
    Snapshot(Random, VmGeneration),
    /// The host's addresses changed.
    HostAddrs {
        /// Addresses for published ports.
        host: Vec<IpAddr>,
        /// Addresses for peers, best first.
        underlay: Vec<SocketAddr>,
    },
    /// The machine's name changed.
    MachineName(NodeName),
    /// DNS or the user has addresses for a member.
    Found {
        peer: NodeId,
        /// Best first.
        at: Vec<SocketAddr>,
    },
    /// Search for unreachable members at these broadcast or multicast addresses, one per link.
    Seek(Vec<SocketAddr>),
    /// Request to send an echo request to this peer, to measure its path.
    Probe(NodeId),
    /// Path MTU towards a peer's address.
    PathMtu {
        addr: UnderlayAddr,
        /// Bytes, IP header included.
        mtu: u16,
    },
    /// Source address that the host uses towards a peer's address.
    PathSource { addr: SocketAddr, source: IpAddr },
    /// State of the `vxlan` carrier's devices.
    VxlanDevices(Devices),
    /// State of the ESP keys in the kernel.
    Esp(EspState),
    /// The kernel decrypted ESP packets of this peer from a new address or port: a NAT changed its
    /// mapping.
    EspPort {
        peer: PeerNumber,
        from: (IpAddr, u16),
    },
    /// A probe arrived over the `vxlan` carrier.
    VxlanProbe {
        /// Source MAC of the frame.
        from: [u8; 6],
        nonce: u64,
    },
    /// A command of a user or a program. The node answers with [`Output::Reply`] under the same
    /// number.
    Command(u64, Command),
    /// Answer to [`Output::CheckPublish`].
    PublishChecked {
        /// Number of the request.
        request: u64,
        /// Owner of a port that is not free.
        owner: Option<String>,
    },
    /// Answer to [`Output::CheckInForce`] and [`Output::Drain`].
    InForce {
        /// Number of the request.
        request: u64,
        /// Why it failed; `None` if the rules are in force.
        refusal: Option<String>,
    },
    /// Answer to [`Output::Query`].
    Queried {
        /// Number of the request.
        request: u64,
        /// Answer to the [`Question`](weft_model::diagnostics::Question), or why there is none.
        answer: Result<Vec<u8>, String>,
    },
    /// Stop: notify the peers, then send [`Output::Left`].
    Leave,
}

/// An effect for the shell to carry out.
#[derive(Debug)]
pub enum Output {
    /// Send this datagram as it is.
    Send { to: UnderlayAddr, datagram: Vec<u8> },
    /// Write this batch, and send [`Input::Persisted`] with its number once it is durable.
    Persist(u64, Batch),
    /// Send a probe over the `vxlan` carrier.
    VxlanProbe {
        /// Address of the peer. Its IP version selects the device.
        host: IpAddr,
        /// MAC address of the peer.
        to: [u8; 6],
        /// MAC address of this host.
        from: [u8; 6],
        nonce: u64,
        /// Length of the frame in bytes, Ethernet header included.
        length: u16,
    },
    /// Sessions or paths changed: call [`super::Node::tunnels`].
    Tunnels,
    /// The view changed: call [`super::Node::view`].
    View,
    /// Answer to a command.
    Reply(u64, Result<Reply, CommandError>),
    /// Check whether these ports are free on this host, and answer with [`Input::PublishChecked`].
    CheckPublish {
        /// Number of the request.
        request: u64,
        ports: Vec<PublishedPort>,
    },
    /// Another member requests what [`Command::Drain`] does. Answer with [`Input::InForce`] once it
    /// is in force on all members.
    Drain {
        /// Number of the request.
        request: u64,
        id: EndpointId,
        /// False to end draining.
        begins: bool,
    },
    /// Answer with [`Input::InForce`] once the kernel has applied the current view.
    CheckInForce {
        /// Number of the request.
        request: u64,
    },
    /// Another member has a question for this host's daemon. Answer with [`Input::Queried`].
    Query {
        from: NodeId,
        /// Number of the request.
        request: u64,
        /// An encoded [`Question`](weft_model::diagnostics::Question).
        question: Vec<u8>,
    },
    /// The node is a member and may allocate addresses.
    Ready,
    /// The node could not join, and won't try again.
    JoinFailed(JoinFailure),
    /// A condition that an administrator must know of.
    ClusterWarning(ClusterWarning),
    /// The peers are notified: the shell may stop.
    Left,
}

/// Why joining failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinFailure {
    /// A member refused, authenticated by the token's secret; or this host's own state doesn't
    /// permit it.
    Refused(String),
    /// No member answered.
    NoAnswer {
        /// All addresses that were tried.
        tried: Vec<UnderlayAddr>,
        /// How long the node tried.
        after: Duration,
    },
}

/// A command of a user or a program.
#[derive(Clone, Debug)]
pub enum Command {
    /// Give an attachment an address and a name.
    Attach {
        kind: EndpointKind,
        names: Vec<EndpointName>,
        network: NetworkName,
        /// Address that the attachment must get; any if `None`.
        ip: Option<Ipv4Addr>,
        labels: BTreeMap<String, String>,
    },
    /// Replace the names and labels of an attachment of this node.
    Describe {
        id: EndpointId,
        names: Vec<EndpointName>,
        /// All labels, except those in which this node reports about the attachment: they are kept.
        labels: BTreeMap<String, String>,
    },
    /// Apply a running container's details to its record. Unlike `Describe`, this undoes no
    /// concurrent change.
    Relabel {
        id: EndpointId,
        details: std::sync::Arc<weft_model::objects::Details>,
        /// Keys of the labels that services and rules select.
        selected: std::collections::BTreeSet<String>,
    },
    /// Store the results of health checks of an attachment of this node.
    SetHealth {
        id: EndpointId,
        /// Result per service.
        found: BTreeMap<ServiceName, CheckResult>,
    },
    /// Store the multicast groups of an attachment of this node.
    SetGroups {
        id: EndpointId,
        groups: Groups,
    },
    /// Store whether the servers in a container of this node listen on IPv4 only.
    ListenOnIpv4 {
        id: EndpointId,
        /// False if they listen on IPv6, too.
        only: bool,
    },
    /// The same for IPv6.
    ListenOnIpv6 {
        id: EndpointId,
        only: bool,
    },
    /// Store the ports at which a replica of this node leaves connections waiting.
    SetStalled {
        id: EndpointId,
        ports: std::collections::BTreeSet<u16>,
    },
    /// Store whether a replica of this node listens on the ports of its services.
    SetListeners {
        id: EndpointId,
        listeners: weft_model::objects::Listeners,
    },
    /// Store whether an attachment of this node is about to stop.
    SetStopping {
        id: EndpointId,
        is_stopping: bool,
    },
    /// Stop or resume new connections to an attachment. On a host's own attachment it applies to
    /// all of the host's containers. The answer comes once the record is durable, or for another
    /// node's attachment once that node reports that the change is in force on all members.
    Drain {
        id: EndpointId,
        /// False to end draining.
        begins: bool,
    },
    /// Ask the daemon of another member a question.
    Query {
        node: NodeId,
        /// An encoded [`Question`](weft_model::diagnostics::Question) of at most
        /// [`MAX_DIAGNOSTICS`](weft_model::diagnostics::MAX_DIAGNOSTICS) bytes.
        question: Vec<u8>,
        /// Time that the member may take besides the usual timeout.
        extra_time: Duration,
    },
    /// Wait until all records of this node are in force on all live members that can report it.
    Confirm,
    /// Remove an attachment. Removing it twice is not an error.
    Release(EndpointId),
    CreateService(ServiceSpec),
    UpdateService(ServiceSpec),
    RemoveService(ServiceName),
    /// Bind a DNS name to an address.
    AddName(NameSpec),
    /// Unbind a DNS name from one address, or from all.
    RemoveName(BoundName, Option<IpAddr>),
    /// Create a network. The second value lists addresses in use on this host, which the network
    /// must not cover.
    CreateNetwork(NetworkSpec, Vec<InUse>),
    /// Write a record about this host, or replace the one with the same key.
    Announce(Announcement),
    /// Remove such a record.
    Retract(Announcement),
    /// Remove a network without endpoints.
    RemoveNetwork(NetworkName),
    /// Make all of these changes, or none.
    ChangePolicy(Vec<PolicyChange>),
    /// Only check that they can be made.
    CheckPolicy(Vec<PolicyChange>),
    /// Store these bindings in the services and rules that are still unbound.
    StoreBindings {
        bindings: Vec<NewBinding>,
        /// Leave out the objects that another node has written last.
        only_own: bool,
    },
    /// Only check a change of a network, a service, a name or the policy, as if the earlier
    /// changes of this rehearsal had been made. No other node is asked.
    Rehearse(Rehearsal, Box<Command>),
    /// Only check that no program on another node uses the published ports of these services.
    CheckPublished(Vec<ServiceSpec>),
    /// Forbid all hosts to serve the WireGuard device with this key.
    RevokeKey(PublicKey),
    /// Enable or disable multicast in a network.
    SetMulticast(NetworkName, bool),
    /// Start this node's level without these members, which are down.
    StartLevel(Vec<String>),
    /// Create an invitation.
    MintToken(TokenRequest),
    /// Have the members in an invitation call these addresses for so long.
    Call(Box<Token>, Vec<SocketAddr>, Duration),
    /// Search for members at the addresses in an invitation to this cluster. That does not count as
    /// a use of it. For an invitation to another cluster: check whether this host may leave its own
    /// cluster for that one.
    SearchAt(Box<Token>),
    /// Remove a member permanently.
    RemoveNode {
        /// Name or id of the member.
        node: String,
        /// The member is destroyed: free its addresses without waiting for its voters.
        force: bool,
    },
    /// Remove a member, unless it is removed already, and then replace the cluster's secret.
    RemoveStolen {
        node: String,
        force: bool,
    },
    /// List the risks that remain after `RemoveStolen`. Fails if the secret is not replaced yet.
    AfterTheft(NodeId),
    /// Withdraw this node's pending removal of the member with this name or id.
    CancelRemoval(String),
    /// Replace the cluster's secret. The old one remains valid until all members accept the new
    /// one.
    ReplaceSecret,
    /// List the members for which the old secret remains valid.
    WithOldSecret,
    /// Leave the cluster permanently. Afterwards the node only sends the reply.
    LeaveForGood,
}

/// The effects of changes that were only checked. The default has none.
#[derive(Clone, Default)]
pub struct Rehearsal {
    /// Its new records must never be stored or sent, because real ones get the same sequences.
    pub(super) catalog: Option<Box<Catalog>>,
    /// Blocks of the new networks.
    pub(super) blocks: Vec<Ipv4Net>,
    /// Number of new services.
    pub(super) services: u64,
}

impl std::fmt::Debug for Rehearsal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rehearsal").finish_non_exhaustive()
    }
}

/// Answer to a successful command.
#[derive(Clone, Debug)]
pub enum Reply {
    /// Answer to `Attach` and `Describe`.
    Attached(Endpoint),
    /// Answer to `CreateService` and `UpdateService`.
    Service(Service),
    /// Answer to `CreateNetwork`.
    Network(NetworkView),
    /// Answer to `Rehearse`, for the next change.
    Rehearsed(Rehearsal),
    /// Answer to `MintToken`: the token's text, which is a secret.
    Token(String),
    /// Answer to `RemoveNode`, once all addresses of the node are free again, and to
    /// `RemoveStolen` and `CancelRemoval`.
    Removed {
        node: NodeId,
        name: String,
    },
    AfterTheft(AfterTheft),
    /// Answer to `WithOldSecret`: names for people.
    Members(Vec<String>),
    /// Answer to `Query`: the encoded answer to its
    /// [`Question`](weft_model::diagnostics::Question).
    Data(Vec<u8>),
    /// Answer to all other commands.
    Done,
}

/// Error of a command. The command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct CommandError {
    pub kind: ErrorKind,
    /// One line: the cause, and what to do.
    pub text: String,
}

impl CommandError {
    /// Part of the text if the host that manages an address was asked for it in vain.
    pub const SILENT_OWNER: &str = "its owner did not answer in time";

    pub(crate) fn new(kind: ErrorKind, text: impl Into<String>) -> Self {
        Self {
            kind,
            text: text.into(),
        }
    }

    pub(super) fn conflict(cause: impl ToString) -> Self {
        Self::new(ErrorKind::Conflict, cause.to_string())
    }

    pub(super) fn unavailable(text: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, text)
    }

    pub(super) fn too_many_requests() -> Self {
        Self::unavailable("too many requests wait already; try again")
    }

    pub(super) fn no_such(what: &str, name: &impl std::fmt::Display) -> Self {
        Self::new(
            ErrorKind::NotFound,
            format!("there is no {what} \"{name}\""),
        )
    }

    pub(super) fn no_network(name: &NetworkName) -> Self {
        let text = format!(
            "there is no network \"{name}\" (see: weft network ls); create it with: {}",
            command!("weft network create {}", name)
        );
        Self::new(ErrorKind::NotFound, text)
    }
}

impl From<WriteError> for CommandError {
    fn from(error: WriteError) -> Self {
        Self::conflict(error)
    }
}

/// Answers a command with an error.
pub(super) fn fail(command: u64, error: CommandError, out: &mut Vec<Output>) {
    out.push(Output::Reply(command, Err(error)));
}

/// Size of a collection that other nodes or programs could make grow.
#[derive(Clone, Copy, Debug)]
pub struct TableSize {
    /// Plural name of its elements.
    pub what: &'static str,
    pub size: usize,
    pub limit: usize,
}

/// A request from one member to another, inside `Message::Request`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(not(feature = "fuzz"), allow(unreachable_pub))] // Exported by `fuzz`.
pub enum Request {
    /// Grant me this address of yours.
    Address(Ipv4Addr),
    /// Grant me free addresses, virtual IPs or addresses of the default network.
    Space {
        /// Virtual IPs.
        vips: bool,
    },
    /// Count one use of a token that you issued.
    CountUse {
        token: [u8; 16],
        /// Expiry of the token, in seconds since 1970.
        expiry: u64,
        /// The node that used it.
        joiner: NodeId,
        /// Number of uses that the token permits.
        uses: u32,
    },
    /// Check whether these published ports are free on your host.
    Publish(Vec<PublishedPort>),
    /// I leave permanently. The value is the roster record that says so.
    Farewell(Vec<u8>),
    /// Grant me free addresses of this network.
    SpaceIn(Ipv4Net),
    /// Grant me all that you own of this block: I create a network from it.
    Block(Ipv4Net),
    /// Answer once your kernel selects backends according to all of my records up to this sequence.
    InForce {
        /// Last sequence.
        upto: u64,
    },
    /// Stop or resume new connections to this endpoint of yours.
    Drain {
        id: EndpointId,
        /// False to end draining.
        begins: bool,
    },
    /// Answer this encoded [`Question`](weft_model::diagnostics::Question).
    Query(Vec<u8>),
    /// Send your call once to each of these addresses. This request gets no answer.
    Call { call: Call, at: Vec<SocketAddr> },
}

/// An answer to [`Request`], inside `Message::Answer`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(not(feature = "fuzz"), allow(unreachable_pub))] // Exported by `fuzz`.
pub enum Answer {
    /// Yes. Granted addresses follow as records.
    Granted,
    /// No, for this reason.
    No(String),
    /// The port is in use on this host, by this owner.
    Held(String),
    /// The encoded answer to [`Request::Query`].
    Data(Vec<u8>),
}

/// Sessions and path of one peer, for the carrier.
#[derive(Clone, Debug)]
pub struct Tunnel {
    pub peer: NodeId,
    /// Number that this host gave to the peer.
    pub number: PeerNumber,
    /// Path to send along.
    pub path: Option<Path>,
    /// Path for the datagrams of other pairs. It differs from `path` during a detour.
    pub transit: Option<Path>,
    /// Newest session, used for encryption.
    pub transport: Option<std::sync::Arc<crate::session::transport::Transport>>,
    /// All sessions that still accept packets.
    pub receivers: Vec<std::sync::Arc<crate::session::transport::Transport>>,
    /// Source addresses that the peer may use inside the tunnel.
    pub prefixes: Vec<Ipv4Net>,
    /// Largest inner packet that fits the path, in bytes.
    pub mtu: Option<u16>,
    pub protection: Option<weft_model::repair::Protection>,
}
