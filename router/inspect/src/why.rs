//! `weft why`: tests whether a sender reaches a receiver, and names the first fault on the path.
//!
//! ```text
//! question --parties--> sender, receiver --trace--> this node's view, and queries
//!     --check--> kernel, listeners, names, test packets --verdict--> one sentence
//! ```
//!
//! Each end of the path is checked by its own host, which is queried over the encrypted session.

mod addresses;
mod application;
mod causes;
mod check;
mod cluster_ip;
mod down;
mod external;
mod fault;
mod firewall;
mod group;
mod load_balancer;
mod names;
mod namespace;
mod network_policy;
mod node_port;
mod parties;
mod stage;
mod trace;
mod tunnel;
mod verdict;

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::task::JoinSet;
use weft_dns::zone::{Project, Reason};
use weft_host::containers::Containers;
use weft_host::containers::names_inside::NamesInside;
use weft_host::core_thread::Core;
use weft_host::error::ApiError;
use weft_host::external::Externals;
use weft_host::packets::Packets;
use weft_host::policy::commands::resolve;
use weft_host::policy::routes;
use weft_host::publish::Publisher;
use weft_host::publish::relays::Relays;
use weft_host::reconcile::thread::Kernel;
use weft_host::rows;
use weft_host::warning::to_warning;
use weft_kernel::{Host, WeftNetns};
use weft_kubernetes::Controller;
use weft_model::control::PeerRow;
use weft_model::diagnostics::{Observations, PathCheck, Question as Asked, Step, Why, WhyRequest};
use weft_model::explain::Facts;
use weft_model::objects::{Domain, Liveness};
use weft_model::reach::Traffic;
use weft_model::shell::is_harmless;
use weft_model::text::clean;
use weft_model::view::{View, node_name};
use weft_model::warning::ClusterWarning;
use weft_model::{ErrorKind, Proto};

use crate::events::EventLog;
use crate::own_names::with_own_names;
use addresses::PeerAddresses;
pub use causes::Causes;
pub use check::CheckError;
use check::Origin;
use fault::{Fault, is_port_full};
use names::SenderNames;
use parties::{Receiver, Sender};
use stage::Stage;
use trace::{CLUSTER, Query, Trace};
use verdict::Question;

/// Longer than any DNS name.
const MAX_NAME: usize = 300;

/// Handles that a trace uses, on the host where `weft why` runs and on others.
#[derive(Clone)]
pub struct Tracer {
    pub core: Core,
    pub kernel: Kernel,
    pub weft_netns: Arc<WeftNetns>,
    pub host: Arc<Host>,
    pub packets: Packets,
    pub containers: Arc<Containers>,
    pub names_inside: Arc<NamesInside>,
    pub event_log: Arc<EventLog>,
    pub publisher: Publisher,
    pub relays: Relays,
    pub externals: Arc<Externals>,
    pub kubernetes: Option<Arc<Controller>>,
}

