//! `weft ready`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use weft_client::{Client, ClientError, routes};
use weft_model::control::Readiness;
use weft_model::objects::Published;

use super::JsonFlag;
use crate::show;

/// Leaves time to start and end within a second.
const TIMEOUT: Duration = Duration::from_millis(800);

#[derive(Debug, Args)]
#[command(after_help = "\
For keepalived and load balancers: it ends within a second. A host is not ready while weft is
stopped or stuck, and while the host is drained, cut off or removed. With --metrics, the path
/ready answers the same with status 200 or 503.

With --port, the host must also serve that port, and its firewall must not close it for all
outside clients. On a host with IPv4, the verdict for IPv4 counts.

Exit status: 0 if this host is ready, 1 if it is not, and 3 if a firewall rule that weft can't
evaluate decides about the port.")]
pub(crate) struct ReadyArgs {
    /// Also succeed while this host is cut off, if a published port has a ready backend here
    #[arg(long)]
    local: bool,
    /// Also require that outside clients reach this published port here; with /udp for UDP
    #[arg(long)]
    port: Option<Published>,
    #[command(flatten)]
    json: JsonFlag,
}

pub(super) fn ready(args: &ReadyArgs, client: &Client) -> ExitCode {
    let route = if args.local {
        routes::locally_ready()
    } else {
        routes::READY
    };
    let began = Instant::now();
    let answer = client
        .get_within(TIMEOUT, &route)
        .and_then(|host| match args.port {
            Some(ports) if host.ready => {
                let rest = TIMEOUT.saturating_sub(began.elapsed());
                client.post_within(rest, &routes::PORT_READY, &ports.span())
            }
            _ => Ok(host),
        });
    let answer = answer.unwrap_or_else(|error| match error {
        ClientError::NotRunning(_) => Readiness::no("not-running", error.to_string()),
        ClientError::Starting { .. } => Readiness::no("starting", error.to_string()),
        _ => Readiness::no("not-answering", error.to_string()),
    });
    show::data(args.json.json, &answer, ToString::to_string);
    match answer.code.as_deref() {
        Some(Readiness::UNKNOWN) => ExitCode::from(3),
        _ => ExitCode::from(u8::from(!answer.ready)),
    }
}
