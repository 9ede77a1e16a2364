//! Output of `weft port ls`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_model::ports::rows::{NO_ADDRESS, OnHost, Opening, PortList, PortRow};

use super::table;

pub(crate) fn ports(list: &PortList) -> String {
    let head = ["PORT", "LEADS TO", "OPEN ON", "CLIENTS", ""];
    let mut text = table(&head, list.ports.iter().map(cells)).unwrap_or_else(|| {
        "no published ports; to publish one: docker run --network weft -p 8080:80 IMAGE\n"
            .to_owned()
    });

    if !list.silent.is_empty() {
        text.push('\n');
    }
    for (host, why) in &list.silent {
        text += &format!("ports of {host} are unknown: {why}\n");
    }
    text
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
    let details: Vec<String> = public.into_iter().chain(nat).chain(addresses).collect();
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
