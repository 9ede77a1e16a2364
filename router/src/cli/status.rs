//! `weft status`, and `--cluster` for it and for `weft doctor`.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use weft_client::{Client, routes};
use weft_inspect::hosts::{self, HostState, HostStatus};
use weft_model::command;
use weft_model::control::Severity;

use super::JsonFlag;
use crate::doctor::{self, Diagnosis};
use crate::show;

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show the version and the warnings of every host, the worst first
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    json: JsonFlag,
}

#[derive(Serialize)]
struct ClusterDiagnosis {
    #[serde(flatten)]
    own: Diagnosis,
    hosts: Vec<HostStatus>,
    /// Hosts that have reported only the warnings of `weft status`, or nothing.
    unchecked: Vec<String>,
}

pub(super) fn status(args: &StatusArgs, client: &Client) -> anyhow::Result<()> {
    if args.cluster {
        let hosts: Vec<HostStatus> = client.get(&routes::CLUSTER_STATUS)?;
        show::data(args.json.json, &hosts, |hosts| text(hosts));
    } else {
        show::data(args.json.json, &client.get(&routes::STATUS)?, show::status);
    }
    Ok(())
}

/// Prints this host's diagnosis with the other hosts' warnings. Returns whether all are well.
pub(super) fn diagnose_cluster(
    examine: impl FnOnce() -> Diagnosis,
    client: &Client,
    json: bool,
) -> bool {
    // Each of the two can wait for a silent host.
    let (mut own, answer) = std::thread::scope(|scope| {
        let answer = scope.spawn(|| client.get(&routes::CLUSTER_STATUS));
        (examine(), answer.join().expect("a request does not panic"))
    });
    let mut hosts = answer.unwrap_or_else(|error| {
        eprintln!("weft: can't ask the other hosts: {error}");
        own.well = false;
        Vec::new()
    });

    for host in &mut hosts {
        if host.me {
            host.set_warnings([own.findings.clone(), own.notes.clone()].concat());
        } else if host.state != HostState::Ok {
            own.well = false;
        }
    }
    hosts::sort(&mut hosts);

    let others = hosts.iter().filter(|host| !host.me);
    let mut unchecked: Vec<_> = others.map(|host| host.name.to_string()).collect();
    unchecked.sort();

    let all = ClusterDiagnosis {
        own,
        hosts,
        unchecked,
    };
    show::data(json, &all, |all| match all.hosts.is_empty() {
        true => doctor::words(&all.own),
        false => text(&all.hosts) + &unchecked_text(&all.unchecked),
    });
    all.own.well
}

fn unchecked_text(hosts: &[String]) -> String {
    if hosts.is_empty() {
        return String::new();
    }
    format!(
        "\nchecked only on this host: configuration file, kernel features, pending restart, name \
         server,\npacket loss, published ports in the firewall. To check the others: {}",
        command!("weft --on {} doctor", hosts.join(","))
    )
}

fn text(hosts: &[HostStatus]) -> String {
    let hosts: Vec<_> = hosts
        .iter()
        .cloned()
        .map(HostStatus::with_checked_remedies)
        .collect();
    let rows = hosts.iter().map(|host| {
        let state = match host.state {
            HostState::Down => "down",
            HostState::NoAnswer => "no answer",
            HostState::Error => "error",
            HostState::Warning => "warning",
            HostState::TooOld => "too-old",
            HostState::Ok => "ok",
        };
        let count = host.warnings.len().saturating_add(host.omitted);
        vec![
            format!("{}{}", host.name, if host.me { " *" } else { "" }),
            state.to_owned(),
            show::or_dash(host.version.as_ref()),
            show::or_dash(host.version.as_ref().map(|_| count)),
        ]
    });
    let mut text = show::table(&["NAME", "STATE", "VERSION", "WARNINGS"], rows).unwrap_or_default();

    // All hosts report a problem of the cluster, which is shown once.
    let mut reporters = BTreeMap::<_, Vec<&str>>::new();
    for host in &hosts {
        for warning in &host.warnings {
            let key = (
                warning.severity,
                &warning.code,
                &warning.text,
                doctor::further_remedy(warning),
            );
            reporters.entry(key).or_default().push(host.name.as_str());
        }
    }
    for ((severity, code, warning, remedy), names) in reporters {
        let label = show::colour::state(match severity {
            Some(Severity::Error) => "error",
            Some(Severity::Warning) | None => "warning",
            Some(Severity::Note) => "note",
        });
        text += &format!("\n{label} on {} ({code}): {warning}", names.join(", "));
        text.extend(remedy.map(|command| format!("\n    {command}")));
    }

    for host in hosts.iter().filter(|host| host.omitted > 0) {
        text += &format!(
            "\nfor all warnings of {}: {}",
            host.name,
            command!("weft --on {} status", host.name)
        );
    }
    text
}
