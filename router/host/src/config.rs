//! Configuration of the daemon: flags override environment variables, which override
//! `/etc/weft/weft.toml`, which overrides the defaults.

pub(crate) mod allowed;
pub mod document;
pub mod edit;
mod file;
mod invitation;
mod mended;
mod merged;
mod options;
pub mod settings;
pub mod typed;
pub mod via;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::ValueEnum;
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use weft_carrier::{MAX_QUEUES, MAX_SOURCE_PORTS};
use weft_model::control::Via;
use weft_model::objects::{MAX_HOST_PORTS, OpenPorts, parse_host_port, write_host_ports};
use weft_model::underlay::{Dscp, HostName, MAX_NAMES};
use weft_model::{AddressPlan, ClusterId, Label, NodeName, Proto};

use crate::esp::EspUse;
use allowed::Allowed;
pub use file::FileConfig;
pub use invitation::{Token, resolve as invitation};
pub(crate) use merged::kept_flag;
pub use options::Options;
use typed::{Advertised, ValueError};

pub const DEFAULT_FILE: &str = "/etc/weft/weft.toml";
pub const DEFAULT_STATE_DIR: &str = "/var/lib/weft";
pub const DEFAULT_RUN_DIR: &str = "/run/weft";
/// UDP port for all traffic between nodes except VXLAN.
pub const DEFAULT_PORT: u16 = 6783;
/// `tracing` filter. hickory would log two lines for every DNS query.
pub(crate) const DEFAULT_LOG: &str = "info,hickory_server=warn,hickory_proto=warn";

/// Whether weft is a network driver of Docker's engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum DockerUse {
    /// If the engine is installed or answers
    #[default]
    Auto,
    /// Even if no engine is found yet
    On,
    /// Never
    Off,
}

/// Checked configuration of a daemon. `weft up` passes it to the daemon's process as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpConfig {
    /// Options merged from flags, environment, file and defaults. The daemon reads those with a
    /// default, and those that need parsing, from the fields below.
    pub options: Options,
    /// Invitation for a host that is in no cluster yet.
    pub join: Option<Token>,
    /// Further addresses of the invitation's members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<Via>,
    /// Name of the node unless one is configured: the first label of the host's name.
    pub hostname: NodeName,
    pub port: u16,
    /// Addresses to announce before those of this host's interfaces.
    pub advertise: Vec<SocketAddr>,
    /// DNS names to announce, for peers that lost this host when its addresses changed.
    pub names: Vec<HostName>,
    /// Ports of this host that containers may connect to.
    pub allow_host: OpenPorts,
    /// Ports and addresses of this host that the cluster may publish.
    pub allow_publish: Allowed,
    pub esp: EspUse,
    pub dscp: Dscp,
    pub docker: DockerUse,
    /// Number of source ports per peer, including `port`.
    pub source_ports: u8,
    /// Number of packet threads in each direction.
    pub queues: u8,
    /// Number of connections that a container may have open. The default depends on the machine.
    pub container_connections: Option<u32>,
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    /// `tracing` filter.
    pub log: String,
    /// Take over from the running daemon.
    pub take_over: bool,
    /// Flags and environment variables without the file, with which another daemon can be started
    /// the same way.
    #[serde(rename = "asked")]
    pub requested: Options,
    /// Values of the configuration file by key, including those that flags override.
    #[serde(default)]
    pub in_file: BTreeMap<String, serde_json::Value>,
}

impl UpConfig {
    /// Ports on which other nodes reach this one.
    pub fn ports(&self) -> BTreeSet<(Proto, u16)> {
        let tcp = self.options.tcp_port.map(|port| (Proto::Tcp, port));
        [(Proto::Udp, self.port)].into_iter().chain(tcp).collect()
    }

    /// Whether a running daemon would be the same with the other configuration.
    pub fn is_like(&self, other: &Self) -> bool {
        let bare = |config: &Self| Self {
            options: Options {
                file: None,
                rebind: false,
                ..config.options.clone()
            },
            join: None,
            via: Vec::new(),
            take_over: false,
            requested: Options::default(),
            in_file: BTreeMap::new(),
            ..config.clone()
        };
        bare(self) == bare(other)
    }
}

/// Half of the processors: the others are for the programs that send and receive the packets.
fn default_queues() -> u8 {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    u8::try_from(processors / 2)
        .unwrap_or(MAX_QUEUES)
        .clamp(1, MAX_QUEUES)
}

