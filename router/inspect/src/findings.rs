//! Joins the warnings of all hosts into one list, for `weft status --cluster` and the page. No I/O.

use serde::Serialize;
use weft_model::Label;
use weft_model::command;
use weft_model::control::{Severity, Warning};

use crate::hosts::{HostState, HostStatus};

/// The advised commands that act on one host, and that `--on` can run there.
const LOCAL_COMMANDS: [&str; 5] = ["detach ", "node drain", "reset", "restart", "status"];

/// A warning, with the hosts that have it.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// Without its remedy.
    #[serde(flatten)]
    pub warning: Warning,
    pub hosts: Vec<Label>,
    /// The remedy. Unless it has `--on`, it is meant for one of these hosts.
    pub command: Option<String>,
}

/// Returns the most urgent first.
pub fn findings(hosts: &[HostStatus]) -> Vec<Finding> {
    let mut hosts: Vec<HostStatus> = hosts
        .iter()
        .cloned()
        .map(HostStatus::with_checked_remedies)
        .collect();
    hosts.sort_by(|a, b| (!a.me, &a.name).cmp(&(!b.me, &b.name)));

    let mut all: Vec<Finding> = Vec::new();
    for host in hosts {
        let is_cut_off = host.warnings.iter().any(|one| one.code == "cut-off");
        let gap = gap(&host);
        for warning in host.warnings.into_iter().chain(gap) {
            // The other hosts are probably well.
            if is_cut_off && warning.code == "host-down" {
                continue;
            }
            match all
                .iter_mut()
                .find(|known| is_same(&known.warning, &warning))
            {
                Some(known) => known.hosts.push(host.name.clone()),
                None => all.push(Finding {
                    warning,
                    hosts: vec![host.name.clone()],
                    command: None,
                }),
            }
        }
    }

    for finding in &mut all {
        finding.hosts.sort();
        let remedy = finding.warning.remedy.take();
        finding.command = remedy.map(|remedy| on_hosts(remedy, &finding.hosts));
    }
    all.sort_by_key(|finding| finding.warning.urgency());
    all
}

/// Each host has its own time for the failure of another one.
fn is_same(one: &Warning, other: &Warning) -> bool {
    (&one.code, one.severity, &one.subject) == (&other.code, other.severity, &other.subject)
        && (one.text == other.text || one.code == "host-down")
}

/// Says which warnings of a host are missing.
fn gap(host: &HostStatus) -> Option<Warning> {
    let (code, text) = match (host.state, host.omitted) {
        (HostState::NoAnswer, _) => (
            "no-answer",
            "it does not answer, so its warnings are unknown",
        ),
        (_, 1..) => ("more-warnings", "it has more warnings than are shown here"),
        (_, 0) => return None,
    };
    Some(Warning {
        code: code.to_owned(),
        text: text.to_owned(),
        remedy: Some("weft status".to_owned()),
        fields: [].into(),
        severity: Some(Severity::Warning),
        subject: None,
    })
}

/// Makes a command that acts on its own host do the same wherever it is typed.
fn on_hosts(remedy: String, hosts: &[Label]) -> String {
    let names: Vec<&str> = hosts.iter().map(Label::as_str).collect();
    match remedy.strip_prefix("weft ") {
        Some(rest) if LOCAL_COMMANDS.iter().any(|start| rest.starts_with(start)) => {
            format!("{} {rest}", command!("weft --on {}", names.join(",")))
        }
        _ => remedy,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn host(name: &str, warnings: &[(&str, &str, &str)]) -> HostStatus {
        let warnings = warnings.iter().map(|(code, severity, text)| {
            let remedy = (*code == "node-drained").then_some("weft node drain --undo");
            let kind = if code.starts_with("service") { "service" } else { "node" };
            json!({"code": code, "text": text, "severity": severity, "remedy": remedy, "subject": {"kind": kind, "name": "x"}})
        });
        let warnings: Vec<_> = warnings.collect();
        let host = json!({"name": name, "node": name, "me": name == "h2", "state": "ok", "warnings": warnings, "omitted": 0});
        serde_json::from_value(host).unwrap()
    }

    fn summary(hosts: &[HostStatus]) -> Vec<String> {
        let all = findings(hosts).into_iter();
        all.map(|one| format!("{} {}", one.warning.code, one.hosts.len()))
            .collect()
    }

    #[test]
    fn effect_precedes_its_cause_and_each_is_listed_once() {
        let down = ("service-down", "error", "shop/db is down");
        let hosts = [
            host(
                "h1",
                &[
                    ("node-drained", "note", ""),
                    ("host-down", "error", "since 3:00"),
                    down,
                ],
            ),
            host("h2", &[("host-down", "error", "since 3:01"), down]),
        ];
        assert_eq!(
            summary(&hosts),
            ["service-down 2", "host-down 2", "node-drained 1"]
        );
        let command = findings(&hosts).pop().unwrap().command;
        assert_eq!(command.as_deref(), Some("weft --on h1 node drain --undo"));
    }

    #[test]
    fn host_that_is_cut_off_blames_no_other() {
        let own = [
            ("service-down", "error", ""),
            ("host-down", "error", ""),
            ("cut-off", "error", ""),
        ];
        assert_eq!(
            summary(&[host("h2", &own)]),
            ["cut-off 1", "service-down 1"]
        );
    }
}
