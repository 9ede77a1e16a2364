//! Decodes weft's own labels into typed fields, and encodes changed fields.
//!
//! An endpoint's record can't get new fields, but every version keeps its labels. So everything
//! that was added after the first release is a label. Values that users also type, such as ports
//! and rates, have their text form beside their type.
//!
//! Invariants:
//! * Decoding never fails, and never changes the text. A record is written again as it was read,
//!   with the labels and values that this version does not understand.
//! * Setting a field replaces only the labels of that field.
//! * The key of a label decides about the role, even if its value is unreadable.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::IpNet;

use super::{
    Endpoint, FULL_NAMES_LABEL, HostSettings, OutsideServer, POD_LABEL, POD_NAMESPACE_LABEL,
    POD_UID_LABEL, PROJECT_LABEL,
};
use crate::objects::groups::must_be_joined;
use crate::objects::health::short_reason;
use crate::objects::{
    ALLOW_FROM_LABEL, ALLOW_LABEL, CHECK_LABEL, Check, CheckResult, Condition, ContainerPorts,
    DETAILS_LABEL, ENGINE_HEALTH_LABEL, EPHEMERAL_LABEL, External, GROUPS_LABEL, Groups,
    HEALTH_LABEL, Health, HealthState, LIMIT_MULTICAST_LABEL, LOCAL_PORTS_LABEL, Labels,
    LimitError, Limits, Listeners, OutsideTarget, PORTS_LABEL, PUBLISH_LABEL, PortError, Probe,
    PublicKey, REPLICATED_LABEL, Rate, SCHEDULER_LABEL, SERVICE_LABEL, SLOW_START_LABEL,
    Scheduling, Selector, ServicePort, Span, TargetState, WEIGHT_LABEL, parse_host_port,
    parse_slow_start, published_ports_text, read_allow_from, read_container_ports,
    read_declared_ports, write_container_ports, write_host_ports,
};
use crate::underlay::{HostName, NAMES_LABEL};
use crate::{EndpointId, Label, NetworkName, PodId};

const DOCKER_API_LABEL: &str = "weft.docker-api";
const NETWORK_POLICY_LABEL: &str = "weft.network-policy";
/// `ID@ADDRESS` of the endpoint that has the names of the same container.
const SECOND_OF_LABEL: &str = "weft.second-of";
const DATA_LABEL: &str = "weft.data";
/// See [`Details::networks`](crate::objects::Details::networks).
const JOINED_LABEL: &str = "weft.joined";
/// See [`Details::is_incomplete`](crate::objects::Details::is_incomplete).
const INCOMPLETE_LABEL: &str = "weft.incomplete";
const OUTSIDE_LABEL: &str = "weft.outside";
const LAN_LABEL: &str = "weft.lan";
/// Subnets of a LAN inside the cluster's range. Version 0.4.0 must not read them: it would give
/// their machines the address and the rights of the gateway.
const INNER_LAN_LABEL: &str = "weft.lan.inner";
const WIREGUARD_LABEL: &str = "weft.wireguard";
const ADDRESSES_LABEL: &str = "weft.outside.addresses";
const PROBE_LABEL: &str = "weft.outside.probe";
const FAILURE_LABEL: &str = "weft.outside.failure";
const FLAGS_LABEL: &str = "weft.outside.flags";
/// Labels that only `weft attach` and the gateway may set.
pub const EXTERNAL_LABELS: [&str; 8] = [
    OUTSIDE_LABEL,
    LAN_LABEL,
    INNER_LAN_LABEL,
    WIREGUARD_LABEL,
    ADDRESSES_LABEL,
    PROBE_LABEL,
    FAILURE_LABEL,
    FLAGS_LABEL,
];
/// Labels in which a host reports about its endpoints. Users can't set them.
pub(in crate::objects) const REPORT_LABELS: [&str; 2] = [HEALTH_LABEL, GROUPS_LABEL];

/// Stands for all services in the health label, and for all groups in the label of groups.
const WILDCARD: &str = "*";
/// Entry in the health label of a container whose servers listen on IPv4 only.
const IPV4_ONLY: &str = "ipv4-only";
const IPV6_ONLY: &str = "ipv6-only";
/// Entry of the health label after the result of a check that the backend has answered with no.
const DECLINED: &str = "no";
/// Entries in the health label for [`Listeners`].
const NOT_LISTENING_YET: &str = "starting";
const CLOSED_PORTS: &str = "closed=";
const STALLED_PORTS: &str = "stalled=";
/// Reason of a drain that stands for [`Health::stopping`]. Versions before 0.7.0 see only the drain.
const STOPPING: &str = "stopping";
/// Flags of an outside target.
const CUT_OFF: &str = "cut";
const LATER: &str = "later";
/// Bytes that remain for a failure. Records of 0.4.0 have no additional room for flags.
const MAX_FAILURE_BESIDE_FLAGS: usize = 50;

