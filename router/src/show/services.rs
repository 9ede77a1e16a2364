//! Formats services and their backends.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use weft_model::objects::{
    BackendRow, Binding, Choice, Condition, Connections, Drained, DrainedRow, HealthCheck, Prefer,
    QualifiedName, Scheduler, ServiceRow, Span, WhenUnready,
};

use super::{duration, facts, list, table};

/// Characters of a service's description in the table of all.
const DESCRIPTION_WIDTH: usize = 40;

pub(crate) fn services(rows: &[ServiceRow]) -> String {
    let described = rows.iter().any(|row| row.spec.description.is_some());
    let mut head = vec!["NAME", "ADDRESS", "PORTS", "PUBLISHED", "BACKENDS"];
    if described {
        head.push("DESCRIPTION");
    }

    let cells = rows.iter().map(|row| {
        let description = row.spec.description.as_deref().unwrap_or("-");
        let mut cells = vec![
            row.spec.shown_name(),
            row.vip.to_string(),
            ports(row),
            published(row),
            backends(row),
        ];
        if described {
            cells.push(beginning(description));
        }
        cells
    });
    let Some(table) = table(&head, cells) else {
        return "no services; to create one: weft service create NAME --port P".to_owned();
    };

    let conflicts = rows.iter().flat_map(|row| {
        let name = &row.spec.name;
        row.conflicts
            .iter()
            .map(move |conflict| format!("{name}, {conflict}\n"))
    });
    let conflicts: String = conflicts.collect();
    if conflicts.is_empty() {
        table
    } else {
        format!("{table}\n{conflicts}")
    }
}

/// Number of backends that get connections, and the states of the others.
fn backends(row: &ServiceRow) -> String {
    let used = row.backends.len().to_string();
    let mut others: BTreeMap<&str, usize> = BTreeMap::new();
    for backend in row.states.iter().filter(|b| b.state != Condition::Ready) {
        *others.entry(state(backend)).or_default() += 1;
    }
    if others.is_empty() {
        return used;
    }

    let others = others
        .into_iter()
        .map(|(state, count)| format!("{count} {state}"));
    format!("{used} ({})", others.collect::<Vec<_>>().join(", "))
}

fn state(backend: &BackendRow) -> &'static str {
    if backend.lost {
        "lost"
    } else {
        backend.state.word()
    }
}

/// Formats a backend, such as
/// `10.32.0.7     web on alpha: failing for 3 min 2 s (port 80: connection refused)`.
fn backend(row: &BackendRow) -> String {
    let since = row
        .for_secs
        .map(|secs| format!(" for {}", duration(secs as f64)));
    let why = row.last_failure.as_deref().map(|why| match row.state {
        Condition::Failing => format!(" ({why})"),
        _ => format!(" (last failure: {why})"),
    });
    let share = match row.weight {
        1 => String::new(),
        weight => format!(", share {weight}"),
    };

    let about = format!(
        "{} on {}: {}{}{share}{}",
        row.name,
        row.node,
        state(row),
        since.unwrap_or_default(),
        why.unwrap_or_default()
    );
    let counts = row
        .connections
        .map(|one| format!("{:19}{}\n", "", connections(one)));
    format!("  {:<17}{about}\n{}", row.ip, counts.unwrap_or_default())
}

fn connections(Connections { open, sent }: Connections) -> String {
    let open = open.map_or("open unknown".to_owned(), |count| format!("{count} open"));
    format!(
        "connections: {open}, {} total, {} refused",
        sent.total, sent.refused
    )
}

fn scheduling(row: &ServiceRow) -> String {
    let own = row.spec.scheduling.unwrap_or_default();
    let origin = |is_own| if is_own { "" } else { " (from a label)" };

    let mut lines = Vec::new();
    if let Some(scheduler) = row.scheduling_in_force.scheduler {
        let mut used = row
            .states
            .iter()
            .filter(|one| row.backends.contains(&one.ip));
        let lacks_count =
            used.any(|one| one.connections.is_some_and(|counts| counts.open.is_none()));
        let fallback = match scheduler {
            Scheduler::LeastConnections if lacks_count => "; round robin while a count is unknown",
            _ => "",
        };
        lines.push((
            "scheduler",
            format!("{scheduler}{}{fallback}", origin(own.scheduler.is_some())),
        ));
    }
    if let Some(secs) = row.scheduling_in_force.slow_start_secs {
        let time = humantime::format_duration(Duration::from_secs(secs.into()));
        lines.push((
            "slow start",
            format!("{time}{}", origin(own.slow_start_secs.is_some())),
        ));
    }
    facts(&lines)
}

