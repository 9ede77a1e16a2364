//! Names and labels of the engine's containers.
//!
//! The engine's requests to the driver don't contain them, so weft inspects each container when its
//! event arrives. The engine answers once the container has started, at about the time of its first
//! instruction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::sync::MutexGuard;
use tracing::{debug, info, warn};
use weft_core::node::Command;
use weft_host::containers::private_names::Inspection;
use weft_host::engine::mounts;
use weft_host::error::ApiError;
use weft_host::warning::stack::StackWarning;
use weft_model::labels::{NETWORK_LABEL, Selected};
use weft_model::objects::{Endpoint, MAX_NAMES, PROJECT_LABEL, PUBLISH_LABEL, WEFT_PREFIX, Which};
use weft_model::text::plain;
use weft_model::view::View;
use weft_model::{EndpointId, Label, NetworkName};

use super::engine::{Engine, encoded};
use super::inspected::{Inspected, Listed};
use super::networks::{self, engine_name};
use super::replicas::joins_replicas;
use super::scopes::Scope;
use super::sidecars::sidecars_of;
use super::summarize::{port_bindings, summarize};
use super::{DRIVER, Driver, default_route, ports};

/// Published ports on their way from one endpoint of a container to another.
struct MovingPorts<'a> {
    /// Value of [`PUBLISH_LABEL`].
    label: String,
    /// The ports look free until they arrive. This keeps other containers from selecting them.
    _publishing: MutexGuard<'a, ()>,
}

impl Driver {
    /// Inspects a container, and adds its names and labels to its endpoints.
    pub(super) async fn describe_container(
        &self,
        engine: &Engine,
        id: &str,
        inspection: Inspection,
    ) -> Result<()> {
        let (inspected, scope, has_data) = self.inspect(engine, id, &inspection).await?;
        drop(inspection);

        let mut attached = None;
        let refusal = self.join_by_label(engine, &inspected).await.err();
        let mut ignored = refusal.map(|error| (NETWORK_LABEL, format!("{error:#}")));
        let additional = self.additional_endpoints(&inspected).await;
        let view = self.core.view().context("the daemon is stopping")?;

        if !additional.is_empty() {
            let joined = inspected.network_settings.joined();
            let of_docker = joined.filter_map(|joined| self.endpoint_of(&joined.endpoint));
            let all: Vec<EndpointId> = of_docker.chain(additional.values().copied()).collect();
            self.note_second_addresses(&view, &all);
        }

        for joined in inspected.network_settings.joined() {
            let Some(endpoint) = self.endpoint_of(&joined.endpoint) else {
                continue;
            };
            self.save_container(endpoint, &inspected.id);
            attached = self.containers.namespace_of(endpoint);
            self.correct_ports(endpoint, &inspected, &scope).await;

            let mut names = inspected.names(joined);
            if let Some(name) = names.get(MAX_NAMES) {
                let why = format!(
                    "a container can have {MAX_NAMES} names, so {name} and later ones are left out"
                );
                ignored.get_or_insert(("an alias", why));
            }
            names.truncate(MAX_NAMES);

            let labels = inspected.labels(joined);
            let network = self.endpoint(&endpoint);
            let network = network.map(|endpoint| endpoint.network);
            let old = network
                .ok()
                .and_then(|network| additional.get(&network).copied());
            // Names and ports lead to the container's previous address.
            let moving = match old {
                Some(old) => self.vacate(endpoint, old, inspected.limits(joined)).await,
                None => None,
            };

            let endpoint = old.unwrap_or(endpoint);
            self.note_replica(&inspected.id, endpoint);
            let project = labels.get(PROJECT_LABEL).map(String::as_str);
            let joins = || joins_replicas(&view, &names, project);
            self.announce_start(&view, endpoint, joins).await;
            let mut details = inspected.details(joined);
            details.has_data = has_data;
            details.sidecars = sidecars_of(&details, &self.private.summaries());
            let details = self.attacher.update_details(endpoint, details);
            let selected = Selected::of(&view).keys(&details.labels);
            let described = self.describe(&endpoint, |endpoint| {
                let mut record = endpoint.labels.to_map();
                if let Some(moving) = &moving {
                    record.insert(PUBLISH_LABEL.to_owned(), moving.label.clone());
                }
                let service = inspected.declared_service(&record);
                let ports = record.remove(PUBLISH_LABEL);
                endpoint.names = names;
                endpoint.labels = labels.into();
                if let Some(service) = service {
                    endpoint.labels.extend(service);
                } else if let Some(ports) = ports {
                    endpoint.labels.insert(PUBLISH_LABEL.to_owned(), ports);
                }
                endpoint.set_local_ports(&ports::local(endpoint.published_ports(), &scope.local));
                // The reports need their room in the record.
                endpoint.keep_reports(view.endpoint_at(endpoint.ip));
                details.apply_to(endpoint, &selected);
            });
            let described = described.await;
            drop(moving);

            if let Err(error) = described {
                warn!(%endpoint, error = %error.0, "can't update the container's names and labels");
                ignored = Some(("every name and label", error.0.text));
            }
        }

        let mut keys = inspected.config.labels.iter().flat_map(BTreeMap::keys);
        if !self.is_attached(&inspected) && !keys.clone().any(|key| key == NETWORK_LABEL) {
            let key = keys.find(|key| key.starts_with(WEFT_PREFIX));
            ignored = key.map(|key| {
                (
                    key.as_str(),
                    "the container is in none of weft's networks".to_owned(),
                )
            });
        }
        self.update_warning(&inspected, &view, ignored);

        // The container may have joined other networks.
        if let Some(netns) = attached {
            self.attacher.apply_container_routes(netns).await;
        }
        Ok(())
    }

