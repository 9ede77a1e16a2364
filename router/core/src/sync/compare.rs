//! Finds differences between two nodes: compares digests, then heads and states, and requests
//! missing records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::frame::{Frame, MAX_ROLL_UPS, Span, Want, What, spans, spans_of};
use super::peer::{Differing, Job, MAX_JOBS};
use super::take::send_forks;
use super::{Answer, Stores, Sync, SyncEvent, digest, send, send_wants};
use crate::catalog::{SHARED, WriterState};
use crate::roster::{Head, KnownForks, Roster};
use weft_model::{NodeId, Now};

/// Up to this many writers, all states are sent at once. With more, only the parts that differ.
const MAX_STATES_AT_ONCE: usize = 16;
/// Writers per part.
const PER_ROLL_UP: usize = 3;
/// Shortest time between two sets of heads and states for one peer.
const SUMMARY_GAP: Duration = Duration::from_millis(150);
/// How long two equally long logs must differ before they are exchanged completely.
const WHOLE_AFTER: Duration = Duration::from_secs(2);
/// Shortest time between two such exchanges.
const WHOLE_GAP: Duration = Duration::from_secs(10);
/// With this many differences from one peer, more are noted only for chains and logs that this node
/// has. If only the peer has records, the peer starts the exchange.
pub(super) const MAX_DIFFERING: usize = 1024;

impl Sync {
    pub(super) fn handle_digest(
        &mut self,
        now: Now,
        from: NodeId,
        differs: Differs,
        answer: bool,
        stores: &Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        if !differs.catalog {
            self.on_own_log_shown(from, stores.catalog.state_of(&self.me).complete, stores);
        }
        if !differs.roster {
            self.on_roster_shown(now, from, &[], stores.roster);
            if let Some(peer) = self.peers.get_mut(&from) {
                peer.agreed_roster = Some(stores.roster.revision());
            }
        }

        if !differs.roster && !differs.catalog {
            self.agreed = Some(now);
            self.agreed_roster = Some(stores.roster.revision());
            self.settled.entry(from).or_default().revision = stores.catalog.revision();
            if let Some(peer) = self.peers.get_mut(&from) {
                peer.differing.clear();
            }
            if answer {
                out.push(send(from, &digest(stores, Answer::None)));
            }
        } else {
            self.send_summary(now, from, differs, stores, out);
        }
    }

    /// Whether a peer's claim counts that it has sent a writer's log up to this sequence. A peer that
    /// does not know of the writer's removal leaves out the records that void ones have replaced. A
    /// claim that ends with the removal counts at once, or a join would fetch all old logs twice.
    pub(super) fn is_credible(
        &self,
        peer: &NodeId,
        writer: &NodeId,
        upto: u64,
        roster: &Roster,
    ) -> bool {
        let agreed = self.peers.get(peer).and_then(|peer| peer.agreed_roster);
        let removal = roster.revoked().get(writer);
        removal.is_none_or(|removal| removal.last_sequence == upto)
            || agreed == Some(roster.revision())
    }

    /// Sends a peer how much of each chain and log this node has.
    pub(super) fn send_summary(
        &mut self,
        now: Now,
        to: NodeId,
        differs: Differs,
        stores: &Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };
        if peer
            .summary_at
            .is_some_and(|at| now.since(at) < SUMMARY_GAP)
        {
            return;
        }
        peer.summary_at = Some(now);

        if differs.roster {
            let heads: Vec<(NodeId, Head)> = stores.roster.heads().into_iter().collect();
            let frames = spans(&heads, 12).into_iter();
            out.extend(frames.map(|span| send(to, &Frame::Heads(span))));
            send_forks(stores.roster, &KnownForks::default(), &[to], out);
        }