/// Formats a health check, such as `http:/ready every 5 s`.
fn health(health: &HealthCheck) -> String {
    let at = health.port.map(|port| format!(" on port {port}"));
    let interval = humantime::format_duration(Duration::from_millis(health.interval_ms.into()));
    format!(
        "{}{} every {interval}",
        health.check,
        at.unwrap_or_default()
    )
}

fn chosen(choice: &Choice) -> String {
    let mut lines = Vec::new();
    if choice.affinity_secs > 0 {
        let time = humantime::format_duration(Duration::from_secs(choice.affinity_secs.into()));
        lines.push((
            "affinity",
            format!("connections of a client go to the same backend for {time}"),
        ));
    }
    match choice.prefer {
        Prefer::Any => {}
        Prefer::Local => lines.push(("prefers", "backends of the same host".to_owned())),
        Prefer::Near => lines.push((
            "prefers",
            "backends with the shortest round trips".to_owned(),
        )),
    }
    if !choice.weights.is_empty() {
        let shares = choice
            .weights
            .iter()
            .map(|(name, share)| format!("{name}={share}"));
        lines.push(("shares", list(&shares.collect::<Vec<_>>())));
    }
    facts(&lines)
}

/// Truncates a description to the width of its column.
fn beginning(text: &str) -> String {
    if text.chars().count() <= DESCRIPTION_WIDTH {
        return text.to_owned();
    }
    let shown: String = text.chars().take(DESCRIPTION_WIDTH - 1).collect();
    format!("{}…", shown.trim_end())
}

/// `weft service inspect`, `create` and `update`.
pub(crate) fn service(row: &ServiceRow) -> String {
    let selector = if let Some(binding) = row.spec.binding_in_force() {
        let name = &row.spec.name;
        match binding {
            Binding::All => format!("endpoints named {name}, in {binding} (*/{name})"),
            _ => format!("endpoints named {name}, in {binding}"),
        }
    } else if let Some(binding) = &row.spec.binding {
        format!(
            "endpoints with {}, in {binding}",
            list(&row.spec.selector_words())
        )
    } else if QualifiedName::in_labels(&row.spec.selector).is_some() {
        format!(
            "containers of the Compose service {}",
            row.spec.selector_words().join(", with ")
        )
    } else {
        format!("endpoints with {}", list(&row.spec.selector_words()))
    };
    let mut text = facts(&[
        ("service", row.spec.name.to_string()),
        ("name", format!("{}.weft.internal", row.spec.name)),
        ("address", format!("{}, {}", row.vip, row.vip6)),
        ("ports", ports(row)),
        ("published", published(row)),
        ("selects", selector),
        ("backends", list(&row.backends)),
    ]);
    text.extend(row.states.iter().map(backend));

    if let Some(sources) = &row.spec.publish_from {
        text += &facts(&[("published for", list(sources))]);
    }
    if let Some(check) = &row.spec.health {
        text += &facts(&[("health check", health(check))]);
        let rule = match row.spec.when_unready.unwrap_or_default() {
            WhenUnready::Refuse => "connections are refused while no backend is ready",
            WhenUnready::UseSilent if row.spec.has_answered_check() => {
                "only backends that don't answer the check get connections"
            }
            WhenUnready::Use | WhenUnready::UseSilent => "failing backends get connections",
        };
        text += &facts(&[("when unready", rule.to_owned())]);
    }
    text += &scheduling(row);
    if let Some(choice) = &row.spec.choice {
        text += &chosen(choice);
    }
    if row.spec.proxy_protocol == Some(true) {
        let header = "PROXY protocol version 2 on TCP connections";
        text += &facts(&[("header", header.to_owned())]);
    }
    if let Some(description) = &row.spec.description {
        text += &facts(&[("description", description.clone())]);
    }

    for (host, why) in &row.uncounted_hosts {
        text += &format!("note: the totals lack the connections through {host}: {why}\n");
    }
    for conflict in &row.conflicts {
        text += &format!("warning: {conflict}\n");
    }
    text
}

