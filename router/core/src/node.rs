//! One node of a cluster. A [`Node`] composes sessions, roster, catalog, sync, address ring and
//! membership. Its caller, the *shell*, is the daemon or the simulator.
//!
//! ```text
//!            start()                Persisted(generation)
//!   Unborn ----------> Starting ------------------------> Member   (found, resume)
//!                          |                                 ^
//!                          +--> Joining --- Welcome, Persisted+
//!                                  |
//!                                  +--> Dead (refused, no answer)
//! ```
//!
//! The shell must carry out outputs in order. [`Output::Persist`] may take long: the node holds
//! back everything that depends on it until [`Input::Persisted`]. `handle` and `expire` return
//! quickly and never block.

mod admission;
mod changes;
mod cleanup;
mod cluster;
mod commands;
mod durable;
mod entry;
pub(crate) mod io;
mod lifecycle;
mod naming;
mod pause;
mod peers;
mod purpose;
mod rekeying;
mod removal;
mod repair;
mod replica;
mod requests;
mod space;
mod time;
mod upkeep;
mod view;
mod waits;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "deviations")]
pub use cluster::deviate::Deviation;
pub use entry::meta::{MetaError, cluster_of, range_of};
pub use entry::moving::{holds, is_last_administrator, is_removed};
pub use io::{
    Command, CommandError, Input, JoinFailure, Named, NodeConfig, Output, Rehearsal, Reply, Start,
    TableSize, Tunnel,
};

#[cfg(feature = "fuzz")]
pub(crate) use admission::tokens::Uses;
pub(crate) use entry::meta::Meta;
#[cfg(feature = "fuzz")]
pub(crate) use entry::meta::{Row, Welcome};

use crate::catalog::Catalog;
use crate::clocks::Wall;
use crate::crypto::Random;
use crate::identity::Identity;
use crate::ipam::Ring;
use crate::roster::Roster;
use crate::session::drops::DropReason;
use crate::session::guard::Guard;
use crate::store::Stored;
use crate::sync::Past;
use weft_model::objects::Endpoint;
use weft_model::underlay::UdpEnds;
use weft_model::view::{PeerView, View};
use weft_model::{AddressPlan, ClusterId, Generation, NodeId, Now, WallMicros};

use cluster::Cluster;
use entry::joining::Joining;
use entry::moving::Moving;

enum Phase {
    /// `start` was not called yet.
    Unborn {
        start: Start,
        stored: Stored,
    },
    /// The generation is being written to disk.
    Starting {
        start: Start,
        stored: Stored,
        waits_for: u64,
    },
    /// Requests members to admit this node.
    Joining {
        joining: Box<Joining>,
        past: Past,
        /// State that the host takes along, if it was alone in a cluster before.
        moving: Option<Box<Moving>>,
    },
    /// Admitted. The state that makes this node a member is being written to disk.
    Entering {
        meta: Box<Meta>,
        past: Past,
        moving: Option<Box<Moving>>,
        waits_for: u64,
    },
    Member(Box<Cluster>),
    /// The join failed.
    Dead,
}

/// One node of a cluster. See the [module documentation](self).
pub struct Node {
    me: Identity,
    config: NodeConfig,
    generation: Generation,
    random: Random,
    wall: Wall,
    next_persist: u64,
    phase: Phase,
}

impl Node {
    /// Creates a node that has not started yet. `random` is its only source of randomness.
    pub fn new(
        identity: Identity,
        config: NodeConfig,
        start: Start,
        stored: Stored,
        random: Random,
    ) -> Self {
        Self {
            me: identity,
            config,
            generation: Generation::default(),
            random,
            wall: Wall::default(),
            next_persist: 1,
            phase: Phase::Unborn { start, stored },
        }
    }

