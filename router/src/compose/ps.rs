//! The table of `weft compose ps`.

use serde::Serialize;
use weft_compose::versions::{outdated, versions};
use weft_model::compose::{ContainerRow, ProjectState, ServiceOnHost};
use weft_model::health::{ContainerHealth, ContainerState, ServiceHealth, Standing};
use weft_model::objects::ServiceState;

use crate::show;

/// The containers of a service on one host.
#[derive(Serialize)]
pub(super) struct Row {
    #[serde(flatten)]
    row: ServiceOnHost,
    /// Numbers of the service's containers on all hosts.
    serving: Option<usize>,
    stated: Option<usize>,
    /// Grows with each change of the settings.
    version: Option<u32>,
    /// Also those that don't run.
    health: Vec<ContainerHealth>,
    #[serde(skip)]
    remark: &'static str,
    /// The containers are removed, but their host still has the data.
    #[serde(skip)]
    has_data: bool,
}

/// Adds the hosts whose containers are removed, although the layout has them.
pub(super) fn rows(
    state: &ProjectState,
    present: Vec<&ServiceOnHost>,
    health: &[ServiceHealth],
) -> Vec<Row> {
    let mut all: Vec<ServiceOnHost> = present.into_iter().cloned().collect();
    for service in health.iter().filter(|one| one.state != Standing::Off) {
        let name = service.in_project().unwrap_or_default().1;
        for one in service.containers.iter().filter(|one| one.state.is_off()) {
            if !all
                .iter()
                .any(|row| row.service == name && row.node == one.node)
            {
                all.push(ServiceOnHost {
                    service: name.to_owned(),
                    node: one.node.clone(),
                    local: one.node == state.layout.node,
                    state: ServiceState::Removed,
                    has_volume: false,
                    spare: false,
                    containers: Vec::new(),
                });
            }
        }
    }
    all.sort_by(|a, b| (&a.service, &a.node).cmp(&(&b.service, &b.node)));
    all.into_iter()
        .map(|row| with_health(state, row, health))
        .collect()
}

fn with_health(state: &ProjectState, row: ServiceOnHost, health: &[ServiceHealth]) -> Row {
    let service = health.iter().find(|one| {
        one.in_project()
            .is_some_and(|(_, name)| name == row.service)
    });
    let containers = service.iter().flat_map(|one| &one.containers);
    let layout = state.layout.services.get(&row.service).into_iter();
    let version = layout
        .flat_map(versions)
        .find(|(site, _)| site.node == row.node);
    Row {
        serving: service.map(|one| one.serving),
        stated: service.map(|one| one.stated),
        version: version.map(|(_, version)| version.settings.number),
        health: containers
            .filter(|one| one.node == row.node)
            .cloned()
            .collect(),
        remark: remark(state, &row),
        has_data: row.state == ServiceState::Removed && state.services.contains(&row),
        row,
    }
}

/// Says whether a copy is outdated, or why this host's clients don't use it.
fn remark(state: &ProjectState, row: &ServiceOnHost) -> &'static str {
    let layout = state.layout.services.get(&row.service).into_iter();
    let mut rivals = layout.flat_map(|layout| layout.rivals());
    if outdated(state, &row.service).is_some_and(|found| found.nodes.contains(&row.node)) {
        ", outdated"
    } else if !row.spare {
        ""
    } else if rivals.any(|one| one.node == row.node) {
        ", second copy in use"
    } else {
        ", spare"
    }
}

impl Row {
    /// Docker's word, unless weft knows better.
    fn state(&self, health: Option<&ContainerHealth>) -> String {
        let of_docker = self.row.state;
        match (health.map(|one| one.state), of_docker) {
            (None | Some(ContainerState::Lost), _)
            | (Some(ContainerState::Completed | ContainerState::Exited), ServiceState::Exited(_))
            | (Some(ContainerState::Ready), ServiceState::Healthy)
            | (Some(ContainerState::Starting), ServiceState::Created)
            | (Some(ContainerState::Removed), ServiceState::Planned) => of_docker.to_string(),
            (Some(ContainerState::Removed), ServiceState::Removed) if self.has_data => {
                of_docker.to_string()
            }
            (Some(ContainerState::Ready), _) => "running".to_owned(),
            (Some(state), _) => state.word().to_owned(),
        }
    }

    fn line(
        &self,
        running: Option<&ContainerRow>,
        health: Option<&ContainerHealth>,
    ) -> Vec<String> {
        let row = &self.row;
        let name = running.map(|one| one.name.to_string());
        let name = name.or(health
            .map(|one| one.name.clone())
            .filter(|name| !name.is_empty()));
        let image = health
            .map(|one| one.image.as_str())
            .filter(|image| !image.is_empty());
        let counts = self.serving.zip(self.stated);
        vec![
            row.service.clone(),
            format!("{}{}", row.node, if row.local { " *" } else { "" }),
            format!("{}{}", self.state(health), self.remark),
            show::or_dash(name),
            show::list(running.map_or(&[][..], |one| &one.ips)),
            show::list(running.map_or(&[][..], |one| &one.ports)),
            show::or_dash(counts.map(|(serving, stated)| format!("{serving}/{stated}"))),
            show::or_dash(self.version),
            show::or_dash(image),
        ]
    }

    fn lines(&self) -> Vec<Vec<String>> {
        let is_it = |running: &ContainerRow, health: &ContainerHealth| {
            !health.state.has_ended() && health.ips.iter().any(|ip| running.ips.contains(ip))
        };
        let containers = &self.row.containers;
        let running = containers.iter().map(|running| {
            self.line(
                Some(running),
                self.health.iter().find(|one| is_it(running, one)),
            )
        });
        let others = self.health.iter();
        let others = others.filter(|one| !containers.iter().any(|running| is_it(running, one)));
        let mut lines: Vec<_> = running
            .chain(others.map(|one| self.line(None, Some(one))))
            .collect();
        if lines.is_empty() {
            lines.push(self.line(None, None));
        }
        lines
    }
}

pub(super) fn text(rows: &[Row], health: &[ServiceHealth]) -> String {
    let head = [
        "SERVICE",
        "NODE",
        "STATE",
        "CONTAINER",
        "ADDRESS",
        "PORTS",
        "SERVING",
        "VERSION",
        "IMAGE",
    ];
    let Some(mut text) = show::table(&head, rows.iter().flat_map(Row::lines)) else {
        return "no host has such containers".to_owned();
    };
    let amiss = health.iter().filter(|one| one.state < Standing::Outdated);
    text.extend(amiss.map(|one| format!("\n{}", one.message())));
    text
}
