//! Handlers of the control API: HTTP with JSON under `/v1`, on a socket that only root can open.
//! `weft_client::routes` has the paths and the types.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use axum::response::{IntoResponse, Response};
use hyper::upgrade::OnUpgrade;
use tokio::net::UnixListener;
use tracing::warn;
use weft_client::{Empty, routes};
use weft_host::config::settings::{self, Setting};
use weft_host::error::ApiError;
use weft_host::lost;
use weft_host::services::objects::Objects;
use weft_host::system::clients::Clients;
use weft_host::warning::{shared_names, to_warning};
use weft_inspect::bench;
use weft_inspect::flows::lines::TopRequest;
use weft_inspect::flows::tap;
use weft_model::control::MAX_BODY;
use weft_model::diagnostics::placement::PlacementRequest;
use weft_model::events::EventsRequest;
use weft_model::objects::{AttachRequest, Attached, PolicyChange, ServiceRow, ServiceSpec};
use weft_model::view::node_name;
use weft_model::{ErrorKind, Label};

use super::table::{Body, Table, Url};
use crate::Daemon;
use crate::handover::PROTOCOL;

const CLIENTS: Clients = Clients::of("control socket", 64);
/// The changes of a file are many times as long as its text.
const MAX_CHANGES_BODY: usize = 16 * MAX_BODY;

type Shared = State<Arc<Daemon>>;
type Answer<T> = Result<T, ApiError>;

/// Serves clients until the task is dropped.
pub(super) async fn serve(listener: UnixListener, daemon: Arc<Daemon>) {
    CLIENTS.serve(&listener, table().into_router(daemon)).await;
}

fn table() -> Table {
    let groups = [
        of_host,
        of_members,
        of_endpoints,
        of_services,
        of_networks,
        of_policy,
        of_diagnosis,
        of_compose,
    ];
    groups
        .iter()
        .fold(Table::default(), |table, add| add(table))
}

fn of_host(table: Table) -> Table {
    table
        .plain(
            &routes::STATUS,
            |daemon, _| async move { daemon.status().await },
        )
        .plain(&routes::CLUSTER_STATUS, |daemon, _| async move {
            let view = daemon.core.current_view()?;
            let own = daemon.status().await?;
            Ok(weft_inspect::hosts::collect(&daemon.core, &view, &own).await)
        })
        .plain(&routes::HEALTH, |daemon, _| async move {
            Ok(weft_compose::health::of_view(&*daemon.core.current_view()?))
        })
        .plain(&routes::READY, |daemon, url| async move {
            Ok(daemon.readiness(url.query.as_deref()).await)
        })
        .plain(&routes::CONFIG, config)
        .plain(&routes::GIVEN_OPTIONS, |daemon, _| async move {
            Ok(daemon.setup.requested.clone())
        })
        .plain(&routes::FIREWALL, |daemon, _| async move {
            Ok(daemon
                .kernel
                .status()
                .notes
                .iter()
                .map(to_warning)
                .collect())
        })
        .raw(&routes::BACKUP, |State(daemon): Shared| async move {
            daemon.backup().await
        })
        .plain(&routes::DOWN, down)
        .raw(&routes::HANDOVER, handover)
}

fn of_members(table: Table) -> Table {
    table
        .plain(&routes::NODES, |daemon, _| async move { daemon.nodes() })
        .plain(&routes::PEERS, |daemon, _| async move {
            daemon.peers().rows().await
        })
        .plain(&routes::MEASURED_PEERS, |daemon, _| async move {
            daemon.peers().measure().await
        })
        .json(&routes::TOKEN, |daemon, request| async move {
            daemon.token(request).await
        })
        .json(&routes::CALL, |daemon, request| async move {
            lost::call(&daemon.core, request).await?;
            Ok(Empty {})
        })
        .json(&routes::FIND_NODES, |daemon, request| async move {
            lost::find_by(&daemon.core, &request.token, &request.via).await?;
            Ok(Empty {})
        })
        .json(&routes::REMOVE_NODE, |daemon, request| async move {
            daemon.remove_node(request).await
        })
        .json(&routes::START_LEVEL, |daemon, request| async move {
            daemon.start_level(request).await?;
            Ok(Empty {})
        })
        .plain(
            &routes::REKEY,
            |daemon, _| async move { daemon.rekey().await },
        )
        .plain(&routes::REKEYING, |daemon, _| async move {
            daemon.rekeying().await
        })
        .plain(&routes::LEAVE, |daemon, _| async move {
            daemon.leave().await?;
            daemon.docker.leave().await?;
            Ok(Empty {})
        })
}

