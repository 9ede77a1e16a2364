//! `weft port`.

use clap::{Args, Subcommand};
use weft_client::{Client, routes};
use weft_model::objects::{PortReservation, Published, ReleaseRequest};

use super::JsonFlag;
use crate::show;

#[derive(Debug, Subcommand)]
pub(crate) enum PortCommand {
    /// List the published ports of all hosts: where they lead, where they are open, and for whom
    #[command(alias = "list")]
    Ls(ListArgs),
    /// End this host's reservation of a port, so that another application can have it
    Release(ReleaseArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
Each host reports the ports that it serves. (public) marks a host that serves a port at a public
address of one of its interfaces. (NAT) marks a host whose public address is that of a NAT: a cloud
forwards all ports to the host, and a home router only those that you have set up. Firewalls are
not considered.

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
    /// The port, with /udp for UDP. With ADDRESS: before it, only the reservation at that address
    port: Published,
    #[command(flatten)]
    json: JsonFlag,
}

pub(super) fn run(command: PortCommand, client: &Client) -> anyhow::Result<()> {
    match command {
        PortCommand::Ls(args) => {
            show::data(args.json.json, &client.get(&routes::PORTS)?, show::ports);
            Ok(())
        }
        PortCommand::Release(args) => release(&args, client),
    }
}

fn release(args: &ReleaseArgs, client: &Client) -> anyhow::Result<()> {
    let request = ReleaseRequest {
        ports: args.port.span(),
        addr: args.port.addr,
    };
    let ended: Vec<PortReservation> = client.post(&routes::RELEASE_PORT, &request)?;
    show::data(args.json.json, &ended, |ended| {
        let lines = ended.iter().map(|r| {
            format!(
                "released {}, which was reserved for {}\n",
                r.ports.at(r.addr),
                r.holder
            )
        });
        lines.collect()
    });
    Ok(())
}
