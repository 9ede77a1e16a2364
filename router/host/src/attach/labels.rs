//! Stores all labels of this host's containers, and keeps those in their records that the cluster
//! uses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tracing::{debug, warn};
use weft_core::node::{Command, Reply};
use weft_life::{Attachment, Namespace};
use weft_model::control::PODMAN_ID_PREFIX;
use weft_model::labels::{Labelled, Selected};
use weft_model::objects::{
    AttachRequest, Details, Endpoint, EndpointLabels, Engine, FULL_NAMES_LABEL, Labels,
    MAX_LABEL_BYTES, Target, default_network, label_bytes,
};
use weft_model::text::plain;
use weft_model::view::View;
use weft_model::{EndpointId, ErrorKind};

use super::{Attacher, engines, pods};
use crate::core_thread::{Clock, Passes};
use crate::engine;
use crate::error::ApiError;
use crate::warning::stack::StackWarning;
use crate::warning::{DaemonWarning, Reported};

/// Pause between two passes, so that a burst of changes causes only one more.
const PASS_INTERVAL: Duration = Duration::from_millis(50);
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
    details.apply_to(&mut endpoint, &Selected::of(view).keys(&details.labels));
    request.labels = endpoint.labels.to_map();
    Ok(details)
}

/// Returns the engine that has more labels than the request had. podman passes none to its plugins.
fn engine_with_labels(attachment: &Attachment) -> Option<Engine> {
    let is_podman = attachment.origin.key()?.starts_with(PODMAN_ID_PREFIX)
        || matches!(&attachment.target, Target::Netns(path) if path.starts_with(PODMAN_NETNS));
    attachment.engine().or(is_podman.then_some(Engine::Podman))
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
    /// started.
    pub async fn add_engine_details(self, id: EndpointId) {
        let find = |a: &Attachment| engine_with_labels(a).zip(a.engine_id());
        let Some((engine, container)) = self.containers.attachments().get(&id).and_then(find)
        else {
            return;
        };

        let output = engines::output(engine::inspect(engine, &container)).await;
        let requested = self.containers.attachments().details(&id);
        match (
            output.and_then(|output| engine::inspected(&output)),
            requested,
        ) {
            (Ok(inspected), Some(requested)) => {
                let mut details = inspected.details;
                details.labels.extend(requested.labels.clone());
                details.created = requested.created;
                let has_data =
                    tokio::task::spawn_blocking(|| engine::mounts::has_data(inspected.mounts));
                details.has_data = has_data.await.unwrap_or(true);
                self.update_details(id, details);
            }
            (Err(error), Some(_)) => {
                warn!(
                    endpoint = %id,
                    %error,
                    "can't read the container's labels from {}",
                    engine.program()
                )
            }
            (_, None) => {}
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

    while let Some(view) = passes.next().await {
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