impl Options {
    /// Adds the file's options and the defaults to these flags, and checks the result.
    pub fn check(self, file: FileConfig, hostname: &str) -> anyhow::Result<UpConfig> {
        let mut requested = Self {
            join: None,
            via: Vec::new(),
            rebind: false,
            ..self.clone()
        };
        let join = self.join.as_deref().map(invitation).transpose()?;
        let via = invitation::via(&self.via, join.as_ref())?;
        let mut options = Self {
            join: None,
            via: Vec::new(),
            unset: Vec::new(),
            ..self
        }
        .over(&file.options);

        if options.respect_firewall && options.no_respect_firewall {
            bail!(
                "the options both respect and bypass the firewall; give only one of \
                 --respect-firewall, --no-respect-firewall and WEFT_RESPECT_FIREWALL"
            );
        }

        let port = *options.port.get_or_insert(DEFAULT_PORT);
        if port == 0 {
            bail!("the port must be from 1 to 65535");
        }
        if options.tcp_port == Some(0) {
            bail!("the TCP port must be from 1 to 65535");
        }

        let source_ports = *options.source_ports.get_or_insert(1);
        if !(1..=MAX_SOURCE_PORTS).contains(&source_ports) {
            bail!(
                "the number of source ports must be from 1 to {MAX_SOURCE_PORTS}, not \
                 {source_ports}"
            );
        }
        let queues = *options.queues.get_or_insert_with(default_queues);
        if !(1..=MAX_QUEUES).contains(&queues) {
            bail!("the number of queues must be from 1 to {MAX_QUEUES}, not {queues}");
        }

        let mut advertise = Vec::new();
        let mut names = Vec::new();
        for text in &mut options.advertise {
            match typed::advertise(text, port)? {
                Advertised::Address(addr) => {
                    *text = addr.to_string();
                    advertise.push(addr);
                }
                Advertised::Name(name) => {
                    *text = name.to_string();
                    names.push(name);
                }
            }
        }
        if names.len() > MAX_NAMES {
            bail!("advertise: a host can have at most {MAX_NAMES} names");
        }

        if let Some(range) = options.range {
            check_range(range)?;
        }
        for subnet in &options.trusted_subnets {
            check_subnet(subnet)?;
        }
        let allow_host = host_ports(&options.allow_host)?;
        options.allow_host = vec![write_host_ports(&allow_host)];

        let state_dir = directory(options.state_dir.take(), DEFAULT_STATE_DIR)?;
        let run_dir = directory(options.run_dir.take(), DEFAULT_RUN_DIR)?;
        // Absolute paths, because the next daemon may be started in another directory.
        for options in [&mut options, &mut requested] {
            options.state_dir = Some(state_dir.clone());
            options.run_dir = Some(run_dir.clone());
            if let Some(account) = options.kubernetes.take() {
                options.kubernetes = Some(directory(Some(account), "")?);
            }
        }
        options.kube_proxy |= options.kubernetes.is_some();

        let log = options.log.get_or_insert_with(|| DEFAULT_LOG.to_owned());
        Ok(UpConfig {
            in_file: settings::of_file(&file),
            join,
            via,
            hostname: node_name_from(hostname),
            port,
            advertise,
            names,
            allow_host,
            allow_publish: file.allow_publish,
            esp: *options.esp.get_or_insert_default(),
            dscp: *options.dscp.get_or_insert_default(),
            docker: *options.docker.get_or_insert_default(),
            source_ports,
            queues,
            container_connections: file.container_connections,
            state_dir,
            run_dir,
            log: log.clone(),
            take_over: false,
            requested,
            options,
        })
    }
}

/// Makes a path absolute, because the daemon has another working directory than the caller.
pub fn directory(requested: Option<PathBuf>, default: &str) -> anyhow::Result<PathBuf> {
    let path = requested.unwrap_or_else(|| PathBuf::from(default));
    std::path::absolute(&path)
        .with_context(|| format!("\"{}\" is not a usable directory", path.display()))
}

/// Returns the host's name.
pub fn kernel_hostname() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default()
}

/// Returns the first label of the host's name, with invalid characters replaced. `None` if the host
/// has no name yet.
pub fn machine_name(hostname: &str) -> Option<NodeName> {
    let first = hostname.trim().split('.').next().unwrap_or_default();
    let mapped: String = first
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .take(63)
        .collect();
    Label::parse(mapped.trim_matches('-')).ok()
}

fn node_name_from(hostname: &str) -> NodeName {
    machine_name(hostname).unwrap_or_else(|| Label::parse("node").expect("\"node\" is a label"))
}

fn check_range(range: Ipv4Net) -> anyhow::Result<()> {
    // The result does not depend on the cluster's id.
    AddressPlan::new(range, &ClusterId([0; 16]))?;
    Ok(())
}

fn check_subnet(subnet: &IpNet) -> Result<(), ValueError> {
    if subnet.addr() != subnet.network() {
        return Err(ValueError::HostBits(*subnet));
    }
    Ok(())
}

fn host_ports(texts: &[String]) -> anyhow::Result<OpenPorts> {
    let ports = texts.iter().map(|text| parse_host_port(typed::bare(text)));
    let ports = ports.collect::<Result<OpenPorts, _>>();
    let ports = ports.map_err(|error| anyhow::anyhow!("allow-host: {error}"))?;
    if ports.len() > MAX_HOST_PORTS {
        bail!("allow-host: a host can open at most {MAX_HOST_PORTS} ports");
    }
    Ok(ports)
}

#[cfg(test)]
mod tests;
