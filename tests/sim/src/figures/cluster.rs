//! Whole nodes without faults, for measurements.

use std::collections::BTreeMap;
use std::time::Duration;

use ipnet::Ipv4Net;
use weft_core::crypto::memo;
use weft_core::node::{Command, CommandError, Input, Reply};
use weft_core::store::Stored;
use weft_model::control::TokenRequest;
use weft_model::objects::{EndpointKind, Kind, Level, NameSpec};
use weft_model::{AddressPlan, Label, NodeId, Now};

use crate::faults::Action;
use crate::lockout::Operator;
use crate::net::Weather;
use crate::nodes::{self, Invitation, Shell, Versions, some_address};
use crate::world::World;

/// Length of the IPv4 or IPv6 and UDP headers in bytes, which each datagram adds.
pub(super) const IPV4: u64 = 28;
pub(super) const IPV6: u64 = 48;
/// Step in which virtual time advances.
const STEP: Duration = Duration::from_millis(5);
/// Interval between joining hosts.
const BETWEEN_JOINS: Duration = Duration::from_millis(40);

/// Maximum number of hosts admitted by one member: the others accept at most 64 per hour.
const PER_SOCKET: usize = 40;

/// Only this many hosts can restart, so that a thousand fit into memory.
pub(super) const DISKS: usize = 100;

/// A cluster of whole nodes: the first founds it, the others join.
pub struct Cluster {
    pub world: World<Shell>,
    invitation: Invitation,
    next: u64,
}

/// A change that is being distributed.
pub struct Change {
    writer: NodeId,
    sequence: u64,
    since: Now,
}

impl Cluster {
    /// Returns once all hosts have joined, know the same, and were idle for a while. `None` if that
    /// never happens.
    pub fn settled(seed: u64, hosts: usize) -> Option<Self> {
        Self::mixed(seed, hosts, Box::new(|_, _| Level::OURS))
    }

    /// The same with hosts of several versions.
    pub fn mixed(seed: u64, hosts: usize, versions: Versions) -> Option<Self> {
        Self::in_range(seed, hosts, AddressPlan::DEFAULT_RANGE, versions)
    }

    /// The same with another address range.
    pub fn in_range(seed: u64, hosts: usize, range: Ipv4Net, versions: Versions) -> Option<Self> {
        let mut cluster = Self::with_founder(seed, hosts, range, versions)?;
        cluster.join_all()?;
        cluster.until(Duration::from_secs(120), |cluster| cluster.agrees())?;
        cluster.world.run_for(Duration::from_secs(5));
        Some(cluster)
    }

    /// Only the first host runs.
    pub fn founded(seed: u64, hosts: usize) -> Option<Self> {
        Self::with_founder(
            seed,
            hosts,
            AddressPlan::DEFAULT_RANGE,
            Box::new(|_, _| Level::OURS),
        )
    }

    pub fn with_founder(
        seed: u64,
        hosts: usize,
        range: Ipv4Net,
        versions: Versions,
    ) -> Option<Self> {
        memo::enable_for_this_thread();
        let invitation = Invitation::default();
        let mut world = nodes::mixed_world(seed, hosts, range, invitation.clone(), false, versions);
        world.take_no_notes();
        world.disks = DISKS;
        world.net.set_latency(super::membership::NEAR);
        let mut cluster = Self {
            world,
            invitation,
            next: 1,
        };
        cluster.world.act(Action::Boot(0));
        cluster.until(Duration::from_secs(10), |cluster| cluster.is_ready(0))?;
        Some(cluster)
    }

    /// Starts a host with an empty disk and a new invitation. Returns how long it takes until it
    /// accepts commands.
    pub fn join(&mut self, host: usize, inviter: usize, limit: Duration) -> Option<Duration> {
        let token = self.invite(inviter)?;
        self.join_with(host, token, limit)
    }

