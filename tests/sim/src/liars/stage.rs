//! A cluster of administrators and workers, and the commands of its users.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use weft_core::identity::Identity;
use weft_core::node::{Command, Deviation, Node, Reply};
use weft_core::roster::Roster;
use weft_model::control::TokenRequest;
use weft_model::objects::{EndpointKind, Kind, NameSpec, Object, ServicePort, ServiceSpec};
use weft_model::view::View;
use weft_model::{NodeId, Proto, Secret};

use super::Outcome;
use crate::faults::Action;
use crate::figures::cluster::{Cluster, label};
use crate::nodes::{Shell, identity_of, some_address};

/// Hosts of [`Stage::with_history`]. Each administrator has invited the next one.
pub(super) const ADMINISTRATORS: [usize; 3] = [0, 1, 2];
pub(super) const LIARS: [usize; 2] = [3, 4];
pub(super) const COURIER: usize = 3;
const HONEST_WORKER: usize = 5;
const FORMER: usize = 6;
pub(super) const NEWCOMER: usize = 7;
pub(super) const ACCOMPLICE: usize = 8;

pub fn administrator() -> TokenRequest {
    TokenRequest {
        ttl_secs: 3600,
        reusable: true,
        ..TokenRequest::default()
    }
}

pub fn worker() -> TokenRequest {
    TokenRequest {
        no_invite: true,
        no_publish: true,
        ..administrator()
    }
}

pub struct Stage {
    pub cluster: Cluster,
    pub seed: u64,
}

impl Stage {
    /// Only host 0 runs.
    pub fn founded(seed: u64) -> Result<Self, String> {
        let cluster = Cluster::founded(seed, ACCOMPLICE + 1).ok_or("the founder is not ready")?;
        Ok(Self { cluster, seed })
    }

    /// The founder has invited hosts 1, 2 and so on with these invitations.
    pub fn with(seed: u64, invitations: &[TokenRequest]) -> Result<Self, String> {
        let mut stage = Self::founded(seed)?;
        for (request, host) in invitations.iter().zip(1..) {
            stage.join(host, 0, request.clone())?;
        }
        stage.run(Duration::from_secs(5));
        Ok(stage)
    }

    /// A cluster whose addresses have passed through many hands, also those of a removed host.
    pub(super) fn with_history(seed: u64, remover: usize) -> Result<Self, String> {
        let mut stage = Self::founded(seed)?;
        for pair in ADMINISTRATORS.windows(2) {
            stage.join(pair[1], pair[0], administrator())?;
        }
        for host in LIARS.into_iter().chain([HONEST_WORKER, FORMER]) {
            let inviter = stage.draw(ADMINISTRATORS.len());
            stage.join(host, inviter, worker())?;
        }
        stage.run(Duration::from_secs(5));
        stage.trade_addresses(FORMER + 1)?;

        stage.stop(FORMER);
        stage.run(Duration::from_secs(10));
        let force = stage.draw(2) == 0;
        let node = stage.id(FORMER).to_string();
        stage.insist(remover, Command::RemoveNode { node, force })?;
        stage.run(Duration::from_secs(3));
        stage.trade_addresses(FORMER)?;

        for host in ADMINISTRATORS {
            let service = ServiceSpec::new(
                label(&format!("service-{host}")),
                vec![ServicePort::new(Proto::Tcp, 80)],
            );
            stage.insist(host, Command::CreateService(service))?;
            let name = label(&format!("name-{host}")).into();
            stage.insist(
                host,
                Command::AddName(NameSpec {
                    name,
                    ip: some_address(host as u64),
                }),
            )?;
        }
        stage.run(Duration::from_secs(3));
        Ok(stage)
    }

    /// Starts a container on some host in each prefix of the default network.
    fn trade_addresses(&mut self, hosts: usize) -> Outcome {
        let view = self.view(0).ok_or("the founder has no view")?;
        let network = view.plan.default_network();
        for member in &view.members {
            let mut prefixes = member.prefixes.clone();
            prefixes.retain(|net| network.contains(net) && net.prefix_len() <= 24);
            for _ in 0..prefixes.len().min(2) {
                let net = prefixes.swap_remove(self.draw(prefixes.len()));
                let ip = u32::from(net.network()) + 100 + hosts as u32;
                let host = self.draw(hosts);
                self.attach(host, Some(ip.into()))?;
            }
        }
        Ok(())
    }

    pub fn attach(&mut self, host: usize, ip: Option<Ipv4Addr>) -> Outcome {
        let command = Command::Attach {
            kind: EndpointKind::Container,
            names: vec![label("app")],
            network: label("default"),
            ip,
            labels: BTreeMap::new(),
        };
        self.insist(host, command).map(drop)
    }

