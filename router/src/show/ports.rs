//! Output of `weft port`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_model::ports::exceptions::Exception;
use weft_model::ports::rows::{NO_ADDRESS, OnHost, Opening, PortList, PortRow};

use super::table;

pub(crate) fn ports(list: &PortList) -> String {
    let head = ["PORT", "LEADS TO", "OPEN ON", "CLIENTS", ""];
    let mut text = table(&head, list.ports.iter().map(cells)).unwrap_or_else(|| {
        "no published ports; to publish one: docker run --network weft -p 8080:80 IMAGE\n"
            .to_owned()
    });

    let advice = advice(list);
    if !list.silent.is_empty() || !advice.is_empty() {
        text.push('\n');
    }
    text += &advice;
    for (host, why) in &list.silent {
        text += &format!("ports of {host} are unknown: {why}\n");
    }
    text
}

/// Returns the commands that open ports in firewalls, one line each. A list of clients is deliberate.
fn advice(list: &PortList) -> String {
    let mut hosts: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for row in &list.ports {
        let place = row.publication.ports.at(row.publication.address);
        for (host, verdict) in row.verdicts() {
            if let Some(command) = verdict.allow.as_ref().filter(|_| !verdict.is_limited()) {
                hosts.entry((place, command)).or_default().push(host);
            }
        }
    }

    let lines = hosts.into_iter().map(|((place, command), hosts)| {
        let hosts = hosts.join(", ");
        format!("to open {place} for all clients in the firewall of {hosts}: {command}\n")
    });
    lines.collect()
}

pub(crate) fn exceptions(all: &[Exception]) -> String {
    let rows = all.iter().map(|exception| {
        let confirmed = if exception.is_confirmed { "yes" } else { "no" };
        vec![
            exception.place.to_string(),
            exception.application.to_string(),
            "IPv4".to_owned(),
            confirmed.to_owned(),
        ]
    });
    table(&["PORT", "APPLICATION", "CLIENTS", "CONFIRMED"], rows)
        .unwrap_or_else(|| "this host has no exceptions\n".to_owned())
}

fn cells(row: &PortRow) -> Vec<String> {
    let address = row.publication.address.filter(|ip| !ip.is_loopback());
    let port = row.publication.ports.at(address).to_string();

    let hosts: Vec<String> = row.open_on.iter().map(open_host).collect();
    let clients = row.clients.iter().flatten().map(|net| {
        if net.prefix_len() == net.max_prefix_len() {
            net.addr().to_string()
        } else {
            net.to_string()
        }
    });
    vec![
        port,
        row.publication.leads_to.clone(),
        listed(&hosts, "-"),
        listed(&clients.collect::<Vec<_>>(), "all"),
        closed_hosts(row),
    ]
}

fn listed(items: &[String], empty: &str) -> String {
    if items.is_empty() {
        empty.to_owned()
    } else {
        items.join(", ")
    }
}

fn open_host(OnHost { host, state }: &OnHost<Opening>) -> String {
    let public = state.public.then(|| "public".to_owned());
    let nat = state.nat.then(|| "NAT".to_owned());
    let addresses = state.only_at.iter().map(IpAddr::to_string);
    let firewall = state.firewall.as_ref();
    let firewall = firewall.map(|verdict| format!("firewall: {}", verdict.summary()));
    let details = public.into_iter().chain(nat).chain(addresses);
    let details: Vec<String> = details.chain(firewall).collect();
    if details.is_empty() {
        host.clone()
    } else {
        format!("{host} ({})", details.join(", "))
    }
}

/// Names the hosts that don't serve the port, grouped by the reason.
fn closed_hosts(row: &PortRow) -> String {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for OnHost { host, state } in row
        .closed_on
        .iter()
        .filter(|on| on.state.code != NO_ADDRESS)
    {
        let at = state.at.map(|ip| format!(" at {ip}")).unwrap_or_default();
        by_reason
            .entry(&state.reason)
            .or_default()
            .push(format!("{host}{at}"));
    }
    if by_reason.is_empty() && row.open_on.is_empty() {
        return "no answering host has this address".to_owned();
    }

    let notes = by_reason
        .iter()
        .map(|(reason, hosts)| format!("not on {}: {reason}", hosts.join(", ")));
    notes.collect::<Vec<_>>().join("; ")
}
