//! The daemon's part in sending refused connections to other backends. The balancer's rules note
//! each backend that refuses one. A thread reads these notes, and keeps such a backend out of the
//! rules before its clients repeat their SYN.
//!
//! The thread polls, because a notification would need netfilter's modules for logging.
//!
//! News of a closed port comes too late for some connections. So while a backend has an
//! alternative, the rules drop its reset for a SYN (`lb/src/retry.rs`). The repeated SYN is a new
//! connection for all filters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_kernel::nft::Where;
use weft_kernel::{BackendSets, Host, WeftNetns};
use weft_lb::LbPlan;
use weft_model::EndpointId;
use weft_model::host::BackendAddr;
use weft_model::view::View;

use crate::core_thread::Core;

/// A client repeats its SYN after a second, and the new rules must be in force by then.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a backend is left out. By then its own host has reported the closed port. A client
/// needs three seconds for two further attempts.
const EXCLUSION: Duration = Duration::from_secs(5);
/// How long refusals are caught after their backend has stopped getting connections.
const WATCH_TIME: Duration = Duration::from_secs(3);
/// Limit for one backend. A scan of its port range would otherwise add rules for each port.
const MAX_EXCLUDED_PORTS: usize = 16;

/// Handle to the thread, which ends when the handle is dropped.
pub(super) struct Refusals {
    is_needed: Sender<bool>,
    was_needed: bool,
    /// The last time that each backend was chosen beside an alternative.
    retried: BTreeMap<BackendAddr, Instant>,
}

impl Refusals {
    /// `on_change` gets the backends that are left out.
    pub(super) fn start(
        netns: &WeftNetns,
        host: &Host,
        core: Core,
        on_change: impl Fn(BTreeSet<BackendAddr>) + Send + 'static,
    ) -> anyhow::Result<Self> {
        let sets = [
            BackendSets::open(Where::Netns(netns))?,
            BackendSets::open(Where::Host(host))?,
        ];
        let (is_needed, updates) = channel();
        std::thread::Builder::new()
            .name("weft-refusals".to_owned())
            .spawn(move || watch(&sets, &core, &updates, on_change))?;
        Ok(Self {
            is_needed,
            was_needed: false,
            retried: BTreeMap::new(),
        })
    }

    /// Returns the backends whose refusals the plan after `last` must still catch.
    pub(super) fn watched(&mut self, last: Option<&LbPlan>, now: Instant) -> BTreeSet<BackendAddr> {
        let retried = last.into_iter().flat_map(|plan| &plan.retry.retried);
        self.retried.extend(retried.map(|backend| (*backend, now)));
        self.retried.retain(|_, time| now - *time < WATCH_TIME);
        self.retried.keys().copied().collect()
    }

    /// Lets the thread sleep while the rules can't note anything.
    pub(super) fn on_plan(&mut self, plan: &LbPlan) {
        let is_needed = !plan.retry.watched.is_empty();
        if std::mem::replace(&mut self.was_needed, is_needed) != is_needed {
            let _ = self.is_needed.send(is_needed);
        }
    }
}

fn watch(
    sets: &[BackendSets],
    core: &Core,
    updates: &Receiver<bool>,
    on_change: impl Fn(BTreeSet<BackendAddr>),
) {
    let mut excluded = Exclusions::default();
    let mut is_needed = false;
    let mut has_failed = false;
    loop {
        let is_idle = !is_needed && excluded.0.is_empty();
        match updates.recv_timeout(if is_idle {
            Duration::MAX
        } else {
            POLL_INTERVAL
        }) {
            Ok(update) => is_needed = update,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let Some(view) = core.view() else {
            continue;
        };

        let refused = read(sets, &view).inspect_err(|error| {
            if !has_failed {
                warn!(%error, "can't read which backends refuse connections; their clients fail");
            }
        });
        has_failed = refused.is_err();

        let before = excluded.backends();
        excluded.update(&view, refused.unwrap_or_default(), Instant::now());
        let backends = excluded.backends();
        if backends != before {
            debug!(?backends, "backends that refuse connections");
            on_change(backends);
        }
    }
}

fn read(sets: &[BackendSets], view: &View) -> std::io::Result<Vec<BackendAddr>> {
    let mut refused = Vec::new();
    for namespace in sets {
        for name in weft_lb::REFUSED {
            let backends = namespace.take(name)?.into_iter();
            refused.extend(
                backends
                    .filter_map(|at| Some(BackendAddr::new(view.overlay_ip(at.ip())?, at.port()))),
            );
        }
    }
    Ok(refused)
}

/// The backends that are left out. No I/O.
#[derive(Default)]
struct Exclusions(BTreeMap<BackendAddr, Exclusion>);

struct Exclusion {
    until: Instant,
    endpoint: EndpointId,
    /// The backend's host has reported the port as closed since.
    is_confirmed: bool,
}

impl Exclusions {
    fn backends(&self) -> BTreeSet<BackendAddr> {
        self.0.keys().copied().collect()
    }

    /// An exclusion ends early once the backend listens again, or another one has its address.
    fn update(&mut self, view: &View, refused: Vec<BackendAddr>, now: Instant) {
        for backend in refused {
            let [first, last] = [0, u16::MAX].map(|port| BackendAddr::new(*backend.ip(), port));
            let has_room = self.0.range(first..=last).count() < MAX_EXCLUDED_PORTS
                || self.0.contains_key(&backend);
            if has_room && let Some(endpoint) = view.endpoint_at(*backend.ip()) {
                let exclusion = Exclusion {
                    until: now + EXCLUSION,
                    endpoint: endpoint.id,
                    is_confirmed: false,
                };
                self.0.insert(backend, exclusion);
            }
        }

        self.0.retain(|backend, exclusion| {
            let endpoint = view.endpoint_at(*backend.ip());
            let Some(endpoint) = endpoint.filter(|e| e.id == exclusion.endpoint) else {
                return false;
            };
            let is_closed = endpoint.health().listeners.lacks(backend.port());
            let has_reopened = exclusion.is_confirmed && !is_closed;
            exclusion.is_confirmed = is_closed;
            now < exclusion.until && !has_reopened
        });
    }
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{Endpoint, HEALTH_LABEL};
    use weft_model::{AddressPlan, ClusterId, NodeId};

    use super::*;

    fn view(id: u8, health: &str) -> View {
        let cluster = ClusterId([1; 16]);
        let node = NodeId([1; 32]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(node, cluster, plan);
        let mut endpoint = Endpoint::new(EndpointId([id; 8]), node, [10, 32, 0, 7].into());
        endpoint
            .labels
            .insert(HEALTH_LABEL.to_owned(), health.to_owned());
        view.endpoints.push(endpoint);
        view
    }

    /// Returns whether a backend is still left out after these views, one per second.
    fn is_excluded_after(views: &[View]) -> bool {
        let mut now = Instant::now();
        let mut excluded = Exclusions::default();
        excluded.update(&view(1, ""), vec!["10.32.0.7:80".parse().unwrap()], now);
        for view in views {
            now += Duration::from_secs(1);
            excluded.update(view, Vec::new(), now);
        }
        !excluded.backends().is_empty()
    }

    #[test]
    fn an_exclusion_ends_by_news_or_by_time() {
        assert!(is_excluded_after(&[view(1, ""), view(1, "closed=80")]));
        assert!(!is_excluded_after(&[view(1, "closed=80"), view(1, "")]));
        assert!(!is_excluded_after(&[view(2, "")]));
        assert!(!is_excluded_after(&vec![view(1, ""); 5]));
    }
}
