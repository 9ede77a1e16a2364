//! The tables of all hosts, as `weft port ls` shows them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::firewall::{Restriction, Verdict};
use super::{Claim, PortTable, Refusal};
use crate::objects::{Obstacle, Published, Span};
use crate::public::is_public;
use crate::view::View;
use crate::{NodeId, ServiceName};

/// Most addresses in a row, so that it fits into an answer.
const MAX_ADDRESSES: usize = 8;

/// Answer to `GET /v1/ports`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortList {
    pub ports: Vec<PortRow>,
    /// Hosts whose ports are missing, each with the reason.
    pub silent: BTreeMap<String, String>,
}

/// Ports that one service or one group of containers publishes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Publication {
    #[serde(flatten)]
    pub ports: Span,
    /// The only address at which they are published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    pub leads_to: String,
    /// Absent for ports that containers publish themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceName>,
    /// Compose project of the containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRow {
    #[serde(flatten)]
    pub publication: Publication,
    /// The only clients that may connect. `None` for all.
    pub clients: Option<Vec<IpNet>>,
    pub open_on: Vec<OnHost<Opening>>,
    pub closed_on: Vec<OnHost<Closure>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnHost<T> {
    pub host: String,
    #[serde(flatten)]
    pub state: T,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Opening {
    /// The port is open at a public address of one of the host's interfaces.
    pub public: bool,
    /// A NAT has a public address for the host. Whether it forwards the port is unknown. Only
    /// [`combine`] sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub nat: bool,
    /// The only addresses at which the host serves a port that is published at all addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only_at: Vec<IpAddr>,
    /// Absent if the host's firewall admits all clients. Only [`HostRow::behind_firewall`] sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firewall: Option<Verdict>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Closure {
    /// Stable code in kebab case. Readers must accept unknown ones.
    pub code: String,
    pub reason: String,
    /// The port is closed only at this address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<IpAddr>,
    /// Present with the code [`FIREWALL`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firewall: Option<Verdict>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PortState {
    Open(Opening),
    Closed(Closure),
}

/// A row of one host's table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostRow {
    #[serde(flatten)]
    pub publication: Publication,
    pub state: PortState,
}

impl PortRow {
    /// Returns the hosts whose firewalls restrict the ports.
    pub fn verdicts(&self) -> impl Iterator<Item = (&str, &Verdict)> {
        let open = self.open_on.iter().map(|on| (&on.host, &on.state.firewall));
        let closed = self.closed_on.iter();
        let all = open.chain(closed.map(|on| (&on.host, &on.state.firewall)));
        all.filter_map(|(host, verdict)| Some((host.as_str(), verdict.as_ref()?)))
    }
}

impl HostRow {
    /// Splits the row into the parts that the host's firewall treats alike.
    pub fn behind_firewall(self, restrictions: &[Restriction]) -> Vec<Self> {
        let PortState::Open(opening) = &self.state else {
            return vec![self];
        };
        let part = |ports, state| Self {
            publication: Publication {
                ports,
                ..self.publication.clone()
            },
            state,
        };

        let mut parts = Vec::new();
        for Restriction { place, verdict } in restrictions {
            let shared = place.ports.shared(&self.publication.ports);
            let Some(ports) = shared.filter(|_| place.address == self.publication.address) else {
                continue;
            };
            let firewall = Some(verdict.clone());
            let state = if verdict.is_closed() {
                PortState::Closed(Closure {
                    firewall,
                    ..Closure::new(FIREWALL, "the firewall")
                })
            } else {
                PortState::Open(Opening {
                    firewall,
                    ..opening.clone()
                })
            };
            parts.push(part(ports, state));
        }

        let restricted = parts.iter().map(|row| row.publication.ports).collect();
        let rest = self.publication.ports.without(restricted).into_iter();
        parts.extend(rest.map(|ports| part(ports, self.state.clone())));
        parts
    }