/// The meaning of an endpoint's labels. The methods of [`Endpoint`] describe each field.
pub(super) struct Fields {
    pub(super) external: Option<ExternalRole>,
    pub(super) host: HostSettings,
    pub(super) is_ephemeral: bool,
    pub(super) is_pod: bool,
    pub(super) pod_id: Option<PodId>,
    pub(super) project: Option<String>,
    pub(super) has_data: bool,
    pub(super) joined: Vec<NetworkName>,
    pub(super) is_incomplete: bool,
    pub(super) is_replicated: bool,
    pub(super) full_names: Vec<String>,
    pub(super) details_revision: Option<u64>,
    pub(super) second_of: Option<(EndpointId, Ipv4Addr)>,
    pub(super) health: Health,
    pub(super) engine_health: Condition,
    pub(super) groups: Option<Groups>,
    pub(super) published_ports: Option<Result<Vec<ContainerPorts>, PortError>>,
    pub(super) local_ports: Vec<ContainerPorts>,
    pub(super) limits: Limits,
    pub(super) multicast_limit: Option<Rate>,
    pub(super) limit_error: Option<LimitError>,
    pub(super) declaration: Declaration,
}

pub(super) enum ExternalRole {
    Outside(OutsideServer),
    Lan(Vec<IpNet>),
    Device(Option<PublicKey>),
}

/// A container's declaration of itself as a server.
pub(crate) struct Declaration {
    /// Name of its service, as the user wrote it.
    pub(crate) service: Option<String>,
    pub(crate) ports: Result<Vec<ServicePort>, PortError>,
    pub(crate) check: Option<Check>,
    /// Ports for a check without a service: the declared ones, or else the published ones. `None`
    /// if their label is invalid.
    pub(crate) check_ports: Option<Vec<ServicePort>>,
    pub(crate) weight: Option<u16>,
    pub(crate) scheduling: Scheduling,
    /// Clients that it admits, each with the ports that it may use. An invalid label admits nobody.
    pub(crate) clients: Vec<(Selector, Option<Span>)>,
}

impl Fields {
    pub(super) fn decode(labels: &Labels) -> Self {
        Self {
            external: decode_external(labels),
            host: decode_host(labels),
            is_ephemeral: labels.contains_key(EPHEMERAL_LABEL),
            is_pod: labels.contains_key(POD_LABEL),
            pod_id: decode_pod_id(labels),
            project: labels.get(PROJECT_LABEL).cloned(),
            has_data: labels.contains_key(DATA_LABEL),
            joined: parse_list(labels, JOINED_LABEL),
            is_incomplete: labels.contains_key(INCOMPLETE_LABEL),
            is_replicated: parse(labels, REPLICATED_LABEL).unwrap_or_default(),
            full_names: parse_list(labels, FULL_NAMES_LABEL),
            details_revision: text(labels, DETAILS_LABEL)
                .and_then(|hex| u64::from_str_radix(hex, 16).ok()),
            second_of: decode_second_of(labels),
            health: text(labels, HEALTH_LABEL)
                .map(Health::read)
                .unwrap_or_default(),
            engine_health: decode_engine_health(labels),
            groups: text(labels, GROUPS_LABEL).map(Groups::read),
            published_ports: published_ports_text(labels).map(read_container_ports),
            local_ports: parse_list(labels, LOCAL_PORTS_LABEL),
            limits: Limits::valid(labels),
            multicast_limit: parse(labels, LIMIT_MULTICAST_LABEL),
            limit_error: Limits::of(labels).err(),
            declaration: decode_declaration(labels),
        }
    }
}

/// No version writes more than one role. If a record has several, the first one here counts.
fn decode_external(labels: &Labels) -> Option<ExternalRole> {
    if labels.contains_key(OUTSIDE_LABEL) {
        Some(ExternalRole::Outside(OutsideServer {
            target: parse(labels, OUTSIDE_LABEL),
            state: decode_target_state(labels),
        }))
    } else if labels.contains_key(LAN_LABEL) {
        let mut subnets = parse_list(labels, LAN_LABEL);
        subnets.extend(parse_list::<IpNet>(labels, INNER_LAN_LABEL));
        Some(ExternalRole::Lan(IpNet::aggregate(&subnets)))
    } else if labels.contains_key(WIREGUARD_LABEL) {
        Some(ExternalRole::Device(parse(labels, WIREGUARD_LABEL)))
    } else {
        None
    }
}