    pub fn invite(&mut self, inviter: usize, request: TokenRequest) -> Result<String, String> {
        match self.insist(inviter, Command::MintToken(request))? {
            Reply::Token(token) => Ok(token),
            other => Err(format!("no invitation: {other:?}")),
        }
    }

    pub fn join(&mut self, host: usize, inviter: usize, request: TokenRequest) -> Outcome {
        let token = self.invite(inviter, request)?;
        self.join_with(host, token)
    }

    pub fn join_with(&mut self, host: usize, token: String) -> Outcome {
        let took = self.cluster.join_with(host, token, Duration::from_secs(45));
        self.run(Duration::from_secs(1));
        took.map(drop).ok_or_else(|| {
            let failure = self.shell(host).and_then(|shell| shell.failed.as_ref());
            format!("host {host} can't join: {failure:?}")
        })
    }

    pub fn ask(&mut self, host: usize, command: Command) -> Result<Reply, String> {
        let reply = self.cluster.ask(host, command).ok_or("no answer")?;
        reply.map_err(|error| format!("host {host}: {error}"))
    }

    /// Runs a command once the host has started, which a liar can delay by half a minute.
    pub(crate) fn insist(&mut self, host: usize, command: Command) -> Result<Reply, String> {
        self.cluster.until(Duration::from_secs(45), |cluster| {
            cluster.world.hosts[host]
                .machine
                .as_ref()
                .is_some_and(|shell| shell.ready)
        });
        self.ask(host, command)
    }

    /// Tries these administrators in turn, because a second removal may wait. Returns the remover.
    pub(super) fn remove_stolen(
        &mut self,
        host: usize,
        administrators: &[usize],
        force: bool,
    ) -> Result<usize, String> {
        let node = self.id(host).to_string();
        let command = Command::RemoveStolen { node, force };
        let mut outcome = Err("no administrator".to_owned());
        for &by in administrators {
            outcome = outcome.or_else(|_| self.insist(by, command.clone()).map(|_| by));
        }
        outcome
    }

    pub fn misbehave(&mut self, host: usize, deviation: Deviation) {
        self.cluster
            .world
            .with(host, |shell, now, fx| shell.misbehave(now, deviation, fx));
    }

    /// Lets a moment pass, and sometimes restarts one of these hosts.
    pub(super) fn disturb(&mut self, hosts: &[usize]) {
        if self.draw(30) == 0 {
            let host = hosts[self.draw(hosts.len())];
            self.stop(host);
            self.start(host);
        }
        let millis = 5 + self.draw(400) as u64;
        self.run(Duration::from_millis(millis));
    }

    /// Blocks or unblocks all links between two groups of hosts.
    pub fn between(&mut self, one: &[usize], other: &[usize], action: fn(usize, usize) -> Action) {
        for (&a, &b) in one.iter().flat_map(|a| other.iter().map(move |b| (a, b))) {
            self.cluster.world.act(action(a, b));
            self.cluster.world.act(action(b, a));
        }
    }

    pub fn roster(&self, host: usize) -> &Roster {
        self.node(host)
            .and_then(Node::roster)
            .expect("the host is a member")
    }

    /// The secret of the last rekey that the host knows of.
    pub fn secret(&self, host: usize) -> Option<Secret<32>> {
        match self
            .node(host)?
            .catalog()?
            .shared_object(Kind::SECRET, &[])?
        {
            Object::Secret(secret) => Some(secret),
            _ => None,
        }
    }

    pub fn stop(&mut self, host: usize) {
        self.cluster.world.act(Action::Crash(host));
    }

    pub fn start(&mut self, host: usize) {
        self.cluster.world.act(Action::Boot(host));
    }

    pub fn run(&mut self, time: Duration) {
        self.cluster.world.run_for(time);
    }

    pub fn identity(&self, host: usize) -> Identity {
        identity_of(self.seed, self.cluster.world.hosts[host].key())
    }

    pub fn id(&self, host: usize) -> NodeId {
        self.identity(host).id()
    }

    pub fn shell(&self, host: usize) -> Option<&Shell> {
        self.cluster.world.hosts[host].machine.as_ref()
    }

    pub fn node(&self, host: usize) -> Option<&Node> {
        self.shell(host).map(Shell::node)
    }

    pub fn view(&mut self, host: usize) -> Option<View> {
        self.cluster.world.hosts[host].machine.as_mut()?.view()
    }

    pub(crate) fn draw(&mut self, end: usize) -> usize {
        self.cluster.world.random().range(end as u64) as usize
    }
}
