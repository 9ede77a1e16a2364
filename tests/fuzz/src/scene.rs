//! Two hosts that found a cluster, join it, and exchange every kind of message. Their datagrams and
//! disks are the seeds, and many targets start from the first host's disk.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use weft_core::crypto::{Cipher, Random};
use weft_core::fuzz::{HandshakeSide, KeyOffer, Parties};
use weft_core::identity::Identity;
use weft_core::node::{Command, Input, Named, Node, NodeConfig, Output, Reply, Start, cluster_of};
use weft_core::session::join::is_join_index;
use weft_core::session::transport::Transport;
use weft_core::store::{Stored, Table};
use weft_core::sync::Past;
use weft_core::token::Token;
use weft_model::control::TokenRequest;
use weft_model::objects::Level;
use weft_model::objects::{EndpointKind, NameSpec, NetworkSpec, ServicePort, ServiceSpec};
use weft_model::wire;
use weft_model::wire::{DataHeader, DatagramType, FrameKind, MAX_DATAGRAM, Message};
use weft_model::{
    AddressPlan, ClusterId, Generation, Label, NodeId, Now, Proto, Secret, WallMicros,
};

/// Wall clock at the start.
pub const NOON: WallMicros = WallMicros(1_800_000_000_000_000);

/// Number of hosts with keys.
const HOSTS: usize = 8;

static IDENTITIES: LazyLock<[Identity; HOSTS]> = LazyLock::new(|| {
    std::array::from_fn(|number| Identity::generate(&mut Random::from_seed([number as u8 ^ 3; 32])))
});

/// Keys of a host. Host 1's id is greater than host 2's: if both call each other, the call of the
/// lower id is used.
pub fn identity(number: u8) -> Identity {
    IDENTITIES[usize::from(number)].clone()
}

/// Parses a valid name.
pub fn label(text: &str) -> Label {
    Label::parse(text).expect("only called with labels")
}

/// Address of a host.
pub fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, number], 6783))
}

/// A host: a node, its disk, and its outgoing messages.
pub struct Host {
    pub node: Node,
    /// Contents of its disk.
    pub disk: Stored,
    /// Datagrams in transit.
    pub sent: Vec<(SocketAddr, Vec<u8>)>,
    /// Answers to commands.
    pub replies: Vec<(u64, Result<Reply, weft_core::node::CommandError>)>,
    /// Reason why it could not start.
    pub failed: bool,
    /// It may assign addresses.
    pub ready: bool,
    number: u8,
    now: Now,
}

impl Host {
    /// Starts a host with this disk.
    pub fn begin(number: u8, start: Start, disk: Stored, now: Now) -> Self {
        let config = NodeConfig {
            level: Level::OURS,
            name: label(&format!("host-{number}")),
            named: Named::ByPerson,
            cipher: Cipher::ChaCha20Poly1305,
            host_addrs: vec![address(number).ip()],
            underlay: vec![address(number)],
            names: Vec::new(),
            tcp_port: None,
            relay: true,
            detours: true,
            repair: true,
            trusted_subnets: Vec::new(),
            esp: weft_core::carriers::Esp::Unasked,
            vm: weft_core::vm::VmGeneration::default(),
        };
        let node = Node::new(
            identity(number),
            config,
            start,
            disk.clone(),
            Random::from_seed([0x40 + number; 32]),
        );
        let mut host = Self {
            node,
            disk,
            sent: Vec::new(),
            replies: Vec::new(),
            failed: false,
            ready: false,
            number,
            now,
        };
        let mut out = Vec::new();
        let wall = WallMicros(NOON.0 + now.0.as_micros() as u64);
        host.node.start(now, wall, &mut out);
        host.carry_out(out);
        host
    }

    /// The first host of the scene after a restart.
    pub fn resumed() -> Self {
        Self::begin(
            1,
            Start::Resume(Past::Unsure),
            SCENE.disk.clone(),
            Now::default(),
        )
    }

    /// Passes an input to the node.
    pub fn input(&mut self, input: Input<'_>) {
        let mut out = Vec::new();
        self.node.handle(self.now, input, &mut out);
        self.carry_out(out);
    }

    /// Delivers a datagram.
    pub fn datagram(&mut self, from: SocketAddr, bytes: &[u8]) {
        let mut bytes = bytes.to_vec();
        self.input(Input::Datagram {
            from: from.into(),
            bytes: &mut bytes,
        });
    }

    /// Advances the time, including everything that is due.
    pub fn pass(&mut self, time: Duration) {
        let end = self.now.plus(time);
        // A deadline that does not move when it is reached is due again at once. No node has
        // thousands of them.
        for _ in 0..4096 {
            let Some(due) = self.node.deadline().filter(|due| *due <= end) else {
                break;
            };
            self.now = self.now.max(due);
            let mut out = Vec::new();
            self.node.expire(self.now, &mut out);
            self.carry_out(out);
        }
        self.now = end;
    }

