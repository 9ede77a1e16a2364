//! Stores all labels of this host's containers, and keeps those in their records that the cluster
//! uses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::task::JoinHandle;
use tracing::{debug, warn};
use weft_core::node::{Command, Reply};
use weft_life::{Attachment, Namespace};
use weft_model::control::PODMAN_ID_PREFIX;
use weft_model::labels::{Labelled, Selected};
use weft_model::objects::{
    AttachRequest, Details, Endpoint, EndpointLabels, Engine, FULL_NAMES_LABEL, Labels,
    MAX_LABEL_BYTES, POD_LABEL, POD_NAMESPACE_LABEL, Target, default_network, label_bytes,
};
use weft_model::text::plain;
use weft_model::view::View;
use weft_model::{Backoff, EndpointId, ErrorKind, NetworkName};

use super::{Attacher, engines, pods};
use crate::core_thread::{Clock, Passes};
use crate::engine;
use crate::error::ApiError;
use crate::warning::stack::StackWarning;
use crate::warning::{DaemonWarning, Reported};

/// Pause between two passes, so that a burst of changes causes only one more.
const PASS_INTERVAL: Duration = Duration::from_millis(50);
const INSPECTION_RETRY: Backoff =
    Backoff::new(Duration::from_millis(500), Duration::from_secs(300));
/// After this many retries, a container belongs to the application of its network. Otherwise an
/// engine that never answers would leave its services without backends.
const MAX_AWAITED_RETRIES: u32 = 4;
const NOMAD_JOB_LABEL: &str = "nomad.job";
/// Prefix of the paths of podman's network namespaces.
const PODMAN_NETNS: &str = "/run/netns/netns-";

/// Returns the details of a container that no engine has described.
fn basic_details(endpoint: &Endpoint, namespace: Option<&Namespace>) -> Details {
    let now = Clock::wall().0;
    let identity = namespace.map_or_else(|| now.to_string(), |namespace| format!("{namespace:?}"));
    let mut own = endpoint.clone();
    own.keep_reports(None);

    Details {
        revision: now,
        id: engine::derived_id(&endpoint.node, &identity),
        name: own
            .names
            .first()
            .map(ToString::to_string)
            .unwrap_or_default(),
        created: now / 1_000_000,
        labels: own.labels.to_map(),
        ..Details::default()
    }
}

/// Moves the labels of a request to the container's details, and leaves those for its record.
pub(super) fn take_details(
    view: &View,
    request: &mut AttachRequest,
    namespace: Option<&Namespace>,
) -> Result<Details, ApiError> {
    let bytes = label_bytes(&request.labels);
    if bytes > MAX_LABEL_BYTES {
        let text = format!(
            "the labels have {bytes} bytes, but a container can have at most {MAX_LABEL_BYTES}"
        );
        return Err(ApiError::new(ErrorKind::Invalid, text));
    }

    let mut endpoint = Endpoint {
        names: request.names.clone(),
        network: request.network.clone().unwrap_or_else(default_network),
        labels: std::mem::take(&mut request.labels).into(),
        // Neither id nor address affects the record's size.
        ..Endpoint::new(EndpointId([0; 8]), view.me, view.plan.dns4())
    };
    if endpoint.is_pod() {
        pods::complete_record(&mut endpoint);
    }

    let mut details = basic_details(&endpoint, namespace);
    if endpoint.is_pod() {
        // The record keeps it. In the details, 0.4.0 would report it as unknown.
        details.labels.remove(FULL_NAMES_LABEL);
    }
    note_unknown(request, &mut details);
    details.apply_to(&mut endpoint, &Selected::of(view).keys(&details.labels));
    request.labels = endpoint.labels.to_map();
    Ok(details)
}

/// Returns the engine that has more labels than a runtime's request. podman passes none to its
/// plugins.
fn engine_with_labels(engine: Option<Engine>, key: &str, target: &Target) -> Option<Engine> {
    let is_podman = key.starts_with(PODMAN_ID_PREFIX)
        || matches!(target, Target::Netns(path) if path.starts_with(PODMAN_NETNS));
    engine.or(is_podman.then_some(Engine::Podman))
}

/// Notes what a runtime's request does not say about its container.
fn note_unknown(request: &AttachRequest, details: &mut Details) {
    let Some(key) = &request.container_id else {
        return;
    };

    details.is_incomplete = engine_with_labels(request.engine, key, &request.target).is_some();
    // Nobody can be asked for the mounts. Only an orchestrator's namesakes are known as replicas.
    let is_orchestrated = [POD_LABEL, POD_NAMESPACE_LABEL, NOMAD_JOB_LABEL]
        .iter()
        .any(|key| details.labels.contains_key(*key));
    details.has_data = !details.is_incomplete && !is_orchestrated;
}

