//! The routes of the control API that weft's own commands use.

use std::net::IpAddr;

use hyper::body::Bytes;
use serde::de::IgnoredAny;
use weft_host::config::Options;
use weft_host::config::settings::Setting;
use weft_host::services::objects::{Change, Objects, Refusal};
use weft_inspect::flows::lines::{Line, TopRequest};
use weft_inspect::flows::map::data::Map;
use weft_inspect::hosts::HostStatus;
use weft_model::Label;
use weft_model::compose::{
    ClaimRequest, Claimed, EndingRequest, EngineState, HoldRequest, LeaveRequest, Left, Moved,
    PlanRequest, ProjectState, ProjectVips, Replica, VacateRequest,
};
use weft_model::control::{
    CallRequest, FindRequest, PeerRow, Readiness, Status, TokenReply, TokenRequest, Warning,
};
use weft_model::diagnostics::bench::{Bench, BenchRequest, Progress};
use weft_model::diagnostics::mesh::Mesh;
use weft_model::diagnostics::placement::{Placement, PlacementRequest};
use weft_model::diagnostics::{Why, WhyRequest};
use weft_model::events::{Events, EventsRequest};
use weft_model::flows::FlowRow;
use weft_model::multicast::MulticastView;
use weft_model::objects::{
    AttachRequest, Attached, BoundName, CheckRequest, ConnectionReport, DetachRequest, Detached,
    DrainRequest, Drained, EndpointRow, Explanation, ExternalAttached, ExternalRequest, ModeSpec,
    MulticastSpec, NameRow, NameSpec, NetworkRow, NetworkSpec, NodeRow, PolicyChanges, PolicyView,
    PortReservation, Rekeying, ReleaseRequest, RemoveRequest, Removed, RevokeRequest, Revoked,
    Rule, RuleRow, ServiceRow, ServiceSpec, Suggestions,
};
use weft_model::ports::rows::PortList;
use weft_model::ports::{Exposure, ExposureRequest};
use weft_model::tap::{Tap, TapRequest};

use crate::route::{Delete, Empty, Get, Post, Put, Route};

// This host
pub const STATUS: Get<Status> = Route::at("/v1/status");
pub const CLUSTER_STATUS: Get<Vec<HostStatus>> = Route::at("/v1/status/cluster");
pub const READY: Get<Readiness> = Route::at("/v1/ready");
pub const LOCALLY_READY: Get<Readiness> = Route::at("/v1/ready?local");
pub const CONFIG: Get<Vec<Setting>> = Route::at("/v1/config");
pub const GIVEN_OPTIONS: Get<Options> = Route::at("/v1/asked");
pub const FIREWALL: Get<Vec<Warning>> = Route::at("/v1/firewall");
pub const BACKUP: Post<(), Bytes> = Route::at("/v1/backup");
pub const DOWN: Post<Empty, IgnoredAny> = Route::at("/v1/down");

// Members
pub const NODES: Get<Vec<NodeRow>> = Route::at("/v1/nodes");
pub const PEERS: Get<Vec<PeerRow>> = Route::at("/v1/peers");
pub const MEASURED_PEERS: Get<Vec<PeerRow>> = Route::at("/v1/peers/measured");
pub const TOKEN: Post<TokenRequest, TokenReply> = Route::at("/v1/token");
pub const CALL: Post<CallRequest, IgnoredAny> = Route::at("/v1/token/call");
pub const FIND_NODES: Post<FindRequest, IgnoredAny> = Route::at("/v1/nodes/find");
pub const REMOVE_NODE: Post<RemoveRequest, Removed> = Route::at("/v1/nodes/remove");
pub const REKEY: Post<(), Rekeying> = Route::at("/v1/nodes/rekey");
pub const REKEYING: Get<Rekeying> = Route::at("/v1/nodes/rekey");
pub const LEAVE: Post<Empty, IgnoredAny> = Route::at("/v1/leave");

// Endpoints
pub const ENDPOINTS: Get<Vec<EndpointRow>> = Route::at("/v1/endpoints");
pub const ATTACH: Post<AttachRequest, Attached> = Route::at("/v1/attach");
pub const ATTACH_EXTERNAL: Post<ExternalRequest, ExternalAttached> = Route::at("/v1/external");
pub const REVOKE: Post<RevokeRequest, Revoked> = Route::at("/v1/external/revoke");
pub const DETACH: Post<DetachRequest, Detached> = Route::at("/v1/detach");
pub const CHECK: Post<CheckRequest, Attached> = Route::at("/v1/check");
pub const DRAIN: Post<DrainRequest, Drained> = Route::at("/v1/drain");

