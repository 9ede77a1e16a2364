//! A node's view of its cluster as plain data. The kernel rules, balancer, DNS zone and control API
//! are all computed from it.
//!
//! The core creates a new [`View`] after every change. It contains only *visible* objects: records
//! of nodes that are down or removed are hidden, but not deleted.

mod awaited;
mod backends;
mod diagnosis;
mod external;
mod selection;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::ServiceName;
use crate::carrier::{Carrier, VxlanPeer, VxlanView, Why};
use crate::objects::Binding;
use crate::objects::{ClosedPorts, PolicyMode, services_of_containers, unrecorded_services};
use crate::objects::{Endpoint, Liveness, ManualName, Member, NetworkView, Rule, Service};
use crate::objects::{
    Instance, Kind, Level, Placement, PortReservation, ProjectFile, ProjectHomes, ProjectPart,
    PublicKey, REPLICATED_LABEL, Turn,
};
use crate::path::{Path, PathInfo};
use crate::public::is_public;
use crate::repair::{LinkLoss, RepairState};
use crate::sorted_diff::{Change, differing};
use crate::underlay::Scope;
use crate::waits::{Usage, Wait};
use crate::warning::ClusterWarning;
use crate::{AddressPlan, ClusterId, EndpointId, NodeId, NodeName, Now};
pub use backends::{BackendPort, Backends, drained_nodes};
pub use diagnosis::Ailments;
pub use selection::Selection;

/// State of a peer, as `weft peers` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerView {
    pub id: NodeId,
    /// `None` without a session.
    pub carrier: Option<Carrier>,
    /// Reason for the carrier.
    pub why: Why,
    pub path: Option<Path>,
    /// Smoothed round-trip time in microseconds.
    pub rtt_micros: Option<u64>,
    /// Milliseconds since the last handshake.
    pub handshake_age_millis: Option<u64>,
    /// Whether the session's keys depend on an ML-KEM exchange. `None` without a session.
    #[serde(default)]
    pub post_quantum: Option<bool>,
    /// The peer is alive, and has no session only because nothing needs one.
    pub is_idle: bool,
    /// Size of the largest inner packet in bytes.
    pub mtu: Option<u16>,
    /// All known paths to the peer.
    pub paths: Vec<PathInfo>,
    /// Loss in percent that no other path avoids.
    #[serde(default)]
    pub lasting_loss: Option<u8>,
    /// `None` if no recent datagrams were counted.
    pub link_loss: Option<LinkLoss>,
    pub repair: RepairState,
}

