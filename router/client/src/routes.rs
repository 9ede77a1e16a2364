//! The routes of the control API. The daemon serves them from this table, and commands call them.

use std::net::IpAddr;

use hyper::Method;
use hyper::body::Bytes;
use weft_host::config::Options;
use weft_host::config::settings::Setting;
use weft_host::services::objects::{Change, Objects, Refusal};
use weft_inspect::flows::lines::{Line, TopRequest};
use weft_inspect::flows::map::data::Map;
use weft_inspect::hosts::HostStatus;
use weft_model::Label;
use weft_model::compose::{
    EndingRequest, EngineState, FactsRequest, HoldRequest, JobQuery, LeaveRequest, Left, Moved,
    PlanRequest, ProjectFacts, ProjectState, ProjectVips, Replica, Statement, TurnRequest,
    VacateRequest, VersionsRequest,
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
use weft_model::health::ServiceHealth;
use weft_model::multicast::MulticastView;
use weft_model::objects::Span;
use weft_model::objects::{
    AttachRequest, Attached, BoundName, CheckRequest, ConnectionReport, DetachRequest, Detached,
    DrainRequest, Drained, EndpointRow, Explanation, ExternalAttached, ExternalRequest,
    LevelRequest, ModeSpec, MulticastSpec, NameRow, NameSpec, NetworkRow, NetworkSpec, NodeRow,
    PolicyChanges, PolicyView, PortReservation, Rekeying, ReleaseRequest, RemoveRequest, Removed,
    RevokeRequest, Revoked, Rule, RuleRow, ServiceRow, ServiceSpec, Suggestions,
};
use weft_model::ports::exceptions::{Exception, ExceptionRequest};
use weft_model::ports::firewall::{FirewallQuery, Restrictions};
use weft_model::ports::rows::PortList;
use weft_model::ports::{Exposure, ExposureRequest, TakenPort};
use weft_model::tap::{Tap, TapRequest};

use crate::route::{Delete, Empty, Get, Post, Put, Route};

macro_rules! routes {
    ($($name:ident: $type:ty = $path:literal;)*) => {
        $(pub const $name: $type = Route::at($path);)*

        /// Returns the method and the path of each route.
        pub fn all() -> Vec<(Method, &'static str)> {
            vec![$(($name.method(), $path)),*]
        }
    };
}

routes! {
    // This host
    STATUS: Get<Status> = "/v1/status";
    CLUSTER_STATUS: Get<Vec<HostStatus>> = "/v1/status/cluster";
    HEALTH: Get<Vec<ServiceHealth>> = "/v1/health";
    READY: Get<Readiness> = "/v1/ready";
    CONFIG: Get<Vec<Setting>> = "/v1/config";
    GIVEN_OPTIONS: Get<Options> = "/v1/asked";
    FIREWALL: Get<Vec<Warning>> = "/v1/firewall";
    BACKUP: Post<Empty, Bytes> = "/v1/backup";
    DOWN: Post<Empty, Empty> = "/v1/down";
    HANDOVER: Post<Empty, Empty> = "/v1/handover";

    // Members
    NODES: Get<Vec<NodeRow>> = "/v1/nodes";
    PEERS: Get<Vec<PeerRow>> = "/v1/peers";
    MEASURED_PEERS: Get<Vec<PeerRow>> = "/v1/peers/measured";
    TOKEN: Post<TokenRequest, TokenReply> = "/v1/token";
    CALL: Post<CallRequest, Empty> = "/v1/token/call";
    FIND_NODES: Post<FindRequest, Empty> = "/v1/nodes/find";
    REMOVE_NODE: Post<RemoveRequest, Removed> = "/v1/nodes/remove";
    REKEY: Post<Empty, Rekeying> = "/v1/nodes/rekey";
    REKEYING: Get<Rekeying> = "/v1/nodes/rekey";
    START_LEVEL: Post<LevelRequest, Empty> = "/v1/nodes/level";
    LEAVE: Post<Empty, Empty> = "/v1/leave";

    // Endpoints
    ENDPOINTS: Get<Vec<EndpointRow>> = "/v1/endpoints";
    ATTACH: Post<AttachRequest, Attached> = "/v1/attach";
    ATTACH_EXTERNAL: Post<ExternalRequest, ExternalAttached> = "/v1/external";
    REVOKE: Post<RevokeRequest, Revoked> = "/v1/external/revoke";
    DETACH: Post<DetachRequest, Detached> = "/v1/detach";
    CHECK: Post<CheckRequest, Attached> = "/v1/check";
    DRAIN: Post<DrainRequest, Drained> = "/v1/drain";

    // Services, networks, names and ports
    SERVICES: Get<Vec<ServiceRow>> = "/v1/services";
    CREATE_SERVICE: Post<ServiceSpec, ServiceRow> = "/v1/services";
    UPDATE_SERVICE: Put<ServiceSpec, ServiceRow> = "/v1/services/{name}";
    REMOVE_SERVICE: Delete = "/v1/services/{name}";
    BACKENDS: Get<ConnectionReport> = "/v1/backends";
    NETWORKS: Get<Vec<NetworkRow>> = "/v1/networks";
    CREATE_NETWORK: Post<NetworkSpec, NetworkRow> = "/v1/networks";
    REMOVE_NETWORK: Delete = "/v1/networks/{name}";
    MULTICAST: Get<MulticastView> = "/v1/multicast";
    SET_MULTICAST: Post<MulticastSpec, MulticastSpec> = "/v1/multicast";
    NAMES: Get<Vec<NameRow>> = "/v1/names";
    ADD_NAME: Post<NameSpec, NameRow> = "/v1/names";
    REMOVE_NAME: Delete = "/v1/names/{name}";
    SHARED_NAMES: Get<Vec<Warning>> = "/v1/shared-names";
    PORTS: Get<PortList> = "/v1/ports";
    LOCAL_PORTS: Get<PortList> = "/v1/ports/local";
    EXPOSURE: Post<ExposureRequest, Vec<Exposure>> = "/v1/ports/exposure";
    TAKEN_PORTS: Post<ExposureRequest, Vec<TakenPort>> = "/v1/ports/taken";
    RESTRICTIONS: Post<FirewallQuery, Restrictions> = "/v1/ports/restrictions";
    EXCEPTIONS: Get<Vec<Exception>> = "/v1/ports/exceptions";
    DECIDE_EXCEPTION: Post<ExceptionRequest, Vec<Exception>> = "/v1/ports/exceptions/decide";
    PORT_READY: Post<Span, Readiness> = "/v1/ports/ready";
    RELEASE_PORT: Post<ReleaseRequest, Vec<PortReservation>> = "/v1/ports/release";
    OBJECTS: Get<Objects> = "/v1/objects";
    CHECK_CHANGES: Post<Vec<Change>, Option<Refusal>> = "/v1/objects/check";
    MAKE_CHANGES: Post<Vec<Change>, Vec<Refusal>> = "/v1/objects/changes";

    // Policy
    POLICY: Get<PolicyView> = "/v1/policy";
    ADD_RULE: Post<Rule, Option<RuleRow>> = "/v1/policy";
    REMOVE_RULE: Post<Rule, Empty> = "/v1/policy/remove";
    SUGGESTIONS: Get<Suggestions> = "/v1/policy/suggestions";
    CHANGE_POLICY: Post<PolicyChanges, Vec<RuleRow>> = "/v1/policy/changes";
    SET_POLICY_MODE: Post<ModeSpec, ModeSpec> = "/v1/policy/mode";
    EXPLAIN: Post<Rule, Explanation> = "/v1/policy/explain";

    // Diagnosis
    WHY: Post<WhyRequest, Why> = "/v1/why";
    FLOWS: Get<Vec<FlowRow>> = "/v1/flows";
    MAP: Get<Map> = "/v1/map";
    TOP: Post<TopRequest, Vec<Line>> = "/v1/top";
    TAP: Post<TapRequest, Tap> = "/v1/tap";
    PATHS: Get<Mesh> = "/v1/paths";
    USUAL_PLACEMENT: Get<Placement> = "/v1/placement";
    PLACEMENT: Post<PlacementRequest, Placement> = "/v1/placement";
    STORED_EVENTS: Get<Events> = "/v1/events";
    EVENTS: Post<EventsRequest, Events> = "/v1/events";
    BENCH: Post<BenchRequest, Bench> = "/v1/bench";
    BENCH_PROGRESS: Get<Progress> = "/v1/bench";
    END_BENCH: Delete = "/v1/bench";

    // Compose
    COMPOSE_ENGINE: Get<EngineState> = "/v1/compose/engine";
    COMPOSE_PROJECTS: Get<Vec<String>> = "/v1/compose/projects";
    COMPOSE_PROJECT: Get<ProjectState> = "/v1/compose/projects/{name}";
    COMPOSE_REPLICAS: Get<Vec<Replica>> = "/v1/compose/projects/{name}/replicas";
    COMPOSE_VIPS: Get<ProjectVips> = "/v1/compose/projects/{name}/vips";
    COMPOSE_DRAIN: Post<EndingRequest, Drained> = "/v1/compose/drain";
    COMPOSE_PLAN: Post<PlanRequest, Empty> = "/v1/compose/plan";
    COMPOSE_TURN: Post<TurnRequest, Option<String>> = "/v1/compose/turn";
    COMPOSE_LAYOUT: Post<Statement, ()> = "/v1/compose/layout";
    COMPOSE_FACTS: Post<FactsRequest, ProjectFacts> = "/v1/compose/facts";
    COMPOSE_VERSIONS: Post<VersionsRequest, ()> = "/v1/compose/versions";
    COMPOSE_JOB: Post<JobQuery, Option<Label>> = "/v1/compose/job";
    COMPOSE_VACATE: Post<VacateRequest, Vec<String>> = "/v1/compose/vacate";
    COMPOSE_HOLD: Post<HoldRequest, Moved> = "/v1/compose/hold";
    COMPOSE_RELEASE: Post<LeaveRequest, Left> = "/v1/compose/release";
}

pub fn locally_ready() -> Get<Readiness> {
    READY.with_query("local")
}

pub fn services_called(name: &Label) -> Get<Vec<ServiceRow>> {
    SERVICES.with_query(&format!("name={name}"))
}

pub fn backends_of(name: &Label) -> Get<ConnectionReport> {
    BACKENDS.with_query(&format!("name={name}"))
}

pub fn update_service(name: &Label) -> Put<ServiceSpec, ServiceRow> {
    UPDATE_SERVICE.named(name)
}

pub fn remove_service(name: &Label) -> Delete {
    REMOVE_SERVICE.named(name)
}

pub fn remove_network(name: &Label) -> Delete {
    REMOVE_NETWORK.named(name)
}

pub fn remove_name(name: &BoundName) -> Delete {
    REMOVE_NAME.named(name)
}

pub fn remove_address(name: &BoundName, ip: IpAddr) -> Delete {
    remove_name(name).with_query(&format!("ip={ip}"))
}

pub fn project(name: &str) -> Get<ProjectState> {
    COMPOSE_PROJECT.named(escaped(name))
}

pub fn project_replicas(name: &str) -> Get<Vec<Replica>> {
    COMPOSE_REPLICAS.named(escaped(name))
}

pub fn project_vips(name: &str) -> Get<ProjectVips> {
    COMPOSE_VIPS.named(escaped(name))
}

fn escaped(name: &str) -> String {
    name.bytes().map(|byte| format!("%{byte:02x}")).collect()
}
