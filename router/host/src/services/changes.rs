//! Checks and makes the changes of `weft apply`.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use weft_core::node::{Command, Rehearsal, Reply};
use weft_model::binding::bind_rules;
use weft_model::objects::{Labels, ServiceSpec};

use super::Services;
use super::objects::{Change, Refusal};
use crate::error::{ApiError, unexpected};
use crate::policy::bindings::stored_view;
use crate::portions::divide;

/// Changes that wait for the disk or for other members at a time. A member checks at most twice as
/// many ports at once.
const MAX_CONCURRENT: usize = 32;
/// Most ports of several services in one question to the other members.
const MAX_PORTS: usize = 32;

/// A service, with the position of its change.
type Listed<'a> = (usize, &'a ServiceSpec);

impl Services {
    /// Checks changes in their order, and makes none. Returns the first that would be refused.
    pub async fn rehearse(&self, changes: Vec<Change>) -> Result<Option<Refusal>, ApiError> {
        self.request_labels(selectors(&changes)).await?;

        let mut rehearsal = Rehearsal::default();
        let mut services = Vec::new();
        let mut refused = None;
        for (index, change) in changes.iter().enumerate() {
            match self.rehearse_one(rehearsal, change.clone()).await {
                Ok(next) => rehearsal = next,
                Err(error) => {
                    refused = Some(refusal(index, error));
                    break;
                }
            }
            services.extend(change.service().map(|spec| (index, spec)));
        }
        Ok(self.first_with_used_port(services).await.or(refused))
    }

    /// Asks the other members. Their answer names no service, so a refused group is divided.
    async fn first_with_used_port(&self, services: Vec<Listed<'_>>) -> Option<Refusal> {
        let check = |group: &[Listed<'_>]| {
            let specs = group.iter().map(|(_, spec)| (*spec).clone());
            self.core.command(Command::CheckPublished(specs.collect()))
        };
        for group in divide(services, MAX_PORTS, |(_, spec)| spec.published().count()) {
            if check(&group).await.is_ok() {
                continue;
            }
            for (index, spec) in group {
                if let Err(error) = check(&[(index, spec)]).await {
                    return Some(refusal(index, error.into()));
                }
            }
        }
        None
    }

    async fn rehearse_one(&self, before: Rehearsal, change: Change) -> Result<Rehearsal, ApiError> {
        let command = Command::Rehearse(before, Box::new(self.command_for(change).await?));
        match self.core.command(command).await? {
            Reply::Rehearsed(after) => Ok(after),
            other => Err(unexpected(&other)),
        }
    }

    /// Makes changes that don't depend on each other, and returns those that were refused. They
    /// share the writes to the disk and the update of the rules.
    pub async fn make(&self, changes: Vec<Change>) -> Result<Vec<Refusal>, ApiError> {
        self.request_labels(selectors(&changes)).await?;
        let needs_rules = changes.iter().any(Change::is_of_service);
        let commands = stream::iter(changes).then(|change| self.command_for(change));
        let commands: Vec<_> = commands.collect().await;

        let run = |(index, command): (usize, Result<Command, ApiError>)| async move {
            let result = async { Ok(self.core.command(command?).await?) }.await;
            result.err().map(|error| refusal(index, error))
        };
        let results = stream::iter(commands).enumerate().map(run);
        let results: Vec<_> = results.buffered(MAX_CONCURRENT).collect().await;

        if needs_rules {
            self.publisher.serve().await?;
        }
        Ok(results.into_iter().flatten().collect())
    }

    /// Does this host's part of a change's checks.
    async fn command_for(&self, change: Change) -> Result<Command, ApiError> {
        Ok(match change {
            Change::CreateNetwork(spec) => Command::CreateNetwork(spec, self.in_use(&[]).await?),
            Change::RemoveNetwork(name) => Command::RemoveNetwork(name),
            Change::SetMulticast(spec) => Command::SetMulticast(spec.network, spec.multicast),
            Change::CreateService(spec) => Command::CreateService(self.admit_service(spec).await?),
            Change::UpdateService(spec) => Command::UpdateService(self.admit_service(spec).await?),
            Change::RemoveService(name) => Command::RemoveService(name),
            Change::AddName(spec) => Command::AddName(spec),
            Change::RemoveName(spec) => Command::RemoveName(spec.name, Some(spec.ip)),
            Change::Policy(changes) => {
                let view = stored_view(&self.core).await?;
                Command::ChangePolicy(bind_rules(&view, &changes).map_err(ApiError::invalid)?)
            }
        })
    }
}

fn selectors(changes: &[Change]) -> BTreeSet<Labels> {
    let services = changes.iter().filter_map(Change::service);
    services.map(|spec| spec.selector.clone()).collect()
}

fn refusal(index: usize, ApiError(cause): ApiError) -> Refusal {
    let error = cause.text;
    Refusal { index, error }
}
