//! Flags of `weft service`.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use ipnet::IpNet;
use weft_host::config::typed::{self, TimeError};
use weft_model::objects::{
    Binding, Check, ContainerPorts, Labels, MAX_WEIGHT, Prefer, Published, QualifiedName,
    Scheduler, ServicePort, WhenUnready, parse_ports, parse_slow_start,
};
use weft_model::{Label, NameError, ServiceName};

use super::JsonFlag;
use super::drain::ServiceDrainArgs;
use super::endpoint_args::parse_pair;

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Create a service
    Create(ServiceArgs),
    /// List the services
    #[command(alias = "list")]
    Ls(JsonFlag),
    /// Show one service
    Inspect {
        /// Name of the service, or PROJECT/SERVICE for one of Compose
        name: String,
        #[command(flatten)]
        json: JsonFlag,
    },
    /// Change a service; options that are not given stay as they are
    Update(ServiceUpdateArgs),
    /// Stop sending new connections to backends, before they are stopped
    Drain(ServiceDrainArgs),
    /// Remove a service
    #[command(aliases = ["remove", "delete"])]
    Rm {
        /// Name of the service
        name: ServiceName,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Backends are the live endpoints named like the service, or those that --select names. The name
means the one project or network that has it, or else the first that gets it.

Examples:
  weft service create web --port 80                          the name web and one address for all \
                                                             of them
  weft service create web --port 80:8000                     the backends listen on 8000
  weft service create web --port 80 --publish 8080:80        and port 8080 on every host
  weft service create resolver --port 53/udp --port 53 --publish 192.0.2.1:53:53/udp
  weft service create sip --port 10000-20000/udp --publish 10000-20000:10000-20000/udp
  weft service create shop --port 80 --select shop/web       only web of the Compose project shop
  weft service create db --port 5432 --select db,network=prod    only db of the network prod
  weft service create web --port 80 --select '*/web'         web of all projects and networks
  weft service create api --port 443 --select tier=front --select ring=2
  weft service create web --port 80 --health http:/ready     only backends that answer there get \
                                                             connections
  weft service create db --port 5432 --health http:/primary --health-port 8008 --when-unready \
  refuse    only the leader
  weft service create db --port 5432 --scheduler least-connections    for long connections
  weft service create shop --port 80 --affinity 30m          a client stays with its backend
  weft service create db --port 5432 --prefer local          those of the client's own host come \
                                                             first
  weft service create mail --port 25 --publish 25:25 --proxy-protocol    for backends that read \
                                                                         the PROXY protocol")]
pub(crate) struct ServiceArgs {
    /// Name of the service
    #[arg(value_parser = parse_new_name)]
    pub(crate) name: ServiceName,
    /// Port or port range (8000-8010), optionally with the backends' own port and the protocol (may
    /// be repeated) [default: the ports of --publish]
    #[arg(
        long = "port",
        value_name = "P[:TARGET][/udp]",
        required_unless_present = "publish",
        value_parser = parse_ports
    )]
    pub(crate) ports: Vec<ServicePort>,
    /// Publish one of its ports on every host (may be repeated)
    #[arg(long = "publish", short, value_name = "[ADDR:]P:PORT[/udp]")]
    pub(crate) publish: Vec<ContainerPorts>,
    /// Admit only these outside clients to its published ports (may be repeated)
    #[arg(
        long,
        value_name = "ADDR[/LEN]",
        value_delimiter = ',',
        value_parser = parse_source,
        requires = "publish"
    )]
    pub(crate) publish_from: Vec<IpNet>,
    /// Use the endpoints with this label, or this service of a Compose file (may be repeated)
    #[arg(long = "select", value_name = "K=V|PROJECT/NAME", value_parser = parse_select)]
    pub(crate) select: Vec<Select>,
    #[command(flatten)]
    pub(crate) health: HealthArgs,
    #[command(flatten)]
    pub(crate) choice: ChoiceArgs,
    /// Send backends the client's address in a PROXY protocol v2 header. They must expect it
    /// (nginx: listen 80 proxy_protocol)
    #[arg(long)]
    pub(crate) proxy_protocol: bool,
    /// Description, one line
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