fn of_endpoints(table: Table) -> Table {
    table
        .plain(&routes::ENDPOINTS, |daemon, _| async move {
            daemon.endpoints().await
        })
        .json(&routes::ATTACH, attach)
        .json(&routes::ATTACH_EXTERNAL, |daemon, request| async move {
            daemon.externals.attach(&daemon.attacher(), request).await
        })
        .json(&routes::REVOKE, |daemon, request| async move {
            daemon.externals.revoke(&request.device).await
        })
        .json(&routes::DETACH, |daemon, request| async move {
            match daemon.externals.detach(&request.which).await? {
                Some(detached) => Ok(detached),
                None => daemon.attacher().detach(request.which).await,
            }
        })
        .json(&routes::CHECK, |daemon, request| async move {
            daemon.attacher().check(request.which).await
        })
        .json(&routes::DRAIN, |daemon, request| async move {
            daemon.services().drain(request).await
        })
}

fn of_services(table: Table) -> Table {
    table
        .plain(&routes::SERVICES, |daemon, url| async move {
            match selected(&url)? {
                Some(name) => daemon.services_called(&name),
                None => daemon.service_rows(),
            }
        })
        .json(&routes::CREATE_SERVICE, |daemon, spec| async move {
            daemon.service_row(&daemon.services().create_service(spec).await?)
        })
        .named(&routes::UPDATE_SERVICE, MAX_BODY, update_service)
        .plain(&routes::REMOVE_SERVICE, |daemon, url| async move {
            daemon.services().remove_service(url.label()?).await?;
            Ok(Empty {})
        })
        .plain(&routes::BACKENDS, |daemon, url| async move {
            daemon.services().cluster_connections(selected(&url)?).await
        })
        .plain(&routes::PORTS, |daemon, _| async move {
            daemon.publisher().list().await
        })
        .plain(&routes::LOCAL_PORTS, |daemon, _| async move {
            daemon.publisher().list_of(&[]).await
        })
        .json(&routes::EXPOSURE, |daemon, request| async move {
            Ok(request.answer(&*daemon.core.current_view()?))
        })
        .json(&routes::TAKEN_PORTS, |daemon, request| async move {
            Ok(request.taken(&*daemon.core.current_view()?))
        })
        .json(&routes::RESTRICTIONS, |daemon, query| async move {
            daemon.publisher().restrictions(query).await
        })
        .plain(&routes::EXCEPTIONS, |daemon, _| async move {
            Ok(daemon.publisher().publishing().await.exceptions)
        })
        .json(&routes::DECIDE_EXCEPTION, |daemon, request| async move {
            daemon.publisher().decide(request).await
        })
        .json(&routes::PORT_READY, |daemon, ports| async move {
            daemon.publisher().port_readiness(ports).await
        })
        .json(&routes::RELEASE_PORT, |daemon, request| async move {
            daemon.publisher().release(request).await
        })
        .plain(&routes::OBJECTS, |daemon, _| async move {
            Ok(Objects::of(&*daemon.core.current_view()?))
        })
        .named(
            &routes::CHECK_CHANGES,
            MAX_CHANGES_BODY,
            |daemon, _, changes| async move { daemon.services().rehearse(changes).await },
        )
        .named(
            &routes::MAKE_CHANGES,
            MAX_CHANGES_BODY,
            |daemon, _, changes| async move { daemon.services().make(changes).await },
        )
}

fn of_networks(table: Table) -> Table {
    table
        .plain(
            &routes::NETWORKS,
            |daemon, _| async move { daemon.networks() },
        )
        .json(&routes::CREATE_NETWORK, |daemon, spec| async move {
            daemon.services().create_network(spec).await
        })
        .plain(&routes::REMOVE_NETWORK, |daemon, url| async move {
            daemon.services().remove_network(url.label()?).await?;
            Ok(Empty {})
        })
        .plain(&routes::MULTICAST, |daemon, _| async move {
            daemon.multicast.groups()
        })
        .json(&routes::SET_MULTICAST, |daemon, spec| async move {
            daemon.services().set_multicast(spec).await
        })
        .plain(&routes::NAMES, |daemon, _| async move { daemon.names() })
        .json(&routes::ADD_NAME, |daemon, spec| async move {
            daemon.services().add_name(spec).await
        })
        .plain(&routes::REMOVE_NAME, remove_name)
        .plain(&routes::SHARED_NAMES, |daemon, _| async move {
            let notes = shared_names::of_view(&*daemon.core.current_view()?);
            Ok(notes.iter().map(to_warning).collect())
        })
}

