//! Builds the answer for `weft status`.

use weft_carrier::Dropped;
use weft_host::reconcile::thread::ReconcileStatus;
use weft_host::rows;
use weft_host::warning::{DaemonWarning, causes, drop_effects_of_removal, to_warning};
use weft_model::control::{DnsCounters, Starting, Status, Warning};
use weft_model::objects::Level;
use weft_model::view::{View, node_name};
use weft_model::warning::ClusterWarning;
use weft_model::{Label, NodeId, Now};

use crate::Setup;

/// State of the daemon's parts that is not in the view.
pub(super) struct PartStates {
    /// Time of the core's clock.
    pub(crate) now: Now,
    pub(super) kernel: ReconcileStatus,
    pub(super) warnings: Vec<ClusterWarning>,
    /// Warnings of attachments, disk and other parts.
    pub(super) others: Vec<DaemonWarning>,
    pub(crate) drops: Vec<(Dropped, u64)>,
    pub(super) questions: DnsCounters,
}

pub(super) fn status(view: &View, setup: &Setup, parts: PartStates) -> Status {
    let host_changes = parts.kernel.host_changes.clone();
    let mut causes = causes(
        view,
        &setup.warnings,
        parts.kernel.warnings(),
        parts.warnings,
    );
    causes.extend(parts.others);
    drop_effects_of_removal(&mut causes);
    let mut warning_details: Vec<Warning> = causes
        .iter()
        .map(|cause| with_own_names(view, to_warning(cause)))
        .collect();
    warning_details.sort_by_key(Warning::urgency);

    Status {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        node: view.me.short(),
        name: node_name(view, &view.me),
        cluster: view.cluster.to_string(),
        pid: std::process::id(),
        uptime_secs: setup.started.elapsed().as_secs(),
        port: setup.port,
        tcp_port: setup.tcp_port,
        range: view.plan.range,
        host_ip: view.own_endpoints().find(|e| e.is_host()).map(|e| e.ip),
        dns: view.plan.dns4(),
        netns: setup.netns.clone(),
        nodes_alive: view
            .members
            .iter()
            .filter(|m| m.liveness.is_known_alive())
            .count(),
        nodes: view.members.len(),
        endpoints_local: view.own_endpoints().filter(|e| e.is_workload()).count(),
        endpoints: view.endpoints.iter().filter(|e| e.is_workload()).count(),
        services: view.services.len(),
        cipher: setup.cipher.to_owned(),
        drops: rows::drops(&parts.drops),
        questions: parts.questions,
        held_back_by: names(view, |id| {
            view.level < Level::OURS && view.behind.contains_key(id)
        }),
        too_old: names(view, |id| view.is_too_old(id)),
        converted: view.level > Level::PREVIOUS,
        starting: starting(view, parts.now),
        host_changes,
        reserved_ports: view.reservations_of(view.me).cloned().collect(),
        warnings: warning_details.iter().map(|w| w.text.clone()).collect(),
        warning_details,
    }
}

/// Replaces the names that weft has generated for a Compose project. Commands need the cluster's
/// name of a network, and follow its first mention.
fn with_own_names(view: &View, mut warning: Warning) -> Warning {
    if let Some(service) = warning
        .fields
        .get("service")
        .and_then(|name| view.service(name))
    {
        let generated = service.spec.name.as_str();
        warning.text = warning.text.replace(generated, &service.spec.shown_name());
    }
    if let Some(network) = warning.fields.get("network")
        && let Some(shown) = view.compose_name_of(network)
    {
        warning.text = warning.text.replacen(network, &shown, 1);
    }
    warning
}

/// Returns what this node still waits for after its start.
pub(crate) fn starting(view: &View, now: Now) -> Option<Starting> {
    let left = view.starting?.since(now);
    let waits_for: Vec<Label> = view
        .members
        .iter()
        .filter(|member| member.id != view.me && !member.liveness.is_known_alive())
        .map(|member| member.name.clone())
        .collect();
    let at_most_secs = left.as_secs() + u64::from(left.subsec_nanos() > 0);

    let names: Vec<&str> = waits_for.iter().map(Label::as_str).collect();
    let text = if names.is_empty() {
        "existing containers work; new ones can start in a moment, once the other nodes have \
         confirmed this host's addresses"
            .to_owned()
    } else {
        format!(
            "existing containers work; new ones can start once {} answers, or in {at_most_secs} s",
            names.join(" or ")
        )
    };

    Some(Starting {
        waits_for,
        at_most_secs,
        text,
    })
}

fn names(view: &View, is_listed: impl Fn(&NodeId) -> bool) -> Vec<Label> {
    let listed = view.members.iter().filter(|member| is_listed(&member.id));
    listed.map(|member| member.name.clone()).collect()
}