    /// Reads everything that a node shows.
    pub fn check(&mut self) {
        let view = self.node.view();
        let peers = self.node.peers(self.now);
        let tunnels = self.node.tunnels();
        if let Some(view) = view {
            assert!(view.members.len() >= tunnels.len());
            assert!(peers.len() <= view.members.len());
            for service in &view.services {
                let _ = view.backends(service);
            }
        }
    }

    fn carry_out(&mut self, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Send { to, datagram } => {
                    assert!(datagram.len() <= MAX_DATAGRAM, "{} bytes", datagram.len());
                    // An address without a host.
                    self.sent.extend(to.udp().map(|to| (to, datagram)));
                }
                Output::Persist(id, batch) => {
                    self.disk.apply(&batch);
                    self.input(Input::Persisted(id));
                }
                Output::CheckPublish { request, .. } => {
                    self.input(Input::PublishChecked {
                        request,
                        owner: None,
                    });
                }
                Output::CheckInForce { request } | Output::Drain { request, .. } => {
                    self.input(Input::InForce {
                        request,
                        refusal: None,
                    });
                }
                Output::Query {
                    request, question, ..
                } => {
                    let answer = Ok(question);
                    self.input(Input::Queried { request, answer });
                }
                Output::Reply(id, reply) => self.replies.push((id, reply)),
                Output::JoinFailed(_) => self.failed = true,
                Output::Ready => self.ready = true,
                Output::ClusterWarning(warning) => {
                    assert!(warning.to_string().len() < 2000, "an alarm is one line");
                }
                Output::Tunnels | Output::View | Output::Left | Output::VxlanProbe { .. } => {}
            }
        }
    }

    fn transport(&self, index: u32) -> Option<std::sync::Arc<Transport>> {
        self.node
            .tunnels()
            .into_iter()
            .flat_map(|tunnel| tunnel.receivers)
            .find(|transport| transport.local_index() == index)
    }
}

/// Messages exchanged by the two hosts.
#[derive(Default)]
pub struct Received {
    /// Every datagram with its receiver.
    pub datagrams: Vec<(u8, Vec<u8>)>,
    /// Every decrypted frame with its receiver.
    pub frames: Vec<(u8, u8, Vec<u8>)>,
}

/// Host 1 founded the cluster, host 2 joined.
pub struct Scene {
    /// Disk of host 1 at the end.
    pub disk: Stored,
    pub cluster: ClusterId,
    pub secret: Secret<32>,
    /// A reusable invitation by host 1.
    pub token: Token,
    pub received: Received,
    /// Generation of host 2 that host 1 knows.
    pub generation: Generation,
}

/// Runs the scene once.
pub static SCENE: LazyLock<Scene> = LazyLock::new(Scene::play);

impl Scene {
    fn play() -> Self {
        let range = AddressPlan::DEFAULT_RANGE;
        let mut one = Host::begin(1, Start::Found { range }, Stored::default(), Now::default());
        one.pass(Duration::from_secs(1));
        let request = TokenRequest {
            ttl_secs: 24 * 3600,
            uses: 0,
            reusable: true,
            ..TokenRequest::default()
        };
        one.input(Input::Command(1, Command::MintToken(request)));
        let token = match one.replies.pop() {
            Some((1, Ok(Reply::Token(text)))) => Token::parse(&text).expect("just made"),
            other => panic!("no invitation: {other:?}"),
        };
        commands(&mut one);
        let start = Start::Join {
            token: Box::new(token.clone()),
            in_use: Vec::new(),
            key_is_new: false,
        };
        let two = Host::begin(2, start, Stored::default(), one.now);
        let mut hosts = [one, two];
        let mut received = Received::default();
        talk(&mut hosts, &mut received, Duration::from_secs(5));
        commands(&mut hosts[1]);
        talk(&mut hosts, &mut received, Duration::from_secs(3));
        let disk = hosts[0].disk.clone();
        let row = disk
            .get(Table::Cluster, &[b"cluster"])
            .expect("a member's disk has it");
        let mut secret = [0; 32];
        secret.copy_from_slice(&row[17..49]);
        let generation = hosts[0]
            .node
            .view()
            .and_then(|view| Some(view.member(&identity(2).id())?.generation))
            .expect("the second host is a member");
        Self {
            cluster: cluster_of(&disk)
                .ok()
                .flatten()
                .expect("a member's disk has it"),
            secret: Secret::new(secret),
            disk,
            token,
            received,
            generation,
        }
    }

    /// Secrets shared by two members.
    pub fn between(&self) -> Parties<'_> {
        Parties::Members(self.cluster, &self.secret)
    }

    /// Encoded payload of host 2's first handshake message to host 1.
    pub fn init(&self) -> Vec<u8> {
        let mut random = Random::from_seed([7; 32]);
        self.received
            .datagrams
            .iter()
            .filter(|(to, bytes)| *to == 1 && DatagramType::of(bytes) == Some(DatagramType::Init))
            .find_map(|(_, bytes)| {
                HandshakeSide::accept(&self.between(), &identity(1), bytes, &mut random)
            })
            .map(|(_, inside)| inside)
            .expect("host 2 called host 1")
    }

    /// All rows of a table.
    pub fn rows(&self, table: Table) -> Vec<Vec<u8>> {
        self.disk
            .rows(table)
            .map(|(_, value)| value.to_vec())
            .collect()
    }
}

