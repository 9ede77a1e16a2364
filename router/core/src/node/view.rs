//! Computes the [`View`] and the table of tunnels from the states of a member's parts. The shell
//! plans routes, rules and names from them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::cluster::Cluster;
use super::io::{Output, Tunnel};
use crate::carriers::Selected;
use crate::roster::Rights;
use crate::session::{SessionInfo, Trust};
use weft_model::layout::IPV6_MIN_MTU;
use weft_model::objects::{Abilities, Endpoint, Liveness, Member, services_of_containers};
use weft_model::path::Path;
use weft_model::view::{Admitted, Away, Blocked, PeerView, Selection, View, drained_nodes};
use weft_model::wire;
use weft_model::{NodeId, Now, PeerNumber};

/// Changes that the shell has not been notified of yet.
#[derive(Debug)]
pub(super) struct Changes {
    /// Counts the views that the shell was notified of.
    revision: u64,
    view: bool,
    tunnels: bool,
}

impl Default for Changes {
    fn default() -> Self {
        Self {
            revision: 0,
            view: true,
            tunnels: true,
        }
    }
}

impl Changes {
    pub(super) fn mark_view(&mut self) {
        self.view = true;
    }

    pub(super) fn mark_view_if(&mut self, changed: bool) {
        self.view |= changed;
    }

    pub(super) fn mark_tunnels(&mut self) {
        self.tunnels = true;
    }

    pub(super) fn mark_tunnels_if(&mut self, changed: bool) {
        self.tunnels |= changed;
    }

    /// Notifies the shell of a new view, if there is one.
    fn show_view(&mut self, out: &mut Vec<Output>) {
        if std::mem::take(&mut self.view) {
            self.revision += 1;
            out.push(Output::View);
        }
    }

    /// Notifies the shell of changed tunnels, which are part of the view, too. Returns whether they
    /// changed.
    pub(super) fn show_tunnels(&mut self, out: &mut Vec<Output>) -> bool {
        let changed = std::mem::take(&mut self.tunnels);
        if changed {
            self.mark_view();
            out.push(Output::Tunnels);
        }
        changed
    }
}

impl Cluster {
    pub(super) fn show_changes(&mut self, out: &mut Vec<Output>) {
        self.changes.show_tunnels(out);
        self.changes.show_view(out);
    }

    pub(super) fn view(&mut self) -> View {
        let services = self.services();
        let hidden = self.hidden();
        let endpoints = self.validated(self.catalog.endpoints(&hidden));
        let vip = self.space.plan.container_ports4();
        View {
            revision: self.changes.revision,
            me: self.me.id(),
            cluster: self.meta.cluster,
            starting: (!self.life.is_ready()).then(|| self.sync.ready_by()),
            plan: self.space.plan,
            members: self.members(),
            container_ports: services_of_containers(&self.me.id(), vip, &endpoints),
            away: self.away(&hidden),
            awaited: self.awaited(&hidden),
            may_be_cut_off: self.peers.outages.may_be_cut_off(),
            draining: drained_nodes(&endpoints),
            endpoints,
            services,
            names: self.catalog.names(),
            conflicts: self.catalog.conflicts(&hidden),
            networks: self.networks(),
            rules: self.catalog.rules(),
            policy_writers: self.catalog.policy_writers(),
            advertised: self.advertised(),
            admissions: self.admissions_of_members(),
            blocked: self.blocked(),
            vxlan: self.peers.carriers.view(),
            abilities: self.abilities(),
            clocks: self.clock_warnings(),
            strains: self.strains(),
            waits: self.waits(),
            usage: self.usage(),
            selection: Selection::stored(),
        }
    }

    /// Abilities of each member, by its record and its current session. A member that went back to
    /// an older version announces that in its session first.
    pub(super) fn abilities(&self) -> BTreeMap<NodeId, Abilities> {
        let members = self.roster().members().map(|member| member.id);
        let recorded = members.map(|id| {
            let record = self.catalog.node(&id).map(|info| Abilities(info.caps));
            (id, record.unwrap_or_default())
        });
        let mut known: BTreeMap<NodeId, Abilities> = recorded.collect();
        for session in self.sessions.peers() {
            if let Some(abilities) = known.get_mut(&session.peer) {
                *abilities = *abilities & session.abilities;
            }
        }
        known.insert(self.me.id(), Abilities::announced());
        known
    }