    /// Returns the row of a host for which a NAT has these public addresses.
    fn behind(&self, outside: &[IpAddr]) -> Self {
        let mut row = self.clone();
        if let PortState::Open(opening) = &mut row.state {
            let only_at = row.publication.address.iter().chain(&opening.only_at);
            let mut only_at = only_at.peekable();
            let is_target = |ip: &IpAddr| {
                let has_version = outside.iter().any(|nat| nat.is_ipv4() == ip.is_ipv4());
                has_version && !ip.is_loopback() && !is_public(*ip)
            };
            opening.nat = match only_at.peek() {
                None => !outside.is_empty(),
                Some(_) => only_at.any(is_target),
            };
        }
        row
    }
}

/// Returns the rows of this host's table in order. `allowed` has the only addresses at which the
/// host publishes ports, and `is_here` says whether it has an address.
pub fn of_host(
    view: &View,
    table: &PortTable<'_>,
    allowed: Option<&BTreeSet<IpAddr>>,
    is_here: impl Fn(IpAddr) -> bool,
) -> Vec<HostRow> {
    let mut own = view.me().into_iter().flat_map(|me| &me.host_addrs);
    let is_public_host = own.any(|ip| is_public(*ip));

    let served = table.served().map(|(place, claim)| {
        let addresses: Option<Vec<IpAddr>> = match place.addr {
            Some(ip) => Some(vec![ip]),
            None => allowed.map(|all| all.iter().copied().collect()),
        };
        let opening = opening(claim, addresses, is_public_host);
        (place, claim, PortState::Open(opening))
    });
    let refused = table.refused.iter().filter_map(|refused| {
        let mut closure = closure(&refused.claim, &refused.reason)?;
        if refused.claim.place.addr.is_none() {
            closure.at = refused.place.addr;
        }
        Some((refused.place, &refused.claim, PortState::Closed(closure)))
    });

    let mut rows = BTreeSet::new();
    for (place, claim, state) in served.chain(refused) {
        let state = if place.addr.is_none_or(&is_here) {
            state
        } else if claim.place.addr.is_none() {
            continue;
        } else if matches!(state, PortState::Open(_)) {
            PortState::Closed(Closure::new(NO_ADDRESS, "it lacks the address"))
        } else {
            // Users must see this before a floating address arrives.
            state
        };
        let publication = Publication::new(place, claim);
        rows.insert(HostRow { publication, state });
    }
    rows.into_iter().collect()
}

/// Code of a port that the host's firewall closes for all outside clients.
pub const FIREWALL: &str = "firewall";
/// Code of a port at an address that the host does not have.
pub const NO_ADDRESS: &str = "no-address";

/// `addresses`: where the port is open; `None` for all.
fn opening(claim: &Claim<'_>, addresses: Option<Vec<IpAddr>>, is_public_host: bool) -> Opening {
    let Some(mut addresses) = addresses else {
        return Opening {
            public: is_public_host,
            nat: false,
            only_at: Vec::new(),
            firewall: None,
        };
    };

    let public = addresses.iter().any(|ip| is_public(*ip));
    if claim.place.addr.is_some() {
        addresses.clear();
    } else if addresses.iter().any(|ip| !ip.is_loopback()) {
        addresses.retain(|ip| !ip.is_loopback());
    }
    addresses.truncate(MAX_ADDRESSES);
    Opening {
        public,
        nat: false,
        only_at: addresses,
        firewall: None,
    }
}

/// Returns `None` if the port leads to the same containers anyway.
fn closure<'a>(claim: &Claim<'a>, refusal: &Refusal<'a>) -> Option<Closure> {
    let closed = match refusal {
        Refusal::Closed(closed)
        | Refusal::LostTo {
            closed: Some(closed),
            ..
        } => closed,
        Refusal::LostTo { winner, .. } => {
            let closure = Closure::new("taken", format!("leads to {}", winner.by.title()));
            return claim.by.is_rival_of(&winner.by).then_some(closure);
        }
    };

    Some(match &closed.obstacle {
        Obstacle::PortNotAllowed => Closure::new("allow-ports", "allow-ports"),
        Obstacle::AddressNotAllowed | Obstacle::NoAllowedAddress => {
            Closure::new("allow-addresses", "allow-addresses")
        }
        Obstacle::Program(_) | Obstacle::UnknownProgram => {
            Closure::new("program", format!("in use by {closed}"))
        }
        Obstacle::Reserved(holder) => Closure::new(
            "reserved",
            format!("reserved for {:.80}", holder.to_string()),
        ),
        Obstacle::Ssh | Obstacle::Weft => Closure::new("forbidden", closed.to_string()),
        Obstacle::TooLong | Obstacle::NoRoom => Closure::new("range", closed.to_string()),
        Obstacle::NoService => Closure::new("no-service", closed.to_string()),
        Obstacle::Other(_) => Closure::new("other", closed.to_string()),
    })
}

