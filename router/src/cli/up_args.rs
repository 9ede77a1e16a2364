//! Flags of `weft up`.

use std::path::PathBuf;

use clap::Args;
use weft_host::config::Options;

use super::JsonFlag;
use crate::remote;

/// `weft up -h`, which fits a terminal of 80 by 24.
pub(super) const SUMMARY: &str = "\
Start weft on this host: create a cluster, join one, or return to one

Usage: weft up [OPTIONS]

Common options:
  --join TOKEN|@FILE|-    Join with an invitation from `weft token`
  --via ADDR              Public address of a member, if the token lacks it
  --on HOST,HOST...       Set up these hosts over SSH as one cluster
  --name NAME             This node's name [default: the host's name]
  --port PORT             UDP port for traffic between nodes [default: 6783]
  --advertise ADDR|NAME   Address at which other nodes reach this host
  --range CIDR            Address range of a new cluster
  --allow-host PORT       Let containers connect to this port of the host
  --no-respect-firewall   Open published ports past the host's firewall
  --metrics ADDR:PORT     Serve Prometheus metrics
  --unset FLAG            Reset an option

All options, with examples:   weft up --help
To store an option:           weft config set KEY VALUE
";

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft up                                  create a cluster, or return to the one this host is in
  weft up --join weft1_...                 join with a token printed by `weft token`
  weft up --join @/root/token              read the token from a file; `-` reads standard input
  weft up --join weft1_... --via 203.0.113.7   the token has only private addresses, as in a cloud
  weft up --on root@h1,root@h2,root@h3     from your own machine: install weft on these hosts and \
                                           make them a cluster
  weft up --trusted-subnet 10.9.0.0/24     unencrypted VXLAN to hosts in this subnet that also \
                                           list it
  weft up --advertise 203.0.113.7          other hosts connect to this address, such as a port \
                                           forward
  weft up --advertise home.example.org     other hosts look this name up (DynDNS)
  weft up --tcp-port 443                   also accept hosts whose network allows only TCP to \
                                           port 443
  weft up --allow-host 5432                containers may connect to host.docker.internal:5432
  weft up --unset allow-host               reset this option
  weft up --foreground                     for a service manager or a container

Options can also be set in /etc/weft/weft.toml (port = 6783, advertise = [\"...\"], ...) or in
the environment. Flags override the environment, which overrides the file.")]
pub(crate) struct UpArgs {
    /// Join with an invitation: the token itself, @FILE, or - for standard input
    #[arg(long, value_name = "TOKEN|@FILE|-")]
    pub(crate) join: Option<String>,
    /// Also look for the invitation's members at this address or DNS name, with an optional port
    /// (may be repeated)
    #[arg(long, value_name = "ADDR|NAME", env = remote::VIA_VARIABLE, hide_env_values = true, value_delimiter = ',')]
    pub(crate) via: Vec<String>,
    /// Set up these hosts over SSH as one cluster; this machine is not changed. Comma-separated
    /// `[USER@]HOST[:PORT]`
    #[arg(
        long,
        value_name = "HOST",
        value_delimiter = ',',
        conflicts_with_all = ["foreground", "rebind"]
    )]
    pub(crate) on: Vec<String>,
    /// Program to install on the hosts of --on that have no weft [default: this program]
    #[arg(long, value_name = "FILE", requires = "on")]
    pub(crate) program: Option<PathBuf>,
    /// Take over from the running daemon, for weft's next pod on a Kubernetes node
    #[arg(long, hide = true, requires = "foreground")]
    pub(crate) take_over: bool,
    #[command(flatten)]
    pub(crate) options: Options,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use crate::cli::Cli;
    use weft_host::config::FileConfig;

    #[test]
    fn every_lasting_flag_of_up_has_a_key() {
        let once = [
            "join",
            "via",
            "on",
            "program",
            "rebind",
            "take-over",
            "foreground",
            "json",
            "unset",
            "no-respect-firewall",
            "help",
        ];
        let mut command = Cli::command();
        command.build();
        let up = command.find_subcommand("up").unwrap();
        let flags = up.get_arguments().filter_map(|arg| arg.get_long());
        for flag in flags.filter(|flag| !once.contains(flag) && *flag != "config") {
            let value = match flag {
                "no-relay" | "no-detours" | "no-repair" | "no-local-discovery"
                | "respect-firewall" | "log-json" | "docker-api" | "kube-proxy" => "true",
                "range" | "trusted-subnet" => "10.64.0.0/12",
                "advertise" => "192.0.2.7",
                "metrics" => "127.0.0.1:9783",
                "ipfix" => "flows.example.com",
                "esp" | "docker" => "auto",
                "dscp" => "copy",
                "no-offload" => "gso",
                "log" => "debug",
                "state-dir" | "run-dir" | "kubernetes" => "/srv/weft",
                _ => "3",
            };
            assert_ne!(
                FileConfig::parse(&format!("{flag} = \"{value}\"")).unwrap(),
                FileConfig::default(),
                "{flag}"
            );
        }
    }
}