        if !differs.catalog {
            return;
        }
        let writers = stores.catalog.state_count();
        if writers > MAX_STATES_AT_ONCE {
            let parts = (writers / PER_ROLL_UP)
                .next_power_of_two()
                .clamp(2, MAX_ROLL_UPS);
            out.push(send(to, &Frame::RollUps(stores.catalog.roll_ups(parts))));
        } else {
            send_states(to, first_id()..=last_id(), stores, out);
        }
    }

    /// Handles a peer's roll-ups: sends states for the parts that differ.
    pub(super) fn handle_roll_ups(
        &mut self,
        from: NodeId,
        theirs: &[u64],
        stores: &Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        let ours = stores.catalog.roll_ups(theirs.len());
        let mine = part_of(&self.me, ours.len());
        // The part with this node's own log is equal, so the peer has no more of it than this node.
        if ours[mine] == theirs[mine] {
            self.on_own_log_shown(from, stores.catalog.state_of(&self.me).complete, stores);
        }

        // Adjacent parts that differ form one range of ids.
        let mut part = 0;
        while part < ours.len() {
            let begin = part;
            while part < ours.len() && ours[part] != theirs[part] {
                part += 1;
            }
            if part > begin {
                let ids = first_of(begin, ours.len())..=last_of(part - 1, ours.len());
                send_states(from, ids, stores, out);
            }
            part += 1;
        }
    }

    pub(super) fn handle_heads(
        &mut self,
        now: Now,
        from: NodeId,
        span: &Span<Head>,
        stores: &Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        let ours = stores.roster.heads();
        if (span.first..=span.last).contains(&self.me) {
            let theirs = span.entries.iter().find(|(id, _)| *id == self.me);
            let length = theirs.map_or(0, |(_, head)| head.length);
            self.own_chain = self.own_chain.max(length);
            self.on_roster_shown(now, from, &span.entries, stores.roster);
        }

        let mut wants = Vec::new();
        for Both { id, ours, theirs } in join(span, &ours, Head { length: 0, hash: 0 }) {
            if ours == theirs {
                continue;
            }

            // A lasting difference is more than missing records at the end: both sides must see
            // where the chain forks.
            let sums = Both {
                id,
                ours: ours.hash,
                theirs: theirs.hash,
            };
            let lasts = self.note_difference(now, &from, What::Chain, sums);
            let shorter = u64::from(ours.length.min(theirs.length));
            let start = if lasts { 0 } else { shorter };

            if ours.length > theirs.length || (lasts && ours.length > 0) {
                self.queue(
                    &from,
                    Job {
                        what: What::Chain,
                        id,
                        at: start,
                    },
                );
            }
            if theirs.length > ours.length {
                wants.push(Want {
                    what: What::Chain,
                    id,
                    from: start,
                });
            }
        }

        send_wants(from, &wants, out);
    }

    pub(super) fn handle_states(
        &mut self,
        now: Now,
        from: NodeId,
        span: &Span<WriterState>,
        stores: &Stores<'_>,
        out: &mut Vec<SyncEvent>,
    ) {
        if span.first > span.last {
            return;
        }

        let ours = stores.catalog.states_in(span.first..=span.last);
        let mut wants = Vec::new();
        for Both { id, ours, theirs } in join(span, &ours, WriterState::default()) {
            if theirs.complete > ours.complete {
                wants.push(Want {
                    what: What::Log,
                    id,
                    from: ours.complete,
                });
            } else if ours.complete > theirs.complete {
                self.queue(
                    &from,
                    Job {
                        what: What::Log,
                        id,
                        at: theirs.complete,
                    },
                );
            } else if ours.sum != theirs.sum {
                self.handle_differing(now, &from, id, ours, theirs, &mut wants);
            }
        }

        if (span.first..=span.last).contains(&self.me) {
            let theirs = span.entries.iter().find(|(id, _)| *id == self.me);
            let sequence = theirs.map_or(0, |(_, state)| state.complete);
            self.own_target = self.own_target.max(sequence);
            self.on_own_log_shown(from, sequence, stores);
        }

        send_wants(from, &wants, out);
    }

    /// Handles a log that both sides have up to the same sequence, but that differs.
    pub(super) fn handle_differing(
        &mut self,
        now: Now,
        from: &NodeId,
        id: NodeId,
        ours: WriterState,
        theirs: WriterState,
        wants: &mut Vec<Want>,
    ) {
        if id != SHARED {
            // Records that arrived out of order have higher sequences.
            self.queue(
                from,
                Job {
                    what: What::Log,
                    id,
                    at: ours.complete,
                },
            );
        }

        let sums = Both {
            id,
            ours: ours.sum,
            theirs: theirs.sum,
        };
        let lasts = self.note_difference(now, from, What::Log, sums);
        if lasts {
            self.queue(
                from,
                Job {
                    what: What::Whole,
                    id,
                    at: 0,
                },
            );
            wants.push(Want {
                what: What::Whole,
                id,
                from: 0,
            });
        }
    }

    /// Notes that two checksums differ. Returns whether the difference has lasted, and a complete
    /// exchange is due.
    fn note_difference(&mut self, now: Now, from: &NodeId, what: What, both: Both<u64>) -> bool {
        let Some(peer) = self.peers.get_mut(from) else {
            return false;
        };

        // A peer can name any id. This node's checksum is 0 if it has no records under that id.
        let key = (what, both.id);
        let is_full = peer.differing.len() >= MAX_DIFFERING && !peer.differing.contains_key(&key);
        if is_full && both.ours == 0 {
            return false;
        }

        let sums = (both.ours, both.theirs);
        let seen = peer.differing.entry(key).or_insert(Differing {
            sums,
            since: now,
            requested: None,
        });
        if seen.sums != sums {
            seen.sums = sums;
            seen.since = now;
        }

        let lasting = now.since(seen.since) >= WHOLE_AFTER;
        let due = lasting && seen.requested.is_none_or(|at| now.since(at) >= WHOLE_GAP);
        if due {
            seen.requested = Some(now);
        }
        due
    }

    pub(super) fn check_own_log(&mut self, stores: &Stores<'_>) {
        self.own_is_known = stores.catalog.state_of(&self.me).complete >= self.own_target;
    }

    pub(super) fn handle_wants(&mut self, now: Now, from: NodeId, wants: Vec<Want>) {
        for Want { what, id, from: at } in wants {
            let Some(peer) = self.peers.get_mut(&from) else {
                return;
            };

            if what == What::Whole {
                if peer
                    .whole_sent
                    .get(&id)
                    .is_some_and(|at| now.since(*at) < WHOLE_GAP)
                {
                    continue;
                }
                if peer.whole_sent.len() >= MAX_JOBS {
                    peer.whole_sent.retain(|_, at| now.since(*at) < WHOLE_GAP);
                    continue;
                }
                peer.whole_sent.insert(id, now);
            }

            self.queue(
                &from,
                Job {
                    what,
                    id,
                    at: if what == What::Whole { 0 } else { at },
                },
            );
        }
    }
}

