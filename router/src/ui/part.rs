//! Data for which the daemon asks all hosts. The page requests only the part that it shows, and
//! apart from the rest, because a silent host delays the answer.

use serde::Deserialize;
use serde_json::{Value, json};
use weft_client::{Client, routes};
use weft_inspect::findings::findings;
use weft_inspect::hosts::HostStatus;
use weft_model::objects::Suggestions;

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Part {
    Warnings,
    Map,
    Ports,
    Backends,
    Policy,
}

impl Part {
    pub(super) fn read(self, client: &Client) -> anyhow::Result<Value> {
        match self {
            Self::Warnings => warnings(client),
            Self::Map => Ok(client.get(&routes::MAP.untyped())?),
            Self::Ports => Ok(client.get(&routes::PORTS.untyped())?),
            Self::Backends => Ok(client.get(&routes::BACKENDS.untyped())?),
            Self::Policy => policy(client),
        }
    }
}

fn warnings(client: &Client) -> anyhow::Result<Value> {
    let hosts: Vec<HostStatus> = client.get(&routes::CLUSTER_STATUS)?;
    Ok(json!(findings(&hosts)))
}

fn policy(client: &Client) -> anyhow::Result<Value> {
    let policy: Value = client.get(&routes::POLICY.untyped())?;
    let suggestions: Suggestions = client.get(&routes::SUGGESTIONS)?;
    let rows = suggestions.rules.iter();
    let rows = rows.map(|row| json!({"row": row, "command": row.rule.command("allow")}));
    Ok(json!({
        "policy": policy,
        "suggestions": rows.collect::<Vec<_>>(),
        "silent": suggestions.silent,
    }))
}
