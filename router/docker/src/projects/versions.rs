//! Stores the versions that a command has started, and compares them with those of other hosts.
//! [`weft_compose::versions`] makes the decisions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::JoinSet;
use weft_compose::versions::{Comparison, has_old_image, has_other_name, versions};
use weft_core::store::Batch;
use weft_host::engine::summary::{CONFIG_HASH_LABEL, Summary};
use weft_host::error::ApiError;
use weft_model::compose::{HeldProject, HeldVersion, JobQuery, VersionsRequest, Wanted};
use weft_model::diagnostics::{Question, SettingsQuestion};
use weft_model::digest::sha256;
use weft_model::objects::{
    COMPOSE_SERVICE_LABEL, Image, ONE_OFF_LABEL, PROJECT_LABEL, Placement, Settings, Version,
};
use weft_model::placement::{Layout, Site};
use weft_model::view::View;
use weft_model::{Label, NodeId};

use super::matching::{self, Products, Secret};
use crate::Driver;
use crate::engine::{Engine, encoded, escaped};

/// Label with the image that Compose has created a container from.
const IMAGE_LABEL: &str = "com.docker.compose.image";

type Answer = Option<(Settings, Products)>;

/// The image of a service's container, as the answer to [`Question::Image`].
#[derive(Deserialize, Serialize)]
struct UsedImage {
    name: String,
    /// `None` if the engine lacks it.
    content: Option<Image>,
}

#[derive(Deserialize)]
struct Container {
    #[serde(rename = "ImageID")]
    image: String,
    #[serde(rename = "Labels")]
    labels: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct InspectedImage {
    repo_digests: Option<Vec<String>>,
    #[serde(rename = "RootFS")]
    layers: serde_json::Value,
}

/// An entry of an image's history, which begins with the latest one.
#[derive(Deserialize)]
struct BuildStep {
    #[serde(rename = "Created")]
    created: i64,
}

/// Returns the labels that change when Compose creates a container of another version.
fn version_labels(labels: &BTreeMap<String, String>) -> String {
    json!([CONFIG_HASH_LABEL, IMAGE_LABEL].map(|key| labels.get(key))).to_string()
}

fn is_of(container: &Summary, project: &str, service: &str) -> bool {
    (container.project(), container.service()) == (Some(project), Some(service))
        && !container.is_one_off()
}

/// Returns the member at a site, if it can answer questions about versions. A silent one may
/// only be busy.
fn able_member(view: &View, site: &Site) -> Option<NodeId> {
    let mut ids = view.members.iter().map(|member| member.id);
    ids.find(|id| site.host == id.into() && view.is_up(id) && !view.behind.contains_key(id))
}

/// Returns the stored version of a service, while one of these containers has it.
pub(super) fn present_version(
    placement: &Placement,
    held: &BTreeMap<String, HeldProject>,
    containers: &[Arc<Summary>],
) -> Option<Version> {
    let stored = held
        .get(&placement.project)?
        .versions
        .get(&placement.service)?;
    let has_it = containers.iter().any(|one| {
        is_of(one, &placement.project, &placement.service)
            && stored.labels == Some(version_labels(&one.details.labels))
    });
    has_it.then(|| stored.version.clone())
}

/// Returns `None` if the engine lacks the image. Its id differs between Docker's two image stores.
async fn inspect_image(engine: &Engine, name: &str) -> Option<Image> {
    let path = format!("/images/{}", escaped(name));
    let found: InspectedImage = engine.get(&format!("{path}/json")).await.ok()?;
    let history: Vec<BuildStep> = engine.get(&format!("{path}/history")).await.ok()?;
    let created = history.first().map_or(0, |step| step.created);

    let content = json!([found.layers["Layers"], created]).to_string();
    let digests = found.repo_digests.iter().flatten();
    let digests = digests.filter_map(|text| Some(text.split_once('@')?.1));
    let hashes = [content.as_str()].into_iter().chain(digests).map(|text| {
        let hash = sha256(text.as_bytes());
        std::array::from_fn(|at| hash[at])
    });
    Some(Image {
        hashes: hashes.take(Image::MAX_HASHES).collect(),
        created: created.try_into().unwrap_or(0),
        since: SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_secs(),
        is_shared: found.repo_digests.iter().flatten().next().is_some(),
    })
}

/// A service in the file of a command.
struct Subject<'a> {
    project: &'a str,
    service: &'a str,
    wanted: &'a Wanted,
    has_own_file: bool,
}

impl Subject<'_> {
    async fn inspect_image(&self, engine: &Engine, name: &str) -> Option<Image> {
        let mut image = inspect_image(engine, name).await?;
        image.is_shared &= !self.wanted.is_built;
        Some(image)
    }
}