impl Closure {
    fn new(code: &str, reason: impl Into<String>) -> Self {
        Self {
            code: code.to_owned(),
            reason: reason.into(),
            at: None,
            firewall: None,
        }
    }
}

impl Publication {
    fn new(place: Published, claim: &Claim<'_>) -> Self {
        let service = claim.by.service;
        let project = claim.by.containers().first().and_then(|e| e.project());
        Self {
            ports: place.span(),
            address: claim.place.addr,
            leads_to: claim.by.title(),
            service: (!service.is_of_containers()).then(|| service.spec.name.clone()),
            project: project.map(str::to_owned),
        }
    }
}

/// Combines the rows of several hosts. Consecutive ports in the same state become one row.
pub fn combine(view: &View, hosts: &BTreeMap<NodeId, Vec<HostRow>>) -> Vec<PortRow> {
    let mut by_publisher: BTreeMap<_, Vec<(&str, HostRow)>> = BTreeMap::new();
    for member in &view.members {
        let outside = view.nat_addresses(member);
        for row in hosts.get(&member.id).into_iter().flatten() {
            let of = &row.publication;
            let rows = by_publisher.entry((&of.leads_to, &of.service, of.address));
            rows.or_default()
                .push((member.name.as_str(), row.behind(&outside)));
        }
    }

    let publishers = by_publisher.into_values();
    let mut all: Vec<PortRow> = publishers
        .flat_map(|rows| of_publisher(view, rows))
        .collect();
    all.sort_by_cached_key(|row| (row.publication.ports.first, row.publication.clone()));
    all
}

fn of_publisher(view: &View, mut rows: Vec<(&str, HostRow)>) -> Vec<PortRow> {
    rows.sort_by(|(a, first), (b, second)| (a, &first.state).cmp(&(b, &second.state)));

    let mut combined: Vec<PortRow> = Vec::new();
    for ports in Span::pieces(rows.iter().map(|(_, row)| row.publication.ports)) {
        let Some(row) = row_of(view, ports, &rows) else {
            continue;
        };
        match combined.last_mut() {
            Some(last)
                if last.publication.ports.precedes(&ports)
                    && (&last.open_on, &last.closed_on) == (&row.open_on, &row.closed_on) =>
            {
                last.publication.ports.last = ports.last;
            }
            _ => combined.push(row),
        }
    }
    combined
}

fn row_of(view: &View, ports: Span, rows: &[(&str, HostRow)]) -> Option<PortRow> {
    let rows = rows.iter();
    let rows = rows.filter(|(_, row)| row.publication.ports.meets(&ports).is_some());
    let (_, first) = rows.clone().next()?;
    let publication = Publication {
        ports,
        ..first.publication.clone()
    };

    let mut open_on = Vec::new();
    let mut closed_on = Vec::new();
    for (host, row) in rows {
        let host = (*host).to_owned();
        match row.state.clone() {
            PortState::Open(state) => open_on.push(OnHost { host, state }),
            PortState::Closed(state) => closed_on.push(OnHost { host, state }),
        }
    }

    let service = publication.service.as_ref();
    let service = service.and_then(|name| view.service(name.as_str()));
    let clients = match publication.address {
        Some(ip) if ip.is_loopback() => Some(vec![ip.into()]),
        _ => service.and_then(|service| service.spec.publish_from.clone()),
    };
    Some(PortRow {
        publication,
        clients,
        open_on,
        closed_on,
    })
}