    /// Starts the node: chooses its generation and writes it to disk before any peer learns of it.
    pub fn start(&mut self, now: Now, wall: WallMicros, out: &mut Vec<Output>) {
        self.wall = Wall::new(wall, now);
        let Phase::Unborn { start, stored } = std::mem::replace(&mut self.phase, Phase::Dead)
        else {
            return;
        };

        let Some(generation) = entry::meta::next_generation(&stored, wall) else {
            let why = "the state directory can't be read: the number of starts is damaged";
            let failure = JoinFailure::Refused(why.to_owned());
            return out.push(Output::JoinFailed(failure));
        };
        self.generation = generation;

        let waits_for = self.next_persist;
        self.next_persist += 1;
        out.push(Output::Persist(
            waits_for,
            entry::meta::generation_batch(self.generation),
        ));
        self.phase = Phase::Starting {
            start,
            stored,
            waits_for,
        };
    }

    /// Handles an input. Appends effects to `out` for the shell to carry out.
    pub fn handle(&mut self, now: Now, input: Input<'_>, out: &mut Vec<Output>) {
        match input {
            Input::Wall(wall) => {
                self.wall = Wall::new(wall, now);
                if let Phase::Member(cluster) = &mut self.phase {
                    cluster.set_clock(now, self.wall);
                }
            }
            Input::Persisted(id) if self.is_waiting_for(id) => self.on_begun(now, out),
            Input::HostAddrs { host, underlay } => {
                self.config.host_addrs.clone_from(&host);
                self.config.underlay.clone_from(&underlay);
                if let Phase::Member(cluster) = &mut self.phase {
                    cluster.set_host_addrs(now, host, underlay, out);
                }
            }
            input => match &mut self.phase {
                Phase::Member(cluster) => cluster.handle(now, input, out),
                Phase::Joining { joining, .. } => {
                    joining.handle(now, input, out);
                    self.on_joining(out);
                }
                _ => refuse(input, out),
            },
        }
    }

    /// Runs timers that are due. Harmless when called early, late or twice.
    pub fn expire(&mut self, now: Now, out: &mut Vec<Output>) {
        match &mut self.phase {
            Phase::Member(cluster) => cluster.expire(now, out),
            Phase::Joining { joining, .. } => {
                joining.expire(now, out);
                self.on_joining(out);
            }
            _ => {}
        }
    }

    /// When to call [`Self::expire`] next.
    pub fn deadline(&self) -> Option<Now> {
        match &self.phase {
            Phase::Member(cluster) => cluster.deadline(),
            Phase::Joining { joining, .. } => joining.deadline(),
            _ => None,
        }
    }

    /// Misbehaves, if the node is a member.
    #[cfg(feature = "deviations")]
    pub fn deviate(&mut self, now: Now, what: Deviation, out: &mut Vec<Output>) {
        if let Phase::Member(cluster) = &mut self.phase {
            cluster.deviate(now, what, out);
        }
    }

    /// The node's view of its cluster; `None` before it is a member.
    pub fn view(&mut self) -> Option<View> {
        match &mut self.phase {
            Phase::Member(cluster) => Some(cluster.view()),
            _ => None,
        }
    }

    /// Sessions and paths for the carrier.
    pub fn tunnels(&self) -> Vec<Tunnel> {
        self.member().map_or_else(Vec::new, |cluster| {
            view::tunnels(cluster.replica(), cluster.peers(), cluster.ring())
        })
    }

    /// The sessions that use UDP without a relay: their local index, and the addresses.
    pub fn udp_paths(&self) -> BTreeSet<(u32, UdpEnds)> {
        let sessions = self
            .member()
            .into_iter()
            .flat_map(|cluster| cluster.peers().sessions().peers());
        let paths = sessions.filter_map(|session| {
            let ends = session.path?.direct()?.ends()?;
            Some((session.transport.local_index(), ends))
        });
        paths.collect()
    }

    /// Local indices of the sessions with joining nodes.
    pub fn joiners(&self) -> Vec<u32> {
        self.member()
            .map_or_else(Vec::new, |cluster| cluster.admissions().joiners())
    }

    /// Recognises handshakes from outside the cluster. `None` before the node is a member.
    pub fn guard(&self) -> Option<Arc<Guard>> {
        self.member().map(|cluster| cluster.admissions().guard())
    }

