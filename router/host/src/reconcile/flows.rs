//! Removes connection tracking entries that lead to backends which no longer exist
//! ([`weft_lb::CurrentRules`]), and those of connections that policies no longer allow. Notifies
//! the ends of these connections, and of the connections with endpoints that have ended.
//!
//! Connection tracking keeps forwarding packets to the backend that got the first packet. weft
//! deletes a connection from the table if its backend is gone, and a UDP flow also if its backend
//! is not selected and no drain waits for it (`lb/src/stale.rs`). The next UDP datagram is then
//! balanced again, and the next packet of a TCP connection is answered with a reset.
//!
//! For a minute after a host goes down, its endpoints are *awaited*
//! (`core/src/node/peers/outages.rs`). Names and policies still include them, and their connections
//! stay until another backend can take over (`lb/src/destinations.rs`). A host remembers up to
//! 65,536 ended connections per peer. When the peer returns, the host resets their servers
//! (`host/src/reconcile/flows/notifier.rs`).
//!
//! * A restart of the daemon begins the minute again, and forgets the ended connections. The server
//!   then gets a reset only if its client is a container that still runs.
//! * A host that hears no other host counts only its own backends as ready.
//! * If the hosts of all backends fail together, weft may notice one failure first, and then resets
//!   that host's connections.
//! * A host that returns is `silent` until it has confirmed that it has routes for the replies. In
//!   large clusters it gets new connections at once.

pub(super) mod departures;
mod half_open;
mod local_ends;
mod notifier;
mod probes;
mod returns;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use tracing::{debug, warn};
use weft_kernel::{Host, KernelError, WeftNetns};
use weft_lb::{CurrentRules, Destinations};
use weft_model::EndpointId;
use weft_model::objects::{Labels, POD_LABEL_PREFIX, PolicyMode, Rule};
use weft_model::outside::Outside;
use weft_model::refusals::Refusals;
use weft_model::view::View;

use super::balance::Balance;
use super::external_rules::ExternalRules;
use super::namespaces::SharedNamespaces;
use crate::core_thread::Core;
use departures::Departures;
use notifier::Notifier;

/// The parts of a view that decide which connections are allowed.
#[derive(Default, PartialEq)]
struct PolicyState {
    rules: Vec<Rule>,
    /// For each network, whether it is internal, and its mode.
    networks: Vec<(bool, PolicyMode)>,
    /// Labels of external endpoints, which users can change, without reports.
    labels: Vec<Labels>,
}

impl PolicyState {
    fn of(view: &View) -> Self {
        let mut labels = Vec::new();
        if view.has_policy() {
            for endpoint in view.endpoints.iter().filter(|e| e.is_external()) {
                let mut endpoint = endpoint.clone();
                endpoint.set_external(None);
                endpoint.keep_reports(None);
                labels.push(endpoint.labels.to_map());
            }
        }

        Self {
            rules: view.rules.clone(),
            networks: view
                .networks
                .iter()
                .map(|n| (n.internal, n.policy))
                .collect(),
            labels,
        }
    }
}

/// The labels that pods have in Kubernetes, as far as rules can see them.
#[derive(Default)]
struct PodLabels(BTreeMap<EndpointId, Labels>);

impl PodLabels {
    fn of(view: &View) -> Self {
        let mut all = BTreeMap::new();
        if view.has_policy() {
            for pod in view.endpoints.iter().filter(|e| e.is_pod()) {
                let mut labels = pod.labels.to_map();
                labels.retain(|key, _| key.starts_with(POD_LABEL_PREFIX));
                all.insert(pod.id, labels);
            }
        }
        Self(all)
    }

    /// Pods that have started or ended don't count.
    fn differ_from(&self, before: &Self) -> bool {
        let mut pods = self.0.iter();
        pods.any(|(id, labels)| before.0.get(id).is_some_and(|old| old != labels))
    }
}

/// State of the last pass.
pub(super) struct Flows {
    weft_netns: Arc<WeftNetns>,
    host: Arc<Host>,
    notifier: Notifier,
    destinations: Destinations,
    /// This host's containers, without stopped ones.
    local_ips: BTreeSet<Ipv4Addr>,
    /// A container has left since the host's connections were checked. They may be forwarded to
    /// the container directly.
    has_container_left: bool,
    /// This host has published ports. Their connections outlive them.
    has_published: bool,
    /// Nothing has changed since the last pass. False at first, because an earlier daemon may have
    /// missed something.
    is_settled: bool,
    /// The policy with which connections were last compared.
    policy: PolicyState,
    pod_labels: PodLabels,
    /// Whether the last pass found balanced connections of the host itself.
    concerned_host: Option<bool>,
    external: ExternalRules,
}