    pub(super) fn all_understand(&self, wanted: Abilities) -> bool {
        self.abilities().values().all(|known| known.has(wanted))
    }

    fn advertised(&self) -> BTreeMap<IpAddr, NodeId> {
        let members = self.roster().members();
        let infos = members.filter_map(|member| Some((member.id, self.catalog.node(&member.id)?)));
        let addresses = infos.flat_map(|(id, info)| {
            let addresses = info.underlay.iter().map(SocketAddr::ip);
            addresses
                .filter(|ip| !info.host_addrs.contains(ip))
                .map(move |ip| (ip, id))
        });
        addresses.collect()
    }

    fn admissions_of_members(&self) -> BTreeMap<NodeId, Admitted> {
        let admitted = self.roster().members().map(|member| {
            let (by, _) = member.admitted_by;
            let admitted = Admitted {
                by: (by != member.id).then_some(by),
                may_publish: member.rights.has(Rights::PUBLISH),
                may_invite: member.rights.has(Rights::INVITE),
            };
            (member.id, admitted)
        });
        admitted.collect()
    }

    fn blocked(&self) -> Vec<Blocked> {
        let mut owners = self.space.ring.prefixes_by_owner(&self.space.plan);
        owners.retain(|id, prefixes| {
            !prefixes.is_empty() && self.roster().revoked().contains_key(id)
        });
        let names = self.unique_names(owners.keys());
        let blocked = owners
            .into_iter()
            .zip(names)
            .map(|((id, prefixes), name)| Blocked {
                id,
                name: name.to_string(),
                prefixes,
            });
        blocked.collect()
    }

    pub(super) fn relays(&self) -> bool {
        self.config.relay && self.roster().may_relay(&self.me.id())
    }

    fn sessions_by_peer(&self) -> BTreeMap<NodeId, SessionInfo> {
        let sessions = self.sessions.peers();
        sessions.map(|session| (session.peer, session)).collect()
    }

    pub(super) fn tunnels(&self) -> Vec<Tunnel> {
        let mut prefixes = self.space.ring.prefixes_by_owner(&self.space.plan);
        let mut receivers = self.peers.receivers_by_peer();
        let sessions = self.sessions_by_peer();
        self.roster()
            .members()
            .filter(|member| member.id != self.me.id())
            .filter_map(|member| {
                let session = sessions.get(&member.id);
                Some(Tunnel {
                    peer: member.id,
                    number: self.peers.numbers.of(&member.id)?,
                    path: session.and_then(|s| s.path),
                    transport: session.map(|s| s.transport.clone()),
                    receivers: receivers.remove(&member.id).unwrap_or_default(),
                    prefixes: prefixes.remove(&member.id).unwrap_or_default(),
                    mtu: session.and_then(inner_mtu),
                })
            })
            .collect()
    }

    pub(super) fn peers(&self, now: Now) -> Vec<PeerView> {
        let sessions = self.sessions_by_peer();
        self.sessions
            .linked()
            .map(|id| {
                let session = sessions.get(&id);
                let Selected { carrier, why, mtu } = self.peers.carriers.of(&id);
                PeerView {
                    id,
                    carrier: session.map(|_| carrier),
                    why,
                    path: session.and_then(|session| session.path),
                    rtt_micros: session
                        .and_then(|session| session.rtt)
                        .map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
                    handshake_age_millis: session.and_then(|session| {
                        u64::try_from(session.handshake_age(now).as_millis()).ok()
                    }),
                    post_quantum: session.map(|session| session.is_post_quantum),
                    is_idle: self.peers.membership.is_sparse()
                        && self.peers.liveness(&id) == Liveness::Alive
                        && self.sessions.is_at_rest(&id),
                    mtu: session.and_then(|session| mtu.or_else(|| inner_mtu(session))),
                    paths: self.sessions.paths(&id),
                }
            })
            .collect()
    }

