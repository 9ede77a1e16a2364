//! Gathers this host's facts, has [`assign`] decide about its ports, and keeps the listeners in
//! line with the result.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use tokio::sync::{Mutex, MutexGuard, Notify};
use weft_model::Proto;
use weft_model::host::Publishing;
use weft_model::objects::{Application, ClosedAt, ClosedPorts, Obstacle, Published, Span};
use weft_model::ports::firewall::Restriction;
use weft_model::ports::rows::HostRow;
use weft_model::ports::{Claim, HostFacts, PortTable, Starts, assign, claims};
use weft_model::view::View;

use super::exceptions::ExceptionStore;
use super::placeholders::{Placeholders, Site, has_placeholder};
use super::programs::Programs;
use super::ranges::Ranges;
use super::records::Records;
use super::relays::Relays;
use super::runtime_ports::{RuntimePorts, runtime_names};
use super::sockets::{bind, is_here, refused_by_kernel};
use crate::config::UpConfig;
use crate::config::allowed::Allowed;
use crate::members::Listing;

/// The host's options for published ports.
#[derive(Clone, Debug, Default)]
pub struct PortOptions {
    allowed: Allowed,
    respects_firewall: bool,
    /// UDP port of the daemon itself.
    own_port: u16,
    own_tcp_port: Option<u16>,
}

/// The published ports of this host.
#[derive(Default)]
pub struct PortServer {
    options: PortOptions,
    /// Result of the last complete update.
    publishing: Publishing,
    placeholders: Placeholders,
    ranges: Ranges,
    programs: Programs,
    relays: Relays,
    port_taken: Arc<Notify>,
    pub(super) exceptions: ExceptionStore,
    pub(super) rows: Listing<HostRow>,
    /// Those of the served ports.
    pub(super) restrictions: Listing<Restriction>,
}

impl PortServer {
    /// Takes over the previous daemon's listeners, so that clients queue in them during a restart.
    pub fn new(
        view: &View,
        options: PortOptions,
        inherited: BTreeMap<Published, OwnedFd>,
        relays: Relays,
        exceptions: ExceptionStore,
    ) -> Self {
        Self {
            publishing: Publishing {
                respects_firewall: options.respects_firewall,
                starts: Starts::settled(view),
                ..Publishing::default()
            },
            options,
            placeholders: Placeholders::with(inherited),
            ranges: Ranges::default(),
            programs: Programs::default(),
            relays,
            port_taken: Arc::default(),
            exceptions,
            rows: Listing::default(),
            restrictions: Listing::default(),
        }
    }

    /// Serves the ports for the first time, and returns the facts for the first rules.
    pub async fn launch(server: &Mutex<Self>, view: &View, runtime: &RuntimePorts) -> Publishing {
        loop {
            let mut locked = server.lock().await;
            if locked.update(view, runtime).await.is_some() {
                return locked.publishing.clone();
            }
            Self::find_programs(locked).await;
        }
    }

    /// Searches the host's processes. That takes long, so it first releases the lock.
    pub(super) async fn find_programs(locked: MutexGuard<'_, Self>) {
        let server = MutexGuard::mutex(&locked);
        let known = locked.programs.clone();
        let own = locked.placeholders.inodes();
        drop(locked);

        let found = known.search(own).await;
        server.lock().await.programs = found;
    }

    pub fn relays(&self) -> Relays {
        self.relays.clone()
    }

    /// Returns the notification that a program has bound a port whose placeholder has moved.
    pub(super) fn port_taken(&self) -> Arc<Notify> {
        self.port_taken.clone()
    }

    pub fn publishing(&self) -> &Publishing {
        &self.publishing
    }

    /// Duplicates all listeners for a successor.
    pub fn descriptors(&self) -> io::Result<BTreeMap<Published, OwnedFd>> {
        self.placeholders.descriptors()
    }

    /// Updates the listeners, and returns the records that this host must have. Returns `None` if
    /// it must be repeated after [`Self::find_programs`].
    pub(super) async fn update(&mut self, view: &View, runtime: &RuntimePorts) -> Option<Records> {
        let claims = claims(view);
        let mut next = self.publishing.clone();
        next.here = addresses_here(view, &claims);
        next.at = self.options.allowed.here();
        next.closed = self.options.closed(&next.here, next.at.as_ref());
        next.exceptions = self.exceptions.update(view);

        let site = Site {
            here: &next.here,
            allowed: next.at.as_ref(),
            runtime,
            programs: &self.programs,
            relays: &self.relays,
            port_taken: &self.port_taken,
        };
        let mut table = assign(&claims, &next.facts(view));
        let failures = self.placeholders.update(&table, &site).await;
        let unbound = unbound(&table, &site);

        let suspected = self.placeholders.suspected();
        let occupied = self.programs.closing(&failures, &unbound, &suspected)?;
        if !occupied.is_empty() {
            next.closed.extend(occupied);
            let facts = HostFacts {
                runtimes: runtime_names(),
                ..next.facts(view)
            };
            table = assign(&claims, &facts);
        }

        next.ports = table.served().map(|(_, claim)| claim.place).collect();
        next.redirected = self.placeholders.redirected();
        next.redirected
            .extend(self.ranges.update(&table, &self.relays));
        next.starts.settle(view, &table);

        let excluded = self.options.announced(view, next.at.as_ref());
        let records = Records::of(&table, &next.here, excluded);
        self.publishing = next;
        Some(records)
    }