    fn save_container(&self, id: EndpointId, container: &str) {
        if let Some(attachment) = self.containers.attachments().get(&id) {
            let keeps_address = self
                .private
                .keeps_address(container, attachment.attached.ip);
            self.attacher
                .change(|life| life.set_container(id, container, keeps_address));
        }
    }

    /// Moves the ports that were published before their container was known to its own address.
    async fn correct_ports(&self, endpoint: EndpointId, container: &Inspected, scope: &Scope) {
        let bindings = port_bindings(container);
        let correction =
            |endpoint: &Endpoint| scope.correction(endpoint.published_ports(), &bindings);
        let present = self.endpoint(&endpoint);
        if !present.is_ok_and(|present| correction(&present).is_some()) {
            return;
        }

        // The engine can withdraw the ports while this waits for the core.
        let described = self.describe(&endpoint, |endpoint| {
            if let Some(ports) = correction(endpoint) {
                scope.publish(&ports, endpoint);
            }
        });
        if let Err(error) = described.await {
            warn!(%endpoint, error = %error.0, "can't correct the address of published ports");
        }
    }

    /// Notes which containers ran under earlier daemons. Must precede the engine's requests, which
    /// replace their attachments.
    pub(super) fn note_inherited(&self) {
        let inherited = {
            let attachments = self.containers.attachments();
            let of_docker = attachments.all().filter(|a| a.is_of_docker());
            of_docker.filter_map(|a| a.engine_id()).collect()
        };
        self.state
            .change(|state| state.scopes.set_inherited(inherited));
    }

    /// Removes the scopes of the containers whose ids `is_selected` accepts.
    pub(super) fn forget_scopes(&self, is_selected: impl Fn(&str) -> bool) {
        self.store(|state| state.scopes.remove(is_selected));
    }

    /// Makes an endpoint the second address beside `first`: removes its names and ports, and
    /// replaces its labels with `limits`.
    async fn vacate(
        &self,
        endpoint: EndpointId,
        first: EndpointId,
        limits: Vec<(String, String)>,
    ) -> Option<MovingPorts<'_>> {
        let publishing = self.containers.ports.lock().await;

        let first = self.endpoint(&first).ok();
        let mut label = None;
        let cleared = self.describe(&endpoint, |endpoint| {
            label = endpoint.labels.get(PUBLISH_LABEL).cloned();
            endpoint.names.clear();
            endpoint.labels = limits.into_iter().collect();
            if let Some(first) = &first {
                endpoint.set_second_of(first);
            }
        });
        if let Err(error) = cleared.await {
            warn!(
                %endpoint,
                error = %error.0,
                "the container's names resolve to both of its addresses"
            );
        }

