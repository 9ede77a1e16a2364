//! Faults that `weft why` finds, each with a stable code, a sentence and a remedy.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::Serialize;
use weft_core::path::{NARROWEST, NARROWEST_INNER};
use weft_host::warning::unclassified;
use weft_kernel::Defect;
use weft_model::diagnostics::Step;
use weft_model::objects::{ClosedPorts, Obstacle};
use weft_model::shell::ShellCommand;
use weft_model::{NetworkName, Proto, ServiceName, command};

use super::stage::Stage;

/// A fault on the path. Its code is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub(crate) enum Fault {
    NameUnknown {
        name: String,
        /// Most similar existing name.
        nearest: Option<String>,
    },
    /// The sender's Compose project has the name, but no running container with it.
    ProjectNameAbsent {
        name: String,
        project: String,
    },
    /// Its host reports that the container has ended or fails.
    ContainerDown {
        service: String,
        /// No other container of the service serves.
        is_last: bool,
        cause: String,
        #[serde(skip)]
        repair: Option<String>,
    },
    /// A name that was bound with `weft dns add` has the address of no endpoint.
    StaleRecord {
        name: String,
        address: IpAddr,
    },
    AddressUnused {
        address: IpAddr,
    },
    /// Sender and receiver are in different networks, which only services connect.
    OtherNetwork {
        from: Option<NetworkName>,
        to: Option<NetworkName>,
        #[serde(skip)]
        repair: String,
    },
    HostDown {
        host: String,
        tried: Vec<String>,
    },
    /// The host answers, but not weft.
    WeftNotRunning {
        host: String,
        at: IpAddr,
    },
    /// The host answers, and weft's port is not closed. But UDP is lost, or the daemon is stuck.
    UdpBlocked {
        host: String,
        at: SocketAddr,
    },
    /// The host's address has changed during the test. Packets to the old address were lost.
    NatRemapped {
        host: String,
        from: SocketAddr,
        to: SocketAddr,
    },
    HostRemoved {
        host: String,
    },
    NoBackend {
        service: ServiceName,
        #[serde(skip)]
        repair: String,
    },
    /// No backend passes the service's health check.
    NoBackendReady {
        service: ServiceName,
        backend: String,
        why: Option<String>,
    },
    NoSuchPort {
        service: ServiceName,
        ports: Vec<String>,
        #[serde(skip)]
        repair: String,
    },
    /// The host can't serve the published port.
    PortHeld {
        service: ServiceName,
        host: String,
        #[serde(serialize_with = "ClosedPorts::serialize_owner")]
        owner: Box<ClosedPorts>,
    },
    /// The host does not accept connections to this port. Ports are written as `--allow-host` takes
    /// them.
    HostClosed {
        host: String,
        port: Option<String>,
        /// New value of `--allow-host`: the port, and all that are already open.
        #[serde(skip)]
        allow: Option<String>,
    },
    /// Outside clients reach only published ports.
    NotPublished,
    /// Only one of them is in this internal network, and no rule allows the traffic.
    InternalNetwork {
        network: NetworkName,
        #[serde(skip)]
        repair: Option<String>,
    },
    /// This network enforces its policy, and no rule allows the traffic.
    Policy {
        network: NetworkName,
        #[serde(skip)]
        repair: Option<String>,
    },
    /// These policies of Kubernetes isolate the pod, and none of them allows the connection.
    NetworkPolicy {
        /// `NAMESPACE/NAME`, as are the policies.
        pod: String,
        direction: String,
        /// Such as `port 80`.
        traffic: String,
        peer: String,
        policies: Vec<String>,
    },
    /// Kubernetes' API server does not list the pod.
    PodUnknown,
    /// Kubernetes' services can't be read.
    ServicesUnknown {
        why: String,
    },
    /// A service of Kubernetes lacks the port.
    NoServicePort {
        service: String,
        ports: Vec<String>,
    },
    /// A service of Kubernetes has no backend that is ready.
    NoEndpoints {
        service: String,
    },
    /// The service publishes its ports only for these addresses.
    SourceNotListed {
        service: ServiceName,
        listed: Vec<String>,
        #[serde(skip)]
        repair: String,
    },
    /// Multicast is disabled in this network.
    MulticastOff {
        network: NetworkName,
    },
    /// No other container has joined the group.
    NoMember {
        group: IpAddr,
        network: NetworkName,
    },
    /// The layout of the container's Compose project does not list its host.
    Spare,
    /// The address serves only DNS.
    DnsAlone,
    /// External endpoints never have such a connection.
    ExternalLimit {
        why: String,
    },
    /// The gateway can't reach its outside target.
    TargetUnreachable {
        why: String,
    },
    /// A WireGuard device has no session with its gateway.
    DeviceOffline {
        why: String,
    },
    /// No test packet can begin in a LAN.
    LanUntested {
        range: String,
    },
    NeverRouted {
        address: IpAddr,
    },
    /// The container or its interface no longer exists.
    NotAttached {
        why: String,
        #[serde(skip)]
        repair: Option<String>,
    },
    /// The container uses a name server that does not know the cluster's names.
    OtherResolver {
        name: String,
        server: IpAddr,
        #[serde(skip)]
        repair: Option<String>,
    },
    /// A Docker network of the sender has a container with this name, and takes precedence over the
    /// cluster.
    PrivateName {
        name: String,
        network: String,
    },
    /// weft's name server does not answer the container.
    NamesSilent {
        name: String,
        why: String,
    },
    /// The container lacks a route, an address or a neighbour entry.
    WayLost {
        /// Description of the first one.
        what: String,
        #[serde(skip)]
        repair: String,
    },
    NoListener {
        port: u16,
        proto: Proto,
        /// Ports on which a program listens.
        others: Vec<u16>,
        #[serde(skip)]
        repair: String,
    },
    /// A replica listens, but leaves connections waiting.
    NotAccepting {
        port: u16,
        program: String,
    },
    /// A program listens, but not for traffic from outside the container.
    LoopbackOnly {
        port: u16,
        proto: Proto,
        program: String,
        bound: IpAddr,
    },
    /// The container's own firewall drops the traffic.
    ContainerFirewall {
        port: u16,
        proto: Proto,
        #[serde(skip)]
        repair: String,
    },
    /// A host's firewall closes a published port for all outside clients.
    HostFirewall {
        port: String,
        host: String,
        #[serde(skip)]
        advice: String,
    },
    /// This host has no tunnel to the other one.
    NoSession {
        host: String,
        tried: Vec<String>,
    },
    /// The host did not answer a query, but is not down.
    HostSilent {
        host: String,
        why: String,
    },
    /// Long packets are lost, short ones arrive.
    LongPacketsLost {
        host: String,
        bytes: u16,
    },
    /// Connection tracking is full, so the kernel drops new connections.
    ConnectionTableFull {
        #[serde(rename = "most")]
        max: u64,
    },
    /// The host gets no sessions because of its version.
    HostTooOld {
        host: String,
    },
    /// The host could not examine the container.
    Unknown {
        why: String,
    },
    /// The test was rejected, although no cause was found.
    Refused {
        to: String,
    },
    NoAnswer {
        to: String,
    },
    /// The kernel has no route.
    Unreachable {
        to: String,
        why: String,
    },
}

