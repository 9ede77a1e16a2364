//! Reads the listening sockets of this host's containers, and reports what clients must know of them.
//! The kernel does not announce new sockets, so the reading is repeated.
//!
//! The report is `starting` until the first socket opens, `closed=80,443` for balanced ports
//! without one, and `stalled=80` for those whose program accepts no connections.

mod families;
mod redirects;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_core::node::Command;
use weft_kernel::{Listener, NetnsWorker, Unfinished};
use weft_life::{Attachment, Namespace};
use weft_model::objects::{Endpoint, Listeners};
use weft_model::view::View;
use weft_model::{Backoff, EndpointId, Proto};

use super::Services;
use crate::containers::{Containers, Ipv4OnlyPorts};
use crate::system::in_netns::run_in_netns;
use crate::system::listeners::listening;
use redirects::Redirects;
pub use replicas::reachable_ports;
use replicas::{History, Watch};

/// Most servers open their sockets soon after the start.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause grows with the number of containers, so that the work at rest does not.
const PAUSE_PER_CONTAINER: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(60)];
/// A replica gets no connections until its listener is noticed. That takes this long, or a tenth of
/// the time for which its port was closed.
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);

/// Replicas are read this often, because clients fail until a frozen one is noticed.
const PAUSE_PER_REPLICA: Duration = Duration::from_millis(50);
const SHORTEST_REPLICA_PAUSE: Duration = Duration::from_millis(250);

/// Most servers listen after this time. A container without replicas is not reported before.
const USUAL_START: Duration = Duration::from_secs(2);

/// The sockets of a container.
struct Reading {
    sockets: Vec<SocketAddr>,
    /// The same with their queues. Empty on a kernel that can't list these.
    listeners: Vec<Listener>,
    unfinished: Vec<Unfinished>,
    has_ipv6: bool,
}

impl Reading {
    /// Reads the calling thread's namespace. Listing connections takes milliseconds, so that is
    /// done only if some are waiting.
    fn here(ip6: Ipv6Addr) -> Self {
        let listeners = weft_kernel::tcp_listeners_here();
        let sockets = match &listeners {
            Ok(listeners) => listeners.iter().map(|one| one.at).collect(),
            Err(_) => listening(Proto::Tcp),
        };
        let listeners = listeners.unwrap_or_default();
        let is_queued = |one: &Listener| one.waiting > 0 && !one.at.ip().is_loopback();
        let unfinished = match listeners.iter().any(is_queued) {
            true => weft_kernel::tcp_unfinished_here().unwrap_or_default(),
            false => Vec::new(),
        };
        Self {
            sockets,
            listeners,
            unfinished,
            has_ipv6: families::has_address(ip6),
        }
    }
}

/// The checks of one run of a container.
struct Check {
    /// Number of its namespace.
    netns: Option<u64>,
    next: Instant,
    pause: Duration,
    /// Ports with a server on IPv4 only, as of the last check.
    ipv4_only: BTreeSet<u16>,
    /// `None` for a container without services and published ports.
    watch: Option<Watch>,
    /// The report in the last view.
    reported: Listeners,
    has_listened: bool,
    /// Other containers could reach one of its ports.
    is_server: bool,
    closed_since: Option<Instant>,
    history: History,
    redirects: Redirects,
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
        let changes = self.services.containers.changes();
        let mut passes = self.services.core.passes().also_on(changes);
        // The containers of an earlier daemon have their servers already.
        let mut first_pause = Duration::ZERO;
        let mut watches = BTreeMap::new();
        let mut watched = None;