    /// State of all peers, as `weft peers` shows it.
    pub fn peers(&self, now: Now) -> Vec<PeerView> {
        self.member()
            .map_or_else(Vec::new, |cluster| view::peer_views(now, cluster.peers()))
    }

    /// Number of members that are not down, including this node.
    pub fn live_members(&self) -> usize {
        self.member()
            .map_or(0, |cluster| cluster.peers().membership().alive().len() + 1)
    }

    /// Shortest time between two views that no reply depends on. A view takes time in proportion to
    /// the cluster, for this node and for all readers.
    pub fn update_pause(&self) -> Duration {
        self.member().map_or(Duration::ZERO, Cluster::update_pause)
    }

    /// Layout of the address range; `None` before the node is a member.
    pub fn plan(&self) -> Option<AddressPlan> {
        self.member().map(|cluster| cluster.replica().plan)
    }

    /// Datagrams of handshakes that were dropped unread, because this node was far behind.
    pub fn shed_handshakes(&self) -> u64 {
        self.member().map_or(0, |cluster| {
            cluster.peers().sessions().drops().of(DropReason::Overdue)
        })
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.member().map(|cluster| cluster.replica().meta.cluster)
    }

    /// Digest of roster and catalog. Nodes with the same records have the same digest.
    pub fn digest(&self) -> Option<u64> {
        self.member().map(|cluster| cluster.replica().digest())
    }

    /// Sequence up to which this node has the log of `writer` without gaps.
    pub fn log_length_of(&self, writer: &NodeId) -> u64 {
        let catalog = self.catalog();
        catalog.map_or(0, |catalog| catalog.state_of(writer).complete)
    }

    /// All records; `None` before the node is a member.
    pub fn catalog(&self) -> Option<&Catalog> {
        self.member().map(|cluster| &cluster.replica().catalog)
    }

    pub fn roster(&self) -> Option<&Roster> {
        self.member().map(|cluster| cluster.replica().roster())
    }

    /// Owners of the parts of the address range; `None` before the node is a member.
    pub fn ring(&self) -> Option<&Ring> {
        self.member().map(Cluster::ring)
    }

    /// Generation of the current start.
    pub fn generation(&self) -> Generation {
        self.member().map_or(self.generation, Cluster::generation)
    }

    /// Sizes of collections that other nodes or programs could make grow, each with its limit.
    pub fn sizes(&self) -> Vec<TableSize> {
        self.member().map(Cluster::sizes).unwrap_or_default()
    }

    fn member(&self) -> Option<&Cluster> {
        match &self.phase {
            Phase::Member(cluster) => Some(cluster),
            _ => None,
        }
    }

    pub fn id(&self) -> NodeId {
        self.me.id()
    }

    /// Whether this node relays datagrams between other members.
    pub fn relays(&self) -> bool {
        self.member().is_some_and(Cluster::relays)
    }

    fn is_waiting_for(&self, id: u64) -> bool {
        match &self.phase {
            Phase::Starting { waits_for, .. } | Phase::Entering { waits_for, .. } => {
                *waits_for == id
            }
            _ => false,
        }
    }

