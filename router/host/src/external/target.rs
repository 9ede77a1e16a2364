//! Follows the addresses of an outside target, and tests whether this host reaches it.
//!
//! Lookups and probes run side by side, so a slow resolver delays no probe. The endpoint's record
//! holds the result, and is written only when the result changes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tracing::{info, warn};
use weft_core::node::{Command, CommandError};
use weft_model::EndpointId;
use weft_model::objects::{Endpoint, OutsideTarget, Probe, TargetState};
use weft_model::reach::Traffic;
use weft_model::view::View;

use super::Externals;
use crate::core_thread::Core;
use crate::name_server;
use crate::system::host_addresses;
use crate::system::lookup::Addresses;
use crate::system::probe::{self, Outcome};

/// Interval of probes, and the shortest one of lookups.
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_TTL: Duration = Duration::from_secs(300);
/// Two probes in a row must fail.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_PROBES: usize = 8;

/// Reason why a target has no usable address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AddressError {
    /// Holds the resolver's message, so that the results of two lookups can be compared.
    #[error("{0}")]
    Lookup(String),
    #[error("{ip} is {what}")]
    Forbidden { ip: IpAddr, what: &'static str },
    #[error("{0} is a member's own address")]
    Own(IpAddr),
    #[error("this host has no route to {0}")]
    NoRoute(IpAddr),
}

type Found = Result<Vec<IpAddr>, AddressError>;

/// Resolves a target with the host's own resolvers.
pub(super) async fn look_up(
    view: &View,
    target: &OutsideTarget,
) -> Result<Addresses, AddressError> {
    let name = match target {
        OutsideTarget::Address(ip) => {
            return Ok(Addresses {
                addresses: vec![*ip],
                ttl: MAX_TTL,
            });
        }
        OutsideTarget::Name(name) => format!("{name}."),
    };

    let plan = view.plan;
    let found =
        spawn_blocking(move || host_addresses::look_up(&name_server::resolvers(&plan), &name))
            .await;
    found
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| AddressError::Lookup(error.to_string()))
}

/// Returns the addresses that are allowed and have a route, those of IPv4 first. Fails if none is
/// left.
pub(super) fn usable(view: &View, addresses: &[IpAddr]) -> Found {
    let sorted: BTreeSet<IpAddr> = addresses.iter().map(IpAddr::to_canonical).collect();
    let checked: Vec<_> = sorted
        .into_iter()
        .map(|ip| check_address(view, ip))
        .collect();

    if checked.iter().any(Result::is_ok) {
        Ok(checked.into_iter().flatten().collect())
    } else {
        checked.into_iter().collect()
    }
}

fn check_address(view: &View, ip: IpAddr) -> Result<IpAddr, AddressError> {
    if let Some(what) = view.forbidden_target(ip) {
        return Err(AddressError::Forbidden { ip, what });
    }

    match probe::source_for(ip) {
        Ok(source) if source == ip => Err(AddressError::Own(ip)),
        Ok(_) => Ok(ip),
        Err(_) => Err(AddressError::NoRoute(ip)),
    }
}

/// Selects an address of each IP version: the current one while it works, or else the next.
/// `usable` is sorted.
pub(super) fn select(usable: &[IpAddr], before: &TargetState) -> Vec<IpAddr> {
    let of_version = |is_ipv4: bool| {
        let mut all = usable.iter().filter(|ip| ip.is_ipv4() == is_ipv4);
        let mut from_current = all.clone().skip_while(|ip| !before.addresses.contains(ip));
        from_current
            .nth(usize::from(before.failure.is_some()))
            .or_else(|| all.next())
            .copied()
    };
    [true, false].into_iter().filter_map(of_version).collect()
}

/// Returns the probes of which one must be answered. A firewall may pass ping and block the ports,
/// so ping counts only if no port is known. `known`: probes that the target has answered for any
/// gateway. `requested`: ports that clients use.
fn candidates(known: &BTreeSet<Probe>, requested: &BTreeSet<Probe>) -> Vec<Probe> {
    let ports = known
        .iter()
        .chain(requested.difference(known))
        .filter(|probe| **probe != Probe::Ping);
    let ports: Vec<Probe> = ports.copied().take(MAX_PROBES).collect();
    if ports.is_empty() {
        vec![Probe::Ping]
    } else {
        ports
    }
}

/// Returns the first probe that is answered, or the last error.
async fn first_answer(ip: IpAddr, probes: &[Probe]) -> Result<Probe, String> {
    let mut running = JoinSet::new();
    for &probe in probes {
        running.spawn_blocking(move || match probe {
            Probe::Port(port) => {
                let to = SocketAddr::new(ip, port);
                probe::half_open(to, PROBE_TIMEOUT)
                    .map(|()| probe)
                    .map_err(|error| format!("{to}: {}", error.kind()))
            }
            Probe::Ping if matches!(probe::ask(ip, Traffic::Echo), Outcome::Answered(_)) => {
                Ok(probe)
            }
            Probe::Ping => Err(format!("{ip} does not answer ping")),
        });
    }

    let mut errors = BTreeSet::new();
    while let Some(Ok(result)) = running.join_next().await {
        match result {
            Ok(probe) => return Ok(probe),
            Err(why) => errors.insert(why),
        };
    }
    Err(errors.pop_last().unwrap_or_default())
}