/// Returns the networks of this host's containers that have several, by the containers' ids.
fn shared_networks<'a>(
    view: &View,
    containers: impl Iterator<Item = (&'a Endpoint, &'a Details)>,
) -> BTreeMap<&'a str, Vec<NetworkName>> {
    let mut all: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
    for (endpoint, details) in containers {
        if endpoint.project().is_none() && !details.id.is_empty() {
            let is_internal = view.internal_network(endpoint.ip).is_some();
            let networks = all.entry(&details.id).or_default();
            networks.insert((is_internal, &endpoint.network));
        }
    }

    all.retain(|_, networks| networks.len() > 1);
    let names = |networks: BTreeSet<(bool, &NetworkName)>| {
        networks.into_iter().map(|(_, name)| name.clone()).collect()
    };
    all.into_iter()
        .map(|(id, networks)| (id, names(networks)))
        .collect()
}

impl Attacher {
    /// Stores an attached container's details, with a new revision if they have changed.
    pub fn update_details(&self, id: EndpointId, details: Details) -> Arc<Details> {
        self.change(|life| life.update_details(id, details, Clock::wall()))
    }

    /// Replaces those labels of an attached container whose keys have this prefix.
    pub fn replace_labels(&self, id: EndpointId, prefix: &str, labels: Labels) {
        let Some(stored) = self.containers.attachments().details(&id) else {
            return;
        };

        let mut details = Details::clone(&stored);
        details.labels.retain(|key, _| !key.starts_with(prefix));
        details.labels.extend(labels);
        self.update_details(id, details);
    }

    /// Adds what a new container's engine knows of it. The engine answers once the container has
    /// started. After a failure, the container counts as one with data until the engine answers.
    async fn complete_details(self, id: EndpointId) {
        for failures in 0.. {
            let result = self.inspect(id).await;
            let Some(stored) = self.containers.attachments().details(&id) else {
                return;
            };

            let mut details = Details::clone(&stored);
            match result {
                Ok(Some(mut found)) => {
                    found.labels.extend(details.labels);
                    found.created = details.created;
                    self.update_details(id, found);
                    return;
                }
                Ok(None) => {
                    details.is_incomplete = false;
                    self.update_details(id, details);
                    return;
                }
                Err(error) => {
                    debug!(endpoint = %id, error = %format!("{error:#}"), "can't inspect");
                    details.has_data = true;
                    if failures == MAX_AWAITED_RETRIES {
                        details.is_incomplete = false;
                        let why = format!("{error:#}");
                        details.ignored.insert("every label".to_owned(), why);
                    }
                    self.update_details(id, details);
                }
            }
            tokio::time::sleep(INSPECTION_RETRY.delay(failures)).await;
        }
    }

    /// Returns `None` if no engine knows the container.
    async fn inspect(&self, id: EndpointId) -> anyhow::Result<Option<Details>> {
        let find = |a: &Attachment| {
            engine_with_labels(a.engine(), &a.origin.key()?, &a.target).zip(a.engine_id())
        };
        let Some((engine, container)) = self.containers.attachments().get(&id).and_then(find)
        else {
            return Ok(None);
        };

        let output = engines::output(engine::inspect(engine, &container)).await;
        let inspected = output
            .and_then(|output| engine::inspected(&output))
            .with_context(|| format!("can't inspect the container with {}", engine.program()))?;
        let has_data = tokio::task::spawn_blocking(|| engine::mounts::has_data(inspected.mounts));
        Ok(Some(Details {
            has_data: has_data.await?,
            ..inspected.details
        }))
    }

    /// Starts to complete the details that lack their engine's answer, also after a restart.
    fn start_inspections(&self, view: &View, running: &mut BTreeMap<EndpointId, JoinHandle<()>>) {
        running.retain(|_, task| !task.is_finished());
        for id in view.own_endpoints().map(|endpoint| endpoint.id) {
            let details = self.containers.attachments().details(&id);
            if details.is_some_and(|details| details.is_incomplete) {
                let start = || tokio::spawn(self.clone().complete_details(id));
                running.entry(id).or_insert_with(start);
            }
        }
    }

    /// Stores the networks of each container that has several.
    fn note_networks(&self, view: &View) {
        let own = view.own_endpoints().filter(|e| !e.is_blank());
        let own = own.filter_map(|e| Some((e, self.containers.attachments().details(&e.id)?)));
        let own: Vec<_> = own.collect();
        let shared = shared_networks(view, own.iter().map(|(e, details)| (*e, &**details)));

        for (endpoint, details) in &own {
            let networks = shared.get(details.id.as_str()).cloned().unwrap_or_default();
            if networks != details.networks {
                self.change(|life| life.set_networks(endpoint.id, networks, Clock::wall()));
            }
        }
    }

