//! The cluster's own names: a pure function of the view.
//!
//! `NAME.weft.internal` and `NAME` resolve to the first of these that exists, unless `NAME` belongs
//! to the client's Compose project (`project.rs`):
//!
//! 1. The service of that name: its ready containers in the client's internal networks, or its VIP.
//! 2. The endpoints of that name in the client's networks that get new connections
//!    ([`View::replicas_by_name`]), shuffled. Hosts see all networks.
//! 3. The addresses from `weft dns add`, whose names may also have dots.
//!
//! | other name | answer |
//! |---|---|
//! | `all.NAME`, Swarm's `tasks.NAME` | every container of that name or service once, in any state |
//! | `nearest.NAME` | the ready endpoints on the client's host, or else all ready ones |
//! | `NAME.NETWORK` | endpoints of that name in that network |
//! | the same with underscores | the same with hyphens |
//! | `NODE.node.weft.internal` | the overlay address of that host |
//! | `host.docker.internal`, `host.containers.internal` | the client's host in the overlay |
//! | `host.weft.internal` | the same, unless something else has the name `host` |
//! | `dns.weft.internal` | the DNS address |
//! | SRV of a service, `_PORT._tcp.NAME` for one port | its ports at its name |
//! | SRV of `all.NAME`, `nearest.NAME`, `_PORT._tcp.all.NAME` | each backend's ports, at its id |
//! | an endpoint's id | its address |
//! | `localhost` | loopback (RFC 6761 §6.3) |
//!
//! Reverse names of the range and of the cluster's IPv6 prefix resolve to the service, the host, or
//! the endpoint's first name that resolves to the address. Behind a service, that is `all.NAME`.
//! Replicas of Compose that share their first name get a name that only they have.
//!
//! Endpoints of a host that went down keep their names for a minute, unless live ones have them.
//!
//! An unknown name of one label does not exist. It is never forwarded, because short names are
//! internal. Only queries about top-level domains as such (NS, SOA, DS, DNSKEY) are forwarded. A
//! name of two labels is forwarded if the cluster does not have it.

mod access;
mod index;
mod project;
mod resolution;
mod unstarted;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, OnceLock};

use weft_model::objects::{Domain, Endpoint, ServicePort};
use weft_model::view::View;
use weft_model::{EndpointId, NetworkName};

use crate::arpa::{self, Spot};
use crate::cluster_space::ClusterSpace;
pub(crate) use access::{Access, Client};
use index::{Index, Reverse};
pub use project::Project;
pub use resolution::{Reason, Resolution, Target};

/// Zone of all names.
pub const DOMAIN: &str = "weft.internal";
/// TTL in seconds, also of negative answers. It is short because names move with containers.
pub const TTL: u32 = 5;
/// Maximum number of addresses per family in an answer, so that it fits in a TCP message.
const MAX_ADDRESSES: usize = 1000;
/// Weight in SRV records of a backend with the weight 1. HAProxy divides weights by this number,
/// and sends nothing to servers with the weight 0.
const SRV_WEIGHT_UNIT: u16 = 256;

/// Record types that the zone distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    A,
    Aaaa,
    /// The client has just got several addresses for A, and needs no second one of a container.
    AaaaAfterA,
    Ptr,
    Soa,
    Ns,
    /// Location of a service (RFC 2782).
    Srv,
    /// DS and DNSKEY.
    Delegation,
    Any,
    /// A type that no name of the cluster has.
    Other,
}

/// Data of one record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    A(Ipv4Addr),
    Aaaa(Ipv6Addr),
    /// A name, without the final dot.
    Ptr(String),
    Soa,
    /// The zone's name server, `dns.weft.internal`.
    Ns,
    Srv {
        weight: u16,
        port: u16,
        /// Without the final dot.
        target: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// At least one record.
    Found(Vec<Data>),
    /// The name exists without such records (NOERROR). Contains the zone whose SOA belongs in the
    /// answer.
    NoData(Option<String>),
    /// The name does not exist (NXDOMAIN).
    NoName(Option<String>),
    /// The name belongs to the client's project, which has no such container now (NXDOMAIN). No
    /// other server may be asked.
    Absent,
    /// The name is not the cluster's: ask the host's resolvers.
    Forward,
}

