//! Stops containers while their networks are replaced, and starts them again. They stay the same
//! containers, so they keep their volumes and all other files.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;
use weft_host::engine::summary::Summary;
use weft_host::error::ApiError;
use weft_host::publish::Publisher;
use weft_host::publish::admission::Starter;
use weft_model::Label;
use weft_model::compose::{Dependencies, Moved};
use weft_model::objects::{PUBLISH_LABEL, default_network, write_container_ports};

use super::order::{needs_healthy, stages};
use super::snapshot::Snapshot;
use crate::Driver;
use crate::engine::Engine;
use crate::ports::with_identity;

/// How long the containers of a move wait for the health of their dependencies, in total.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);

/// The step at which a move has failed.
#[derive(Clone, Copy)]
enum Step {
    Stop,
    Replace,
    Start,
}

/// Containers that have to start again, in groups that can start or stop together.
pub(super) struct Move(Vec<Vec<Arc<Summary>>>);

impl Move {
    /// Selects the running containers in these networks, those of the project that have lost their
    /// endpoints, and their sidecars.
    pub(super) fn of(
        networks: &BTreeSet<&str>,
        all: &[Arc<Summary>],
        project: &str,
        in_file: &Dependencies,
    ) -> Result<Self, ApiError> {
        let running = all
            .iter()
            .filter(|c| c.state.is_running() || c.is_restarting);
        let is_inside = |c: &Summary| {
            let mut joined = c.networks.keys();
            let needs_repair = c.lacks_endpoint && !c.is_temporary && c.project() == Some(project);
            needs_repair || joined.any(|name| networks.contains(name.as_str()))
        };
        let containers: Vec<Arc<Summary>> = running
            .filter(|container| {
                let parent = container
                    .parent()
                    .and_then(|id| all.iter().find(|c| c.is(id)));
                is_inside(parent.unwrap_or(container))
            })
            .cloned()
            .collect();

        if let Some(temporary) = containers.iter().find(|c| c.is_temporary) {
            return Err(ApiError::conflict(format!(
                "can't move container {}, because Docker removes it when it stops (--rm); stop it, \
                 or wait until it ends",
                temporary.details.name
            )));
        }

        if let Some(pinned) = containers.iter().find(|c| is_pinned(c, networks)) {
            return Err(ApiError::conflict(format!(
                "can't move container {}, because it refers to its network by id; nothing was \
                 changed; stop its project (docker compose stop), repeat this command, and start \
                 the project with: up -d --force-recreate",
                pinned.details.name
            )));
        }

        // With the stopped ones, because a dependency can pass through a job that has ended.
        let mut stages = stages(all.to_vec(), project, in_file);
        for stage in &mut stages {
            stage.retain(|c| containers.iter().any(|moved| Arc::ptr_eq(moved, c)));
        }
        stages.retain(|stage| !stage.is_empty());
        Ok(Self(stages))
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = &Arc<Summary>> {
        self.0.iter().flatten()
    }

    /// Fails if a container of another project could not start on weft. `weft compose` has checked
    /// the project's own file.
    pub(super) async fn check_ports_beside(
        &self,
        project: &str,
        publisher: &Publisher,
    ) -> Result<(), ApiError> {
        for container in self.containers().filter(|c| c.project() != Some(project)) {
            // Docker lists a port at all addresses once for each IP version.
            let ports = container.published.iter().copied();
            let ports: Vec<_> = ports
                .filter(|port| port.addr != Some(Ipv6Addr::UNSPECIFIED.into()))
                .collect();
            let labels = [(PUBLISH_LABEL.to_owned(), write_container_ports(&ports))];
            let labels = with_identity(labels.into(), &container.details.labels);

            let name = &container.details.name;
            let names: Vec<Label> = Label::near(name).into_iter().collect();
            // In a project, the network does not matter for ports.
            let admitted = publisher
                .admit(&names, &default_network(), &labels, Starter::Holder)
                .await;
            admitted.map_err(|error| {
                ApiError::conflict(format!("can't move container {name}: {}", error.0.text))
            })?;
        }
        Ok(())
    }

    async fn stop(&self, engine: &Engine) -> Result<(), ApiError> {
        for stage in self.0.iter().rev() {
            Self::stop_together(engine, stage.clone()).await?;
        }
        Ok(())
    }

    async fn stop_together(engine: &Engine, stage: Vec<Arc<Summary>>) -> Result<(), ApiError> {
        let mut stops = JoinSet::new();
        for container in stage {
            let engine = engine.clone();
            stops.spawn(async move {
                let name = &container.details.name;
                let stopped = engine.stop(&container.details.id).await;
                stopped.map_err(|error| ApiError::conflict(format!("can't stop {name}: {error:#}")))
            });
        }
        stops.join_all().await.into_iter().collect()
    }

    async fn start_one(
        &self,
        engine: &Engine,
        container: &Summary,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        for needed in self.containers().filter(|c| needs_healthy(container, c)) {
            while Instant::now() < deadline && is_health_pending(engine, needed).await {
                sleep(HEALTH_INTERVAL).await;
            }
        }
        start_in_its_networks(engine, container).await
    }

    /// Ends at the first container that does not start, unless it or its parent is outdated.
    async fn start(
        &self,
        engine: &Engine,
        is_outdated: impl Fn(&Summary) -> bool,
    ) -> Result<Moved, ApiError> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        let mut moved = Moved::default();
        for container in self.containers() {
            let Err(error) = self.start_one(engine, container, deadline).await else {
                if container.lacks_endpoint {
                    moved.repaired.push(container.details.name.clone());
                }
                continue;
            };

            let name = &container.details.name;
            let parent = container
                .parent()
                .and_then(|id| self.containers().find(|c| c.is(id)));
            if !is_outdated(container) && !parent.is_some_and(|parent| is_outdated(parent)) {
                return Err(ApiError::conflict(format!(
                    "can't start {name} in its new network: {error:#}; correct that, or stop the \
                     container before the move"
                )));
            }
            moved.failed.insert(name.clone(), format!("{error:#}"));
        }
        Ok(moved)
    }

