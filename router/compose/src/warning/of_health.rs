//! Warnings about services that don't work.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::time::Duration;

use serde::Serialize;
use weft_model::control::SubjectKind;
use weft_model::health::{ContainerState, ServiceHealth, ServiceKind, Standing};
use weft_model::warning::{Class, Classified};

/// A restart or a replacement leaves a service without a container for about this long.
const GAP: Duration = Duration::from_secs(5);
/// On a busy host, `docker compose restart` leaves containers stopped for about this long.
const RESTART: Duration = Duration::from_secs(10);
/// A container may take this long to start.
const START: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HealthWarning {
    code: Code,
    /// Such as `shop/db`. For a whole project, only its name.
    service: String,
    serving: usize,
    stated: usize,
    #[serde(skip)]
    kind: ServiceKind,
    #[serde(skip)]
    text: String,
}

/// The codes never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Code {
    ServiceDown,
    CrashLoop,
    ServiceStopped,
    ServiceDegraded,
    NoBackend,
    ServiceUnknown,
    SlowStart,
    StoppedOnPurpose,
}

impl HealthWarning {
    /// `services` are those of [`crate::health::of_view`].
    pub fn all(services: &[ServiceHealth]) -> Vec<Self> {
        let of_docker = services
            .iter()
            .filter(|one| one.kind != ServiceKind::Service);
        let containers = of_docker.flat_map(|one| &one.containers);
        let named = containers.filter(|one| !one.state.serves());
        let named: BTreeSet<_> = named.flat_map(|one| &one.ips).collect();

        let mut stopped_projects = BTreeSet::new();
        let warnings = services.iter().filter_map(|service| {
            let mut warning = Self::of(service)?;
            if let Some((project, _)) = service
                .in_project()
                .filter(|_| service.state == Standing::Off)
            {
                warning.text = format!("all containers of project {project} are stopped");
                project.clone_into(&mut warning.service);
                return stopped_projects.insert(project).then_some(warning);
            }

            // A backend's own warning says all about a service that still serves.
            let mut amiss = service.containers.iter().filter(|one| !one.state.serves());
            let is_repeated = service.kind == ServiceKind::Service
                && service.serving > 0
                && amiss.all(|one| one.ips.iter().any(|ip| named.contains(ip)));
            (!is_repeated).then_some(warning)
        });
        warnings.collect()
    }

    fn of(service: &ServiceHealth) -> Option<Self> {
        let has = |state| service.containers.iter().any(|one| one.state == state);
        let code = match service.state {
            Standing::Down => Code::ServiceDown,
            Standing::CrashLoop => Code::CrashLoop,
            Standing::Stopped => Code::ServiceStopped,
            Standing::Degraded => Code::ServiceDegraded,
            Standing::NoBackend => Code::NoBackend,
            Standing::Unknown => Code::ServiceUnknown,
            Standing::Changing if has(ContainerState::Starting) => Code::SlowStart,
            Standing::Reduced => Code::StoppedOnPurpose,
            Standing::Off if has(ContainerState::Stopped) => Code::StoppedOnPurpose,
            _ => return None,
        };
        Some(Self {
            code,
            service: service.name.clone(),
            serving: service.serving,
            stated: service.stated,
            kind: service.kind,
            text: service.message(),
        })
    }

    /// Returns a name for the condition, and how long it must last to be a warning.
    pub fn patience(&self) -> (String, Duration) {
        let time = match self.code {
            Code::SlowStart => START,
            Code::ServiceStopped | Code::StoppedOnPurpose => RESTART,
            _ => GAP,
        };
        let is_note = self.code == Code::StoppedOnPurpose;
        (
            format!("{:?} {} {time:?} {is_note}", self.kind, self.service),
            time,
        )
    }
}

impl Classified for HealthWarning {
    fn class(&self) -> Class {
        let class = match self.code {
            Code::ServiceDown | Code::CrashLoop => Class::ERROR,
            Code::StoppedOnPurpose => Class::NOTE,
            Code::ServiceStopped
            | Code::ServiceDegraded
            | Code::NoBackend
            | Code::ServiceUnknown
            | Code::SlowStart => Class::WARNING,
        };
        class.about(SubjectKind::Service, &self.service)
    }
}

impl Display for HealthWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