    pub fn join_with(&mut self, host: usize, token: String, limit: Duration) -> Option<Duration> {
        self.invitation.borrow_mut().special.insert(host, token);
        self.world.act(Action::Boot(host));
        self.until(limit, |cluster| cluster.is_ready(host))
    }

    pub fn operator(&mut self, host: usize) -> Operator<'_> {
        Operator {
            world: &mut self.world,
            invitation: self.invitation.clone(),
            next: &mut self.next,
            host,
        }
    }

    /// Bytes of all keys and values in a host's database.
    pub fn disk_size(&self, host: usize) -> usize {
        let mut stored = Stored::default();
        self.world.hosts[host]
            .disk()
            .iter()
            .for_each(|batch| stored.apply(batch));
        stored
            .0
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum()
    }

    /// Counts the first running host's records by kind: those of members, or those of removed
    /// nodes.
    pub fn records(&self, of_members: bool) -> BTreeMap<Kind, usize> {
        let mut counts = BTreeMap::new();
        let node = self.world.running().next().map(|(_, shell)| shell.node());
        if let Some((catalog, roster)) = node.and_then(|node| node.catalog().zip(node.roster())) {
            let writers = catalog
                .writers()
                .filter(|id| roster.is_member(id) == of_members);
            for record in writers.flat_map(|id| catalog.records_after(id, 0)) {
                *counts.entry(record.kind()).or_default() += 1;
            }
        }
        counts
    }

    /// Tells a host that its containers send packets to another one.
    pub fn send_packets(&mut self, from: usize, to: usize) -> Option<()> {
        let peer = self.id_of(to)?;
        let number = self.world.hosts[from]
            .machine
            .as_mut()?
            .view()?
            .member(&peer)?
            .number;
        self.world.with(from, |shell, now, fx| {
            shell.input(now, Input::Wanted(number), fx)
        })
    }

    fn join_all(&mut self) -> Option<()> {
        let hosts = self.world.hosts.len();
        let (mut first, mut inviter) = (1, 0);
        while first < hosts {
            // The larger the cluster, the more members admit hosts at the same time.
            let inviters = (first / PER_SOCKET / 2).max(1);
            let end = hosts.min(first + inviters * PER_SOCKET);
            let tokens = (inviter..inviter + inviters).map(|host| self.invite(host));
            let tokens: Vec<String> = tokens.collect::<Option<_>>()?;
            for (host, token) in (first..end).zip(tokens.into_iter().cycle()) {
                self.invitation.borrow_mut().special.insert(host, token);
                self.world.act(Action::Boot(host));
                self.world.run_for(BETWEEN_JOINS / inviters as u32);
            }
            self.until(Duration::from_secs(120), |cluster| {
                (first..end).all(|host| cluster.is_ready(host))
            })?;
            if hosts > PER_SOCKET {
                let seconds = self.world.now.0.as_secs();
                super::progress(&format!(
                    "  {end} of {hosts} nodes are in after {seconds} s"
                ));
            }
            (first, inviter) = (end, inviter + inviters);
        }
        Some(())
    }

    /// Returns an invitation of this host.
    fn invite(&mut self, host: usize) -> Option<String> {
        let request = TokenRequest {
            ttl_secs: 36_000,
            uses: 1,
            reusable: true,
            ..TokenRequest::default()
        };
        let Ok(Reply::Token(token)) = self.ask(host, Command::MintToken(request))? else {
            return None;
        };
        Some(token)
    }

    fn is_ready(&self, host: usize) -> bool {
        let shell = self.world.hosts[host].machine.as_ref();
        shell.is_some_and(|shell| shell.ready)
    }

    /// Do all hosts have the same digest of the replicated state?
    pub fn agrees(&self) -> bool {
        let mut digests = self.world.running().map(|(_, shell)| shell.digest());
        let first = digests.next().flatten();
        first.is_some() && digests.all(|digest| digest == first)
    }

    /// Advances the time until the condition holds. Returns how long that took.
    pub fn until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let start = self.world.now;
        while !holds(self) {
            if self.world.now.since(start) >= limit {
                return None;
            }
            self.world.run_for(STEP);
        }
        Some(self.world.now.since(start))
    }

    /// Runs a command without waiting for the answer.
    pub fn tell(&mut self, host: usize, command: Command) -> u64 {
        let id = self.next;
        self.next += 1;
        self.world
            .with(host, |shell, now, fx| shell.command(now, id, command, fx));
        id
    }

    /// Runs a command and waits for the answer.
    pub fn ask(&mut self, host: usize, command: Command) -> Option<Result<Reply, CommandError>> {
        let id = self.tell(host, command);
        for _ in 0..3_000 {
            if let Some(reply) = self.take_reply(host, id) {
                return Some(reply);
            }
            self.world.run_for(STEP);
        }
        None
    }

    pub fn take_reply(&mut self, host: usize, id: u64) -> Option<Result<Reply, CommandError>> {
        let shell = self.world.hosts[host].machine.as_mut()?;
        shell.take_reply(id)
    }

    /// One node attaches an endpoint or creates a name. Time counts from the command.
    pub fn change(&mut self, host: usize) -> Option<Change> {
        let since = self.world.now;
        let writer = self.id_of(host)?;
        let sequence = self.known(host, &writer) + 1;
        let number = self.next;
        let command = match number % 2 {
            0 => attach(number),
            _ => Command::AddName(NameSpec {
                name: label(&format!("name-{number}")).into(),
                ip: some_address(number),
            }),
        };
        self.tell(host, command);
        Some(Change {
            writer,
            sequence,
            since,
        })
    }

    /// Does every running node know of it?
    pub fn is_known(&self, change: &Change) -> bool {
        let mut nodes = self.world.running();
        nodes.all(|(_, shell)| shell.log_length_of(&change.writer) >= change.sequence)
    }

    /// Time since the command.
    pub fn age(&self, change: &Change) -> Duration {
        self.world.now.since(change.since)
    }

    /// Id of a running host.
    pub fn id_of(&self, host: usize) -> Option<NodeId> {
        self.world.hosts[host].machine.as_ref().map(Shell::id)
    }

    fn known(&self, host: usize, writer: &NodeId) -> u64 {
        let shell = self.world.hosts[host].machine.as_ref();
        shell.map_or(0, |shell| shell.log_length_of(writer))
    }

    /// A random host.
    pub fn any_host(&mut self) -> usize {
        let hosts = self.world.hosts.len() as u64;
        self.world.random().range(hosts) as usize
    }

    /// From now on this many of a thousand datagrams are lost.
    pub fn lose(&mut self, loss: u64) {
        self.world.net.weather = Weather {
            loss,
            ..Weather::default()
        };
    }

    /// Bytes sent by all nodes so far, with IP and UDP headers of `header` bytes.
    pub fn bytes(&self, header: u64) -> u64 {
        self.world.bytes + self.world.datagrams * header
    }

    /// Attaches this many further endpoints, spread over all nodes, and distributes them.
    pub fn fill(&mut self, endpoints: usize) -> Option<()> {
        let hosts = self.world.hosts.len();
        for number in 0..endpoints {
            let command = attach(number as u64);
            self.tell(number % hosts, command);
            if number % (hosts * 4) == 0 {
                self.world.run_for(Duration::from_millis(100));
            }
        }
        self.until(Duration::from_secs(600), |cluster| cluster.agrees())?;
        self.world.run_for(Duration::from_secs(15));
        Some(())
    }
}

fn attach(number: u64) -> Command {
    Command::Attach {
        kind: EndpointKind::Container,
        names: vec![label(&format!("app-{number}"))],
        network: label("default"),
        ip: None,
        labels: BTreeMap::new(),
    }
}

pub(crate) fn label(text: &str) -> Label {
    Label::parse(text).expect("letters, digits and hyphens")
}
