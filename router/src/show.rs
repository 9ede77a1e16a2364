//! Output of commands: aligned tables, units, and JSON with `--json`.

pub(crate) mod colour;
mod health;
pub(crate) mod output;
mod ports;
mod services;
mod table;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::IsTerminal;

use clap::Args;
use serde::Serialize;
use weft_daemon::background::{Origin, Summary};
use weft_host::rows::{describe_path, path_text};
use weft_model::carrier::Why;
use weft_model::control::{PeerRow, Severity, Starting, Status, Warning};
use weft_model::objects::{
    Attached, Drained, ENGINE_HEALTH_LABEL, EndpointKind, EndpointRow, HEALTH_LABEL, Labels,
    Liveness, NameRow, NetworkRow, NetworkView, NodeRow, PUBLISH_LABEL, PortReservation, Presence,
    is_interpreted, is_plain_label,
};
use weft_model::repair::RepairState;
use weft_model::underlay::{Offload, OffloadState};
use weft_model::{Label, command};

pub(crate) use colour::has_colours;
pub(crate) use health::service_health;
pub(crate) use output::line;
pub(crate) use ports::{exceptions, ports};
pub(crate) use services::{drained, service, services};
pub(crate) use table::{screen, table};

/// Prints `value` as JSON, or as the text that `words` makes of it.
pub(crate) fn data<T: Serialize>(json: bool, value: &T, words: impl FnOnce(&T) -> String) {
    if json {
        line(&serde_json::to_string_pretty(value).expect("plain structs with string keys"));
    } else {
        line(words(value).trim_end());
    }
}

/// Prints the result of `weft up`.
pub(crate) fn up(summary: &Summary, json: bool) {
    data(json, summary, up_text);
}

fn up_text(summary: &Summary) -> String {
    let did = match summary.origin {
        Origin::Founded => "created cluster",
        Origin::Joined => "joined cluster",
        Origin::Returned => "is back in cluster",
    };

    let mut text = format!("weft is up: {} {did} {}\n\n", summary.name, summary.cluster);
    text += &facts(&[
        ("node", format!("{} ({})", summary.name, summary.node)),
        (
            "address",
            summary.host_ip.map_or("-".to_owned(), |ip| ip.to_string()),
        ),
        ("range", range(summary)),
        ("names", format!("weft.internal, served at {}", summary.dns)),
        ("port", own_ports(summary.port, summary.tcp_port)),
    ]);
    text += &starting(summary.starting.as_ref());
    text.extend(summary.warnings.iter().map(|text| warning_line(text)));

    text += match summary.origin {
        Origin::Founded => {
            "\nNext:\n  weft token                       print an invitation for another host\n"
        }
        Origin::Joined | Origin::Returned => {
            "\nNext:\n  weft peers                       list the other nodes\n"
        }
    };
    text + "  weft run --name web -- CMD...    run a command on the network under the name web\n"
}

fn range(summary: &Summary) -> String {
    match &summary.range_reason {
        None => summary.range.to_string(),
        Some(reason) => format!("{}, because {reason}", summary.range),
    }
}