/// Everything that a node knows and that is visible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// Increases with every change.
    pub revision: u64,
    /// Id of this node.
    pub me: NodeId,
    pub cluster: ClusterId,
    /// Latest time until which this node waits for its own earlier records. Until then it writes
    /// nothing and assigns no addresses. `None` once it is ready.
    pub starting: Option<Now>,
    pub plan: AddressPlan,
    /// All admitted nodes in the order of their ids.
    pub members: Vec<Member>,
    /// Endpoints of nodes that are not down, in the order of their ids.
    pub endpoints: Vec<Endpoint>,
    /// Endpoints of nodes that are down or removed. They get no traffic, but their state explains
    /// errors.
    pub away: Vec<Away>,
    /// Endpoints of members that went down less than a minute ago. They get no new connections,
    /// but keep their names and open connections while nothing replaces them.
    pub awaited: Vec<Endpoint>,
    /// A member went down, and this host has no steady contact with any other member since. So
    /// the fault may be here, and members that still count as alive may be unreachable too.
    pub may_be_cut_off: bool,
    /// Hosts that are being drained: their containers get no new connections.
    pub draining: BTreeSet<NodeId>,
    /// Services in the order of their names. An unchanged service is the same object in memory as
    /// in the previous view.
    pub services: Vec<Arc<Service>>,
    /// Services that represent published ports of single containers.
    pub container_ports: Vec<Service>,
    /// Published ports that this host can't forward, as services without a virtual address: ranges
    /// without room on the containers' address, and ports that a declared service's record lacks.
    pub unrouted_ports: Vec<Service>,
    /// Ports that other hosts serve only for their own containers (`mode: host`), as services
    /// without a virtual address. This host applies policies to its clients of these ports.
    pub remote_ports: Vec<Service>,
    /// DNS names that users have bound, in order.
    pub names: Vec<ManualName>,
    /// Networks in the order of their names, `default` first.
    pub networks: Vec<NetworkView>,
    /// Policy rules in order.
    pub rules: Vec<Rule>,
    /// Bindings that `services` and `rules` have already, but that no host has stored yet.
    pub unstored_bindings: Vec<NewBinding>,
    /// Keys of WireGuard devices that no host may serve.
    pub revoked_keys: BTreeSet<PublicKey>,
    /// Last writer of each rule, also of a removed one, and of each network's settings, by kind and
    /// key of the record.
    pub policy_writers: BTreeMap<(Kind, Vec<u8>), NodeId>,
    /// Addresses at which members can be reached although no interface has them, such as public
    /// ones of a cloud's NAT. The members behind one router share its address.
    pub advertised: BTreeMap<IpAddr, BTreeSet<NodeId>>,
    /// Shortest round trips to peers, without small and short changes. They are measured only
    /// while a service prefers near backends.
    pub distances: BTreeMap<NodeId, Duration>,
    /// Members with a lasting loss of packets that no other path avoids.
    pub lossy: BTreeSet<NodeId>,
    /// Members whose tunnel ends at one of their private addresses, so that this host shares that
    /// network with them.
    pub nearby: BTreeSet<NodeId>,
    /// Published ports that hosts can't serve.
    pub closed_ports: Vec<(NodeId, ClosedPorts)>,
    /// Ports that members serve only for one application.
    pub reservations: Vec<(NodeId, PortReservation)>,
    /// Services and networks of Compose projects on each member, also on those that are down.
    pub projects: Vec<(NodeId, ProjectPart)>,
    /// Homes of their services, also on members that are down.
    pub homes: Vec<(NodeId, ProjectHomes)>,
    /// The files of these projects on each member.
    pub files: Vec<(NodeId, ProjectFile)>,
    /// The members' parts in the layouts of Compose projects.
    pub placements: Vec<(NodeId, Placement)>,
    /// The changes of Compose projects for which members want or have the turn.
    pub turns: Vec<(NodeId, Turn)>,
    /// The containers that members are meant to run, also members that are down.
    pub instances: Vec<(NodeId, Instance)>,
    /// Removed nodes whose addresses are not free yet.
    pub blocked: Vec<Blocked>,
    /// State of the `vxlan` carrier; `None` if this host lists no trusted subnet and doesn't use
    /// ESP.
    pub vxlan: Option<VxlanView>,
    /// How each member was admitted.
    pub admissions: BTreeMap<NodeId, Admitted>,
    /// The highest level that the cluster has started.
    pub level: Level,
    /// Members with a lower level than this host, or `None` for an unknown one.
    pub behind: BTreeMap<NodeId, Option<Level>>,
    /// Warnings about wrong clocks.
    pub clocks: Vec<ClusterWarning>,
    /// Warnings that this host is overloaded, or that peers don't receive its packets.
    pub strains: Vec<ClusterWarning>,
    /// Operations that wait for other hosts.
    pub waits: Vec<Wait>,
    /// Use of the limits that fill up over time.
    pub usage: Vec<Usage>,
    /// Index of services and endpoints, built when it is first needed.
    #[doc(hidden)]
    pub selection: Selection,
}

/// A member's admission to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// `None` for the founder.
    pub by: Option<NodeId>,
    /// It may change services, networks, names and policies, and publish ports.
    pub may_publish: bool,
    /// It may invite others.
    pub may_invite: bool,
}

/// An endpoint whose node is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Away {
    /// Last known state.
    pub endpoint: Endpoint,
    /// Name of the node.
    pub host: String,
    /// The node was removed from the cluster. Otherwise it is down.
    pub is_removed: bool,
}

/// Addresses of a removed node that can't be used yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    pub id: NodeId,
    pub name: String,
    /// The node's part of the range without virtual IPs.
    pub prefixes: Vec<Ipv4Net>,
}

/// Returns a member's name, or its short id while the name is unknown. A short id is a valid label.
pub fn node_name(view: &View, id: &NodeId) -> NodeName {
    match view.member(id) {
        Some(member) => member.name.clone(),
        None => NodeName::parse(&id.short()).expect("base32 in lower case is a label"),
    }
}