impl Driver {
    pub async fn state_versions(&self, request: VersionsRequest) -> Result<(), ApiError> {
        let project = &request.project;
        let engine = self.listed_engine().await?;
        let labels = [
            format!("{PROJECT_LABEL}={project}"),
            format!("{ONE_OFF_LABEL}=False"),
        ];
        let filters = encoded(&json!({"label": labels}));
        let path = format!("/containers/json?all=true&filters={filters}");
        let containers: Vec<Container> = engine.get(&path).await?;

        let changes = async |limit: usize| -> Result<_, ApiError> {
            let mut changes = BTreeMap::new();
            for (service, wanted) in &request.services {
                let subject = Subject {
                    project,
                    service,
                    wanted,
                    has_own_file: request.has_own_file,
                };
                let mut all = containers.iter();
                let own = all.find(|one| one.labels.get(COMPOSE_SERVICE_LABEL) == Some(service));
                let next = self.next_version(&engine, &subject, own).await?;
                changes.extend(next.map(|next| (service.clone(), next)));
                if changes.len() == limit {
                    break;
                }
            }
            Ok(changes)
        };
        if changes(1).await?.is_empty() {
            return Ok(());
        }

        // Two hosts with the same new settings must not give them different ids.
        self.in_turn(project, async {
            let changes = changes(usize::MAX).await?;
            self.store(|state| match state.projects.held().get(project).cloned() {
                Some(mut held) => {
                    held.versions.extend(changes);
                    state.projects.set_held(project, Some(held))
                }
                None => Batch::new(),
            });
            Ok(())
        })
        .await
    }

    /// Returns `None` if nothing is to be stored. A job of another host has no container.
    async fn next_version(
        &self,
        engine: &Engine,
        subject: &Subject<'_>,
        container: Option<&Container>,
    ) -> Result<Option<HeldVersion>, ApiError> {
        let layout = self.layout_of(subject)?;
        let stored = self.stored_version(subject.project, subject.service);
        let comparison = self.compare(subject, &layout, stored.as_ref()).await?;
        if container.is_none() && comparison.others.is_empty() {
            return Ok(None);
        }

        let image = match container {
            Some(container) => subject.inspect_image(engine, &container.image).await,
            None => None,
        };
        let previous = stored.as_ref().and_then(|one| one.version.image.as_ref());
        let image = image.map(|image| Image {
            since: previous
                .filter(|old| old.is(&image))
                .unwrap_or(&image)
                .since,
            is_shared: image.is_shared || comparison.is_shared(&image),
            ..image
        });

        let next = HeldVersion {
            digest: subject.wanted.digest,
            labels: container.map(|one| version_labels(&one.labels)),
            version: Version {
                settings: comparison.settings(rand::random()),
                image,
            },
        };
        Ok(Some(next).filter(|next| Some(next) != stored.as_ref()))
    }

    /// Answers a [`JobQuery`]. Of a run without a stated version, only the image is known.
    pub async fn host_of_old_run(&self, query: JobQuery) -> Result<Option<Label>, ApiError> {
        let subject = Subject {
            project: &query.project,
            service: &query.job,
            wanted: &query.wanted,
            has_own_file: false,
        };
        let layout = self.layout_of(&subject)?;
        let stored = self.stored_version(&query.project, &query.job);
        let comparison = self.compare(&subject, &layout, stored.as_ref()).await?;

        let (mut twin, mut new) = (None, None);
        if let Some((service, image)) = &query.twin {
            twin = self.stored_version(&query.project, service);
            new = subject
                .inspect_image(&self.listed_engine().await?, image)
                .await;
        }
        let is_old_image = |job: Option<&Image>| {
            let images = job.zip(new.as_ref());
            images.is_some_and(|(job, new)| has_old_image(job, new, twin.as_ref()))
        };

        let changes_dependent = query.dependents.iter().any(|(service, wanted)| {
            let stored = self.stored_version(&query.project, service);
            stored.is_none_or(|stored| stored.digest != wanted.digest)
        });

        for site in layout.listed().into_iter().filter(|site| !site.local) {
            let is_old = match site.placement.as_ref().and_then(|one| one.version.as_ref()) {
                Some(run) => {
                    comparison.replaces(&run.settings, rand::random())
                        || is_old_image(run.image.as_ref())
                }
                None => self.used_image(&subject, site).await?.is_some_and(|used| {
                    is_old_image(used.content.as_ref())
                        || (changes_dependent && has_other_name(&query, &used.name))
                }),
            };
            if is_old {
                return Ok(Some(site.node.clone()));
            }
        }
        Ok(None)
    }