/// `weft status`.
pub(crate) fn status(status: &Status) -> String {
    let mut text = facts(&[
        ("node", format!("{} ({})", status.name, status.node)),
        ("cluster", status.cluster.clone()),
        (
            "nodes",
            format!("{} alive of {}", status.nodes_alive, status.nodes),
        ),
        (
            "address",
            status.host_ip.map_or("-".to_owned(), |ip| ip.to_string()),
        ),
        ("range", status.range.to_string()),
        ("names", format!("weft.internal, served at {}", status.dns)),
        (
            "endpoints",
            format!(
                "{} here, {} in all",
                status.endpoints_local, status.endpoints
            ),
        ),
        ("services", status.services.to_string()),
        (
            "tunnels",
            format!(
                "{} on {}",
                status.cipher,
                own_ports(status.port, status.tcp_port)
            ),
        ),
        ("namespace", format!("/run/netns/{}", status.netns)),
        (
            "daemon",
            format!(
                "version {}, pid {}, up {}",
                status.version,
                status.pid,
                duration(status.uptime_secs as f64)
            ),
        ),
    ]);

    text += &starting(status.starting.as_ref());
    if !status.held_back_by.is_empty() {
        let names: Vec<&str> = status.held_back_by.iter().map(Label::as_str).collect();
        text += &format!(
            "{:<14}{}: features that need this version on all hosts wait for them\n",
            "older weft",
            names.join(", ")
        );
    }
    for (index, reserved) in status.reserved_ports.iter().enumerate() {
        let label = if index == 0 { "reserved" } else { "" };
        let PortReservation {
            ports,
            addr,
            holder,
        } = reserved;
        let ports = ports.at(*addr);
        text += &format!(
            "{label:<14}port {ports} for {holder}; to end that: {}\n",
            command!("weft port release {}", ports)
        );
    }
    for (index, change) in status.host_changes.iter().enumerate() {
        let label = if index == 0 { "on this host" } else { "" };
        text += &format!("{label:<14}{change}\n");
    }
    let warnings = status.warning_details.iter();
    text.extend(warnings.map(|warning| match warning.severity {
        Some(Severity::Note) => format!("{}: {}\n", severity(warning), warning.text),
        _ => warning_line(&warning.text),
    }));
    text
}

pub(crate) fn severity(warning: &Warning) -> impl Display {
    colour::state(match warning.severity {
        Some(Severity::Error) => "error",
        Some(Severity::Warning) | None => "warning",
        Some(Severity::Note) => "note",
    })
}

/// Answers that the daemon still waits for after its start.
fn starting(starting: Option<&Starting>) -> String {
    starting.map_or_else(String::new, |s| facts(&[("starting", s.text.clone())]))
}

/// `weft peers`. `wide` adds columns for troubleshooting.
pub(crate) fn peers(rows: &[PeerRow], wide: bool) -> String {
    let mut head = vec![
        "NAME", "STATE", "CARRIER", "KEYS", "PATH", "RTT", "SENT", "RECEIVED",
    ];
    if wide {
        head.extend(["NODE", "HANDSHAKE", "MTU", "DROPPED", "OFFLOADS"]);
    }

    let cells = rows.iter().map(|row| {
        let mut cells = vec![
            row.name.to_string(),
            liveness(row.liveness, row.too_old).to_owned(),
            row.carrier.clone(),
            keys(row).to_owned(),
            match row.idle {
                true => "on demand".to_owned(),
                false => path_text(row.relay.as_ref(), row.tcp, row.path),
            },
            row.rtt_ms
                .map_or("-".to_owned(), |ms| format!("{ms:.1} ms")),
            bytes(row.tx_bytes),
            bytes(row.rx_bytes),
        ];
        if wide {
            cells.extend([
                row.node.clone(),
                row.handshake_age_secs
                    .map_or("-".to_owned(), |age| format!("{} ago", duration(age))),
                or_dash(row.mtu),
                row.drops.values().sum::<u64>().to_string(),
                offloads(&row.offloads) + &source_ports(row.source_ports),
            ]);
        }
        cells
    });
    let Some(text) = table(&head, cells) else {
        return "no other nodes; to invite one: weft token".to_owned();
    };

    let reasons: String = rows.iter().filter_map(why_not_better).collect();
    let losses: String = rows.iter().filter_map(link_loss).collect();
    let mut reasons = reasons + &losses + &carriers(rows);
    if !wide {
        reasons.extend(rows.iter().filter_map(unusual));
    }
    if reasons.is_empty() {
        text
    } else {
        format!("{text}\n{reasons}")
    }
}

/// The loss of the traffic to a peer, unless it is negligible, and the state of its repair.
fn link_loss(row: &PeerRow) -> Option<String> {
    let link = row.link.as_ref()?;
    let repair = match link.repair {
        RepairState::NotNeeded => return None,
        RepairState::On => format!(
            "{:.2} % stayed lost after weft's repair, which has sent {} of parity",
            link.remaining_loss_percent,
            bytes(row.parity_bytes)
        ),
        _ if link.loss_percent < 0.1 => return None,
        _ => link.repair_why.clone(),
    };
    Some(format!(
        "the link has lost {:.2} % of the recent packets to {}; {repair}\n",
        link.loss_percent, row.name
    ))
}

