//! `weft port`.

use clap::{Args, Subcommand};
use weft_client::{Client, routes};
use weft_model::objects::{PortReservation, Published, ReleaseRequest};
use weft_model::ports::exceptions::ExceptionRequest;

use super::JsonFlag;
use crate::show;

#[derive(Debug, Subcommand)]
pub(crate) enum PortCommand {
    /// List the published ports of all hosts: where they lead, where they are open, and for whom
    #[command(alias = "list")]
    Ls(ListArgs),
    /// End this host's reservation of a port, so that another application can have it
    Release(ReleaseArgs),
    /// Manage the ports that an upgrade has kept open past this host's firewall
    #[command(subcommand, after_help = EXCEPTION_HELP)]
    Exception(ExceptionCommand),
}

const EXCEPTION_HELP: &str = "\
Before 0.8.0, IPv4 clients of published ports bypassed the firewall's rules for incoming traffic.
So that the upgrade takes no site down, each port that was open only past the firewall's default
became an exception of this host, for its application. A rule that denies the port ends it.

Examples:
  weft port exception ls
  ufw allow 443/tcp && weft port exception rm 443     the firewall opens the port from now on
  weft port exception rm 5432                         the firewall closes the port
  weft port exception keep 443                        it stays open, without a warning";

#[derive(Debug, Subcommand)]
pub(crate) enum ExceptionCommand {
    /// List this host's exceptions
    #[command(alias = "list")]
    Ls(JsonFlag),
    /// Confirm an exception, which ends its warning
    Keep(ExceptionArgs),
    /// Remove an exception, so that the firewall decides. This can't be undone
    #[command(alias = "remove")]
    Rm(ExceptionArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ExceptionArgs {
    /// The port, with /udp for UDP
    port: Published,
    #[command(flatten)]
    json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Each host reports the ports that it serves. (public) marks a host that serves a port at a public
address of one of its interfaces. (NAT) marks a host whose public address is that of a NAT: a cloud
forwards all ports to the host, and a home router only those that you have set up. Each host also
reports what its own firewall does with a port. Firewalls elsewhere, such as a cloud's security
groups, are not considered.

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
        PortCommand::Exception(ExceptionCommand::Ls(json)) => {
            let all = client.get(&routes::EXCEPTIONS)?;
            show::data(json.json, &all, |all| show::exceptions(all));
            Ok(())
        }
        PortCommand::Exception(ExceptionCommand::Keep(args)) => decide(&args, true, client),
        PortCommand::Exception(ExceptionCommand::Rm(args)) => decide(&args, false, client),
    }
}

fn decide(args: &ExceptionArgs, keep: bool, client: &Client) -> anyhow::Result<()> {
    let request = ExceptionRequest {
        ports: args.port.span(),
        address: args.port.addr,
        keep,
    };
    let meant = client.post(&routes::DECIDE_EXCEPTION, &request)?;
    let effect = match keep {
        true => "stays open past this host's firewall for IPv4",
        false => "now follows this host's firewall",
    };
    show::data(args.json.json, &meant, |meant| {
        let lines = meant.iter();
        let lines =
            lines.map(|one| format!("port {} of {} {effect}\n", one.place, one.application));
        lines.collect()
    });
    Ok(())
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