fn decode_pod_id(labels: &Labels) -> Option<PodId> {
    labels.get(POD_LABEL)?;
    let namespace = labels.get(POD_NAMESPACE_LABEL)?;
    Some(PodId::new(namespace, labels.get(POD_UID_LABEL)?))
}

fn decode_second_of(labels: &Labels) -> Option<(EndpointId, Ipv4Addr)> {
    let (id, ip) = text(labels, SECOND_OF_LABEL)?.split_once('@')?;
    Some((id.parse().ok()?, ip.parse().ok()?))
}

fn decode_target_state(labels: &Labels) -> TargetState {
    TargetState {
        addresses: parse_list(labels, ADDRESSES_LABEL),
        probe: text(labels, PROBE_LABEL).map(|port| port.parse().map_or(Probe::Ping, Probe::Port)),
        failure: text(labels, FAILURE_LABEL).map(short_reason),
        is_cut_off: items(labels, FLAGS_LABEL).any(|flag| flag == CUT_OFF),
        is_later: items(labels, FLAGS_LABEL).any(|flag| flag == LATER),
    }
}

fn decode_host(labels: &Labels) -> HostSettings {
    HostSettings {
        open_ports: items(labels, ALLOW_LABEL)
            .flat_map(parse_host_port)
            .collect(),
        names: text(labels, NAMES_LABEL).map_or_else(Vec::new, HostName::read_all),
        has_docker_api: labels.contains_key(DOCKER_API_LABEL),
        has_network_policy: labels.contains_key(NETWORK_POLICY_LABEL),
    }
}

fn decode_engine_health(labels: &Labels) -> Condition {
    match text(labels, ENGINE_HEALTH_LABEL) {
        None => Condition::Ready,
        Some(word) if word == Condition::Starting.word() => Condition::Starting,
        Some(_) => Condition::Failing,
    }
}

fn decode_declaration(labels: &Labels) -> Declaration {
    let ports = text(labels, PORTS_LABEL);
    let check_ports = ports.or(published_ports_text(labels));
    let clients = text(labels, ALLOW_FROM_LABEL).unwrap_or_default();

    Declaration {
        service: labels.get(SERVICE_LABEL).cloned(),
        ports: read_declared_ports(ports.unwrap_or_default()),
        check: parse(labels, CHECK_LABEL),
        check_ports: read_declared_ports(check_ports.unwrap_or_default()).ok(),
        weight: parse(labels, WEIGHT_LABEL),
        scheduling: Scheduling {
            scheduler: parse(labels, SCHEDULER_LABEL),
            slow_start_secs: text(labels, SLOW_START_LABEL)
                .and_then(|time| parse_slow_start(time).ok()),
        },
        clients: read_allow_from(clients).unwrap_or_default(),
    }
}

impl Endpoint {
    /// Gives it an external role without a report, or makes it a container. The DNS name of an
    /// outside target also becomes the endpoint's full name.
    pub fn set_external(&mut self, external: Option<&External>) {
        for key in EXTERNAL_LABELS {
            self.labels.set(key, None);
        }

        match external {
            None => {}
            Some(External::Outside(target)) => {
                self.labels.set(OUTSIDE_LABEL, Some(target.to_string()));
                if let OutsideTarget::Name(name) = target {
                    self.labels.set(FULL_NAMES_LABEL, Some(name.to_string()));
                }
            }
            Some(External::Lan(subnets)) => self.labels.set(LAN_LABEL, Some(join(subnets))),
            Some(External::Wireguard(key)) => {
                self.labels.set(WIREGUARD_LABEL, Some(key.to_string()))
            }
        }
    }

    /// Hides the subnets of a LAN that are in the cluster's range from older versions.
    pub fn hide_subnets_in(&mut self, range: IpNet) {
        let subnets = self.subnets().iter();
        let (inner, outer): (Vec<IpNet>, Vec<IpNet>) =
            subnets.partition(|net| range.contains(*net));
        if !inner.is_empty() {
            self.labels.set(LAN_LABEL, Some(join(outer)));
            self.labels.set(INNER_LAN_LABEL, Some(join(inner)));
        }
    }