/// Kind of key exchange that protects the packets to a peer.
fn keys(row: &PeerRow) -> &'static str {
    match row.post_quantum {
        _ if row.carrier == "vxlan" => "-",
        Some(true) => "post-quantum",
        _ => "-",
    }
}

/// Why a peer is not reached directly over UDP.
fn why_not_better(row: &PeerRow) -> Option<String> {
    let is_down = row.liveness == Liveness::Down;
    if let Some(why) = row.detour.as_ref().filter(|_| !is_down) {
        return Some(format!(
            "{} is reached by a detour, because {why}\n",
            row.name
        ));
    }

    let is_best = row.path.is_some() && !row.tcp && !is_down;
    if is_best || row.idle || row.too_old || row.paths.is_empty() {
        return None;
    }

    let name = &row.name;
    let what = match &row.relay {
        _ if is_down => format!("{name} is down"),
        Some(relay) => format!("{name} is reached through {relay}"),
        None if row.tcp => format!("{name} is reached over TCP, because UDP gets no answer"),
        None => format!("{name} is unreachable"),
    };

    let tried: Vec<String> = row
        .paths
        .iter()
        .filter(|path| !path.in_use || is_down)
        .map(|path| {
            let to = describe_path(path);
            let outcome = match (path.unanswered, path.answered) {
                (0, true) => "answers".to_owned(),
                (0, false) => "not tried yet".to_owned(),
                (n, _) => format!("no answer to {n} attempts"),
            };
            format!("{to} ({outcome})")
        })
        .collect();
    let tried = tried.join(", ");

    Some(if !tried.is_empty() {
        let also = if is_down { "" } else { "also " };
        format!("{what}; {also}tried: {tried}\n")
    } else if row.tcp {
        format!("{what}\n")
    } else {
        format!("{what}: no address is known\n")
    })
}

/// `weft path`.
pub(crate) fn paths(row: &PeerRow) -> String {
    let headline = match row.carrier.as_str() {
        _ if row.too_old => format!("{} has a weft that is too old; see: weft status", row.name),
        _ if row.liveness == Liveness::Down => format!("{} is down", row.name),
        _ if row.idle => format!("{} gets a session when a packet needs one", row.name),
        "-" => format!("{} is unreachable", row.name),
        _ if row.detour.is_some() => format!("{} is reached by a detour", row.name),
        carrier => format!("{} is reached by {carrier}: {}", row.name, row.carrier_why),
    };

    let head = ["PATH", "RTT", "LOSS", "MTU", ""];
    let cells = row.paths.iter().map(|known| {
        let lasting = row.lasting_loss_percent.filter(|_| known.in_use);
        let loss = lasting
            .or(known.loss_percent)
            .map(|percent| format!("{percent} %"));
        vec![
            describe_path(known),
            or_dash(known.rtt_ms.map(|ms| format!("{ms:.1} ms"))),
            or_dash(loss),
            or_dash(known.mtu),
            match row.liveness {
                Liveness::Down if known.in_use => "last one that answered".to_owned(),
                _ => known.why.clone(),
            },
        ]
    });
    let paths = table(&head, cells).unwrap_or_else(|| "no address is known".to_owned());
    let loss = link_loss(row).unwrap_or_default();
    format!("{headline}\n{loss}\n{paths}")
}

fn own_ports(udp: u16, tcp: Option<u16>) -> String {
    let tcp = tcp.map(|port| format!(", {port}/tcp"));
    format!("{udp}/udp{}", tcp.unwrap_or_default())
}

/// Returns `all`, or the offloads that are not in use, with reasons.
fn offloads(states: &BTreeMap<Offload, OffloadState>) -> String {
    let off = states
        .iter()
        .filter(|(_, state)| **state != OffloadState::On);
    let off: Vec<String> = off
        .map(|(offload, state)| format!("no {offload} ({})", state.name()))
        .collect();
    match (states.is_empty(), off.is_empty()) {
        (true, _) => "-".to_owned(),
        (false, true) => "all".to_owned(),
        (false, false) => off.join(", "),
    }
}

