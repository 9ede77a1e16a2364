//! All options of `weft up`, in one list for flags, environment and configuration file.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::builder::{BoolishValueParser, TypedValueParser};
use clap::{ArgAction, Args};
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use weft_carrier::{MAX_QUEUES, MAX_SOURCE_PORTS};
use weft_model::NodeName;
use weft_model::underlay::{Dscp, Offload};

use super::{DockerUse, kept_flag, typed};
use crate::esp::EspUse;

/// Options as they were given. `None`, false and empty mean "not given".
///
/// The fields' names are stored in `flags.json` and exchanged between versions of weft: they never
/// change, and unknown ones are ignored. The doc comments are the help of `weft up`. A new option
/// also needs its key in `KEYS` (`file.rs`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    // Global flags, which clap has in `Cli`.
    #[arg(skip)]
    pub file: Option<PathBuf>,
    #[arg(skip)]
    pub run_dir: Option<PathBuf>,
    // A secret that is used once, so it is never stored. The flag is in `UpArgs`.
    #[arg(skip)]
    #[serde(skip)]
    pub join: Option<String>,
    // Belongs to `join`.
    #[arg(skip)]
    #[serde(skip)]
    pub via: Vec<String>,
    /// This node's name [default: the host's name]
    #[arg(
        long,
        value_name = "NAME",
        env = "WEFT_NAME",
        hide_env_values = true,
        value_parser = typed::node_name
    )]
    pub name: Option<NodeName>,
    /// UDP port for traffic between nodes [default: 6783]
    #[arg(
        long,
        value_name = "PORT",
        env = "WEFT_PORT",
        hide_env_values = true,
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub port: Option<u16>,
    /// Also accept nodes over TCP on this port, for hosts whose network blocks outgoing UDP
    #[arg(
        long,
        value_name = "PORT",
        env = "WEFT_TCP_PORT",
        hide_env_values = true,
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub tcp_port: Option<u16>,
    /// UDP port for WireGuard devices. It is open only while this host has one [default: 6786]
    #[arg(
        long,
        value_name = "PORT",
        env = "WEFT_WIREGUARD_PORT",
        hide_env_values = true,
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub wireguard_port: Option<u16>,
    /// Address or DNS name at which other nodes reach this host: ADDR, ADDR:PORT, NAME or NAME:PORT
    /// (may be repeated). Names are looked up again when the connection is lost
    #[arg(
        long,
        value_name = "ADDR|NAME",
        env = "WEFT_ADVERTISE",
        hide_env_values = true,
        value_delimiter = ',',
        value_parser = typed::to_advertise
    )]
    pub advertise: Vec<String>,
    /// Address range of a new cluster [default: 10.32.0.0/12, or another free range]
    #[arg(
        long,
        value_name = "CIDR",
        env = "WEFT_RANGE",
        hide_env_values = true,
        value_parser = typed::range
    )]
    pub range: Option<Ipv4Net>,
    /// Don't relay packets between nodes that can't reach each other directly
    #[arg(long)]
    pub no_relay: bool,
    /// Keep a lossy or slow path for as long as it answers, instead of taking a detour
    #[arg(long)]
    pub no_detours: bool,
    /// Don't repair this host's lossy links with parity, which adds traffic
    #[arg(long)]
    pub no_repair: bool,
    /// Don't search the local networks (broadcast) for nodes whose addresses have changed
    #[arg(long)]
    pub no_local_discovery: bool,
    /// Private network between hosts: traffic to nodes that also list theirs is sent as VXLAN, NOT
    /// ENCRYPTED (may be repeated)
    #[arg(
        long = "trusted-subnet",
        value_name = "CIDR",
        env = "WEFT_TRUSTED_SUBNET",
        hide_env_values = true,
        value_delimiter = ',',
        value_parser = typed::trusted
    )]
    pub trusted_subnets: Vec<IpNet>,
    /// Let containers connect to this port of the host: PORT or PORT/udp (may be repeated). They
    /// find the host as host.docker.internal. PORT@hosts admits the other hosts of the cluster
    /// instead
    #[arg(
        long = "allow-host",
        value_name = "PORT[/udp][@hosts]",
        env = "WEFT_ALLOW_HOST",
        hide_env_values = true,
        value_delimiter = ',',
        value_parser = typed::host_port
    )]
    pub allow_host: Vec<String>,
    /// Serve Prometheus metrics at http://ADDR:PORT/metrics, without authentication
    #[arg(
        long,
        value_name = "ADDR:PORT",
        env = "WEFT_METRICS",
        hide_env_values = true,
        value_parser = typed::listener
    )]
    pub metrics: Option<SocketAddr>,
    /// Export flows to this IPFIX collector over UDP [default port: 4739]. This disables the fast
    /// path between containers
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        env = "WEFT_IPFIX",
        hide_env_values = true,
        value_parser = typed::collector
    )]
    pub ipfix: Option<String>,
    /// Let the host's firewall decide which outside clients reach published ports (the default)
    #[arg(
        long,
        env = "WEFT_RESPECT_FIREWALL",
        hide_env_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub respect_firewall: bool,
    /// Open published ports past the firewall's rules for incoming traffic, as Docker does
    // The parser also turns the action's `false` into `true`.
    #[arg(
        long,
        env = "WEFT_RESPECT_FIREWALL",
        hide_env = true,
        action = ArgAction::SetFalse,
        value_parser = BoolishValueParser::new().map(|respects| !respects)
    )]
    pub no_respect_firewall: bool,
    /// Encrypt in the kernel (ESP, AES-GCM) between hosts that support it: `never`, `auto` (if that
    /// is faster) or `always` [default: auto]
    #[arg(
        long,
        value_name = "never|auto|always",
        env = "WEFT_ESP",
        hide_env_values = true,
        value_parser = typed::word::<EspUse>
    )]
    pub esp: Option<EspUse>,
    /// Act as a network driver for Docker on this host, so that its containers can join the
    /// cluster's networks
    #[arg(
        long,
        value_name = "WHEN",
        env = "WEFT_DOCKER",
        hide_env_values = true,
        value_enum,
        ignore_case = true
    )]
    pub docker: Option<DockerUse>,
    /// List the containers of all hosts in Docker's API, read-only, at
    /// /run/weft/cluster/docker.sock: for Traefik and Prometheus
    #[arg(
        long,
        env = "WEFT_DOCKER_API",
        hide_env_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub docker_api: bool,
    /// Forward the traffic of Kubernetes services, which kube-proxy translates on this host. This
    /// disables the fast path
    #[arg(
        long,
        env = "WEFT_KUBE_PROXY",
        hide_env_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub kube_proxy: bool,
    /// Enforce Kubernetes' NetworkPolicy. DIR has a service account's files `token` and `ca.crt`,
    /// and outside of a pod `server` with the API server's URL. Implies --kube-proxy
    #[arg(
        long,
        value_name = "DIR",
        env = "WEFT_KUBERNETES",
        hide_env_values = true
    )]
    pub kubernetes: Option<PathBuf>,
    /// DSCP field of the tunnel packets: `clear`, or `copy` from the inner packets [default: clear]
    #[arg(
        long,
        value_name = "clear|copy",
        env = "WEFT_DSCP",
        hide_env_values = true,
        value_parser = typed::word::<Dscp>
    )]
    pub dscp: Option<Dscp>,
    /// Disable an offload that is broken in this host's kernel or network card: gso, gro, tso, uso,
    /// csum (may be repeated)
    #[arg(
        long = "no-offload",
        value_name = "OFFLOAD",
        env = "WEFT_NO_OFFLOAD",
        hide_env_values = true,
        value_delimiter = ',',
        value_parser = typed::word::<Offload>
    )]
    pub no_offload: Vec<Offload>,
    /// Number of source ports per peer, 1 to 4, for networks that limit the rate of a single flow
    /// [default: 1]
    #[arg(
        long = "source-ports",
        value_name = "N",
        env = "WEFT_SOURCE_PORTS",
        hide_env_values = true,
        value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_SOURCE_PORTS))
    )]
    pub source_ports: Option<u8>,
    /// Number of packet threads in each direction, 1 to 8 [default: half of the processors]
    #[arg(
        long,
        value_name = "N",
        env = "WEFT_QUEUES",
        hide_env_values = true,
        value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_QUEUES))
    )]
    pub queues: Option<u8>,
    /// Accept a state directory from another machine that this one replaces
    #[arg(long)]
    pub rebind: bool,
    /// Directory of this node's identity and data [default: /var/lib/weft]
    #[arg(
        long,
        value_name = "DIR",
        env = "WEFT_STATE_DIR",
        hide_env_values = true
    )]
    pub state_dir: Option<PathBuf>,
    /// Stay in the foreground and log to standard error
    #[arg(long)]
    pub foreground: bool,
    /// Log filter, such as `info` or `weft=debug,info`
    #[arg(
        long,
        value_name = "FILTER",
        env = "WEFT_LOG",
        hide_env_values = true,
        value_parser = typed::log
    )]
    pub log: Option<String>,
    /// Log lines as JSON
    #[arg(long)]
    pub log_json: bool,
    /// Reset this option to the configuration file's value or the default (may be repeated)
    #[arg(long, value_name = "FLAG", value_delimiter = ',', value_parser = kept_flag)]
    #[serde(skip)]
    pub unset: Vec<String>,
}
