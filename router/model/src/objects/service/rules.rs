//! Validation of services, alone and beside the existing ones.

use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::IpNet;

use super::choice::{MAX_AFFINITY_SECS, MAX_WEIGHTS};
use super::ports::MAX_MOVED;
use super::{
    Check, CheckError, Choice, MAX_WEIGHT, SchedulingError, Service, ServicePort, ServiceSpec,
    Span, WhenUnready,
};
use crate::objects::{Binding, is_valid_project};
use crate::{EndpointName, Proto, ServiceName};
use crate::{ErrorKind, command};

/// Most ports of a service, with a range counted as one: they share two records of 1,000 bytes.
const MAX_PORTS: usize = 64;
/// Longest description in bytes. It leaves room for later fields in its record of 1,000 bytes.
pub const MAX_DESCRIPTION: usize = 256;

/// Most address ranges of `--publish-from`. That many IPv6 ranges fit in a record.
const MAX_SOURCES: usize = 32;

/// Why a service is refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    #[error("a service needs at least one port: --port 80")]
    NoPort,
    /// More don't fit in its records.
    #[error("a service has at most {MAX_PORTS} ports; a range such as 8000-8063 counts as one")]
    TooManyPorts,
    /// They would need a rule for each port.
    #[error(
        "a range of more than {MAX_MOVED} ports must have the same numbers on both sides, unlike \
         {0}"
    )]
    TooManyMoved(Span),
    /// The range ends beyond port 65535.
    #[error("the last port is 65535, so a range from {0} on can't have {1} ports")]
    BeyondLast(u16, u16),
    /// On the virtual address, the backends or the hosts.
    #[error("port 0 is not valid; use 1 to 65535")]
    PortZero,
    /// On the virtual address.
    #[error("port {1}/{0} is given twice")]
    SamePort(Proto, u16),
    /// On the hosts.
    #[error("{1}/{0} is published twice")]
    PublishedTwice(Proto, u16),
    /// Longer than [`MAX_DESCRIPTION`].
    #[error("a description has at most {MAX_DESCRIPTION} bytes, not {0}")]
    LongDescription(usize),
    /// Terminals show it in one line.
    #[error("a description is one line of text, without control characters")]
    ControlCharacter,
    /// Longer than a week.
    #[error("the affinity of a service is at most a week")]
    LongAffinity,
    /// Larger than [`MAX_WEIGHT`].
    #[error("the weight of a backend is a number from 0 to {MAX_WEIGHT}")]
    Weight,
    /// More don't fit in its record.
    #[error("at most {MAX_WEIGHTS} names can have weights; set others with the label weft.weight")]
    TooManyWeights,
    /// The protocol defines a form for datagrams, but no server reads it.
    #[error(
        "the PROXY protocol is for TCP, but the service has only UDP ports, whose backends see the \
         client's address anyway"
    )]
    ProxyWithoutTcp,
    #[error("--publish-from takes at most {MAX_SOURCES} addresses or ranges; use wider ranges")]
    TooManySources,
    #[error("{0:?} is no name of a Compose project")]
    Project(String),
    /// Its health check is invalid.
    #[error(transparent)]
    Check(#[from] CheckError),
    #[error(transparent)]
    Scheduling(#[from] SchedulingError),
    /// The name is in use.
    #[error(
        "service \"{0}\" exists already; change it with: {advice}",
        advice = command!("weft service update {}", .0)
    )]
    NameTaken(ServiceName),
    /// Another service has the host port.
    #[error("port {port}/{proto} is already published by service \"{service}\"")]
    PortTaken {
        proto: Proto,
        port: u16,
        service: ServiceName,
    },
    /// A container has the host port.
    #[error(
        "port {port}/{proto} is published by container {container}; choose another port, or start \
         the container without it"
    )]
    PortOfContainer {
        proto: Proto,
        port: u16,
        container: EndpointName,
    },
}

impl ServiceError {
    /// Whether the request itself is invalid, or conflicts with existing objects.
    pub fn kind(&self) -> ErrorKind {
        match self {
            ServiceError::NameTaken(_)
            | ServiceError::PortTaken { .. }
            | ServiceError::PortOfContainer { .. } => ErrorKind::Conflict,
            _ => ErrorKind::Invalid,
        }
    }
}

