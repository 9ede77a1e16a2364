//! The steps of each transition, in their order.

use std::sync::Arc;

use weft_model::EndpointId;
use weft_model::objects::{AttachRequest, Details, Endpoint, PUBLISH_LABEL, Target};

use super::entry::Phase;
use crate::{Action, Attachment, Origin, Place, State};

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Act(Action, OnFailure),
    Enter(Phase),
    /// Creates the row for the interface that the job has created.
    InsertRow {
        target: Target,
        origin: Origin,
        state: State,
        own_name_servers: bool,
    },
    /// Updates the row with the interface that the job has created in this place.
    MoveRow(Place),
    ReplaceRow(Attachment),
    DeleteRow,
    /// Deletes the row of a kept address, and remembers it in case the start fails.
    LendRow,
    ForgetLentRow,
    StoreDetails(Arc<Details>),
    /// Gives the record these names and labels: now, or as soon as the core accepts them.
    Describe(Endpoint),
    /// Gives Docker this endpoint.
    Reserve(Endpoint),
    SharePass,
    /// Answers before the remaining steps.
    Answer,
    Log(&'static str),
}

/// How a job continues after an action has failed.
#[derive(Clone, Debug)]
pub(crate) enum OnFailure {
    /// With the next step. The caller gets no error.
    Ignore,
    /// With the next step.
    Report,
    /// It ends. The phase tells a later repair what is left.
    Abort,
    /// It detaches the container.
    Leave,
    /// It treats the container as ended.
    End,
    /// It creates a new interface there. The caller gets no error.
    Restart(Place),
}

pub(super) fn attempt(action: Action) -> Step {
    Step::Act(action, OnFailure::Ignore)
}

fn report(action: Action) -> Step {
    Step::Act(action, OnFailure::Report)
}

pub(super) fn require(action: Action) -> Step {
    Step::Act(action, OnFailure::Abort)
}

/// The way in for commands and runtimes, once the record exists.
pub(super) fn attach(
    request: &AttachRequest,
    place: Place,
    details: Arc<Details>,
    endpoint: Endpoint,
) -> Vec<Step> {
    let id = endpoint.id;
    let or_leave = |action| Step::Act(action, OnFailure::Leave);
    let insert_row = Step::InsertRow {
        target: place.target.clone(),
        origin: Origin::of(
            request.container_id.as_deref(),
            request.engine,
            request.labels.clone(),
        ),
        state: State::inside(place.namespace.clone()),
        own_name_servers: request.own_name_servers,
    };
    let ifname = request.ifname.clone();

    let mut steps = vec![
        Step::Enter(Phase::Connecting),
        Step::StoreDetails(details),
        // The rules that police an address must exist before the interface that has it.
        or_leave(Action::AwaitRules),
        Step::SharePass,
        or_leave(Action::CreateInside {
            endpoint,
            ifname,
            place,
        }),
        insert_row,
    ];
    if request.labels.contains_key(PUBLISH_LABEL) {
        steps.push(or_leave(Action::OpenPorts));
    }
    steps.extend([
        or_leave(Action::AwaitRules),
        attempt(Action::BeginNames(id)),
        Step::Enter(Phase::Running),
        Step::Log("attached"),
    ]);
    steps
}

/// Docker's shortcut on the way in. It does not wait for the rules, because Docker takes much
/// longer to start the first process. Until then, the filter drops the interface's packets.
pub(super) fn join(endpoint: Endpoint, docker_id: String, sandbox: String) -> Vec<Step> {
    let id = endpoint.id;
    vec![
        require(Action::CreateOnHost(endpoint)),
        Step::InsertRow {
            target: Target::Netns(sandbox),
            origin: Origin::DockerEndpoint {
                id: docker_id,
                owner: None,
            },
            state: State::Starting,
            own_name_servers: true,
        },
        Step::Enter(Phase::Starting),
        Step::Log("attached for Docker"),
        // From Docker 28 on, the namespace exists already, and the first process waits for the
        // answer.
        attempt(Action::BeginNames(id)),
    ]
}

pub(super) fn await_move(id: EndpointId) -> Vec<Step> {
    // The container runs even if weft's part of the configuration fails.
    vec![attempt(Action::AwaitMove(id)), Step::Enter(Phase::Running)]
}

/// Replaces the interface of a running container, which has lost it or has got another address.
pub(super) fn reconnect(row: &Attachment, endpoint: Endpoint) -> Vec<Step> {
    let place = Place::of(row);
    let mut steps = vec![
        Step::Act(Action::CheckNamespace(place.clone()), OnFailure::End),
        require(Action::AwaitRules),
        Step::Enter(Phase::Connecting),
        Step::Act(Action::RemoveInterface(endpoint.id), OnFailure::End),
        attempt(Action::EndConnections(endpoint.id)),
    ];
    steps.extend(connect_again(row, endpoint, place));
    steps.push(Step::Log("attached again"));
    steps
}

