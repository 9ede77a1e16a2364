//! Writes the file of `weft export`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use weft_host::config::document;
use weft_host::services::objects::{NetworkUse, Objects};
use weft_model::Proto;
use weft_model::objects::{
    BoundName, PolicyMode, Prefer, Scheduling, ServicePort, ServiceSpec, Span, WhenUnready,
    default_network,
};

use crate::cli::policy::file::PolicyFile;
use crate::cli::service::publications;

/// Keys with their values in TOML.
pub(super) type Fields = Vec<(&'static str, String)>;

/// All sections are present, so that `--prune` covers them.
pub(super) fn text(objects: &Objects, policy: &PolicyFile) -> String {
    let mut text = "# To apply this file: weft apply FILE\n".to_owned();
    text.extend(omissions(objects).map(|note| format!("# Note: {note}\n")));

    text += "\n[networks]\n";
    text.extend(objects.networks.iter().map(network));

    text += "\n[services]\n";
    for service in &objects.services {
        text += &table(
            &format!("services.{}", service.name),
            &service_fields(service),
        );
    }

    text += "\n[names]\n";
    for (name, ips) in addresses_by_name(objects) {
        text += &format!("{} = {}\n", string(name), list(ips));
    }

    // With a line for each rule, a diff shows the rules that have changed.
    text += "\n[policy]\nallow = [\n";
    text.extend(
        policy
            .rules
            .iter()
            .map(|rule| format!("    {},\n", string(rule))),
    );
    text += "]\n";
    for mode in [PolicyMode::Enforce, PolicyMode::Watch] {
        let networks = policy.modes.iter().filter(|set| set.mode == mode);
        text += &format!("{mode} = {}\n", list(networks.map(|set| &set.network)));
    }
    text
}

/// Names what another cluster would lack after it has applied the file.
pub(super) fn omissions(objects: &Objects) -> Option<String> {
    let names: Vec<&str> = objects.externals.iter().map(String::as_str).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the file lacks these outside targets, LANs and devices, which are added on their \
             gateways: {}",
            names.join(", ")
        )
    })
}

pub(super) fn addresses_by_name(objects: &Objects) -> BTreeMap<&BoundName, BTreeSet<IpAddr>> {
    let mut all = BTreeMap::<_, BTreeSet<_>>::new();
    for row in &objects.names {
        all.entry(&row.name).or_default().insert(row.ip);
    }
    all
}

fn network(used: &NetworkUse) -> String {
    let network = &used.network;
    // In another cluster, a restriction must be in force before the project starts.
    let is_restricted = network.internal || !network.multicast || network.policy != PolicyMode::Off;
    if used.is_of_project && !is_restricted {
        return format!("\n# {} belongs to a Compose project\n", network.name);
    }

    let mut fields = Fields::new();
    if network.name != default_network() {
        fields.push(("subnet", string(network.net)));
    }
    if network.internal {
        fields.push(("internal", true.to_string()));
    }
    if !network.multicast {
        fields.push(("multicast", false.to_string()));
    }
    let name = network
        .docker_name
        .as_deref()
        .unwrap_or(network.name.as_str());
    table(&format!("networks.{name}"), &fields)
}

/// Returns the settings that have an effect, by the flags of `weft service create`.
pub(super) fn service_fields(spec: &ServiceSpec) -> Fields {
    // Without `..`, so that a new setting can't be forgotten here.
    let ServiceSpec {
        name: _,
        method: _,
        ports,
        selector: _,
        binding: _,
        description,
        health,
        choice,
        proxy_protocol,
        when_unready,
        publish_from,
        scheduling,
    } = spec;
    let time = |millis| string(humantime::format_duration(Duration::from_millis(millis)));

    let mut fields = vec![("port", list(ports.iter().map(port_text)))];
    if spec.published().next().is_some() {
        fields.push(("publish", list(publications(ports))));
        fields.push(("publish-from", list(publish_from.iter().flatten())));
    }
    fields.push(("select", list(spec.selector_words())));

    if let Some(health) = health {
        fields.push(("health", string(&health.check)));
        fields.extend(health.port.map(|port| ("health-port", port.to_string())));
        fields.push(("health-interval", time(health.interval_ms.into())));
        fields.push(("health-timeout", time(health.timeout_ms.into())));
        let rule = when_unready.unwrap_or_default();
        if rule == WhenUnready::Refuse || spec.has_answered_check() {
            fields.push(("when-unready", string(rule.word())));
        }
    }

    if let Some(Scheduling {
        scheduler,
        slow_start_secs,
    }) = scheduling
    {
        fields.extend(scheduler.map(|one| ("scheduler", string(one))));
        fields.extend(slow_start_secs.map(|secs| ("slow-start", time(u64::from(secs) * 1000))));
    }
    if let Some(choice) = choice {
        if choice.affinity_secs > 0 {
            fields.push(("affinity", time(u64::from(choice.affinity_secs) * 1000)));
        }
        match choice.prefer {
            Prefer::Any => {}
            Prefer::Local => fields.push(("prefer", string("local"))),
            Prefer::Near => fields.push(("prefer", string("near"))),
        }
        let weights = choice
            .weights
            .iter()
            .map(|(name, weight)| format!("{name}={weight}"));
        fields.push(("weight", list(weights)));
    }

    fields.extend(proxy_protocol.map(|is_on| ("proxy-protocol", is_on.to_string())));
    fields.extend(description.iter().map(|text| ("description", string(text))));
    fields.retain(|(_, value)| value != "[]");
    fields
}

fn port_text(port: &ServicePort) -> String {
    let mut text = port.span().numbers();
    if port.target != port.port {
        text += &format!(
            ":{}",
            Span::new(port.proto, port.target, port.count).numbers()
        );
    }
    text + if port.proto == Proto::Udp { "/udp" } else { "" }
}

fn table(name: &str, fields: &Fields) -> String {
    let lines = fields
        .iter()
        .map(|(key, value)| format!("{key} = {value}\n"));
    format!("\n[{name}]\n{}", lines.collect::<String>())
}

fn string(value: impl ToString) -> String {
    document::string(&value.to_string())
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(string).collect();
    format!("[{}]", items.join(", "))
}
