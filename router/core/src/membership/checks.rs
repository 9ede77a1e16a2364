//! Decides whether a silent node is dead.
//!
//! A check begins when foca's probe of a node failed (a *suspicion*; foca's own timer is ignored),
//! when another node declares it dead (a *charge*), or already when another node suspects it (a
//! *watch*). A watch has the answer ready when the charge comes: so news of a death travels as fast
//! as gossip, although each node decides for itself. During the check the node is asked directly,
//! again and again, with the suspected incarnation, so that it can refute by answering.
//!
//! | the suspect | result |
//! |---|---|
//! | is heard | dropped; after a charge, the suspect learns that it counts as dead elsewhere |
//! | refutes elsewhere, with a later incarnation or life | dropped |
//! | stays silent in a suspicion | declared dead after `Pace::silence` |
//! | stays silent in a charge | declared dead after `Pace::charge` and enough questions |
//! | stays silent in a watch | dropped in the end |
//!
//! A node that was heard during a check counts as *slow* for a while. It is checked as soon as it
//! misses a probe, but others learn only of lasting silence. Their questions and the gossip about
//! each suspicion would keep it slow.

use std::time::Duration;

use foca::{Incarnation, Member, State};

use weft_model::{NodeId, Now};

use super::engine::Task;
use super::ident::Ident;
use super::pace::Pace;
use super::wire::{Body, ReportedState};
use super::{Membership, MembershipEvent};

/// Up to this many nodes, a watch asks as often as a suspicion. In larger clusters many nodes watch
/// a suspect, so each asks less often. It still has asked enough by the time of the charge.
const FEW_WATCHERS: usize = 16;
/// Unanswered checks that a charge needs to be believed. If a fifth of all datagrams is lost, one
/// of 160 such series fails, and that takes a false charge as well.
const QUESTIONS: u32 = 5;
/// How long a node counts as slow.
const SLOW_FOR: Duration = Duration::from_secs(30);

/// A node that is being checked.
#[derive(Debug)]
pub(super) struct Check {
    subject: Ident,
    incarnation: Incarnation,
    /// Since when it has not answered.
    since: Now,
    /// Number of questions sent since then.
    questions: u32,
    /// Since when this node's own probe has failed.
    suspected: Option<Now>,
    /// foca does not know of the suspicion, so it is not gossiped.
    is_quiet: bool,
    /// Another node declares it dead.
    charged: bool,
    /// Unique number, for [`Task::Check`].
    serial: u64,
}

enum Verdict {
    Dead,
    /// The suspicion was refuted, or not confirmed.
    Dropped,
    /// Ask again at this time.
    Open(Now),
}

impl Membership {
    /// Handles a failed probe of this node.
    pub(super) fn suspect(&mut self, now: Now, subject: Ident, incarnation: Incarnation) {
        let Some(check) = self.begin_check(now, subject, incarnation) else {
            return;
        };
        if check.suspected.is_none() {
            check.suspected = Some(now);
            self.recheck_now(now, subject.id);
            // The suspect should learn of it soon, by any path, to refute it. And the sooner others
            // learn of it, the further their own checks are when this one ends.
            self.schedule_gossip(now);
        }
    }

    pub(super) fn is_slow(&self, now: Now, id: &NodeId) -> bool {
        self.peers.get(id).is_some_and(|peer| now < peer.slow_until)
    }

    /// Checks a slow node whose probe would fail at `failure`, without telling others.
    pub(super) fn suspect_quietly(&mut self, now: Now, id: NodeId, failure: Now) {
        if let Some(member) = self.active(&id)
            && let Some(check) = self.begin_check(now, *member.id(), member.incarnation())
            && check.suspected.is_none()
        {
            check.suspected = Some(failure);
            check.is_quiet = true;
        }
    }