/// Addresses a name resolves to.
#[derive(Clone, Debug, Default)]
struct Addresses {
    /// Overlay addresses with a listener.
    overlay: Vec<Ipv4Addr>,
    /// Overlay addresses whose IPv6 address has a listener.
    with_ipv6: Vec<Ipv4Addr>,
    /// One of the servers has no IPv4.
    needs_ipv6: bool,
    /// Addresses outside the overlay, set with `weft dns add`.
    outside: Vec<IpAddr>,
}

/// The client, which decides which endpoints a name resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// A host, which sees the endpoints of all networks.
    Host,
    /// A container, which sees those of its networks.
    Container(Interfaces),
    /// A container of this compose project.
    Project(Interfaces, Arc<Project>),
    /// A Kubernetes pod. It gets only names below the cluster's domain, so that none shadows a name
    /// of Kubernetes.
    Pod(Interfaces),
}

/// A container's place in the cluster. Empty for a container that was removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interfaces {
    pub networks: BTreeSet<NetworkName>,
    pub addresses: Vec<Ipv4Addr>,
}

impl Interfaces {
    pub fn of(endpoints: &[&Endpoint]) -> Self {
        Self {
            networks: endpoints.iter().map(|e| e.network.clone()).collect(),
            addresses: endpoints.iter().map(|e| e.ip).collect(),
        }
    }
}

impl ClientKind {
    fn sees(&self, network: &NetworkName) -> bool {
        match self {
            ClientKind::Host => true,
            ClientKind::Container(own) | ClientKind::Project(own, _) | ClientKind::Pod(own) => {
                own.networks.contains(network)
            }
        }
    }

    /// Whether the client is this container. While its record lacks its names, a replica counts too.
    fn is(&self, endpoint: &Endpoint) -> bool {
        match self {
            ClientKind::Host => false,
            ClientKind::Container(own) | ClientKind::Pod(own) => {
                own.addresses.contains(&endpoint.ip)
            }
            ClientKind::Project(own, project) => {
                let names = endpoint.names.iter();
                let local = names.filter_map(|name| project.local.get(name.as_str()));
                let mut addresses = local.flatten().chain([&endpoint.ip]);
                addresses.any(|ip| own.addresses.contains(ip))
            }
        }
    }
}

/// Index of all names of one view.
pub struct Zone {
    /// The view that the zone was built from.
    source: Arc<View>,
    /// The same view with the endpoints of hosts that have just gone down.
    view: Arc<View>,
    /// Whether weft's network namespace has IPv6. Otherwise overlay addresses get no AAAA records.
    ipv6: bool,
    inside: ClusterSpace,
    index: Index,
    /// Built on first use, since reverse lookups are rare.
    reverse: OnceLock<Reverse>,
}

impl Zone {
    /// Indexes a view. Without `ipv6`, overlay addresses get no AAAA records.
    pub fn new(source: Arc<View>, ipv6: bool) -> Self {
        let view = source.with_awaited();
        Self {
            source,
            inside: ClusterSpace::of(&view),
            index: Index::new(&view),
            reverse: OnceLock::new(),
            view,
            ipv6,
        }
    }

    pub fn revision(&self) -> u64 {
        self.view.revision
    }

    /// Whether the zone was built from this view.
    pub(crate) fn is_of(&self, view: &Arc<View>) -> bool {
        Arc::ptr_eq(&self.source, view)
    }

    pub(crate) fn claimed(&self) -> &ClusterSpace {
        &self.inside
    }

    /// Identifies the client by its address.
    pub fn client_kind(&self, address: IpAddr) -> ClientKind {
        // Only containers of this host ask here. Any other address is the host's own.
        let Some(ip) = self
            .overlay_ip(address)
            .filter(|ip| !self.index.is_host(*ip))
        else {
            return ClientKind::Host;
        };

        let mut networks = self.view.networks.iter();
        let network = networks.find(|network| network.contains(ip));
        let interfaces = Interfaces {
            networks: network.iter().map(|network| network.name.clone()).collect(),
            addresses: vec![ip],
        };
        if self.index.own_pods.contains(&ip) {
            ClientKind::Pod(interfaces)
        } else {
            ClientKind::Container(interfaces)
        }
    }

    /// Whether connections to addresses outside of the cluster may be refused or recorded.
    pub(crate) fn has_policy(&self) -> bool {
        self.view.has_policy()
    }

    pub(crate) fn has_rules_for_names(&self) -> bool {
        !self.index.outside.is_empty()
    }

