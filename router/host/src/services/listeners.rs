//! Reads the listening sockets of this host's containers, and reports what clients must know of them.
//! The kernel does not announce new sockets, so the reading is repeated.
//!
//! The report is `starting` until the first socket opens, and `closed=80,443` for balanced ports
//! without one.

mod families;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_core::node::Command;
use weft_kernel::NetnsWorker;
use weft_life::{Attachment, Namespace};
use weft_model::objects::{Endpoint, Listeners};
use weft_model::view::View;
use weft_model::{Backoff, EndpointId, Proto};

use super::Services;
use crate::containers::{Containers, Ipv4OnlyPorts};
use crate::system::in_netns::run_in_netns;
use crate::system::listeners::listening;
use replicas::Watch;
pub use replicas::reachable_ports;

/// Most servers open their sockets soon after the start.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause grows with the number of containers, so that the work at rest does not.
const PAUSE_PER_CONTAINER: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(60)];
/// A replica gets no connections until its listener is noticed. That takes this long, or a tenth of
/// the time for which its port was closed.
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);

/// The checks of one run of a container.
struct Check {
    /// Number of its namespace.
    netns: Option<u64>,
    next: Instant,
    pause: Duration,
    /// Ports with a server on IPv4 only, as of the last check.
    ipv4_only: BTreeSet<u16>,
    /// `None` for a container without replicas.
    watch: Option<Watch>,
    /// The report in the last view.
    reported: Listeners,
    has_listened: bool,
    closed_since: Option<Instant>,
}

struct Checker {
    services: Services,
    worker: NetnsWorker,
    has_ipv6: bool,
    checks: BTreeMap<EndpointId, Check>,
}

/// Checks this host's containers for as long as the daemon lives.
pub async fn watch(services: Services) {
    match NetnsWorker::start() {
        Ok(worker) => {
            let checker = Checker {
                services,
                worker,
                has_ipv6: weft_kernel::ipv6_available(),
                checks: BTreeMap::new(),
            };
            checker.run().await;
        }
        Err(error) => {
            warn!(%error, "can't detect on which ports and addresses containers listen");
            publish(&services.containers, Ipv4OnlyPorts::new());
        }
    }
}

fn publish(containers: &Containers, ports: Ipv4OnlyPorts) {
    let ports = Some(ports);
    containers.ipv4_only.send_if_modified(|known| {
        let before = std::mem::replace(known, ports);
        before != *known
    });
}

/// Returns the pauses between the checks of a container, on a host with so many.
fn pauses(containers: usize) -> Backoff {
    let containers = u32::try_from(containers).unwrap_or(u32::MAX);
    let [min, max] = LONGEST_PAUSE;
    let longest = (PAUSE_PER_CONTAINER * containers).clamp(min, max);
    Backoff::new(FIRST_PAUSE, longest)
}

impl Checker {
    async fn run(mut self) {
        let refusals = self.services.kernel.refusing.subscribe();
        let changes = self.services.containers.changes();
        let mut passes = self
            .services
            .core
            .passes()
            .also_on(changes)
            .also_on(refusals.clone());
        // The containers of an earlier daemon have their servers already.
        let mut first_pause = Duration::ZERO;
        let mut watches = BTreeMap::new();
        let mut watched = None;

        while let Some(view) = passes.next().await {
            let refusing = refusals.borrow().clone();
            // With thousands of services, this takes longer than the checks.
            if watched != Some((view.revision, refusing.clone())) {
                watches = replicas::watches(&view, &refusing);
                watched = Some((view.revision, refusing));
            }
            self.check_due(&view, &watches, first_pause).await;
            first_pause = FIRST_PAUSE;

            let found = self.checks.iter().filter(|(_, c)| !c.ipv4_only.is_empty());
            let found = found.map(|(id, check)| (*id, check.ipv4_only.clone()));
            publish(&self.services.containers, found.collect());

            if let Some(next) = self.checks.values().map(|check| check.next).min() {
                passes.repeat_at(next);
            }
        }
    }