/// Whether connection tracking is full, so that new connections of all senders may be dropped.
pub(super) fn is_table_full(step: &Step) -> bool {
    step.fault.as_deref() == Some("connection-table-full")
}

pub(super) fn is_host_silent(step: &Step) -> bool {
    step.fault.as_deref() == Some("host-silent")
}

/// Whether a published port has reached its limit of clients.
pub(super) fn is_port_full(step: &Step) -> bool {
    let fault = step.fault.as_deref();
    fault.is_some_and(|code| ["relays-full", "udp-clients-full"].contains(&code))
}

impl Fault {
    /// Returns a failed step.
    pub(super) fn at(&self, stage: Stage, place: impl Into<String>) -> Step {
        self.since(stage, place, None)
    }

    /// Returns a failed step with the time of the failure.
    pub(super) fn since(&self, stage: Stage, place: impl Into<String>, since: Option<u64>) -> Step {
        let warning = unclassified(self);
        Step {
            step: stage.name().to_owned(),
            subject: None,
            place: place.into(),
            ok: false,
            text: warning.text,
            fault: Some(warning.code),
            since,
            repair: self.repair(),
            repair_by: None,
        }
    }

    /// Fault for routes that a container lacks. `enter`: prefix of commands that are to run in the
    /// container.
    pub(crate) fn way_lost(lost: &[Defect], enter: &ShellCommand) -> Option<Self> {
        let first = lost.iter().min_by_key(|lost| lost.what)?;
        let steps = lost.iter().map(|lost| lost.repair.clone());
        Some(Self::WayLost {
            what: first.what.to_string(),
            repair: enter
                .clone()
                .running(steps.reduce(ShellCommand::and)?)
                .to_string(),
        })
    }

