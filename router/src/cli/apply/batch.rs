//! Sends steps together whose order does not matter. A host updates its rules once for each batch,
//! and that takes time for all of its services.

use weft_client::{Client, routes};
use weft_host::services::objects::Refusal;
use weft_model::objects::{ServiceSpec, Span};

use super::step::Step;
use crate::cli::policy;

/// Keeps a request well below the client's timeout, also with distant hosts.
const MAX_STEPS: usize = 500;

/// The things that a step reads or changes.
enum Subject<'a> {
    /// A new or changed service, with its published ports before and after the step.
    Service(&'a str, Vec<Span>),
    RemovedService,
    AddedAddress,
    RemovedAddress,
    Other,
}

/// Returns how many of the first steps may be made in any order.
pub(super) fn length(steps: &[Step]) -> usize {
    let mut batch: Vec<Subject<'_>> = Vec::new();
    for subject in steps.iter().take(MAX_STEPS).map(Subject::of) {
        if !batch.iter().all(|earlier| subject.may_precede(earlier)) {
            break;
        }
        batch.push(subject);
    }
    batch.len()
}

/// Makes the changes of a batch, and returns the refused ones.
pub(super) fn send(batch: &[Step], client: &Client) -> anyhow::Result<Vec<Refusal>> {
    if let [Step::Policy(changes)] = batch {
        policy::warn_of(policy::submit(changes, false, client)?);
        return Ok(Vec::new());
    }
    let changes: Vec<_> = batch.iter().map(Step::change).collect();
    Ok(client.post(&routes::MAKE_CHANGES, &changes)?)
}

impl<'a> Subject<'a> {
    fn of(step: &'a Step) -> Self {
        let service = |specs: &[&'a ServiceSpec]| {
            let ports = specs.iter().flat_map(|spec| spec.published_spans());
            Self::Service(specs[0].name.as_str(), ports.collect())
        };
        match step {
            Step::CreateService(new) => service(&[new]),
            Step::UpdateService { old, new } => service(&[old, new]),
            Step::RemoveService(_) => Self::RemovedService,
            Step::AddName(_) => Self::AddedAddress,
            Step::RemoveName(_) => Self::RemovedAddress,
            Step::CreateNetwork(_)
            | Step::RemoveNetwork(_)
            | Step::SetMulticast(_)
            | Step::Policy(_) => Self::Other,
        }
    }

    fn may_precede(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Service(name, ports), Self::Service(other, others)) => {
                let is_shared = |port: &Span| others.iter().any(|one| one.meets(port).is_some());
                name != other && !ports.iter().any(is_shared)
            }
            (Self::RemovedService, Self::RemovedService)
            | (Self::AddedAddress, Self::AddedAddress)
            | (Self::RemovedAddress, Self::RemovedAddress) => true,
            _ => false,
        }
    }
}