/// Gives a container its address and names back in a new namespace.
pub(super) fn restart(row: &Attachment, record: &Endpoint, place: Place) -> Vec<Step> {
    let id = record.id;
    let endpoint = with_names(row, record);
    let mut steps = vec![
        Step::Enter(Phase::Connecting),
        attempt(Action::EndDrain(id)),
        // The old namespace may still exist.
        Step::Act(Action::RemoveInterface(id), OnFailure::End),
        Step::Act(Action::AwaitRules, OnFailure::End),
    ];
    steps.extend(connect_again(row, endpoint.clone(), place));
    steps.extend(describe(endpoint));
    steps.push(Step::Log("container started again; attached"));
    steps
}

/// Handles a start in the namespace that the row has. It can still be a new one, because the kernel
/// reuses their numbers.
pub(super) fn confirm_start(row: &Attachment, record: &Endpoint, place: Place) -> Vec<Step> {
    let check = Action::CheckInterface(record.id);
    let mut steps = vec![Step::Act(check, OnFailure::Restart(place))];
    // The previous daemon may have ended between the interface and the names.
    if record.is_blank() {
        steps.extend(describe(with_names(row, record)));
    }
    steps
}

fn connect_again(row: &Attachment, endpoint: Endpoint, place: Place) -> [Step; 6] {
    let id = endpoint.id;
    let create = Action::CreateInside {
        endpoint,
        ifname: row.attached.ifname.clone(),
        place: place.clone(),
    };
    [
        Step::SharePass,
        Step::Act(create, OnFailure::End),
        Step::MoveRow(place),
        Step::Enter(Phase::Running),
        report(Action::AwaitRules),
        attempt(Action::BeginNames(id)),
    ]
}

pub(super) fn describe(endpoint: Endpoint) -> Vec<Step> {
    let has_ports = endpoint.labels.contains_key(PUBLISH_LABEL);
    let mut steps = vec![Step::Describe(endpoint)];
    if has_ports {
        steps.push(report(Action::OpenPorts));
    }
    steps.push(report(Action::AwaitRules));
    steps
}

/// Leaves a container only its address. `kept` replaces its row.
pub(super) fn stop(
    id: EndpointId,
    record: Option<&Endpoint>,
    kept: Option<Attachment>,
) -> Vec<Step> {
    let mut steps = vec![Step::Enter(Phase::Stopping)];
    steps.extend(kept.map(Step::ReplaceRow));
    steps.extend([
        attempt(Action::EndNames(id)),
        attempt(Action::EndConnections(id)),
    ]);
    steps.extend(record.map(without_names).map(Step::Describe));
    steps.extend([
        require(Action::RemoveInterface(id)),
        Step::Enter(Phase::Stopped),
        Step::Log("container stopped; keeps its address"),
    ]);
    steps
}

/// Turns a kept address into a reservation.
pub(super) fn reuse(record: &Endpoint) -> Vec<Step> {
    let id = record.id;
    vec![
        // The last run may have had it as a second address, whose end weft has not noticed yet.
        Step::Enter(Phase::Stopping),
        require(Action::RemoveInterface(id)),
        attempt(Action::EndNames(id)),
        attempt(Action::EndDrain(id)),
        Step::LendRow,
        Step::Reserve(without_names(record)),
    ]
}

/// The way out.
pub(super) fn leave(id: EndpointId) -> Vec<Step> {
    let mut steps = vec![
        Step::Enter(Phase::Leaving),
        attempt(Action::EndNames(id)),
        Step::SharePass,
    ];
    steps.extend(remove(id, Some(Action::RouteOthers(id))));
    steps.push(report(Action::AwaitRules));
    steps
}

/// Docker's shortcut on the way out, also for endpoints that never had a container. A container that
/// starts again may request the same address, so this waits neither for rules nor for the name
/// server. The rules are updated before another container can get the address.
pub(super) fn leave_at_once(id: EndpointId) -> Vec<Step> {
    let mut steps = vec![Step::Enter(Phase::Leaving)];
    steps.extend(remove(id, None));
    steps.extend([Step::Answer, attempt(Action::EndNames(id))]);
    steps
}

fn remove(id: EndpointId, routes: Option<Action>) -> Vec<Step> {
    let mut steps = vec![
        // The address must not be free while an interface has it.
        require(Action::RemoveInterface(id)),
        report(Action::EndConnections(id)),
    ];
    steps.extend(routes.map(attempt));
    // A crash between these two leaves an orphan, which the next daemon releases.
    steps.extend([Step::DeleteRow, attempt(Action::Release(id))]);
    steps
}

fn with_names(row: &Attachment, record: &Endpoint) -> Endpoint {
    Endpoint {
        names: row.attached.names.clone(),
        labels: row.origin.labels().into(),
        ..record.clone()
    }
}

fn without_names(record: &Endpoint) -> Endpoint {
    Endpoint {
        names: Vec::new(),
        labels: Default::default(),
        ..record.clone()
    }
}