    /// Handles another node's suspicion.
    pub(super) fn note_suspicion(&mut self, now: Now, member: &Member<Ident>) {
        let stored = self.active(&member.id().id);
        let is_current = stored.is_some_and(|stored| {
            stored.id() == member.id() && stored.incarnation() <= member.incarnation()
        });
        // A watch only saves time, so a slow node waits for the charge.
        let may_watch = self.pace.local == 1 && !self.is_thrifty(now);
        if member.state() == State::Suspect && is_current && may_watch {
            self.begin_check(now, *member.id(), member.incarnation());
        }
    }

    /// Handles another node's claim that a node is dead.
    pub(super) fn charge(
        &mut self,
        now: Now,
        member: &Member<Ident>,
        out: &mut Vec<MembershipEvent>,
    ) {
        let Some(stored) = self.active(&member.id().id) else {
            return;
        };
        if stored.id().life < member.id().life {
            // The claim is about a later life, so the life that this node knows has ended, too.
            self.hello_if_due(now, member.id().id, out);
        }
        if stored.id() != member.id() {
            return;
        }

        if let Some(check) = self.begin_check(now, *stored.id(), stored.incarnation())
            && !check.charged
        {
            check.charged = true;
            self.recheck_now(now, stored.id().id);
        }
    }

    /// Returns the check of `subject`, and begins one if necessary.
    fn begin_check(
        &mut self,
        now: Now,
        subject: Ident,
        incarnation: Incarnation,
    ) -> Option<&mut Check> {
        let peer = self.peers.get(&subject.id)?;
        let running = peer
            .check
            .as_ref()
            .is_some_and(|check| check.subject == subject);
        if !running {
            let serial = self.sequence;
            // Asking a distant member takes a handshake, so the suspect gets time to refute first.
            let first = if self.is_near(&subject.id) {
                now
            } else {
                now.plus(self.pace.refutation())
            };
            self.arm(first, Task::Check(subject.id, serial));
            self.peers.get_mut(&subject.id)?.check = Some(Check {
                subject,
                incarnation,
                since: now,
                questions: 0,
                suspected: None,
                is_quiet: false,
                charged: false,
                serial,
            });
        }

        let check = self.peers.get_mut(&subject.id)?.check.as_mut()?;
        check.incarnation = check.incarnation.max(incarnation);
        Some(check)
    }

    /// Continues a check at once, because a watch has become a suspicion or a charge.
    fn recheck_now(&mut self, now: Now, id: NodeId) {
        let serial = self.sequence;
        let check = self.peers.get_mut(&id).and_then(|peer| peer.check.as_mut());
        if let Some(check) = check {
            check.serial = serial;
            self.arm(now, Task::Check(id, serial));
        }
    }

    /// Ends the check of a node that was heard.
    pub(super) fn end_check(&mut self, now: Now, id: NodeId, out: &mut Vec<MembershipEvent>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let Some(check) = peer.check.take() else {
            return;
        };

        // A distant node answers after a quiet check has begun, but before its probe fails.
        let is_in_time = check.is_quiet && check.suspected.is_some_and(|failure| now < failure);
        if !is_in_time {
            peer.slow_until = now.plus(SLOW_FOR);
        }

        if check.charged && now >= peer.next_hello {
            peer.next_hello = now.plus(super::hello::HELLO_GAP);
            let reported = ReportedState::Contested(check.subject.life);
            self.send(id, Body::Hello(reported), out);
        }
    }

