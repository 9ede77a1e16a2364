//! Examines one end of a path on this host: reads the kernel's state and sends test packets from
//! the container's namespace.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};
use weft_core::node::CommandError;
use weft_host::address_owner::endpoint_at;
use weft_host::core_thread::Clock;
use weft_host::system::listeners::{self, Acceptance};
use weft_host::system::lookup;
use weft_host::system::port_owner::owner;
use weft_host::system::probe::{self, Outcome};
use weft_host::warning::to_warning;
use weft_kernel::{Defect, KernelWarning};
use weft_model::diagnostics::{Observations, PathCheck, PathRole, Step};
use weft_model::objects::Endpoint;
use weft_model::reach::{Open, Traffic, reach, reach_with};
use weft_model::view::{View, node_name};
use weft_model::{NodeName, Proto, ServiceName, command};

use super::fault::{Fault, is_table_full};
use super::namespace::Namespace;
use super::parties::{is_qualified, place};
use super::stage::Stage;
use super::trace::{port_text, with_port};
use super::tunnel::{self, Tunnel};
use super::{Tracer, external};

/// Timeout for weft's name server, which answers within milliseconds.
const DNS_TIMEOUT: Duration = Duration::from_millis(400);
/// Timeout for reading the kernel's state.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(1);
/// Age up to which a restored kernel setting is mentioned.
const RECENT: Duration = Duration::from_secs(120);

/// Why this host can't examine its end of a path.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error(transparent)]
    NoView(CommandError),
    #[error("this container no longer exists")]
    EndpointGone,
    #[error(
        "connections out of the cluster can only be tested on the host itself: run weft why on \
         {host}"
    )]
    LeavesCluster { host: NodeName },
}

/// Origin of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Root on this host.
    Own,
    /// Another member. It can't have packets sent out of the cluster from here.
    Member,
}

/// An endpoint of this host and its surroundings.
#[derive(Clone)]
struct End {
    tracer: Tracer,
    view: Arc<View>,
    endpoint: Endpoint,
    namespace: Namespace,
    place: String,
}

/// Examines one end.
pub(super) async fn run(
    tracer: &Tracer,
    check: PathCheck,
    origin: Origin,
) -> Result<Observations, CheckError> {
    let view = tracer
        .core
        .current_view()
        .map_err(|error| CheckError::NoView(error.0))?;
    let endpoint = view
        .endpoints
        .iter()
        .find(|e| e.id == check.endpoint && e.node == view.me)
        .cloned()
        .ok_or(CheckError::EndpointGone)?;

    let place = place(&view, &endpoint);
    let namespace = match Namespace::of(tracer, &endpoint) {
        Ok(namespace) => namespace,
        Err(fault) => {
            return Ok(Observations {
                steps: vec![fault.at(Stage::Interface, place)],
                rtt_micros: None,
            });
        }
    };
    let end = End {
        tracer: tracer.clone(),
        view,
        endpoint,
        namespace,
        place,
    };

    let device = external::device(&tracer.externals, &end.view, &end.endpoint);
    if device.as_ref().is_some_and(|step| !step.ok) {
        return Ok(Observations {
            steps: device.into_iter().collect(),
            rtt_micros: None,
        });
    }

    let mut seen = match check.part {
        PathRole::Answers { traffic, .. } if end.endpoint.is_external() => {
            let target =
                end.blocking(move |end| external::target(&end.view, &end.endpoint, traffic));
            let mut steps = end.check_kernel(end.endpoint.is_outside()).await;
            steps.extend(target.await.ok().flatten());
            Observations {
                steps,
                rtt_micros: None,
            }
        }
        PathRole::Begins { name, to, traffic } => {
            end.examine_sender(name, to, traffic, origin).await?
        }
        PathRole::Answers {
            back,
            traffic,
            through,
        } => end.examine_receiver(back, traffic, through).await,
        PathRole::Passes => {
            let mut steps = end.check_kernel(true).await;
            steps.extend(end.full_ports());
            Observations {
                steps,
                rtt_micros: None,
            }
        }
    };

    seen.steps.extend(device);
    Ok(seen)
}

fn is_answered(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Answered(_) | Outcome::Taken)
}

/// Returns the limit of connection tracking if this thread's namespace uses at least 98 % of it.
fn reached_conntrack_limit() -> Option<u64> {
    let count = conntrack_value("count")?;
    let max = conntrack_value("max")?;
    (max > 0 && count * 50 >= max * 49).then_some(max)
}

