//! Checks that an administrator is not locked out: it removes all dead members and a stolen one,
//! and invites a host. The operator types only documented commands, and those that weft prints.

pub mod stories;

use std::collections::BTreeSet;
use std::time::Duration;

use weft_core::node::{Command, Reply};
use weft_core::roster::Roster;
use weft_model::NodeId;
use weft_model::control::TokenRequest;

use crate::faults::Action;
use crate::liars::stage::worker;
use crate::nodes::{Invitation, Shell};
use crate::world::World;

const STEP: Duration = Duration::from_millis(100);
/// Limit for a command, a join, and for agreement.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Most printed commands that the operator follows for one removal.
const MAX_ADVICE: usize = 2;

/// The user of one administrator.
pub struct Operator<'a> {
    pub world: &'a mut World<Shell>,
    pub invitation: Invitation,
    /// Number of the next command.
    pub next: &'a mut u64,
    pub host: usize,
}

impl Operator<'_> {
    /// The host `stolen` goes silent, and `new` joins with an empty disk.
    pub fn check(&mut self, stolen: Option<usize>, new: usize) -> Result<(), String> {
        self.until(|this| this.shell(this.host).is_some_and(|shell| shell.ready));
        let stolen = stolen.and_then(|host| Some((host, self.shell(host)?.id())));
        if let Some((host, id)) = stolen {
            self.world.act(Action::Crash(host));
            self.remove(id, "--stolen", 0)?;
        }

        for id in self.members(self.host) {
            if self.world.running().all(|(_, shell)| shell.id() != id) {
                self.remove(id, "", MAX_ADVICE)?;
            }
        }

        self.invite(new, worker())?;
        let is_one = self.until(Self::is_one_cluster);
        is_one
            .then_some(())
            .ok_or_else(|| "the members differ, or can't connect".to_owned())
    }

    /// Runs `weft node rm` with these flags, and then up to `advice` commands that it prints.
    pub fn remove(&mut self, id: NodeId, flags: &str, advice: usize) -> Result<(), String> {
        let node = id.to_string();
        let force = flags.contains("--force");
        let outcome = self.ask(match flags.contains("--stolen") {
            true => Command::RemoveStolen { node, force },
            false => Command::RemoveNode { node, force },
        });

        // The command also fails if only the addresses stay blocked.
        if !self.members(self.host).contains(&id) {
            return Ok(());
        }
        let error = outcome.err().unwrap_or_default();
        let printed = error.split_once(&format!("run on host-{}: weft node rm ", self.host));
        match printed.and_then(|(_, rest)| rest.split('.').next()) {
            Some(flags) if advice > 0 => self.remove(id, flags, advice - 1),
            _ => Err(format!("{id} can't be removed: {error}")),
        }
    }

    pub fn invite(&mut self, new: usize, request: TokenRequest) -> Result<(), String> {
        let Reply::Token(token) = self.ask(Command::MintToken(request))? else {
            return Err("no invitation".to_owned());
        };
        self.invitation.borrow_mut().special.insert(new, token);
        self.world.act(Action::Wipe(new));
        self.world.act(Action::Boot(new));

        if self.until(|this| !this.members(new).is_empty()) {
            return Ok(());
        }
        let failure = self.shell(new).map(|shell| &shell.failed);
        Err(format!("host {new} can't join: {failure:?}"))
    }

    pub fn ask(&mut self, command: Command) -> Result<Reply, String> {
        let id = *self.next;
        *self.next += 1;
        self.world.with(self.host, |shell, now, fx| {
            shell.command(now, id, command, fx)
        });

        let mut reply = None;
        self.until(|this| {
            let shell = this.world.hosts[this.host].machine.as_mut();
            reply = shell.and_then(|shell| shell.take_reply(id));
            reply.is_some()
        });
        reply.ok_or("no answer")?.map_err(|error| error.text)
    }

    /// Whether all running members have the administrator's members, and reach them.
    fn is_one_cluster(&mut self) -> bool {
        let members = self.members(self.host);
        let shells = self
            .world
            .hosts
            .iter_mut()
            .filter_map(|host| host.machine.as_mut());
        let mut of_members = shells.filter(|shell| members.contains(&shell.id()));
        of_members.all(|shell| {
            let seen = shell.view().map(|view| view.members).unwrap_or_default();
            seen.len() == members.len()
                && seen
                    .iter()
                    .all(|m| members.contains(&m.id) && m.liveness.is_known_alive())
        })
    }

    /// Returns the members according to a host.
    pub fn members(&self, host: usize) -> BTreeSet<NodeId> {
        let roster = self.shell(host).and_then(|shell| shell.node().roster());
        roster
            .into_iter()
            .flat_map(Roster::members)
            .map(|member| member.id)
            .collect()
    }

    /// Returns the other hosts that run and are members.
    pub fn peers(&self) -> Vec<usize> {
        let members = self.members(self.host);
        let others = self.world.running().filter(|(host, _)| *host != self.host);
        others
            .filter(|(_, shell)| members.contains(&shell.id()))
            .map(|(host, _)| host)
            .collect()
    }

    fn shell(&self, host: usize) -> Option<&Shell> {
        self.world.hosts[host].machine.as_ref()
    }

    fn until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) -> bool {
        let deadline = self.world.now.plus(TIMEOUT);
        while !is_done(self) {
            if self.world.now >= deadline {
                return false;
            }
            self.world.run_for(STEP);
        }
        true
    }
}
