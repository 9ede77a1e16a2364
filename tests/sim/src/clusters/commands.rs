//! Users of a cluster: they invite hosts, create containers, services and names, retry failed
//! commands, and remember the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use weft_core::node::{Command, CommandError, Reply};
use weft_core::store::Table;
use weft_model::control::TokenRequest;
use weft_model::objects::{
    EndpointKind, Kind as RecordKind, NameSpec, ServicePort, ServiceSpec, endpoint_key, label_key,
};
use weft_model::{EndpointId, Label, NodeId, Now, Proto};

use super::{Cluster, ISSUERS};
use crate::faults::Action;
use crate::nodes::some_address;

/// Time limit for answering a command, if the node keeps running.
const ANSWER_WITHIN: Duration = Duration::from_secs(45);
/// Pause before a host tries again to join.
const TRY_AGAIN: Duration = Duration::from_secs(3);
/// Interval between new invitations during faults: the old one may name hosts that are gone.
const MINT_INTERVAL: Duration = Duration::from_secs(10);
/// Number of hosts that edit one object in turn.
const EDITORS: usize = 3;
/// Hosts return with a new identity, using one use each.
const USES: u32 = 64;

/// A command without an answer so far.
pub(super) struct Pending {
    host: usize,
    boots: u64,
    since: Now,
    subject: Subject,
}

/// Object of the command.
pub(super) enum Subject {
    /// An invitation for all hosts.
    Token,
    /// An invitation for late hosts.
    ScarceToken,
    /// Whether a particular address was requested.
    Attach(bool),
    Release,
    Serve(Label),
    Edit,
    Unserve,
    Name,
    /// A rule, a dotted name or a network.
    Object,
    Rekey,
    Remove(NodeId),
}

impl Cluster {
    /// Creates an invitation on `host`.
    pub(super) fn mint(&mut self, host: usize) {
        let request = TokenRequest {
            ttl_secs: 3600,
            uses: USES,
            reusable: self.random.range(2) == 0,
            ..TokenRequest::default()
        };
        self.mint_at = self.world.now.plus(MINT_INTERVAL);
        self.ask(host, Subject::Token, Command::MintToken(request));
    }

    /// In some worlds the invitation for late hosts has one use too few.
    pub(super) fn make_scarce(&mut self) {
        let late = self.plan.late.len();
        if late < 2 || self.random.range(2) == 0 {
            return;
        }
        let uses = late - 1;
        let request = TokenRequest {
            ttl_secs: 3600,
            uses: u32::try_from(uses).unwrap_or(u32::MAX),
            reusable: false,
            ..TokenRequest::default()
        };
        let issuer = self.random.range(ISSUERS as u64) as usize;
        self.ask(issuer, Subject::ScarceToken, Command::MintToken(request));
        let has = |cluster: &mut Self| !cluster.invitation.borrow().special.is_empty();
        if self.step_until(Duration::from_secs(5), has).is_some() {
            self.scarce = Some(uses);
        }
    }

    /// Once faults have ended, hosts that were too late for the limited invitation get another one.
    pub(super) fn share_out(&mut self) {
        let late = self.plan.late.iter();
        let came = late.filter(|host| self.is_ready(**host)).count();
        if let Some(uses) = self.scarce.filter(|uses| came > *uses) {
            self.violation(format!("an invitation for {uses} let {came} in"));
        }
        self.invitation.borrow_mut().special.clear();
    }

    pub(super) fn mint_again(&mut self) {
        if self.world.now < self.mint_at {
            return;
        }
        let ready: Vec<usize> = self.able();
        if let Some(host) = self.one_of(&ready) {
            self.mint(host);
        }
    }

    /// Hosts that accept commands.
    pub(super) fn able(&self) -> Vec<usize> {
        (0..self.world.hosts.len())
            .filter(|host| self.is_ready(*host) && !self.world.hosts[*host].is_paused())
            .filter(|host| !self.ledger.evicted.contains(host))
            .collect()
    }

    pub(super) fn one_of(&mut self, hosts: &[usize]) -> Option<usize> {
        let index = self.random.range(hosts.len() as u64) as usize;
        hosts.get(index).copied()
    }