fn conntrack_value(name: &str) -> Option<u64> {
    let path = format!("/proc/sys/net/netfilter/nf_conntrack_{name}");
    std::fs::read_to_string(path).ok()?.trim().parse().ok()
}

impl End {
    fn start_probe(&self, to: IpAddr, traffic: Traffic) -> JoinHandle<Outcome> {
        self.blocking(move |end| {
            let outcome = end.namespace.run(|| probe::ask(to, traffic));
            outcome.unwrap_or_else(|error| Outcome::Unreachable(error.to_string()))
        })
    }

    async fn examine_sender(
        self,
        name: Option<String>,
        to: IpAddr,
        traffic: Traffic,
        origin: Origin,
    ) -> Result<Observations, CheckError> {
        let outside = self.tracer.kernel.outside(&self.view);
        let open = reach_with(&self.view, &outside, self.endpoint.ip.into(), to, traffic);
        let leaves_cluster = matches!(open, Ok(Open::Outside));
        if origin == Origin::Member && (leaves_cluster || open.is_err()) {
            let host = node_name(&self.view, &self.view.me);
            return Err(CheckError::LeavesCluster { host });
        }

        // The gateway tests in place of a device, but hosts open other ports to hosts. The
        // destination checks its listener.
        let is_stand_in = self.endpoint.is_external() && matches!(open, Ok(Open::HostPort { .. }));
        let traffic = if is_stand_in { Traffic::Echo } else { traffic };

        let restored = self.restored();
        let probing = self.start_probe(to, traffic);
        // Only the cluster's names are checked. Pods find them only with the cluster's domain.
        let is_pod = self.endpoint.is_pod();
        let name = name.filter(|name| is_qualified(name) || !(is_pod || name.contains('.')));
        let resolving = self.blocking(move |end| Some(end.check_resolver(&name?, to)));
        let routes = self.blocking(move |end| end.check_routes(Stage::WayOut, to));
        let from = self.endpoint.node;
        let tunnels = tunnel::tunnels(&self.tracer, &self.view, from, open.as_ref().ok());
        let (outcome, resolver, routes, kernel, tunnels) = tokio::join!(
            probing,
            resolving,
            routes,
            self.check_kernel(leaves_cluster || self.endpoint.is_lan()),
            tunnels
        );

        let mut outcome = outcome.unwrap_or(Outcome::Silent);
        // weft may have restored a missing route or rule since the first attempt.
        if !is_answered(&outcome) && self.restored() != restored {
            outcome = self.start_probe(to, traffic).await.unwrap_or(outcome);
        }

        // A full connection table silences the name server as well.
        let is_full = kernel.iter().any(is_table_full);
        let resolver = resolver.ok().flatten().filter(|step| step.ok || !is_full);
        let mut steps: Vec<Step> = resolver.into_iter().collect();
        steps.extend(routes);
        steps.extend(kernel);

        // In parallel, because a lost packet takes until its timeout.
        let mut mtu_checks = Vec::new();
        if is_answered(&outcome) {
            for tunnel in &tunnels {
                mtu_checks.extend(self.check_mtu(tunnel));
            }
        }
        for tunnel in tunnels {
            steps.push(tunnel.step);
            steps.extend(tunnel.loss);
        }
        for mtu_check in mtu_checks {
            steps.extend(mtu_check.await);
        }

        steps.push(self.probe_step(to, traffic, &outcome));
        if self.endpoint.is_lan() && is_answered(&outcome) {
            steps.push(
                Fault::LanUntested {
                    range: self.view.plan.range.to_string(),
                }
                .at(Stage::WayOut, &self.place),
            );
        }

        let rtt_micros = match outcome {
            Outcome::Answered(after) => u64::try_from(after.as_micros()).ok(),
            _ => None,
        };
        Ok(Observations { steps, rtt_micros })
    }

    async fn examine_receiver(
        self,
        back: Option<IpAddr>,
        traffic: Traffic,
        through: Option<(ServiceName, u16)>,
    ) -> Observations {
        // The address comes from another member, so only addresses of the cluster get a packet.
        let back = back.filter(|ip| {
            let open = reach(&self.view, self.endpoint.ip.into(), *ip, Traffic::Echo);
            open.is_ok_and(|open| open != Open::Outside)
        });
        let client = back.unwrap_or_else(|| self.endpoint.ip.into());

        let routes = self.blocking(move |end| end.check_routes(Stage::WayBack, client));
        let listener = self.blocking(move |end| end.check_listener(traffic, through));
        let return_probe = self.blocking(move |end| {
            let back = back?;
            let outcome = end.namespace.run(|| probe::ask(back, Traffic::Echo)).ok()?;
            let mut step = end.probe_step(back, Traffic::Echo, &outcome);
            step.step = Stage::Back.name().to_owned();
            Some(step)
        });
        let (routes, listener, back, kernel) =
            tokio::join!(routes, listener, return_probe, self.check_kernel(false));

        let mut steps: Vec<Step> = kernel;
        steps.extend(routes);
        steps.extend(listener.ok().flatten());
        steps.extend(back.ok().flatten());
        Observations {
            steps,
            rtt_micros: None,
        }
    }