/// Disabled offloads and additional source ports of a peer.
fn unusual(row: &PeerRow) -> Option<String> {
    let text = offloads(&row.offloads) + &source_ports(row.source_ports);
    let is_usual = matches!(text.as_str(), "-" | "all");
    (!is_usual).then(|| format!("{}: offloads: {text}\n", row.name))
}

fn source_ports(count: u8) -> String {
    match count {
        0 | 1 => String::new(),
        _ => format!(", {count} source ports"),
    }
}

/// Why each peer has its carrier. Empty where this host would use `udp` alone.
fn carriers(rows: &[PeerRow]) -> String {
    let alone = Why::NoTrustedSubnet.to_string();
    let reported = rows
        .iter()
        .filter(|row| row.carrier != "-" && row.carrier_why != alone);
    reported
        .map(|row| format!("{}: {}, {}\n", row.name, row.carrier, row.carrier_why))
        .collect()
}

/// `weft ps`.
pub(crate) fn endpoints(rows: &[EndpointRow]) -> String {
    let mut head = vec![
        "ENDPOINT", "NAMES", "ADDRESS", "NETWORK", "NODE", "PORTS", "LABELS",
    ];
    let has_state = rows
        .iter()
        .any(|row| row.lost || row.stopped || row.state.is_some() || row.device.is_some());
    if has_state {
        head.push("STATE");
    }

    // A pipe gets the daemon's order, on which scripts can rely.
    let mut rows: Vec<_> = rows.iter().collect();
    if std::io::stdout().is_terminal() {
        rows.sort_by_key(|row| (row.kind == EndpointKind::Host, &row.names, &row.node));
    }

    let cells = rows.iter().map(|row| {
        let names = match row.kind {
            EndpointKind::Host => "(host)".to_owned(),
            EndpointKind::Container => list(&row.names),
        };
        let here = if row.local { " *" } else { "" };

        let mut cells = vec![
            row.id.to_string(),
            names,
            row.ip.to_string(),
            row.network.to_string(),
            format!("{}{here}", row.node),
            list(&row.ports),
            labels(&row.labels),
        ];
        if has_state {
            cells.push(endpoint_state(row));
        }
        cells
    });
    table(&head, cells).unwrap_or_else(|| {
        "no containers are attached; try: weft run --name web -- CMD...".to_owned()
    })
}

fn endpoint_state(row: &EndpointRow) -> String {
    let mut parts = Vec::new();
    match (row.lost, row.lost_for_secs) {
        (true, Some(secs)) => parts.push(format!("lost for {}", duration(secs as f64))),
        (true, None) => parts.push("lost".to_owned()),
        (false, _) if row.stopped => parts.push("stopped".to_owned()),
        (false, _) => parts.extend(row.state.map(|state| state.word().to_owned())),
    }

    if let Some(device) = row.device {
        let presence = match device.state {
            Presence::Connected => Some("connected"),
            Presence::Disconnected => Some("not connected"),
            Presence::Revoked => Some("revoked"),
            Presence::Unknown => (!row.lost).then_some("connection unknown"),
        };
        parts.extend(presence.map(str::to_owned));

        let age = device.handshake_age_secs.map(|secs| duration(secs as f64));
        parts.extend(age.map(|age| format!("handshake {age} ago")));
    }

    if parts.is_empty() {
        "-".to_owned()
    } else {
        parts.join(", ")
    }
}

/// Shows weft's labels and the first few plain ones. `--json` has the rest.
fn labels(all: &Labels) -> String {
    const MAX_SHOWN: usize = 4;
    // These have their own column or command.
    let all = all.iter().filter(|(key, _)| {
        ![PUBLISH_LABEL, HEALTH_LABEL, ENGINE_HEALTH_LABEL].contains(&key.as_str())
            && !key.starts_with("weft.outside.")
    });

    let others = all.clone().filter(|(key, _)| !is_interpreted(key));
    let mut shown: Vec<_> = others
        .filter(|(key, value)| is_plain_label(key) && is_plain_label(value))
        .collect();
    shown.sort_by_key(|(key, value)| key.len() + value.len());
    shown.truncate(MAX_SHOWN);
    shown.extend(all.clone().filter(|(key, _)| is_interpreted(key)));
    shown.sort();

    match (all.count() - shown.len(), pairs(shown.into_iter())) {
        (0, shown) => shown,
        (more, shown) => format!("{shown} ({more} more)"),
    }
}