    /// Returns a command, or an instruction if no command can fix the fault.
    #[expect(clippy::too_many_lines, reason = "a table with one arm per fault")]
    fn repair(&self) -> Option<String> {
        match self {
            Fault::NameUnknown { name, nearest } => {
                let meant = nearest.as_ref().map(|name| format!("use the name {name}"));
                let command = if is_outside(name) {
                    command!("getent hosts").operand(name).to_string()
                } else {
                    "weft ps".to_owned()
                };
                Some(meant.unwrap_or(command))
            }
            Fault::ProjectNameAbsent { name, .. } => Some(for_absent_name(name)),
            Fault::StaleRecord { name, address } => Some(format!(
                "if no container will get {address} again: {}",
                command!("weft dns rm {} {}", name, address)
            )),
            Fault::OtherNetwork { repair, .. }
            | Fault::NoBackend { repair, .. }
            | Fault::NoSuchPort { repair, .. }
            | Fault::SourceNotListed { repair, .. }
            | Fault::WayLost { repair, .. }
            | Fault::NoListener { repair, .. }
            | Fault::ContainerFirewall { repair, .. } => Some(repair.clone()),
            Fault::NotAttached { repair, .. }
            | Fault::OtherResolver { repair, .. }
            | Fault::ContainerDown { repair, .. } => repair.clone(),
            Fault::NoBackendReady { service, .. } => {
                Some(command!("weft service inspect {}", service).to_string())
            }
            Fault::PortHeld { owner, host, .. } => opening(owner, host),
            Fault::HostClosed { host, allow, .. } => allow
                .as_ref()
                .map(|ports| format!("{}, on {host}", command!("weft up --allow-host {}", ports))),
            Fault::PrivateName { name, .. } => Some(format!("use the name {name}.weft.internal")),
            Fault::NotAccepting { .. } => {
                Some("unpause the container, or else read its log and restart it".to_owned())
            }
            Fault::NamesSilent { .. } => Some("weft restart".to_owned()),
            Fault::LoopbackOnly {
                port,
                program,
                bound,
                ..
            } => {
                let all = if bound.is_ipv6() { "[::]" } else { "0.0.0.0" };
                Some(format!("have {program} listen on {all}:{port}"))
            }
            Fault::HostDown { host, .. } => Some(format!(
                "start {host}, or if it is permanently gone: {}",
                command!("weft node rm {}", host)
            )),
            Fault::AddressUnused { .. } => Some("weft ps".to_owned()),
            Fault::HostRemoved { host } => Some(format!(
                "on {host}, run weft reset, and weft up --join with a new token"
            )),
            Fault::HostTooOld { host } => Some(format!(
                "upgrade {host}: {}",
                weft_model::objects::UPGRADE_STOPPED
            )),
            Fault::MulticastOff { network } => {
                Some(command!("weft network set {} --multicast on", network).to_string())
            }
            Fault::NoMember { .. } => Some("weft multicast ls".to_owned()),
            Fault::WeftNotRunning { host, .. } => Some(format!("weft up, on {host}")),
            Fault::UdpBlocked { host, at } => Some(format!(
                "run on {host}: weft status. If that answers, allow UDP port {} between this host \
                 and {host} in both directions, or run there: weft up --tcp-port 443",
                at.port()
            )),
            Fault::NatRemapped { host, .. } => Some(format!(
                "nothing, it works again; if this happens often, forward UDP port 6783 to {host} \
                 on that router"
            )),
            Fault::ConnectionTableFull { max } => Some(
                command!(
                    "sysctl -w net.netfilter.nf_conntrack_max={}",
                    max.saturating_mul(2)
                )
                .to_string(),
            ),
            Fault::LongPacketsLost { bytes, .. } if *bytes <= NARROWEST_INNER => Some(format!(
                "raise the MTU of the network between them: weft needs at least {NARROWEST} bytes"
            )),
            Fault::LongPacketsLost { .. } => Some(format!(
                "wait a few seconds: weft is measuring the path MTU, which may be as low as \
                 {NARROWEST} bytes"
            )),
            Fault::Spare => Some(
                "restart a client that remembers this address; to see the copies in use, in the \
                 project's directory: weft compose ps"
                    .to_owned(),
            ),
            Fault::InternalNetwork { repair, .. } | Fault::Policy { repair, .. } => repair.clone(),
            Fault::NetworkPolicy { policies, .. } => describe("networkpolicy", policies.first()?),
            Fault::NoServicePort { service, .. } | Fault::NoEndpoints { service } => {
                describe("service", service)
            }
            Fault::NotPublished
            | Fault::PodUnknown
            | Fault::ServicesUnknown { .. }
            | Fault::DnsAlone
            | Fault::ExternalLimit { .. }
            | Fault::TargetUnreachable { .. }
            | Fault::DeviceOffline { .. }
            | Fault::LanUntested { .. }
            | Fault::NeverRouted { .. }
            | Fault::NoSession { .. }
            | Fault::HostSilent { .. }
            | Fault::Unknown { .. }
            | Fault::Refused { .. }
            | Fault::NoAnswer { .. }
            | Fault::HostFirewall { .. }
            | Fault::Unreachable { .. } => None,
        }
    }
}