/// Stores a changed state in the endpoint's record.
pub(super) async fn report(
    core: &Core,
    endpoint: &Endpoint,
    state: &TargetState,
) -> Result<(), CommandError> {
    let id = endpoint.id;
    let mut reported = endpoint.clone();
    reported.set_target_state(state);
    if reported != *endpoint {
        info!(
            endpoint = %id,
            addresses = ?state.addresses,
            failure = state.failure,
            "outside target"
        );
        core.command(Command::Describe {
            id,
            names: reported.names,
            labels: reported.labels.to_map(),
        })
        .await?;
    }

    let only = state.addresses.iter().all(IpAddr::is_ipv4);
    if only != endpoint.health().ipv4_only {
        core.command(Command::ListenOnIpv4 { id, only }).await?;
    }
    Ok(())
}

impl Externals {
    /// Runs until the target is detached.
    pub(super) async fn watch_target(self: Arc<Self>, id: EndpointId, target: OutsideTarget) {
        let (sender, mut answers) = watch::channel(None);
        let resolve = async {
            while let Some(view) = self.core.view() {
                let found = look_up(&view, &target).await;
                let ttl = found
                    .as_ref()
                    .map_or(INTERVAL, |found| found.ttl.clamp(INTERVAL, MAX_TTL));
                let found = Some(found.map(|found| found.addresses));
                if *sender.borrow() != found {
                    sender.send_replace(found);
                }
                sleep(ttl).await;
            }
        };

        let check = async {
            while let Some(view) = self.core.view() {
                let Some(endpoint) = view.own_externals().find(|e| e.id == id) else {
                    break;
                };
                let found = answers.borrow_and_update().clone();
                if let Some(found) = found {
                    self.note_lookup(id, found.as_ref().err());
                    let state = self.examine(&view, endpoint, found).await;
                    if let Err(error) = report(&self.core, endpoint, &state).await {
                        warn!(
                            endpoint = %id,
                            %error,
                            "can't report the state of an outside target"
                        );
                    }
                }
                let _ = tokio::time::timeout(INTERVAL, answers.changed()).await;
            }
        };

        tokio::select! { () = resolve => {}, () = check => {} }
        self.note_lookup(id, None);
    }

    fn note_lookup(&self, id: EndpointId, error: Option<&AddressError>) {
        let mut unresolved = self.unresolved.lock();
        match error {
            Some(error) => unresolved.insert(id, error.to_string()),
            None => unresolved.remove(&id),
        };
    }

    async fn examine(&self, view: &View, endpoint: &Endpoint, found: Found) -> TargetState {
        let before = endpoint.target_state().clone();
        // The last addresses outlive a failure of the resolvers (RFC 8767).
        let found = match found {
            Err(_) if !before.addresses.is_empty() => Ok(before.addresses.clone()),
            found => found,
        };
        let usable = match found.and_then(|found| usable(view, &found)) {
            Ok(usable) => usable,
            Err(why) => {
                return TargetState {
                    addresses: Vec::new(),
                    failure: Some(why.to_string()),
                    ..before
                };
            }
        };

        let mut state = TargetState {
            addresses: select(&usable, &before),
            failure: None,
            probe: before.probe,
        };
        let gateways: Vec<_> = view
            .outside_targets()
            .filter(|e| e.is_same_target(endpoint))
            .collect();

        // A target gets no probes unless their result can change something. A new address is used
        // at once.
        let has_choice = gateways.len() > 1 || usable.len() > state.addresses.len();
        let is_new = before.failure.is_none() && state.addresses != before.addresses;
        if has_choice
            && !is_new
            && let Some(ip) = state.addresses.first()
        {
            let known = gateways
                .iter()
                .filter_map(|e| e.target_state().probe)
                .collect();
            match self.probe(view, endpoint, *ip, &known).await {
                Ok(probe) => state.probe = probe,
                Err(why) => state.failure = Some(why),
            }
        }
        state
    }

    /// Returns the probe that was answered, or `None` if the target is not known to answer any.
    async fn probe(
        &self,
        view: &View,
        endpoint: &Endpoint,
        ip: IpAddr,
        known: &BTreeSet<Probe>,
    ) -> Result<Option<Probe>, String> {
        let last = endpoint
            .target_state()
            .probe
            .filter(|probe| *probe != Probe::Ping);
        if let Ok(probe) = first_answer(ip, last.as_slice()).await {
            return Ok(Some(probe));
        }

        let netns = self.weft_netns.clone();
        let requested = spawn_blocking(move || netns.requested_ports().unwrap_or_default())
            .await
            .unwrap_or_default();
        let requested = requested
            .iter()
            .filter(|to| view.overlay_ip(to.ip()) == Some(endpoint.ip));
        let probes = candidates(known, &requested.map(|to| Probe::Port(to.port())).collect());

        match first_answer(ip, &probes).await {
            Err(_) if known.is_empty() && probes == [Probe::Ping] => Ok(None),
            answer => answer.map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_used_until_it_fails_or_leaves_the_answer() {
        let [a, b, c] =
            ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let state = |ip, fails: bool| TargetState {
            addresses: vec![ip],
            failure: fails.then(String::new),
            probe: None,
        };
        assert_eq!(select(&[a, b, c], &state(b, false)), [b, c]);
        assert_eq!(select(&[a, b], &state(a, true)), [b]);
        assert_eq!(select(&[a, b], &state(b, true)), [a]);
        assert_eq!(select(&[a], &state(b, false)), [a]);
    }

    #[test]
    fn a_port_scan_does_not_displace_the_known_port() {
        let probes = candidates(
            &[Probe::Port(5432), Probe::Ping].into(),
            &(1..100).map(Probe::Port).collect(),
        );
        assert_eq!((probes[0], probes.len()), (Probe::Port(5432), MAX_PROBES));
        assert!(!probes.contains(&Probe::Ping));
    }
}