        Some(MovingPorts {
            label: label?,
            _publishing: publishing,
        })
    }

    /// Lets a container reach its own published ports, although they lead to another of its
    /// addresses. That may be in another network than its default route.
    fn note_second_addresses(&self, view: &View, endpoints: &[EndpointId]) {
        let present: BTreeSet<EndpointId> = view.own_endpoints().map(|e| e.id).collect();
        self.publisher.kernel.change(|inputs| {
            let pairs = &mut inputs.second_endpoints;
            pairs.retain(|(from, to)| present.contains(from) && present.contains(to));
            for from in endpoints {
                let others = endpoints.iter().filter(|to| *to != from);
                pairs.extend(others.map(|to| (*from, *to)));
            }
        });
    }

    /// Inspects a container, and stores its scope and its names in private networks. The last
    /// result is [`Details::has_data`](weft_model::objects::Details::has_data).
    async fn inspect(
        &self,
        engine: &Engine,
        id: &str,
        inspection: &Inspection,
    ) -> Result<(Inspected, Scope, bool)> {
        let path = format!("/containers/{id}/json");
        let inspected: Inspected = engine.get(&path).await?;
        let mounts = inspected.mounts.clone().unwrap_or_default();
        let mut labels = inspected.config.labels.iter();
        let project = labels.find_map(|labels| labels.get(crate::PROJECT_DIRECTORY_LABEL));
        let project = project.cloned().unwrap_or_default();
        let data = tokio::task::spawn_blocking(move || mounts::with_data(mounts, project.as_ref()))
            .await?;

        let is_ours =
            |name: &str, id: &str| self.state.read(|state| state.networks.is_on_weft(name, id));
        let mut container = inspected.private(is_ours);
        let stop_timeout = self.state.read(|state| state.default_stop_timeout);
        let mut summary = summarize(&inspected, data, stop_timeout, is_ours);
        let mut joined = inspected.network_settings.networks.iter().flatten();
        summary.lacks_endpoint = summary.state.is_running()
            && joined.any(|(name, joined)| {
                is_ours(name, &joined.network)
                    && !joined.endpoint.is_empty()
                    && self.endpoint_of(&joined.endpoint).is_none()
            });
        self.store(|state| state.settle_scope(&summary));
        let scope = self.state.read(|state| state.scope_of(&summary));

        let has_data = summary.project().is_none() && !summary.data.is_empty();
        container.summary = Some(Arc::new(summary));
        self.private.add(&inspected.id, container, inspection);
        Ok((inspected, scope, has_data))
    }

    /// Returns the endpoints with the container's previous addresses, by network.
    async fn additional_endpoints(
        &self,
        inspected: &Inspected,
    ) -> BTreeMap<NetworkName, EndpointId> {
        let networks = self.state.read(|state| {
            let joined = inspected.network_settings.networks.iter().flatten();
            let ours = joined.filter_map(|(_, joined)| state.networks.get(&joined.network));
            ours.map(|ours| ours.network.clone()).collect()
        });

        let pid = inspected.state.process();
        self.restore_kept(&inspected.id, pid, &networks).await
    }

    /// Connects a container to the network of its label, if it has one.
    async fn join_by_label(&self, engine: &Engine, inspected: &Inspected) -> Result<()> {
        let Some(wanted) = inspected
            .config
            .labels
            .as_ref()
            .and_then(|labels| labels.get(NETWORK_LABEL))
        else {
            return Ok(());
        };
        let wanted = Label::parse(if wanted == DRIVER { "default" } else { wanted })?;
        let name = engine_name(&wanted).context("Docker reserves this name")?;

        let networks = inspected.network_settings.networks.as_ref();
        let is_in = networks.is_some_and(|networks| networks.contains_key(name));
        if !is_in && inspected.state.running {
            engine
                .post(
                    &format!("/networks/{name}/connect"),
                    &json!({"Container": inspected.id}),
                )
                .await?;
        }
        Ok(())
    }

    fn is_attached(&self, inspected: &Inspected) -> bool {
        inspected
            .network_settings
            .joined()
            .any(|joined| self.endpoint_of(&joined.endpoint).is_some())
    }

    /// Sets or ends a container's warning. `ignored` is a label, and the reason why the driver
    /// could not apply it.
    fn update_warning(&self, inspected: &Inspected, view: &View, ignored: Option<(&str, String)>) {
        let name = Label::near(inspected.name.trim_start_matches('/')).ok();
        let disconnected = self.private.summary_of(&inspected.id).filter(|c| {
            let has_no_network = c.has_left_its_network() && c.networks.is_empty();
            c.lacks_endpoint || (has_no_network && c.project().is_some())
        });

        let warning = match (
            name.filter(|_| inspected.state.running),
            disconnected,
            ignored,
        ) {
            (Some(_), Some(summary), _) => Some(StackWarning::ContainerDisconnected {
                container: plain(summary.details.name.clone()),
                project: summary.project().map(|name| plain(format!("{name:.100}"))),
            }),
            (Some(container), None, Some((label, why))) => Some(StackWarning::LabelIgnored {
                container,
                label: plain(format!("{label:.100}")),
                why: plain(why),
            }),
            _ => self
                .state
                .read(|state| default_route::warning(inspected, &state.networks, view)),
        };
        self.state
            .change(|state| state.set_warning(&inspected.id, warning));
    }

    /// Inspects all containers. Stopped ones have names in private networks, too.
    pub(super) async fn describe_containers(&self, engine: &Engine) -> Result<()> {
        let inspection = self.private.begin_inspection();
        let listed: Vec<Listed> = engine.get("/containers/json?all=true").await?;
        let known: BTreeSet<&str> = listed.iter().map(|listed| listed.id.as_str()).collect();

        // Private names first, because no name is resolved before they are complete, and updating
        // endpoints takes longer.
        for container in &listed {
            // It may have been removed since.
            if let Err(error) = self.inspect(engine, &container.id, &inspection).await {
                debug!(%error, "can't inspect a container");
            }
        }
        self.private.complete_listing(&known, &inspection);
        drop(inspection);

        self.forget_scopes(|container| !known.contains(container));
        self.free_kept(|container| !known.contains(container)).await;
        for container in &listed {
            let inspection = self.private.begin_inspection();
            let described = self.describe_container(engine, &container.id, inspection);
            if let Err(error) = described.await {
                debug!(%error, "can't inspect a container");
            }
        }
        Ok(())
    }

    /// Detaches endpoints that the engine no longer has, because it does not report containers that
    /// were killed, or that ended while weft was not running. The engine stores a new endpoint only
    /// after the driver's answer, so an endpoint must already be missing at the previous call.
    pub(super) async fn detach_missing(
        &self,
        engine: &Engine,
        missing_before: &mut BTreeSet<EndpointId>,
    ) -> Result<()> {
        let endpoints = self.endpoints();
        if endpoints.is_empty() {
            missing_before.clear();
            return Ok(());
        }

        let listed: Vec<Listed> = engine.get("/containers/json?all=true").await?;
        let joined = listed.iter().flat_map(|l| l.network_settings.joined());
        let mut known: BTreeSet<String> = joined.map(|joined| joined.endpoint.clone()).collect();
        if endpoints.iter().any(|(id, _)| !known.contains(id)) {
            known.extend(self.endpoints_of_networks(engine).await?);
        }
        let missing = endpoints.iter().filter(|(id, _)| !known.contains(id));
        let missing: BTreeSet<EndpointId> = missing.map(|(_, id)| *id).collect();

        for id in missing.intersection(missing_before) {
            info!(endpoint = %id, "Docker no longer has the container; detached");
            if let Err(error) = self.attacher.detach(Which::Id(*id)).await {
                warn!(endpoint = %id, error = %error.0, "can't detach");
            }
        }
        *missing_before = missing;
        Ok(())
    }

    /// Returns the ids of the endpoints in weft's networks. Unlike the list of containers, these
    /// include a container that is still starting, which can take minutes on a busy host.
    async fn endpoints_of_networks(&self, engine: &Engine) -> Result<Vec<String>> {
        let filters = encoded(&json!({"driver": [DRIVER]}));
        let listed: Vec<networks::Listed> =
            engine.get(&format!("/networks?filters={filters}")).await?;

        let mut ids = Vec::new();
        for network in listed {
            let inspected: Value = engine.get(&format!("/networks/{}", network.id)).await?;
            let members = inspected["Containers"].as_object().into_iter().flatten();
            ids.extend(members.filter_map(|(_, one)| one["EndpointID"].as_str().map(Into::into)));
        }
        Ok(ids)
    }

    /// Starts containers that failed because weft was not ready. The engine itself tries only once.
    pub(super) async fn start_waiting(&self, engine: &Engine) -> Result<()> {
        let filters = encoded(&json!({"status": ["created", "exited"]}));
        let path = format!("/containers/json?all=true&filters={filters}");
        let listed: Vec<Listed> = engine.get(&path).await?;

        for container in listed {
            let path = format!("/containers/{}/json", container.id);
            let Ok(inspected) = engine.get::<Inspected>(&path).await else {
                continue;
            };
            if inspected.waits_for_weft() {
                let _starting = self.state.starting.lock().await;
                info!(
                    container = inspected.name,
                    "starting a container that failed while weft was not ready"
                );
                if let Err(error) = engine.start(&container.id).await {
                    warn!(container = inspected.name, %error, "can't start the container");
                }
            }
        }
        Ok(())
    }

    /// Changes names and labels of an endpoint. Concurrent changes are combined.
    pub(super) async fn describe(
        &self,
        id: &EndpointId,
        change: impl FnOnce(&mut Endpoint),
    ) -> Result<(), ApiError> {
        self.core.may_write().await;
        let queued = self.attacher.change(|life| {
            let command = life
                .describe(id, change)?
                .map(|endpoint| Command::Describe {
                    id: *id,
                    labels: endpoint.labels.to_map(),
                    names: endpoint.names,
                });
            Ok::<_, ApiError>(command.map(|command| self.core.ask(command)))
        });

        if let Some(answer) = queued? {
            answer.await?;
        }
        Ok(())
    }
}