    /// Returns `None` if the host has no such container, is down, or runs the previous release.
    async fn used_image(
        &self,
        subject: &Subject<'_>,
        site: &Site,
    ) -> Result<Option<UsedImage>, ApiError> {
        let view = self.core.current_view()?;
        let Some(host) = able_member(&view, site) else {
            return Ok(None);
        };
        let question = Question::Image {
            project: subject.project.to_owned(),
            service: subject.service.to_owned(),
        };
        let answer = self.core.ask_patiently(host, &question).await;
        if answer.is_err() && !self.core.current_view()?.is_up(&host) {
            return Ok(None);
        }
        answer.map_err(|error| {
            let (job, node) = (subject.service, &site.node);
            ApiError::conflict(format!(
                "can't ask {node} with which image {job} has run: {error}; repeat the command"
            ))
        })
    }

    /// Answers [`Question::Image`].
    pub async fn image_for_member(
        &self,
        project: &str,
        service: &str,
    ) -> serde_json::Result<Vec<u8>> {
        let containers = self.private.summaries();
        let engine = self.state.engine();
        let found = containers.iter().find(|one| is_of(one, project, service));

        let mut used = None;
        if let Some((container, engine)) = found.zip(engine) {
            let details = &container.details;
            let content = inspect_image(&engine, &details.image_id).await;
            used = Some(UsedImage {
                name: details.image.clone(),
                content: content.map(|image| Image {
                    since: details.created,
                    ..image
                }),
            });
        }
        serde_json::to_vec(&used)
    }

    fn layout_of(&self, subject: &Subject<'_>) -> Result<Layout, ApiError> {
        let mut layouts = self.core.current_view()?.layouts_of(subject.project);
        Ok(layouts.remove(subject.service).unwrap_or_default())
    }

    fn stored_version(&self, project: &str, service: &str) -> Option<HeldVersion> {
        self.state.read(|state| {
            state
                .projects
                .held()
                .get(project)?
                .versions
                .get(service)
                .cloned()
        })
    }

    /// Asks one host for each of the other settings, unless this host knows them to be its own. A
    /// silent host is the last choice.
    async fn compare<'a>(
        &self,
        subject: &Subject<'_>,
        layout: &'a Layout,
        stored: Option<&'a HeldVersion>,
    ) -> Result<Comparison<'a>, ApiError> {
        let digest = subject.wanted.digest;
        let view = self.core.current_view()?;
        let others = versions(layout).filter(|(site, _)| !site.local);
        let others: Vec<_> = others.collect();
        let own = stored.filter(|one| one.digest == digest);

        let mut equal = Vec::new();
        let mut hosts = BTreeMap::new();
        for (site, version) in &others {
            if own.is_some_and(|own| own.version.settings.id == version.settings.id) {
                equal.push(version.settings);
            } else if let Some(host) = able_member(&view, site)
                && (site.is_alive || !hosts.contains_key(&version.settings))
            {
                hosts.insert(version.settings, host);
            }
        }

        let mut queries = JoinSet::new();
        for host in hosts.into_values() {
            let (core, secret) = (self.core.clone(), Secret::new());
            let question = Question::Settings(SettingsQuestion {
                project: subject.project.to_owned(),
                service: subject.service.to_owned(),
                blinded: secret.blind(&digest),
            });
            queries.spawn(async move {
                let answer = core.ask_patiently::<Answer>(host, &question).await;
                let (settings, products) = answer.ok()??;
                secret.is_same(products).then_some(settings)
            });
        }
        equal.extend(queries.join_all().await.into_iter().flatten());

        Ok(Comparison {
            digest,
            stored,
            others: others.into_iter().map(|(_, version)| version).collect(),
            equal,
            has_own_file: subject.has_own_file,
        })
    }

    /// Answers [`Question::Settings`].
    pub async fn settings_for_member(
        &self,
        question: SettingsQuestion,
    ) -> serde_json::Result<Vec<u8>> {
        let mut answer: Answer = None;
        if let Some(stored) = self.stored_version(&question.project, &question.service) {
            let products = matching::answer(question.blinded, &stored.digest).await;
            answer = products.map(|products| (stored.version.settings, products));
        }
        serde_json::to_vec(&answer)
    }
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{Liveness, Member};
    use weft_model::{AddressPlan, ClusterId};

    use super::*;

    #[test]
    fn a_host_is_asked_until_it_is_down() {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(NodeId([0; 32]), cluster, plan);
        let (id, name) = (NodeId([1; 32]), Label::parse("host").unwrap());

        for (liveness, asked) in [
            (Liveness::Alive, Some(id)),
            (Liveness::Silent, Some(id)),
            (Liveness::Unheard, Some(id)),
            (Liveness::Down, None),
        ] {
            let member = Member::new(id, name.clone());
            view.members = vec![Member { liveness, ..member }];
            let site = Site {
                host: (&id).into(),
                node: name.clone(),
                local: false,
                is_alive: liveness == Liveness::Alive,
                placement: None,
            };
            assert_eq!(able_member(&view, &site), asked, "{liveness:?}");
        }
    }
}
