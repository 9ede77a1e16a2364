//! Follows the addresses of an outside target, and tests whether this host reaches it.
//!
//! Lookups and probes run side by side, so a slow resolver delays no probe. The endpoint's record
//! holds the result, and is written only when the result changes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};
use weft_core::node::{Command, CommandError};
use weft_model::objects::{Endpoint, OutsideTarget, Probe, TargetState};
use weft_model::view::View;
use weft_model::{Backoff, EndpointId};

use super::{Externals, probing, srv};
use crate::core_thread::Core;
use crate::error::ApiError;
use crate::name_server;
use crate::system::host_addresses;
use crate::system::lookup::Addresses;
use crate::system::probe;

/// Interval of probes, and the shortest one of lookups.
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_TTL: Duration = Duration::from_secs(300);
/// Least time from a failure to the next report.
const PAUSES: Backoff = Backoff::new(INTERVAL, Duration::from_secs(30));

/// Reason why a target has no usable address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AddressError {
    /// Holds the resolver's message, so that the results of two lookups can be compared.
    #[error("{0}")]
    Lookup(String),
    #[error("{ip} is {what}")]
    Forbidden { ip: IpAddr, what: &'static str },
    /// An address of the gateway itself.
    #[error("{ip} is {what}")]
    Own { ip: IpAddr, what: &'static str },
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
/// left. `members`: addresses at which members have answered this host.
fn usable(view: &View, addresses: &[IpAddr], members: &BTreeSet<IpAddr>) -> Found {
    let sorted: BTreeSet<IpAddr> = addresses.iter().map(IpAddr::to_canonical).collect();
    let checked: Vec<_> = sorted
        .into_iter()
        .map(|ip| check_address(view, ip, members))
        .collect();

    if checked.iter().any(Result::is_ok) {
        Ok(checked.into_iter().flatten().collect())
    } else {
        checked.into_iter().collect()
    }
}

fn check_address(
    view: &View,
    ip: IpAddr,
    members: &BTreeSet<IpAddr>,
) -> Result<IpAddr, AddressError> {
    let source = probe::source_for(ip).ok();
    if ip.is_loopback() || source == Some(ip) {
        let what = if ip.is_loopback() {
            "a loopback address"
        } else {
            "a member's own address"
        };
        return Err(AddressError::Own { ip, what });
    }

    let of_member = members.contains(&ip).then_some("a member's own address");
    match view.forbidden_target(ip).or(of_member) {
        Some(what) => Err(AddressError::Forbidden { ip, what }),
        None => source.map(|_| ip).ok_or(AddressError::NoRoute(ip)),
    }
}

/// Returns the addresses of each IP version in the order in which they are tried: from the current
/// one on. `usable` is sorted.
fn by_version(usable: &[IpAddr], current: &[IpAddr]) -> Vec<Vec<IpAddr>> {
    let versions = usable.chunk_by(|one, other| one.is_ipv4() == other.is_ipv4());
    let rotated = versions.map(|addresses| {
        let first = addresses.iter().position(|ip| current.contains(ip));
        let mut addresses = addresses.to_vec();
        addresses.rotate_left(first.unwrap_or(0));
        addresses
    });
    rotated.collect()
}

/// Delays the reports of a target that fails again and again, because each is sent to all hosts.
struct Damper {
    last_change: Instant,
    pause: Duration,
}

impl Damper {
    /// Whether to report this state now. A new failure or address is never delayed.
    fn admits(&mut self, before: &TargetState, state: &TargetState, now: Instant) -> bool {
        if state == before {
            return false;
        }

        let calm = now.saturating_duration_since(self.last_change);
        if before.failure.is_some() && state.addresses == before.addresses {
            if calm < self.pause {
                return false;
            }
            self.pause = PAUSES.after(self.pause);
        } else if before.failure.is_none() && calm > PAUSES.max * 2 {
            self.pause = PAUSES.first;
        }

        self.last_change = now;
        true
    }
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
            let mut damper = Damper {
                last_change: Instant::now(),
                pause: PAUSES.first,
            };
            while let Some(view) = self.core.view() {
                let Some(endpoint) = view.own_externals().find(|e| e.id == id) else {
                    break;
                };
                let found = answers.borrow_and_update().clone();
                if let Some(found) = found {
                    self.note_lookup(id, found.as_ref().err());
                    let state = self.examine(&view, endpoint, found).await;
                    self.report_damped(id, state, &mut damper).await;
                }
                let _ = tokio::time::timeout(INTERVAL, answers.changed()).await;
            }
        };

        tokio::select! { () = resolve => {}, () = check => {} }
        self.note_lookup(id, None);
    }

    async fn report_damped(&self, id: EndpointId, state: TargetState, damper: &mut Damper) {
        // The labels may have changed during the probes, and must not change during the report.
        let _guard = self.labelling.lock().await;
        let Some(view) = self.core.view() else { return };
        let Some(endpoint) = view.own_externals().find(|e| e.id == id) else {
            return;
        };

        // The record may hold a shorter text.
        let mut changed = endpoint.clone();
        changed.set_target_state(&state);
        let before = endpoint.target_state();
        let state = changed.target_state();
        let state = if damper.admits(before, state, Instant::now()) {
            state
        } else {
            before
        };

        if let Err(error) = report(&self.core, endpoint, state).await {
            warn!(endpoint = %id, %error, "can't report the state of an outside target");
        }
    }

    fn note_lookup(&self, id: EndpointId, error: Option<&AddressError>) {
        let mut unresolved = self.unresolved.lock();
        match error {
            Some(error) => unresolved.insert(id, error.to_string()),
            None => unresolved.remove(&id),
        };
    }

    /// Returns the addresses with which a new target begins.
    pub(super) async fn first_addresses(
        &self,
        view: &View,
        wanted: &Endpoint,
        target: &OutsideTarget,
    ) -> Result<Vec<IpAddr>, ApiError> {
        let why = match look_up(view, target).await {
            Ok(found) => match self.usable(view, &found.addresses).await {
                Ok(usable) => {
                    return Ok(by_version(&usable, &[]).iter().map(|all| all[0]).collect());
                }
                Err(why @ AddressError::Own { .. }) => format!(
                    "{why}; to let containers reach a program of this host: weft up --allow-host \
                     PORT"
                ),
                Err(why) => why.to_string(),
            },
            Err(why) => match srv::advice(view, wanted).await {
                Some(advice) => return Err(ApiError::invalid(advice)),
                None => why.to_string(),
            },
        };
        Err(ApiError::invalid(format!("can't attach {target}: {why}")))
    }

    /// A member with a private address may be at another site. It is at this one if it answers
    /// there.
    async fn usable(&self, view: &View, addresses: &[IpAddr]) -> Found {
        let mut members = BTreeSet::new();
        if addresses.iter().any(|ip| view.is_member_address(*ip)) {
            let peers = self.core.peers().await;
            let paths = peers.iter().flat_map(|peer| &peer.paths);
            let answered = paths.filter(|path| path.answered);
            members.extend(answered.filter_map(|path| Some(path.path.direct()?.socket().ip())));
            members.retain(|ip| view.is_member_address(*ip));
        }
        usable(view, addresses, &members)
    }

    async fn examine(&self, view: &View, endpoint: &Endpoint, found: Found) -> TargetState {
        let before = endpoint.target_state().clone();
        let usable = match found {
            Ok(found) => self.usable(view, &found).await,
            // The last addresses outlive a failure of the resolvers (RFC 8767).
            Err(_) if !before.addresses.is_empty() => self.usable(view, &before.addresses).await,
            Err(why) => Err(why),
        };
        let versions = match usable {
            Ok(usable) => by_version(&usable, &before.addresses),
            Err(why) => {
                return TargetState {
                    addresses: Vec::new(),
                    failure: Some(why.to_string()),
                    ..before
                };
            }
        };

        let mut state = TargetState {
            addresses: versions.iter().map(|addresses| addresses[0]).collect(),
            failure: None,
            probe: before.probe,
        };
        let mut others: Vec<&Endpoint> = view.outside_targets().collect();
        others.retain(|other| other.id != endpoint.id && other.is_same_target(endpoint));

        // A target gets no probes unless their result can change something. A new address is used
        // at once.
        let has_choice = !others.is_empty() || versions.iter().any(|all| all.len() > 1);
        let is_new = before.failure.is_none() && state.addresses != before.addresses;
        if !has_choice || is_new {
            return state;
        }

        for (index, addresses) in versions.iter().enumerate() {
            // The first IP version decides about the target's health.
            let decides = index == 0;
            if !decides && (addresses.len() == 1 || state.failure.is_some()) {
                continue;
            }

            match self.probe(view, endpoint, &others, addresses).await {
                Ok((ip, probe)) if decides => (state.addresses[0], state.probe) = (ip, probe),
                Ok((ip, _)) => state.addresses[index] = ip,
                Err(why) if decides => state.failure = Some(why),
                Err(_) => {}
            }
        }
        state
    }

    /// Returns the address to use, with the probe that it has answered. That is `None` if the
    /// target is not known to answer any. `others` are its endpoints on other gateways.
    async fn probe(
        &self,
        view: &View,
        endpoint: &Endpoint,
        others: &[&Endpoint],
        addresses: &[IpAddr],
    ) -> Result<(IpAddr, Option<Probe>), String> {
        let current = addresses[0];
        let own = endpoint.target_state().probe;
        let own_port = own.filter(|probe| *probe != Probe::Ping);
        if let Ok(probe) = probing::first_answer(current, own_port.as_slice()).await {
            return Ok((current, Some(probe)));
        }

        let netns = self.weft_netns.clone();
        let requested = spawn_blocking(move || netns.requested_ports().unwrap_or_default());
        let mut requested = requested.await.unwrap_or_default();
        requested.retain(|to| view.overlay_ip(to.ip()) == Some(endpoint.ip));
        let requested = requested.iter().map(|to| Probe::Port(to.port())).collect();

        let working = others.iter().filter(|other| !view.is_down(other));
        let working = working.map(|other| other.target_state());
        let working = working.filter(|state| state.failure.is_none());
        let of_others: BTreeSet<Probe> = working.filter_map(|state| state.probe).collect();
        let known = of_others.iter().copied().chain(own).collect();

        match probing::first_working(addresses, &known, &requested).await {
            Ok((ip, probe)) => Ok((ip, Some(probe))),
            Err(_) if known.is_empty() => Ok((current, None)),
            // The machine is up, but has closed the port for all gateways.
            Err(error) if error.is_refused && of_others.iter().all(|p| *p == Probe::Ping) => {
                Ok((current, None))
            }
            Err(error) => Err(error.why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_address_is_tried_first() {
        let [a, b, c] =
            ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        assert_eq!(by_version(&[a, b, c], &[b]), [vec![b, a], vec![c]]);
        assert_eq!(by_version(&[a], &[b]), [[a]]);
    }

    #[test]
    fn a_target_that_flaps_writes_ever_fewer_records() {
        let start = Instant::now();
        let mut damper = Damper {
            last_change: start,
            pause: PAUSES.first,
        };

        let mut reported = TargetState::default();
        let mut records = 0;
        for second in 1..=600 {
            let state = TargetState {
                failure: (second % 2 == 1).then(String::new),
                ..TargetState::default()
            };
            if damper.admits(&reported, &state, start + Duration::from_secs(second)) {
                reported = state;
                records += 1;
            } else {
                assert!(reported.failure.is_some(), "a failure is delayed");
            }
        }
        assert!((20..=50).contains(&records), "{records}");
    }
}
