//! Decides what a project needs on this host, and finds settings of its services that can't span
//! hosts. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use weft_model::compose::{EngineState, HeldProject};
use weft_model::objects::{SERVICE_LABEL, Span};
use weft_model::ports;
use weft_model::{Proto, command};

use crate::findings::Findings;
use crate::keys;
use crate::model::{Model, Port, Service};
use crate::networks::{self, Prepared};
use crate::renumber::Renumbering;
use crate::{start_first, templates};

/// Added to a port that can't be published, for the override file: 22 becomes 2222.
const OTHER_PORT: u16 = 2200;
/// Maps of a service in whose values addresses of a subnet are replaced.
const MAPS_WITH_ADDRESSES: [&str; 2] = ["environment", "labels"];
/// Keys of a service that are replaced as a whole if they have such an address.
const WITH_ADDRESSES: [&str; 4] = ["command", "dns", "entrypoint", "extra_hosts"];

/// Returns what this host must keep for the project, and the findings for these services and their
/// networks.
pub fn examine(
    model: &Model,
    engine: &EngineState,
    services: &[&String],
) -> (HeldProject, Findings) {
    let mut project = HeldProject {
        name: model.name.clone(),
        names: enabled_names(model, services),
        ..HeldProject::default()
    };
    let mut findings = Findings::default();
    let networks = networks::prepare(model, engine);
    let on_weft: BTreeSet<&str> = networks
        .iter()
        .filter(|(_, n)| n.is_on_weft)
        .map(|(key, _)| *key)
        .collect();

    let mut renumberings = Vec::new();
    for (key, prepared) in networks {
        let Prepared {
            held,
            findings: own,
            renumbering,
            ..
        } = prepared;
        // Networks of other profiles are held too, or plain Compose would create bridges for them.
        if own.problems.is_empty() {
            project.networks.extend(held);
        }
        if model.members(key).any(|(name, _)| services.contains(&name)) {
            findings.append(own);
            renumberings.extend(renumbering);
        }
    }

    for (name, service) in &model.services {
        renumber(name, service, &renumberings, &mut findings);
        if services.contains(&name) {
            templates::check(name, service, &mut findings);
        }
        if !service
            .networks
            .keys()
            .any(|key| on_weft.contains(key.as_str()))
        {
            continue;
        }

        let mut own = Findings::default();
        check_addresses(name, service, &on_weft, &mut own);
        check_ports(name, service, &mut own);
        check_host_access(name, service, &mut own);
        keys::check_service(name, service, &on_weft, &mut own);
        start_first::check_keys(name, service, &mut own);
        note_default_address(name, service, engine, &mut own);
        if !services.contains(&name) {
            // The override file is for all hosts, so it keeps their changes.
            own.problems.clear();
            own.notes.clear();
        }
        findings.append(own);

        // Also if they are empty, because the daemon keeps the entries of unlisted services.
        project.links.insert(name.clone(), links(service));
        let local = service.ports.iter().filter_map(local_target);
        project.local_ports.insert(name.clone(), local.collect());
    }
    (project, findings)
}

/// Returns the names of the services that are meant to run. Another project may replace the others.
fn enabled_names(model: &Model, requested: &[&String]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (name, service) in &model.services {
        let source = &service.source;
        if service.count() == 0 || (service.is_disabled && !requested.contains(&name)) {
            continue;
        }

        let networks = service.networks.keys();
        let aliases = networks.filter_map(|key| source["networks"][key]["aliases"].as_array());
        let others = aliases
            .flatten()
            .chain([&source["container_name"], &source["hostname"]]);
        names.extend(others.filter_map(Value::as_str).map(str::to_owned));
        names.insert(name.clone());
    }
    names
}

/// Returns the services by their aliases.
fn links(service: &Service) -> BTreeMap<String, String> {
    let links = service.links.iter().filter_map(|link| link.split_once(':'));
    let aliases = links.filter(|(service, alias)| service != alias);
    aliases
        .map(|(service, alias)| (alias.to_owned(), service.to_owned()))
        .collect()
}

pub fn protocol(port: &Port) -> Option<Proto> {
    match port.protocol.as_deref() {
        None | Some("tcp") => Some(Proto::Tcp),
        Some("udp") => Some(Proto::Udp),
        Some(_) => None,
    }
}

pub fn local_target(port: &Port) -> Option<Span> {
    let target = Span::new(protocol(port)?, port.target, 1);
    (port.mode.as_deref() == Some("host")).then_some(target)
}

