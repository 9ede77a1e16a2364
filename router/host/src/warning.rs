//! Warnings of this node, for people, programs and the log.

mod class;
mod held_ports;
mod patience;
pub mod policy;
pub mod shared_names;
pub mod stack;

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::Ipv4Net;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::Value;
use weft_compose::warning::{HealthWarning, ProjectWarning};
use weft_kernel::KernelWarning;
use weft_model::control::Warning;
use weft_model::ended_access::EndedAccess;
use weft_model::health::{ContainerState, ServiceHealth, ServiceKind, moment};
use weft_model::objects::{ClosedPorts, Liveness, Member, Rate, UPGRADE_STOPPED};
use weft_model::view::{Blocked, View, node_name};
use weft_model::waits::{Usage, Wait};
use weft_model::warning::{Class, Classified, ClusterWarning, Node};
use weft_model::{EndpointId, Label, NodeId, NodeName, Proto, ServiceName, command};

pub(crate) use held_ports::ports_held;
pub use patience::Patience;
use policy::PolicyWarning;

/// Number of services that the warning about a host names.
const MAX_SERVICES: usize = 5;
const SAVE_NODE: &str =
    "weft backup weft.tar && weft down --yes && weft restore weft.tar && weft up";

/// Cause of a warning. Its code is the variant's name in kebab case and never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "code", rename_all = "kebab-case")]
pub enum DaemonWarning {
    /// A host can't serve a published port, usually because another program listens on it.
    PortHeld {
        service: ServiceName,
        /// Host on which the port is in use.
        node: Node,
        port: u16,
        proto: Proto,
        #[serde(serialize_with = "ClosedPorts::serialize_owner")]
        owner: ClosedPorts,
    },
    /// No backend of a service passes its health check.
    NoBackendReady {
        service: ServiceName,
        /// Connections are refused rather than sent to failing backends.
        refuses: bool,
    },
    /// A member is down.
    HostDown {
        node: Node,
        /// Seconds since 1970, if this host saw it go down.
        since: Option<u64>,
        containers: usize,
        /// The services that it has taken with it.
        services: Vec<String>,
    },
    /// A member gets no sessions because of its version.
    TooOld { node: Node, needed: String },
    /// A container has sent more multicast in the last minute than it may.
    MulticastExceeded {
        container: Label,
        limit: Rate,
        /// Packets that were dropped since it started.
        dropped: u64,
    },
    /// A container has lost DNS queries in the last minute, because it sends too many.
    TooManyQueries {
        container: Label,
        ip: IpAddr,
        dropped: u64,
    },
    /// None of several other nodes answers: more likely this one is cut off than all of them are
    /// down.
    CutOff { nodes: usize },
    /// No member may invite or remove hosts.
    NoAdministrator,
    /// No host answers on the main uplink any more. Another one is in use.
    UplinkFailed {
        /// This host's address on the other uplink.
        spare: IpAddr,
    },
    /// This node is being drained (`weft node drain`).
    NodeDrained { node: NodeName },
    /// An upgrade has kept a port open past the firewall, and the administrator has not confirmed it.
    PortException {
        ports: String,
        application: String,
        /// The command that opens the port in the firewall.
        allow: Option<String>,
    },
    /// Another node has the same name, as hosts made from one image do.
    NameShared {
        name: NodeName,
        /// Short id of the other node.
        node: String,
    },
    /// A node was removed, and its addresses are not reclaimed yet.
    AddressesBlocked {
        node: String,
        name: String,
        prefixes: Vec<Ipv4Net>,
    },
    /// The stored data of an attachment can't be read.
    AttachmentUnreadable { endpoint: EndpointId },
    /// A small file of the state directory was empty or damaged. The daemon started and recreated
    /// it.
    FileLost { file: PathBuf, lost: Lost },
    /// The key or the database was deleted or replaced while the daemon runs.
    StateDeleted { file: PathBuf },
    /// The store can't be written: its disk is full, broken or read-only.
    DiskRefuses {
        file: PathBuf,
        /// The kernel's error message.
        why: String,
        /// Free space of that file system.
        free_mib: Option<u64>,
    },
    /// A write to a file or to the log has not returned for several seconds.
    DiskStalled { file: PathBuf },
    /// Docker's containers can't join a network.
    DockerNetwork {
        network: String,
        /// Reason and remedy.
        why: String,
    },
    /// The address given with `--metrics` can't be served.
    MetricsRefused {
        at: SocketAddr,
        /// The kernel's error message.
        why: String,
    },
    /// A DNS name given with `--advertise` can't be resolved.
    NameUnresolved {
        /// Name with its port.
        name: String,
        /// The resolver's error message.
        why: String,
    },
    /// The daemon relays as many connections for one port or container as it may.
    RelaysFull {
        /// Published port or container.
        of: String,
        /// Absent for a range or a container.
        port: Option<u16>,
        #[serde(rename = "most")]
        max: usize,
    },
    /// A published UDP port whose packets the daemon relays has reached its limit of clients.
    UdpClientsFull {
        /// The published port.
        of: String,
        /// Absent for a range or a container.
        port: Option<u16>,
        #[serde(rename = "most")]
        max: usize,
    },
    /// A backend that expects the PROXY protocol gets connections without its header.
    NoProxyHeader {
        container: String,
        /// Error message, such as nft's.
        why: String,
    },
    /// A container uses at least 80 % of one of its limits.
    #[serde(rename = "limit-near")]
    ContainerLimitNear {
        container: Label,
        #[serde(flatten)]
        usage: Usage,
    },
    /// The upgrade to 0.8.0 has closed a path to a container that is older than it.
    AccessEnded(EndedAccess),
    #[serde(untagged)]
    Policy(PolicyWarning),
    #[serde(untagged)]
    Stack(stack::StackWarning),
    #[serde(untagged)]
    Project(ProjectWarning),
    #[serde(untagged)]
    Health(HealthWarning),
    #[serde(untagged)]
    Wait(Wait),
    #[serde(untagged)]
    Kernel(KernelWarning),
    #[serde(untagged)]
    Cluster(ClusterWarning),
}