    async fn check_due(
        &mut self,
        view: &View,
        watches: &BTreeMap<EndpointId, Watch>,
        first_pause: Duration,
    ) {
        let namespaces: BTreeMap<EndpointId, u64> = {
            let attachments = self.services.containers.attachments();
            let number =
                |a: &Attachment| Some((a.attached.id, a.namespace().map(Namespace::number)?));
            attachments.all().filter_map(number).collect()
        };
        let pauses = pauses(namespaces.len());
        let now = Instant::now();

        let mut before = std::mem::take(&mut self.checks);
        for endpoint in view.own_endpoints().filter(|e| e.is_workload()) {
            let netns = namespaces.get(&endpoint.id).copied();
            let known = before.remove(&endpoint.id).filter(|c| c.netns == netns);
            let mut check = known.unwrap_or_else(|| Check::new(netns, now + first_pause));

            let watch = watches.get(&endpoint.id);
            let reported = &endpoint.health().listeners;
            let has_news = check.watch.as_ref() != watch || check.reported != *reported;
            // Checks that are nearly due come along, so that many containers cause few rounds.
            if has_news || check.next <= now + check.pause / 8 {
                check.watch = watch.cloned();
                check.reported = reported.clone();
                self.check(view, endpoint, &mut check).await;
                check.schedule(now, pauses, has_news);
            }
            self.checks.insert(endpoint.id, check);
        }
    }

    /// Tells the cluster if the container's servers have changed.
    async fn check(&self, view: &View, endpoint: &Endpoint, check: &mut Check) {
        let Endpoint { id, ip, .. } = *endpoint;
        let ip6 = view.plan.v6(ip);
        check.ipv4_only.clear();
        let Some(netns) = self.services.containers.namespace_of(id) else {
            return;
        };
        let read = move || Ok((listening(Proto::Tcp), families::has_address(ip6)));
        let Ok((sockets, has_ipv6)) = run_in_netns(&self.worker, &Arc::new(netns), read).await
        else {
            return;
        };

        let only = families::is_ipv4_only(&sockets, ip, ip6);
        if self.has_ipv6 && only != endpoint.health().ipv4_only {
            self.report(id, Command::ListenOnIpv4 { id, only });
        }
        if has_ipv6 {
            check.ipv4_only = families::ipv4_only_ports(&sockets, ip, ip6);
        }

        let listeners = match &check.watch {
            Some(watch) => {
                let open =
                    watch.open_ports(&sockets, reachable_ports(&sockets, endpoint, &view.plan));
                check.has_listened |=
                    !open.is_empty() || matches!(check.reported, Listeners::Closed(_));
                watch.judge(&open, check.has_listened)
            }
            // Docker's driver has marked a replica whose names are still unknown.
            None if !endpoint.is_described() && self.is_of_docker(id) => return,
            None => Listeners::Open,
        };
        let closed_since = check.closed_since.unwrap_or_else(Instant::now);
        check.closed_since = (listeners != Listeners::Open).then_some(closed_since);
        if listeners != check.reported {
            self.report(id, Command::SetListeners { id, listeners });
        }
    }

    fn is_of_docker(&self, id: EndpointId) -> bool {
        let attachments = self.services.containers.attachments();
        attachments.get(&id).is_some_and(Attachment::is_of_docker)
    }

    /// The answer waits for the disk, and published ports must not.
    fn report(&self, id: EndpointId, command: Command) {
        let answer = self.services.core.ask(command);
        tokio::spawn(async move {
            if let Err(error) = answer.await {
                debug!(endpoint = %id, %error, "can't report where its servers listen");
            }
        });
    }
}

impl Check {
    fn new(netns: Option<u64>, first: Instant) -> Self {
        Self {
            netns,
            next: first,
            pause: FIRST_PAUSE,
            ipv4_only: BTreeSet::new(),
            watch: None,
            reported: Listeners::Open,
            has_listened: false,
            closed_since: None,
        }
    }

    /// Sets the time of the next check. After news, the server may be about to change.
    fn schedule(&mut self, now: Instant, pauses: Backoff, had_news: bool) {
        self.pause = match self.closed_since {
            Some(since) => {
                (now.saturating_duration_since(since) / 10).clamp(SHORTEST_PAUSE, pauses.max)
            }
            None if had_news => FIRST_PAUSE,
            None => pauses.after(self.pause),
        };
        self.next = now + self.pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_per_second_at_rest_do_not_grow_from_thirty_to_300_containers() {
        let rate = |containers| containers as f64 / pauses(containers).max.as_secs_f64();
        assert_eq!([1, 30, 300].map(rate), [0.2, 5.0, 5.0]);
    }
}
