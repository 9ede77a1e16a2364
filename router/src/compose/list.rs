//! `weft compose ps` and `port`. Compose knows only this host, and Docker shows no ports for
//! containers in weft's networks.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;

use anyhow::{Result, bail};
use weft_client::{Client, routes};
use weft_compose::arguments::Arguments;
use weft_compose::rows::{all_rows, rows_of};
use weft_compose::versions::outdated;
use weft_model::compose::{ProjectState, ServiceOnHost};
use weft_model::objects::ContainerPorts;

use super::program::Compose;
use crate::show;

pub(super) fn project_state(client: &Client, project: &str) -> Result<ProjectState> {
    Ok(client.get(&routes::project(project))?)
}

/// Returns `None` if Compose can't read the project.
pub(super) fn project_name(arguments: &Arguments, compose: &Compose) -> Result<Option<String>> {
    match arguments.project_name() {
        Some(name) => Ok(Some(name.to_owned())),
        None => Ok(compose.model(&[])?.ok().map(|model| model.name)),
    }
}

/// Returns the project on all hosts. `None` if Compose can't read it, or no host has it on weft.
fn on_weft(
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
) -> Result<Option<ProjectState>> {
    let Some(name) = project_name(arguments, compose)? else {
        return Ok(None);
    };
    let state = project_state(client, &name)?;
    Ok(
        (state.is_held || !state.services.is_empty() || arguments.has(&["--json"]))
            .then_some(state),
    )
}

/// Returns `None` if Compose is to answer.
pub(super) fn ps(
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
) -> Result<Option<ExitCode>> {
    if !arguments.has_only(&["-a", "--all", "--json"]) {
        eprintln!("weft: note: with these flags, Compose answers for this host only");
        return Ok(None);
    }
    let Some(state) = on_weft(arguments, compose, client)? else {
        return Ok(None);
    };

    let mut operands = arguments.operands.iter();
    if let Some(absent) = operands.find(|name| all_rows(&state, name).next().is_none())
        && let Ok(model) = compose.model(&arguments.operands)?
        && !model.services.contains_key(absent)
    {
        bail!("no such service: {absent}");
    }

    let named = arguments
        .operands
        .iter()
        .flat_map(|name| all_rows(&state, name));
    let rows: Vec<&ServiceOnHost> = if arguments.operands.is_empty() {
        state.services.iter().collect()
    } else {
        named.collect()
    };
    show::data(arguments.has(&["--json"]), &rows, |rows| {
        table(&state, rows)
    });
    Ok(Some(ExitCode::SUCCESS))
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
        ", for other clients"
    } else {
        ", spare"
    }
}

fn table(state: &ProjectState, rows: &[&ServiceOnHost]) -> String {
    let mut lines = Vec::new();
    for row in rows {
        let here = if row.local { " *" } else { "" };
        let first = [
            row.service.clone(),
            format!("{}{here}", row.node),
            format!("{}{}", row.state, remark(state, row)),
        ];
        if row.containers.is_empty() {
            lines.push([first.clone(), ["-"; 3].map(str::to_owned)].concat());
        }
        for container in &row.containers {
            let rest = [
                container.name.to_string(),
                show::list(&container.ips),
                show::list(&container.ports),
            ];
            lines.push([first.clone(), rest].concat());
        }
    }

    let head = ["SERVICE", "NODE", "STATE", "CONTAINER", "ADDRESS", "PORTS"];
    show::table(&head, lines.into_iter())
        .unwrap_or_else(|| "no host has such containers".to_owned())
}

/// Returns `None` if Compose is to answer.
pub(super) fn port(
    arguments: &Arguments,
    compose: &Compose,
    client: &Client,
) -> Result<Option<ExitCode>> {
    let [service, target] = &arguments.operands[..] else {
        return Ok(None);
    };
    let (Ok(target), Some(state)) = (target.parse::<u16>(), on_weft(arguments, compose, client)?)
    else {
        return Ok(None);
    };
    let proto = arguments
        .values(&["--protocol"])
        .last()
        .unwrap_or("tcp")
        .to_lowercase();
    let index = arguments
        .values(&["--index"])
        .last()
        .filter(|index| *index != "0");

    let mut rows: Vec<&ServiceOnHost> = rows_of(&state, service).collect();
    rows.sort_by_key(|row| !row.local);
    let containers = rows.iter().flat_map(|row| &row.containers);
    let selected = containers
        .filter(|c| index.is_none_or(|index| c.name.as_str().ends_with(&format!("-{index}"))));
    let found = selected
        .flat_map(|container| &container.ports)
        .find_map(|text| {
            let ports: ContainerPorts = text.parse().ok()?;
            let nth = target
                .checked_sub(ports.target)
                .filter(|nth| *nth < ports.count)?;
            let address = ports.addr.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            (ports.proto.to_string() == proto).then(|| SocketAddr::new(address, ports.port + nth))
        });

    match found {
        Some(address) => show::line(&address.to_string()),
        // Docker itself may publish it, from another network.
        None if rows.iter().any(|row| row.local) => return Ok(None),
        None => bail!("no running container of service {service} publishes port {target}/{proto}"),
    }
    Ok(Some(ExitCode::SUCCESS))
}
