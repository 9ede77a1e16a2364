//! The command line: all commands, and the flags of the short ones.

mod apply;
mod backup;
mod bench;
mod cluster_args;
pub(crate) mod commands;
mod config;
pub(crate) mod drain;
mod endpoint_args;
mod environment;
mod events;
mod external;
mod flows;
pub(crate) mod help;
mod hidden_token;
mod inspect;
mod install;
mod label_file;
mod lifecycle;
mod members;
mod mesh;
pub(crate) mod multicast;
mod next_start;
pub(crate) mod on;
mod option_notes;
mod placement;
pub(crate) mod policy;
mod port;
mod ready;
mod report;
mod run;
pub(crate) mod service;
mod service_args;
mod status;
mod tap;
pub(crate) mod target;
mod ui;
mod up_args;
mod why;
pub(crate) mod words;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use weft_host::config::typed::{self, TimeError};

use crate::show::JsonFlag;
pub(crate) use cluster_args::{
    DnsCommand, NetworkCommand, NodeCommand, NodeLeaveBehindArgs, NodeRekeyArgs, NodeRmArgs,
};
pub(crate) use endpoint_args::{AttachArgs, DetachArgs, EndpointArgs, RunArgs, TargetArgs};
pub(crate) use service_args::{
    ChoiceArgs, HealthArgs, ServiceArgs, ServiceCommand, ServiceUpdateArgs,
};
pub(crate) use up_args::UpArgs;

const OVERVIEW: &str = "\
Getting started:
  host one     weft up                       create a cluster
               weft token                    print an invitation
  the others   weft up --join TOKEN
  or all       weft up --on root@h1,root@h2  all at once, by ssh
  anywhere     weft run --name web -- python3 -m http.server 80
               weft service create web --port 80 --publish 8080:80
               curl http://localhost:8080    on every host

Exit status: 0 done, 1 failed (one line on standard error says why), 2 wrong usage.";

/// Display order of global flags, after the command's own.
const BEHIND_ITS_OWN: usize = 900;

