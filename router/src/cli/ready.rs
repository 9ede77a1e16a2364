//! `weft ready`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use weft_client::{Client, ClientError, routes};
use weft_model::control::Readiness;

use super::JsonFlag;
use crate::show;

/// Leaves time to start and end within a second.
const TIMEOUT: Duration = Duration::from_millis(800);

#[derive(Debug, Args)]
#[command(after_help = "\
For keepalived and load balancers: it ends within a second. A host is not ready while weft is
stopped or stuck, and while the host is drained, cut off or removed. With --metrics, the path
/ready answers the same with status 200 or 503.

Exit status: 0 if this host is ready, 1 otherwise.")]
pub(crate) struct ReadyArgs {
    /// Also succeed while this host is cut off, if a published port has a ready backend here
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    json: JsonFlag,
}

pub(super) fn ready(args: &ReadyArgs, client: &Client) -> ExitCode {
    let route = if args.local {
        routes::locally_ready()
    } else {
        routes::READY
    };
    let answer = client
        .get_within(TIMEOUT, &route)
        .unwrap_or_else(|error| match error {
            ClientError::NotRunning(_) => Readiness::no("not-running", error.to_string()),
            ClientError::Starting { .. } => Readiness::no("starting", error.to_string()),
            _ => Readiness::no("not-answering", error.to_string()),
        });
    show::data(args.json.json, &answer, ToString::to_string);
    ExitCode::from(u8::from(!answer.ready))
}
