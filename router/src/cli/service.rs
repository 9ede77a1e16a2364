//! Builds services from the flags of `weft service create` and `weft service update`.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use weft_client::{Client, routes};
use weft_host::external::missing_version;
use weft_model::control::Warning;
use weft_model::objects::{
    ALLOW_FROM_LABEL, Binding, Check, Choice, ConnectionReport, ContainerPorts, Endpoint,
    EndpointRow, HealthCheck, LIMIT_MULTICAST_LABEL, Labels, Limits, NodeRow, PUBLISH_LABEL,
    Published, QualifiedName, Scheduling, ServicePort, ServiceRow, ServiceSpec, Span, WhenUnready,
    publish_at, write_container_ports,
};
use weft_model::{NodeId, ServiceName, command};

use super::service_args::Select;
use super::{ChoiceArgs, EndpointArgs, HealthArgs, ServiceArgs, ServiceUpdateArgs, label_file};

impl HealthArgs {
    fn is_given(&self) -> bool {
        let Self {
            health,
            health_port,
            health_interval,
            health_timeout,
            when_unready: _,
        } = self;
        let times = health_interval.or(*health_timeout);
        health.is_some() || health_port.is_some() || times.is_some()
    }
}

/// Checks `--when-unready`. Without a health check, backends are always ready, so only `use`
/// would ever apply.
fn when_unready(args: &HealthArgs, check: bool) -> anyhow::Result<Option<WhenUnready>> {
    if let Some(rule) = args.when_unready
        && rule != WhenUnready::Use
        && !check
    {
        bail!(
            "--when-unready {} needs a health check: add --health",
            rule.word()
        );
    }
    Ok(args.when_unready)
}

/// Applies the flags to the present health check.
fn health(present: Option<HealthCheck>, args: &HealthArgs) -> anyhow::Result<Option<HealthCheck>> {
    if !args.is_given() {
        return Ok(present);
    }

    let given = args.health.clone().map(HealthCheck::new);
    let mut next = match (present, given) {
        (Some(present), Some(given)) => HealthCheck {
            check: given.check,
            ..present
        },
        (present, given) => present
            .or(given)
            .context("there is no health check to change: add --health")?,
    };

    next.port = args.health_port.or(next.port);
    next.interval_ms = args.health_interval.unwrap_or(next.interval_ms);
    let usual = next.timeout_ms.min(next.interval_ms);
    next.timeout_ms = args.health_timeout.unwrap_or(usual);
    Ok(Some(next))
}

impl ChoiceArgs {
    fn is_given(&self) -> bool {
        self.affinity.is_some() || self.prefer.is_some() || !self.weights.is_empty()
    }

    fn scheduling(&self) -> Scheduling {
        Scheduling {
            scheduler: self.scheduler,
            slow_start_secs: self.slow_start,
        }
    }

    /// Applies the flags to the present choice of backends.
    fn over(&self, present: Option<Choice>) -> Choice {
        let present = present.unwrap_or_default();
        Choice {
            affinity_secs: self.affinity.unwrap_or(present.affinity_secs),
            prefer: self.prefer.unwrap_or(present.prefer),
            weights: if self.weights.is_empty() {
                present.weights
            } else {
                self.weights.iter().cloned().collect()
            },
        }
    }
}

/// Returns the service for `weft service create`.
pub(crate) fn created(args: &ServiceArgs) -> anyhow::Result<ServiceSpec> {
    let mut ports = service_ports(&args.ports)?;
    if ports.is_empty() {
        for published in &args.publish {
            let port = ServicePort::new(published.proto, published.target).times(published.count);
            if !ports.contains(&port) {
                ports.push(port);
            }
        }
    }
    publish(&mut ports, &args.publish)?;
    let health = health(None, &args.health)?;
    let (selector, binding) = backend_selector(&args.name, &args.select)?;

    Ok(ServiceSpec {
        selector,
        binding,
        description: args.description.clone(),
        when_unready: when_unready(&args.health, health.is_some())?,
        health,
        choice: args.choice.is_given().then(|| args.choice.over(None)),
        scheduling: Some(args.choice.scheduling()).filter(|given| !given.is_empty()),
        proxy_protocol: args.proxy_protocol.then_some(true),
        publish_from: Some(args.publish_from.clone()).filter(|sources| !sources.is_empty()),
        ..ServiceSpec::new(args.name.clone(), ports)
    })
}