/// Damaged file that the daemon can start without. The files that identify the node and its cluster
/// are not among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lost {
    /// Settings of the host before weft changed them.
    HostState,
    /// Which machine the state directory belongs to.
    Machine,
}

impl Lost {
    /// Consequence of recreating the file.
    fn consequence(self) -> &'static str {
        match self {
            Lost::HostState => "if IP forwarding is enabled now, it stays enabled after weft down",
            Lost::Machine => {
                "this machine is assumed to be the one the state directory was made on"
            }
        }
    }
}

/// Warnings that a background task reports as long as their causes last. Clones share them.
#[derive(Clone, Default)]
pub struct Reported(Arc<Mutex<Vec<DaemonWarning>>>);

impl Reported {
    /// Replaces the warnings, and returns whether they changed.
    pub fn set(&self, causes: Vec<DaemonWarning>) -> bool {
        let mut present = self.lock();
        let has_changed = *present != causes;
        *present = causes;
        has_changed
    }

    pub fn present(&self) -> Vec<DaemonWarning> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<DaemonWarning>> {
        self.0.lock()
    }
}

/// Returns all warnings that `weft status` shows now.
pub fn causes(
    view: &View,
    found_at_start: &[DaemonWarning],
    kernel_warnings: Vec<KernelWarning>,
    mut cluster_warnings: Vec<ClusterWarning>,
) -> Vec<DaemonWarning> {
    // The core keeps each warning that it has raised, but a network may have free addresses again.
    cluster_warnings.retain(|warning| !matches!(warning, ClusterWarning::NetworkNearlyFull { .. }));
    let low = view.networks.iter().filter(|network| network.low);
    let publishing = view.publishing().chain(&view.unrouted_ports);
    let conflict = ports_held(view, publishing, |obstacle| !obstacle.is_intended());

    let mut all = found_at_start.to_vec();
    all.extend(kernel_warnings.into_iter().map(DaemonWarning::Kernel));
    all.extend(cluster_warnings.into_iter().map(DaemonWarning::Cluster));
    all.extend(view.strains.iter().cloned().map(DaemonWarning::Cluster));
    all.extend(view.clocks.iter().cloned().map(DaemonWarning::Cluster));
    all.extend(
        low.map(ClusterWarning::nearly_full)
            .map(DaemonWarning::Cluster),
    );
    all.extend(conflict);

    if view.draining.contains(&view.me) {
        let node = node_name(view, &view.me);
        all.push(DaemonWarning::NodeDrained { node });
    }
    all.extend(name_shared(view));
    all.extend(cut_off(view));
    all.extend(no_administrator(view));

    let unready = view.services.iter().filter(|s| view.lacks_ready(s));
    all.extend(unready.map(|s| DaemonWarning::NoBackendReady {
        service: s.spec.name.clone(),
        refuses: view.rules_out_all(s),
    }));
    all.extend(view.blocked.iter().map(blocked));
    all.extend(view.waits.iter().cloned().map(DaemonWarning::Wait));
    all.extend(policy::of_view(view).into_iter().map(DaemonWarning::Policy));
    all
}