    /// Number of times that weft has restored something in the kernel.
    fn restored(&self) -> u32 {
        let restored = self.tracer.kernel.status().restored;
        restored.values().map(|(times, _)| times).sum()
    }

    /// Tests whether packets as long as the path MTU arrive. Where they don't, connections are
    /// established and then hang.
    fn check_mtu(&self, tunnel: &Tunnel) -> Option<JoinHandle<Step>> {
        let (ip, bytes) = tunnel.longest?;
        let host = tunnel.host.clone();
        Some(self.blocking(move |end| {
            // A lost ping says something about its length only if short ones are answered.
            let probe =
                || is_answered(&probe::ask(ip, Traffic::Echo)).then(|| probe::echoes(ip, bytes));
            // A policy may keep a container from pinging other hosts. The host's own packets take
            // the same tunnel.
            let arrive = match end.view.has_policy() || end.endpoint.is_pod() {
                true => end.tracer.host.run(probe).ok(),
                false => end.namespace.run(probe).ok(),
            };

            let unknown =
                |why| format!("unknown whether packets of {bytes} bytes reach {host}: {why}");
            let text = match arrive {
                Some(Some(true)) => format!("packets of {bytes} bytes reach {host} and return"),
                Some(Some(false)) => {
                    return Fault::LongPacketsLost { host, bytes }.at(Stage::Length, &end.place);
                }
                Some(None) => unknown("short pings get no answer either"),
                None => unknown("weft can't enter the sender's namespace"),
            };
            Stage::Length.fine(&end.place, text)
        }))
    }