/// Health check of the backends.
#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// Health check: tcp, http:/path, http:/path=200, https:/path, grpc, grpc:SERVICE, or engine
    /// (the result of docker's or podman's own check)
    #[arg(long, value_name = "CHECK", value_parser = parse_check)]
    pub(crate) health: Option<Check>,
    /// Port of the backends to check [default: the first TCP port]
    #[arg(long, value_name = "PORT")]
    pub(crate) health_port: Option<u16>,
    /// Interval between checks [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = parse_millis)]
    pub(crate) health_interval: Option<u32>,
    /// Timeout of a check [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = parse_millis)]
    pub(crate) health_timeout: Option<u32>,
    /// If no backend passes the check: `use` failing backends, `use-silent` only those that don't
    /// answer it, or `refuse` connections [default: use-silent for HTTP and gRPC, otherwise use]
    #[arg(long, value_name = "use|use-silent|refuse", value_parser = parse_when_unready)]
    pub(crate) when_unready: Option<WhenUnready>,
}

/// Distribution of connections to backends.
#[derive(Debug, Args)]
pub(crate) struct ChoiceArgs {
    /// How a new connection gets its backend: hash, round-robin, least-connections (counted over all
    /// hosts) or source (by the client's address). IPVS's names rr, wrr, lc, wlc, sh and mh work too
    /// [default: the backends' label weft.scheduler, or hash]
    #[arg(long, value_name = "NAME")]
    pub(crate) scheduler: Option<Scheduler>,
    /// Raise the share of a newly ready backend from a tenth to its full weight during this time
    /// [default: the backends' label weft.slow-start, or 0]
    #[arg(long, value_name = "TIME", value_parser = parse_slow_start)]
    pub(crate) slow_start: Option<u32>,
    /// Send a client to the same backend while that is ready, until this time after its last new
    /// connection
    #[arg(long, value_name = "TIME", value_parser = parse_affinity)]
    pub(crate) affinity: Option<u32>,
    /// Preferred backends: `local` for those on the host where the connection enters the cluster,
    /// `near` for those with the shortest round trips, `any` for no preference
    #[arg(long, value_name = "any|local|near", value_parser = parse_prefer)]
    pub(crate) prefer: Option<Prefer>,
    /// Weight of the backends with this name, 0 to 100; others have 1 (may be repeated)
    #[arg(long = "weight", value_name = "NAME=N", value_parser = parse_weight)]
    pub(crate) weights: Vec<(Label, u16)>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft service update web --publish 8081:80      published on 8081 and nowhere else
  weft service update web --publish-add 8443:443 --publish-rm 8081    other published ports stay
  weft service update admin --publish-from 198.51.100.0/24    its published ports for these \
                                                              clients only
  weft service update web --no-publish           reached by name only
  weft service update web --weight web=9 --weight canary=1    one connection in ten goes to a canary
  weft service update web --port 80:9000         other ports; publications of ports that stay are \
                                                 kept")]
pub(crate) struct ServiceUpdateArgs {
    /// Name of the service
    pub(crate) name: ServiceName,
    /// Replaces all its ports
    #[arg(long = "port", value_name = "P[:TARGET][/udp]", value_parser = parse_ports)]
    pub(crate) ports: Vec<ServicePort>,
    /// Replaces all its published ports
    #[arg(long = "publish", short, value_name = "[ADDR:]P:PORT[/udp]")]
    pub(crate) publish: Vec<ContainerPorts>,
    /// Publish one more port, and keep the others (may be repeated)
    #[arg(
        long,
        value_name = "[ADDR:]P:PORT[/udp]",
        conflicts_with_all = ["publish", "no_publish"]
    )]
    pub(crate) publish_add: Vec<ContainerPorts>,
    /// Close this port of the hosts, and keep the others (may be repeated)
    #[arg(
        long,
        value_name = "[ADDR:]P[/udp]",
        conflicts_with_all = ["publish", "no_publish"]
    )]
    pub(crate) publish_rm: Vec<Published>,
    /// Remove all its published ports
    #[arg(long, conflicts_with = "publish")]
    pub(crate) no_publish: bool,
    /// Admit only these outside clients to its published ports; replaces the list
    #[arg(
        long,
        value_name = "ADDR[/LEN]",
        value_delimiter = ',',
        value_parser = parse_source,
        conflicts_with = "no_publish"
    )]
    pub(crate) publish_from: Vec<IpNet>,
    /// Admit all outside clients again
    #[arg(long, conflicts_with = "publish_from")]
    pub(crate) no_publish_from: bool,
    /// Replaces all labels that select backends
    #[arg(long = "select", value_name = "K=V|PROJECT/NAME", value_parser = parse_select)]
    pub(crate) select: Vec<Select>,
    /// Select backends by name again
    #[arg(long, conflicts_with = "select")]
    pub(crate) no_select: bool,
    #[command(flatten)]
    pub(crate) health: HealthArgs,
    #[command(flatten)]
    pub(crate) choice: ChoiceArgs,
    /// Reset the scheduler to its default
    #[arg(long, conflicts_with = "scheduler")]
    pub(crate) no_scheduler: bool,
    /// Reset the slow start to its default
    #[arg(long, conflicts_with = "slow_start")]
    pub(crate) no_slow_start: bool,
    /// Disable affinity
    #[arg(long, conflicts_with = "affinity")]
    pub(crate) no_affinity: bool,
    /// Reset all weights to those of the backends' labels
    #[arg(long, conflicts_with = "weights")]
    pub(crate) no_weight: bool,
    /// Send backends a PROXY protocol v2 header
    #[arg(long)]
    pub(crate) proxy_protocol: bool,
    /// Stop sending the PROXY protocol header
    #[arg(long, conflicts_with = "proxy_protocol")]
    pub(crate) no_proxy_protocol: bool,
    /// Remove the health check
    #[arg(
        long,
        conflicts_with_all = ["health", "health_port", "health_interval", "health_timeout"]
    )]
    pub(crate) no_health: bool,
    /// Description, one line; an empty text removes it
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