/// Returns the remedy for a name of the client's project that has no container.
fn for_absent_name(name: &str) -> String {
    // With a network or a prefix such as `tasks`, it is no name below weft.internal.
    let name = if name.contains('.') { "NAME" } else { name };
    format!(
        "for another project's container, connect to {name}.weft.internal; otherwise, in the \
         project's directory: weft compose ps"
    )
}

/// Whether a name belongs to other DNS zones than the cluster's.
fn is_outside(name: &str) -> bool {
    let name = name.trim_end_matches('.');
    name.contains('.') && !name.ends_with(".internal")
}

/// Returns the command that shows an object of Kubernetes. `name` is `NAMESPACE/NAME`.
fn describe(kind: &str, name: &str) -> Option<String> {
    let (namespace, name) = name.split_once('/')?;
    Some(command!("kubectl -n {} describe {} {}", namespace, kind, name).to_string())
}

/// Returns how to open a published port on a host that closes it.
fn opening(closed: &ClosedPorts, host: &str) -> Option<String> {
    match closed.obstacle {
        Obstacle::PortNotAllowed | Obstacle::AddressNotAllowed | Obstacle::NoAllowedAddress => {
            Some(format!(
                "change [publish] in weft.toml on {host}, and run there: weft restart"
            ))
        }
        Obstacle::Program(_) | Obstacle::UnknownProgram => Some(format!("stop {closed} on {host}")),
        _ => None,
    }
}