    /// Runs blocking work on a thread of its own.
    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let end = self.clone();
        spawn_blocking(move || work(&end))
    }

    /// Checks the endpoint's interface and routes.
    fn check_routes(&self, stage: Stage, to: IpAddr) -> Step {
        let Namespace::Container { netns, enter, .. } = &self.namespace else {
            return stage.fine(&self.place, "the host reaches the cluster through weft0");
        };

        let by = self.tracer.containers.routed_by(netns);
        let defects =
            weft_kernel::container_defects(netns.as_fd(), &self.view.plan, &self.view.networks, by);
        let defects: Vec<Defect> = match defects {
            Ok(defects) => defects.into_iter().filter(|l| l.concerns(to)).collect(),
            Err(error) => {
                let why = error.to_string();
                return Fault::Unknown { why }.at(Stage::Interface, &self.place);
            }
        };

        match Fault::way_lost(&defects, enter) {
            Some(fault) => fault.at(stage, &self.place),
            None => stage.fine(&self.place, "interface is up, routes are complete"),
        }
    }

    /// Checks whether programs of this endpoint can resolve the receiver's name.
    fn check_resolver(&self, name: &str, to: IpAddr) -> Step {
        if let Some((network, is_same)) = self.private_network(name, to) {
            let name = name.to_owned();
            if is_same {
                let text = format!("{name} is resolved in the Docker network {network}");
                return Stage::Resolver.fine(&self.place, text);
            }
            return Fault::PrivateName { name, network }.at(Stage::Resolver, &self.place);
        }

        let own = IpAddr::from(self.view.plan.dns4());
        let servers = self.namespace.name_servers();
        let server = servers.and_then(|all| all.first().copied()).unwrap_or(own);
        let outcome = self.namespace.run(|| {
            // With the cluster's domain, a name never means the project's own container.
            let name = match self.endpoint.project() {
                Some(_) => name.trim_end_matches('.').to_owned(),
                None => lookup::full_name(name)?,
            };
            lookup::addresses(SocketAddr::new(server, 53), DNS_TIMEOUT, &name)
        });

        let why = match outcome {
            Ok(Ok(Some(found))) if found.addresses.contains(&to) => {
                let text = format!("{server} resolves {name} to {to}");
                return Stage::Resolver.fine(&self.place, text);
            }
            Ok(Ok(Some(found))) if self.are_replicas(&found.addresses, to) => {
                let is_drained =
                    endpoint_at(&self.view, to).is_some_and(|e| self.view.is_draining(e));
                let why = if is_drained {
                    "is being drained"
                } else {
                    "is not preferred for this client"
                };
                let text = format!(
                    "{server} resolves {name} to other containers of this name, because {to} {why}"
                );
                return Stage::Resolver.fine(&self.place, text);
            }
            Ok(Ok(Some(found))) => {
                let addresses: Vec<String> =
                    found.addresses.iter().map(IpAddr::to_string).collect();
                format!("{server} answers {}", addresses.join(", "))
            }
            Ok(Ok(None)) => format!("{server} has no such name"),
            Ok(Err(error)) => weft_host::error::one_line(&error),
            Err(error) => error.to_string(),
        };

        let name = name.to_owned();
        let fault = if server == own {
            Fault::NamesSilent { name, why }
        } else {
            Fault::OtherResolver {
                name,
                server,
                repair: self.namespace.resolver_repair(own),
            }
        };
        fault.at(Stage::Resolver, &self.place)
    }

    /// Whether all of these addresses belong to containers that have a name in common with the one
    /// at `to`.
    fn are_replicas(&self, addresses: &[IpAddr], to: IpAddr) -> bool {
        let names = |ip| endpoint_at(&self.view, ip).map_or(&[][..], |endpoint| &endpoint.names);
        !addresses.is_empty()
            && addresses
                .iter()
                .all(|ip| names(*ip).iter().any(|name| names(to).contains(name)))
    }

    /// Returns the Docker network in which this container finds the name before weft's name server
    /// is queried, and whether it finds the container with address `to` there.
    fn private_network(&self, name: &str, to: IpAddr) -> Option<(String, bool)> {
        let Namespace::Container { netns, .. } = &self.namespace else {
            return None;
        };

        let netns = weft_kernel::netns_number(netns.as_fd()).ok()?;
        let (network, ids) = self
            .tracer
            .names_inside
            .private
            .found(netns, name, &self.view)?;
        let receiver = endpoint_at(&self.view, to);
        let receiver = receiver.and_then(|endpoint| {
            self.tracer
                .containers
                .attachments()
                .container(&endpoint.id)
                .map(str::to_owned)
        });
        Some((network, receiver.is_some_and(|id| ids.contains(&id))))
    }

    /// Checks whether a program accepts the traffic to this endpoint.
    fn check_listener(
        &self,
        traffic: Traffic,
        through: Option<(ServiceName, u16)>,
    ) -> Option<Step> {
        let Traffic::Port(proto, port) = traffic else {
            return None;
        };

        let to = SocketAddr::new(self.endpoint.ip.into(), port);
        let found = self.namespace.run(|| {
            let acceptance = listeners::acceptance(&listeners::listening(proto), to);
            let program = match acceptance {
                Acceptance::No(_) => None,
                Acceptance::Yes | Acceptance::Elsewhere(_) => owner(proto, port),
            };
            (acceptance, program)
        });
        let (acceptance, program) = found.ok()?;
        let program = program.map_or_else(|| "a program".to_owned(), |found| found.to_string());

        let is_stalled = proto == Proto::Tcp && self.endpoint.health().stalled.contains(&port);
        let fault = match acceptance {
            Acceptance::Yes if is_stalled => Fault::NotAccepting { port, program },
            Acceptance::Yes => match self.dropped_inside(proto, port) {
                Some(fault) => fault,
                None => {
                    let text = format!("{program} listens on port {port}/{proto}");
                    return Some(Stage::Listener.fine(&self.place, text));
                }
            },
            Acceptance::Elsewhere(bound) => Fault::LoopbackOnly {
                port,
                proto,
                program,
                bound,
            },
            Acceptance::No(others) => Fault::NoListener {
                repair: self.listener_repair(traffic, &others, through),
                port,
                proto,
                others,
            },
        };
        Some(fault.at(Stage::Listener, &self.place))
    }

    /// A service can forward to another port. If only one other port is open, that one is proposed.
    fn listener_repair(
        &self,
        traffic: Traffic,
        others: &[u16],
        through: Option<(ServiceName, u16)>,
    ) -> String {
        let port = port_text(traffic).unwrap_or_default();
        match (others, through) {
            ([other], Some((service, service_port)))
                if self
                    .view
                    .service(service.as_str())
                    .is_some_and(|one| one.is_created()) =>
            {
                let udp = if port.ends_with("/udp") { "/udp" } else { "" };
                command!(
                    "weft service update {} --port {}:{}{}",
                    service,
                    service_port,
                    other,
                    udp
                )
                .to_string()
            }
            _ => format!(
                "start a program in {} that listens on port {port}",
                self.place
            ),
        }
    }

    fn dropped_inside(&self, proto: Proto, port: u16) -> Option<Fault> {
        let Namespace::Container { netns, enter, .. } = &self.namespace else {
            return None;
        };

        let closed = weft_kernel::blocked_ports_in(netns.as_fd(), &[(proto, port)].into()).ok()?;
        closed.into_iter().find_map(|warning| match warning {
            KernelWarning::PortDropped { advice, .. } => Some(Fault::ContainerFirewall {
                port,
                proto,
                repair: enter.clone().running(advice.allow).to_string(),
            }),
            _ => None,
        })
    }

    /// Checks weft's routes and rules on this host, and restores missing ones. `passes`: traffic
    /// between the cluster and other networks is concerned, so the host's firewall counts, too.
    async fn check_kernel(&self, passes: bool) -> Vec<Step> {
        let me = node_name(&self.view, &self.view.me);
        let applied = tokio::time::timeout(KERNEL_TIMEOUT, self.tracer.kernel.apply()).await;
        let status = self.tracer.kernel.status();

        let warnings = status.warnings.into_iter().chain(status.over_limit);
        let warnings = warnings.filter(|warning| match warning {
            KernelWarning::ForwardsDropped { .. }
            | KernelWarning::FirewalldActive
            | KernelWarning::LoopDropped { .. }
            | KernelWarning::FirewallUnsupported { .. }
            | KernelWarning::LegacyIptables { .. } => passes,
            KernelWarning::TooManyConnections { ip, .. } => *ip == self.endpoint.ip,
            _ => false,
        });
        let refused = status.refused.map(KernelWarning::KernelRefuses);
        let mut wrong: Vec<Step> = refused
            .into_iter()
            .chain(warnings)
            .map(|warning| Stage::Kernel.failed(me.as_str(), to_warning(&warning)))
            .collect();

        let full = self.blocking(|end| end.full_table()).await;
        wrong.extend(full.ok().flatten());
        if !wrong.is_empty() {
            return wrong;
        }

        let mut text = match applied {
            Ok(_) => "weft's links, routes and rules are complete".to_owned(),
            Err(_) => "weft's links, routes and rules were complete when last checked".to_owned(),
        };
        let now = Clock::wall().0 / 1_000_000;
        for (part, (_, last)) in status.restored {
            let ago = now.saturating_sub(last);
            if ago < RECENT.as_secs() {
                text +=
                    &format!("; {ago} s ago another program changed {part}, which weft restored");
            }
        }
        vec![Stage::Kernel.fine(me.as_str(), text)]
    }

    /// Lists published ports of this host that have reached their limit of clients. They are not
    /// faults yet, because only the caller knows which port was requested.
    fn full_ports(&self) -> Vec<Step> {
        let me = node_name(&self.view, &self.view.me);
        self.tracer
            .relays
            .warnings()
            .into_iter()
            .map(|cause| Step {
                ok: true,
                ..Stage::Kernel.failed(me.as_str(), to_warning(&cause))
            })
            .collect()
    }

    /// Checks whether connection tracking is full. Each namespace has its own count; the limit is
    /// shared.
    fn full_table(&self) -> Option<Step> {
        let of_weft = self.tracer.weft_netns.run(reached_conntrack_limit);
        let of_host = self.tracer.host.run(reached_conntrack_limit);
        let max = of_weft.ok().flatten().or(of_host.ok().flatten())?;

        let me = node_name(&self.view, &self.view.me);
        Some(Fault::ConnectionTableFull { max }.at(Stage::Kernel, me.as_str()))
    }

    fn probe_step(&self, to: IpAddr, traffic: Traffic, outcome: &Outcome) -> Step {
        let there = with_port(&to.to_string(), traffic);
        let fault = match outcome {
            Outcome::Answered(after) => {
                let text = format!("{there} answers after {}", millis(*after));
                return Stage::Probe.fine(&self.place, text);
            }
            Outcome::Taken => {
                let text = format!("{there} did not reject a UDP packet");
                return Stage::Probe.fine(&self.place, text);
            }
            Outcome::Refused => Fault::Refused { to: there },
            Outcome::Unreachable(why) => Fault::Unreachable {
                to: there,
                why: why.clone(),
            },
            Outcome::Silent => Fault::NoAnswer { to: there },
        };
        fault.at(Stage::Probe, &self.place)
    }
}

pub(super) fn millis(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1000.0)
}