impl ServiceSpec {
    /// Validates it without regard to other services.
    pub fn check(&self) -> Result<(), ServiceError> {
        if self.ports.is_empty() {
            return Err(ServiceError::NoPort);
        }
        if self.ports.len() > MAX_PORTS {
            return Err(ServiceError::TooManyPorts);
        }
        self.ports.iter().try_for_each(check_port)?;

        let spans = self.ports.iter().map(|port| port.span());
        if let Some((proto, port)) = first_in_common(spans.map(|span| (span, ()))) {
            return Err(ServiceError::SamePort(proto, port));
        }
        let published = self.published().map(|(port, _)| (port.span(), port.addr));
        if let Some((proto, port)) = first_in_common(published) {
            return Err(ServiceError::PublishedTwice(proto, port));
        }

        if let Some(Binding::Project(project)) = &self.binding
            && !is_valid_project(project)
        {
            return Err(ServiceError::Project(format!("{project:.100}")));
        }
        if let Some(health) = &self.health {
            health.validate(&self.ports)?;
        }
        if let Some(choice) = &self.choice {
            check_choice(choice)?;
        }
        self.scheduling.unwrap_or_default().check()?;
        if self.publish_from.iter().flatten().count() > MAX_SOURCES {
            return Err(ServiceError::TooManySources);
        }

        let has_tcp = self.ports.iter().any(|port| port.proto == Proto::Tcp);
        if self.proxy_protocol == Some(true) && !has_tcp {
            return Err(ServiceError::ProxyWithoutTcp);
        }
        check_description(self.description.as_deref().unwrap_or_default())
    }

    /// Checks that none of the existing services has its name.
    pub fn check_name(&self, services: &[Arc<Service>]) -> Result<(), ServiceError> {
        if services.iter().any(|other| other.spec.name == self.name) {
            return Err(ServiceError::NameTaken(self.name.clone()));
        }
        Ok(())
    }

    /// Host ports that are forwarded to it, regardless of the address.
    pub fn published_spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = self.each_published_span().collect();
        spans.sort();
        spans.dedup();
        spans
    }

    /// The same in no order, and once for each address.
    pub(crate) fn each_published_span(&self) -> impl Iterator<Item = Span> + '_ {
        self.ports.iter().flat_map(|port| {
            let places = port.publish.iter();
            places.map(|place| Span::new(port.proto, place.port, port.count))
        })
    }

    /// Returns the `when_unready` after this update of `old`. Unless the user states one, a service
    /// keeps the rule that its check has had. The first check of a user's service gets the default.
    pub fn when_unready_over(&self, old: Option<&ServiceSpec>) -> WhenUnready {
        let with_rule = old.filter(|old| old.health.is_some() || old.when_unready.is_some());
        let kept = with_rule.map(|old| old.when_unready.unwrap_or_default());
        let is_created = self.clone().at(Ipv4Addr::UNSPECIFIED).is_created();
        let usual = match is_created && self.has_answered_check() {
            true => WhenUnready::UseSilent,
            false => WhenUnready::Use,
        };
        self.when_unready.or(kept).unwrap_or(usual)
    }

    /// Result of applying this update to `old`: optional fields that it doesn't contain stay as
    /// they are, and empty ones are removed.
    pub fn over(self, old: Option<&ServiceSpec>) -> Self {
        let when_unready = Some(self.when_unready_over(old));
        let takes_binding = self.takes_binding();
        let binding = self.binding.or_else(|| old?.binding.clone());
        let description = self.description.or_else(|| old?.description.clone());
        let health = self.health.or_else(|| old?.health.clone());
        let choice = self.choice.or_else(|| old?.choice.clone());
        let scheduling = self.scheduling.or_else(|| old?.scheduling);
        let proxy_protocol = self.proxy_protocol.or_else(|| old?.proxy_protocol);
        let publish_from = self.publish_from.or_else(|| old?.publish_from.clone());
        let publish_from = publish_from.map(|sources| IpNet::aggregate(&sources));

        let mut ports = self.ports;
        for at in ports.iter_mut().flat_map(|port| &mut port.publish) {
            // Container engines write 0.0.0.0 or :: for all addresses.
            at.addr = at.addr.filter(|addr| !addr.is_unspecified());
        }

        // In the order in which they are stored.
        let (single, ranges): (Vec<_>, Vec<_>) =
            ports.into_iter().partition(|port| port.count == 1);
        Self {
            ports: [single, ranges].concat(),
            binding: binding.filter(|binding| takes_binding && *binding != Binding::All),
            description: description.filter(|text| !text.is_empty()),
            health: health.filter(|health| health.check != Check::None),
            choice: choice.filter(|choice| *choice != Choice::default()),
            proxy_protocol: proxy_protocol.filter(|wanted| *wanted),
            when_unready: when_unready.filter(|wanted| *wanted != WhenUnready::default()),
            publish_from: publish_from.filter(|sources| !sources.is_empty()),
            scheduling: scheduling.filter(|settings| !settings.is_empty()),
            ..self
        }
    }
}