/// An unbound name that an application has got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewBinding {
    Service(ServiceName, Binding),
    Rule { stored: Box<Rule>, bound: Box<Rule> },
}

impl View {
    /// The view of a node without any records. Tests start with it.
    pub fn empty(me: NodeId, cluster: ClusterId, plan: AddressPlan) -> Self {
        Self {
            revision: 0,
            me,
            cluster,
            starting: None,
            plan,
            members: Vec::new(),
            endpoints: Vec::new(),
            away: Vec::new(),
            awaited: Vec::new(),
            may_be_cut_off: false,
            draining: BTreeSet::new(),
            services: Vec::new(),
            container_ports: Vec::new(),
            unrouted_ports: Vec::new(),
            remote_ports: Vec::new(),
            names: Vec::new(),
            networks: Vec::new(),
            rules: Vec::new(),
            unstored_bindings: Vec::new(),
            revoked_keys: BTreeSet::new(),
            policy_writers: BTreeMap::new(),
            advertised: BTreeMap::new(),
            distances: BTreeMap::new(),
            lossy: BTreeSet::new(),
            nearby: BTreeSet::new(),
            closed_ports: Vec::new(),
            reservations: Vec::new(),
            projects: Vec::new(),
            homes: Vec::new(),
            files: Vec::new(),
            placements: Vec::new(),
            turns: Vec::new(),
            instances: Vec::new(),
            blocked: Vec::new(),
            vxlan: None,
            admissions: BTreeMap::new(),
            level: Level::PREVIOUS,
            behind: BTreeMap::new(),
            clocks: Vec::new(),
            strains: Vec::new(),
            waits: Vec::new(),
            usage: Vec::new(),
            selection: Selection::default(),
        }
    }

    /// Computes `container_ports`, `unrouted_ports` and `remote_ports` from the other fields.
    pub fn derive_ports(&mut self) {
        self.mark_older_replicas();
        let vip = self.plan.container_ports4();
        let reservations: Vec<_> = self.reservations_of(self.me).collect();
        let services = services_of_containers(&self.me, vip, &self.endpoints, &reservations);
        let mut all = services.here;
        all.extend(unrecorded_services(self.own_endpoints(), |name| {
            let service = self.service(name.as_str());
            service.map_or_else(Vec::new, |service| service.spec.published_spans())
        }));

        (self.container_ports, self.unrouted_ports) = all.into_iter().partition(Service::is_routed);
        self.remote_ports = services.remote;
    }

    /// The records of 0.7.0 lack the label `weft.replicated`. Its containers are assumed to have the
    /// label of their namesakes, so that they keep sharing their ports during an upgrade.
    fn mark_older_replicas(&mut self) {
        if self.behind.is_empty() {
            return;
        }

        let replicated = self.endpoints.iter().filter(|e| e.is_replicated());
        let replicated: Vec<_> = replicated.cloned().collect();
        for container in &mut self.endpoints {
            let is_older = matches!(self.behind.get(&container.node), Some(Some(_)));
            if is_older
                && container.project().is_none()
                && replicated
                    .iter()
                    .any(|other| other.is_replica_of(container))
            {
                let label = (REPLICATED_LABEL.to_owned(), true.to_string());
                container.labels.extend([label]);
            }
        }
    }

    /// All services that packets are balanced for. Those that users created come before ports of
    /// single containers.
    pub fn balanced(&self) -> impl Iterator<Item = &Service> {
        let services = self.services.iter().map(Arc::as_ref);
        services.chain(&self.container_ports)
    }

    /// Whether the services and their right to ports equal those of the previous view. Services
    /// that are the same in memory are not compared.
    pub fn has_same_services(&self, before: &Self) -> bool {
        self.services == before.services
            && self.container_ports == before.container_ports
            && self.unrouted_ports == before.unrouted_ports
            && self.reservations == before.reservations
            && self.declaring().eq(before.declaring())
    }

    /// Containers that declare a service. They decide on which hosts it runs.
    fn declaring(&self) -> impl Iterator<Item = EndpointId> {
        let declaring = self
            .endpoints
            .iter()
            .filter(|e| e.declared_service().is_some());
        declaring.map(|container| container.id)
    }

