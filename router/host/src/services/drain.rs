//! Drains containers: all hosts stop sending them new connections, and the open ones end or reach
//! the time limit.
//!
//! ```text
//! endpoint's label --> gossip --> rules of every live host --> each confirms --> connections end
//! ```
//!
//! A member confirms when it has received the records and updated its rules
//! (`core/src/node/cluster/requests.rs`). So a drain waits for the actual change, not for a fixed
//! time.

mod chosen;
mod open;

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, spawn_blocking};
use weft_core::node::{Command, CommandError};
use weft_life::Attachment;
use weft_model::EndpointId;
use weft_model::compose::EndingRequest;
use weft_model::diagnostics::Question;
use weft_model::objects::{DrainRequest, Drained, DrainedRow, Endpoint, ToDrain, Which};
use weft_model::view::{View, node_name};

use self::chosen::{Chosen, chosen};
pub use self::open::EnteredConnections;
use self::open::{Served, count_forwarded, count_udp_flows, udp_targets};
use super::Services;
use super::proxies::LateProxies;
use crate::containers::stops::{StopCause, Until};
use crate::error::ApiError;
use crate::reconcile::thread::ApplyError;
use crate::system::connections::POLL_INTERVAL;

/// Timeout for confirmations. Hosts that die while it waits are skipped. Only the death of a slow
/// host may take longer to detect, and the drain then names it as unconfirmed.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a host that could not confirm is queried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Connections that started before the last confirmation may arrive up to this much later.
const DELIVERY_DELAY: Duration = Duration::from_millis(200);
/// How long clients may use an answer of the name server.
const NAME_TTL: Duration = Duration::from_secs(weft_dns::zone::TTL as u64);
/// UDP flows stay with a drained container until nobody has counted its connections for this long.
const WAIT_LEASE: Duration = Duration::from_secs(2);

/// Reason why a drained container may still get new connections.
#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    Kernel(#[from] ApplyError),
    #[error(transparent)]
    Proxies(#[from] LateProxies),
    #[error("this host could not store the change; see: weft status")]
    Unrecorded,
}

impl Services {
    pub async fn drain(&self, request: DrainRequest) -> Result<Drained, ApiError> {
        let DrainRequest {
            what,
            undo,
            limit_ms,
        } = request;
        let view = self.core.current_view()?;
        let mut chosen = chosen(&view, &what, |id| self.interfaces_of(id))?;
        if matches!(what, ToDrain::Container(_)) {
            // It is stopped once, however many networks it is in.
            chosen.containers.truncate(1);
        }

        for endpoint in &chosen.marked {
            self.set_drained(endpoint.id, !undo).await?;
        }
        let mut unconfirmed = if chosen.marked.is_empty() {
            None
        } else {
            self.in_force_everywhere().await.err()
        };

        let open = if undo || chosen.marked.is_empty() {
            0
        } else {
            let begin = Instant::now();
            let limit = Duration::from_millis(limit_ms);
            unconfirmed = unconfirmed.or(self
                .wait_for_proxies(&view, limit)
                .await
                .err()
                .map(Unconfirmed::from));
            let open = self.wait_for_connections(&chosen, begin, limit).await;
            let ids: Vec<EndpointId> = chosen.marked.iter().map(|e| e.id).collect();
            self.release_udp_flows(&ids).await;
            open
        };

        let view = self.core.current_view()?;
        Ok(Drained {
            containers: chosen
                .containers
                .iter()
                .map(|e| self.drained_row(&view, e))
                .collect(),
            open,
            unconfirmed: unconfirmed.map(|reason| reason.to_string()),
        })
    }

    /// Drains the containers that `weft compose` is about to end, until that command ends. Without
    /// containers, it only waits until all hosts have applied this host's records.
    pub async fn drain_ending(&self, request: EndingRequest) -> Result<Drained, ApiError> {
        let view = self.core.current_view()?;
        let mut ending = Vec::new();
        let mut all = Vec::new();
        for (container, limit_ms) in request.containers {
            let ids = self.containers.endpoints_of(&container);
            let endpoints = view.own_endpoints().filter(|e| ids.contains(&e.id));
            let chosen = Chosen::of(&view, endpoints.cloned().collect());
            ending.push((chosen, Duration::from_millis(limit_ms)));
            all.extend(ids);
        }

        for id in &all {
            let until = Until::EndOfProcess(request.pid);
            self.containers.stops.mark(*id, StopCause::Command, until);
        }
        let mut unconfirmed = match self.stops_recorded(&all).await {
            true => self.in_force_everywhere().await.err(),
            false => Some(Unconfirmed::Unrecorded),
        };

        let begin = Instant::now();
        if let Some(longest) = ending.iter().map(|(_, limit)| *limit).max() {
            let late = self.wait_for_proxies(&view, longest).await.err();
            unconfirmed = unconfirmed.or(late.map(Unconfirmed::from));
        }
        let mut waits = JoinSet::new();
        for (chosen, limit) in ending {
            let services = self.clone();
            waits.spawn(async move { services.wait_for_connections(&chosen, begin, limit).await });
        }

        Ok(Drained {
            containers: Vec::new(),
            open: waits.join_all().await.into_iter().sum(),
            unconfirmed: unconfirmed.map(|reason| reason.to_string()),
        })
    }

