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

use super::addresses::{AddressError, Found, by_version, may_be_member, usable};
use super::probing::{self, Unanswered};
use super::{Externals, srv};
use crate::core_thread::Core;
use crate::error::ApiError;
use crate::name_server;
use crate::system::host_addresses;
use crate::system::lookup::Addresses;

/// Interval of probes, and the shortest one of lookups.
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_TTL: Duration = Duration::from_secs(300);
/// Least time from a failure to the next report.
const PAUSES: Backoff = Backoff::new(INTERVAL, Duration::from_secs(30));
/// How long a target must be silent here, and answer another gateway, before open connections are
/// given up. Gateways notice a pause of the target itself at different times.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);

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

fn is_working(view: &View, target: &Endpoint) -> bool {
    !view.is_down(target) && target.target_state().failure.is_none()
}

/// Delays the reports of a target that fails again and again, because each is sent to all hosts.
struct Damper {
    last_change: Instant,
    pause: Duration,
}

impl Damper {
    /// Whether to report this state now. A new failure, address or cut is never delayed.
    fn admits(&mut self, before: &TargetState, state: &TargetState, now: Instant) -> bool {
        if state == before {
            return false;
        }

        let calm = now.saturating_duration_since(self.last_change);
        let is_urgent =
            state.addresses != before.addresses || (state.is_cut_off && !before.is_cut_off);
        if before.failure.is_some() && !is_urgent {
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
            let mut alone_since = None;
            while let Some(view) = self.core.view() {
                let Some(endpoint) = view.own_externals().find(|e| e.id == id) else {
                    break;
                };
                let found = answers.borrow_and_update().clone();
                if let Some(found) = found {
                    self.note_lookup(id, found.as_ref().err());
                    let mut state = self.examine(&view, endpoint, found).await;
                    alone_since = state
                        .is_cut_off
                        .then(|| alone_since.unwrap_or_else(Instant::now));
                    state.is_cut_off =
                        alone_since.is_some_and(|time| time.elapsed() >= CUT_OFF_AFTER);
                    self.report_damped(id, state, &mut damper).await;
                }
                let _ = tokio::time::timeout(INTERVAL, answers.changed()).await;
            }
        };

        tokio::select! { () = resolve => {}, () = check => {}, () = self.watch_ports(id) => {} }
        self.note_lookup(id, None);
        self.blocked_ports.lock().remove(&id);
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
            Ok(found) => match self.usable(view, wanted, &found.addresses).await {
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

    async fn usable(&self, view: &View, target: &Endpoint, addresses: &[IpAddr]) -> Found {
        let addresses: Vec<IpAddr> = addresses.iter().map(IpAddr::to_canonical).collect();
        let mut members: BTreeSet<IpAddr> = addresses.iter().copied().collect();
        members.retain(|ip| view.is_member_address(*ip));

        if !members.is_empty() {
            let peers = self.core.peers().await;
            members.retain(|ip| {
                let is_typed = target.outside_name().is_none();
                let is_trusted = is_typed || target.target_state().addresses.contains(ip);
                may_be_member(view, &peers, *ip, is_trusted)
            });
        }
        usable(view, &addresses, &members)
    }

    /// Returns the present state. It is cut off if the target is silent here, and answers another
    /// gateway now.
    async fn examine(&self, view: &View, endpoint: &Endpoint, found: Found) -> TargetState {
        let before = endpoint.target_state().clone();
        let usable = match found {
            Ok(found) => self.usable(view, endpoint, &found).await,
            // The last addresses outlive a failure of the resolvers (RFC 8767).
            Err(_) if !before.addresses.is_empty() => {
                self.usable(view, endpoint, &before.addresses).await
            }
            Err(why) => Err(why),
        };
        let versions = match usable {
            Ok(usable) => by_version(&usable, &before.addresses),
            Err(why) => {
                return TargetState {
                    addresses: Vec::new(),
                    failure: Some(why.to_string()),
                    is_cut_off: false,
                    ..before
                };
            }
        };

        let mut state = TargetState {
            addresses: versions.iter().map(|addresses| addresses[0]).collect(),
            failure: None,
            is_cut_off: false,
            ..before.clone()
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
                Err(error) if decides => {
                    let mut working = others.iter().filter(|other| is_working(view, other));
                    state.is_cut_off = !error.is_refused && working.next().is_some();
                    state.failure = Some(error.why);
                }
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
    ) -> Result<(IpAddr, Option<Probe>), Unanswered> {
        let current = addresses[0];
        let own = endpoint.target_state().probe;
        let own_port = own.filter(|probe| *probe != Probe::Ping);
        if let Ok(probe) = probing::first_answer(current, own_port.as_slice()).await {
            return Ok((current, Some(probe)));
        }

        let requested = self.requested_ports(view, endpoint).await;
        let requested = requested.into_iter().map(Probe::Port).collect();

        let working = others.iter().filter(|other| is_working(view, other));
        let of_others: BTreeSet<Probe> = working.filter_map(|e| e.target_state().probe).collect();
        let known = of_others.iter().copied().chain(own).collect();

        match probing::first_working(addresses, &known, &requested).await {
            Ok((ip, probe)) => Ok((ip, Some(probe))),
            Err(_) if known.is_empty() => Ok((current, None)),
            // The machine is up, but has closed the port for all gateways.
            Err(error) if error.is_refused && of_others.iter().all(|p| *p == Probe::Ping) => {
                Ok((current, None))
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
