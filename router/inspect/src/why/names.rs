//! Resolves names as the sender's name server does. No I/O.

use std::sync::Arc;

use weft_dns::zone::{ClientKind, Interfaces, Project, Resolution, Target, Zone};
use weft_model::explain::Facts;
use weft_model::objects::Endpoint;
use weft_model::view::View;

use super::parties::Sender;

pub(super) struct SenderNames {
    zone: Zone,
    client: ClientKind,
}

impl SenderNames {
    /// `project` has the names that only the sender's own host knows, such as those of links.
    pub(super) fn new(
        view: &View,
        facts: &Facts,
        sender: &Sender<'_>,
        project: Option<Arc<Project>>,
    ) -> Self {
        let client = match sender {
            Sender::Outside(_) => ClientKind::Container(Interfaces::default()),
            Sender::Endpoint(from) if !from.is_workload() => ClientKind::Host,
            // A pod counts as a container, so that the user can leave out the cluster's domain.
            Sender::Endpoint(from) => {
                let own = facts.routing.endpoints(view, from);
                let interfaces = Interfaces::of(&own);
                match project.or_else(|| Some(Arc::new(Project::named(from.project()?)))) {
                    Some(project) => ClientKind::Project(interfaces, project),
                    None => ClientKind::Container(interfaces),
                }
            }
        };

        // Some answers depend on the host, such as that for `nearest.web`.
        let mut view = view.clone();
        if let Sender::Endpoint(from) = sender {
            view.me = from.node;
        }
        Self {
            zone: Zone::new(Arc::new(view), true),
            client,
        }
    }

    pub(super) fn resolve(&self, name: &str) -> Option<Resolution<'_>> {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let labels: Vec<&str> = name.split('.').collect();
        self.zone.resolve(&self.client, &labels)
    }

    /// Whether the sender's own file has this name, while `to` belongs to another project.
    pub(super) fn leaves_project(&self, name: &str, to: &Endpoint) -> bool {
        let labels: Vec<&str> = name.split('.').collect();
        self.zone
            .leaves_project(&self.client, &labels, &Target::Endpoints(vec![to]))
    }

    pub(super) fn project(&self) -> Option<&str> {
        match &self.client {
            ClientKind::Project(_, project) => Some(&project.name),
            _ => None,
        }
    }
}