    /// Ports of the container with this address to which published UDP ports lead.
    pub fn udp_ports_at(&self, ip: Ipv4Addr) -> BTreeSet<u16> {
        let mut targets = BTreeSet::new();
        for service in self.publishing() {
            let ports = service.spec.ports.iter();
            let mut ports = ports
                .filter(|port| port.proto == crate::Proto::Udp)
                .peekable();
            if ports.peek().is_some() && self.selected(service).iter().any(|e| e.ip == ip) {
                targets.extend(
                    ports.flat_map(|port| {
                        (0..port.count).map(|nth| port.target.saturating_add(nth))
                    }),
                );
            }
        }
        targets
    }

    pub fn reservations_of(&self, node: NodeId) -> impl Iterator<Item = &PortReservation> {
        let own = self.reservations.iter().filter(move |(of, _)| *of == node);
        own.map(|(_, reservation)| reservation)
    }

    pub fn closed_ports_of(&self, node: NodeId) -> impl Iterator<Item = &ClosedPorts> {
        let own = self.closed_ports.iter().filter(move |(of, _)| *of == node);
        own.map(|(_, closed)| closed)
    }

    /// The parts that all members have of a Compose project.
    pub fn parts_of(&self, project: &str) -> impl Iterator<Item = &(NodeId, ProjectPart)> {
        let parts = self.projects.iter();
        parts.filter(move |(_, part)| part.project == project)
    }

    /// Whether a member gets no sessions because of its version.
    pub fn is_too_old(&self, node: &NodeId) -> bool {
        let level = self.behind.get(node).copied().flatten();
        level.is_some_and(|level| level < self.level)
    }

    /// Whether this member may change services, networks, names and policies, and publish ports.
    pub fn may_publish(&self, node: &NodeId) -> bool {
        self.admissions
            .get(node)
            .is_some_and(|host| host.may_publish)
    }

    pub fn service(&self, name: &str) -> Option<&Arc<Service>> {
        let services = &self.services;
        let found = services.binary_search_by(|service| service.spec.name.as_str().cmp(name));
        found.ok().map(|index| &services[index])
    }

    /// Whether any network has a policy.
    pub fn has_policy(&self) -> bool {
        self.networks.iter().any(NetworkView::has_policy)
    }

    /// Returns the view that results if all watched networks are enforced.
    pub fn with_watched_enforced(&self) -> Self {
        let mut view = self.clone();
        for network in &mut view.networks {
            if network.policy == PolicyMode::Watch {
                network.policy = PolicyMode::Enforce;
            }
        }
        view.selection = Selection::stored();
        view
    }

    /// The network with this address, if traffic to and from other networks needs a rule.
    pub fn closed_network(&self, ip: Ipv4Addr) -> Option<&NetworkView> {
        let mut networks = self.networks.iter();
        networks.find(|network| network.is_closed() && network.contains(ip))
    }

    /// The internal network with this address.
    pub fn internal_network(&self, ip: Ipv4Addr) -> Option<&NetworkView> {
        let mut networks = self.networks.iter();
        networks.find(|network| network.internal && network.contains(ip))
    }

    pub fn network(&self, name: &str) -> Option<&NetworkView> {
        let mut networks = self.networks.iter();
        networks.find(|network| network.name.as_str() == name)
    }

