//! Commands with `--on`: work on other hosts with the user's own SSH client. The
//! local machine needs neither a daemon nor root.
//!
//! ```text
//! weft up --on h1,h2 ──ssh──▶ h1: install, up, token ──┐
//!          ▲                                           │  token: only by standard input
//!          └──────────────────────ssh──▶ h2: install, up --join - ◀──┘
//! ```

mod addresses;
mod contact;
mod copies;
mod entrance;
mod host;
mod invitation;
mod merged;
mod program;
mod rollout;
mod run;
mod shell;
mod ssh;
mod up;
mod upgrade;

use anyhow::bail;

use crate::show::{or_dash, table};

pub(crate) use addresses::{FOR_VARIABLE, VIA_VARIABLE};
pub(crate) use copies::Copies;
pub(crate) use host::{Host, PROGRAMS};
pub(crate) use merged::merge;
pub(crate) use rollout::{
    AWAITS_REPLICAS_VARIABLE, DEFERRED_STATUS, LATER_HOSTS_VARIABLE, MAY_DEFER_VARIABLE,
    NEXT_STAGE_STATUS, PREVIEW_VARIABLE, ROLLBACK_STATUS, ROLLBACK_VARIABLE, ROLLOUT_VARIABLE,
    Rollout, SELECTION_VARIABLE, STAGE_VARIABLE, selected_services,
};
pub(crate) use run::{Piped, RunRequest, run};
pub(crate) use ssh::{Ssh, last_words};
pub(crate) use up::{Row, UpRequest, up};
pub(crate) use upgrade::{UpgradeArgs, upgrade};

/// Connects to each host. One after the other, because ssh may ask questions. Returns the names of
/// hosts that can't be reached.
pub(crate) fn connect<'a>(
    ssh: &'a Ssh,
    names: &[String],
) -> anyhow::Result<(Vec<Host<'a>>, Vec<String>)> {
    check_names(names)?;

    let mut hosts = Vec::new();
    let mut missing = Vec::new();
    for name in names {
        match Host::connect(ssh, name) {
            Ok(host) => hosts.push(host),
            Err(error) => {
                report(name, &format!("{error:#}"));
                missing.push(name.clone());
            }
        }
    }
    Ok((hosts, missing))
}

fn check_names(names: &[String]) -> anyhow::Result<()> {
    for (index, name) in names.iter().enumerate() {
        ssh::destination(name)?;
        if names[..index].contains(name) {
            bail!("{name} is given twice");
        }
    }
    Ok(())
}

/// Prints progress. Results go to standard output.
fn report(host: &str, text: &str) {
    eprintln!("{host}: {}", text.trim());
}

/// `weft up --on` and `weft upgrade --on`.
fn table_of(rows: &[Row]) -> String {
    let cells = rows.iter().map(|row| {
        vec![
            row.host.clone(),
            or_dash(row.name.as_ref()),
            or_dash(row.address),
            row.done.clone(),
        ]
    });
    table(&["HOST", "NODE", "ADDRESS", "DONE"], cells).unwrap_or_default()
}