impl fmt::Display for Fault {
    #[expect(
        clippy::too_many_lines,
        reason = "a table with one text for each fault"
    )]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::NameUnknown {
                name,
                nearest: None,
            } if is_outside(name) => write!(
                f,
                "this host's name servers have no address for {name}, or don't answer"
            ),
            Fault::NameUnknown { name, .. } if name.contains('/') && !name.starts_with('@') => {
                write!(
                    f,
                    "no running container of a Compose project and no pod with an address of its own \
                     is named {name}; for one with hostNetwork, name its node"
                )
            }
            Fault::NameUnknown { name, nearest } => {
                write!(f, "no container, service or host is named {name}")?;
                match nearest {
                    Some(nearest) => write!(f, "; did you mean {nearest}?"),
                    None => Ok(()),
                }
            }
            Fault::ProjectNameAbsent { name, project } => write!(
                f,
                "{name} belongs to the sender's Compose project {project}, which has no running \
                 container of this name on weft"
            ),
            Fault::ContainerDown {
                service,
                is_last: true,
                cause,
                ..
            } => write!(f, "{cause}, and no other container of {service} serves"),
            Fault::ContainerDown { cause, .. } => f.write_str(cause),
            Fault::StaleRecord { name, address } => write!(
                f,
                "{name} was bound to {address} with weft dns add, but no endpoint has this address"
            ),
            Fault::AddressUnused { address } => write!(f, "no endpoint has the address {address}"),
            Fault::OtherNetwork { from, to, .. } => write!(
                f,
                "different networks ({} and {}): only services are reachable across networks",
                network(from),
                network(to)
            ),
            Fault::NatRemapped { host, from, to } => write!(
                f,
                "{host} is now reached at {to} instead of {from}: a NAT router in front of it \
                 changed its mapping"
            ),
            Fault::HostRemoved { host } => {
                write!(f, "its host {host} was removed from the cluster")
            }
            Fault::HostDown { host, tried } | Fault::NoSession { host, tried } => {
                write!(f, "host {host} is unreachable")?;
                if tried.is_empty() {
                    Ok(())
                } else {
                    write!(f, ": no answer from {}", tried.join(", "))
                }
            }
            Fault::NoBackend { service, .. } => {
                write!(f, "service {service} has no backend")
            }
            Fault::NoBackendReady {
                service,
                backend,
                why,
            } => {
                write!(f, "no backend of service {service} passes its health check")?;
                match why {
                    Some(why) => write!(f, "; {backend}: {why}"),
                    None => Ok(()),
                }
            }
            Fault::NoSuchPort { service, ports, .. } => write!(
                f,
                "service {service} does not have this port, only {}",
                ports.join(", ")
            ),
            Fault::PortHeld {
                service,
                host,
                owner,
            } if owner.obstacle.is_program() => write!(
                f,
                "the published port of service {service} is in use on {host} by {owner}"
            ),
            Fault::PortHeld {
                service,
                host,
                owner,
            } => write!(
                f,
                "{host} can't serve the published port of service {service}: {owner}"
            ),
            Fault::HostClosed { host, port, .. } => match port {
                Some(_) => write!(
                    f,
                    "host {host} does not allow containers to connect to this port"
                ),
                None => write!(f, "host {host} does not accept connections from there"),
            },
            Fault::NotPublished => write!(
                f,
                "only published ports are reachable from outside the cluster (weft service create \
                 --publish)"
            ),
            Fault::InternalNetwork { network, .. } => write!(
                f,
                "network {network} is internal: its containers reach only each other, the name \
                 server, their host's allowed ports, and what rules allow"
            ),
            Fault::Policy { network, .. } => write!(
                f,
                "network {network} enforces its policy, and no rule allows this"
            ),
            Fault::NetworkPolicy {
                pod,
                direction,
                traffic,
                peer,
                policies,
            } => write!(
                f,
                "{pod} is isolated by NetworkPolicy {}, and no {direction} rule allows {traffic} \
                 and {peer}",
                policies.join(", ")
            ),
            Fault::PodUnknown => f.write_str(
                "the API server does not list this pod as running, so it gets no connections",
            ),
            Fault::ServicesUnknown { why } => {
                write!(
                    f,
                    "unknown, because Kubernetes' services can't be read: {why}"
                )
            }
            Fault::NoServicePort { service, ports } => write!(
                f,
                "service {service} has only these ports for TCP and UDP: {}",
                ports.join(", ")
            ),
            Fault::NoEndpoints { service } => {
                write!(
                    f,
                    "service {service} has no backend that is ready for this client"
                )
            }
            Fault::SourceNotListed {
                service, listed, ..
            } => write!(
                f,
                "service {service} publishes its ports only for {}",
                listed.join(", ")
            ),
            Fault::MulticastOff { network } => {
                write!(f, "multicast is disabled in network {network}")
            }
            Fault::NoMember { group, network } => write!(
                f,
                "no other container in network {network} has joined the group {group}"
            ),
            Fault::ExternalLimit { why } | Fault::DeviceOffline { why } => f.write_str(why),
            Fault::TargetUnreachable { why } => write!(f, "its host can't reach the target: {why}"),
            Fault::LanUntested { range } => {
                write!(f, "unknown whether its router sends {range} to this host")
            }
            Fault::Spare => write!(
                f,
                "the container is a spare copy, because the project's layout does not list its host"
            ),
            Fault::DnsAlone => write!(f, "this address serves only DNS (port 53)"),
            Fault::NeverRouted { address } => {
                write!(
                    f,
                    "packets to {address} are not routed: it is a loopback, multicast, broadcast \
                     or link-local address"
                )
            }
            Fault::NotAttached { why, .. } => write!(f, "not attached to the network: {why}"),
            Fault::OtherResolver { name, server, .. } => write!(
                f,
                "uses the name server {server}, which does not know {name}"
            ),
            Fault::PrivateName { name, network } => write!(
                f,
                "{name} is a container of its Docker network {network}, which comes before the \
                 cluster's"
            ),
            Fault::NamesSilent { name, why } => {
                write!(f, "weft's name server can't resolve {name}: {why}")
            }
            Fault::WayLost { what, .. } => f.write_str(what),
            Fault::NotAccepting { port, program } => {
                write!(
                    f,
                    "{program} listens on port {port}, but does not accept its connections"
                )
            }
            Fault::NoListener {
                port,
                proto,
                others,
                ..
            } => {
                write!(f, "no program listens on port {port}/{proto}")?;
                let others: Vec<String> = others.iter().map(u16::to_string).collect();
                if others.is_empty() {
                    Ok(())
                } else {
                    write!(f, ", only on {}", others.join(", "))
                }
            }
            Fault::LoopbackOnly {
                port,
                program,
                bound,
                ..
            } => write!(
                f,
                "{program} listens only on {bound}:{port}, which is not reachable from outside \
                 the container"
            ),
            Fault::ContainerFirewall { port, proto, .. } => write!(
                f,
                "a firewall inside the container drops traffic to port {port}/{proto}"
            ),
            Fault::HostFirewall { port, host, advice } => {
                write!(f, "the firewall of {host} closes port {port}; {advice}")
            }
            Fault::HostSilent { host, why } => write!(f, "no reply from host {host}: {why}"),
            Fault::LongPacketsLost { host, bytes } => write!(
                f,
                "packets of {bytes} bytes to {host} are lost, while shorter ones arrive"
            ),
            Fault::ConnectionTableFull { max } => write!(
                f,
                "the kernel's connection tracking table is full ({max}), so new connections are \
                 dropped"
            ),
            Fault::WeftNotRunning { host, at } => {
                write!(f, "{host} answers at {at}, but weft does not run there")
            }
            Fault::UdpBlocked { host, at } => write!(
                f,
                "{host} answers at {}, but weft at {at} does not: either its daemon is stuck, or \
                 UDP is blocked in one of the directions",
                at.ip()
            ),
            Fault::HostTooOld { host } => {
                write!(
                    f,
                    "{host} is cut off, because its weft is too old; see: weft status"
                )
            }
            Fault::Unknown { why } => write!(f, "unknown, because weft can't examine it: {why}"),
            Fault::Refused { to } => write!(f, "{to} refuses the connection"),
            Fault::NoAnswer { to } => write!(f, "no reply from {to}"),
            Fault::Unreachable { to, why } => write!(f, "can't send to {to}: {why}"),
        }
    }
}

fn network(name: &Option<NetworkName>) -> String {
    name.as_ref()
        .map_or_else(|| "none".to_owned(), ToString::to_string)
}