/// Returns the warnings about services that don't work, unless `no-backend-ready` has them.
pub fn of_health(view: &View, services: &[ServiceHealth]) -> Vec<DaemonWarning> {
    let is_covered = |one: &ServiceHealth| {
        let service = view
            .service(&one.name)
            .filter(|_| one.kind == ServiceKind::Service);
        service.is_some_and(|service| view.lacks_ready(service))
    };
    let others: Vec<_> = services
        .iter()
        .filter(|one| !is_covered(one))
        .cloned()
        .collect();
    let warnings = HealthWarning::all(&others).into_iter();
    warnings.map(DaemonWarning::Health).collect()
}

/// Drops the warnings about other members if this host was removed, because nobody answers it.
pub fn drop_effects_of_removal(all: &mut Vec<DaemonWarning>) {
    use DaemonWarning::{AddressesBlocked, Cluster, CutOff, HostDown};

    if all
        .iter()
        .any(|one| matches!(one, Cluster(ClusterWarning::Removed { .. })))
    {
        all.retain(|one| {
            !matches!(
                one,
                AddressesBlocked { .. }
                    | CutOff { .. }
                    | HostDown { .. }
                    | DaemonWarning::Health(_)
                    | DaemonWarning::Wait(_)
            )
        });
    }
}

/// Warnings for members that are down. `since` returns when the member with this name went down.
pub fn hosts_down(
    view: &View,
    services: &[ServiceHealth],
    since: impl Fn(&str) -> Option<u64>,
) -> Vec<DaemonWarning> {
    let down = view.members.iter();
    let down = down.filter(|member| member.liveness == Liveness::Down);
    down.map(|member| {
        if view.is_too_old(&member.id) {
            return DaemonWarning::TooOld {
                node: unique_name(view, member),
                needed: view.level.to_string(),
            };
        }

        let away = view.away.iter().map(|away| &away.endpoint);
        let workloads = away.filter(|e| e.node == member.id && e.is_workload());
        let is_taken = |service: &&ServiceHealth| {
            let mut lost = service
                .containers
                .iter()
                .filter(|one| one.state == ContainerState::Lost);
            service.serving == 0 && lost.any(|one| one.node == member.name)
        };
        let taken = services.iter().filter(is_taken);
        DaemonWarning::HostDown {
            services: taken.map(|service| service.name.clone()).collect(),
            node: unique_name(view, member),
            since: since(member.name.as_str()),
            containers: workloads.count(),
        }
    })
    .collect()
}

fn no_administrator(view: &View) -> Option<DaemonWarning> {
    let is_worker = |id: &NodeId| view.admissions.get(id).is_some_and(|a| !a.may_invite);
    let has_none = is_worker(&view.me) && view.members.iter().all(|member| is_worker(&member.id));
    has_none.then_some(DaemonWarning::NoAdministrator)
}

fn cut_off(view: &View) -> Option<DaemonWarning> {
    // That warning names the more likely causes.
    if view.waits.contains(&Wait::RestoreUnconfirmed) {
        return None;
    }

    let others = view.members.iter().filter(|member| member.id != view.me);
    let nodes = others.filter(|member| !view.is_too_old(&member.id)).count();
    view.is_cut_off().then_some(DaemonWarning::CutOff { nodes })
}

