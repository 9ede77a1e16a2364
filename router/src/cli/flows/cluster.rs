//! `weft flows --cluster`: the map of `weft ui` as a table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_client::{Client, routes};
use weft_inspect::flows::lines::{Choice, Sort};
use weft_inspect::flows::map::data::{Arrow, ArrowState, BoxKind, Map, MapBox};
use weft_model::Proto;
use weft_model::objects::{NodeRow, QualifiedName};

use crate::cli::JsonFlag;
use crate::show;

/// Pause before asking again while hosts have no rates yet. They need two seconds.
const PAUSE: Duration = Duration::from_millis(750);
const MAX_PAUSES: usize = 8;

pub(super) fn flows(choice: &Choice, json: JsonFlag, client: &Client) -> anyhow::Result<()> {
    let mut map: Map = client.get(&routes::MAP)?;
    for _ in 0..MAX_PAUSES {
        if !map.measuring {
            break;
        }
        std::thread::sleep(PAUSE);
        map = client.get(&routes::MAP)?;
    }

    if let Some(name) = &choice.of {
        keep_only(&mut map, name);
        // A host without connections has no box.
        if map.boxes.is_empty() {
            let hosts: Vec<NodeRow> = client.get(&routes::NODES)?;
            anyhow::ensure!(
                hosts.iter().any(|host| host.name.as_str() == name.as_str()),
                "nothing on the map is named {name:?}; for all connections, run: weft flows --cluster"
            );
        }
    }
    map.arrows.sort_by(|a, b| {
        let by_figure = figure(b, choice.sort).total_cmp(&figure(a, choice.sort));
        a.state.cmp(&b.state).then(by_figure)
    });
    show::data(json.json, &map, text);
    Ok(())
}

/// Keeps the arrows of an application, project, container, service or host, and their boxes.
fn keep_only(map: &mut Map, name: &str) {
    let qualified = name.parse::<QualifiedName>().ok();
    let is_meant = |one: &&MapBox| {
        let mut containers = one.containers.iter();
        let in_group = qualified.as_ref().zip(one.group.as_ref());
        let is_in_project =
            |own: &str| in_group.is_some_and(|(name, group)| name.is(&group.name, own));
        one.name == name
            || is_in_project(&one.name)
            || one
                .containers
                .iter()
                .any(|replica| is_in_project(&replica.name))
            || one.full_name() == name
            || one.group.as_ref().is_some_and(|group| group.name == name)
            || one.services.contains(name)
            || containers.any(|replica| replica.name == name || replica.ip.to_string() == name)
    };
    let meant = map.boxes.iter().filter(is_meant);
    let mut kept: BTreeSet<String> = meant.map(|one| one.id.clone()).collect();

    map.arrows.retain(|arrow| {
        let is_on_host = arrow.from_hosts.contains(name) || arrow.to_hosts.contains(name);
        is_on_host || kept.contains(&arrow.from) || kept.contains(&arrow.to)
    });
    let ends = map.arrows.iter().flat_map(|arrow| [&arrow.from, &arrow.to]);
    kept.extend(ends.cloned());
    map.boxes.retain(|one| kept.contains(&one.id));
}

fn figure(arrow: &Arrow, sort: Sort) -> f64 {
    let bytes = [arrow.sent_per_sec, arrow.received_per_sec].into_iter();
    match sort {
        Sort::Bytes => bytes.flatten().map(|bytes| bytes as f64).sum(),
        Sort::Count => arrow.open as f64,
        Sort::Rtt => arrow.rtt_ms.unwrap_or_default(),
        Sort::Resent => arrow.retransmits as f64,
        Sort::Refused => arrow.attempts as f64,
    }
}

fn text(map: &Map) -> String {
    let names = map.boxes.iter().map(|one| match one.kind {
        BoxKind::Host => (&one.id, format!("host {}", one.name)),
        _ => (&one.id, one.full_name()),
    });
    let names: BTreeMap<&String, String> = names.collect();
    let name = |id: &String| names.get(id).unwrap_or(id).clone();

    let head = [
        "FROM",
        "TO",
        "PORT",
        "OPEN",
        "NEW/S",
        "SENT/S",
        "RECEIVED/S",
        "RTT",
        "",
    ];
    let rows = map.arrows.iter().map(|arrow| {
        let mut cells = vec![name(&arrow.from), name(&arrow.to)];
        cells.extend(figures(arrow));
        cells
    });
    let table = show::table(&head, rows).unwrap_or_else(|| "no connections seen".to_owned());

    let mut notes = Vec::new();
    for arrow in &map.arrows {
        let ends = format!("{} to {}", name(&arrow.from), name(&arrow.to));
        notes.extend(
            arrow
                .allow
                .iter()
                .map(|allow| format!("to allow {ends}: {allow}")),
        );
        notes.extend(
            arrow
                .cause
                .iter()
                .map(|cause| format!("{ends} fails: {cause}")),
        );
        if arrow.state <= ArrowState::Failing && arrow.allow.is_empty() {
            notes.extend(
                arrow
                    .why
                    .iter()
                    .map(|why| format!("to check {ends}: {why}")),
            );
        }
    }
    for (host, why) in &map.missing {
        notes.push(format!("connections of {host} may be missing: {why}"));
    }
    if map.measuring {
        notes.push("some hosts have not measured their rates yet".to_owned());
    }
    notes.push(map.unseen.clone());

    format!("{}\n\n{}", table.trim_end(), notes.join("\n"))
}

fn figures(arrow: &Arrow) -> [String; 7] {
    let has_passed = arrow.state > ArrowState::Failing;
    let shown = |figure: Option<String>| figure.filter(|_| has_passed).unwrap_or("-".to_owned());
    let state = match arrow.state {
        ArrowState::Refused => format!("refused ({})", arrow.attempts),
        ArrowState::Failing if arrow.attempts == 0 => "failing".to_owned(),
        ArrowState::Failing => format!("failing ({})", arrow.attempts),
        ArrowState::NoRule => "no rule".to_owned(),
        ArrowState::Allowed if arrow.proto == Proto::Tcp && arrow.attempts > 0 => {
            format!("some failed ({})", arrow.attempts)
        }
        ArrowState::Allowed => String::new(),
        ArrowState::Ended => "ended".to_owned(),
    };
    [
        format!("{}/{}", arrow.port, arrow.proto),
        arrow.open.to_string(),
        shown(arrow.new_per_sec.map(|new| format!("{new:.1}"))),
        shown(arrow.sent_per_sec.map(show::bytes)),
        shown(arrow.received_per_sec.map(show::bytes)),
        shown(arrow.rtt_ms.map(|ms| format!("{ms:.1} ms"))),
        state,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_connections_do_not_hide_failed_attempts() {
        let arrow = r#"{
            "from": "a", "to": "b", "proto": "tcp", "port": 80, "state": "allowed", "open": 1,
            "retransmits": 0, "attempts": 7, "from_hosts": [], "to_hosts": [], "through": [],
            "reason": "", "rules": [], "allow": []
        }"#;
        let arrow: Arrow = serde_json::from_str(arrow).unwrap();
        assert_eq!(figures(&arrow)[6], "some failed (7)");
    }
}
