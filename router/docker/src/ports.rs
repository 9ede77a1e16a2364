//! Converts the ports that an engine requests for a container to ports of every host.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde_json::Value;
use weft_host::engine::summary::RequestedPort;
use weft_model::objects::{
    ContainerPorts, Labels, PROJECT_LABEL, REPLICATED_LABEL, SERVICE_LABEL, Span,
};
use weft_model::ports::in_use;
use weft_model::view::View;
use weft_model::{Label, Proto};

use super::messages::{Options, PORTMAP, PortBinding};

/// Range for ports that the user leaves to the engine. Linux assigns lower ones to clients.
pub(super) const DYNAMIC: RangeInclusive<u16> = 61_000..=65_535;

/// Reason why the ports that an engine requests can't be published.
#[derive(Debug, thiserror::Error)]
pub(super) enum BindingError {
    #[error("can't read the ports to publish: {0}")]
    Unreadable(serde_json::Error),
    #[error("can't publish a port of IP protocol {0}; weft supports only TCP and UDP")]
    Protocol(u8),
    #[error("\"{0:.50}\" is not an IP address")]
    Address(String),
    #[error(
        "can't publish a port: all from {first} to {last} are in use, such as {last}/{proto} by \
         {owner}"
    )]
    AllInUse {
        first: u16,
        last: u16,
        proto: Proto,
        owner: String,
    },
}

/// Returns the ports that the options ask for.
pub(super) fn bindings(options: &Options) -> Result<Vec<PortBinding>, BindingError> {
    let listed = options.get(PORTMAP).cloned().unwrap_or(Value::Null);
    let listed: Option<Vec<PortBinding>> =
        serde_json::from_value(listed).map_err(BindingError::Unreadable)?;
    Ok(listed.unwrap_or_default())
}

/// Returns the ports to publish. If the user did not choose one, selects a port that neither the
/// cluster nor a program on this host uses. `is_free` says whether no program uses a port.
pub(super) fn requested(
    view: &View,
    bindings: &[PortBinding],
    is_free: impl Fn(Proto, u16) -> bool,
) -> Result<Vec<ContainerPorts>, BindingError> {
    let taken = LazyCell::new(|| in_use(view));
    let mut chosen: BTreeSet<(Proto, u16)> = bindings
        .iter()
        .filter_map(|binding| Some((protocol(binding).ok()?, fixed_port(binding)?)))
        .collect();
    let mut claim = |proto: Proto, port: u16| {
        let found = taken.iter().find(|(ports, _)| ports.has(proto, port));
        let name = found.map(|(_, name)| name.clone());
        let name =
            name.or_else(|| (!is_free(proto, port)).then(|| "a program of this host".to_owned()));
        if name.is_some() {
            return name;
        }

        let is_new = chosen.insert((proto, port));
        (!is_new).then(|| "the same container".to_owned())
    };

    bindings
        .iter()
        .map(|binding| convert(binding, first_dynamic(view), &mut claim))
        .collect()
}

/// Returns where this host begins to search [`DYNAMIC`]. Each member has its own start, so that two
/// of them don't select the same port at the same moment.
fn first_dynamic(view: &View) -> u16 {
    let nth = view.members.iter().position(|member| member.id == view.me);
    let offset = DYNAMIC.len() * nth.unwrap_or(0) / view.members.len().max(1);
    DYNAMIC.start() + offset as u16
}

/// Adds those of a container's labels that tell with which others it shares its ports.
pub(super) fn with_identity(mut labels: Labels, of_container: &Labels) -> Labels {
    for key in [PROJECT_LABEL, REPLICATED_LABEL] {
        labels.extend(
            of_container
                .get(key)
                .map(|value| (key.to_owned(), value.clone())),
        );
    }

    let service = of_container
        .get(SERVICE_LABEL)
        .and_then(|name| Label::near(name).ok());
    labels.extend(service.map(|name| (SERVICE_LABEL.to_owned(), name.to_string())));
    labels
}

/// Returns the ports in the options as the user wrote them, or `None` if the options lack them.
pub(super) fn as_requested(options: &Options) -> Option<BTreeSet<RequestedPort>> {
    if !options.contains_key(PORTMAP) {
        return None;
    }

    let requested = bindings(options).ok()?.into_iter().filter_map(|binding| {
        Some(RequestedPort {
            proto: protocol(&binding).ok()?,
            target: binding.port,
            port: binding.host_port,
        })
    });
    Some(requested.collect())
}

/// Returns the published ports that lead to one of these ports of the container.
pub(super) fn local(published: &[ContainerPorts], targets: &BTreeSet<Span>) -> Vec<ContainerPorts> {
    if targets.is_empty() {
        return Vec::new();
    }

    single(published)
        .filter(|port| targets.iter().any(|span| span.has(port.proto, port.target)))
        .collect()
}

/// Splits ranges into single ports.
pub(super) fn single(published: &[ContainerPorts]) -> impl Iterator<Item = ContainerPorts> {
    published.iter().flat_map(|ports| {
        let ContainerPorts {
            proto,
            addr,
            port,
            target,
            count,
        } = *ports;
        (0..count).map(move |nth| ContainerPorts::one(proto, addr, port + nth, target + nth))
    })
}

fn protocol(binding: &PortBinding) -> Result<Proto, BindingError> {
    match binding.proto {
        6 => Ok(Proto::Tcp),
        17 => Ok(Proto::Udp),
        other => Err(BindingError::Protocol(other)),
    }
}

/// Returns the host's ports that a binding accepts.
fn accepted_ports(binding: &PortBinding) -> RangeInclusive<u16> {
    match binding.host_port {
        0 => DYNAMIC,
        first => first..=binding.host_port_end.max(first),
    }
}

