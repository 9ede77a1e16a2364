//! `weft port`.

use clap::{Args, Subcommand};
use weft_model::objects::{PortError, PortReservation, ReleaseRequest, Span, parse_ports};

use super::JsonFlag;
use crate::client::Client;
use crate::show;

#[derive(Debug, Subcommand)]
pub(crate) enum PortCommand {
    /// List the published ports of all hosts: where they lead, where they are open, and for whom
    #[command(alias = "list")]
    #[command(alias = "list")]
    Ls(ListArgs),
    /// End this host's reservation of a port, so that another application can have it
    Release(ReleaseArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
Each host reports the ports that it serves. (public) marks a host that serves a port at a public
address of one of its interfaces. Firewalls are not considered.

Examples:
  weft port ls
  weft port ls --json")]
pub(crate) struct ListArgs {
    #[command(flatten)]
    json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
When two applications publish the same port, each host reserves it for the one that it serves. So
the port never leads to the other one while the first is stopped. `weft status` lists this host's
reservations. While both still publish the port, the host reserves it again.

Examples:
  weft port release 5432
  weft port release 53/udp")]
pub(crate) struct ReleaseArgs {
    /// The port, with /udp for UDP
    #[arg(value_parser = parse_span)]
    port: Span,
    #[command(flatten)]
    json: JsonFlag,
}

fn parse_span(text: &str) -> Result<Span, PortError> {
    Ok(parse_ports(text)?.span())
}

pub(super) fn run(command: PortCommand, client: &Client) -> anyhow::Result<()> {
    match command {
        PortCommand::Ls(args) => {
            show::data(args.json.json, &client.get("/v1/ports")?, show::ports);
            Ok(())
        }
        PortCommand::Release(args) => release(&args, client),
    }
}

fn release(args: &ReleaseArgs, client: &Client) -> anyhow::Result<()> {
    let request = ReleaseRequest { ports: args.port };
    let ended: Vec<PortReservation> = client.post("/v1/ports/release", &request)?;
    show::data(args.json.json, &ended, |ended| {
        let lines = ended.iter().map(|r| {
            format!(
                "released {}, which was reserved for {}\n",
                r.ports, r.holder
            )
        });
        lines.collect()
    });
    Ok(())
}