        while let Some(view) = passes.next().await {
            // With thousands of services, this takes longer than the checks.
            if watched != Some(view.revision) {
                watches = replicas::watches(&view);
                watched = Some(view.revision);
            }
            self.check_due(&view, &watches, first_pause).await;
            first_pause = FIRST_PAUSE;

            let found = self.checks.iter().filter(|(_, c)| !c.ipv4_only.is_empty());
            let found = found.map(|(id, check)| (*id, check.ipv4_only.clone()));
            publish(&self.services.containers, found.collect());
            self.publish_servers();

            if let Some(next) = self.checks.values().map(|check| check.next).min() {
                passes.repeat_at(next);
            }
        }
    }

    fn publish_servers(&self) {
        let containers = &self.services.containers;
        let servers = self.checks.iter().filter(|(_, check)| check.is_server);
        let ids = servers
            .filter_map(|(id, _)| containers.engine_id(*id))
            .collect();
        containers
            .servers
            .send_if_modified(|known| std::mem::replace(known, ids) != *known);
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
        let replicas = watches.values().filter(|watch| watch.has_replicas).count();
        let replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
        let replica_pause =
            (PAUSE_PER_REPLICA * replicas).clamp(SHORTEST_REPLICA_PAUSE, pauses.max);
        let now = Instant::now();

        let mut before = std::mem::take(&mut self.checks);
        for endpoint in view.own_endpoints().filter(|e| e.is_workload()) {
            let netns = namespaces.get(&endpoint.id).copied();
            let known = before.remove(&endpoint.id).filter(|c| c.netns == netns);
            let mut check = known.unwrap_or_else(|| Check {
                has_listened: matches!(endpoint.health().listeners, Listeners::Closed(_)),
                ..Check::new(netns, now + first_pause)
            });

            let watch = watches.get(&endpoint.id);
            let reported = &endpoint.health().listeners;
            let has_news = check.watch.as_ref() != watch || check.reported != *reported;
            // Checks that are nearly due come along, so that many containers cause few rounds.
            if has_news || check.next <= now + check.pause / 8 {
                check.watch = watch.cloned();
                check.reported = reported.clone();
                self.check(view, endpoint, &mut check).await;
                let has_ports = watch.is_some_and(|one| one.has_replicas && !one.ports.is_empty());
                let max = if has_ports { replica_pause } else { pauses.max };
                check.schedule(now, Backoff { max, ..pauses }, has_news);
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
        let read = move || Ok(Reading::here(ip6));
        let Ok(reading) = run_in_netns(&self.worker, &Arc::new(netns), read).await else {
            return;
        };

        let sockets = &reading.sockets;
        let only = families::is_ipv4_only(sockets, ip, ip6);
        if self.has_ipv6 && only != endpoint.health().ipv4_only {
            self.report(id, Command::ListenOnIpv4 { id, only });
        }
        let only = families::is_ipv6_only(&reading.listeners, ip, ip6);
        if only != endpoint.health().ipv6_only {
            self.report(id, Command::ListenOnIpv6 { id, only });
        }
        if reading.has_ipv6 {
            check.ipv4_only = families::ipv4_only_ports(sockets, ip, ip6);
        }

        let ports = self.stalled(id, check, &reading);
        if ports != endpoint.health().stalled {
            self.report(id, Command::SetStalled { id, ports });
        }

        let reachable = reachable_ports(sockets, endpoint, &view.plan);
        check.is_server |= !reachable.is_empty();
        // Docker's driver has marked a replica whose names are still unknown. Without the mark, it
        // would count as another application, and take this host's ports from its own service.
        if endpoint.is_joining() && self.is_of_docker(id) {
            return;
        }
        let listeners = match check.watch.clone() {
            Some(watch) => check.judge(&watch, ip, sockets, reachable).await,
            None => Listeners::Open,
        };
        let closed_since = check.closed_since.unwrap_or_else(Instant::now);
        check.closed_since = (listeners != Listeners::Open).then_some(closed_since);
        let is_early = !check.has_replicas() && closed_since.elapsed() < USUAL_START;
        if is_early && check.reported == Listeners::Open {
            return;
        }
        if listeners != check.reported {
            self.report(id, Command::SetListeners { id, listeners });
        }
    }

    fn stalled(&self, id: EndpointId, check: &mut Check, reading: &Reading) -> BTreeSet<u16> {
        let Reading {
            listeners,
            unfinished,
            ..
        } = reading;
        let mut stalled = check.history.stalled(listeners, unfinished, Instant::now());
        // A port that no service uses must not cost a replica its clients.
        if let Some(watch) = check
            .watch
            .as_ref()
            .filter(|watch| watch.has_replicas && !watch.ports.is_empty())
        {
            stalled.retain(|port| watch.ports.contains(port));
        }
        let details = self.services.containers.attachments().details(&id);
        let is_paused = details.is_some_and(|details| details.is_paused);
        let paused = check.watch.as_ref().filter(|_| is_paused);
        let ports = paused.map_or(&stalled, |watch| &watch.ports);
        ports.iter().copied().take(Listeners::MAX_CLOSED).collect()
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
            is_server: false,
            closed_since: None,
            history: History::default(),
            redirects: Redirects::default(),
        }
    }

    fn has_replicas(&self) -> bool {
        self.watch.as_ref().is_some_and(|watch| watch.has_replicas)
    }

    async fn judge(
        &mut self,
        watch: &Watch,
        ip: Ipv4Addr,
        sockets: &[SocketAddr],
        reachable: BTreeSet<u16>,
    ) -> Listeners {
        let mut open = watch.open_ports(sockets, reachable);
        open.extend(
            self.redirects
                .among(&watch.ports - &open, ip, sockets)
                .await,
        );
        let open = self.history.bridge_gaps(open, Instant::now());
        // Some databases listen on loopback while they start, and their replicas must get no clients.
        let is_misplaced =
            !watch.has_replicas && sockets.iter().any(|at| watch.ports.contains(&at.port()));
        self.has_listened |= !open.is_empty();
        watch.judge(&open, self.has_listened || is_misplaced)
    }

    /// Sets the time of the next check. After news, the server may be about to change.
    fn schedule(&mut self, now: Instant, pauses: Backoff, had_news: bool) {
        let shortest = match self.has_replicas() {
            true => SHORTEST_PAUSE,
            false => 2 * FIRST_PAUSE,
        };
        self.pause = match self.closed_since {
            Some(since) => (now.saturating_duration_since(since) / 10).clamp(shortest, pauses.max),
            None if self.history.has_queue() => SHORTEST_REPLICA_PAUSE.max(shortest),
            None if had_news => FIRST_PAUSE.min(pauses.max),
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