fn check_choice(choice: &Choice) -> Result<(), ServiceError> {
    if choice.affinity_secs > MAX_AFFINITY_SECS {
        return Err(ServiceError::LongAffinity);
    }
    if choice.weights.len() > MAX_WEIGHTS {
        return Err(ServiceError::TooManyWeights);
    }
    if choice.weights.values().any(|weight| *weight > MAX_WEIGHT) {
        Err(ServiceError::Weight)
    } else {
        Ok(())
    }
}

fn check_port(port: &ServicePort) -> Result<(), ServiceError> {
    let mut sides = vec![port.port, port.target];
    sides.extend(port.publish.iter().map(|at| at.port));
    if sides.contains(&0) || port.count == 0 {
        return Err(ServiceError::PortZero);
    }

    for first in sides {
        if first.checked_add(port.count - 1).is_none() {
            return Err(ServiceError::BeyondLast(first, port.count));
        }
    }

    if port.needs_too_many_rules() {
        Err(ServiceError::TooManyMoved(port.span()))
    } else {
        Ok(())
    }
}

/// Returns the first port that two spans have in common at the same address.
fn first_in_common<A: PartialEq>(spans: impl Iterator<Item = (Span, A)>) -> Option<(Proto, u16)> {
    let mut seen: Vec<(Span, A)> = Vec::new();
    for (span, at) in spans {
        let same = seen.iter().filter(|(_, other)| *other == at);
        if let Some(port) = same.filter_map(|(other, _)| span.meets(other)).next() {
            return Some((span.proto, port));
        }
        seen.push((span, at));
    }
    None
}

