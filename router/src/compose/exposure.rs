//! Finds ports that are about to open on other hosts with a public address, that firewalls close,
//! or that other applications have.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_client::{Client, ClientError, routes};
use weft_compose::model::{Model, Service};
use weft_compose::services::{local_target, protocol};
use weft_model::Label;
use weft_model::compose::{EngineState, HOST_BINDING_OPTION};
use weft_model::objects::{
    Application, ContainerPorts, Published, Span, read_container_ports, write_container_ports,
};
use weft_model::ports::firewall::{FirewallQuery, Restriction};
use weft_model::ports::{Exposure, ExposureRequest, TakenPort};

use crate::closed_ports;

/// Stands for a port that the engine will select.
const RANDOM_PORT: u16 = u16::MAX;

/// Returns the notes for one service on weft. It must not run here yet, or its ports count as open.
pub(super) fn notes(
    client: &Client,
    model: &Model,
    engine: &EngineState,
    name: &str,
) -> Result<Vec<String>, ClientError> {
    let service = &model.services[name];
    let [ports, local] = published(model, engine, service);
    let application = Application::Project(model.name.clone());
    let mut notes = closed_ports::notes(client, &application, places(&ports), false);
    notes.extend(closed_ports::notes(
        client,
        &application,
        places(&local),
        true,
    ));
    if ports.is_empty() {
        return Ok(notes);
    }

    let request = request(model, name, &ports);
    notes.extend(in_words(name, &client.post(&routes::EXPOSURE, &request)?));
    Ok(notes)
}

fn request(model: &Model, name: &str, ports: &[ContainerPorts]) -> ExposureRequest {
    ExposureRequest {
        project: model.name.clone(),
        names: Label::near(name).into_iter().collect(),
        ports: write_container_ports(ports),
    }
}

/// Returns the ports of a service that lead to other applications on this host.
pub(super) fn taken(
    client: &Client,
    model: &Model,
    engine: &EngineState,
    name: &str,
) -> Result<Vec<TakenPort>, ClientError> {
    // The engine selects a free port of a range.
    let mut service = model.services[name].clone();
    service.ports.retain(|port| {
        port.published
            .as_ref()
            .is_some_and(|text| !text.contains('-'))
    });
    let mut ports = published(model, engine, &service).concat();
    ports.retain(|ports| ports.port != RANDOM_PORT);
    if ports.is_empty() {
        return Ok(Vec::new());
    }
    client.post(&routes::TAKEN_PORTS, &request(model, name, &ports))
}

/// Refuses to move services whose ports are open on their bridges only because Docker bypasses the
/// firewall.
pub(super) fn check_move<'a>(
    client: &Client,
    model: &Model,
    engine: &EngineState,
    services: impl IntoIterator<Item = &'a String>,
) -> anyhow::Result<()> {
    let mut lines = Vec::new();
    for name in services {
        let ports = published(model, engine, &model.services[name]).concat();
        let query = FirewallQuery {
            application: Application::Project(model.name.clone()),
            ports: places(&ports).map(Into::into).collect(),
            is_local: true,
        };
        let answer = client.post(&routes::RESTRICTIONS, &query)?;
        for Restriction { place, verdict } in answer.hosts.into_values().flatten() {
            if verdict.is_stricter_than_bridge() {
                let allow = verdict.allow.unwrap_or_default();
                lines.push(format!("{place} of {name} (to open it: {allow})"));
            }
        }
    }

    anyhow::ensure!(
        lines.is_empty(),
        "nothing was changed: Docker opens these ports past this host's firewall, which would \
         close them on weft: {}. Open the ports that outside clients need. To let the firewall \
         close the others: weft compose --close-ports ...",
        lines.join(", ")
    );
    Ok(())
}

/// Leaves out the ports that the engine will select.
fn places(ports: &[ContainerPorts]) -> impl Iterator<Item = Published> {
    let fixed = read_container_ports(&write_container_ports(ports)).unwrap_or_default();
    let fixed = fixed.into_iter().filter(|ports| ports.port != RANDOM_PORT);
    fixed.map(|ports| ports.span().at(ports.addr))
}

/// Returns the address for ports that name none: that of the service's bridge, or the engine's.
fn default_address(model: &Model, engine: &EngineState, service: &Service) -> Option<IpAddr> {
    let mut networks = service
        .networks
        .keys()
        .filter_map(|key| model.networks.get(key));
    let of_bridge = networks.find_map(|network| {
        let bridge = engine.networks.get(&network.name)?;
        bridge.options.get(HOST_BINDING_OPTION)?.parse().ok()
    });
    of_bridge.or(engine.default_address)
}

/// Returns the service's ports for all hosts, and those for its own host.
fn published(model: &Model, engine: &EngineState, service: &Service) -> [Vec<ContainerPorts>; 2] {
    let default = default_address(model, engine, service);
    [false, true].map(|is_local| ports_of(service, default, is_local))
}

fn ports_of(service: &Service, default: Option<IpAddr>, is_local: bool) -> Vec<ContainerPorts> {
    let ports = service
        .ports
        .iter()
        .filter(|port| local_target(port).is_some() == is_local);
    let ports = ports.filter_map(|port| {
        let addr = port
            .host_ip
            .as_ref()
            .and_then(|ip| ip.parse().ok())
            .or(default);
        // The engine selects one port of a range, the first if it is free.
        let first = port
            .published
            .as_ref()
            .and_then(|text| text.split('-').next()?.parse().ok());
        let first = first.filter(|first| *first != 0).unwrap_or(RANDOM_PORT);
        Some(ContainerPorts::one(
            protocol(port)?,
            addr,
            first,
            port.target,
        ))
    });
    ports.collect()
}

fn in_words(service: &str, exposures: &[Exposure]) -> Vec<String> {
    let mut hosts: BTreeMap<Span, Vec<String>> = BTreeMap::new();
    for Exposure {
        ports,
        host,
        address,
        is_nat,
    } in exposures
    {
        hosts.entry(*ports).or_default().push(if *is_nat {
            format!("{host} (public if the NAT at {address} forwards it)")
        } else {
            format!("{host} (public address {address})")
        });
    }

    let mut ports: BTreeMap<Vec<String>, Vec<String>> = BTreeMap::new();
    for (span, hosts) in hosts {
        ports.entry(hosts).or_default().push(match span.first {
            RANDOM_PORT => "a random port".to_owned(),
            _ => span.to_string(),
        });
    }

    let notes = ports.iter().map(|(hosts, ports)| {
        format!(
            "service {service} also opens {} on {}; to keep a port on this host, give it mode: \
             host, or write 127.0.0.1:PORT:PORT",
            ports.join(", "),
            hosts.join(", ")
        )
    });
    notes.collect()
}