    /// Returns a running container's details, and whether Docker's driver attached it. One that an
    /// older weft has attached gets them from its record.
    fn details_of(&self, endpoint: &Endpoint) -> Option<(Arc<Details>, bool)> {
        if endpoint.is_blank() {
            return None;
        }

        let attachments = self.containers.attachments();
        let attachment = attachments.get(&endpoint.id)?;
        let stored = attachments.details(&endpoint.id);
        let is_of_docker = attachment.is_of_docker();

        match (endpoint.details_revision(), stored) {
            (None, _) if is_of_docker => None,
            (None, None) => {
                let details = basic_details(endpoint, attachment.namespace());
                Some((self.update_details(endpoint.id, details), false))
            }
            (_, stored) => Some((stored?, is_of_docker)),
        }
    }

    /// Updates the records of all containers, and returns warnings for labels without effect.
    async fn reconcile_labels(
        &self,
        view: &View,
        applied: &mut BTreeMap<EndpointId, Applied>,
        passes: &mut Passes,
    ) -> Vec<DaemonWarning> {
        let mut before = std::mem::take(applied);
        let mut warnings = BTreeSet::new();
        let requested = &self.containers.requested_labels;
        if let Some(end) = requested.deadline() {
            passes.repeat_at(end);
        }
        let selected = requested.selected(view);

        for endpoint in view.own_endpoints().filter(|e| e.is_workload()) {
            let Some((details, is_of_docker)) = self.details_of(endpoint) else {
                continue;
            };
            let id = endpoint.id;
            let keys = selected.keys(&details.labels);

            let mut relabelled = None;
            let previous = before.remove(&id);
            if let Some(previous) = previous
                && previous.revision == details.revision
                && previous.keys == keys
                && previous.labels == endpoint.labels
            {
                applied.insert(id, previous);
            } else {
                let command = Command::Relabel {
                    id,
                    details: details.clone(),
                    selected: keys.clone(),
                };
                match self.core.command(command).await {
                    Ok(Reply::Attached(now)) if !now.is_blank() => relabelled = Some(now),
                    other => {
                        if other.is_err() {
                            passes.retry();
                        }
                        debug!(
                            endpoint = %id,
                            error = ?other.err(),
                            "can't update the container's labels"
                        );
                        continue;
                    }
                }
                applied.insert(
                    id,
                    Applied {
                        revision: details.revision,
                        keys,
                        labels: relabelled.as_ref().unwrap_or(endpoint).labels.clone(),
                    },
                );
            }

            let endpoint = relabelled.as_ref().unwrap_or(endpoint);
            let ignored = Labelled {
                view,
                endpoint,
                details: &details,
                is_of_docker,
            }
            .ignored(&selected);
            warnings.extend(
                ignored
                    .into_iter()
                    .map(|(label, why)| (endpoint.called(), plain(label), plain(why))),
            );
        }

        warnings
            .into_iter()
            .map(|(container, label, why)| StackWarning::LabelIgnored {
                container,
                label,
                why,
            })
            .map(DaemonWarning::Stack)
            .collect()
    }
}

/// The labels that a record got last, and the inputs from which they were computed.
struct Applied {
    revision: u64,
    keys: BTreeSet<String>,
    labels: EndpointLabels,
}

/// Runs for as long as the daemon lives.
pub async fn watch(attacher: Attacher, reported: Reported) {
    let changes = attacher.containers.changes();
    let mut passes = attacher
        .core
        .passes()
        .also_on(changes)
        .also_on(attacher.containers.requested_labels.changes())
        .with_pause(PASS_INTERVAL);
    let mut applied = BTreeMap::new();
    let mut inspections = BTreeMap::new();

    while let Some(view) = passes.next().await {
        attacher.start_inspections(&view, &mut inspections);
        attacher.note_networks(&view);
        let warnings = attacher
            .reconcile_labels(&view, &mut applied, &mut passes)
            .await;
        let known = reported.present();
        for warning in warnings.iter().filter(|warning| !known.contains(warning)) {
            warn!("{warning}");
        }
        reported.set(warnings);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn container_with_unknown_mounts_has_data_unless_an_orchestrator_runs_it() {
        for (netns, id, label, has_data, is_incomplete) in [
            ("/proc/7/ns/net", Some("weft/1"), "a", true, false),
            (
                "/proc/7/ns/net",
                Some("weft/1"),
                NOMAD_JOB_LABEL,
                false,
                false,
            ),
            (
                "/proc/7/ns/net",
                Some("weft/1"),
                POD_NAMESPACE_LABEL,
                false,
                false,
            ),
            ("/proc/7/ns/net", None, "a", false, false),
            ("/run/netns/netns-1", Some("weft/1"), "a", false, true),
        ] {
            let request = json!({"target": {"netns": netns}, "container_id": id});
            let mut details = Details {
                labels: [(label.to_owned(), "x".to_owned())].into(),
                ..Details::default()
            };
            note_unknown(&serde_json::from_value(request).unwrap(), &mut details);
            let found = (details.has_data, details.is_incomplete);
            assert_eq!(found, (has_data, is_incomplete), "{netns} {id:?} {label}");
        }
    }
}