fn check_description(text: &str) -> Result<(), ServiceError> {
    if text.len() > MAX_DESCRIPTION {
        return Err(ServiceError::LongDescription(text.len()));
    }
    if text.chars().any(char::is_control) {
        Err(ServiceError::ControlCharacter)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{HealthCheck, ServicePort};
    use super::*;
    use crate::Label;
    use Proto::{Tcp, Udp};

    fn spec(name: &str, ports: &[ServicePort]) -> ServiceSpec {
        ServiceSpec::new(Label::parse(name).unwrap(), ports.to_vec())
    }

    fn described(text: &str) -> ServiceSpec {
        ServiceSpec {
            description: Some(text.to_owned()),
            ..spec("web", &[ServicePort::new(Tcp, 80)])
        }
    }

    #[test]
    fn only_a_users_first_http_or_grpc_check_obeys_answers_by_default() {
        use WhenUnready::{Refuse, Use, UseSilent};
        let checked = |check: &str, when_unready| ServiceSpec {
            health: Some(HealthCheck::new(check.parse().unwrap())),
            when_unready,
            ..described("")
        };
        let http = checked("http:/", None);
        let declared = ServiceSpec {
            selector: super::super::declared_selector(&http.name),
            ..http.clone()
        };

        for (new, old, expected) in [
            (&http, None, UseSilent),
            (&checked("https:/", None), None, UseSilent),
            (&checked("grpc", None), None, UseSilent),
            (&http, Some(described("")), UseSilent),
            (&checked("tcp", None), None, Use),
            (&checked("engine", None), None, Use),
            (&declared, None, Use),
            (&checked("http:/", Some(Use)), None, Use),
            (&checked("http:/", Some(Refuse)), None, Refuse),
            (&http, Some(http.clone()), Use),
            (&http, Some(checked("http:/", Some(UseSilent))), UseSilent),
        ] {
            assert_eq!(new.when_unready_over(old.as_ref()), expected, "{new:?}");
        }
    }

    #[test]
    fn a_service_has_distinct_ports() {
        let (http, dns) = (ServicePort::new(Tcp, 80), ServicePort::new(Udp, 53));
        let many: Vec<ServicePort> = (1..=65).map(|n| ServicePort::new(Tcp, n)).collect();
        let rtp = ServicePort::new(Udp, 10_000).times(10_001);
        assert_eq!(spec("sip", &[http.clone(), rtp.clone()]).check(), Ok(()));
        assert_eq!(spec("web", &[http.clone(), dns.clone()]).check(), Ok(()));
        for (ports, error) in [
            (vec![], ServiceError::NoPort),
            (many, ServiceError::TooManyPorts),
            (vec![http.clone().to(0)], ServiceError::PortZero),
            (
                vec![http.clone().published(None, 0)],
                ServiceError::PortZero,
            ),
            (
                vec![http.clone(), http.clone().to(81)],
                ServiceError::SamePort(Tcp, 80),
            ),
            (
                vec![rtp.clone(), ServicePort::new(Udp, 10_007)],
                ServiceError::SamePort(Udp, 10_007),
            ),
            (
                vec![rtp.clone().to(20_000)],
                ServiceError::TooManyMoved(rtp.span()),
            ),
            (
                vec![rtp.clone().times(60_000)],
                ServiceError::BeyondLast(10_000, 60_000),
            ),
            (
                vec![
                    http.published(None, 8080),
                    ServicePort::new(Tcp, 81).published(None, 8080),
                ],
                ServiceError::PublishedTwice(Tcp, 8080),
            ),
        ] {
            assert_eq!(spec("web", &ports).check(), Err(error));
        }
    }

    #[test]
    fn a_description_is_one_short_line_in_any_language() {
        for text in ["", "Schönes Café, 漢字 ☕", &"x".repeat(MAX_DESCRIPTION)] {
            assert_eq!(described(text).check(), Ok(()), "{text}");
        }
        for text in ["two\nlines", "\u{1b}[2J", "\u{9b}2J", "\0"] {
            assert_eq!(described(text).check(), Err(ServiceError::ControlCharacter));
        }
        let long = "é".repeat(MAX_DESCRIPTION / 2 + 1);
        let error = ServiceError::LongDescription(MAX_DESCRIPTION + 2);
        assert_eq!(described(&long).check(), Err(error));
    }

    #[test]
    fn names_and_published_ports_are_unique() {
        let http = ServicePort::new(Tcp, 80);
        let web = spec("web", &[http.clone().published(None, 8080)]);
        let there = [web.clone().at([10, 47, 0, 2].into()).into()];
        let name = web.name.clone();
        let taken = ServiceError::NameTaken(name.clone());
        assert_eq!(web.check_name(&there), Err(taken));
        assert_eq!(web.check_published(&there), Ok(()), "its own port");
        let other = spec("api", &[http.clone().published(None, 8080)]);
        let taken = ServiceError::PortTaken {
            proto: Tcp,
            port: 8080,
            service: name,
        };
        assert_eq!(other.check_published(&there), Err(taken.clone()));
        assert_eq!(taken.kind(), ErrorKind::Conflict);
        let udp = ServicePort::new(Udp, 80).published(None, 8080);
        assert_eq!(spec("api", &[http, udp]).check_published(&there), Ok(()));
        let range = ServicePort::new(Tcp, 8000).times(100).published(None, 8000);
        let taken = spec("ftp", &[range]).check_published(&there).unwrap_err();
        assert!(matches!(taken, ServiceError::PortTaken { port: 8080, .. }));
    }

    #[test]
    fn an_update_without_a_description_keeps_it() {
        let old = described("the shop");
        let silent = spec("web", &[ServicePort::new(Tcp, 81)]);
        let next = silent.clone().over(Some(&old));
        assert_eq!(next.description.as_deref(), Some("the shop"));
        assert_eq!(described("").over(Some(&old)).description, None);
        let other = described("the till").over(Some(&old));
        assert_eq!(other.description.as_deref(), Some("the till"));
        assert_eq!(silent.over(None).description, None);
    }

    #[test]
    fn the_proxy_protocol_needs_tcp_and_stays_until_an_update_disables_it() {
        let proxied = |given, port| ServiceSpec {
            proxy_protocol: given,
            ..spec("web", &[port])
        };
        let (tcp, udp) = (ServicePort::new(Tcp, 443), ServicePort::new(Udp, 443));
        let old = proxied(Some(true), tcp.clone());
        assert_eq!(old.check(), Ok(()));
        let only_udp = proxied(Some(true), udp.clone()).check();
        assert_eq!(only_udp, Err(ServiceError::ProxyWithoutTcp));
        assert_eq!(proxied(Some(false), udp).check(), Ok(()));
        let next = |given| proxied(given, tcp.clone()).over(Some(&old)).proxy_protocol;
        assert_eq!((next(None), next(Some(false))), (Some(true), None));
    }

    #[test]
    fn an_update_without_a_health_check_keeps_it() {
        let checked = |check| ServiceSpec {
            health: Some(HealthCheck::new(check)),
            ..spec("web", &[ServicePort::new(Tcp, 80)])
        };
        let old = checked(Check::Tcp);
        let silent = spec("web", &[ServicePort::new(Tcp, 81)]);
        assert_eq!(silent.over(Some(&old)).health, old.health);
        let none = checked(Check::None);
        assert_eq!(none.check(), Ok(()));
        assert_eq!(none.over(Some(&old)).health, None);
        let later = checked(Check::Other("quic".to_owned()));
        assert!(matches!(later.check(), Err(ServiceError::Check(_))));
    }
}