    /// A user would retry the command.
    pub(super) fn try_again(&mut self) {
        let now = self.world.now;
        for host in 0..self.hosts {
            let failed = self.world.hosts[host]
                .machine
                .as_ref()
                .is_some_and(|s| s.failed.is_some());
            if !failed {
                self.retry_at.remove(&host);
                continue;
            }
            let at = *self.retry_at.entry(host).or_insert(now.plus(TRY_AGAIN));
            if now >= at {
                self.retry_at.remove(&host);
                self.world.act(Action::Crash(host));
                self.world.act(Action::Boot(host));
            }
        }
    }

    /// The daemon releases containers that it announced but never reported to a user: after a
    /// start, and when other hosts remember more of its records than it does. So does this
    /// function.
    pub(super) fn clear_leftovers(&mut self) {
        for host in 0..self.world.hosts.len() {
            let boots = self.world.hosts[host].boots();
            let paused = self.world.hosts[host].is_paused();
            let again = self.calm && self.pending.is_empty();
            let done = self.cleared.get(&host) == Some(&boots) && !again;
            if paused || done || !self.is_ready(host) {
                continue;
            }
            self.cleared.insert(host, boots);
            for id in self.leftovers(host) {
                self.ask(host, Subject::Release, Command::Release(id));
            }
        }
    }

    /// Endpoints that it announces and never reported to a user.
    fn leftovers(&self, host: usize) -> Vec<EndpointId> {
        let shell = self.world.hosts[host].machine.as_ref();
        let catalog = shell.and_then(|shell| Some((shell.node().catalog()?, shell.id())));
        let mine = catalog.iter().flat_map(|(all, me)| all.endpoints_of(me));
        mine.map(|endpoint| endpoint.id)
            .filter(|id| !self.ledger.endpoints.contains_key(id))
            .collect()
    }

    pub(super) fn ask(&mut self, host: usize, subject: Subject, command: Command) {
        let id = self.next;
        self.next += 1;
        let boots = self.world.hosts[host].boots();
        let since = self.world.now;
        self.world.note(host, &format!("? {id}: {command:?}"));
        let requested = self
            .world
            .with(host, |shell, now, fx| shell.command(now, id, command, fx));
        if requested.is_some() {
            let pending = Pending {
                host,
                boots,
                since,
                subject,
            };
            self.pending.insert(id, pending);
        }
    }

    /// Answer of a host.
    pub(super) fn take_replies(&mut self, host: usize) {
        let answering = self.world.hosts[host].machine.as_ref();
        if !answering.is_some_and(|shell| shell.has_replies()) {
            return;
        }
        let requested = self.pending.iter().filter(|(_, p)| p.host == host);
        let ids: Vec<u64> = requested.map(|(id, _)| *id).collect();
        for id in ids {
            let shell = self.world.hosts[host].machine.as_mut();
            let Some(reply) = shell.and_then(|shell| shell.take_reply(id)) else {
                continue;
            };
            if let Some(pending) = self.pending.remove(&id) {
                self.take_reply(&pending, reply);
            }
        }
    }

    /// Commands to hosts that crashed are dropped; the others must be answered in time.
    pub(super) fn time_out(&mut self) {
        let now = self.world.now;
        let ids: Vec<u64> = self.pending.keys().copied().collect();
        for id in ids {
            let Some(pending) = self.pending.get(&id) else {
                continue;
            };
            let host = &self.world.hosts[pending.host];
            let died = host.machine.is_none() || host.boots() != pending.boots;
            let late = now.since(pending.since) > ANSWER_WITHIN;
            if !died && !late {
                continue;
            }
            if !died {
                self.violation(format!("{} never answered command {id}", pending.host));
            }
            self.pending.remove(&id);
        }
    }