fn of_policy(table: Table) -> Table {
    table
        .plain(&routes::POLICY, |daemon, _| async move {
            daemon.policy().list()
        })
        .json(&routes::ADD_RULE, |daemon, rule| async move {
            daemon
                .policy()
                .change_policy_once(PolicyChange::Allow(rule))
                .await
        })
        .json(&routes::REMOVE_RULE, |daemon, rule| async move {
            daemon
                .policy()
                .change_policy_once(PolicyChange::Remove(rule))
                .await?;
            Ok(Empty {})
        })
        .plain(&routes::SUGGESTIONS, |daemon, _| async move {
            daemon.policy().suggestions().await
        })
        .json(&routes::CHANGE_POLICY, |daemon, changes| async move {
            daemon.policy().change_policy(changes).await
        })
        .json(&routes::SET_POLICY_MODE, |daemon, mode| async move {
            daemon
                .policy()
                .change_policy_once(PolicyChange::Mode(mode.clone()))
                .await?;
            Ok(mode)
        })
        .json(&routes::EXPLAIN, |daemon, rule| async move {
            daemon.policy().explain(&rule).await
        })
}

fn of_diagnosis(table: Table) -> Table {
    table
        .json(&routes::WHY, |daemon, request| async move {
            daemon.tracer().await.why(request).await
        })
        .plain(&routes::FLOWS, |daemon, url| async move {
            daemon
                .flows()
                .list(url.query.as_deref() == Some("ended"))
                .await
        })
        .plain(&routes::MAP, |daemon, _| async move {
            let mut map = daemon.flows().map().await?;
            let (tracer, view) = (daemon.tracer().await, daemon.core.current_view()?);
            daemon.map_causes.add(&tracer, &view, &mut map).await;
            Ok(map)
        })
        .raw(&routes::TOP, top)
        .json(&routes::TAP, |daemon, request| async move {
            let view = daemon.core.current_view()?;
            tap::tap(
                &view,
                &daemon.event_log,
                daemon.setup.netns.clone(),
                &request,
            )
        })
        .plain(&routes::PATHS, |daemon, _| async move {
            daemon.peers().mesh().await
        })
        .plain(&routes::USUAL_PLACEMENT, |daemon, _| async move {
            daemon
                .flows()
                .placement(&daemon.peers(), PlacementRequest::default())
                .await
        })
        .json(&routes::PLACEMENT, |daemon, request| async move {
            daemon.flows().placement(&daemon.peers(), request).await
        })
        .plain(&routes::STORED_EVENTS, |daemon, _| async move {
            daemon.event_log.events(EventsRequest::default()).await
        })
        .json(&routes::EVENTS, |daemon, request| async move {
            daemon.event_log.events(request).await
        })
        .json(&routes::BENCH, |daemon, request| async move {
            daemon.bencher().measure(request).await
        })
        .plain(&routes::BENCH_PROGRESS, |_, _| async move {
            Ok(bench::progress())
        })
        .plain(&routes::END_BENCH, |_, _| async move {
            bench::abort();
            Ok(Empty {})
        })
}

fn of_compose(table: Table) -> Table {
    table
        .plain(&routes::COMPOSE_ENGINE, |daemon, _| async move {
            daemon.docker_driver().engine_state().await
        })
        .plain(&routes::COMPOSE_PROJECTS, |daemon, _| async move {
            Ok(daemon.docker_driver().held_projects())
        })
        .plain(&routes::COMPOSE_PROJECT, |daemon, url| async move {
            daemon.docker_driver().project_state(&url.name)
        })
        .plain(&routes::COMPOSE_REPLICAS, |daemon, url| async move {
            daemon.docker_driver().replicas(&url.name).await
        })
        .plain(&routes::COMPOSE_VIPS, |daemon, url| async move {
            daemon.docker_driver().project_vips(&url.name)
        })
        .json(&routes::COMPOSE_DRAIN, |daemon, request| async move {
            daemon.services().drain_ending(request).await
        })
        .json(&routes::COMPOSE_PLAN, |daemon, plan| async move {
            daemon.docker_driver().plan_services(plan).await?;
            Ok(Empty {})
        })
        .json(&routes::COMPOSE_VACATE, |daemon, request| {
            to_the_end(async move { daemon.docker_driver().vacate_services(request).await })
        })
        .json(&routes::COMPOSE_FACTS, |daemon, request| async move {
            daemon.docker_driver().project_facts(request).await
        })
        .json(&routes::COMPOSE_LAYOUT, |daemon, request| {
            to_the_end(async move { daemon.docker_driver().state_layout(request).await })
        })
        .json(&routes::COMPOSE_VERSIONS, |daemon, request| {
            to_the_end(async move { daemon.docker_driver().state_versions(request).await })
        })
        .json(&routes::COMPOSE_JOB, |daemon, query| async move {
            daemon.docker_driver().host_of_old_run(query).await
        })
        .json(&routes::COMPOSE_TURN, |daemon, request| {
            to_the_end(async move { daemon.docker_driver().change_turn(request).await })
        })
        .json(&routes::COMPOSE_HOLD, |daemon, request| {
            to_the_end(async move {
                daemon
                    .docker_driver()
                    .hold(&daemon.services(), request)
                    .await
            })
        })
        .json(&routes::COMPOSE_RELEASE, |daemon, request| {
            to_the_end(async move { daemon.docker_driver().release(request).await })
        })
}

