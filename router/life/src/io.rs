//! Inputs and outputs of [`Life`](crate::Life).

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use weft_core::node::CommandError;
use weft_core::store::Batch;
use weft_model::objects::{AttachRequest, Attached, Details, Endpoint, Target, Which};
use weft_model::{EndpointId, NetworkName};

use crate::{Attachment, Attachments, Namespace};

/// Identifies a request or a repair. A job has at most one unfinished action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(pub(crate) u64);

/// A network namespace, and the path or process that leads to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub target: Target,
    /// `None` if it can't be identified.
    pub namespace: Option<Namespace>,
}

impl Place {
    pub fn of(attachment: &Attachment) -> Self {
        Self {
            target: attachment.target.clone(),
            namespace: attachment.namespace().cloned(),
        }
    }
}

/// Requests for one endpoint or namespace run in the order of their arrival. Those that end
/// something succeed if it has ended already.
#[derive(Clone, Debug)]
pub enum Request {
    /// Gives a namespace an address, rules and an interface.
    Attach {
        request: Arc<AttachRequest>,
        namespace: Option<Namespace>,
        details: Arc<Details>,
    },
    /// Lists the matching attachments, including those of earlier requests that still run.
    Find(Which),
    Detach(EndpointId),
    /// The container's engine runs it in this namespace now.
    Restart(EndpointId, Place),
    /// Adapts routes and names to the container's other interfaces.
    Adapt(EndpointId),

    /// Docker needs an address for a container.
    Reserve {
        network: NetworkName,
        ip: Option<Ipv4Addr>,
    },
    /// Like `Reserve`, with the address that a stopped container has kept.
    Reuse(EndpointId),
    /// Docker returns an address that it has not [assigned](crate::Life::assign).
    Unreserve(EndpointId),
    /// Docker needs an interface, which it moves into the namespace at the path `sandbox`.
    Join {
        id: EndpointId,
        sandbox: String,
    },
    /// Docker has deleted its endpoint.
    Ended {
        id: EndpointId,
        docker_id: String,
    },
    /// Frees an address if it is still kept for this container.
    Free {
        id: EndpointId,
        container: String,
    },

    /// Waits until all other jobs have ended, except those that wait for Docker.
    Settle,
}

#[derive(Clone, Debug, Default)]
pub enum Reply {
    #[default]
    Done,
    Attached(Attached),
    Found(Vec<EndpointId>),
    Reserved(Endpoint),
    /// Name of the interface that Docker must move.
    Joined(String),
}

/// Work that takes time, and can fail.
#[derive(Clone, Debug)]
pub enum Action {
    /// Admits the ports, and creates the record. Results in [`Outcome::Allocated`].
    Allocate(Arc<AttachRequest>),
    /// Like `Allocate`, without names and labels.
    Reserve {
        network: NetworkName,
        ip: Option<Ipv4Addr>,
    },
    /// Replaces the record's names and labels. Fails instead of waiting for a disk that lags.
    Describe(Endpoint),
    /// Removes the record, and frees its address.
    Release(EndpointId),
    EndDrain(EndpointId),

    /// Waits until the rules for the present records are in force.
    AwaitRules,
    /// Opens the published ports of the present records.
    OpenPorts,

    /// Fails if the namespace has ended.
    CheckNamespace(Place),
    /// Fails if the interface is missing.
    CheckInterface(EndpointId),
    /// Creates the interface in a namespace. Results in [`Outcome::Created`].
    CreateInside {
        endpoint: Endpoint,
        ifname: String,
        place: Place,
    },
    /// Creates the interface on the host. Results in [`Outcome::CreatedOnHost`].
    CreateOnHost(Endpoint),
    /// Waits until Docker has moved the interface, and completes its configuration. Results in
    /// [`Outcome::Moved`] or [`Outcome::Interrupted`].
    AwaitMove(EndpointId),
    /// Succeeds if the interface is missing.
    RemoveInterface(EndpointId),
    /// Removes the interfaces that belong to none of these endpoints.
    RemoveOtherInterfaces(Vec<EndpointId>),
    /// Deletes the attachment's connection tracking entries, and has their other ends notified.
    EndConnections(EndpointId),

    /// Starts the name server inside the container, if it needs one.
    BeginNames(EndpointId),
    EndNames(EndpointId),
    /// Updates the routes of the other attachments in the same namespace.
    RouteOthers(EndpointId),
    /// See [`Request::Adapt`].
    Adapt(EndpointId),
}

impl Action {
    /// Completes "can't" in the log.
    pub(crate) fn purpose(&self) -> &'static str {
        match self {
            Self::Allocate(_) | Self::Reserve { .. } => "assign an address",
            Self::Describe(_) => "update the container's names yet",
            Self::Release(_) => "release the address",
            Self::EndDrain(_) => "end the container's drain",
            Self::AwaitRules => "apply the container's rules",
            Self::OpenPorts => "open the container's ports",
            Self::CheckNamespace(_) | Self::CheckInterface(_) => "find the container",
            Self::CreateInside { .. } | Self::CreateOnHost(_) => "create the container's interface",
            Self::AwaitMove(_) => "configure the container's interface",
            Self::RemoveInterface(_) | Self::RemoveOtherInterfaces(_) => "remove an interface",
            Self::EndConnections(_) => "remove the container's connection tracking entries",
            Self::BeginNames(_) | Self::EndNames(_) => "change the container's name server",
            Self::RouteOthers(_) | Self::Adapt(_) => "update the container's routes",
        }
    }
}

/// Result of an [`Action`] that has not failed.
#[derive(Clone, Debug)]
pub enum Outcome {
    Done,
    Allocated(Endpoint),
    Created(Attached),
    CreatedOnHost {
        attached: Attached,
        name: String,
    },
    Moved {
        namespace: Option<Namespace>,
        ifname: String,
    },
    Interrupted,
}

/// The caller must begin these in order, and without waiting.
#[derive(Debug)]
pub enum Output {
    /// The new attachments, for readers and for later actions.
    Publish(Arc<Attachments>),
    Store(Batch),
    /// All endpoints that must get no traffic, although they have a record.
    Exclude(BTreeSet<EndpointId>),
    /// The result goes to [`Life::on_outcome`](crate::Life::on_outcome).
    Act(JobId, Action),
    /// Asks the job's [`Action::AwaitMove`] to end.
    Interrupt(JobId),
    /// The job's changes should share one pass of the kernel thread, up to its next
    /// [`Action::AwaitRules`] or its answer.
    SharePass(JobId),
    /// Asks which of these endpoints have no interface. The result goes to
    /// [`Life::on_missing`](crate::Life::on_missing).
    ListMissing(BTreeSet<EndpointId>),
    /// Each job has exactly one.
    Answer(JobId, Result<Reply, CommandError>),
}
