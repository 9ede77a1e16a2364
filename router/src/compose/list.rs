//! `weft compose ps` and `port`. Compose knows only this host, and Docker shows no ports for
//! containers in weft's networks.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;

use anyhow::{Result, bail};
use weft_client::{Client, routes};
use weft_compose::arguments::Arguments;
use weft_compose::rows::{all_rows, rows_of};
use weft_model::compose::{ProjectState, ServiceOnHost};
use weft_model::objects::ContainerPorts;

use super::program::Compose;
use super::ps;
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
) -> Result<Option<(String, ProjectState)>> {
    let Some(name) = project_name(arguments, compose)? else {
        return Ok(None);
    };
    let state = project_state(client, &name)?;
    Ok(
        (state.is_held || !state.services.is_empty() || arguments.has(&["--json"]))
            .then_some((name, state)),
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
    let Some((project, state)) = on_weft(arguments, compose, client)? else {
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
    let mut health = client.get(&routes::HEALTH)?;
    health.retain(|one| {
        let is_named = |name| arguments.operands.is_empty() || arguments.operands.contains(&name);
        one.in_project()
            .is_some_and(|(of, name)| of == project && is_named(name.to_owned()))
    });
    let rows = ps::rows(&state, rows, &health);
    show::data(arguments.has(&["--json"]), &rows, |rows| {
        ps::text(rows, &health)
    });
    Ok(Some(ExitCode::SUCCESS))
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
    let (Ok(target), Some((_, state))) =
        (target.parse::<u16>(), on_weft(arguments, compose, client)?)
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