/// Warning if another node has this node's name.
pub fn name_shared(view: &View) -> Option<DaemonWarning> {
    let name = &view.me()?.name;
    let mut others = view.members.iter().filter(|member| member.id != view.me);
    let other = others.find(|member| member.name == *name)?;
    Some(DaemonWarning::NameShared {
        name: name.clone(),
        node: other.id.short(),
    })
}

/// Describes a member as commands accept it: by its id, if another one has the same name.
fn unique_name(view: &View, member: &Member) -> Node {
    let namesakes = view
        .members
        .iter()
        .filter(|other| other.name == member.name);
    let name = (namesakes.count() == 1).then(|| member.name.clone());
    Node {
        id: member.id,
        name,
    }
}

fn named(view: &View, id: &NodeId) -> Node {
    let name = Some(node_name(view, id));
    Node { id: *id, name }
}

fn blocked(blocked: &Blocked) -> DaemonWarning {
    DaemonWarning::AddressesBlocked {
        node: blocked.id.short(),
        name: blocked.name.clone(),
        prefixes: blocked.prefixes.clone(),
    }
}

impl Display for DaemonWarning {
    #[expect(
        clippy::too_many_lines,
        reason = "a table with the text of each warning"
    )]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DaemonWarning::PortHeld {
                node,
                port,
                proto,
                owner,
                ..
            } => {
                let at = owner
                    .at
                    .addr()
                    .map(|ip| format!(" at {ip}"))
                    .unwrap_or_default();
                write!(f, "published port {port}/{proto}{at} ")?;
                if owner.obstacle.is_program() {
                    write!(f, "is in use on {node} by {owner}")
                } else {
                    write!(f, "can't be served on {node}: {owner}")
                }
            }
            DaemonWarning::NoBackendReady { service, refuses } => write!(
                f,
                "no backend of service {service} passes its health check, so {}; for the reasons: \
                 {}",
                if *refuses {
                    "connections are refused"
                } else {
                    "failing backends get connections"
                },
                command!("weft service inspect {}", service)
            ),
            DaemonWarning::HostDown {
                node,
                since,
                containers,
                services,
            } => write_host_down(f, node, *since, *containers, services),
            DaemonWarning::AccessEnded(access) => write!(f, "since the upgrade, {access}"),
            DaemonWarning::Policy(warning) => warning.fmt(f),
            DaemonWarning::Project(warning) => warning.fmt(f),
            DaemonWarning::Health(warning) => warning.fmt(f),
            DaemonWarning::Stack(warning) => warning.fmt(f),
            DaemonWarning::Wait(wait) => wait.fmt(f),
            DaemonWarning::ContainerLimitNear { container, usage } => {
                write!(f, "container {container}: {}", Wait::LimitNear(*usage))
            }
            DaemonWarning::StateDeleted { file } => write!(
                f,
                "{} was deleted or replaced, so this host loses its membership of the cluster when \
                 its weft stops. To prevent that, run on this host now: {SAVE_NODE}",
                file.display()
            ),
            DaemonWarning::TooOld { node, needed } => write!(
                f,
                "{node} has a weft before {needed}, and is cut off. To upgrade it without a loss, \
                 {UPGRADE_STOPPED}. If it will never return: {}",
                command!("weft node rm {}", node)
            ),
            DaemonWarning::MulticastExceeded {
                container,
                limit,
                dropped,
            } => write!(
                f,
                "container {container} sends more than {limit} of multicast, and {dropped} \
                 packets were dropped; if it needs more, \
                set its label weft.limit-multicast"
            ),
            DaemonWarning::TooManyQueries {
                container,
                ip,
                dropped,
            } => write!(
                f,
                "{container} ({ip}) sends more DNS queries than this host can answer, and has lost \
                 {dropped} of them; let it cache the answers"
            ),
            DaemonWarning::CutOff { nodes } => write!(
                f,
                "none of the {nodes} other nodes answers, so this host itself is probably cut \
                 off: check its cable, addresses and routes (ip address, ip route). If the hosts have \
                 new addresses, repeat weft up --on"
            ),
            DaemonWarning::NoAdministrator => f.write_str(
                "the cluster has no administrator, so nobody can invite or remove hosts; containers \
                 keep working. To get one, move to a new cluster as backups.md of the manual says. \
                 First save the services, names and rules: weft export",
            ),
            DaemonWarning::UplinkFailed { spare } => write!(
                f,
                "the main uplink has failed: no other host answers there any more, and all \
                 traffic uses {spare}; check the \
                 provider of the default route (ip route)"
            ),
            DaemonWarning::PortException {
                ports,
                application,
                allow,
            } => {
                write!(
                    f,
                    "whenever {application} publishes port {ports}, it is open to all IPv4 clients past \
                     this host's firewall, as it was before the upgrade. To close it: weft port exception rm \
                     {ports}. To keep it: weft port exception keep {ports}"
                )?;
                allow.iter().try_for_each(|allow| {
                    write!(f, ". To open it in the firewall instead, first run: {allow}")
                })
            }
            DaemonWarning::NodeDrained { node } => write!(
                f,
                "{node} is drained: services send no new connections to its containers; to \
                 undo this, run on {node}: weft node drain --undo",
            ),
            DaemonWarning::NameShared { name, node } => write!(
                f,
                "node {node} is also named {name}, so {name}.node.weft.internal and commands may \
                 mean either; to rename this one: \
                weft up --name NAME"
            ),
            DaemonWarning::AddressesBlocked { name, prefixes, .. } => {
                let prefixes: Vec<String> = prefixes.iter().map(ToString::to_string).collect();
                write!(
                    f,
                    "{name} was removed, but its addresses ({}) can't be reused until a majority \
                     of the nodes has agreed; if it is destroyed: {}",
                    prefixes.join(", "),
                    command!("weft node rm {} --force", name)
                )
            }
            DaemonWarning::AttachmentUnreadable { endpoint: id } => write!(
                f,
                "the stored data of endpoint {id} can't be read; it stays attached and keeps its \
                 address. To attach its namespace again, first run: {}",
                command!("weft detach {}", id)
            ),
            DaemonWarning::FileLost { file, lost } => write!(
                f,
                "{} was empty or damaged, probably after a power cut, and was recreated: {}",
                file.display(),
                lost.consequence()
            ),
            DaemonWarning::DiskRefuses {
                file,
                why,
                free_mib,
            } => {
                write!(f, "can't write to {}: {why}", file.display())?;
                if let Some(free) = free_mib {
                    write!(f, " ({free} MiB free)")?;
                }
                f.write_str(
                    ". Everything that runs keeps working; changes are refused until the disk can \
                     be written again",
                )
            }
            DaemonWarning::DiskStalled { file } => write!(
                f,
                "a write to {} hangs: the disk or pipe behind it is frozen or too slow. Running \
                 containers keep working; changes that need this file take effect when it can be \
                 written again",
                file.display()
            ),
            DaemonWarning::DockerNetwork { why, .. } => f.write_str(why),
            DaemonWarning::MetricsRefused { at, why } => {
                write!(f, "can't serve metrics at {at}: {why}; weft keeps trying")
            }
            DaemonWarning::NameUnresolved { name, why } => write!(
                f,
                "can't resolve {name}, the name under which other hosts look for this one: {why}; \
                 weft keeps trying"
            ),
            DaemonWarning::RelaysFull { of, max, .. } => write!(
                f,
                "the daemon relays {max} connections to {of}, which is the limit; further ones \
                 wait until another has ended"
            ),
            DaemonWarning::UdpClientsFull { of, max, .. } => write!(
                f,
                "the daemon relays packets of {max} clients to {of}, which is the limit; a new \
                 client replaces one that has been idle for a second, or is dropped"
            ),
            DaemonWarning::NoProxyHeader { container, why } => write!(
                f,
                "connections to {container} have no PROXY protocol header: {why} (the kernel \
                 needs nft_tproxy for it)"
            ),
            DaemonWarning::Kernel(problem) => problem.fmt(f),
            DaemonWarning::Cluster(cluster_warning) => cluster_warning.fmt(f),
        }
    }
}