    /// Returns why a placeholder could not be bound to a single port. A program is not identified.
    pub fn obstacle(&self, port: Published) -> Option<Obstacle> {
        // A port that is not published here can't conflict.
        if !self.options.allowed.has(port.span()) || !port.addr.is_none_or(is_here) {
            return None;
        }

        let sockets = match (&self.publishing.at, port.addr) {
            (Some(allowed), None) => allowed.iter().map(|ip| port.span().at(Some(*ip))).collect(),
            _ => vec![port],
        };
        let mut free = sockets
            .into_iter()
            .filter(|at| !self.placeholders.occupy(*at));
        let error = free.find_map(|at| bind(at).err())?;
        Some(refused_by_kernel(&error).unwrap_or(Obstacle::UnknownProgram))
    }
}

impl PortOptions {
    pub fn of(config: &UpConfig) -> Self {
        Self {
            allowed: config.allow_publish.clone(),
            respects_firewall: config.options.respects_firewall(),
            own_port: config.port,
            own_tcp_port: config.options.tcp_port,
        }
    }

    /// Returns the ports that the options close. Ports are published at the addresses in `here`,
    /// and the options allow those in `allowed`.
    fn closed(
        &self,
        here: &BTreeSet<IpAddr>,
        allowed: Option<&BTreeSet<IpAddr>>,
    ) -> Vec<ClosedPorts> {
        let own = std::iter::once((Proto::Udp, self.own_port));
        let own = own.chain(self.own_tcp_port.map(|port| (Proto::Tcp, port)));
        let mut closed: Vec<_> = own
            .map(|(proto, port)| {
                ClosedPorts::new(Span::new(proto, port, 1), ClosedAt::All, Obstacle::Weft)
            })
            .collect();

        for all in [Proto::Tcp, Proto::Udp].map(Span::all) {
            for excluded in self.allowed.excluded(all) {
                closed.push(ClosedPorts::new(
                    excluded,
                    ClosedAt::All,
                    Obstacle::PortNotAllowed,
                ));
            }
            for ip in here.difference(allowed.unwrap_or(here)) {
                closed.push(ClosedPorts::new(
                    all,
                    ClosedAt::One(*ip),
                    Obstacle::AddressNotAllowed,
                ));
            }
        }
        closed
    }

    /// Returns the ports and announced addresses that `[publish]` excludes.
    fn announced(&self, view: &View, allowed: Option<&BTreeSet<IpAddr>>) -> Vec<ClosedPorts> {
        let own = view.me().into_iter().flat_map(|me| &me.host_addrs);
        let mut excluded = self.closed(&own.copied().collect(), allowed);
        excluded.retain(|closed| closed.obstacle.is_intended());

        if self.allowed.has_no_allowed_address() {
            excluded.extend([Proto::Tcp, Proto::Udp].map(|proto| {
                ClosedPorts::new(
                    Span::all(proto),
                    ClosedAt::Wildcard,
                    Obstacle::NoAllowedAddress,
                )
            }));
        }
        excluded
    }
}

/// Returns the addresses of this host that claims or reservations name.
fn addresses_here(view: &View, claims: &[Claim<'_>]) -> BTreeSet<IpAddr> {
    let claimed = claims.iter().map(|claim| claim.place.addr);
    let reserved = view.reservations_of(view.me).map(|r| r.addr);
    let mut addresses: BTreeSet<IpAddr> = claimed.chain(reserved).flatten().collect();
    addresses.retain(|ip| is_here(*ip));
    addresses
}

/// Returns the ports at which programs matter, but no placeholder would notice them.
fn unbound(table: &PortTable<'_>, site: &Site<'_>) -> BTreeSet<Published> {
    let ranges = table
        .served()
        .filter(|(place, claim)| !has_placeholder(claim) && !site.runtime.has_range(place.span()));
    let reserved = table.closed().filter(|(_, closed)| {
        matches!(closed.obstacle, Obstacle::Reserved(Application::Program(_)))
    });

    let ranges = ranges.map(|(place, _)| place);
    let all = ranges.chain(reserved.map(|(refused, _)| refused.place));
    all.filter(|place| place.addr.is_none_or(|ip| site.here.contains(&ip)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_s_own_ports_are_closed() {
        let options = PortOptions {
            own_port: 7000,
            own_tcp_port: Some(443),
            ..PortOptions::default()
        };
        let closed = options.closed(&BTreeSet::new(), None);
        assert!(closed.iter().all(|closed| closed.obstacle.is_forbidden()));
        let ports = Vec::from_iter(closed.iter().map(|closed| closed.ports.to_string()));
        assert_eq!(ports, ["7000/udp", "443/tcp"]);
    }
}
