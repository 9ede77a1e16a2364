//! Applies the cluster's policies and labels to the pods of this host.

mod admission;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::block_in_place;
use weft_host::attach::Attacher;
use weft_host::system::spool::Spool;
use weft_host::warning::stack::StackWarning;
use weft_model::PodId;
use weft_model::isolation::{Direction, Isolation, Port};
use weft_model::objects::{Endpoint, Labels, POD_LABEL_PREFIX};
use weft_model::view::View;

use crate::client::ApiClient;
use crate::cluster::{Cluster, Pod};
use crate::compile::compile;
use crate::explain::{Decision, explain};
use crate::saved;
use crate::watch::Watcher;

/// Pause between two passes, so that a burst of changes causes only one more.
const PASS_INTERVAL: Duration = Duration::from_millis(50);
/// Most policies that the status warns about.
const MAX_WARNINGS: usize = 10;

pub struct Controller {
    watcher: Watcher,
    attacher: Attacher,
    saved: Spool<Arc<Isolation>>,
}

impl Controller {
    /// `account` is the directory with the credentials.
    pub fn new(account: &Path, state_dir: &Path, attacher: Attacher) -> io::Result<Self> {
        Ok(Self {
            watcher: Watcher::new(ApiClient::new(account)),
            attacher,
            saved: saved::writer(state_dir)?,
        })
    }

    pub fn api(&self) -> &ApiClient {
        &self.watcher.api
    }

    /// Runs for as long as the daemon lives.
    pub async fn run(self: Arc<Self>) {
        tokio::select! {
            () = self.watcher.run() => {}
            () = self.reconcile_on_changes() => {}
        }
    }

    async fn reconcile_on_changes(&self) {
        let mut passes = self
            .attacher
            .core
            .passes()
            .also_on(self.watcher.changes())
            .also_on(self.attacher.containers.changes())
            .with_pause(PASS_INTERVAL);
        while passes.next().await.is_some() {
            self.reconcile(None).await;
        }
    }

    /// Hands the current rules to the kernel's thread, also for a pod that is about to be attached.
    /// A pod keeps its rules until it is deleted, so that it can restart without the API server.
    async fn reconcile(&self, new_pod: Option<PodId>) {
        // The lock also keeps passes in order.
        let state = self.watcher.state().await;
        let (Some(cluster), Some(view)) = (state.cluster(), self.attacher.core.view()) else {
            return;
        };

        let kernel = &self.attacher.kernel;
        let before = kernel.isolation();
        let known = before.iter().flat_map(|before| before.pods.keys().copied());
        let pods: BTreeSet<PodId> = known.chain(new_pod).collect();
        let isolation = Arc::new(block_in_place(|| compile(cluster, &view, &pods)));

        if before.as_ref() != Some(&isolation) {
            kernel.change(|inputs| inputs.isolation = Some(isolation.clone()));
            kernel.trigger();
            self.saved.push(isolation.clone());
        }
        self.reconcile_labels(cluster, &view, &isolation);
    }

    fn reconcile_labels(&self, cluster: &Cluster, view: &View, isolation: &Isolation) {
        for endpoint in view.own_endpoints() {
            let id = isolation.pod_of(endpoint);
            if let Some(pod) = id.and_then(|id| cluster.pods.get(&id)) {
                let labels = prefixed_labels(pod);
                self.attacher
                    .replace_labels(endpoint.id, POD_LABEL_PREFIX, labels);
            }
        }
    }

    /// Decides about a connection of a pod on any host. Returns `None` while the policies are
    /// unknown.
    pub async fn explain(
        &self,
        view: &View,
        pod: &Endpoint,
        direction: Direction,
        peer: IpAddr,
        port: Option<Port>,
    ) -> Option<Decision> {
        let state = self.watcher.state().await;
        let decision = explain(state.cluster()?, view, pod, direction, peer, port);
        let may_be_new = decision == Decision::UnknownPod && self.watcher.staleness().is_some();
        (!may_be_new).then_some(decision)
    }

    pub async fn warnings(&self) -> Vec<StackWarning> {
        let mut warnings = Vec::new();
        if let Some(why) = self.watcher.staleness() {
            let effect = match self.attacher.kernel.isolation() {
                None => "no NetworkPolicy is enforced yet",
                Some(isolation) if isolation.pods.is_empty() => "no pod here has connections",
                Some(_) => "the last known policies stay in force",
            };
            warnings.push(StackWarning::KubernetesUnreachable { why, effect });
        }

        let state = self.watcher.state().await;
        let policies = state.cluster().into_iter();
        let ignored = policies.flat_map(|cluster| &cluster.policies).filter_map(
            |((namespace, name), policy)| {
                Some(StackWarning::NetworkPolicyIgnored {
                    why: policy.problem.as_ref()?.to_string(),
                    policy: format!("{namespace}/{name}"),
                })
            },
        );
        warnings.extend(ignored.take(MAX_WARNINGS));
        warnings
    }
}

/// Returns a pod's labels as weft's rules and services see them.
fn prefixed_labels(pod: &Pod) -> Labels {
    let labels = pod.labels.iter();
    labels
        .map(|(key, value)| (format!("{POD_LABEL_PREFIX}{key}"), value.clone()))
        .collect()
}