/// An endpoint's names, or its id, and its address.
pub(crate) fn attachment(row: &EndpointRow) -> String {
    if row.names.is_empty() {
        format!("{} ({})", row.id, row.ip)
    } else {
        format!("{} ({})", list(&row.names), row.ip)
    }
}

/// `weft node ls`.
pub(crate) fn nodes(rows: &[NodeRow]) -> String {
    let head = [
        "NAME",
        "NODE",
        "STATE",
        "INVITED BY",
        "HOST ADDRESSES",
        "OWNS",
    ];
    let mut rows: Vec<_> = rows.iter().collect();
    rows.sort_by_key(|row| &row.name);

    let cells = rows.into_iter().map(|row| {
        let me = if row.me { " *" } else { "" };
        vec![
            format!("{}{me}", row.name),
            row.node.clone(),
            [
                liveness(row.liveness, row.too_old),
                if row.draining { ", draining" } else { "" },
                if row.ephemeral { ", ephemeral" } else { "" },
            ]
            .concat(),
            match row.lacks.is_empty() {
                true => or_dash(row.admitted_by.as_ref()),
                false => format!(
                    "{} (no {})",
                    or_dash(row.admitted_by.as_ref()),
                    row.lacks.join(", ")
                ),
            },
            match row.nat_addrs.is_empty() {
                true => list(&row.host_addrs),
                false => format!("{} (NAT {})", list(&row.host_addrs), list(&row.nat_addrs)),
            },
            list(&row.prefixes),
        ]
    });
    table(&head, cells).unwrap_or_else(|| "no nodes".to_owned())
}

/// `weft network create`.
pub(crate) fn network(row: &NetworkRow) -> String {
    let network = &row.network;
    let internal = if network.internal { " (internal)" } else { "" };
    facts(&[
        ("network", format!("{}{internal}", network.name)),
        ("addresses", format!("{}, {}", network.net, row.net6)),
        ("capacity", format!("{} endpoints", network.size)),
    ])
}

fn remarks(network: &NetworkView) -> String {
    let remarks = [
        (network.internal, "internal"),
        (!network.multicast, "no multicast"),
        (network.low, "nearly full"),
    ];
    let remarks = remarks.iter().filter(|(applies, _)| *applies);
    remarks
        .map(|(_, text)| *text)
        .collect::<Vec<_>>()
        .join(", ")
}

/// `weft network ls`.
pub(crate) fn networks(rows: &[NetworkRow]) -> String {
    let head = [
        "NAME",
        "ADDRESSES",
        "IPV6",
        "ENDPOINTS",
        "USED",
        "FREE HERE",
        "",
    ];
    let cells = rows.iter().map(|row| {
        let network = &row.network;
        let blocks: Vec<_> = network.blocks().collect();
        vec![
            network.name.to_string(),
            list(&blocks),
            row.net6.to_string(),
            row.endpoints.to_string(),
            format!("{} of {}", network.used, network.size),
            network.free_here.to_string(),
            remarks(network),
        ]
    });
    table(&head, cells).unwrap_or_else(|| "no networks".to_owned())
}

/// `weft dns add`.
pub(crate) fn name(row: &NameRow) -> String {
    format!("{}.weft.internal resolves to {}", row.name, row.ip)
}

/// `weft dns ls`.
pub(crate) fn names(rows: &[NameRow]) -> String {
    let cells = rows
        .iter()
        .map(|row| vec![format!("{}.weft.internal", row.name), row.ip.to_string()]);
    table(&["NAME", "ADDRESS"], cells)
        .unwrap_or_else(|| "no names; to add one: weft dns add NAME IP".to_owned())
}