fn renumber(name: &str, service: &Service, renumberings: &[Renumbering], findings: &mut Findings) {
    let changed = |value: &Value| {
        let new = renumberings
            .iter()
            .fold(value.clone(), |value, next| next.value(&value));
        (new != *value).then_some(new)
    };

    for (key, old) in service.source.as_object().into_iter().flatten() {
        let Some(new) = changed(old) else {
            continue;
        };
        match key.as_str() {
            // The network's own findings have the fixed addresses.
            "networks" => {}
            "healthcheck" => findings.replace(&["services", name, key, "test"], &new["test"]),
            key if WITH_ADDRESSES.contains(&key) => findings.replace(&["services", name, key], new),
            key if MAPS_WITH_ADDRESSES.contains(&key) => {
                let entries = new.as_object().into_iter().flatten();
                for (entry, value) in entries.filter(|(entry, value)| old[*entry] != **value) {
                    findings.set(&["services", name, key, entry], value);
                }
            }
            key => {
                findings.problems.insert(format!(
                    "{key} of service {name} has an address of the old subnet, which the override \
                     does not change"
                ));
            }
        }
    }
}

fn check_addresses(
    name: &str,
    service: &Service,
    on_weft: &BTreeSet<&str>,
    findings: &mut Findings,
) {
    let mut refuse = |keys: &[&str], what: &str, address: &Option<String>| {
        if let Some(address) = address {
            findings.problems.insert(format!(
                "service {name} has the fixed {what} address {address}, but weft derives it from \
                 the IPv4 address"
            ));
            findings.remove(&[&["services", name], keys].concat());
        }
    };

    refuse(&["mac_address"], "MAC", &service.mac_address);
    for (key, attachment) in &service.networks {
        if let Some(attachment) = attachment
            && on_weft.contains(key.as_str())
        {
            refuse(
                &["networks", key, "mac_address"],
                "MAC",
                &attachment.mac_address,
            );
            refuse(
                &["networks", key, "ipv6_address"],
                "IPv6",
                &attachment.ipv6_address,
            );
        }
    }
}

fn check_ports(name: &str, service: &Service, findings: &mut Findings) {
    let mut ports = Vec::new();
    let mut has_changed = false;
    for mut port in service.ports.iter().cloned() {
        if protocol(&port).is_none() {
            let target = port.target;
            let text = format!("port {target} of service {name} is neither TCP nor UDP");
            findings.problems.insert(text);
            has_changed = true;
            continue;
        }

        let number = port
            .published
            .as_ref()
            .and_then(|text| text.parse::<u16>().ok());
        if let Some(number) = number.filter(|number| ports::forbidden(*number)) {
            findings.problems.insert(format!(
                "service {name} publishes port {number}, which the hosts need for SSH or for weft"
            ));
            port.published = Some((number + OTHER_PORT).to_string());
            has_changed = true;
        }
        ports.push(port);
    }
    if has_changed {
        findings.replace(&["services", name, "ports"], ports);
    }

    if service.labels.contains_key(SERVICE_LABEL)
        && service.ports.iter().any(|p| local_target(p).is_some())
    {
        findings.notes.insert(format!(
            "the ports of service {name} open on all hosts despite mode: host, because it has the \
             label {SERVICE_LABEL}"
        ));
    }
    for link in service
        .external_links
        .iter()
        .filter(|link| link.contains(':'))
    {
        let text =
            format!("the external link {link} of service {name} works only within this host");
        findings.notes.insert(text);
    }
}

fn note_default_address(
    name: &str,
    service: &Service,
    engine: &EngineState,
    findings: &mut Findings,
) {
    if let Some(address) = engine.default_address
        && service.ports.iter().any(|port| port.host_ip.is_none())
    {
        findings.notes.insert(format!(
            "new containers of service {name} publish their ports at Docker's default address \
             {address}; to open a port on all hosts, write 0.0.0.0:PORT:PORT"
        ));
    }
}

/// Says how to admit a service that `extra_hosts` points to its own host.
fn check_host_access(name: &str, service: &Service, findings: &mut Findings) {
    let entries = match service.rest.get("extra_hosts") {
        Some(Value::Array(entries)) => entries
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
        Some(Value::Object(entries)) => entries
            .iter()
            .map(|(host, to)| format!("{host}={}", to.as_str().unwrap_or_default()))
            .collect(),
        _ => Vec::new(),
    };
    let hosts = entries
        .iter()
        .filter_map(|entry| entry.strip_suffix("host-gateway"));
    let hosts: Vec<&str> = hosts
        .map(|host| host.trim_end_matches(['=', ':']))
        .collect();
    let Some(first) = hosts.first() else {
        return;
    };

    let settings = ["environment", "command"].map(|key| service.rest.get(key));
    let settings = json!(settings).to_string();
    let mut ports = BTreeSet::new();
    for host in &hosts {
        for rest in settings.split(&format!("{host}:")).skip(1) {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            ports.extend(rest[..digits].parse::<u16>());
        }
    }

    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    let ports = if ports.is_empty() {
        "PORT".to_owned()
    } else {
        ports.join(",")
    };
    findings.notes.insert(format!(
        "service {name} reaches only published ports through the name {first}. To let it also \
         reach programs that run directly on this host, run: {}",
        command!("weft up --allow-host {}", ports)
    ));
}

#[cfg(test)]
mod tests;