fn parse_affinity(text: &str) -> Result<u32, TimeError> {
    let time = typed::time(text, "30s, 10m or 3h")?;
    match u32::try_from(time.as_secs()) {
        Ok(secs @ 1..) => Ok(secs),
        _ => Err(TimeError::OutOfRange {
            min: "one second",
            max: "one week",
        }),
    }
}

fn parse_prefer(text: &str) -> Result<Prefer, String> {
    match &*text.to_lowercase() {
        "any" => Ok(Prefer::Any),
        "local" => Ok(Prefer::Local),
        "near" => Ok(Prefer::Near),
        _ => Err("must be any, local or near".to_owned()),
    }
}

fn parse_when_unready(text: &str) -> Result<WhenUnready, String> {
    match &*text.to_lowercase() {
        "use" => Ok(WhenUnready::Use),
        "use-silent" => Ok(WhenUnready::UseSilent),
        "refuse" => Ok(WhenUnready::Refuse),
        _ => Err("must be use, use-silent or refuse".to_owned()),
    }
}

fn parse_weight(text: &str) -> Result<(Label, u16), String> {
    let (name, weight) = text
        .split_once('=')
        .ok_or("write it as NAME=N, such as canary=1")?;
    if name.contains('/') {
        return Err("name a container without its project, such as shop-web-1=2".to_owned());
    }
    let name: Label = name.parse().map_err(|error: NameError| error.to_string())?;
    match weight.parse() {
        Ok(weight @ 0..=MAX_WEIGHT) => Ok((name, weight)),
        _ => Err(format!(
            "the weight must be a number from 0 to {MAX_WEIGHT}"
        )),
    }
}

fn parse_millis(text: &str) -> Result<u32, TimeError> {
    let time = typed::time(text, "500ms, 5s or 1m")?;
    u32::try_from(time.as_millis()).map_err(|_| TimeError::TooLong { max: "one hour" })
}

fn parse_source(text: &str) -> Result<IpNet, String> {
    let text = text.trim();
    let net = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    net.map(|net| net.trunc())
        .map_err(|_| "use an address or a range, such as 198.51.100.0/24".to_owned())
}

fn parse_check(text: &str) -> Result<Check, String> {
    match text.parse() {
        Ok(Check::None) => Err("use --no-health instead".to_owned()),
        Ok(check) => Ok(check),
        Err(error) => Err(error.to_string()),
    }
}

fn parse_new_name(text: &str) -> anyhow::Result<ServiceName> {
    if let Ok(name) = text.parse::<QualifiedName>() {
        anyhow::bail!("a service needs a DNS name; choose one, and add: --select {name}");
    }
    Ok(text.parse()?)
}

/// A value of `--select`.
#[derive(Clone, Debug)]
pub(crate) enum Select {
    Labels(Labels),
    /// The service's own name, in one application or in all.
    Name(ServiceName, Binding),
}

fn parse_select(text: &str) -> anyhow::Result<Select> {
    if let Some((name, binding)) = Binding::from_word(text) {
        return Ok(Select::Name(name.parse()?, binding));
    }
    if text.contains('=') {
        return Ok(Select::Labels([parse_pair(text)?].into()));
    }
    anyhow::ensure!(
        text.contains('/'),
        "write a label as KEY=VALUE, or a name as PROJECT/NAME"
    );
    Ok(Select::Labels(text.parse::<QualifiedName>()?.labels()))
}