impl Tracer {
    /// Answers `weft why`.
    pub async fn why(&self, request: WhyRequest) -> Result<Why, ApiError> {
        if request.from.len().max(request.to.len()) > MAX_NAME {
            let text = "this name is too long";
            return Err(ApiError::new(ErrorKind::Invalid, text));
        }

        let view = self.core.current_view()?;
        if let Some(why) = group::explain(&view, &request) {
            return Ok(why);
        }

        let proto = request.proto.unwrap_or(Proto::Tcp);
        let port = request.port.or_else(|| self.default_port(&view, &request));
        let traffic = port.map_or(Traffic::Echo, |port| Traffic::Port(proto, port));
        let question = Question {
            from: request.from.clone(),
            to: trace::with_port(&request.to, traffic),
        };

        let mut steps = self.cluster_steps(&view);
        let mut trace = match self.traced(&view, &request, traffic).await {
            Ok(trace) => trace,
            Err(unknown) => {
                let place = match &unknown {
                    Fault::HostDown { host, .. } | Fault::HostRemoved { host } => host,
                    _ => CLUSTER,
                };
                Trace::failed(unknown.at(Stage::Name, place))
            }
        };
        application::apply(&view, &request, &mut trace);
        network_policy::apply(self.kubernetes.as_deref(), &view, &mut trace).await;
        firewall::apply(&self.publisher, &view, &mut trace).await;
        steps.extend(trace.steps);

        let host_down = steps
            .iter()
            .position(|step| step.fault.as_deref() == Some("host-down"));
        if let Some(at) = host_down {
            let step = steps.remove(at);
            steps.push(down::explain(self, &view, step).await);
        }

        let others = trace.queries.iter().map(|query| query.node);
        let others = others.filter(|node| *node != view.me);
        let others: BTreeSet<String> = others
            .map(|node| node_name(&view, &node).to_string())
            .collect();
        let before = self.addresses(&view).await;

        let mut rtt = None;
        let mut queries: JoinSet<Observations> = trace
            .queries
            .into_iter()
            .map(|query| run(self.clone(), view.clone(), query))
            .collect();
        while let Some(seen) = queries.join_next().await {
            let seen = seen.unwrap_or_default();
            rtt = rtt.or(seen.rtt_micros);
            for step in seen.steps {
                // Both ends may be on one host.
                if !steps.contains(&step) {
                    steps.push(step);
                }
            }
        }

        // A full port matters only if it relays for this client, and is a fault in that case.
        steps.retain(|step| {
            !is_port_full(step) || (trace.is_relayed && concerns_port(step, traffic))
        });
        for step in &mut steps {
            if is_port_full(step) {
                step.ok = false;
            }
        }

        let now = self.addresses(&view).await;
        // A changed address explains packets that were lost during the test.
        steps.splice(0..0, before.changes(&now, &others));
        for step in steps
            .iter_mut()
            .filter(|step| Stage::of_step(&step.step) <= Stage::Reach)
        {
            step.text = with_own_names(&view, &step.text);
        }
        let limiting_host = trace.limiting_host.as_deref();
        let mut why = verdict::verdict(&question, steps, rtt, limiting_host);
        if let Ok(Sender::Outside(ip)) = parties::sender(&view, &request.from)
            && view.lan_at(ip).is_none()
            && limiting_host.is_none()
        {
            verdict::note_stand_in(&mut why, ip);
        }
        if let Some(shared) = parties::shared_sender(&view, &request.from) {
            why.text += &format!("; {}", shared.advice());
        }
        Ok(why)
    }

    /// Returns the port of the receiver's service, unless the name means something else to the sender.
    fn default_port(&self, view: &View, request: &WhyRequest) -> Option<u16> {
        let port = first_port(view, &request.to)?;
        let is_hidden = parties::sender(view, &request.from).is_ok_and(|sender| {
            let names =
                SenderNames::new(view, &Facts::default(), &sender, self.project_of(&sender));
            names
                .resolve(&request.to)
                .is_some_and(|found| found.reason == Reason::Project)
        });
        (!is_hidden).then_some(port)
    }

    /// Returns the Compose project of a sender on this host, as its name server knows it.
    fn project_of(&self, sender: &Sender<'_>) -> Option<Arc<Project>> {
        let Sender::Endpoint(from) = sender else {
            return None;
        };
        let netns = self
            .containers
            .attachments()
            .get(&from.id)?
            .namespace()?
            .number();
        self.names_inside.private.project_of(netns)
    }

    async fn addresses(&self, view: &View) -> PeerAddresses {
        PeerAddresses::of(&self.peers(view).await)
    }

    async fn peers(&self, view: &View) -> Vec<PeerRow> {
        let known = self.core.peers().await;
        rows::peers(view, &known, &self.packets.counters())
    }

    /// Warnings because of which this node's view of the cluster may be wrong.
    fn cluster_steps(&self, view: &View) -> Vec<Step> {
        let warnings = self.core.warnings();
        let warnings = warnings
            .iter()
            .filter(|warning| warning.excludes_this_node());
        warnings
            .chain(&view.clocks)
            .chain(&view.strains)
            // It concerns only the paths through that tunnel, which report it themselves.
            .filter(|warning| !matches!(warning, ClusterWarning::PacketLoss { .. }))
            .map(|warning| warning_step(view, warning))
            .collect()
    }