    fn take_reply(&mut self, pending: &Pending, reply: Result<Reply, CommandError>) {
        let (host, now) = (pending.host, self.world.now);
        if self.ledger.evicted.contains(&host) {
            return;
        }
        match (&pending.subject, reply) {
            (Subject::Token, Ok(Reply::Token(text))) => {
                self.invitation.borrow_mut().common = Some(text);
            }
            (Subject::ScarceToken, Ok(Reply::Token(text))) => {
                let late = self.plan.late.iter();
                let special = late.map(|host| (*host, text.clone()));
                self.invitation.borrow_mut().special.extend(special);
            }
            (Subject::Attach(chosen), Ok(Reply::Attached(endpoint))) => {
                self.check_written(host, RecordKind::ENDPOINT, &endpoint_key(&endpoint.id));
                let wrong = self.ledger.attached(now, host, endpoint, *chosen);
                wrong.into_iter().for_each(|line| self.violation(line));
            }
            (Subject::Serve(name), Ok(Reply::Service(service))) => {
                self.check_written(host, RecordKind::SERVICE, &label_key(name));
                let wrong = self.ledger.serves(host, name, service.vip);
                wrong.into_iter().for_each(|line| self.violation(line));
                // Anything a lying member wrote may have been wrong before it reported success.
                let lies = self.ledger.lying.contains(&host);
                if lies || host >= self.hosts {
                    self.ledger.loosen(name);
                }
            }
            (
                Subject::Edit
                | Subject::Unserve
                | Subject::Release
                | Subject::Name
                | Subject::Object,
                Ok(_),
            ) => {}
            // The old invitation becomes void.
            (Subject::Rekey, Ok(_)) => {
                self.is_rekeyed = true;
                self.mint(host);
            }
            (Subject::Remove(id), Ok(_)) => self.on_removed(id),
            (Subject::Remove(id), Err(error)) => self.on_not_removed(id, &error),
            (Subject::Token, Err(error)) => self.violation(format!("no invitation: {error}")),
            // An error is a valid answer. It must not change anything, which the promises verify.
            (_, Err(_)) => {}
            (_, Ok(other)) => self.violation(format!("{host} answers {other:?}")),
        }
    }

    /// A host confirms only what is on its disk.
    fn check_written(&mut self, host: usize, kind: RecordKind, key: &[u8]) {
        let row = Table::OwnRecords.key(&[&[kind.0], key]);
        let mut rows = self.world.hosts[host]
            .disk()
            .iter()
            .rev()
            .flat_map(|b| &b.0);
        if !rows.any(|(written, value)| *written == row && value.is_some()) {
            self.violation(format!("{host} acknowledged what is not on its disk"));
        }
    }

    /// Runs a random command on a random host.
    pub(super) fn work(&mut self) {
        let able = self.able();
        if able.is_empty() || self.random.range(2) != 0 {
            return;
        }
        let Some(host) = self.one_of(&able) else {
            return;
        };
        match self.random.range(30) {
            0..=8 => self.attach(host, None),
            9..=10 => {
                let ip = self.ledger.some_address(&mut self.random);
                self.attach(host, Some(ip));
            }
            11..=14 => self.release(host),
            15..=17 => self.serve(host),
            18 => self.unserve(host),
            20..=25 => self.create_object(host),
            26.. => self.delete_object(host),
            _ if self.next.is_multiple_of(3) && self.may_rekey() => {
                self.ask(host, Subject::Rekey, Command::ReplaceSecret);
            }
            _ => self.name(host),
        }
    }

    /// A disk from before can't connect with the old secret, and late hosts could not use a limited
    /// invitation any more.
    fn may_rekey(&self) -> bool {
        let is_copied =
            |(_, action): &(Now, Action)| matches!(action, Action::Backup(_) | Action::Clone(..));
        self.scarce.is_none() && !self.plan.actions.iter().any(is_copied)
    }

    /// Can each running host still assign an address?
    pub(super) fn attach_everywhere(&mut self) {
        // Where a fork divided the cluster, the sides may disagree about owners.
        if self.small || self.ledger.divided {
            return;
        }
        let mut running: Vec<usize> = self.world.running().map(|(host, _)| host).collect();
        // If half of the first hosts are dead and not removed, their voters can't agree to grant
        // space to later hosts. This is reported to users.
        let late = &self.plan.late;
        let dead = self.plan.dead.iter().filter(|host| !late.contains(host));
        if dead.count() * 2 >= self.hosts - late.len() {
            running.retain(|host| !late.contains(host));
        }
        let before: BTreeSet<EndpointId> = self.ledger.endpoints.keys().copied().collect();
        running.iter().for_each(|host| self.attach(*host, None));
        self.step_until(ANSWER_WITHIN, |cluster| cluster.pending.is_empty());
        // Other hosts may release theirs in the meantime.
        let ids = self.ledger.endpoints.keys();
        let got = ids.filter(|id| !before.contains(*id)).count();
        if got != running.len() {
            self.violation(format!("only {got} of {} hosts can attach", running.len()));
        }
    }