fn write_host_down(
    f: &mut fmt::Formatter<'_>,
    node: &Node,
    since: Option<u64>,
    containers: usize,
    services: &[String],
) -> fmt::Result {
    let mut details = Vec::new();
    details.extend(since.map(|since| format!("since {}", moment(since))));
    match containers {
        0 => {}
        1 => details.push("1 container".to_owned()),
        several => details.push(format!("{several} containers")),
    }

    write!(f, "{node} is down")?;
    if !details.is_empty() {
        write!(f, " ({})", details.join(", "))?;
    }
    match services {
        [] => {}
        [only] => write!(f, "; {only} has no other copy that serves")?,
        [named @ .., _] if named.len() >= MAX_SERVICES => write!(
            f,
            "; {} and {} more have no other copy that serves",
            named[..MAX_SERVICES].join(", "),
            services.len() - MAX_SERVICES
        )?,
        [named @ .., last] => write!(
            f,
            "; {} and {last} have no other copy that serves",
            named.join(", ")
        )?,
    }
    write!(
        f,
        "; if it is permanently gone: {}",
        command!("weft node rm {}", node)
    )
}

/// Converts a warning to the control API's form.
pub fn to_warning(warning: &(impl Serialize + Display + Classified)) -> Warning {
    let Class { severity, subject } = warning.class();
    Warning {
        severity: Some(severity),
        subject,
        remedy: warning.remedy().map(|command| command.to_string()),
        ..unclassified(warning)
    }
}