/// Applies the flags of `weft service update` to the present service.
pub(crate) fn updated(
    present: ServiceSpec,
    args: &ServiceUpdateArgs,
) -> anyhow::Result<ServiceSpec> {
    let untouched = args.ports.is_empty()
        && args.publish.is_empty()
        && args.publish_add.is_empty()
        && args.publish_rm.is_empty()
        && args.select.is_empty()
        && args.description.is_none()
        && !args.health.is_given()
        && !args.no_health
        && args.health.when_unready.is_none()
        && !args.choice.is_given()
        && args.choice.scheduling().is_empty()
        && !args.no_scheduler
        && !args.no_slow_start
        && !args.no_affinity
        && !args.no_weight
        && !args.proxy_protocol
        && !args.no_proxy_protocol
        && !args.no_publish
        && args.publish_from.is_empty()
        && !args.no_publish_from
        && !args.no_select;
    if untouched {
        bail!(
            "nothing to change: give --port, --publish, --publish-add, --publish-rm, \
             --no-publish, --publish-from, --no-publish-from, --select, --no-select, --health, \
             --no-health, --when-unready, --affinity, --no-affinity, --prefer, --weight, \
             --no-weight, --scheduler, --no-scheduler, --slow-start, --no-slow-start, \
             --proxy-protocol, --no-proxy-protocol or --description"
        );
    }

    let mut next = present;
    next.ports = updated_ports(&next.ports, args)?;
    if args.no_publish_from || !args.publish_from.is_empty() {
        if !args.no_publish_from && next.published().next().is_none() {
            bail!(
                "--publish-from restricts published ports, and service {} has none: add --publish",
                next.name
            );
        }
        next.publish_from = Some(args.publish_from.clone());
    }

    if args.no_select || !args.select.is_empty() {
        (next.selector, next.binding) = backend_selector(&next.name, &args.select)?;
    }

    next.health = if args.no_health {
        Some(HealthCheck::new(Check::None))
    } else {
        health(next.health, &args.health)?
    };
    let has_check = next
        .health
        .as_ref()
        .is_some_and(|health| health.check != Check::None);
    next.when_unready = when_unready(&args.health, has_check)?.or(next.when_unready);

    let mut choice = args.choice.over(next.choice);
    if args.no_affinity {
        choice.affinity_secs = 0;
    }
    if args.no_weight {
        choice.weights.clear();
    }
    next.choice = Some(choice);
    next.scheduling = Some(updated_scheduling(next.scheduling, args));

    if args.proxy_protocol || args.no_proxy_protocol {
        next.proxy_protocol = Some(args.proxy_protocol);
    }
    if args.description.is_some() {
        next.description.clone_from(&args.description);
    }
    Ok(next)
}

fn updated_scheduling(present: Option<Scheduling>, args: &ServiceUpdateArgs) -> Scheduling {
    let mut next = args.choice.scheduling().or(present.unwrap_or_default());
    next.scheduler.take_if(|_| args.no_scheduler);
    next.slow_start_secs.take_if(|_| args.no_slow_start);
    next
}

/// Applies the flags for ports and published ports.
fn updated_ports(
    present: &[ServicePort],
    args: &ServiceUpdateArgs,
) -> anyhow::Result<Vec<ServicePort>> {
    let wanted = if args.no_publish || !args.publish.is_empty() {
        args.publish.clone()
    } else if !args.publish_add.is_empty() || !args.publish_rm.is_empty() {
        let mut kept = without(publications(present), &args.publish_rm)?;
        kept.extend(&args.publish_add);
        kept
    } else if args.ports.is_empty() {
        return Ok(present.to_vec());
    } else {
        return with_publications(present, service_ports(&args.ports)?);
    };

    let mut ports = service_ports(&args.ports)?;
    if ports.is_empty() {
        ports = present.to_vec();
        for port in &mut ports {
            port.publish.clear();
        }
        // --port can't add a single port, because it replaces all.
        for added in &args.publish_add {
            let port = ServicePort::new(added.proto, added.target).times(added.count);
            if ports.iter().all(|p| p.span().meets(&port.span()).is_none()) {
                ports.push(port);
            }
        }
    }
    publish(&mut ports, &wanted)?;
    Ok(ports)
}

/// Returns the published ports in the form of `--publish`.
pub(super) fn publications(ports: &[ServicePort]) -> Vec<ContainerPorts> {
    let all = ports.iter().flat_map(|port| {
        port.publish.iter().map(|at| ContainerPorts {
            proto: port.proto,
            addr: at.addr,
            port: at.port,
            target: port.port,
            count: port.count,
        })
    });
    all.collect()
}