    /// The last edit wins, whatever the clocks show.
    pub(super) fn edit_everywhere(&mut self) {
        let service = self.ledger.some_service(&mut self.random);
        let Some(name) = service.filter(|name| !self.ledger.is_loose(name)) else {
            return;
        };
        let mut editors = self.able();
        editors.truncate(EDITORS);
        for host in editors {
            let target = 1 + (self.next % 60_000) as u16;
            let port = ServicePort::new(Proto::Tcp, 80).to(target);
            let spec = ServiceSpec::new(name.clone(), vec![port]);
            self.ask(host, Subject::Edit, Command::UpdateService(spec));
            let all = |cluster: &mut Self| cluster.who_misses(&name, target).is_empty();
            if self.step_until(ANSWER_WITHIN, all).is_none() {
                let deaf = self.who_misses(&name, target);
                self.violation(format!("{host} edited {name}, and {deaf:?} don't show it"));
            }
        }
    }

    /// Hosts that don't show a service with this port.
    fn who_misses(&mut self, name: &Label, target: u16) -> Vec<usize> {
        let able = self.able().into_iter();
        able.filter(|host| {
            let shell = self.world.hosts[*host].machine.as_mut();
            let services = shell
                .and_then(|shell| shell.view())
                .map(|view| view.services);
            let mut services = services.into_iter().flatten();
            !services.any(|s| s.spec.name == *name && s.spec.ports[0].target == target)
        })
        .collect()
    }

    fn attach(&mut self, host: usize, ip: Option<Ipv4Addr>) {
        if let Some(ip) = ip {
            self.ledger.sought(host, ip);
        }
        let command = Command::Attach {
            kind: EndpointKind::Container,
            names: vec![label(&format!("app-{}", self.random.range(4)))],
            network: label("default"),
            ip,
            labels: BTreeMap::new(),
        };
        self.ask(host, Subject::Attach(ip.is_some()), command);
    }

    fn release(&mut self, host: usize) {
        let own = self.ledger.of_host(host);
        if own.is_empty() {
            return;
        }
        let id = own[self.random.range(own.len() as u64) as usize];
        self.ledger.released(self.world.now, &id);
        if let Some(shell) = &self.world.hosts[host].machine {
            self.ledger.gone.insert(id, shell.id());
        }
        self.ask(host, Subject::Release, Command::Release(id));
    }

    fn serve(&mut self, host: usize) {
        let name = label(&format!("svc-{}", self.next));
        let mut port = ServicePort::new(Proto::Tcp, 80).to(8080);
        if self.random.range(3) == 0 {
            let number = 20_000 + (self.next % 40_000) as u16;
            port = port.published(None, number);
        }
        let spec = ServiceSpec::new(name.clone(), vec![port]);
        self.ledger
            .objects
            .create(RecordKind::SERVICE, label_key(&name), name.to_string());
        self.ask(host, Subject::Serve(name), Command::CreateService(spec));
    }

    fn unserve(&mut self, host: usize) {
        if let Some(name) = self.ledger.some_service(&mut self.random) {
            self.ledger.services.remove(&name);
            self.ledger
                .objects
                .delete(RecordKind::SERVICE, label_key(&name));
            self.ask(host, Subject::Unserve, Command::RemoveService(name));
        }
    }

    fn name(&mut self, host: usize) {
        let name = label(&format!("name-{}", self.random.range(10)));
        self.ledger
            .objects
            .create(RecordKind::NAME, label_key(&name), name.to_string());
        let name = name.into();
        let ip = some_address(self.random.range(60_000));
        self.ask(host, Subject::Name, Command::AddName(NameSpec { name, ip }));
    }
}

pub(super) fn label(text: &str) -> Label {
    Label::parse(text).expect("letters, digits and hyphens")
}