/// Which of the two digests differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Differs {
    pub(super) roster: bool,
    pub(super) catalog: bool,
}

fn send_states(
    to: NodeId,
    ids: RangeInclusive<NodeId>,
    stores: &Stores<'_>,
    out: &mut Vec<SyncEvent>,
) {
    let within: Vec<_> = stores.catalog.states_in(ids.clone()).into_iter().collect();
    let frames = spans_of(ids, &within, 16).into_iter();
    out.extend(frames.map(|span| send(to, &Frame::States(span))));
}

fn first_id() -> NodeId {
    NodeId([0; 32])
}

fn last_id() -> NodeId {
    NodeId([0xff; 32])
}

fn part_of(id: &NodeId, parts: usize) -> usize {
    usize::from(id.0[0]) * parts / 256
}

/// Lowest id of a part.
fn first_of(part: usize, parts: usize) -> NodeId {
    let mut id = first_id();
    id.0[0] = u8::try_from(part * 256 / parts).unwrap_or(u8::MAX);
    id
}

/// Highest id of a part.
fn last_of(part: usize, parts: usize) -> NodeId {
    let mut id = last_id();
    id.0[0] = u8::try_from((part + 1) * 256 / parts - 1).unwrap_or(u8::MAX);
    id
}

/// Values of one node on this side and on the peer's.
#[derive(Clone, Copy)]
struct Both<T> {
    id: NodeId,
    ours: T,
    theirs: T,
}

/// All ids of the span that either side has, with the values of both.
fn join<T: Copy>(span: &Span<T>, ours: &BTreeMap<NodeId, T>, nothing: T) -> Vec<Both<T>> {
    if span.first > span.last {
        return Vec::new();
    }

    let theirs: BTreeMap<NodeId, T> = span.entries.iter().copied().collect();
    let ids: BTreeSet<NodeId> = ours
        .range(span.first..=span.last)
        .chain(theirs.range(span.first..=span.last))
        .map(|(id, _)| *id)
        .collect();

    ids.into_iter()
        .map(|id| Both {
            id,
            ours: ours.get(&id).copied().unwrap_or(nothing),
            theirs: theirs.get(&id).copied().unwrap_or(nothing),
        })
        .collect()
}