    async fn traced(
        &self,
        view: &Arc<View>,
        request: &WhyRequest,
        traffic: Traffic,
    ) -> Result<Trace, Fault> {
        let sender = parties::sender(view, &request.from)?;
        let mut facts = Facts::default();
        if let Sender::Endpoint(from) = sender
            && from.is_workload()
        {
            let hosts = view
                .member(&from.node)
                .filter(|host| host.liveness == Liveness::Alive);
            let hosts = hosts.map(|host| host.id).into_iter().collect();
            (facts.routing, _) = routes::of_hosts(&self.core, &self.containers, view, hosts).await;
            facts.local = self.kernel.outside(view);
        }

        let mut to = request.to.clone();
        let kubernetes = self.kubernetes.as_deref();
        if let Sender::Endpoint(from) = sender
            && let Some(route) = cluster_ip::find(kubernetes, view, from, &to, traffic).await?
        {
            match route.external_name {
                Some(name) => to = name,
                None => return Ok(cluster_ip::trace(view, &facts, from, &route)),
            }
        }

        let project = self.project_of(&sender);
        let receiver = match parties::receiver(view, &facts, &sender, project, &to, Some(traffic)) {
            Ok(receiver) => receiver,
            Err(known @ (Fault::HostDown { .. } | Fault::ProjectNameAbsent { .. })) => {
                return Err(known);
            }
            Err(unknown) => outside(view, &to).await.ok_or(unknown)?,
        };

        if let Some(port) =
            node_port::find(kubernetes, view, &sender, receiver.address, traffic).await
        {
            return Ok(port.trace(view, &facts, &sender, &receiver, traffic));
        }

        if let Sender::Outside(client) = sender
            && let Some(trace) =
                load_balancer::trace(kubernetes, view, client, receiver.address, traffic).await
        {
            return Ok(trace);
        }

        let lan = match sender {
            Sender::Outside(ip) => view.overlay_ip(receiver.address).and(view.lan_at(ip)),
            Sender::Endpoint(_) => None,
        };
        let sender = lan.map_or(sender, Sender::Endpoint);
        Ok(trace::trace(view, &facts, &sender, &receiver, traffic))
    }

    /// Examines one end of a path for another member.
    pub async fn check_for_member(&self, check: PathCheck) -> Result<Observations, CheckError> {
        check::run(self, check, Origin::Member).await
    }
}

fn warning_step(view: &View, warning: &ClusterWarning) -> Step {
    match warning {
        ClusterWarning::ClockWrong { node, .. } | ClusterWarning::ClocksDiffer { node, .. } => {
            Stage::Clock.failed(node.to_string(), to_warning(warning))
        }
        ClusterWarning::Overloaded | ClusterWarning::PeerDeaf { .. } => {
            Stage::Quality.failed(node_name(view, &view.me).as_str(), to_warning(warning))
        }
        _ => Stage::Cluster.failed(node_name(view, &view.me).as_str(), to_warning(warning)),
    }
}

fn concerns_port(step: &Step, traffic: Traffic) -> bool {
    let Traffic::Port(proto, port) = traffic else {
        return false;
    };

    let code = match proto {
        Proto::Tcp => "relays-full",
        Proto::Udp => "udp-clients-full",
    };
    let subject = step.subject.as_ref();
    step.fault.as_deref() == Some(code) && subject.is_some_and(|it| it.name.parse() == Ok(port))
}

/// Has a host examine its end of the path. A host that can't is reported as a step.
async fn run(tracer: Tracer, view: Arc<View>, query: Query) -> Observations {
    let Query { node, check } = query;
    let host = node_name(&view, &node).to_string();

    let seen = if node == view.me {
        let seen = check::run(&tracer, check, Origin::Own).await;
        seen.map_err(|error| error.to_string())
    } else {
        let question = Asked::CheckPath(check);
        let answer = tracer.core.ask_with_retry(node, &question).await;
        answer
            .map(|seen| checked(seen, &host))
            .map_err(|error| error.to_string())
    };

    seen.unwrap_or_else(|why| Observations {
        steps: vec![silent(host, why)],
        rtt_micros: None,
    })
}

fn silent(host: String, why: String) -> Step {
    let place = host.clone();
    Fault::HostSilent { host, why }.at(Stage::Path, place)
}

/// Removes control characters from another host's text, which could manipulate a terminal.
/// Notes the author of its advice.
fn checked(mut seen: Observations, host: &str) -> Observations {
    for step in &mut seen.steps {
        clean(&mut step.step);
        clean(&mut step.place);
        clean(&mut step.text);
        step.fault.iter_mut().for_each(clean);
        step.repair.iter_mut().for_each(clean);
        let unchecked = step.repair.as_deref().filter(|text| !is_harmless(text));
        step.repair_by = unchecked.map(|_| host.to_owned());
    }
    seen
}

/// A service has no echo replies, so its first port is tested.
fn first_port(view: &View, name: &str) -> Option<u16> {
    let name = name.trim_end_matches(".weft.internal");
    let mut ports = view.service(name)?.spec.ports.iter();
    ports.find(|port| port.proto == Proto::Tcp).map(|p| p.port)
}

/// Resolves a name outside the cluster, such as `debian.org`.
async fn outside(view: &View, name: &str) -> Option<Receiver> {
    if parties::is_qualified(name) {
        return None;
    }

    let domain = Domain::of_query(name)?;
    let address = *resolve(view, &domain).await.first()?;
    Some(Receiver {
        outside_name: Some(domain),
        ..Receiver::at(address, format!("{name} at {address}"))
    })
}