/// One encrypted network with names, virtual addresses and published ports for containers on
/// several hosts.
#[derive(Debug, Parser)]
#[command(name = "weft", version, after_help = OVERVIEW)]
pub(crate) struct Cli {
    /// Directory of the daemon's socket and log [default: /run/weft]
    #[arg(
        long,
        global = true,
        display_order = BEHIND_ITS_OWN,
        value_name = "DIR",
        env = "WEFT_RUN_DIR",
        hide_env_values = true
    )]
    pub(crate) run_dir: Option<PathBuf>,
    /// Configuration file [default: /etc/weft/weft.toml, if it exists]
    #[arg(
        long,
        global = true,
        display_order = BEHIND_ITS_OWN,
        value_name = "FILE",
        env = "WEFT_CONFIG",
        hide_env_values = true
    )]
    pub(crate) config: Option<PathBuf>,
    /// Run the command on these hosts over SSH, one after the other: `[USER@]HOST[:PORT]`
    #[arg(long, global = true, display_order = BEHIND_ITS_OWN, value_name = "HOST", value_delimiter = ',')]
    pub(crate) on: Vec<String>,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses the command line. The help of all commands is laid out for the terminal only if it
    /// may be printed, because that takes longer than most commands.
    pub(crate) fn read(mut words: Vec<OsString>) -> Result<Self, clap::Error> {
        words::move_command_first(&mut words, &["up", "upgrade", "ui"]);
        if let Ok(read) = Self::try_parse_from(&words) {
            return Ok(read);
        }

        let mut command = help::for_screen(Self::command());
        if words.iter().any(|word| word == "-h") {
            command = command.mut_subcommand("up", |up| up.override_help(up_args::SUMMARY));
        }
        let matches = command
            .try_get_matches_from_mut(words)
            .map_err(help::with_equivalent)?;
        Self::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start weft on this host: create a cluster, join one, or return to one
    Up(Box<UpArgs>),
    /// Show or change this host's options
    Config(config::ConfigArgs),
    /// Print the networks, services, names and rules as a file for `weft apply`
    Export,
    /// Make the networks, services, names and rules follow a file
    Apply(apply::ApplyArgs),
    /// Print the version of this program
    Version,
    /// Restart the daemon without breaking connections, after an upgrade or a change of the
    /// configuration
    Restart(RestartArgs),
    /// Upgrade this host, or others over SSH, to this program without breaking connections
    Upgrade(crate::remote::UpgradeArgs),
    /// Install this program with its service unit, shell completions and manual pages
    Install(install::InstallArgs),
    /// Stop weft and remove its interfaces, routes and rules; keep its state
    Down(DownArgs),
    /// Leave the cluster permanently and delete weft's state on this host
    Reset(DownArgs),
    /// Save this node's key and data in a file, while weft runs
    Backup(backup::BackupArgs),
    /// Put a backup into the state directory, while weft is stopped
    Restore(backup::RestoreArgs),
    /// Print an invitation for another host
    Token(TokenArgs),
    /// Show this host's status
    Status(status::StatusArgs),
    /// Tell a load balancer whether this host can serve clients
    Ready(ready::ReadyArgs),
    /// Show the cluster live in a browser
    Ui(ui::UiArgs),
    /// Check this host for problems that affect weft, and say how to fix them
    Doctor(DoctorArgs),
    /// Explain why one container, service or host can or can't reach another
    Why(why::WhyArgs),
    /// Show network flows on this host
    Flows(flows::FlowsArgs),
    /// Show network flows on this host live
    Top(flows::TopArgs),
    /// Show events of the cluster
    Events(events::EventsArgs),
    /// Show the paths to another node and why one was chosen, or how all nodes reach each other
    Path(PathArgs),
    /// Measure throughput, round trips and loss between this node and another
    Bench(bench::BenchArgs),
    /// Capture packets as containers see them, also for tcpdump and Wireshark
    Tap(tap::TapArgs),
    /// Collect diagnostics in an archive, without secrets
    Report(report::ReportArgs),
    /// List the other nodes and the tunnels to them
    Peers(PeersArgs),
    /// List the containers and other endpoints on all nodes
    Ps(PsArgs),
    /// Connect a container, a process or a network namespace
    Attach(AttachArgs),
    /// Disconnect a container, a process or a network namespace
    Detach(DetachArgs),
    /// Run a command with its own address on the network
    Run(RunArgs),
    /// Build a Compose project here, send it to its hosts, and roll it out
    Deploy(Box<crate::deploy::DeployArgs>),
    /// Run Docker Compose with the project's networks on all hosts
    Compose(crate::compose::ComposeArgs),
    /// Stop a container of this host after its services have stopped using it
    Stop(drain::StopArgs),
    /// Run a command inside weft's own network namespace
    Exec(ExecArgs),
    /// Manage services: a virtual address balanced over all ready backends
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Manage networks: containers reach each other directly only within one
    #[command(subcommand)]
    Network(NetworkCommand),
    /// List published ports, and release reserved ones
    #[command(subcommand)]
    Port(port::PortCommand),
    /// Show multicast groups and their members
    #[command(subcommand)]
    Multicast(multicast::MulticastCommand),
    /// Decide which containers may connect to which
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Manage names in weft.internal
    #[command(subcommand)]
    Dns(DnsCommand),
    /// Manage the nodes of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Try weft on this machine alone, with three simulated hosts
    Demo(DemoArgs),
    /// Print a completion script for a shell
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
}

/// Commands that weft itself, service managers and container runtimes start. They appear in no help
/// and no completion.
#[derive(Debug, Parser)]
#[command(name = "weft")]
pub(crate) enum Inner {
    /// The daemon, started by `weft up`.
    #[command(name = weft_daemon::background::COMMAND)]
    Background,
    /// Web server and client of `weft demo`.
    #[command(name = crate::demo::PART, subcommand)]
    DemoPart(crate::demo::Part),
    /// The part of `weft deploy` on a host.
    #[command(name = crate::deploy::RECEIVER)]
    DeployReceiver,
    /// The part of `weft run` inside the new namespace.
    #[command(name = run::INSIDE)]
    RunInside(run::InsideArgs),
    /// Docker's network driver while no daemon runs, started by systemd.
    #[command(name = weft_docker::COMMAND)]
    DockerDoor,
    /// Removes weft's networks from Docker, run by packages when they are removed.
    #[command(name = weft_docker::FORGET)]
    DockerForget,
    /// Runs weft on a Kubernetes node, started by the DaemonSet.
    #[command(name = weft_daemonset::COMMAND)]
    KubernetesNode(weft_daemonset::NodeArgs),
    /// CNI plugin.
    #[command(name = install::CNI_PLUGIN)]
    CniPlugin,
    /// Podman's network driver.
    #[command(name = install::PODMAN_DRIVER)]
    PodmanDriver {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<OsString>,
    },
}

