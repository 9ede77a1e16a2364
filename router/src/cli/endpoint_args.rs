//! Flags of `weft attach`, `weft detach` and `weft run`.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use weft_model::objects::{ContainerPorts, Rate, is_plain_label, read_allow_from};
use weft_model::{Label, NetworkName};

use super::{JsonFlag, drain};

/// Selects a network namespace.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct TargetArgs {
    /// Network namespace: a file, or a name in /run/netns
    #[arg(long, value_name = "PATH")]
    pub(crate) netns: Option<String>,
    /// Process whose network namespace to use
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) pid: Option<u32>,
    /// Running docker or podman container
    #[arg(long, value_name = "ID")]
    pub(crate) container: Option<String>,
}

/// Properties of an endpoint.
#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    /// DNS name (may be repeated)
    #[arg(long = "name", value_name = "NAME")]
    pub(crate) names: Vec<Label>,
    /// Network, from `weft network ls` [default: default]
    #[arg(long, alias = "net", value_name = "NET", value_parser = super::cluster_args::parse_network)]
    pub(crate) network: Option<NetworkName>,
    /// IPv4 address [default: the next free one]
    #[arg(long, value_name = "IP")]
    pub(crate) ip: Option<Ipv4Addr>,
    /// Label for services, rules and proxies (may be repeated)
    #[arg(long = "label", value_name = "K=V", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// File with one label K=V per line; --label overrides it (may be repeated)
    #[arg(long = "label-file", value_name = "FILE")]
    pub(crate) label_files: Vec<PathBuf>,
    /// Publish a port on every host (may be repeated)
    #[arg(short = 'p', long = "publish", value_name = "[ADDR:]P:PORT[/udp]")]
    pub(crate) publish: Vec<ContainerPorts>,
    /// Containers that may connect despite the network's policy (may be repeated)
    #[arg(long, value_name = "CLIENT[:PORT]", value_parser = parse_client)]
    pub(crate) allow_from: Vec<String>,
    /// Limit the traffic that it sends, such as 50mbit (bits per second)
    #[arg(long, value_name = "RATE")]
    pub(crate) limit_egress: Option<Rate>,
    /// Limit the traffic that it receives
    #[arg(long, value_name = "RATE")]
    pub(crate) limit_ingress: Option<Rate>,
    /// Limit the multicast that it sends [default: 10mbit]
    #[arg(long, value_name = "RATE")]
    pub(crate) limit_multicast: Option<Rate>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft attach --netns blue --name web
  weft attach --pid 4711 --name db --ip 10.32.0.50
  weft attach --container $(docker run -d --network none nginx) --name web
  weft attach --outside 192.168.1.5 --name nas       a server that this host reaches
  weft attach --outside api.bank.example             connections to this name leave through this \
                                                     host
  weft attach --lan 192.168.1.0/24 --name office     these machines may enter through this host
  weft attach --wireguard --name phone               prints a configuration and a QR code")]
pub(crate) struct AttachArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    #[command(flatten)]
    pub(crate) external: super::external::ExternalArgs,
    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
    /// Name of the interface in the namespace [default: eth0, or the next free one]
    #[arg(long, value_name = "IFNAME", value_parser = parse_ifname)]
    pub(crate) ifname: Option<String>,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  weft detach 8a6f3c21d0be9475     the endpoint's id, from `weft ps`
  weft detach phone
  weft detach --revoke phone       a lost phone, from any host
  weft detach --netns blue")]
pub(crate) struct DetachArgs {
    /// Id or name of an endpoint on this host
    #[arg(
        value_name = "ENDPOINT",
        value_parser = parse_endpoint,
        conflicts_with_all = ["netns", "pid", "container"]
    )]
    pub(crate) id: Option<Label>,
    /// Revoke the key of this WireGuard device permanently. Works on any host, also while the
    /// device's gateway is down
    #[arg(long, requires = "id", conflicts_with_all = ["netns", "pid", "container", "ifname"])]
    pub(crate) revoke: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Name of the interface in the namespace [default: eth0, or the first that weft attached]
    #[arg(long, value_name = "IFNAME", value_parser = parse_ifname)]
    pub(crate) ifname: Option<String>,
    #[command(flatten)]
    pub(crate) json: JsonFlag,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The command has its own network interface (eth0) and its own name server, and otherwise runs as a
normal process of the host. It receives weft's signals, and weft exits with its status (128 +
number if a signal ended it).

Examples:
  weft run --name web -- python3 -m http.server 80
  weft run -- curl http://web/
  weft run --name web -p 8080:80 -- httpd -f      publish port 80 as port 8080 of every host
  weft run --name db -e PGDATA=/srv/db -- postgres
  weft run --hostname redis-1 -- redis-server     for servers that announce their own hostname to \
                                                  clients")]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) endpoint: EndpointArgs,
    /// Set an environment variable (may be repeated)
    #[arg(short = 'e', long = "env", value_name = "K=V", value_parser = parse_env)]
    pub(crate) env: Vec<(String, String)>,
    /// Hostname of the command, which is also a DNS name [default: the host's]
    #[arg(long, value_name = "NAME")]
    pub(crate) hostname: Option<Label>,
    /// On SIGTERM, first remove it from its services and wait this long for open connections
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = drain::parse_limit)]
    pub(crate) drain: Duration,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LabelError {
    #[error("write it as key=value")]
    NotAPair,
    #[error("a key can't contain spaces")]
    SpaceInKey,
    #[error("a label can't contain control characters")]
    ControlCharacter,
    #[error("only letters, digits and -_./ are allowed, at most 63 before and after the =")]
    NotPlain,
}

/// Parses a container's label `K=V`.
pub(super) fn parse_label(text: &str) -> Result<(String, String), LabelError> {
    match text.split_once('=') {
        None | Some(("", _)) => Err(LabelError::NotAPair),
        Some((key, _)) if key.contains(char::is_whitespace) => Err(LabelError::SpaceInKey),
        Some(_) if text.contains(char::is_control) => Err(LabelError::ControlCharacter),
        Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
    }
}

/// Parses a label `K=V` that selects containers. Only short, printable values that never need
/// quoting are allowed.
pub(super) fn parse_pair(text: &str) -> Result<(String, String), LabelError> {
    let (key, value) = text.split_once('=').ok_or(LabelError::NotAPair)?;
    if key.is_empty() || !is_plain_label(key) || !is_plain_label(value) {
        return Err(LabelError::NotPlain);
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// An outside target without `--name` has its DNS name with hyphens.
fn parse_endpoint(text: &str) -> anyhow::Result<Label> {
    // `shop/web` is not the container `shop-web`.
    anyhow::ensure!(
        !text.trim_start_matches('/').contains('/'),
        "name one container instead of PROJECT/NAME; see: weft ps"
    );
    Ok(text.parse::<Label>().or_else(|_| Label::near(text))?)
}

fn parse_client(text: &str) -> Result<String, String> {
    let read = read_allow_from(text).map_err(|error| error.to_string())?;
    match read.is_empty() {
        true => Err("name a container, such as web:5432".to_owned()),
        false => Ok(text.to_owned()),
    }
}

fn parse_env(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write it as NAME=value".to_owned()),
    }
}

/// Accepts the interface names that the kernel does (dev_valid_name), except those that need
/// quoting in a shell.
fn parse_ifname(text: &str) -> Result<String, String> {
    let is_valid = (1..=15).contains(&text.len())
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
        && !text.starts_with(['-', '.'])
        && text != "lo";
    if is_valid {
        Ok(text.to_owned())
    } else {
        Err("must be 1 to 15 letters, digits or -_. and not lo".to_owned())
    }
}