    /// Returns the names and wildcards of policy rules that match this name.
    pub(crate) fn rules_for(&self, name: &Domain) -> Vec<Domain> {
        if !self.has_rules_for_names() {
            return Vec::new();
        }
        name.patterns()
            .filter(|pattern| self.index.outside.contains(pattern))
            .collect()
    }

    fn overlay_ip(&self, client: IpAddr) -> Option<Ipv4Addr> {
        let client = client.to_canonical();
        let mut lans = self.index.own_lans.iter();
        let lan = lans.find_map(|(subnet, ip)| subnet.contains(&client).then_some(*ip));

        match client {
            // The container of a removed network must not count as the host.
            IpAddr::V4(ip) if self.view.plan.range.contains(&ip) && lan.is_none() => Some(ip),
            _ => self.view.overlay_ip(client).or(lan),
        }
    }

    /// Returns those of these endpoints that are containers of this host.
    fn own(&self, endpoints: &BTreeSet<EndpointId>) -> impl Iterator<Item = &Endpoint> {
        endpoints.iter().filter_map(|id| {
            let all = &self.view.endpoints;
            let endpoint = &all[all.binary_search_by_key(id, |e| e.id).ok()?];
            let is_here = endpoint.node == self.view.me && endpoint.is_workload();
            is_here.then_some(endpoint)
        })
    }

    /// Identifies a container of this host by its endpoints.
    pub fn container(&self, endpoints: &BTreeSet<EndpointId>) -> ClientKind {
        let own: Vec<&Endpoint> = self.own(endpoints).collect();
        let interfaces = Interfaces::of(&own);
        if own.iter().any(|endpoint| endpoint.is_pod()) {
            return ClientKind::Pod(interfaces);
        }
        let mut projects = own.iter().filter_map(|e| e.project());
        if let Some(project) = projects.next() {
            return ClientKind::Project(interfaces, Arc::new(Project::named(project)));
        }
        ClientKind::Container(interfaces)
    }

    /// Answers a query for a name (labels in any case, leftmost first). `seed` decides the order of
    /// the addresses.
    pub fn answer(
        &self,
        client_kind: &ClientKind,
        labels: &[&[u8]],
        kind: Kind,
        seed: u64,
    ) -> Answer {
        let labels: Vec<String> = labels
            .iter()
            .map(|l| String::from_utf8_lossy(l).to_ascii_lowercase())
            .collect();
        let parts: Vec<&str> = labels.iter().map(String::as_str).collect();

        let below = parts.strip_suffix(&["weft", "internal"]);
        let apex = below.map(|_| DOMAIN.to_owned());
        let Some(Resolution { reason, target }) = self.resolve(client_kind, &parts) else {
            return match parts.as_slice() {
                [.., "localhost"] => localhost(kind),
                ["internal"] | ["node", "weft", "internal"] => Answer::NoData(apex),
                ["weft", "internal"] => at_apex(kind, apex),
                [.., "weft", "internal"] => Answer::NoName(apex),
                _ if matches!(client_kind, ClientKind::Pod(_)) => Answer::Forward,
                [.., "arpa"] => self.reverse(client_kind, &labels, kind),
                [_] if !matches!(kind, Kind::Ns | Kind::Soa | Kind::Delegation) => {
                    Answer::NoName(None)
                }
                _ => Answer::Forward,
            };
        };

        if matches!(target, Target::Absent) {
            return Answer::Absent;
        }
        if kind != Kind::Srv {
            return self.records(self.addresses(target), kind, seed, apex);
        }

        let ports = match reason {
            Reason::Cluster => self.ports(client_kind, below.unwrap_or(&parts)),
            // The client may have used the alias of a link.
            Reason::ProjectService(name) => match parts.as_slice() {
                ["nearest", _] => self.ports(client_kind, &["nearest", name.as_str()]),
                _ => self.ports(client_kind, &[name.as_str()]),
            },
            Reason::Project | Reason::OutsideTarget | Reason::Manual | Reason::OwnHost => {
                Vec::new()
            }
        };
        if ports.is_empty() {
            return Answer::NoData(apex);
        }
        Answer::Found(shuffled(ports.into_iter(), seed))
    }

