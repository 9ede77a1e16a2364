//! Generated histories of a small cluster with mixed rights, backups, rekeys and ephemeral hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_core::node::Command;
use weft_core::roster::mark_restored;
use weft_model::control::TokenRequest;
use weft_model::objects::{EPHEMERAL_LABEL, EndpointKind};

use super::MAX_ADVICE;
use crate::faults::Action;
use crate::figures::cluster::{Cluster, label};
use crate::liars::stage::{Stage, administrator, worker};

const EVENTS: usize = 10;
/// Each event has a new host at hand, and so have the beginning and the final check.
const HOSTS: usize = EVENTS + 4;
/// Long enough for a death to be noticed.
const PAUSE: Duration = Duration::from_secs(15);
/// Longer than a restored host waits for its peers.
const SILENCE: Duration = Duration::from_secs(40);
/// Longer than an ephemeral host may be down.
const OUTAGE: Duration = Duration::from_secs(65 * 60);

#[derive(Clone, Copy, Debug)]
enum Event {
    Join,
    /// A host dies, and nobody removes it.
    Forget,
    RemoveDead,
    RemoveRunning,
    Steal,
    Leave,
    Rekey,
    /// The administrator returns to its backup, and tries to invite while it is cut off.
    Restore,
}

const CHOICES: [Event; 11] = [
    Event::Join,
    Event::Join,
    Event::Join,
    Event::Join,
    Event::Forget,
    Event::RemoveDead,
    Event::RemoveRunning,
    Event::Steal,
    Event::Leave,
    Event::Rekey,
    Event::Restore,
];

struct Story {
    stage: Stage,
    administrator: usize,
}

/// Runs one seed. The error has the events so far.
pub fn run(seed: u64) -> Result<(), String> {
    let cluster = Cluster::founded(seed, HOSTS).ok_or("the founder is not ready")?;
    let mut story = Story {
        stage: Stage { cluster, seed },
        administrator: (seed % 2) as usize,
    };
    let mut events = Vec::new();
    let outcome = story.tell(&mut events);
    outcome.map_err(|error| format!("seed {seed}, after {events:?}: {error}"))
}

/// Does what `weft restore` and `weft up` do.
pub fn restore(stage: &mut Stage, host: usize) {
    stage.cluster.world.act(Action::Restore(host));
    stage.cluster.world.hosts[host].write_offline(mark_restored());
    stage.start(host);
}

impl Story {
    fn tell(&mut self, events: &mut Vec<Event>) -> Result<(), String> {
        let second = TokenRequest {
            no_publish: self.stage.draw(3) == 0,
            no_invite: self.administrator == 0,
            ..administrator()
        };
        self.stage.join(1, 0, second)?;
        self.join(2)?;
        self.stage.run(PAUSE);
        self.stage
            .cluster
            .world
            .act(Action::Backup(self.administrator));

        for new in 3..HOSTS - 1 {
            let event = CHOICES[self.stage.draw(CHOICES.len())];
            events.push(event);
            let secret = self.stage.secret(self.administrator);
            self.act(event, new)?;
            self.stage.run(PAUSE);

            // As the commands advise.
            if secret != self.stage.secret(self.administrator) {
                self.stage
                    .cluster
                    .world
                    .act(Action::Backup(self.administrator));
            }
        }
        if self.stage.draw(10) == 0 {
            self.stage.run(OUTAGE);
        }

        let stolen = self.some_peer();
        self.stage
            .cluster
            .operator(self.administrator)
            .check(stolen, HOSTS - 1)
    }

    fn act(&mut self, event: Event, new: usize) -> Result<(), String> {
        let Some(peer) = self.some_peer() else {
            return self.join(new);
        };
        let id = self.stage.id(peer);
        let mut operator = self.stage.cluster.operator(self.administrator);

        match event {
            Event::Join => self.join(new)?,
            Event::Forget => self.stage.stop(peer),
            Event::RemoveDead => {
                operator.world.act(Action::Crash(peer));
                operator.world.run_for(PAUSE);
                operator.remove(id, "", MAX_ADVICE)?;
            }
            // This removal may wait.
            Event::RemoveRunning => _ = operator.remove(id, "", 0),
            Event::Steal => {
                operator.world.act(Action::Crash(peer));
                operator.remove(id, "--stolen", 0)?;
            }
            Event::Leave => {
                self.stage.insist(peer, Command::LeaveForGood)?;
                self.stage.stop(peer);
            }
            // The administrator may lack the right.
            Event::Rekey => _ = operator.ask(Command::ReplaceSecret),
            Event::Restore => self.restore(new)?,
        }
        Ok(())
    }

    fn join(&mut self, new: usize) -> Result<(), String> {
        let ephemeral = self.stage.draw(3) == 0;
        let request = TokenRequest {
            no_invite: self.stage.draw(4) != 0,
            no_publish: self.stage.draw(2) == 0,
            ephemeral,
            ..administrator()
        };
        self.stage
            .cluster
            .operator(self.administrator)
            .invite(new, request)?;

        if ephemeral {
            let own = Command::Attach {
                kind: EndpointKind::Host,
                names: Vec::new(),
                network: label("default"),
                ip: None,
                labels: BTreeMap::from([(EPHEMERAL_LABEL.to_owned(), "true".to_owned())]),
            };
            // Dead hosts may have all addresses. The host is then a permanent one.
            let _ = self.stage.insist(new, own);
        }
        Ok(())
    }

    fn restore(&mut self, new: usize) -> Result<(), String> {
        let host = self.administrator;
        let peers = self.stage.cluster.operator(host).peers();
        self.stage.between(&[host, new], &peers, Action::Block);
        restore(&mut self.stage, host);
        self.stage.run(SILENCE);

        // A backup without other members can't know that it must refuse.
        let mut operator = self.stage.cluster.operator(host);
        if operator.members(host).len() > 1 {
            let _ = operator.invite(new, worker());
        }

        self.stage.between(&[host, new], &peers, Action::Unblock);
        // As the refusal advises.
        self.stage.run(Duration::from_secs(60));
        let mut operator = self.stage.cluster.operator(host);
        let agrees =
            operator.until(|o| peers.iter().all(|peer| o.members(*peer) == o.members(host)));
        agrees
            .then_some(())
            .ok_or_else(|| "the members differ after the restore".to_owned())
    }

    fn some_peer(&mut self) -> Option<usize> {
        let peers = self.stage.cluster.operator(self.administrator).peers();
        peers.get(self.stage.draw(peers.len().max(1))).copied()
    }
}