impl Inner {
    /// Whether the command line starts with an internal command.
    pub(crate) fn is_meant(words: &[OsString]) -> bool {
        let names = [
            weft_daemon::background::COMMAND,
            crate::demo::PART,
            crate::deploy::RECEIVER,
            run::INSIDE,
            weft_docker::COMMAND,
            weft_docker::FORGET,
            weft_daemonset::COMMAND,
            install::CNI_PLUGIN,
            install::PODMAN_DRIVER,
        ];
        words
            .get(1)
            .is_some_and(|word| names.iter().any(|name| word == name))
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
The new daemon takes over the sockets and interfaces of the running one, so that no connection
breaks. It uses the flags and environment of the running one, and reads the configuration file
again. If the new daemon does not start, the old one continues.

Under systemd, weft checks the configuration and restarts the unit. `systemctl reload weft` does
the same.

Examples:
  install weft-new /usr/local/bin/weft && weft restart")]
pub(crate) struct RestartArgs {
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct StateArgs {
    /// Directory of this node's identity and data [default: /var/lib/weft]
    #[arg(
        long,
        value_name = "DIR",
        env = "WEFT_STATE_DIR",
        hide_env_values = true
    )]
    pub(crate) state_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    pub(crate) state: StateArgs,
    /// Don't ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft token                       one host may join within the hour
  weft token --uses 5 --ttl 1day   five hosts may
  weft token --reusable --ttl 10m  any number may, for ten minutes
  weft token --for 203.0.113.7     behind a home router, for a rented server with this address
  weft token --worker              for a host that only runs containers
  weft token --worker --reusable --ephemeral   for hosts that come and go automatically
  ssh host2 weft up --join - <<<\"$(weft token)\"")]
pub(crate) struct TokenArgs {
    /// How long the token stays valid, such as 30m, 1h or 2days
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_ttl)]
    pub(crate) ttl: Duration,
    /// How many hosts may join with it
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    pub(crate) uses: u32,
    /// Any number of hosts may join until it expires
    #[arg(long, conflicts_with = "uses")]
    pub(crate) reusable: bool,
    /// The hosts only run containers: short for --no-invite --no-publish
    #[arg(long)]
    pub(crate) worker: bool,
    /// The hosts may not publish ports, nor change services, networks, names and policies
    #[arg(long)]
    pub(crate) no_publish: bool,
    /// The hosts may neither invite nor remove others
    #[arg(long)]
    pub(crate) no_invite: bool,
    /// The hosts leave the cluster with `weft down`, and are removed when they are down for an hour
    #[arg(long)]
    pub(crate) ephemeral: bool,
    /// Call the new host at this address or DNS name, with an optional port, so that it can join
    /// although it reaches no member (may be repeated). The calls end after an hour
    #[arg(long = "for", value_name = "ADDR|NAME", env = crate::remote::FOR_VARIABLE, hide_env_values = true, value_delimiter = ',')]
    pub(crate) called: Vec<String>,
    /// After `weft restore`: don't wait for another host, because all of them are lost
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Works before `weft up` and while weft runs, and changes nothing. Each finding has a stable code,
an explanation, and the command that fixes it, if there is one.

Exit status: 0 if nothing was found, 1 otherwise.")]
pub(crate) struct DoctorArgs {
    /// Also report the warnings of all other hosts, and hosts that don't answer
    #[arg(long)]
    pub(crate) cluster: bool,
    #[command(flatten)]
    pub(crate) state: StateArgs,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
pub(crate) struct PeersArgs {
    /// Also show each node's id, last handshake, MTU, drops and offloads
    #[arg(long, short)]
    pub(crate) wide: bool,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
All paths are probed continuously, and the best one that answers is used: private addresses are
preferred to public ones, UDP to TCP, and direct paths to those through another node. Without a
peer, every node reports how it reaches all others: carrier, round-trip time and loss.

Examples:
  weft path              all pairs of nodes
  weft path beta         all paths from here to beta")]
pub(crate) struct PathArgs {
    /// Name or id of the node, from `weft peers`
    pub(crate) peer: Option<String>,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    /// Only endpoints on this host
    #[arg(long)]
    pub(crate) local: bool,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft exec -- tcpdump -ni wu0     what goes to the other nodes, before it is encrypted
  weft exec -- ip route
  weft exec -- nft list table inet weft")]
pub(crate) struct ExecArgs {
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Leave it running at the end, until ctrl-C
    #[arg(long)]
    pub(crate) keep: bool,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

fn parse_ttl(text: &str) -> Result<Duration, TimeError> {
    let ttl = typed::time(text, "30m, 1h or 2days")?;
    if ttl < Duration::from_secs(1) || ttl > Duration::from_secs(30 * 86_400) {
        return Err(TimeError::OutOfRange {
            min: "one second",
            max: "30 days",
        });
    }
    Ok(ttl)
}

#[cfg(test)]
mod tests;