    pub fn set_target_state(&mut self, state: &TargetState) {
        let addresses = non_empty(join(&state.addresses));
        let probe = state.probe.map(|probe| match probe {
            Probe::Port(port) => port.to_string(),
            Probe::Ping => "ping".to_owned(),
        });
        let flags = [(state.is_cut_off, CUT_OFF), (state.is_later, LATER)].into_iter();
        let flags = flags.filter_map(|(is_set, flag)| is_set.then_some(flag));
        let flags = non_empty(join(flags));

        let mut failure = state.failure.as_deref().map(short_reason);
        while flags.is_some()
            && let Some(why) = &mut failure
            && why.len() > MAX_FAILURE_BESIDE_FLAGS
        {
            why.pop();
        }

        self.labels.set(FLAGS_LABEL, flags);
        self.labels.set(ADDRESSES_LABEL, addresses);
        self.labels.set(PROBE_LABEL, probe);
        self.labels.set(FAILURE_LABEL, failure);
    }

    pub fn set_host_settings(&mut self, settings: &HostSettings) {
        let open_ports = non_empty(write_host_ports(&settings.open_ports));
        let names = non_empty(HostName::write_all(&settings.names));
        let docker_api = settings.has_docker_api.then(|| "on".to_owned());
        let network_policy = settings.has_network_policy.then(|| "on".to_owned());

        self.labels.set(ALLOW_LABEL, open_ports);
        self.labels.set(NAMES_LABEL, names);
        self.labels.set(DOCKER_API_LABEL, docker_api);
        self.labels.set(NETWORK_POLICY_LABEL, network_policy);
    }

    /// Stores the health. Without the reasons of failed checks it needs less room in the record.
    pub fn set_health(&mut self, health: &Health, with_reasons: bool) {
        self.labels.set(HEALTH_LABEL, health.label(with_reasons));
    }

    pub fn set_groups(&mut self, groups: &Groups) {
        self.labels.set(GROUPS_LABEL, groups.label());
    }

    pub fn set_published_ports(&mut self, ports: &[ContainerPorts]) {
        self.labels
            .set(PUBLISH_LABEL, non_empty(write_container_ports(ports)));
    }

    /// Makes it a second address of the container that has `first` in the same network.
    pub fn set_second_of(&mut self, first: &Self) {
        let value = format!("{}@{}", first.id, first.ip);
        self.labels.set(SECOND_OF_LABEL, Some(value));
    }

    pub fn set_local_ports(&mut self, ports: &[ContainerPorts]) {
        self.labels
            .set(LOCAL_PORTS_LABEL, non_empty(write_container_ports(ports)));
    }

    /// Lets only the endpoint's own host serve its ports. Older versions see no ports at all,
    /// because they would open them too.
    pub fn keep_ports_on_node(&mut self) {
        let ports = self.published_ports().to_vec();
        if !ports.is_empty() {
            self.set_local_ports(&ports);
            self.labels.set(PUBLISH_LABEL, Some(String::new()));
        }
    }

    pub fn set_has_data(&mut self, has_data: bool) {
        self.labels
            .set(DATA_LABEL, has_data.then(|| "true".to_owned()));
    }

    pub(crate) fn set_joined(&mut self, networks: &[NetworkName]) {
        self.labels.set(JOINED_LABEL, non_empty(join(networks)));
    }

    pub(crate) fn set_incomplete(&mut self, is_incomplete: bool) {
        self.labels
            .set(INCOMPLETE_LABEL, is_incomplete.then(|| "true".to_owned()));
    }

    pub(super) fn clear_declared_service(&mut self) {
        self.labels.set(SERVICE_LABEL, None);
    }

    pub(crate) fn set_details_revision(&mut self, revision: u64) {
        self.labels
            .set(DETAILS_LABEL, Some(format!("{revision:x}")));
    }

    /// Replaces health and groups by those of `before`, the same endpoint with other labels.
    pub fn keep_reports(&mut self, before: Option<&Self>) {
        for key in REPORT_LABELS {
            let report = before.and_then(|before| before.labels.get(key));
            self.labels.set(key, report.cloned());
        }
    }
}

impl Health {
    /// Parses the label. Unreadable entries are ignored.
    pub(in crate::objects) fn read(text: &str) -> Self {
        let mut health = Self::default();
        let mut entries = text.split(';').peekable();
        while let Some(entry) = entries.next() {
            health.ipv4_only |= entry == IPV4_ONLY;
            health.ipv6_only |= entry == IPV6_ONLY;
            if entry == NOT_LISTENING_YET {
                health.listeners = Listeners::Starting;
            }
            if let Some(ports) = read_ports(entry, CLOSED_PORTS) {
                health.listeners = Listeners::Closed(ports);
            }
            if let Some(ports) = read_ports(entry, STALLED_PORTS) {
                health.stalled = ports;
            }
            let Some((subject, mut state)) = read_health_entry(entry) else {
                continue;
            };
            state.result.has_declined = entries.peek() == Some(&DECLINED);

            if subject == WILDCARD && state.result.condition == Condition::Draining {
                let since = Some(state.since.unwrap_or_default());
                match state.result.why.as_deref() {
                    Some(STOPPING) => health.stopping = since,
                    _ => health.draining = since,
                }
            } else if let Ok(service) = Label::parse(subject) {
                health.services.insert(service, state);
            }
        }
        health
    }