    /// Begins or ends the drain of a container or a host, on any host.
    async fn set_drained(&self, id: EndpointId, begins: bool) -> Result<(), CommandError> {
        let view = self.core.current_view().map_err(|error| error.0)?;
        if let Some(endpoint) = view.own_endpoints().find(|e| e.id == id) {
            if endpoint.is_host() {
                self.entered.reset();
            }
            if !begins {
                self.release_udp_flows(&[id]).await;
            } else if !view.is_draining(endpoint) {
                // Otherwise the flows would move before the wait begins.
                self.keep_udp_flows(&view, endpoint, CONFIRM_TIMEOUT + WAIT_LEASE);
                self.stops_recorded(&[id]).await;
            }
        }
        self.core
            .command(Command::Drain { id, begins })
            .await
            .map(drop)
    }

    fn keep_udp_flows(&self, view: &View, drained: &Endpoint, time: Duration) {
        let mut containers = view
            .own_endpoints()
            .filter(|e| drained.is_host() || e.id == drained.id);
        if containers.any(|e| udp_targets(view, e).next().is_some()) {
            let until = Until::Time(Instant::now() + time);
            self.containers
                .stops
                .mark(drained.id, StopCause::Drain, until);
        }
    }

    async fn release_udp_flows(&self, ids: &[EndpointId]) {
        let stops = &self.containers.stops;
        stops.end(|id, cause, _| ids.contains(&id) && cause == StopCause::Drain);
        self.stops_recorded(ids).await;
    }

    /// Returns all endpoints in the network namespace of this one.
    fn interfaces_of(&self, id: EndpointId) -> BTreeSet<EndpointId> {
        let others = self.containers.attachments().others_in_netns(&id);
        others
            .iter()
            .map(|other| other.attached.id)
            .chain([id])
            .collect()
    }

    /// Drains a container of this host, or all of them, at the request of another member. Doesn't
    /// wait for open connections.
    pub async fn drain_for_other(&self, id: EndpointId, begins: bool) -> Result<(), Unconfirmed> {
        self.set_drained(id, begins).await?;
        self.in_force_everywhere().await
    }