// Services, networks, names and ports
pub const SERVICES: Get<Vec<ServiceRow>> = Route::at("/v1/services");
pub const CREATE_SERVICE: Post<ServiceSpec, ServiceRow> = Route::at("/v1/services");
pub const BACKENDS: Get<ConnectionReport> = Route::at("/v1/backends");
pub const NETWORKS: Get<Vec<NetworkRow>> = Route::at("/v1/networks");
pub const CREATE_NETWORK: Post<NetworkSpec, NetworkRow> = Route::at("/v1/networks");
pub const MULTICAST: Get<MulticastView> = Route::at("/v1/multicast");
pub const SET_MULTICAST: Post<MulticastSpec, MulticastSpec> = Route::at("/v1/multicast");
pub const NAMES: Get<Vec<NameRow>> = Route::at("/v1/names");
pub const ADD_NAME: Post<NameSpec, NameRow> = Route::at("/v1/names");
pub const SHARED_NAMES: Get<Vec<Warning>> = Route::at("/v1/shared-names");
pub const PORTS: Get<PortList> = Route::at("/v1/ports");
pub const LOCAL_PORTS: Get<PortList> = Route::at("/v1/ports/local");
pub const EXPOSURE: Post<ExposureRequest, Vec<Exposure>> = Route::at("/v1/ports/exposure");
pub const RELEASE_PORT: Post<ReleaseRequest, Vec<PortReservation>> = Route::at("/v1/ports/release");
pub const OBJECTS: Get<Objects> = Route::at("/v1/objects");
pub const CHECK_CHANGES: Post<Vec<Change>, Option<Refusal>> = Route::at("/v1/objects/check");

// Policy
pub const POLICY: Get<PolicyView> = Route::at("/v1/policy");
pub const SUGGESTIONS: Get<Suggestions> = Route::at("/v1/policy/suggestions");
pub const CHANGE_POLICY: Post<PolicyChanges, Vec<RuleRow>> = Route::at("/v1/policy/changes");
pub const SET_POLICY_MODE: Post<ModeSpec, ModeSpec> = Route::at("/v1/policy/mode");
pub const EXPLAIN: Post<Rule, Explanation> = Route::at("/v1/policy/explain");

// Diagnosis
pub const WHY: Post<WhyRequest, Why> = Route::at("/v1/why");
pub const FLOWS: Get<Vec<FlowRow>> = Route::at("/v1/flows");
pub const MAP: Get<Map> = Route::at("/v1/map");
pub const TOP: Post<TopRequest, Vec<Line>> = Route::at("/v1/top");
pub const TAP: Post<TapRequest, Tap> = Route::at("/v1/tap");
pub const PATHS: Get<Mesh> = Route::at("/v1/paths");
pub const PLACEMENT: Post<PlacementRequest, Placement> = Route::at("/v1/placement");
pub const STORED_EVENTS: Get<Events> = Route::at("/v1/events");
pub const EVENTS: Post<EventsRequest, Events> = Route::at("/v1/events");
pub const BENCH: Post<BenchRequest, Bench> = Route::at("/v1/bench");
pub const BENCH_PROGRESS: Get<Progress> = Route::at("/v1/bench");
pub const END_BENCH: Delete = Route::at("/v1/bench");

// Compose
pub const COMPOSE_ENGINE: Get<EngineState> = Route::at("/v1/compose/engine");
pub const COMPOSE_PROJECTS: Get<Vec<String>> = Route::at("/v1/compose/projects");
pub const COMPOSE_DRAIN: Post<EndingRequest, Drained> = Route::at("/v1/compose/drain");
pub const COMPOSE_PLAN: Post<PlanRequest, IgnoredAny> = Route::at("/v1/compose/plan");
pub const COMPOSE_CLAIM: Post<ClaimRequest, Claimed> = Route::at("/v1/compose/claim");
pub const COMPOSE_VACATE: Post<VacateRequest, Vec<String>> = Route::at("/v1/compose/vacate");
pub const COMPOSE_HOLD: Post<HoldRequest, Moved> = Route::at("/v1/compose/hold");
pub const COMPOSE_RELEASE: Post<LeaveRequest, Left> = Route::at("/v1/compose/release");

pub fn services_called(name: &Label) -> Get<Vec<ServiceRow>> {
    Route::built(format!("/v1/services?name={name}"))
}

pub fn backends_of(name: &Label) -> Get<ConnectionReport> {
    Route::built(format!("/v1/backends?name={name}"))
}

pub fn update_service(name: &Label) -> Put<ServiceSpec, ServiceRow> {
    Route::built(format!("/v1/services/{name}"))
}

pub fn remove_service(name: &Label) -> Delete {
    Route::built(format!("/v1/services/{name}"))
}

pub fn remove_network(name: &Label) -> Delete {
    Route::built(format!("/v1/networks/{name}"))
}

pub fn remove_name(name: &BoundName) -> Delete {
    Route::built(format!("/v1/names/{name}"))
}

pub fn remove_address(name: &BoundName, ip: IpAddr) -> Delete {
    Route::built(format!("/v1/names/{name}?ip={ip}"))
}

pub fn project(name: &str) -> Get<ProjectState> {
    of_project(name, "")
}

pub fn project_replicas(name: &str) -> Get<Vec<Replica>> {
    of_project(name, "/replicas")
}

pub fn project_vips(name: &str) -> Get<ProjectVips> {
    of_project(name, "/vips")
}

fn of_project<A>(name: &str, suffix: &str) -> Get<A> {
    let escaped: String = name.bytes().map(|byte| format!("%{byte:02x}")).collect();
    Route::built(format!("/v1/compose/projects/{escaped}{suffix}"))
}