fn ports(row: &ServiceRow) -> String {
    let texts = row.spec.ports.iter().map(|p| {
        let inside = Span::new(p.proto, p.target, p.count);
        if p.port == p.target {
            inside.to_string()
        } else {
            format!("{}:{inside}", p.span().numbers())
        }
    });
    texts.collect::<Vec<_>>().join(" ")
}

/// Formats published ports, such as `8080:80/tcp`.
fn published(row: &ServiceRow) -> String {
    let ports = row.spec.ports.iter();
    let published = ports.flat_map(|port| {
        port.publish.iter().map(move |place| {
            let at = match place.addr {
                Some(IpAddr::V6(ip)) => format!("[{ip}]:"),
                Some(ip) => format!("{ip}:"),
                None => String::new(),
            };
            let outside = Span::new(port.proto, place.port, port.count);
            format!("{at}{}:{}", outside.numbers(), port.span())
        })
    });
    let texts: Vec<String> = published.collect();
    if texts.is_empty() {
        "-".to_owned()
    } else {
        texts.join(" ")
    }
}

fn drain_state(row: &DrainedRow, undo: bool) -> &'static str {
    match (undo, row.draining) {
        (true, true) if row.only_healthy => {
            "is still drained: weft node drain and weft service drain each need their own --undo"
        }
        (true, true) => {
            "still gets no new connections: weft node drain and weft service drain each need \
             their own --undo"
        }
        (true, false) => "gets new connections again",
        (false, _) if row.only_healthy => {
            "still gets new connections, because no other backend or gateway is healthy"
        }
        (false, _) => "gets no new connections",
    }
}

/// `weft service drain` and `weft node drain`.
pub(crate) fn drained(drained: &Drained, undo: bool) -> String {
    let mut text = String::new();
    for row in &drained.containers {
        let state = drain_state(row, undo);
        text += &format!("{} ({}) on {} {state}\n", row.name, row.ip, row.node);
    }

    if drained.containers.is_empty() {
        text.push_str(match undo {
            true => "no containers run there now; new ones will get connections\n",
            false => "no containers run there now; new ones will be drained as well\n",
        });
    }
    match drained.open {
        0 => {}
        1 => text.push_str("1 connection is still open\n"),
        open => text += &format!("{open} connections are still open\n"),
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_description_is_truncated_in_tables() {
        let fits = "é".repeat(DESCRIPTION_WIDTH);
        assert_eq!(beginning(&fits), fits);
        let cut = beginning(&format!("{fits}!"));
        assert_eq!(cut.chars().count(), DESCRIPTION_WIDTH);
        assert!(cut.ends_with("é…"), "{cut}");
    }

    #[test]
    fn failing_backend_has_a_reason() {
        let row: ServiceRow = serde_json::from_value(serde_json::json!({
            "name": "web", "ports": [], "vip": "10.47.0.2", "vip6": "fd00::2", "conflicts": [],
            "health": {"check": "http:/ready", "port": 8081},
            "backends": ["10.32.0.7"],
            "states": [
                {"id": "0707070707070707", "name": "a", "ip": "10.32.0.7", "node": "h1", "state": "ready", "for_secs": 61},
                {"id": "0808080808080808", "name": "b", "ip": "10.32.0.8", "node": "h2", "state": "failing", "for_secs": 5,
                 "last_failure": "it answers 503"},
            ],
        }))
        .unwrap();
        assert_eq!(backends(&row), "1 (1 failing)");
        let text = service(&row);
        assert!(text.contains("a on h1: ready for 1 min 1 s\n"), "{text}");
        assert!(
            text.contains("b on h2: failing for 5 s (it answers 503)"),
            "{text}"
        );
        assert!(text.contains("http:/ready on port 8081 every 5s"), "{text}");
    }
}