fn on_hosts(publication: &ContainerPorts) -> Span {
    Span::new(publication.proto, publication.port, publication.count)
}

/// Applies `--publish-rm`. A port without an address is removed at all addresses.
fn without(
    mut all: Vec<ContainerPorts>,
    removed: &[Published],
) -> anyhow::Result<Vec<ContainerPorts>> {
    for place in removed {
        let span = place.span();
        let (found, kept): (Vec<_>, Vec<_>) = all.into_iter().partition(|one| {
            on_hosts(one).meets(&span).is_some() && (place.addr.is_none() || place.addr == one.addr)
        });
        if found.is_empty() {
            bail!("--publish-rm {place}: the service is not published there; see: weft service ls");
        }
        let mut spans = found.iter().map(on_hosts);
        if let Some(range) = spans.find(|one| one.first < span.first || one.last > span.last) {
            bail!(
                "--publish-rm {place}: it is a part of the range {range}; remove the whole range, \
                 and give the rest to --publish-add"
            );
        }
        all = kept;
    }
    Ok(all)
}

/// Names the ports that `--publish` has closed, because users may expect it to add one.
pub(crate) fn note_closed_ports(before: &ServiceSpec, args: &ServiceUpdateArgs) {
    // With --port, the user has stated all ports.
    if args.publish.is_empty() || !args.ports.is_empty() {
        return;
    }

    let mut closed = publications(&before.ports);
    closed.retain(|old| !args.publish.iter().any(|new| collision(old, new).is_some()));
    if closed.is_empty() {
        return;
    }
    let flags = closed
        .iter()
        .flat_map(|old| ["--publish-add".to_owned(), old.to_string()]);
    eprintln!(
        "weft: note: --publish replaces all published ports; to publish the earlier ones too: {}",
        command!("weft service update {}", before.name).args(flags)
    );
}

/// Returns the first port of the hosts that both need.
fn collision(one: &ContainerPorts, other: &ContainerPorts) -> Option<u16> {
    let shares_address = one.addr.is_none() || other.addr.is_none() || one.addr == other.addr;
    on_hosts(one)
        .meets(&on_hosts(other))
        .filter(|_| shares_address)
}

/// Moves published ports to the new list of ports. A published port that no longer has a target is
/// an error, because it would silently stop answering.
fn with_publications(
    old: &[ServicePort],
    mut new: Vec<ServicePort>,
) -> anyhow::Result<Vec<ServicePort>> {
    for stored in publications(old) {
        if !publish_at(&mut new, stored) {
            bail!(
                "port {} is published: add --publish or --no-publish to say whether it stays so",
                Span::new(stored.proto, stored.target, stored.count)
            );
        }
    }
    Ok(new)
}

fn service_ports(ports: &[ServicePort]) -> anyhow::Result<Vec<ServicePort>> {
    for (nth, port) in ports.iter().enumerate() {
        let before = ports[..nth].iter().map(ServicePort::span);
        if let Some(twice) = before.filter_map(|span| span.meets(&port.span())).next() {
            bail!("--port {twice}/{} is given twice", port.proto);
        }
    }
    Ok(ports.to_vec())
}

fn publish(ports: &mut Vec<ServicePort>, publications: &[ContainerPorts]) -> anyhow::Result<()> {
    for (nth, publication) in publications.iter().enumerate() {
        // Container engines publish once for each IP version.
        if publications[..nth].contains(publication) {
            continue;
        }

        let ContainerPorts { proto, count, .. } = *publication;
        let mut before = publications[..nth].iter();
        if let Some(port) = before.find_map(|other| collision(other, publication)) {
            bail!("the service would publish port {port}/{proto} twice");
        }

        if !publish_at(ports, *publication) {
            let inside = Span::new(proto, publication.target, count);
            bail!("--publish {publication}: the service has no such port; add --port {inside}");
        }
    }
    Ok(())
}

/// Labels of an endpoint, including the one that holds its published ports.
pub(crate) fn labels(endpoint: &EndpointArgs) -> anyhow::Result<BTreeMap<String, String>> {
    let mut labels = BTreeMap::new();
    for path in &endpoint.label_files {
        labels.extend(label_file::read(path)?);
    }
    labels.extend(selector(&endpoint.labels)?);
    if !endpoint.allow_from.is_empty() {
        labels.insert(ALLOW_FROM_LABEL.to_owned(), endpoint.allow_from.join(","));
    }

    let limits = Limits {
        egress: endpoint.limit_egress,
        ingress: endpoint.limit_ingress,
    };
    labels.extend(limits.labels());
    if let Some(limit) = endpoint.limit_multicast {
        labels.insert(LIMIT_MULTICAST_LABEL.to_owned(), limit.to_string());
    }
    if !endpoint.publish.is_empty() {
        let ports = write_container_ports(&endpoint.publish);
        labels.insert(PUBLISH_LABEL.to_owned(), ports);
    }
    Ok(labels)
}

