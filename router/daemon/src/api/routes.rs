//! Routes of the control API: HTTP with JSON under `/v1`, on a socket that only root can open.
//! `weft_model::control` has the bodies.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, FromRequest, Path as UrlPath, RawQuery, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use hyper::upgrade::OnUpgrade;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixListener;
use tracing::warn;
use weft_host::config::settings;
use weft_host::error::ApiError;
use weft_host::lost;
use weft_host::services::objects::{Change, Objects};
use weft_host::system::clients::Clients;
use weft_host::warning::{shared_names, to_warning};
use weft_inspect::bench;
use weft_inspect::flows::lines::TopRequest;
use weft_inspect::flows::tap;
use weft_model::compose::{
    ClaimRequest, EndingRequest, HoldRequest, LeaveRequest, PlanRequest, VacateRequest,
};
use weft_model::control::{CallRequest, FindRequest, MAX_BODY, TokenRequest};
use weft_model::diagnostics::WhyRequest;
use weft_model::diagnostics::bench::BenchRequest;
use weft_model::diagnostics::placement::PlacementRequest;
use weft_model::events::EventsRequest;
use weft_model::objects::{
    AttachRequest, CheckRequest, DetachRequest, DrainRequest, ExternalRequest, ModeSpec,
    MulticastSpec, NameSpec, NetworkSpec, PolicyChange, PolicyChanges, ReleaseRequest,
    RemoveRequest, RevokeRequest, Rule, ServiceSpec,
};
use weft_model::ports::ExposureRequest;
use weft_model::tap::TapRequest;
use weft_model::view::node_name;
use weft_model::{ErrorKind, Label, NameError};

use crate::Daemon;
use crate::handover::PROTOCOL;

const CLIENTS: Clients = Clients::of("control socket", 64);
/// The changes of a file are many times as long as its text.
const MAX_CHANGES_BODY: usize = 16 * MAX_BODY;

type Shared = State<Arc<Daemon>>;
type Answer = Result<Response, ApiError>;

fn json(body: impl Serialize) -> Answer {
    Ok(Json(body).into_response())
}

/// JSON body. Errors in it are returned as [`ErrorBody`].
struct Body<T>(T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        match Json::<T>::from_request(request, state).await {
            Ok(Json(value)) => Ok(Self(value)),
            Err(JsonRejection::BytesRejection(_)) => Err(ApiError::new(
                ErrorKind::Invalid,
                format!("the body is larger than {MAX_BODY} bytes"),
            )),
            Err(error) => Err(ApiError::new(ErrorKind::Invalid, error.body_text())),
        }
    }
}