/// `weft dns lookup`.
pub(crate) fn looked_up(found: &weft_host::system::lookup::Found) -> String {
    let mut lines: Vec<String> = found.addresses.iter().map(ToString::to_string).collect();
    lines.extend(found.names.iter().cloned());
    if lines.is_empty() {
        return format!("{} exists but has no address", found.name);
    }
    lines.join("\n")
}

/// `weft attach`.
pub(crate) fn attached(attached: &Attached) -> String {
    facts(&[
        ("endpoint", attached.id.to_string()),
        ("names", list(&attached.names)),
        ("address", format!("{}, {}", attached.ip, attached.ip6)),
        ("network", attached.network.to_string()),
        (
            "interface",
            format!(
                "{} ({}, MTU {})",
                attached.ifname, attached.mac, attached.mtu
            ),
        ),
        (
            "name server",
            format!("{}, search domain {}", attached.dns, attached.domain),
        ),
    ])
}

fn liveness(state: Liveness, is_too_old: bool) -> &'static str {
    match state {
        _ if is_too_old => "too-old",
        Liveness::Alive => "alive",
        Liveness::Silent | Liveness::Unheard => "silent",
        Liveness::Down => "down",
    }
}

pub(crate) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or("-".to_owned(), |v| v.to_string())
}

pub(crate) fn list<T: ToString>(items: &[T]) -> String {
    if items.is_empty() {
        return "-".to_owned();
    }
    items
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

fn pairs<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    let texts: Vec<String> = pairs.map(|(k, v)| format!("{k}={v}")).collect();
    list(&texts)
}

fn warning_line(text: &str) -> String {
    format!("{}: {text}\n", colour::state("warning"))
}

fn facts(facts: &[(&str, String)]) -> String {
    facts
        .iter()
        .map(|(what, value)| format!("{what:<14}{value}\n"))
        .collect()
}

/// Formats a number of bytes in powers of 1024.
pub(crate) fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if count < 1024 {
        return format!("{count} B");
    }

    let mut value = count as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1023.95 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// Formats a duration by its two largest units that are not zero.
fn duration(seconds: f64) -> String {
    if seconds < 60.0 {
        return format!("{:.0} s", seconds.max(0.0).floor());
    }

    let whole = seconds as u64;
    let days = whole / 86_400;
    let hours = whole / 3_600 % 24;
    let minutes = whole / 60 % 60;
    match (days, hours) {
        (0, 0) => format!("{minutes} min {} s", whole % 60),
        (0, _) => format!("{hours} h {minutes} min"),
        _ => format!("{days} d {hours} h"),
    }
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct JsonFlag {
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
}

/// Warns if not every host has confirmed a drain.
pub(crate) fn warn_if_unconfirmed(drained: &Drained) {
    if let Some(why) = &drained.unconfirmed {
        eprintln!("weft: warning: some new connections may still be sent there: {why}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_lists_have_a_hint() {
        assert!(peers(&[], false).contains("weft token"));
        assert!(endpoints(&[]).contains("no containers are attached"));
        assert!(services(&[]).contains("no services"));
        assert!(nodes(&[]).contains("no nodes"));
    }

    #[test]
    fn disabled_offloads_are_named_with_the_reason() {
        let mut states: BTreeMap<_, _> = Offload::ALL.map(|o| (o, OffloadState::On)).into();
        assert_eq!(offloads(&states), "all");
        states.insert(Offload::Gso, OffloadState::Failing);
        states.insert(Offload::Uso, OffloadState::SwitchedOff);
        assert_eq!(offloads(&states), "no gso (failing), no uso (switched off)");
    }

    #[test]
    fn quantities_have_units() {
        for (count, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (1_048_575, "1.0 MiB"),
            (5_368_709_120, "5.0 GiB"),
        ] {
            assert_eq!(bytes(count), text);
        }
        for (seconds, text) in [
            (0.4, "0 s"),
            (59.9, "59 s"),
            (61.0, "1 min 1 s"),
            (3_700.0, "1 h 1 min"),
            (90_000.0, "1 d 1 h"),
        ] {
            assert_eq!(duration(seconds), text);
        }
    }
}