    /// Endpoints whose addresses belong to their nodes, so that no node can take another's address
    /// by writing a record. Own endpoints are always included: this node must see them to give them
    /// new addresses.
    fn validated(&self, mut endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
        endpoints.retain(|endpoint| !self.life.is_released(&endpoint.id));
        for endpoint in &mut endpoints {
            if !self.roster().rights_of(&endpoint.node).has(Rights::PUBLISH) {
                endpoint.deny_publishing();
            }
        }
        endpoints.retain(|endpoint| {
            endpoint.node == self.me.id()
                || self.space.ring.owner(endpoint.ip) == Some(endpoint.node)
        });
        endpoints
    }

    fn awaited(&self, hidden: &BTreeSet<NodeId>) -> Vec<Endpoint> {
        let endpoints = hidden
            .iter()
            .filter(|id| self.peers.outages.is_awaited(id) && self.roster().is_member(id))
            .flat_map(|id| self.catalog.endpoints_of(id));
        self.validated(endpoints.cloned().collect())
    }

    fn away(&self, hidden: &BTreeSet<NodeId>) -> Vec<Away> {
        let away = |node| {
            let endpoints = self.catalog.endpoints_of(node).cloned();
            endpoints.map(|endpoint| Away {
                endpoint,
                host: self.name_of(node),
                is_removed: !self.roster().is_member(node),
            })
        };
        hidden.iter().flat_map(away).collect()
    }

    /// Nodes whose records are hidden: members that are down, and removed nodes.
    fn hidden(&self) -> BTreeSet<NodeId> {
        let writers = self.catalog.writers().copied();
        let writers = writers.filter(|id| self.catalog.node(id).is_some());
        let gone = |id: &NodeId| {
            *id != self.me.id()
                && (!self.roster().is_member(id) || self.peers.shown_liveness(id) == Liveness::Down)
        };
        writers
            .chain(self.roster().members().map(|m| m.id))
            .filter(gone)
            .collect()
    }

    fn members(&self) -> Vec<Member> {
        let mut prefixes = self.space.ring.prefixes_by_owner(&self.space.plan);
        let sessions = self.sessions_by_peer();
        // The packet that starts a session needs a route with an MTU. Most paths of a host have the
        // same one.
        let smallest = sessions.values().filter_map(|session| session.mtu).min();
        let is_sparse = self.peers.membership.is_sparse();
        let without_session = is_sparse.then_some(smallest.unwrap_or(IPV6_MIN_MTU));
        let mut members: Vec<Member> = self
            .roster()
            .members()
            .map(|member| {
                let info = self.catalog.node(&member.id);
                let session = sessions.get(&member.id);
                let generation = if member.id == self.me.id() {
                    self.life.generation()
                } else {
                    let known = || self.peers.membership.generation_of(&member.id);
                    let of_session = session.map(|session| session.generation);
                    of_session.or_else(known).unwrap_or_default()
                };
                Member {
                    id: member.id,
                    name: info.map_or_else(|| member.name.clone(), |info| info.name.clone()),
                    generation,
                    liveness: self.peers.shown_liveness(&member.id),
                    number: self.peers.numbers.of(&member.id).unwrap_or(PeerNumber(0)),
                    prefixes: prefixes.remove(&member.id).unwrap_or_default(),
                    host_addrs: info.map(|info| info.host_addrs.clone()).unwrap_or_default(),
                    mtu: session.and_then(inner_mtu).or(without_session),
                }
            })
            .collect();
        members.sort_by_key(|member| member.id);
        members
    }
}

/// Largest inner packet that fits into one datagram, in bytes.
fn inner_mtu(session: &SessionInfo) -> Option<u16> {
    let path = session.path?;
    Some(session.mtu.unwrap_or(match path {
        Path::Direct(_) => IPV6_MIN_MTU,
        Path::Relayed(_) => IPV6_MIN_MTU - wire::RELAY_OVERHEAD as u16,
    }))
}