    fn addresses(&self, target: Target<'_>) -> Addresses {
        match target {
            Target::Service(service) => {
                let mut found = Addresses::of([service.vip]);
                let backends = self.view.backends(service);
                if !backends.is_empty() && backends.iter().all(|e| e.health().ipv4_only) {
                    found.with_ipv6.clear();
                }
                if !backends.is_empty() && backends.iter().all(|e| e.is_ipv6_only()) {
                    found.overlay.clear();
                }
                found
            }
            Target::Endpoints(endpoints) => Addresses::of_endpoints(&endpoints),
            Target::Hosts(ips) => Addresses::of(ips),
            Target::NameServer => Addresses::of([self.view.plan.dns4()]),
            Target::Addresses(outside) => Addresses {
                outside,
                ..Addresses::default()
            },
            Target::Ports | Target::Absent => Addresses::default(),
        }
    }

    /// Ports of a service at its virtual address, or at each of its backends: all of them, or the
    /// one that is asked for.
    fn ports(&self, client_kind: &ClientKind, below: &[&str]) -> Vec<Data> {
        let (port, proto, below) = match below {
            [port, proto, below @ ..] if port.starts_with('_') => {
                (port.strip_prefix('_'), proto.strip_prefix('_'), below)
            }
            _ => (None, None, below),
        };
        let (name, backends) = match below {
            [name] => (name, None),
            ["all" | "tasks", name] => (
                name,
                Some(self.all_endpoints(client_kind, &hyphenated(name))),
            ),
            ["nearest", name] => (name, Some(self.nearest(client_kind, &hyphenated(name)))),
            _ => return Vec::new(),
        };
        let Some(service) = self.service(&hyphenated(name)) else {
            return Vec::new();
        };

        let mut records = Vec::new();
        for offered in &service.spec.ports {
            if !is_asked_for(offered, port, proto) {
                continue;
            }
            match &backends {
                None => records.push(srv(1, offered.port, &service.spec.name)),
                Some(backends) => {
                    let of_backend = |e: &&Endpoint| srv(service.weight(e), offered.target, &e.id);
                    records.extend(backends.iter().map(of_backend));
                }
            }
        }
        records
    }

    fn records(&self, found: Addresses, kind: Kind, seed: u64, apex: Option<String>) -> Answer {
        let mut data = Vec::new();
        if matches!(kind, Kind::A | Kind::Any) {
            data.extend(shuffled(found.ipv4().map(Data::A), seed));
        }
        let adds_servers = found.needs_ipv6 || !found.outside.is_empty();
        if matches!(kind, Kind::Aaaa | Kind::Any) || (kind == Kind::AaaaAfterA && adds_servers) {
            data.extend(shuffled(self.ipv6_of(&found).map(Data::Aaaa), seed));
        }

        if data.is_empty() {
            Answer::NoData(apex)
        } else {
            Answer::Found(data)
        }
    }

    fn ipv6_of(&self, found: &Addresses) -> impl Iterator<Item = Ipv6Addr> {
        let overlay: &[Ipv4Addr] = if self.ipv6 { &found.with_ipv6 } else { &[] };
        let outside = found.outside.iter().filter_map(|ip| match ip {
            IpAddr::V6(ip) => Some(*ip),
            IpAddr::V4(_) => None,
        });
        overlay
            .iter()
            .map(|ip| self.view.plan.v6(*ip))
            .chain(outside)
    }

    fn reverse(&self, client_kind: &ClientKind, labels: &[String], kind: Kind) -> Answer {
        let Some(located) = arpa::locate(labels, &self.view.plan) else {
            return Answer::Forward;
        };

        let apex = Some(located.apex);
        let name = match located.spot {
            Spot::Apex => return at_apex(kind, apex),
            Spot::Prefix => return Answer::NoData(apex),
            Spot::Nothing => None,
            Spot::Address(ip) if !self.inside.holds(ip) => return Answer::Forward,
            Spot::Address(ip) => self.name_of(client_kind, ip),
        };

        match (name, kind) {
            (None, _) => Answer::NoName(apex),
            (Some(name), Kind::Ptr | Kind::Any) => {
                Answer::Found(vec![Data::Ptr(format!("{name}.{DOMAIN}"))])
            }
            (Some(_), _) => Answer::NoData(apex),
        }
    }

    /// Returns the first name of an address that resolves to this address: servers that allow
    /// clients by name, such as PostgreSQL, check both directions.
    fn name_of(&self, client_kind: &ClientKind, ip: IpAddr) -> Option<&str> {
        let ip = match ip {
            IpAddr::V6(twin) => self.view.plan.v4_of(twin).map_or(ip, IpAddr::V4),
            IpAddr::V4(_) => ip,
        };

        let reverse = self.reverse.get_or_init(|| Reverse::new(&self.view));
        reverse.of(ip).find(|name| {
            let labels: Vec<&str> = name.split('.').collect();
            let found = self.find(client_kind, &labels);
            found.is_some_and(|found| self.addresses(found.target).holds(ip))
        })
    }
}