/// Creates the socket, replacing that of a dead daemon, or takes over the listener of a previous
/// daemon (`given`).
pub(crate) fn listen(
    path: &Path,
    given: Option<OwnedFd>,
) -> Result<std::os::unix::net::UnixListener> {
    if let Some(given) = given {
        // Clients see the process that called listen(2) last as their peer, and name it if it does
        // not answer.
        let _ = nix::sys::socket::listen(&given, nix::sys::socket::Backlog::MAXCONN);
        return Ok(given.into());
    }

    if path.exists() {
        if std::os::unix::net::UnixStream::connect(path).is_ok() {
            bail!(
                "another weft daemon uses {}; see: weft status",
                path.display()
            );
        }
        fs::remove_file(path).with_context(|| format!("can't replace {}", path.display()))?;
    }

    let listener = std::os::unix::net::UnixListener::bind(path)
        .with_context(|| format!("can't listen on {}", path.display()))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Serves clients until the task is dropped.
pub(super) async fn serve(listener: UnixListener, daemon: Arc<Daemon>) {
    CLIENTS.serve(&listener, router(daemon)).await;
}

fn router(daemon: Arc<Daemon>) -> Router {
    Router::new()
        .route("/v1/status", get(status))
        .route("/v1/status/cluster", get(cluster_status))
        .route("/v1/ready", get(ready))
        .route("/v1/backup", post(backup))
        .route("/v1/peers", get(peers))
        .route("/v1/peers/measured", get(measured_peers))
        .route("/v1/firewall", get(firewall))
        .route("/v1/endpoints", get(endpoints))
        .route("/v1/nodes", get(nodes))
        .route("/v1/token", post(token))
        .route("/v1/token/call", post(call))
        .route("/v1/attach", post(attach))
        .route("/v1/external", post(attach_external))
        .route("/v1/external/revoke", post(revoke))
        .route("/v1/detach", post(detach))
        .route("/v1/check", post(check))
        .route("/v1/drain", post(drain))
        .route("/v1/why", post(why))
        .route("/v1/flows", get(flows))
        .route("/v1/map", get(map))
        .route("/v1/top", post(top))
        .route("/v1/paths", get(paths))
        .route("/v1/placement", get(usual_placement).post(placement))
        .route(
            "/v1/bench",
            get(bench_progress).post(bench).delete(end_bench),
        )
        .route("/v1/tap", post(tap))
        .route("/v1/events", get(stored_events).post(events))
        .route("/v1/backends", get(backends))
        .route("/v1/services", get(services).post(create_service))
        .route(
            "/v1/services/{name}",
            put(update_service).delete(remove_service),
        )
        .route("/v1/shared-names", get(shared_names))
        .route("/v1/names", get(names).post(add_name))
        .route("/v1/names/{name}", axum::routing::delete(remove_name))
        .route("/v1/nodes/find", post(find_nodes))
        .route("/v1/nodes/remove", post(remove_node))
        .route("/v1/nodes/rekey", get(rekeying).post(rekey))
        .route("/v1/leave", post(leave))
        .route("/v1/networks", get(networks).post(create_network))
        .route("/v1/networks/{name}", axum::routing::delete(remove_network))
        .route("/v1/ports", get(ports))
        .route("/v1/ports/local", get(local_ports))
        .route("/v1/ports/exposure", post(exposure))
        .route("/v1/ports/release", post(release_port))
        .route("/v1/compose/engine", get(compose_engine))
        .route("/v1/compose/projects", get(compose_projects))
        .route("/v1/compose/projects/{name}", get(compose_project))
        .route(
            "/v1/compose/projects/{name}/replicas",
            get(compose_replicas),
        )
        .route("/v1/compose/projects/{name}/vips", get(compose_vips))
        .route("/v1/compose/drain", post(compose_drain))
        .route("/v1/compose/plan", post(compose_plan))
        .route("/v1/compose/claim", post(compose_claim))
        .route("/v1/compose/vacate", post(compose_vacate))
        .route("/v1/compose/hold", post(compose_hold))
        .route("/v1/compose/release", post(compose_release))
        .route("/v1/multicast", get(multicast).post(set_multicast))
        .route("/v1/policy", get(policy).post(add_rule))
        .route("/v1/policy/remove", post(remove_rule))
        .route("/v1/policy/changes", post(change_policy))
        .route("/v1/policy/mode", post(set_policy_mode))
        .route("/v1/policy/suggestions", get(suggestions))
        .route("/v1/policy/explain", post(explain))
        .route("/v1/down", post(down))
        .route("/v1/objects", get(objects))
        .route(
            "/v1/objects/check",
            post(rehearse).layer(DefaultBodyLimit::max(MAX_CHANGES_BODY)),
        )
        .route("/v1/config", get(config))
        .route("/v1/asked", get(requested))
        .route("/v1/handover", post(handover))
        .fallback(|| async {
            ApiError::new(ErrorKind::NotFound, "unknown path; the API is under /v1")
        })
        .method_not_allowed_fallback(|| async {
            ApiError::new(ErrorKind::Invalid, "this path does not support the method")
        })
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .with_state(daemon)
}

#[derive(Serialize)]
struct Empty {}

async fn status(daemon: Shared) -> Answer {
    json(daemon.status().await?)
}

async fn cluster_status(daemon: Shared) -> Answer {
    let view = daemon.core.current_view()?;
    let own = daemon.status().await?;
    json(weft_inspect::hosts::collect(&daemon.core, &view, &own).await)
}

async fn peers(daemon: Shared) -> Answer {
    json(daemon.peers().rows().await?)
}

async fn measured_peers(daemon: Shared) -> Answer {
    json(daemon.peers().measure().await?)
}

async fn firewall(daemon: Shared) -> Answer {
    let notes = daemon.kernel.status().notes;
    json(notes.iter().map(to_warning).collect::<Vec<_>>())
}

async fn endpoints(daemon: Shared) -> Answer {
    json(daemon.endpoints().await?)
}

async fn shared_names(daemon: Shared) -> Answer {
    let view = daemon.core.current_view()?;
    let notes = shared_names::of_view(&view);
    json(notes.iter().map(to_warning).collect::<Vec<_>>())
}

async fn nodes(daemon: Shared) -> Answer {
    json(daemon.nodes()?)
}

async fn ready(daemon: Shared, RawQuery(query): RawQuery) -> Answer {
    json(daemon.readiness(query.as_deref()).await)
}

async fn backup(daemon: Shared) -> Result<Vec<u8>, ApiError> {
    daemon.0.backup().await
}

async fn remove_node(daemon: Shared, Body(request): Body<RemoveRequest>) -> Answer {
    json(daemon.remove_node(request).await?)
}

async fn rekey(daemon: Shared) -> Answer {
    json(daemon.rekey().await?)
}

async fn rekeying(daemon: Shared) -> Answer {
    json(daemon.rekeying().await?)
}

async fn find_nodes(daemon: Shared, Body(request): Body<FindRequest>) -> Answer {
    lost::find_by(&daemon.core, &request.token, &request.via).await?;
    json(Empty {})
}

async fn leave(daemon: Shared) -> Answer {
    daemon.leave().await?;
    daemon.docker.leave().await?;
    json(Empty {})
}

/// Returns all services, or one with `?name=NAME`.
async fn services(daemon: Shared, RawQuery(query): RawQuery) -> Answer {
    let name = query
        .as_deref()
        .and_then(|query| query.strip_prefix("name="));
    json(match name {
        Some(name) => daemon.services_called(&label(name)?)?,
        None => daemon.service_rows()?,
    })
}

/// Returns the connections of all services' backends, or of one service's with `?name=NAME`.
async fn backends(daemon: Shared, RawQuery(query): RawQuery) -> Answer {
    let name = query
        .as_deref()
        .and_then(|query| query.strip_prefix("name="));
    let name = name.map(label).transpose()?;
    json(daemon.services().cluster_connections(name).await?)
}

async fn names(daemon: Shared) -> Answer {
    json(daemon.names()?)
}

async fn token(daemon: Shared, Body(request): Body<TokenRequest>) -> Answer {
    json(daemon.token(request).await?)
}

async fn call(daemon: Shared, Body(request): Body<CallRequest>) -> Answer {
    lost::call(&daemon.core, request).await?;
    json(Empty {})
}

async fn attach(daemon: Shared, Body(mut request): Body<AttachRequest>) -> Answer {
    if let Some(kubernetes) = daemon.kubernetes.get() {
        kubernetes.admit(&mut request).await?;
    }

    let is_of_runtime = request.container_id.is_some();
    let attacher = daemon.attacher();
    let attached = attacher.attach(request).await?;

    if is_of_runtime {
        tokio::spawn(attacher.clone().add_engine_details(attached.id));
        tokio::spawn(attacher.settle_container(attached.id));
    }
    json(attached)
}

async fn attach_external(daemon: Shared, Body(request): Body<ExternalRequest>) -> Answer {
    json(daemon.externals.attach(&daemon.attacher(), request).await?)
}

async fn revoke(daemon: Shared, Body(request): Body<RevokeRequest>) -> Answer {
    json(daemon.externals.revoke(&request.device).await?)
}

async fn detach(daemon: Shared, Body(request): Body<DetachRequest>) -> Answer {
    match daemon.externals.detach(&request.which).await? {
        Some(detached) => json(detached),
        None => json(daemon.attacher().detach(request.which).await?),
    }
}

async fn check(daemon: Shared, Body(request): Body<CheckRequest>) -> Answer {
    json(daemon.attacher().check(request.which).await?)
}

async fn drain(daemon: Shared, Body(request): Body<DrainRequest>) -> Answer {
    json(daemon.services().drain(request).await?)
}

async fn flows(daemon: Shared, RawQuery(query): RawQuery) -> Answer {
    let with_ended = query.as_deref() == Some("ended");
    json(daemon.flows().list(with_ended).await?)
}

async fn map(daemon: Shared) -> Answer {
    json(daemon.flows().map().await?)
}

async fn top(daemon: Shared, Body(request): Body<TopRequest>) -> Answer {
    let kind = [(CONTENT_TYPE, "application/jsonl")];
    let lines = axum::body::Body::new(daemon.flows().top(request).await?);
    Ok((kind, lines).into_response())
}

async fn paths(daemon: Shared) -> Answer {
    json(daemon.peers().mesh().await?)
}

async fn usual_placement(daemon: Shared) -> Answer {
    json(
        daemon
            .flows()
            .placement(&daemon.peers(), PlacementRequest::default())
            .await?,
    )
}

async fn placement(daemon: Shared, Body(request): Body<PlacementRequest>) -> Answer {
    json(daemon.flows().placement(&daemon.peers(), request).await?)
}

async fn bench(daemon: Shared, Body(request): Body<BenchRequest>) -> Answer {
    json(daemon.bencher().measure(request).await?)
}

async fn bench_progress() -> Answer {
    json(bench::progress())
}

async fn end_bench() -> Answer {
    bench::abort();
    json(Empty {})
}

async fn tap(daemon: Shared, Body(request): Body<TapRequest>) -> Answer {
    let view = daemon.core.current_view()?;
    let netns = daemon.setup.netns.clone();
    json(tap::tap(&view, &daemon.event_log, netns, &request)?)
}

async fn stored_events(daemon: Shared) -> Answer {
    json(daemon.event_log.events(EventsRequest::default()).await?)
}

async fn events(daemon: Shared, Body(request): Body<EventsRequest>) -> Answer {
    json(daemon.event_log.events(request).await?)
}

async fn why(daemon: Shared, Body(request): Body<WhyRequest>) -> Answer {
    json(daemon.tracer().await.why(request).await?)
}

async fn create_service(daemon: Shared, Body(spec): Body<ServiceSpec>) -> Answer {
    let service = daemon.services().create_service(spec).await?;
    json(daemon.service_row(&service)?)
}

async fn update_service(
    daemon: Shared,
    UrlPath(name): UrlPath<String>,
    Body(spec): Body<ServiceSpec>,
) -> Answer {
    if name != spec.name.as_str() {
        return Err(ApiError::new(
            ErrorKind::Invalid,
            "the names in path and body differ",
        ));
    }

    let service = daemon.services().update_service(spec).await?;
    json(daemon.service_row(&service)?)
}

async fn remove_service(daemon: Shared, UrlPath(name): UrlPath<String>) -> Answer {
    daemon.services().remove_service(label(&name)?).await?;
    json(Empty {})
}

async fn networks(daemon: Shared) -> Answer {
    json(daemon.networks()?)
}

async fn create_network(daemon: Shared, Body(spec): Body<NetworkSpec>) -> Answer {
    json(daemon.services().create_network(spec).await?)
}

async fn remove_network(daemon: Shared, UrlPath(name): UrlPath<String>) -> Answer {
    daemon.services().remove_network(label(&name)?).await?;
    json(Empty {})
}

async fn ports(daemon: Shared) -> Answer {
    json(daemon.publisher().list().await?)
}

async fn local_ports(daemon: Shared) -> Answer {
    json(daemon.publisher().list_of(&[]).await?)
}

async fn exposure(daemon: Shared, Body(request): Body<ExposureRequest>) -> Answer {
    json(request.answer(&*daemon.core.current_view()?))
}

async fn release_port(daemon: Shared, Body(request): Body<ReleaseRequest>) -> Answer {
    json(daemon.publisher().release(request).await?)
}

async fn compose_engine(daemon: Shared) -> Answer {
    json(daemon.docker_driver().engine_state().await?)
}

async fn compose_projects(daemon: Shared) -> Answer {
    json(daemon.docker_driver().held_projects())
}

async fn compose_project(daemon: Shared, UrlPath(name): UrlPath<String>) -> Answer {
    json(daemon.docker_driver().project_state(&name)?)
}

async fn compose_replicas(daemon: Shared, UrlPath(name): UrlPath<String>) -> Answer {
    json(daemon.docker_driver().replicas(&name).await?)
}

async fn compose_vips(daemon: Shared, UrlPath(name): UrlPath<String>) -> Answer {
    json(daemon.docker_driver().project_vips(&name)?)
}

async fn compose_drain(daemon: Shared, Body(request): Body<EndingRequest>) -> Answer {
    json(daemon.services().drain_ending(request).await?)
}

async fn compose_plan(daemon: Shared, Body(plan): Body<PlanRequest>) -> Answer {
    daemon.docker_driver().plan_services(plan).await?;
    json(Empty {})
}

async fn compose_claim(daemon: Shared, Body(request): Body<ClaimRequest>) -> Answer {
    let driver = daemon.docker_driver();
    json(to_the_end(async move { driver.claim_homes(request).await }).await?)
}

async fn compose_vacate(daemon: Shared, Body(request): Body<VacateRequest>) -> Answer {
    json(daemon.docker_driver().vacate_homes(request).await?)
}

async fn compose_hold(daemon: Shared, Body(request): Body<HoldRequest>) -> Answer {
    let services = daemon.services();
    let driver = daemon.docker_driver();
    json(to_the_end(async move { driver.hold(&services, request).await }).await?)
}

async fn compose_release(daemon: Shared, Body(request): Body<LeaveRequest>) -> Answer {
    let driver = daemon.docker_driver();
    json(to_the_end(async move { driver.release(request).await }).await?)
}

/// Continues even if the client disconnects, so that stopped containers start again.
async fn to_the_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    tokio::spawn(work).await.map_err(anyhow::Error::from)?
}