impl Flows {
    /// `stored`: the view with which the daemon has started.
    pub(super) fn new(
        weft_netns: Arc<WeftNetns>,
        host: Arc<Host>,
        core: &Core,
        stored: Arc<View>,
    ) -> std::io::Result<Self> {
        Ok(Self {
            notifier: Notifier::start(weft_netns.clone(), host.clone(), core, stored)?,
            weft_netns,
            host,
            destinations: Destinations::default(),
            local_ips: BTreeSet::new(),
            has_container_left: false,
            has_published: false,
            is_settled: false,
            policy: PolicyState::default(),
            pod_labels: PodLabels::default(),
            concerned_host: None,
            external: ExternalRules::default(),
        })
    }

    /// Passes on this host's containers, and those that have ended with open connections.
    pub(super) fn on_containers(&self, containers: SharedNamespaces, departures: Departures) {
        self.notifier.on_containers(containers, departures);
    }

    /// Must be called when the rules are in force. Entries that are removed earlier would be
    /// created again by the old rules.
    pub(super) fn update(&mut self, view: &Arc<View>, outside: &Outside, balance: &mut Balance) {
        self.notifier.update(view, Vec::new());
        if let Err(error) = self.forget_external(view) {
            warn!(%error, "can't remove outdated connections of external endpoints; trying again");
        }

        let destinations = Destinations::of(view);
        let may_end_flows = destinations.may_end_flows(&self.destinations);
        self.destinations = destinations;
        let running = view.own_endpoints().filter(|e| !e.is_blank());
        let local_ips = running.map(|e| e.ip).collect();
        self.has_published |= !balance.plan.published.is_empty();
        self.has_container_left |= !self.local_ips.is_subset(&local_ips);
        self.local_ips = local_ips;

        let policy = PolicyState::of(view);
        let pod_labels = PodLabels::of(view);
        let has_changed = self.policy != policy || pod_labels.differ_from(&self.pod_labels);
        let policed = has_changed.then(|| view.with_awaited());
        let refusals = policed.as_ref().map(|view| Refusals::new(view, outside));
        let backends_moved = balance.take_moves();
        if backends_moved || may_end_flows || refusals.is_some() {
            self.is_settled = false;
        }
        if self.is_settled {
            self.pod_labels = pod_labels;
            return;
        }

        match self.forget(view, balance, refusals.as_ref()) {
            Ok(count) => {
                self.is_settled = true;
                self.policy = policy;
                self.pod_labels = pod_labels;
                debug!(count, "removed outdated connection tracking entries");
            }
            Err(error) => warn!(
                %error,
                "can't remove outdated connection tracking entries; some clients may hang"
            ),
        }
    }

    fn forget_external(&mut self, view: &Arc<View>) -> Result<(), KernelError> {
        let now = ExternalRules::of(view);
        if now != self.external {
            let ended = self
                .weft_netns
                .forget_flows(|flow| now.is_stale(&self.external, flow))?;
            probes::probe_local_ends(&self.weft_netns, view, &ended);
            self.notifier.update(view, ended);

            let outside = self
                .host
                .forget_flows(|flow| now.is_stale_on_host(&self.external, flow))?;
            probes::probe_outside_ends(&self.host, view, &outside);
            self.external = now;
        }
        Ok(())
    }

    fn forget(
        &mut self,
        view: &Arc<View>,
        balance: &Balance,
        refusals: Option<&Refusals<'_>>,
    ) -> Result<usize, KernelError> {
        let rules = CurrentRules::new(&balance.plan, &self.destinations);
        let inside = self.weft_netns.forget_flows(|flow| {
            rules.is_stale(flow) || refusals.is_some_and(|refusals| refusals.contains(flow))
        })?;
        probes::probe_local_ends(&self.weft_netns, view, &inside);
        self.notifier.update(view, inside.clone());

        let concerns_host = rules.concern_host();
        let must_check_host = concerns_host
            || self.concerned_host != Some(false)
            || (self.has_published && (self.has_container_left || rules.demote_local_backend()));
        let outside = if must_check_host {
            self.host
                .forget_flows(|flow| rules.is_stale_on_host(flow))?
        } else {
            Vec::new()
        };
        probes::probe_outside_ends(&self.host, view, &outside);

        self.concerned_host = Some(concerns_host);
        self.has_container_left = false;
        Ok(inside.len() + outside.len())
    }
}