/// Returns the service of `?name=NAME`.
fn selected(url: &Url) -> Answer<Option<Label>> {
    url.value("name")
        .map(Label::parse)
        .transpose()
        .map_err(ApiError::invalid)
}

/// Continues even if the client disconnects, so that stopped containers start again.
async fn to_the_end<T: Send + 'static>(
    work: impl Future<Output = Answer<T>> + Send + 'static,
) -> Answer<T> {
    tokio::spawn(work).await.map_err(anyhow::Error::from)?
}

async fn attach(daemon: Arc<Daemon>, mut request: AttachRequest) -> Answer<Attached> {
    if let Some(kubernetes) = daemon.kubernetes.get() {
        kubernetes.admit(&mut request).await?;
    }

    let is_of_runtime = request.container_id.is_some();
    let attacher = daemon.attacher();
    let attached = attacher.attach(request).await?;

    if is_of_runtime {
        tokio::spawn(attacher.settle_container(attached.id));
    }
    Ok(attached)
}

async fn update_service(daemon: Arc<Daemon>, url: Url, spec: ServiceSpec) -> Answer<ServiceRow> {
    if url.name != spec.name.as_str() {
        return Err(ApiError::invalid("the names in path and body differ"));
    }
    daemon.service_row(&daemon.services().update_service(spec).await?)
}

async fn remove_name(daemon: Arc<Daemon>, url: Url) -> Answer<Empty> {
    let name = url.name.parse().map_err(ApiError::invalid)?;
    let ip = url.value("ip").map(str::parse).transpose();
    let ip = ip.map_err(|_| ApiError::invalid("ip must be an IPv4 or IPv6 address"))?;

    daemon.services().remove_name(name, ip).await?;
    Ok(Empty {})
}

async fn top(daemon: Shared, Body(request): Body<TopRequest>) -> Answer<Response> {
    let kind = [(CONTENT_TYPE, "application/jsonl")];
    let lines = axum::body::Body::new(daemon.flows().top(request).await?);
    Ok((kind, lines).into_response())
}

async fn config(daemon: Arc<Daemon>, _: Url) -> Answer<Vec<Setting>> {
    let view = daemon.core.current_view()?;
    let mut all = daemon.setup.settings.clone();
    settings::set_stored(&mut all, "name", &node_name(&view, &view.me));
    settings::set_stored(&mut all, "range", &view.plan.range);
    Ok(all)
}

async fn down(daemon: Arc<Daemon>, _: Url) -> Answer<Empty> {
    let _paused = daemon.docker.pause_starts().await;
    if let Err(error) = daemon.docker.remove_unused_networks().await {
        warn!(%error, "can't remove the cluster's networks from Docker");
    }
    daemon.down().await?;
    Ok(Empty {})
}

async fn handover(daemon: Shared, mut request: Request) -> Answer<Response> {
    let has_protocol = request
        .headers()
        .get(UPGRADE)
        .is_some_and(|to| to == PROTOCOL);
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let (true, Some(upgrade)) = (has_protocol, upgrade) else {
        return Err(ApiError::new(
            ErrorKind::Invalid,
            format!("a handover requires an upgrade of the connection to {PROTOCOL}"),
        ));
    };

    // The next daemon has to write at its start, and would fail when this one has already stopped.
    let disk_fault = daemon.disk.probe().await;
    if let Some(refusal) = disk_fault.or_else(|| daemon.setup.original.loss()) {
        return Err(ApiError::new(ErrorKind::Unavailable, refusal.to_string()));
    }

    tokio::spawn(daemon.0.hand_over(upgrade));
    let headers = [(CONNECTION, "upgrade"), (UPGRADE, PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_route_has_a_handler() {
        let table = table();
        for route in routes::all() {
            assert!(table.served().any(|served| served == route), "{route:?}");
        }
    }
}
