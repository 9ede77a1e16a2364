//! Flags of `weft ui`.

use std::process::ExitCode;

use clap::Args;
use weft_client::Client;

use crate::ui::{serve, serve_on};

#[derive(Debug, Args)]
#[command(after_help = "\
The page shows the warnings of all hosts, a map of who talks to whom, and the hosts, services,
ports, policy and events. It can't change anything. It is served on this machine's loopback
address only, and requires the key in the printed address.

Examples:
  weft ui                                                  on a host of the cluster
  weft ui --on root@h1                                     from your own machine, over SSH
  ssh -t -L 6784:127.0.0.1:6784 root@h1 weft ui --port 6784    the same from a machine without \
                                                               weft")]
pub(crate) struct UiArgs {
    /// Show the page of this host, over SSH: `[USER@]HOST[:PORT]`
    #[arg(long, value_name = "HOST")]
    on: Option<String>,
    /// Port on 127.0.0.1 [default: 6784, or another free one]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
}

pub(super) fn ui(args: &UiArgs, client: Client) -> anyhow::Result<ExitCode> {
    match &args.on {
        Some(host) => serve_on(host, args.port),
        None => serve(client, args.port).map(|()| ExitCode::SUCCESS),
    }
}