    /// Undoes the steps up to the one that has failed. Returns the outcome as text for the user.
    async fn undo(
        &self,
        driver: &Driver,
        engine: &Engine,
        before: &Snapshot,
        failed: Step,
    ) -> String {
        let restoring = async {
            match failed {
                Step::Stop => Ok(()),
                Step::Replace => before.restore(driver, engine).await,
                Step::Start => {
                    self.stop(engine).await?;
                    before.restore(driver, engine).await
                }
            }
        };
        let mut outcome = match restoring.await {
            Ok(()) => "the project is on its previous networks".to_owned(),
            Err(cause) => format!("can't undo the move: {}", cause.0.text),
        };

        let deadline = Instant::now() + HEALTH_TIMEOUT;
        for container in self.containers() {
            if let Err(error) = self.start_one(engine, container, deadline).await {
                let name = &container.details.name;
                outcome += &format!("; can't start {name} again: {error:#}");
            }
        }
        outcome
    }
}

/// Whether a container runs, and its health check has no result yet.
async fn is_health_pending(engine: &Engine, container: &Summary) -> bool {
    let path = format!("/containers/{}/json", container.details.id);
    engine.get::<Value>(&path).await.is_ok_and(|inspected| {
        let state = &inspected["State"];
        state["Running"] == true && state["Health"]["Status"] == "starting"
    })
}

/// Whether a container could not start after one of these networks was replaced. Compose 2.26
/// gives Docker the id of an external network instead of its name, and nothing can change it later.
fn is_pinned(container: &Summary, networks: &BTreeSet<&str>) -> bool {
    let mut joined = container.networks.iter();
    joined.any(|(name, network)| {
        networks.contains(name.as_str()) && network.network_id == container.network_mode
    })
}

/// Returns the names of the containers in a network that don't belong to this project.
pub(super) fn strangers<'a>(network: &str, project: &str, all: &'a [Arc<Summary>]) -> Vec<&'a str> {
    let inside = all.iter().filter(|c| c.networks.contains_key(network));
    let others = inside.filter(|c| c.project() != Some(project));
    others.map(|c| c.details.name.as_str()).collect()
}

async fn start_in_its_networks(engine: &Engine, container: &Summary) -> anyhow::Result<()> {
    let id = &container.details.id;
    let inspected: Value = engine.get(&format!("/containers/{id}/json")).await?;
    let joined = &inspected["NetworkSettings"]["Networks"];
    if let Some(lost) = container
        .networks
        .keys()
        .find(|name| joined[name].is_null())
    {
        bail!("Docker did not connect it to the new network {lost}; recreate it");
    }
    engine.start(id).await
}

impl Driver {
    /// Runs `replacing` while the containers are stopped. Goes back to `before` if it fails, or if
    /// a container does not start. `is_outdated` selects those that Compose is about to recreate.
    pub(super) async fn while_stopped(
        &self,
        engine: &Engine,
        containers: &Move,
        before: &Snapshot,
        is_outdated: impl Fn(&Summary) -> bool,
        replacing: impl Future<Output = Result<(), ApiError>>,
    ) -> Result<Moved, ApiError> {
        if !containers.0.is_empty() {
            self.store_interrupted(
                containers
                    .containers()
                    .map(|c| c.details.id.clone())
                    .collect(),
            );
            if let Some(warning) = self.disk.probe().await {
                self.store_interrupted(Vec::new());
                return Err(ApiError::conflict(format!("nothing was moved: {warning}")));
            }
        }

        let moving = async {
            let stopped = containers.stop(engine).await;
            stopped.map_err(|error| (Step::Stop, error))?;
            replacing.await.map_err(|error| (Step::Replace, error))?;
            let started = containers.start(engine, is_outdated).await;
            started.map_err(|error| (Step::Start, error))
        };
        let result = match moving.await {
            Ok(moved) => Ok(moved),
            Err((step, mut error)) => {
                let outcome = containers.undo(self, engine, before, step).await;
                error.0.text += &format!("; {outcome}");
                Err(error)
            }
        };

        if !containers.0.is_empty() {
            self.store_interrupted(Vec::new());
        }
        result
    }

    /// Starts the containers that an earlier daemon has stopped for a move.
    pub(crate) async fn start_interrupted(&self, engine: &Engine) {
        let Ok(_one_at_a_time) = self.state.moving.try_lock() else {
            return;
        };
        let ids = self.state.read(|state| state.projects.interrupted());
        if ids.is_empty() {
            return;
        }

        // The engine may still be stopping some.
        for container in ids.iter().rev() {
            if let Err(error) = engine.stop(container).await {
                warn!(container, %error, "can't stop a container after an interrupted move");
            }
        }
        for container in ids {
            let _starting = self.state.starting.lock().await;
            if let Err(error) = engine.start(&container).await {
                warn!(container, %error, "can't start a container after an interrupted move");
            }
        }
        self.store_interrupted(Vec::new());
    }

    fn store_interrupted(&self, ids: Vec<String>) {
        self.store(|state| state.projects.set_interrupted(ids));
    }
}