    /// Waits until all live hosts apply what this one has written. Returns an error with the names
    /// of hosts that may not apply it.
    async fn in_force_everywhere(&self) -> Result<(), Unconfirmed> {
        let end = Instant::now() + CONFIRM_TIMEOUT;
        self.kernel.apply().await?;
        while let Err(error) = self.core.command(Command::Confirm).await {
            if Instant::now() >= end {
                return Err(error.into());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Counts open connections of services to one or all containers of this host, for another
    /// member.
    pub async fn open_for_member(&self, id: Option<EndpointId>) -> Result<Vec<u8>, ApiError> {
        let view = self.core.current_view()?;
        let chosen = match id {
            Some(id) => chosen(&view, &ToDrain::Endpoint(id), |_| BTreeSet::new())?,
            None => chosen(&view, &ToDrain::Node(None), |_| BTreeSet::new())?,
        };
        Ok(self.open_connections(&chosen).await.to_string().into())
    }

    /// Waits until the connections to these containers have ended. Returns how many are left after
    /// `limit`, which counts from `begin`.
    async fn wait_for_connections(
        &self,
        chosen: &Chosen,
        begin: Instant,
        limit: Duration,
    ) -> usize {
        let served = self.namespaces(chosen);
        let is_late = move || {
            served
                .iter()
                .any(|(netns, one)| one.expects_late_clients(netns))
        };
        let has_late_clients = spawn_blocking(is_late).await.unwrap_or_default();
        let delay = if has_late_clients || chosen.leaves_name_elsewhere {
            NAME_TTL
        } else {
            Duration::ZERO
        };

        let mut end = DrainEnd::new(delay, limit);
        let reads_only_sockets =
            chosen.elsewhere.is_empty() && chosen.forwarded.is_empty() && !chosen.is_own_host;
        let interval = if reads_only_sockets {
            POLL_INTERVAL
        } else {
            RETRY_INTERVAL
        };

        loop {
            let open = self.open_connections(chosen).await + self.open_elsewhere(chosen).await;
            if end.is_reached(begin.elapsed(), open) {
                return open;
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Counts connections on other hosts.
    async fn open_elsewhere(&self, chosen: &Chosen) -> usize {
        let mut open = 0;
        for (node, endpoint) in &chosen.elsewhere {
            let question = Question::Open {
                endpoint: *endpoint,
            };
            let count = self.core.ask_with_retry::<usize>(*node, &question).await;
            open += count.unwrap_or_default();
        }
        open
    }

    fn namespaces(&self, chosen: &Chosen) -> Vec<(OwnedFd, Served)> {
        let served = chosen.served.iter();
        served
            .filter_map(|one| Some((self.containers.namespace_of(one.endpoint.id)?, one.clone())))
            .collect()
    }

    async fn open_connections(&self, chosen: &Chosen) -> usize {
        for endpoint in &chosen.marked {
            let until = Until::Time(Instant::now() + WAIT_LEASE);
            self.containers
                .stops
                .renew(endpoint.id, StopCause::Drain, until);
        }

        let served = self.namespaces(chosen);
        let containers = chosen.served.clone();
        let forwarded = chosen.forwarded.clone();
        let weft_netns = self.weft_netns.clone();
        let entered = self.entered.clone();
        let whole_host = chosen.is_own_host.then(|| self.core.view()).flatten();
        let count = move || {
            let in_containers = served
                .iter()
                .map(|(netns, one)| one.count_connections(netns));
            in_containers.sum::<usize>()
                + count_udp_flows(&weft_netns, &containers)
                + count_forwarded(&weft_netns, &forwarded)
                + whole_host.map_or(0, |view| entered.count(&weft_netns, &view))
        };
        spawn_blocking(count).await.unwrap_or_default()
    }

    fn drained_row(&self, view: &View, endpoint: &Endpoint) -> DrainedRow {
        let attachment = self
            .containers
            .attachments()
            .find(&Which::Id(endpoint.id))
            .pop();
        let is_still_drained = |e: &Endpoint| e.id == endpoint.id && view.is_draining(e);
        let is_only_backend = view
            .balanced()
            .any(|service| view.backends(service).iter().any(|e| is_still_drained(e)));
        let draining = view.endpoints.iter().any(is_still_drained);
        let is_only_gateway =
            draining && endpoint.is_outside() && !view.failovers().contains_key(&endpoint.ip);

        DrainedRow {
            id: endpoint.id,
            name: endpoint.called(),
            ip: endpoint.ip,
            draining,
            only_healthy: is_only_backend || is_only_gateway,
            node: node_name(view, &endpoint.node),
            pid: attachment.as_ref().and_then(Attachment::pid),
            container: self.containers.engine_id(endpoint.id),
        }
    }
}

/// Decides when a drain ends. Times count from its start.
struct DrainEnd {
    /// Until then, clients can come with an earlier answer of the name server.
    delay: Duration,
    limit: Duration,
    /// Time since which no connection is open.
    idle_since: Option<Duration>,
}

impl DrainEnd {
    fn new(delay: Duration, limit: Duration) -> Self {
        Self {
            delay,
            limit,
            idle_since: None,
        }
    }

    fn is_reached(&mut self, now: Duration, open: usize) -> bool {
        if open > 0 || now < self.delay {
            self.idle_since = None;
            return now >= self.limit;
        }

        let idle_since = *self.idle_since.get_or_insert(now);
        now >= self.limit || now - idle_since >= DELIVERY_DELAY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time at which a drain of one second ends, if the connections are counted every
    /// 100 ms.
    fn end_ms(open: &[usize]) -> Option<u64> {
        delayed_end_ms(0, open)
    }

    fn delayed_end_ms(delay: u64, open: &[usize]) -> Option<u64> {
        let mut end = DrainEnd::new(Duration::from_millis(delay), Duration::from_secs(1));
        let mut counts = (0..).step_by(100).zip(open);
        let (time, _) =
            counts.find(|(time, open)| end.is_reached(Duration::from_millis(*time), **open))?;
        Some(time)
    }

    #[test]
    fn drain_waits_for_late_connections_but_not_past_its_limit() {
        assert_eq!(end_ms(&[0, 0, 0]), Some(200));
        assert_eq!(end_ms(&[0, 0, 1, 0, 0, 0]), Some(500));
        assert_eq!(end_ms(&[3; 20]), Some(1000));
        assert_eq!(delayed_end_ms(500, &[0; 20]), Some(700));
        assert_eq!(delayed_end_ms(5000, &[0; 20]), Some(1000));
    }
}
