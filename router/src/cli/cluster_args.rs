//! Flags of `weft network`, `weft dns` and `weft node`.

use std::net::IpAddr;

use clap::{Args, Subcommand, ValueEnum};
use ipnet::Ipv4Net;
use weft_model::objects::Spelling;
use weft_model::objects::{BoundName, default_network};
use weft_model::{NameError, NetworkName};

use super::{JsonFlag, drain};

#[derive(Debug, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Create a network
    Create(NetworkArgs),
    /// List the networks
    #[command(alias = "list")]
    Ls(JsonFlag),
    /// Change a network
    Set(NetworkSetArgs),
    /// Remove an empty network
    #[command(aliases = ["remove", "delete"])]
    Rm {
        /// Name of the network
        #[arg(value_parser = parse_network)]
        name: NetworkName,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Containers in the same network reach each other by address and by name. Between networks, only
services and published ports are reachable. Hosts reach all containers. Containers without a
network are in \"default\".

Examples:
  weft network create blue                          4,094 addresses in the default range
  weft network create big --size /16                65,534
  weft network create lab --subnet 10.40.0.0/20     exactly these addresses
  weft network create back --internal               databases that only their clients in it may \
                                                    reach
  weft network create quiet --no-multicast          no multicast and broadcast packets
  weft run --network blue --name web -- CMD...")]
pub(crate) struct NetworkArgs {
    /// Name of the network
    #[arg(value_parser = parse_spelled)]
    pub(crate) name: (NetworkName, Spelling),
    /// Prefix length, /16 to /20 in the default range [default: the smallest network]
    #[arg(long, value_name = "N", value_parser = parse_size)]
    pub(crate) size: Option<u8>,
    /// Exact address range
    #[arg(long, value_name = "CIDR", conflicts_with = "size")]
    pub(crate) subnet: Option<Ipv4Net>,
    /// Let no traffic into or out of the network
    #[arg(long)]
    pub(crate) internal: bool,
    /// Let its containers get each other's multicast and broadcast packets (the default)
    #[arg(long, conflicts_with = "no_multicast")]
    multicast: bool,
    /// Drop multicast and broadcast packets
    #[arg(long)]
    pub(crate) no_multicast: bool,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
pub(crate) struct NetworkSetArgs {
    /// Name of the network
    #[arg(value_parser = parse_network)]
    pub(crate) name: NetworkName,
    /// Whether its containers get each other's multicast and broadcast packets
    #[arg(long, value_enum, value_name = "on|off")]
    pub(crate) multicast: Switch,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DnsCommand {
    /// Bind a name in weft.internal to an address
    Add {
        /// The name, with or without .weft.internal
        name: BoundName,
        /// IPv4 or IPv6 address; to add more addresses, repeat the command
        ip: IpAddr,
        #[command(flatten)]
        json: JsonFlag,
    },
    /// List the names bound with `weft dns add`
    #[command(alias = "list")]
    Ls(JsonFlag),
    /// Remove a name that was bound with `weft dns add`
    #[command(aliases = ["remove", "delete"])]
    Rm {
        /// Name to remove
        name: BoundName,
        /// Remove only this address
        ip: Option<IpAddr>,
    },
    /// Query weft's name server as a container would
    Lookup {
        /// Name, or an address for a reverse lookup
        name: String,
        #[command(flatten)]
        json: JsonFlag,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes
    #[command(alias = "list")]
    Ls(JsonFlag),
    /// Stop sending new connections to a node's containers, before a reboot or maintenance
    Drain(drain::NodeDrainArgs),
    /// Remove a node permanently: revoke its key and reclaim its addresses
    #[command(aliases = ["remove", "delete"])]
    Rm(NodeRmArgs),
    /// Replace the secret that all nodes of the cluster share
    Rekey(NodeRekeyArgs),
    /// Switch on the features of this version without waiting for hosts that are down
    LeaveBehind(NodeLeaveBehindArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
Some features wait until all hosts have the same version. This ends the wait. A host that was left
behind keeps its data, but is cut off until you upgrade it. No host can go back to the previous
version afterwards.

Examples:
  weft node leave-behind h3 h4   both are off, and are the last hosts with the previous version")]
pub(crate) struct NodeLeaveBehindArgs {
    /// Names or ids of all hosts that `weft status` lists under "older weft"
    #[arg(value_name = "NODE", required = true, value_delimiter = ',')]
    pub(crate) nodes: Vec<String>,
    /// Don't ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
weft answers only hosts that have the cluster's secret or an invitation. A removed host still
has the secret, until you replace it. Connections continue. Invitations made before become invalid.

Nodes that are down get the new secret when they return. Until all nodes have it, members can
connect with the old one as well.

Examples:
  weft node rekey --cluster
  weft node rekey --cluster --status   which nodes don't have it yet")]
pub(crate) struct NodeRekeyArgs {
    /// Replace the secret of the whole cluster
    #[arg(long, required = true)]
    cluster: bool,
    /// Only show which nodes don't have the new secret yet
    #[arg(long)]
    pub(crate) status: bool,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The other nodes end their connections to it within seconds. Its addresses are reclaimed once a
majority of its voters agree, which running nodes do automatically; the smaller half of a split
can't do it, nor can one of two nodes. If the node is destroyed and there is no such majority,
--force reclaims the addresses anyway. If both halves of a split do so, one of them wins, and
containers of the other get new addresses.

Examples:
  weft node rm old-server             it is gone or must be excluded
  weft node rm old-server --stolen    someone else may have its disk or its key
  weft node rm old-server --force     it is destroyed, and too few nodes are left to agree

To leave the cluster from the node itself, run `weft reset` there.")]
pub(crate) struct NodeRmArgs {
    /// Name or id of the node, from `weft node ls`
    pub(crate) node: String,
    /// Reclaim its addresses without a majority, because it is destroyed and will never return
    #[arg(long)]
    pub(crate) force: bool,
    /// Also replace the cluster's secret, and list what is left to do
    #[arg(long)]
    pub(crate) stolen: bool,
    /// Withdraw this host's removal of it, if `weft status` shows that as pending
    #[arg(long, conflicts_with_all = ["force", "stolen"])]
    pub(crate) cancel: bool,
    /// Don't ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

fn parse_spelled(text: &str) -> Result<(NetworkName, Spelling), weft_model::NameError> {
    Ok((text.parse()?, Spelling::of(text)))
}

/// Parses a prefix length with or without a slash.
pub(super) fn parse_size(text: &str) -> Result<u8, String> {
    match text.strip_prefix('/').unwrap_or(text).parse() {
        Ok(size @ 8..=30) => Ok(size),
        _ => Err("must be a prefix length: /20 has 4,094 addresses, /16 has 65,534".to_owned()),
    }
}

/// Parses the name of an existing network. Docker and podman know `default` as `weft`.
pub(super) fn parse_network(text: &str) -> Result<NetworkName, NameError> {
    if text.eq_ignore_ascii_case("weft") {
        return Ok(default_network());
    }
    text.parse()
}
