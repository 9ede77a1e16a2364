//! `weft status`, and `--cluster` for it and for `weft doctor`.

use clap::Args;
use serde::Serialize;
use weft_client::{Client, routes};
use weft_inspect::findings::{Finding, findings};
use weft_inspect::hosts::{self, HostState, HostStatus};
use weft_model::{Label, command};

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

    let me = hosts.iter().find(|host| host.me).map(|host| &host.name);
    let mut has_foreign = false;
    for Finding {
        warning,
        hosts,
        command,
    } in findings(hosts)
    {
        let names: Vec<&str> = hosts.iter().map(Label::as_str).collect();
        let label = show::severity(&warning);
        text += &format!(
            "\n{label} on {} ({}): {}",
            names.join(", "),
            warning.code,
            warning.text
        );
        let is_further = |command: &String| !warning.text.contains(command);
        text.extend(
            command
                .filter(is_further)
                .map(|command| format!("\n    {command}")),
        );
        has_foreign |= !warning.is_about_service() && !hosts.iter().any(|name| Some(name) == me);
    }
    if has_foreign {
        text += "\n\n\"This host\" is the one that reports a warning. Run its commands there, unless they name a host.";
    }
    text
}