async fn multicast(daemon: Shared) -> Answer {
    json(daemon.multicast.groups()?)
}

async fn set_multicast(daemon: Shared, Body(spec): Body<MulticastSpec>) -> Answer {
    json(daemon.services().set_multicast(spec).await?)
}

async fn policy(daemon: Shared) -> Answer {
    json(daemon.policy().list()?)
}

async fn add_rule(daemon: Shared, Body(rule): Body<Rule>) -> Answer {
    json(
        daemon
            .policy()
            .change_policy_once(PolicyChange::Allow(rule))
            .await?,
    )
}

async fn remove_rule(daemon: Shared, Body(rule): Body<Rule>) -> Answer {
    daemon
        .policy()
        .change_policy_once(PolicyChange::Remove(rule))
        .await?;
    json(Empty {})
}

async fn suggestions(daemon: Shared) -> Answer {
    json(daemon.policy().suggestions().await?)
}

async fn explain(daemon: Shared, Body(requested): Body<Rule>) -> Answer {
    json(daemon.policy().explain(&requested).await?)
}

async fn set_policy_mode(daemon: Shared, Body(set): Body<ModeSpec>) -> Answer {
    daemon
        .policy()
        .change_policy_once(PolicyChange::Mode(set.clone()))
        .await?;
    json(set)
}