/// Returns the selector and the binding for the values of `--select`.
fn backend_selector(
    service: &ServiceName,
    values: &[Select],
) -> anyhow::Result<(Labels, Option<Binding>)> {
    let mut labels = Vec::new();
    for value in values {
        match value {
            Select::Labels(given) => labels.push(given.clone()),
            Select::Name(name, binding) if name == service && values.len() == 1 => {
                return Ok((Labels::new(), Some(binding.clone())));
            }
            Select::Name(name, binding) => bail!(
                "--select {} works only for a service called {name}, and without another \
                 --select; use a label instead",
                binding.word(name).unwrap_or_default()
            ),
        }
    }
    Ok((
        label_selector(&labels)?,
        values.is_empty().then_some(Binding::Unbound),
    ))
}

fn label_selector(values: &[Labels]) -> anyhow::Result<Labels> {
    let mut names = values.iter().filter_map(QualifiedName::in_labels);
    if let Some(first) = names.next()
        && let Some(other) = names.find(|other| *other != first)
    {
        bail!("backends must match each --select; for {first} and {other}, use a common label");
    }
    selector(&values.iter().flat_map(Clone::clone).collect::<Vec<_>>())
}

/// Collects `K=V` pairs. The same key with two values is an error.
pub(crate) fn selector(pairs: &[(String, String)]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        if let Some(other) = map.insert(key.clone(), value.clone())
            && other != *value
        {
            bail!("{key} has two values, {other} and {value}");
        }
    }
    Ok(map)
}

/// Points out the selected services that cover several Compose projects by their name.
pub(super) fn note_shared_names(client: &Client, is_selected: impl Fn(&str) -> bool) {
    // The change is made already.
    let notes: Vec<Warning> = client.get(&routes::SHARED_NAMES).unwrap_or_default();
    for note in notes {
        if note
            .fields
            .get("service")
            .is_some_and(|name| is_selected(name))
        {
            eprintln!("weft: note: {}", note.text);
        }
    }
}

pub(super) fn note_project_scheduling(spec: &ServiceSpec) {
    if spec.project_vip().is_some() && spec.scheduling.is_some() {
        eprintln!(
            "weft: note: this affects only the virtual IP, and ends with the project; for its \
             published ports too, use the labels weft.scheduler and weft.slow-start"
        );
    }
}

/// Adds the numbers of all hosts to the backends.
pub(super) fn add_connections(row: &mut ServiceRow, client: &Client) {
    let report: ConnectionReport = match client.get(&routes::backends_of(&row.spec.name)) {
        Ok(report) => report,
        Err(error) => return eprintln!("weft: warning: can't count the connections: {error}"),
    };

    for state in &mut row.states {
        let counted = report
            .backends
            .iter()
            .find(|backend| backend.id == state.id);
        state.connections = counted.map(|backend| backend.connections);
    }
    row.uncounted_hosts = report.silent;
}

/// Warns of backends that lack an IP version in which the service is published.
pub(crate) fn warn_of_missing_versions(service: &ServiceRow, client: &Client) {
    let published: Vec<_> = service.spec.published().map(|(at, _)| at.addr).collect();
    if published.is_empty() {
        return;
    }

    // The service exists already, so a failure here is not the command's.
    let rows: Vec<EndpointRow> = client.get(&routes::ENDPOINTS).unwrap_or_default();
    let nodes: Vec<NodeRow> = client.get(&routes::NODES).unwrap_or_default();
    let host_addrs: Vec<_> = nodes.into_iter().flat_map(|n| n.host_addrs).collect();
    for row in rows {
        if !service.states.iter().any(|backend| backend.id == row.id) {
            continue;
        }
        let backend = Endpoint {
            names: row.names,
            labels: row.labels.into(),
            ..Endpoint::new(row.id, NodeId([0; 32]), row.ip)
        };
        if let Some(warning) = missing_version(&backend, &published, &host_addrs) {
            eprintln!("weft: warning: {warning}");
        }
    }
}