    /// Text of the label; `None` if there is nothing to report.
    pub fn label(&self, with_reasons: bool) -> Option<String> {
        let mut entries = Vec::new();
        if let Some(since) = self.draining {
            entries.push(format!("{WILDCARD}={}@{since}", Condition::Draining));
        }
        if let Some(since) = self.stopping {
            entries.push(format!(
                "{WILDCARD}={}@{since}:{STOPPING}",
                Condition::Draining
            ));
        }
        if self.ipv4_only {
            entries.push(IPV4_ONLY.to_owned());
        }
        if self.ipv6_only {
            entries.push(IPV6_ONLY.to_owned());
        }
        if !self.stalled.is_empty() {
            entries.push(format!("{STALLED_PORTS}{}", join(&self.stalled)));
        }
        match &self.listeners {
            Listeners::Open => {}
            Listeners::Starting => entries.push(NOT_LISTENING_YET.to_owned()),
            Listeners::Closed(ports) => entries.push(format!("{CLOSED_PORTS}{}", join(ports))),
        }

        for (service, HealthState { result, since }) in &self.services {
            let since = since.unwrap_or_default();
            let mut entry = format!("{service}={}@{since}", result.condition);
            if with_reasons && let Some(why) = &result.why {
                entry.push(':');
                entry.push_str(&short_reason(why));
            }
            entries.push(entry);
            if result.has_declined {
                entries.push(DECLINED.to_owned());
            }
        }
        non_empty(entries.join(";"))
    }
}

/// Parses an entry such as `closed=80,443`.
fn read_ports(entry: &str, prefix: &str) -> Option<BTreeSet<u16>> {
    // A service can have the name `closed`, but the result of its check is no number.
    let ports = entry.strip_prefix(prefix)?.split(',');
    let ports = ports.take(Listeners::MAX_CLOSED).map(str::parse);
    ports.collect::<Result<_, _>>().ok()
}

/// Parses an entry such as `web=failing@1766230000:connection refused`.
fn read_health_entry(entry: &str) -> Option<(&str, HealthState)> {
    let (subject, rest) = entry.split_once('=')?;
    let (word, rest) = rest.split_once('@')?;
    let (since, why) = match rest.split_once(':') {
        Some((since, why)) => (since, Some(short_reason(why))),
        None => (rest, None),
    };

    let condition = Condition::ALL.into_iter().find(|c| c.word() == word)?;
    let state = HealthState {
        result: CheckResult {
            why,
            ..CheckResult::just(condition)
        },
        since: since.parse().ok(),
    };
    Some((subject, state))
}

impl Groups {
    /// Longest list in bytes. The endpoint's record has other content, too.
    pub(in crate::objects) const MAX_LABEL: usize = 200;

    /// Parses the label. Invalid entries are ignored.
    fn read(text: &str) -> Self {
        if text == WILDCARD {
            return Self::Every;
        }
        let addresses = text.split(',').filter_map(|group| group.parse().ok());
        let groups: BTreeSet<_> = addresses.filter(|group| must_be_joined(*group)).collect();
        Self::Listed(groups)
    }

    /// Text of the label; `None` without groups. A list that is too long becomes [`Self::Every`].
    pub fn label(&self) -> Option<String> {
        if let Self::Listed(groups) = self {
            let list = join(groups);
            if list.len() <= Self::MAX_LABEL {
                return non_empty(list);
            }
        }
        Some(WILDCARD.to_owned())
    }
}

fn text<'a>(labels: &'a Labels, key: &str) -> Option<&'a str> {
    labels.get(key).map(String::as_str)
}

fn parse<T: FromStr>(labels: &Labels, key: &str) -> Option<T> {
    labels.get(key)?.parse().ok()
}

fn items<'a>(labels: &'a Labels, key: &str) -> impl Iterator<Item = &'a str> {
    labels.get(key).into_iter().flat_map(|list| list.split(','))
}

/// Parses the items of a list, and skips unreadable ones.
fn parse_list<T: FromStr>(labels: &Labels, key: &str) -> Vec<T> {
    items(labels, key).flat_map(str::parse).collect()
}

fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    let texts: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    texts.join(",")
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests;