/// Creates an object of every kind.
pub fn commands(host: &mut Host) {
    let number = host.number;
    let attach = Command::Attach {
        kind: EndpointKind::Container,
        names: vec![label("web"), label(&format!("web-{number}"))],
        network: label("default"),
        ip: None,
        labels: [("tier".to_owned(), "front".to_owned())].into(),
    };
    let port = ServicePort::new(Proto::Tcp, 80).to(8080);
    let port = port.published(None, 8000 + u16::from(number));
    let service = Command::CreateService(ServiceSpec {
        selector: [("tier".to_owned(), "front".to_owned())].into(),
        description: Some(format!("the shop on host {number}")),
        ..ServiceSpec::new(label(&format!("shop-{number}")), vec![port])
    });
    let name = Command::AddName(NameSpec {
        name: label(&format!("printer-{number}")).into(),
        ip: Ipv4Addr::new(198, 51, 100, number).into(),
    });
    let network = NetworkSpec {
        name: label(&format!("net-{number}")),
        prefix_len: None,
        subnet: None,
        internal: false,
        multicast: None,
        docker_name: None,
    };
    let network = Command::CreateNetwork(network, Vec::new());
    for (id, command) in [attach, service, name, network].into_iter().enumerate() {
        host.input(Input::Command(10 + id as u64, command));
    }
}

/// Exchanges datagrams between the hosts. Encrypted ones are decrypted on the way, as by the
/// carrier.
pub fn talk(hosts: &mut [Host; 2], received: &mut Received, time: Duration) {
    let end = hosts[0].now.plus(time);
    while hosts[0].now < end {
        for _ in 0..64 {
            let mut queue: VecDeque<(u8, SocketAddr, Vec<u8>)> = VecDeque::new();
            for (from, host) in (1u8..).zip(hosts.iter_mut()) {
                let sent = host.sent.drain(..);
                queue.extend(sent.map(|(_, datagram)| (3 - from, address(from), datagram)));
            }
            if queue.is_empty() {
                break;
            }
            for (to, from, datagram) in queue {
                deliver(&mut hosts[usize::from(to) - 1], from, datagram, received);
            }
        }
        for host in hosts.iter_mut() {
            host.pass(Duration::from_millis(50));
        }
    }
}

fn deliver(host: &mut Host, from: SocketAddr, datagram: Vec<u8>, received: &mut Received) {
    received.datagrams.push((host.number, datagram.clone()));
    let transport = DataHeader::parse(&datagram)
        .filter(|header| !is_join_index(header.receiver))
        .and_then(|header| host.transport(header.receiver));
    let Some(transport) = transport else {
        return host.datagram(from, &datagram);
    };
    let mut opened = datagram;
    if let Ok((kind, body)) = transport.open(&mut opened) {
        received.frames.push((host.number, kind, body.to_vec()));
        let local_index = transport.local_index();
        let body = body.to_vec();
        host.input(Input::Opened {
            local_index,
            from: from.into(),
            kind,
            body: &body,
        });
    }
}

/// A session with a host under test, with host 2 played by the target.
pub struct Peer {
    transport: Transport,
}

impl Peer {
    /// Host 2 starts the handshake.
    pub fn calls(host: &mut Host) -> Option<Self> {
        let mut random = Random::from_seed([5; 32]);
        let offer = KeyOffer::new(&mut random);
        let (half, datagram) = HandshakeSide::initiate(
            &SCENE.between(),
            &identity(2),
            &identity(1).noise_public(),
            77,
            &offer.announce(&SCENE.init())?,
            &mut random,
        )?;
        let before = host.sent.len();
        host.datagram(address(2), &datagram);
        host.datagram(address(2), &offer.key_share(&SCENE.between()));
        let sent = host.sent[before..].iter().map(|(_, bytes)| bytes);
        let mut answers =
            sent.filter(|bytes| DatagramType::of(bytes) == Some(DatagramType::Response));
        let answer = answers.next()?;
        let half = half.with_secret(offer.open(answers.next()?)?);
        let through = half.finish(identity(1).id(), answer, Cipher::ChaCha20Poly1305)?;
        Some(Self {
            transport: through.transport,
        })
    }

    /// Delivers a frame to the host, as decrypted by its carrier.
    pub fn frame(&self, host: &mut Host, kind: u8, body: &[u8]) {
        host.input(Input::Opened {
            local_index: self.transport.remote_index(),
            from: address(2).into(),
            kind,
            body,
        });
    }

    /// Delivers a control message.
    pub fn message(&self, host: &mut Host, message: &Message) {
        self.frame(host, FrameKind::Control as u8, &wire::encode(message));
    }
}

/// Identity of host 2.
pub fn second() -> NodeId {
    identity(2).id()
}
