//! Decides the standing of a service from the states of its containers.

use std::collections::BTreeSet;

use weft_model::NodeName;
use weft_model::health::{ContainerHealth, ContainerState, ServiceHealth, ServiceKind, Standing};

use super::words::{advice, text};

/// One service with its containers on all hosts.
pub(super) struct Counted {
    pub(super) containers: Vec<ContainerHealth>,
    pub(super) stated: usize,
    pub(super) is_outdated: bool,
    /// A service that it depends on does not serve.
    pub(super) lacks_dependency: bool,
    /// The services that run and depend on it.
    pub(super) needed_by: Vec<String>,
}

/// The whole project, which shows what its users intend.
pub(super) struct Surroundings {
    /// A command deploys the project, or stops its containers one after the other.
    is_changing: bool,
    has_starting: bool,
    /// The hosts on which some container is meant to run.
    active: BTreeSet<NodeName>,
}

impl Surroundings {
    pub(super) fn of<'a>(
        all: impl Iterator<Item = &'a ContainerHealth> + Clone,
        has_rollout: bool,
    ) -> Self {
        let has = |state| all.clone().any(|one| one.state == state);
        let is_active =
            |one: &&ContainerHealth| !one.state.is_off() && one.state != ContainerState::Completed;
        Self {
            is_changing: has_rollout || has(ContainerState::Stopping),
            has_starting: has(ContainerState::Starting),
            active: all.filter(is_active).map(|one| one.node.clone()).collect(),
        }
    }
}

impl Counted {
    /// All of the containers are meant to serve.
    pub(super) fn all(containers: Vec<ContainerHealth>) -> Self {
        Self {
            stated: containers.len(),
            containers,
            is_outdated: false,
            lacks_dependency: false,
            needed_by: Vec::new(),
        }
    }

    pub(super) fn serving(&self) -> usize {
        self.containers
            .iter()
            .filter(|one| one.state.serves())
            .count()
    }

    fn standing(&self, around: &Surroundings) -> Standing {
        let mut containers = self.containers.iter();
        let Some(worst) = containers.clone().map(|one| one.state).min() else {
            return Standing::NoBackend;
        };
        let serving = self.serving();
        let is_changing = around.is_changing
            || (around.has_starting && self.lacks_dependency)
            || containers
                .clone()
                .any(|one| one.state == ContainerState::Starting);
        // `down` removes all containers of its host, so a single one is more likely a mistake.
        let is_missed = |one: &ContainerHealth| {
            one.state == ContainerState::Removed && around.active.contains(&one.node)
        };

        match worst {
            ContainerState::Completed => Standing::Completed,
            ContainerState::CrashLoop => Standing::CrashLoop,
            _ if serving >= self.stated && self.is_outdated && is_changing => Standing::Changing,
            _ if serving >= self.stated && self.is_outdated => Standing::Outdated,
            _ if serving >= self.stated => Standing::Ok,
            _ if worst.is_fault() && serving == 0 => Standing::Down,
            _ if worst.is_fault() => Standing::Degraded,
            ContainerState::Unknown => Standing::Unknown,
            _ if is_changing => Standing::Changing,
            _ if around.active.is_empty() => Standing::Off,
            _ if serving == 0 => Standing::Stopped,
            _ if containers.any(is_missed) => Standing::Degraded,
            _ => Standing::Reduced,
        }
    }

    pub(super) fn judge(
        mut self,
        name: String,
        kind: ServiceKind,
        around: &Surroundings,
    ) -> ServiceHealth {
        self.containers
            .sort_by(|a, b| (a.state, &a.node, &a.name).cmp(&(b.state, &b.node, &b.name)));
        let mut health = ServiceHealth {
            name,
            kind,
            state: self.standing(around),
            serving: self.serving(),
            stated: self.stated,
            containers: self.containers,
            text: String::new(),
            advice: None,
        };
        health.text = text(&health, &self.needed_by);
        health.advice = advice(&health);
        health
    }
}