    /// Endpoints of all members. Those of hosts that are down are included, so that their
    /// connections outlast the outage. An endpoint may occur twice.
    pub fn known_endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        let down = self.away.iter().filter(|away| !away.is_removed);
        self.endpoints.iter().chain(down.map(|away| &away.endpoint))
    }

    /// Endpoints on this host, including the host's own.
    pub fn own_endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|e| e.node == self.me)
    }

    /// Addresses of the Kubernetes pods on this host.
    pub fn own_pods(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.own_endpoints().filter(|e| e.is_pod()).map(|e| e.ip)
    }

    /// This node's own entry.
    pub fn me(&self) -> Option<&Member> {
        self.member(&self.me)
    }

    /// State of a peer on the `vxlan` carrier, if it is used.
    pub fn vxlan_peer(&self, id: &NodeId) -> Option<&VxlanPeer> {
        let peers = self.vxlan.iter().flat_map(|vxlan| &vxlan.peers);
        peers.into_iter().find(|peer| peer.id == *id)
    }

    /// Whether a member has this address outside of the overlay, or advertises it.
    pub fn is_member_address(&self, ip: IpAddr) -> bool {
        let mut members = self.members.iter();
        self.advertised.contains_key(&ip) || members.any(|m| m.host_addrs.contains(&ip))
    }

    /// All of these addresses, each with its member. Distant hosts may have the same private
    /// address; then this host comes first.
    pub fn member_addresses(&self) -> BTreeMap<IpAddr, NodeId> {
        let members = self.members.iter().rev().chain(self.me());
        let own = members.flat_map(|m| m.host_addrs.iter().map(|ip| (*ip, m.id)));
        let advertised = self.advertised.iter();
        let advertised = advertised.filter_map(|(ip, ids)| Some((*ip, *ids.last()?)));
        advertised.chain(own).collect()
    }

    /// Returns the source addresses that prove a TCP connection to come from another member. The
    /// private address of a distant member may be a stranger's here.
    pub fn member_sources(&self) -> BTreeSet<IpAddr> {
        let others = self.members.iter();
        let others = others.filter(|m| m.id != self.me && m.liveness != Liveness::Down);
        let sources = others.flat_map(|member| {
            let all = member.host_addrs.iter().copied();
            all.filter(|ip| is_public(*ip) || self.nearby.contains(&member.id))
        });
        sources.collect()
    }

    pub fn advertised_by(&self, member: NodeId) -> impl Iterator<Item = IpAddr> {
        let all = self.advertised.iter();
        all.filter_map(move |(ip, ids)| ids.contains(&member).then_some(*ip))
    }

    /// Returns the public addresses that lead to a member through a NAT.
    pub fn nat_addresses(&self, member: &Member) -> Vec<IpAddr> {
        // Peers also see temporary IPv6 addresses, which are missing in `host_addrs`.
        let has_own = |ip: &IpAddr| {
            let mut own = member.host_addrs.iter();
            own.any(|own| Scope::of(*own) == Scope::of(*ip))
        };
        let addresses = self.advertised_by(member.id);
        addresses
            .filter(|ip| is_public(*ip) && !has_own(ip))
            .collect()
    }

    /// The endpoints of the hosts with this name.
    pub fn hosts_named<'a>(&'a self, name: &'a NodeName) -> impl Iterator<Item = &'a Endpoint> {
        let hosts = self.endpoints.iter().filter(|e| e.is_host());
        hosts.filter(move |host| self.member(&host.node).is_some_and(|m| m.name == *name))
    }

    /// The IPv4 address that corresponds to an address of the cluster. Other machines may use the
    /// parts of the IPv4 range that the cluster does not claim.
    pub fn overlay_ip(&self, ip: IpAddr) -> Option<Ipv4Addr> {
        match ip {
            IpAddr::V4(ip) => self.claims(ip).then_some(ip),
            IpAddr::V6(ip) => self.plan.v4_of(ip),
        }
    }

    /// Whether [`claims::claimed`](crate::claims::claimed) contains the address.
    pub fn claims(&self, ip: Ipv4Addr) -> bool {
        self.plan.range.contains(&ip)
            && (self.plan.default_network().contains(&ip)
                || self.plan.vips().contains(&ip)
                || self.networks.iter().any(|network| network.contains(ip))
                || self.endpoint_at(ip).is_some())
    }

    pub fn member(&self, id: &NodeId) -> Option<&Member> {
        self.members.iter().find(|m| m.id == *id)
    }
}

/// Differences between two lists of services, both in the order of names: each changed service
/// before and after. Services that are the same in memory are skipped.
pub fn changed_services<'a>(
    before: &'a [Arc<Service>],
    now: &'a [Arc<Service>],
) -> Vec<Change<&'a Arc<Service>>> {
    differing(before, now, |old, new| {
        if Arc::ptr_eq(old, new) {
            Ordering::Equal
        } else {
            old.spec.name.cmp(&new.spec.name)
        }
    })
}

/// How long a released address rests before it is assigned again, so that clients with outdated
/// caches don't reach another endpoint.
pub const ADDRESS_REST: Duration = Duration::from_secs(60);