    /// Enters the next phase once the batch that this phase waits for is durable.
    fn on_begun(&mut self, now: Now, out: &mut Vec<Output>) {
        match std::mem::replace(&mut self.phase, Phase::Dead) {
            Phase::Starting {
                start: Start::Found { range },
                ..
            } => {
                let meta = Meta::found(&self.me, &self.config, range, &mut self.random);
                self.enter(meta, Past::Nothing, None, out);
            }
            Phase::Starting {
                start:
                    Start::Join {
                        token,
                        in_use,
                        key_is_new,
                    },
                stored,
                ..
            } => {
                let moving = match Moving::restore(&stored, &self.me.id()) {
                    Ok(moving) => moving.map(Box::new),
                    Err(why) => {
                        let why = format!("this host's own cluster {why}");
                        return out.push(Output::JoinFailed(JoinFailure::Refused(why)));
                    }
                };

                let random = self.random.fork();
                let joining = Joining::new(
                    &self.me,
                    &self.config,
                    *token,
                    in_use,
                    self.generation,
                    random,
                    now,
                );

                // A key that was used before wrote records, which must come back first. In another
                // cluster it wrote none.
                let past = if key_is_new || moving.is_some() {
                    Past::Nothing
                } else {
                    Past::Unsure
                };
                self.phase = Phase::Joining {
                    joining: Box::new(joining),
                    past,
                    moving,
                };
                self.expire(now, out);
            }
            Phase::Starting {
                start: Start::Resume(past),
                stored,
                ..
            } => match Meta::restore(&stored) {
                Ok(meta) => self.become_member(now, meta, &stored, past, Vec::new(), out),
                Err(error) => {
                    let why = format!("the state directory can't be read: {error}");
                    out.push(Output::JoinFailed(JoinFailure::Refused(why)));
                }
            },
            Phase::Entering {
                meta, past, moving, ..
            } => {
                let moving = moving.unwrap_or_default();
                self.become_member(now, *meta, &moving.stored, past, moving.endpoints, out);
            }
            other => self.phase = other,
        }
    }

    fn on_joining(&mut self, out: &mut Vec<Output>) {
        let Phase::Joining {
            joining,
            past,
            moving,
        } = &mut self.phase
        else {
            return;
        };

        let past = *past;
        match joining.take_outcome() {
            None => {}
            Some(Ok(meta)) => {
                let moving = moving.take();
                self.enter(meta, past, moving, out);
            }
            Some(Err(failure)) => {
                out.push(Output::JoinFailed(failure));
                self.phase = Phase::Dead;
            }
        }
    }

    /// Writes the state that makes this node a member to disk. The node becomes a member once that
    /// is durable.
    fn enter(
        &mut self,
        meta: Meta,
        past: Past,
        moving: Option<Box<Moving>>,
        out: &mut Vec<Output>,
    ) {
        let waits_for = self.next_persist;
        self.next_persist += 1;

        // One transaction: at any moment the host is in exactly one of the two clusters.
        let left_behind = moving.as_ref().map(|moving| moving.left_behind.clone());
        let mut batch = left_behind.unwrap_or_default();
        batch.append(meta.batch());
        out.push(Output::Persist(waits_for, batch));

        self.phase = Phase::Entering {
            meta: Box::new(meta),
            past,
            moving,
            waits_for,
        };
    }

    fn become_member(
        &mut self,
        now: Now,
        meta: Meta,
        stored: &Stored,
        past: Past,
        brought_along: Vec<Endpoint>,
        out: &mut Vec<Output>,
    ) {
        if !meta.roster.is_member(&self.me.id()) {
            let why = "this node was removed from its cluster, or left it; to join one anew run: \
                weft reset, then weft up --join TOKEN";
            return out.push(Output::JoinFailed(JoinFailure::Refused(why.to_owned())));
        }

        let cluster = Cluster::new(
            self.me.clone(),
            self.config.clone(),
            self.generation,
            meta,
            stored,
            self.random.fork(),
            self.wall,
            self.next_persist,
            now,
            out,
        );

        match cluster {
            Ok(mut cluster) => {
                cluster.set_past(past, brought_along);
                self.phase = Phase::Member(Box::new(cluster));
                out.extend([Output::Tunnels, Output::View]);
                self.expire(now, out);
            }
            Err(error) => {
                let why = format!("the cluster's records on disk are damaged: {error}");
                out.push(Output::JoinFailed(JoinFailure::Refused(why)));
            }
        }
    }
}

/// Handles an input before the node is a member: commands fail, and everything else is ignored.
fn refuse(input: Input<'_>, out: &mut Vec<Output>) {
    use weft_model::ErrorKind::Unavailable;
    match input {
        Input::Command(id, _) => {
            let error = CommandError::new(
                Unavailable,
                "this host is not a member of a cluster yet; try again shortly",
            );
            out.push(Output::Reply(id, Err(error)));
        }
        Input::Leave => out.push(Output::Left),
        _ => {}
    }
}
