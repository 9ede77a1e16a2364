//! Notes on rules and services whose names cover several Compose projects. That may be intended, so
//! they are no warnings.

use std::fmt;

use serde::Serialize;
use weft_model::admissions::{declared_clients, meant_client};
use weft_model::control::SubjectKind;
use weft_model::objects::{ALLOW_FROM_LABEL, SERVICE_LABEL};
use weft_model::shared_names::SharedName;
use weft_model::view::View;
use weft_model::warning::{Class, Classified};
use weft_model::{Label, ServiceName, command};

#[derive(Debug, Serialize)]
#[serde(tag = "code", rename = "name-spans-projects")]
pub struct SharedNameNote {
    #[serde(flatten)]
    used_by: UsedBy,
    #[serde(flatten)]
    shared: SharedName,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum UsedBy {
    Rule { rule: String },
    Service { service: ServiceName },
    DeclaredService { service: ServiceName },
    Declaration { container: Label },
}

pub fn of_view(view: &View) -> Vec<SharedNameNote> {
    let mut notes = Vec::new();
    let mut note = |used_by, shared: Option<SharedName>| {
        notes.extend(shared.map(|shared| SharedNameNote { used_by, shared }));
    };

    for rule in &view.rules {
        for end in [&rule.from, &rule.to.at] {
            let rule = rule.shown().to_string();
            note(UsedBy::Rule { rule }, SharedName::of_selector(view, end));
        }
    }

    for one in &view.services {
        let service = one.spec.name.clone();
        let used_by = match one.is_declared() {
            true => UsedBy::DeclaredService { service },
            false => UsedBy::Service { service },
        };
        note(used_by, SharedName::of_service(view, one));
    }

    for own in view.endpoints.iter().filter(|e| e.node == view.me) {
        for (client, _) in declared_clients(own) {
            let container = own.called();
            note(
                UsedBy::Declaration { container },
                SharedName::of_selector(view, &meant_client(view, own, client)),
            );
        }
    }
    notes
}

impl fmt::Display for SharedNameNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shared = &self.shared;
        match &self.used_by {
            UsedBy::Rule { rule } => write!(f, "in the rule \"{rule}\", {}", shared.advice()),
            UsedBy::Declaration { container } => {
                write!(
                    f,
                    "in {ALLOW_FROM_LABEL} of {container}, {}",
                    shared.advice()
                )
            }
            UsedBy::Service { service } => write!(
                f,
                "service {shared}; for one of them: {}",
                command!(
                    "weft service update {} --select {}",
                    service,
                    shared.pattern()
                )
            ),
            UsedBy::DeclaredService { .. } => write!(
                f,
                "service {shared}; to separate them, give each another name in {SERVICE_LABEL}"
            ),
        }
    }
}

impl Classified for SharedNameNote {
    fn class(&self) -> Class {
        match &self.used_by {
            UsedBy::Rule { rule } => Class::NOTE.about(SubjectKind::Rule, rule),
            UsedBy::Service { service } | UsedBy::DeclaredService { service } => {
                Class::NOTE.about(SubjectKind::Service, service)
            }
            UsedBy::Declaration { container } => {
                Class::NOTE.about(SubjectKind::Container, container)
            }
        }
    }
}
