//! Names that a project's file has, but none of its containers. They never resolve to another
//! project. Anything else may have such a name, such as a managed database that replaces the
//! file's `db` in production.

use weft_model::objects::{Binding, Endpoint, PROJECT_LABEL, ProjectService, Service, query_name};

use super::project::is_called;
use super::{ClientKind, Interfaces, Project, Target, Zone};

impl Zone {
    /// Whether a name in the client's own file would resolve to another project with this target.
    pub fn leaves_project(
        &self,
        client_kind: &ClientKind,
        labels: &[&str],
        target: &Target<'_>,
    ) -> bool {
        let ClientKind::Project(Interfaces { networks, .. }, project) = client_kind else {
            return false;
        };

        let is_foreign = match target {
            Target::Endpoints(found) => found.iter().any(|e| is_of_other(project, e)),
            Target::Service(service) => self.serves_other(project, service),
            _ => false,
        };
        if !is_foreign {
            return false;
        }

        let is_in_file = |labels: &[&str]| project.in_file.contains(&query_name(&labels.join(".")));
        let is_joined =
            |labels: &[&str]| networks.iter().any(|own| is_called(own, &labels.join(".")));
        match labels {
            [.., "weft", "internal"] => false,
            ["all" | "tasks" | "nearest", _] if is_in_file(&labels[1..]) => true,
            _ if is_in_file(labels) => true,
            _ => {
                (1..labels.len()).any(|dot| is_in_file(&labels[..dot]) && is_joined(&labels[dot..]))
            }
        }
    }

    fn serves_other(&self, project: &Project, service: &Service) -> bool {
        if let Some(only) = service.spec.selector.get(PROJECT_LABEL) {
            return *only != project.name;
        }
        if let Some(Binding::Project(only)) = &service.spec.binding {
            return *only != project.name;
        }
        let backends = self.view.selected(service);
        if !backends.is_empty() {
            return backends.iter().any(|e| is_of_other(project, e));
        }

        if matches!(service.spec.binding, Some(Binding::Network(_))) {
            return false;
        }

        // A client keeps the virtual IP, also when another project's stopped container starts.
        let parts = self.view.projects.iter().map(|(_, part)| part);
        parts
            .filter(|part| part.project != project.name)
            .flat_map(|part| &part.services)
            .flat_map(ProjectService::query_names)
            .any(|name| name == service.spec.name.as_str())
    }
}

fn is_of_other(project: &Project, endpoint: &Endpoint) -> bool {
    endpoint.project().is_some_and(|own| own != project.name)
}

/// Returns the part of a target that belongs to no other project than the client's.
pub(super) fn without_other_projects<'a>(
    client_kind: &ClientKind,
    target: Target<'a>,
) -> Option<Target<'a>> {
    let (ClientKind::Project(_, project), Target::Endpoints(mut found)) = (client_kind, target)
    else {
        return None;
    };
    found.retain(|e| !is_of_other(project, e));
    (!found.is_empty()).then_some(Target::Endpoints(found))
}