/// Returns code, text and fields of an enum that is tagged by `code`, such as an event. Nested
/// fields are flattened: the field `name` of `by` becomes `by_name`.
pub fn unclassified(warning: &(impl Serialize + Display)) -> Warning {
    let value = serde_json::to_value(warning).expect("plain data with named fields");
    let mut fields = BTreeMap::new();
    flatten("", &value, &mut fields);

    let code = fields.remove("code").expect("the enum is tagged by it");
    Warning {
        severity: None,
        subject: None,
        code,
        text: warning.to_string(),
        remedy: None,
        fields,
    }
}

fn flatten(name: &str, value: &Value, into: &mut BTreeMap<String, String>) {
    let text = match value {
        Value::Null => return,
        Value::Object(fields) => {
            for (field, value) in fields {
                match name {
                    "" => flatten(field, value, into),
                    outer => flatten(&format!("{outer}_{field}"), value, into),
                }
            }
            return;
        }
        Value::Array(all) => all.iter().map(plain).collect::<Vec<_>>().join(" "),
        single => plain(single),
    };
    into.insert(name.to_owned(), text);
}

fn plain(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use weft_kernel::{AddressOverlap, Part, Refused};
    use weft_model::objects::{
        ClosedAt, NetworkView, Obstacle, Program, ServicePort, ServiceSpec, Span,
    };
    use weft_model::{AddressPlan, ClusterId, Label};

    use super::*;

    fn label(text: &str) -> Label {
        Label::parse(text).unwrap()
    }

    fn fields(warning: &Warning) -> Vec<(&str, &str)> {
        let fields = warning.fields.iter();
        fields.map(|(k, v)| (k.as_str(), v.as_str())).collect()
    }

    #[test]
    fn alarm_becomes_code_text_and_fields() {
        let named = Node {
            id: NodeId([0; 32]),
            name: Some(label("alpha")),
        };
        let removed = to_warning(&ClusterWarning::Removed { by: named.clone() });
        assert_eq!(removed.code, "removed");
        assert!(
            removed
                .text
                .starts_with("alpha removed this node from the cluster")
        );
        let by = [("by_id", "aaaaaaaa"), ("by_name", "alpha")];
        assert_eq!(fields(&removed), by);

        let nameless = to_warning(&ClusterWarning::CloneWrites {
            node: named.id.into(),
        });
        assert_eq!(nameless.code, "clone-writes");
        assert_eq!(fields(&nameless), [("node_id", "aaaaaaaa")]);

        let many = to_warning(&ClusterWarning::AddressTaken {
            endpoint: EndpointId([0; 8]),
            names: vec![label("web"), label("www")],
            old: [10, 32, 0, 7].into(),
            ip: [10, 32, 0, 8].into(),
            owner: named,
        });
        assert_eq!(many.fields["names"], "web www");
        assert!(
            many.text
                .starts_with("the address of web, www changed from 10.32.0.7 to 10.32.0.8")
        );

        assert!(to_warning(&ClusterWarning::TooManyPeers).fields.is_empty());
    }

    fn view() -> View {
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &ClusterId([1; 16])).unwrap();
        View::empty(NodeId([0; 32]), ClusterId([1; 16]), plan)
    }

    fn codes(causes: &[DaemonWarning]) -> Vec<String> {
        causes.iter().map(|cause| to_warning(cause).code).collect()
    }

    #[test]
    fn healthy_cluster_has_no_warnings() {
        assert_eq!(causes(&view(), &[], Vec::new(), Vec::new()), []);
    }

    #[test]
    fn warning_keeps_the_code_of_its_source() {
        let clash = AddressOverlap {
            net: "10.40.5.0/24".parse().unwrap(),
            why: "tun0".to_owned(),
            cluster: "10.40.0.0/20".parse().unwrap(),
            network: Some(label("blue")),
        };
        let kernel = vec![
            KernelWarning::KernelRefuses(Refused {
                part: Part::HostRules,
                error: "nft-missing",
                why: "the nft binary is missing".to_owned(),
            }),
            KernelWarning::NetworkHidden(clash),
            KernelWarning::FirewalldActive,
        ];
        let all = causes(&view(), &[], kernel, vec![ClusterWarning::LeftOut]);
        assert_eq!(
            codes(&all),
            [
                "kernel-refuses",
                "network-hidden",
                "firewalld-active",
                "left-out"
            ]
        );
        let hidden = to_warning(&all[1]);
        assert_eq!(hidden.fields["net"], "10.40.5.0/24");
        assert_eq!(hidden.fields["network"], "blue");
        assert!(
            hidden.text.contains("weft network rm blue"),
            "{}",
            hidden.text
        );
        let refused = to_warning(&all[0]);
        assert_eq!(
            refused.text,
            "the kernel refused a change: weft's nftables rules on the host: the nft binary is missing"
        );
        assert_eq!(refused.fields["part"], "host-rules");
        assert_eq!(refused.fields["error"], "nft-missing");
    }

    #[test]
    fn network_is_nearly_full_only_while_it_is() {
        let network = NetworkView {
            used: 6,
            low: true,
            ..NetworkView::new(label("blue"), "10.33.0.0/29".parse().unwrap())
        };
        let past = vec![ClusterWarning::nearly_full(&network)];
        let mut view = view();
        assert_eq!(causes(&view, &[], Vec::new(), past), []);
        view.networks.push(network);
        let all = causes(&view, &[], Vec::new(), Vec::new());
        assert_eq!(codes(&all), ["network-nearly-full"]);
    }

    #[test]
    fn port_conflict_names_its_service() {
        let port = ServicePort::new(Proto::Tcp, 80).published(None, 8443);
        let service = ServiceSpec::new(label("web"), vec![port]);
        let mut view = view();
        view.services.push(service.at([10, 47, 0, 2].into()).into());
        let conflict = |port| {
            let name = "nginx\u{1b}".to_owned();
            let obstacle = Obstacle::Program(Program { name, pid: 8 });
            ClosedPorts::new(Span::new(Proto::Tcp, port, 1), ClosedAt::All, obstacle)
        };
        view.closed_ports = [8443, 9000].map(|port| (view.me, conflict(port))).into();
        let all = causes(&view, &[], Vec::new(), Vec::new());
        let [warning] = all.as_slice() else {
            panic!("{all:?}")
        };
        let warning = to_warning(warning);
        assert_eq!(
            warning.text,
            "published port 8443/tcp is in use on aaaaaaaa by nginx (pid 8)"
        );
        assert_eq!(warning.fields["service"], "web");
        assert_eq!(warning.fields["port"], "8443");
    }
}