impl Addresses {
    fn of(overlay: impl IntoIterator<Item = Ipv4Addr>) -> Self {
        let overlay: Vec<Ipv4Addr> = overlay.into_iter().collect();
        Self {
            with_ipv6: overlay.clone(),
            overlay,
            ..Self::default()
        }
    }

    /// Leaves out addresses without a listener. Some clients try them first, or in turn.
    fn of_endpoints(endpoints: &[&Endpoint]) -> Self {
        let with_ipv6 = endpoints.iter().filter(|e| !e.health().ipv4_only);
        let with_ipv4 = endpoints.iter().filter(|e| !e.is_ipv6_only());
        Self {
            overlay: with_ipv4.map(|e| e.ip).collect(),
            with_ipv6: with_ipv6.map(|e| e.ip).collect(),
            needs_ipv6: endpoints
                .iter()
                .any(|e| e.is_ipv6_only() || e.health().ipv6_only),
            outside: Vec::new(),
        }
    }

    fn ipv4(&self) -> impl Iterator<Item = Ipv4Addr> {
        let outside = self.outside.iter().filter_map(|ip| match ip {
            IpAddr::V4(ip) => Some(*ip),
            IpAddr::V6(_) => None,
        });
        self.overlay.iter().copied().chain(outside)
    }

    fn holds(&self, ip: IpAddr) -> bool {
        let overlay = self.overlay.iter().chain(&self.with_ipv6);
        let overlay = overlay.copied().map(IpAddr::V4);
        overlay
            .chain(self.outside.iter().copied())
            .any(|one| one == ip)
    }
}

/// Replaces underscores, which container engines allow in names, with hyphens.
fn hyphenated(name: &str) -> String {
    name.replace('_', "-")
}

fn srv(weight: u16, port: u16, name: &impl Display) -> Data {
    Data::Srv {
        weight: weight.saturating_mul(SRV_WEIGHT_UNIT),
        port,
        target: format!("{name}.{DOMAIN}"),
    }
}

/// Whether a port matches the labels of an SRV query. A missing label matches everything.
fn is_asked_for(offered: &ServicePort, port: Option<&str>, proto: Option<&str>) -> bool {
    let number = offered.port;
    proto.is_none_or(|proto| proto == offered.proto.to_string())
        && port.is_none_or(|port| port.parse() == Ok(number) || number_of(port) == Some(number))
}

/// Well-known service names; other ports are asked for by number.
fn number_of(port: &str) -> Option<u16> {
    Some(match port {
        "ssh" => 22,
        "smtp" => 25,
        "domain" => 53,
        "http" => 80,
        "ldap" => 389,
        "https" => 443,
        "mysql" => 3306,
        "sip" => 5060,
        "xmpp-client" => 5222,
        "postgresql" => 5432,
        "redis" => 6379,
        _ => return None,
    })
}

fn at_apex(kind: Kind, apex: Option<String>) -> Answer {
    match kind {
        Kind::Soa => Answer::Found(vec![Data::Soa]),
        Kind::Ns => Answer::Found(vec![Data::Ns]),
        Kind::Any => Answer::Found(vec![Data::Soa, Data::Ns]),
        _ => Answer::NoData(apex),
    }
}

fn localhost(kind: Kind) -> Answer {
    let v4 = Data::A(Ipv4Addr::LOCALHOST);
    let v6 = Data::Aaaa(Ipv6Addr::LOCALHOST);
    match kind {
        Kind::A => Answer::Found(vec![v4]),
        Kind::Aaaa => Answer::Found(vec![v6]),
        Kind::Any => Answer::Found(vec![v4, v6]),
        _ => Answer::NoData(None),
    }
}

/// Fisher-Yates shuffle. Equal seeds give equal orders.
fn shuffled(items: impl Iterator<Item = Data>, mut seed: u64) -> Vec<Data> {
    let mut items: Vec<Data> = items.collect();
    for last in (1..items.len()).rev() {
        seed = mix(seed);
        items.swap(last, (seed % (last as u64 + 1)) as usize);
    }
    items.truncate(MAX_ADDRESSES);
    items
}

/// Finalizer of SplitMix64 (Steele et al., OOPSLA 2014).
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests;