async fn change_policy(daemon: Shared, Body(changes): Body<PolicyChanges>) -> Answer {
    json(daemon.policy().change_policy(changes).await?)
}

async fn add_name(daemon: Shared, Body(spec): Body<NameSpec>) -> Answer {
    json(daemon.services().add_name(spec).await?)
}

async fn remove_name(
    daemon: Shared,
    UrlPath(name): UrlPath<String>,
    RawQuery(query): RawQuery,
) -> Answer {
    let name = name.parse().map_err(|error: NameError| invalid(error))?;
    let ip = query
        .as_deref()
        .and_then(|query| query.strip_prefix("ip="))
        .map(str::parse)
        .transpose()
        .map_err(|_| invalid("ip must be an IPv4 or IPv6 address"))?;

    daemon.services().remove_name(name, ip).await?;
    json(Empty {})
}

async fn down(daemon: Shared) -> Answer {
    let _paused = daemon.docker.pause_starts().await;
    if let Err(error) = daemon.docker.remove_unused_networks().await {
        warn!(%error, "can't remove the cluster's networks from Docker");
    }
    daemon.down().await?;
    json(Empty {})
}

async fn objects(daemon: Shared) -> Answer {
    json(Objects::of(&*daemon.core.current_view()?))
}

async fn rehearse(daemon: Shared, Body(changes): Body<Vec<Change>>) -> Answer {
    json(daemon.services().rehearse(changes).await)
}

async fn config(daemon: Shared) -> Answer {
    let view = daemon.core.current_view()?;
    let mut all = daemon.setup.settings.clone();
    settings::set_stored(&mut all, "name", &node_name(&view, &view.me));
    settings::set_stored(&mut all, "range", &view.plan.range);
    json(all)
}

async fn requested(daemon: Shared) -> Answer {
    json(daemon.setup.requested.clone())
}

async fn handover(daemon: Shared, mut request: Request) -> Answer {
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

fn label(text: &str) -> Result<Label, ApiError> {
    Label::parse(text).map_err(invalid)
}

fn invalid(reason: impl ToString) -> ApiError {
    ApiError::new(ErrorKind::Invalid, reason.to_string())
}
