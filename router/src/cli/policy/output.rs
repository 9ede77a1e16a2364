//! The output of `weft policy`.

use std::time::{Duration, UNIX_EPOCH};

use weft_model::objects::{
    DeclarationRow, Explanation, ModeSpec, PolicyChange, PolicyMode, PolicyView, Rule, RuleRow,
    Suggestions, UnmatchedRow,
};
use weft_model::{NetworkName, command};

use super::file::PolicyFile;
use crate::show;

const LIMITED: &str =
    "not for clients in internal or enforced networks: its host may not change the policy";

/// Includes the present policy, because `weft policy apply` removes whatever its file lacks.
pub(super) fn suggested(
    present: &PolicyFile,
    found: &Suggestions,
    network: &NetworkName,
) -> String {
    let mut lines = Vec::new();
    if *present != PolicyFile::default() {
        lines.push("# the present policy".to_owned());
        lines.extend(
            present
                .rules
                .iter()
                .map(|rule| rule.command("allow").to_string()),
        );
        let modes = present.modes.iter();
        lines.extend(modes.map(|ModeSpec { network, mode }| {
            command!("weft policy {} {}", mode, network).to_string()
        }));
    }

    if let Some(since) = found.since.get(network) {
        let since = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(*since));
        lines.push(format!("# recorded since {since}"));
    }
    lines.push(match found.rules.is_empty() {
        true => "# all recorded connections have a rule".to_owned(),
        false => "# suggested".to_owned(),
    });
    lines.extend(found.rules.iter().map(suggestion));
    lines.join("\n")
}

fn suggestion(row: &UnmatchedRow) -> String {
    let ending = if row.connections == 1 { "" } else { "s" };
    let what = match row.rule.to.ports {
        Some(_) => format!("connection{ending}"),
        None => format!("refused lookup{ending}; add the port, or all traffic is allowed"),
    };
    let line = format!(
        "{}   # {} {what}",
        row.rule.command("allow"),
        row.connections
    );

    if row.refused {
        return format!("# {line}; refused, because the client is in another network");
    }
    match row.unnamed {
        true => {
            format!("# {line}; a container has no name: give it one, or allow its whole network")
        }
        false => line,
    }
}

/// Declarations are comments, because they belong to their containers.
pub(super) fn exported(policy: &PolicyView) -> String {
    let mut text = PolicyFile::of(policy.clone()).write();
    for row in &policy.declarations {
        let DeclarationRow {
            container,
            node,
            clients,
            ..
        } = row;
        let limit = if row.limited {
            format!(" ({LIMITED})")
        } else {
            String::new()
        };
        text += &format!("# {container} on {node} declares: {clients}{limit}\n");
    }

    match text.trim_end() {
        "" => "# no rules".to_owned(),
        text => text.to_owned(),
    }
}

pub(super) fn changed(changes: &[PolicyChange]) -> String {
    match changes {
        [] => "the policy is as in the file".to_owned(),
        _ => changes
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n"),
    }
}

fn with_notes(text: String, notes: &[String]) -> String {
    notes
        .iter()
        .fold(text, |text, note| format!("{text}\nnote: {note}"))
}

pub(super) fn explained(explanation: &Explanation) -> String {
    let verdict = if explanation.allowed {
        "allowed"
    } else {
        "refused"
    };
    let mut text = format!("{verdict}: {}", explanation.text);
    if let Some(repair) = &explanation.repair {
        text += &format!("\nto allow it: {repair}");
    }
    with_notes(text, &explanation.notes)
}

pub(super) fn allowed(row: &RuleRow) -> String {
    let Rule { from, to } = &row.rule;
    with_notes(format!("{from} may connect to {to}"), &row.notes)
}

pub(super) fn mode_text(set: &ModeSpec) -> String {
    match set.mode {
        PolicyMode::Enforce => format!("network {} refuses what no rule allows", set.network),
        PolicyMode::Watch => format!(
            "weft records connections in network {} that no rule allows; to see them: {}",
            set.network,
            command!("weft policy suggest {}", set.network)
        ),
        PolicyMode::Off => format!("containers of network {} reach each other", set.network),
    }
}

pub(super) fn list(policy: &PolicyView) -> String {
    let cells = policy.rules.iter().map(|row| {
        let Rule { from, to } = &row.rule;
        vec![
            from.to_string(),
            to.to_string(),
            row.clients.to_string(),
            row.servers.to_string(),
        ]
    });
    let rules = show::table(&["FROM", "TO", "CLIENTS", "SERVERS"], cells);
    let rules =
        rules.unwrap_or_else(|| "no rules; to add one: weft policy allow FROM TO:PORT".to_owned());

    let cells = policy.declarations.iter().map(|row| {
        let limit = if row.limited {
            format!(" ({LIMITED})")
        } else {
            String::new()
        };
        vec![
            row.container.to_string(),
            row.node.to_string(),
            format!("{}{limit}", row.clients),
        ]
    });
    let declarations = show::table(&["CONTAINER", "NODE", "DECLARED CLIENTS"], cells);

    let warnings = policy.rules.iter().filter_map(|row| {
        let rule = &row.rule;
        let why = row.warning.as_ref()?;
        Some(format!(
            "warning: the rule \"{rule}\" never matches: {why}\n"
        ))
    });

    let parts = [
        rules,
        declarations.unwrap_or_default(),
        warnings.collect(),
        modes(policy),
    ];
    let parts = parts
        .iter()
        .map(|part| part.trim_end())
        .filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("\n\n")
}

fn modes(policy: &PolicyView) -> String {
    let lines = [PolicyMode::Enforce, PolicyMode::Watch]
        .into_iter()
        .filter_map(|mode| {
            let networks = policy.networks.iter().filter(|set| set.mode == mode);
            let names: Vec<&str> = networks.map(|set| set.network.as_str()).collect();
            (!names.is_empty()).then(|| format!("{mode}: {}\n", names.join(", ")))
        });
    match lines.collect::<String>() {
        lines if lines.is_empty() => {
            "no network enforces its policy; to change that: weft policy enforce NETWORK".to_owned()
        }
        lines => lines,
    }
}
