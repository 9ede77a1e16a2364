//! Decoded objects from the catalog's records.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use crate::record::Record;
use crate::voters::Electorate;
use weft_model::objects::{
    Birth, BoundName, ClosedPorts, Confirmation, Endpoint, Grant, Instance, Kind, Lineage,
    ManualName, Network, NetworkExtras, NetworkSettings, NodeInfo, Object, PendingRemoval,
    Placement, PortReservation, ProjectFile, ProjectHomes, ProjectPart, PublicKey, Rule, Scope,
    ServiceRecord, Turn, Vote, Voters, default_network, label_key,
};
use weft_model::{NetworkName, NodeId, ServiceName};

use super::Catalog;
use super::log::{Slot, slot_of};
use super::order::{is_covered, rank};

/// An object that is not in force, because another one was created with the same name on the other
/// side of a split. Writing or removing the name resolves it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    /// Writer of the object in force.
    pub winner: NodeId,
    /// Writer of this object.
    pub lost: NodeId,
    pub object: Object,
}

impl Catalog {
    /// Each node's own record.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeInfo> {
        self.own_objects(Kind::NODE_INFO)
            .filter_map(|(writer, object)| match object {
                Object::NodeInfo(info) => Some((writer, info.clone())),
                _ => None,
            })
            .collect()
    }

    /// All endpoints in the order of their ids, except those of `hidden` nodes.
    pub fn endpoints(&self, hidden: &BTreeSet<NodeId>) -> Vec<Endpoint> {
        let mut endpoints: Vec<Endpoint> = self
            .own_objects(Kind::ENDPOINT)
            .filter(|(writer, _)| !hidden.contains(writer))
            .filter_map(|(_, object)| match object {
                Object::Endpoint(endpoint) => Some(endpoint.clone()),
                _ => None,
            })
            .collect();
        endpoints.sort_by_key(|e| (e.id, e.node));
        endpoints
    }

    pub fn endpoints_of<'a>(
        &'a self,
        node: &NodeId,
    ) -> impl Iterator<Item = &'a Endpoint> + use<'a> {
        let log = self.logs.get(node).into_iter();
        log.flat_map(|log| log.slots.range(slots_of(Kind::ENDPOINT)))
            .filter_map(|(_, stored)| match &decode(&stored.record)?.0 {
                Object::Endpoint(endpoint) => Some(endpoint),
                _ => None,
            })
    }

    /// The endpoint in a node's record with this key.
    pub fn endpoint(&self, node: &NodeId, key: &[u8]) -> Option<&Endpoint> {
        let record = self.stored(node, &(Kind::ENDPOINT, key.to_vec()))?;
        match &decode(record)?.0 {
            Object::Endpoint(endpoint) => Some(endpoint),
            _ => None,
        }
    }

    /// All grants with their writers. The ring is computed from them.
    pub fn grants(&self) -> Vec<(NodeId, Grant)> {
        self.own_objects(Kind::GRANT)
            .filter_map(|(writer, object)| match object {
                Object::Grant(grant) => Some((writer, *grant)),
                _ => None,
            })
            .collect()
    }

    /// All confirmations of grants with their writers, whatever rights these have.
    pub fn confirmations(&self) -> impl Iterator<Item = (NodeId, &Confirmation)> {
        self.own_objects(Kind::GRANT)
            .filter_map(|(writer, object)| match object {
                Object::Confirmation(confirmation) => Some((writer, confirmation)),
                _ => None,
            })
    }

    /// The voters of a node's part of the range.
    pub fn electorate(
        &self,
        owner: &NodeId,
        destroyed: &BTreeSet<NodeId>,
    ) -> Option<Electorate<'_>> {
        Electorate::new(*owner, self.sets_of(owner), destroyed)
    }

    /// The latest two sets of voters of an owner.
    pub(crate) fn sets_of<'a>(
        &'a self,
        owner: &NodeId,
    ) -> impl Iterator<Item = &'a Voters> + use<'a> {
        [[0], [1]]
            .map(|key| self.set_of_voters(owner, &key))
            .into_iter()
            .flatten()
    }

    fn set_of_voters(&self, owner: &NodeId, key: &[u8]) -> Option<&Voters> {
        let record = self.stored(owner, &(Kind::VOTERS, key.to_vec()))?;
        match &decode(record)?.0 {
            Object::Voters(voters) => Some(voters),
            _ => None,
        }
    }

    /// Removals that a node has requested, and that wait.
    pub fn pending_removals(&self, writer: &NodeId) -> impl Iterator<Item = PendingRemoval> {
        let log = self.logs.get(writer).into_iter();
        log.flat_map(|log| log.of_kind(Kind::PENDING_REMOVAL))
            .filter_map(|record| match decode(record)?.0 {
                Object::PendingRemoval(removal) => Some(removal),
                _ => None,
            })
    }

    /// Stolen nodes after whose removal the writer replaces the secret.
    pub(crate) fn pending_rekeys(&self, writer: &NodeId) -> Vec<NodeId> {
        let log = self.logs.get(writer).into_iter();
        log.flat_map(|log| log.of_kind(Kind::PENDING_REKEY))
            .filter_map(|record| match decode(record)?.0 {
                Object::PendingRekey(subject) => Some(subject),
                _ => None,
            })
            .collect()
    }

    /// Nodes that a member has declared destroyed.
    pub fn destroyed(&self) -> BTreeSet<NodeId> {
        self.forced_votes().map(|(_, subject)| subject).collect()
    }

    /// Writers and subjects of the votes that declare a node destroyed.
    pub(crate) fn forced_votes(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        let votes = self.own_objects(Kind::VOTE);
        votes.filter_map(|(writer, vote)| Some((writer, forced(vote)?)))
    }

    /// A voter's vote on a node's part. It counts only if no earlier record of the voter is
    /// missing.
    pub fn vote(&self, voter: &NodeId, subject: &NodeId) -> Option<Vote> {
        let log = self.logs.get(voter)?;
        let record = log.record(&(Kind::VOTE, subject.0.to_vec()))?;
        if record.sequence() > log.complete {
            return None;
        }

        match decode(record)?.0 {
            Object::Vote(vote) => Some(vote),
            _ => None,
        }
    }

    /// The ports that hosts close.
    pub fn closed_ports(&self) -> impl Iterator<Item = (NodeId, ClosedPorts)> {
        self.own_objects(Kind::CLOSED_PORTS)
            .filter_map(|(writer, object)| match object {
                Object::ClosedPorts(closed) => Some((writer, closed.clone())),
                _ => None,
            })
    }

    /// The ports that these nodes reserve.
    pub fn reservations(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, PortReservation)> {
        self.own_objects(Kind::PORT_RESERVATION)
            .filter(|(writer, _)| nodes.contains(writer))
            .filter_map(|(writer, object)| match object {
                Object::PortReservation(reservation) => Some((writer, reservation.clone())),
                _ => None,
            })
            .collect()
    }

    /// The parts of Compose projects on these nodes.
    pub fn projects(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, ProjectPart)> {
        self.written_by(nodes, Kind::PROJECT_PART, |object| match object {
            Object::ProjectPart(one) => Some(one),
            _ => None,
        })
    }

    /// The homes of Compose projects on these nodes.
    pub fn homes(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, ProjectHomes)> {
        self.written_by(nodes, Kind::PROJECT_HOMES, |object| match object {
            Object::ProjectHomes(one) => Some(one),
            _ => None,
        })
    }

    /// The files of Compose projects on these nodes.
    pub fn files(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, ProjectFile)> {
        self.written_by(nodes, Kind::PROJECT_FILE, |object| match object {
            Object::ProjectFile(one) => Some(one),
            _ => None,
        })
    }

    /// The parts of these nodes in the layouts of Compose projects.
    pub fn placements(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, Placement)> {
        self.written_by(nodes, Kind::PLACEMENT, |object| match object {
            Object::Placement(one) => Some(one),
            _ => None,
        })
    }

    pub fn turns(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, Turn)> {
        self.written_by(nodes, Kind::TURN, |object| match object {
            Object::Turn(one) => Some(one),
            _ => None,
        })
    }

    pub fn instances(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, Instance)> {
        self.written_by(nodes, Kind::INSTANCE, |object| match object {
            Object::Instance(one) => Some(one),
            _ => None,
        })
    }

    /// Returns these nodes' objects of one kind, each with its writer.
    fn written_by<T: Clone>(
        &self,
        nodes: &BTreeSet<NodeId>,
        kind: Kind,
        content: fn(&Object) -> Option<&T>,
    ) -> Vec<(NodeId, T)> {
        self.own_objects(kind)
            .filter(|(writer, _)| nodes.contains(writer))
            .filter_map(|(writer, object)| Some((writer, content(object)?.clone())))
            .collect()
    }

    /// Records of services that are in force, in the order of their names.
    fn service_records(&self) -> impl Iterator<Item = (&Lineage, &ServiceRecord)> {
        let slots = self.shared.range(slots_of(Kind::SERVICE));
        slots.filter_map(|(slot, _)| as_service(self.winner(slot)?))
    }

    /// This node's companion records whose services or networks are gone, or were created again
    /// since.
    pub(crate) fn orphaned_extras(&self) -> Vec<Slot> {
        let log = self.logs.get(&self.me).into_iter();
        let kinds = [Kind::SERVICE_EXTRAS, Kind::NETWORK_EXTRAS];
        let mine = log.flat_map(|log| kinds.into_iter().flat_map(|kind| log.of_kind(kind)));
        mine.filter(|record| self.is_orphaned(record))
            .map(slot_of)
            .collect()
    }

    fn is_orphaned(&self, companion: &Record) -> bool {
        let (kind, born) = match decode(companion) {
            Some((Object::ServiceExtras(extras), _)) => (Kind::SERVICE, extras.of),
            Some((Object::NetworkExtras(extras), _)) => match extras.of {
                Some(born) => (Kind::NETWORK, born),
                None => return false,
            },
            _ => return false,
        };

        let slot = (kind, companion.key().to_vec());
        // Without any record of the object, it may still be on its way.
        let Some(winner) = self.winner(&slot) else {
            return false;
        };

        match decode(winner) {
            None => winner.is_tombstone(),
            // Networks that have lost their name are still in use.
            Some(_) if kind == Kind::NETWORK => !self.births_of(&slot).contains(&born),
            Some((_, lineage)) => lineage.born != born,
        }
    }

    /// Services that share a virtual IP with an older one, each with the name of the older one.
    pub fn services_sharing_vips(&self) -> Vec<(ServiceName, ServiceRecord)> {
        let mut services: Vec<(&Lineage, &ServiceRecord)> = self.service_records().collect();
        services.sort_by_key(|(lineage, service)| (lineage.born, &service.name));

        let mut first = BTreeMap::new();
        let mut later = Vec::new();
        for (_, service) in services {
            let holder = first.entry(service.vip).or_insert(&service.name);
            if *holder != &service.name {
                later.push(((*holder).clone(), service.clone()));
            }
        }
        later
    }

    /// DNS names that users have bound, in order, one entry per address.
    pub fn names(&self) -> Vec<ManualName> {
        let firsts = self
            .shared_objects(Kind::NAME)
            .filter_map(|object| match object {
                Object::Name(first) => Some(first.clone()),
                _ => None,
            });

        let more = self
            .shared_objects(Kind::MORE_ADDRESSES)
            .filter_map(|object| match object {
                Object::MoreAddresses(more) if more.of == self.birth_of(&more.name) => Some(more),
                _ => None,
            });
        let more = more.flat_map(|more| {
            more.ips.iter().map(|ip| ManualName {
                name: more.name.clone(),
                ip: *ip,
            })
        });

        let mut all: Vec<ManualName> = firsts.chain(more).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// Addresses of one of [`Self::names`].
    pub(crate) fn addresses_of(&self, name: &BoundName) -> Vec<IpAddr> {
        let mut ips = Vec::new();
        if let Some(Object::Name(first)) = self.shared_object(Kind::NAME, &name.key())
            && first.name == *name
        {
            ips.push(first.ip);
        }
        if let Some(Object::MoreAddresses(more)) =
            self.shared_object(Kind::MORE_ADDRESSES, &name.key())
            && more.name == *name
            && more.of == self.birth_of(name)
        {
            ips.extend(more.ips);
        }
        ips
    }

    /// When a bound name was created; `None` if there is none.
    pub(super) fn birth_of(&self, name: &BoundName) -> Option<Birth> {
        match decode(self.winner(&(Kind::NAME, name.key()))?)? {
            (Object::Name(_), lineage) => Some(lineage.born),
            _ => None,
        }
    }

    /// Networks besides `default`, in the order of their names.
    pub fn networks(&self) -> Vec<Network> {
        self.shared_objects(Kind::NETWORK)
            .filter_map(|object| match object {
                Object::Network(network) => Some(network.clone()),
                _ => None,
            })
            .collect()
    }

    /// Settings of a network. After a split, the stricter setting counts for both sides, and the
    /// stricter one of two networks with the same name decides for both.
    pub fn network_settings(&self, name: &NetworkName) -> NetworkSettings {
        let key = label_key(name);
        let born = self.births_of(&(Kind::NETWORK, key.clone()));
        let is_current = |of: Option<Birth>| match of {
            Some(of) => born.contains(&of),
            None => *name == default_network(),
        };

        let companion = (Kind::NETWORK_EXTRAS, key);
        let all: Vec<(&Record, &NetworkExtras, &Lineage)> = self
            .all_in(&companion)
            .filter_map(|record| match decode(record)? {
                (Object::NetworkExtras(extras), lineage) if is_current(extras.of) => {
                    Some((record, extras, lineage))
                }
                _ => None,
            })
            .collect();

        let mut in_force = Vec::new();
        for (record, extras, _) in &all {
            let is_replaced = all.iter().any(|(other, _, lineage)| {
                other.writer() != record.writer() && is_covered(record, lineage)
            });
            if !is_replaced {
                in_force.push(extras.settings);
            }
        }

        // An older weft drops the spelling when it changes another setting.
        let spelling = all
            .iter()
            .map(|(_, extras, _)| extras.settings.spelling)
            .max();
        let policy = in_force.iter().map(|settings| settings.policy).max();
        NetworkSettings {
            internal: all.iter().any(|(_, extras, _)| extras.settings.internal),
            policy: policy.unwrap_or_default(),
            multicast: in_force.iter().all(|settings| settings.multicast),
            spelling: spelling.unwrap_or_default(),
        }
    }

    /// Keys of WireGuard devices that no host may serve.
    pub fn revoked_keys(&self) -> BTreeSet<PublicKey> {
        self.shared_objects(Kind::REVOKED_KEY)
            .filter_map(|object| match object {
                Object::RevokedKey(key) => Some(*key),
                _ => None,
            })
            .collect()
    }

    /// All policy rules, in order.
    pub fn rules(&self) -> Vec<Rule> {
        let mut rules: Vec<Rule> = self
            .shared_objects(Kind::RULE)
            .chain(self.shared_objects(Kind::EXTENDED_RULE))
            .filter_map(|object| match object {
                Object::Rule(rule) => Some(rule.clone()),
                _ => None,
            })
            .collect();
        rules.sort();
        rules
    }

    /// The last writer of each rule and of each network's settings.
    pub fn policy_writers(&self) -> BTreeMap<(Kind, Vec<u8>), NodeId> {
        let kinds = [Kind::NETWORK_EXTRAS, Kind::RULE, Kind::EXTENDED_RULE].into_iter();
        let slots = kinds.flat_map(|kind| self.shared.range(slots_of(kind)));
        slots
            .filter_map(|(slot, _)| Some((slot.clone(), self.winner(slot)?.writer())))
            .collect()
    }

    /// Blocks of all networks but `default`, including networks that lost against another one of
    /// the same name.
    pub(crate) fn network_blocks(&self) -> Vec<Ipv4Net> {
        let networks = self.networks().into_iter().chain(self.lost_networks());
        let blocks = networks.map(|network| network.net);
        blocks.filter(|net| self.plan.is_network(net)).collect()
    }

    /// Objects that lost their name to another one created during a split.
    pub fn duplicates(&self) -> Vec<Duplicate> {
        self.duplicates_under(self.shared.keys())
    }

    /// Networks among [`Self::duplicates`].
    pub(crate) fn lost_networks(&self) -> Vec<Network> {
        let slots = self.shared.range(slots_of(Kind::NETWORK));
        let lost = self.duplicates_under(slots.map(|(slot, _)| slot));
        lost.into_iter()
            .filter_map(|lost| match lost.object {
                Object::Network(network) => Some(network),
                _ => None,
            })
            .collect()
    }

    /// Objects with these keys that lost their name to another one.
    pub(crate) fn duplicates_under<'a>(
        &self,
        slots: impl IntoIterator<Item = &'a Slot>,
    ) -> Vec<Duplicate> {
        slots
            .into_iter()
            .flat_map(|slot| self.duplicates_of(slot))
            .collect()
    }

    /// All addresses of endpoints and services, including those of nodes that are down, but not of
    /// endpoints of `removed` nodes. A service has its address until it is removed, even if it lost
    /// its name to another one.
    pub fn used_addresses(&self, removed: &BTreeSet<NodeId>) -> BTreeSet<Ipv4Addr> {
        let endpoints = self
            .own_objects(Kind::ENDPOINT)
            .filter(|(writer, _)| !removed.contains(writer))
            .filter_map(|(_, object)| match object {
                Object::Endpoint(endpoint) => Some(endpoint.ip),
                _ => None,
            });

        // Sort numbers, which is faster than sorting addresses, and then build the set at once.
        let mut all: Vec<u32> = endpoints.map(u32::from).collect();
        for (slot, _) in self.shared.range(slots_of(Kind::SERVICE)) {
            self.note_vips(slot, &mut all);
        }
        all.sort_unstable();
        all.dedup();
        all.into_iter().map(Ipv4Addr::from).collect()
    }

    /// Adds the addresses of all services with one name.
    pub(super) fn note_vips(&self, slot: &Slot, into: &mut Vec<u32>) {
        let tombstones = self.all_in(slot).filter(|record| record.is_tombstone());
        let removed = tombstones.max_by_key(|record| rank(record));

        for record in self.all_in(slot) {
            let Some((lineage, service)) = as_service(record) else {
                continue;
            };
            let is_live = removed
                .is_none_or(|removed| rank(record) > rank(removed) || is_covered(removed, lineage));
            if is_live {
                into.push(service.vip.to_bits());
            }
        }
    }

    /// An object in a writer's own log.
    pub fn own_object(&self, writer: &NodeId, kind: Kind, key: &[u8]) -> Option<Object> {
        decode(self.stored(writer, &(kind, key.to_vec()))?).map(|(object, _)| object.clone())
    }

    /// The last writer of a cluster-wide object.
    pub(crate) fn writer_of(&self, kind: Kind, key: &[u8]) -> Option<NodeId> {
        Some(self.winner(&(kind, key.to_vec()))?.writer())
    }

    /// The cluster-wide object in force.
    pub fn shared_object(&self, kind: Kind, key: &[u8]) -> Option<Object> {
        decode(self.winner(&(kind, key.to_vec()))?).map(|(object, _)| object.clone())
    }

    fn own_objects(&self, kind: Kind) -> impl Iterator<Item = (NodeId, &Object)> {
        debug_assert_eq!(kind.scope(), Scope::Own);
        self.logs.iter().flat_map(move |(writer, log)| {
            log.slots
                .range(slots_of(kind))
                .filter_map(move |(_, stored)| Some((*writer, &decode(&stored.record)?.0)))
        })
    }

    fn shared_objects(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.shared
            .range(slots_of(kind))
            .filter_map(move |(slot, _)| Some(&decode(self.winner(slot)?)?.0))
    }

    /// When the objects with this name were created: the one in force, and those that lost the name
    /// to it.
    pub(super) fn births_of(&self, slot: &Slot) -> Vec<Birth> {
        let Some(winner) = self.winner(slot) else {
            return Vec::new();
        };
        let Some((_, lineage)) = decode(winner) else {
            return Vec::new();
        };

        let lost = self
            .all_in(slot)
            .filter(|record| record.writer() != winner.writer() && !is_covered(record, lineage))
            .filter_map(decode)
            .map(|(_, lineage)| lineage.born);
        std::iter::once(lineage.born).chain(lost).collect()
    }

    fn duplicates_of(&self, slot: &Slot) -> Vec<Duplicate> {
        let Some(winner) = self.winner(slot) else {
            return Vec::new();
        };
        let Some((in_force, lineage)) = decode(winner) else {
            return Vec::new();
        };

        self.all_in(slot)
            .filter(|record| record.writer() != winner.writer() && !is_covered(record, lineage))
            .filter_map(|lost| {
                let (object, other) = decode(lost)?;
                let differs = other.born != lineage.born && is_loss(object, in_force);
                differs.then_some(Duplicate {
                    winner: winner.writer(),
                    lost: lost.writer(),
                    object: object.clone(),
                })
            })
            .collect()
    }

    pub(super) fn stored(&self, writer: &NodeId, slot: &Slot) -> Option<&Record> {
        self.logs.get(writer)?.record(slot)
    }
}

/// Whether something that a user has asked for is missing, because `in_force` has won.
fn is_loss(lost: &Object, in_force: &Object) -> bool {
    // Of a network's extras both count: see `network_settings`.
    !matches!(lost, Object::NetworkExtras(_)) && lost != in_force
}

/// All slots of one kind.
pub(super) fn slots_of(kind: Kind) -> std::ops::Range<Slot> {
    (kind, Vec::new())..(Kind(kind.0 + 1), Vec::new())
}

pub(super) fn decode(record: &Record) -> Option<&(Object, Lineage)> {
    record.object()
}

pub(super) fn as_service(record: &Record) -> Option<(&Lineage, &ServiceRecord)> {
    match decode(record)? {
        (Object::Service(service), lineage) => Some((lineage, service)),
        _ => None,
    }
}

/// The node that this vote declares destroyed.
pub(super) fn forced(object: &Object) -> Option<NodeId> {
    match object {
        Object::Vote(vote) if vote.gone == Some(Vote::BY_FORCE) => Some(vote.subject),
        _ => None,
    }
}