    pub(super) fn continue_check(
        &mut self,
        now: Now,
        id: NodeId,
        serial: u64,
        out: &mut Vec<MembershipEvent>,
    ) {
        let stored = self.active(&id);
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let Some(mut check) = peer.check.take_if(|check| check.serial == serial) else {
            return;
        };
        let Some(stored) = stored.filter(|stored| *stored.id() == check.subject) else {
            return;
        };

        if self.health.is_isolated(now, self.visible.len()) {
            // This time does not count as the suspect's silence.
            let pause = self.pace.watch_interval();
            check.since = check.since.plus(pause);
            check.suspected = check.suspected.map(|since| since.plus(pause));
            peer.check = Some(check);
            return self.arm(now.plus(pause), Task::Check(id, serial));
        }

        match self.verdict(now, &check, stored.incarnation()) {
            Verdict::Dead => self.declare_dead(now, &stored, out),
            Verdict::Dropped => {}
            Verdict::Open(next) => {
                let body = Body::Check {
                    to: check.subject.life,
                    incarnation: check.incarnation,
                };
                check.questions = check.questions.saturating_add(1);
                let has_lasted = check.suspected.is_some_and(|since| {
                    now.since(since) >= self.pace_of(now, &check).refutation()
                });
                let should_report = (self.is_sparse() || check.is_quiet) && has_lasted;

                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.check = Some(check);
                }
                self.send(id, body, out);
                self.arm(next, Task::Check(id, serial));

                // A large cluster learns only of lasting silence, because all of its members would
                // ask the suspect.
                if should_report && stored.state() == State::Alive {
                    let suspect = Member::new(*stored.id(), stored.incarnation(), State::Suspect);
                    self.apply(now, vec![suspect], out);
                    self.schedule_gossip(now);
                }
            }
        }
    }

    /// In a large cluster, a report makes all members shake hands with the suspect. That would
    /// keep a slow node slow, so it gets more time before the report. A node that was late itself
    /// assumes the same of the suspect: its probes are too rare to know which neighbours are slow.
    fn pace_of(&self, now: Now, check: &Check) -> Pace {
        let may_be_slow = check.is_quiet || self.is_thrifty(now);
        if may_be_slow && !check.charged && self.is_sparse() {
            self.pace.for_slow_peer()
        } else {
            self.pace
        }
    }

    fn verdict(&self, now: Now, check: &Check, incarnation: Incarnation) -> Verdict {
        // The time after the report is the same for all suspects, so that watches cover it.
        let delay = self.pace_of(now, check).refutation() - self.pace.refutation();
        let silence = self.pace.silence(self.visible.len() + 1) + delay;
        let charge = self.pace.charge();
        let silent_for = now.since(check.since);
        if check.charged && silent_for >= charge && check.questions >= QUESTIONS {
            return Verdict::Dead;
        }
        if incarnation > check.incarnation && !check.charged {
            return Verdict::Dropped;
        }

        let due = check
            .suspected
            .map(|since| since.max(check.since).plus(silence));
        if due.is_some_and(|due| due <= now) {
            return Verdict::Dead;
        }

        // A watch lasts longer than the other node's check and the news of its result.
        if silent_for >= silence + 2 * charge {
            return Verdict::Dropped;
        }

        let next = now.plus(self.question_gap(now, check));
        Verdict::Open(due.map_or(next, |due| next.min(due)))
    }

    fn question_gap(&self, now: Now, check: &Check) -> Duration {
        let pursued = check.suspected.is_some() || check.charged;
        if pursued || self.is_sparse() || self.visible.len() < FEW_WATCHERS {
            self.pace_of(now, check).repeat_probe()
        } else {
            self.pace.watch_interval()
        }
    }

    /// Declares a node dead and notifies it: if that arrives, it renews its identity at once.
    fn declare_dead(&mut self, now: Now, stored: &Member<Ident>, out: &mut Vec<MembershipEvent>) {
        let is_near = self.is_near(&stored.id().id);
        let dead = Member::new(*stored.id(), stored.incarnation(), State::Down);
        self.apply(now, vec![dead], out);
        if is_near {
            self.hello_if_due(now, stored.id().id, out);
        }
    }

    /// Restarts all checks after this process was suspended.
    pub(super) fn restart_checks(&mut self, now: Now) {
        for check in self
            .peers
            .values_mut()
            .filter_map(|peer| peer.check.as_mut())
        {
            check.since = now;
            check.questions = 0;
        }
    }
}