/// Returns the host's port, if the binding leaves no choice.
fn fixed_port(binding: &PortBinding) -> Option<u16> {
    let (first, last) = accepted_ports(binding).into_inner();
    (first == last).then_some(first)
}

/// `claim` reserves a port if it is free, and otherwise returns its owner.
fn convert(
    binding: &PortBinding,
    first_dynamic: u16,
    mut claim: impl FnMut(Proto, u16) -> Option<String>,
) -> Result<ContainerPorts, BindingError> {
    let proto = protocol(binding)?;
    let addr = match binding.host_ip.as_str() {
        "" => None,
        text => Some(
            text.parse::<IpAddr>()
                .map_err(|_| BindingError::Address(text.to_owned()))?,
        ),
    };
    // The unspecified address means all addresses.
    let addr = addr.filter(|addr| !addr.is_unspecified());

    if let Some(port) = fixed_port(binding) {
        // Whether the port is in use is checked later.
        return Ok(ContainerPorts::one(proto, addr, port, binding.port));
    }

    let (first, last) = accepted_ports(binding).into_inner();
    let mut owner = String::new();
    let start = if binding.host_port == 0 {
        first_dynamic
    } else {
        first
    };
    for port in (start..=last).chain(first..start) {
        match claim(proto, port) {
            None => return Ok(ContainerPorts::one(proto, addr, port, binding.port)),
            Some(name) if port == last => owner = name,
            Some(_) => {}
        }
    }
    Err(BindingError::AllInUse {
        first,
        last,
        proto,
        owner,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_model::objects::{Application, Endpoint, PORTS_LABEL, PortReservation};
    use weft_model::view::Admitted;
    use weft_model::{AddressPlan, ClusterId, EndpointId, NodeId};

    fn empty_view() -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        View::empty(NodeId([0; 32]), cluster, plan)
    }

    fn port(proto: u8, host_ip: &str, (first, last): (u16, u16)) -> String {
        format!(
            r#"{{"Proto":{proto},"IP":"","Port":80,"HostIP":"{host_ip}","HostPort":{first},"HostPortEnd":{last}}}"#
        )
    }

    fn converted(portmap: &str) -> Result<Vec<String>, BindingError> {
        converted_in(&empty_view(), portmap)
    }

    fn converted_in(view: &View, portmap: &str) -> Result<Vec<String>, BindingError> {
        let options = Options::from([(PORTMAP.to_owned(), serde_json::from_str(portmap).unwrap())]);
        let ports = requested(view, &bindings(&options)?, |_, port| port != 61_001)?;
        Ok(ports.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn requested_ports_are_read_or_selected() {
        let converted_one = |text: String| converted(&format!("[{text}]"));
        assert_eq!(
            converted_one(port(6, "", (8080, 8080))).unwrap(),
            ["8080:80"]
        );
        assert_eq!(
            converted_one(port(17, "0.0.0.0", (53, 53))).unwrap(),
            ["53:80/udp"]
        );
        assert_eq!(
            converted_one(port(6, "::1", (80, 80))).unwrap(),
            ["[::1]:80:80"]
        );
        let two = [port(6, "", (8000, 8010)), port(6, "", (8000, 8010))].join(",");
        assert_eq!(
            converted(&format!("[{two}]")).unwrap(),
            ["8000:80", "8001:80"]
        );
        let chosen = [port(6, "", (0, 0)), port(6, "", (0, 0))].join(",");
        assert_eq!(
            converted(&format!("[{chosen}]")).unwrap(),
            ["61000:80", "61002:80"]
        );
        let one_of_one = [port(6, "", (8000, 8001)), port(6, "", (8000, 8001))].join(",");
        assert!(converted(&format!("[{one_of_one},{one_of_one}]")).is_err());
        assert!(converted_one(port(132, "", (80, 80))).is_err());
        assert_eq!(converted("[]").unwrap(), [""; 0]);
        assert_eq!(converted("null").unwrap(), [""; 0]);
    }

    #[test]
    fn reservations_of_a_host_that_may_not_publish_count_only_there() {
        let (own, other) = (empty_view().me, NodeId([1; 32]));
        for (host, may_publish, taken) in [(other, true, 1), (other, false, 0), (own, false, 1)] {
            let mut view = empty_view();
            let admitted = Admitted {
                by: None,
                may_publish,
                may_invite: true,
            };
            view.admissions.insert(host, admitted);
            let reservation = PortReservation {
                ports: Span::new(Proto::Tcp, 61_000, 1),
                addr: None,
                holder: Application::Project("shop".to_owned()),
            };
            view.reservations.push((host, reservation));
            assert_eq!(in_use(&view).len(), taken);
        }
    }

    #[test]
    fn fixed_ports_of_the_same_container_are_not_selected() {
        let ports = [port(6, "", (8000, 8010)), port(6, "", (8000, 8000))].join(",");
        assert_eq!(
            converted(&format!("[{ports}]")).unwrap(),
            ["8001:80", "8000:80"]
        );
    }

    #[test]
    fn ports_of_a_declared_service_are_not_selected_before_it_is_created() {
        for host in [empty_view().me, NodeId([1; 32])] {
            let mut view = empty_view();
            let mut endpoint = Endpoint::new(EndpointId([1; 8]), host, [10, 32, 0, 2].into());
            let labels = [(SERVICE_LABEL, "web"), (PORTS_LABEL, "61000:80")];
            endpoint.labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
            view.endpoints = vec![endpoint];
            view.derive_ports();

            let any = format!("[{}]", port(6, "", (0, 0)));
            assert_eq!(converted_in(&view, &any).unwrap(), ["61002:80"]);
        }
    }
}
