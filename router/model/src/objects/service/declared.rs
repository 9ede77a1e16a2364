//! Services that are declared by labels of containers: `weft.service` names the service,
//! `weft.ports` lists its ports and `weft.check` is its health check. The containers of one
//! application with the label, on any host, are its backends. The service exists as long as one of
//! them does.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::ports::parse_ports;
use super::{
    Check, ContainerPorts, HealthCheck, PortError, Service, ServicePort, ServiceSpec, Span,
};
use crate::objects::Endpoint;
use crate::{Label, ServiceName};

/// Label with the name of the service.
pub const SERVICE_LABEL: &str = "weft.service";
/// Label with its ports: `80`, `53/udp`, `8000-8010`, or `8080:80` to publish port 80 as 8080 on
/// the hosts.
pub const PORTS_LABEL: &str = "weft.ports";

/// Label whose value `all` opens the service to the containers of all applications.
pub const SCOPE_LABEL: &str = "weft.service-scope";
pub(crate) const SCOPE_ALL: &str = "all";

/// Label with its [`Check`].
pub const CHECK_LABEL: &str = "weft.check";
/// Name under which hosts report the result of [`Endpoint::own_check`].
const OWN_CHECK: &str = "weft-check";

/// Selector of a declared service.
pub fn declared_selector(name: &ServiceName) -> BTreeMap<String, String> {
    BTreeMap::from([(SERVICE_LABEL.to_owned(), name.to_string())])
}

/// Whether the service is declared by containers.
pub fn is_declared(service: &ServiceSpec) -> bool {
    let label = service.selector.get(SERVICE_LABEL);
    service.selector.len() == 1 && label.is_some_and(|name| name == service.name.as_str())
}

/// Services that these endpoints declare, each with the ports of all its containers.
pub fn declared_services<'a>(
    endpoints: impl IntoIterator<Item = &'a Endpoint>,
) -> BTreeMap<ServiceName, Vec<ServicePort>> {
    let mut services: BTreeMap<ServiceName, Vec<ServicePort>> = BTreeMap::new();
    for endpoint in endpoints {
        let name = endpoint.declared_service();
        let Some(name) = name.and_then(|name| Label::parse(name).ok()) else {
            continue;
        };
        let ports = services.entry(name).or_default();
        // Invalid lists are ignored: another host accepted them, or somebody wrote them by hand.
        for port in endpoint.declaration().ports.iter().flatten() {
            add(ports, port.clone());
        }
    }

    services.retain(|_, ports| !ports.is_empty());
    for ports in services.values_mut() {
        ports.sort();
    }
    services
}

/// Returns stand-ins for the published ports that these endpoints declare, but that the `recorded`
/// service with that name lacks.
pub(crate) fn unrecorded_services<'a>(
    endpoints: impl Iterator<Item = &'a Endpoint>,
    recorded: impl Fn(&ServiceName) -> Vec<Span>,
) -> Vec<Service> {
    let mut services = Vec::new();
    for (name, mut ports) in declared_services(endpoints) {
        let recorded = recorded(&name);
        for port in &mut ports {
            let is_recorded = |first| recorded.iter().any(|span| span.has(port.proto, first));
            port.publish.retain(|at| !is_recorded(at.port));
        }

        ports.retain(|port| !port.publish.is_empty());
        if !ports.is_empty() {
            let spec = ServiceSpec {
                selector: declared_selector(&name),
                ..ServiceSpec::new(name, ports)
            };
            services.push(spec.at(Ipv4Addr::UNSPECIFIED));
        }
    }
    services
}

/// Health check that containers declare for a service: the first valid one.
pub fn declared_check<'a>(
    endpoints: impl IntoIterator<Item = &'a Endpoint>,
    service: &ServiceName,
) -> Option<Check> {
    endpoints
        .into_iter()
        .filter(|endpoint| endpoint.declared_service() == Some(service.as_str()))
        .filter_map(|endpoint| endpoint.declaration().check.clone())
        .find(|check| *check != Check::None)
}

impl Endpoint {
    /// Whether it opens the service that it declares to all applications.
    pub fn shares_service(&self) -> bool {
        self.labels
            .get(SCOPE_LABEL)
            .is_some_and(|scope| scope == SCOPE_ALL)
    }

    /// Returns a stand-in for a service with the check of a container that declares no service. The
    /// check uses the first port of `weft.ports`, or else the first published one.
    pub fn own_check(&self) -> Option<Service> {
        let declaration = self.declaration();
        if declaration.service.is_some() {
            return None;
        }
        let check = declaration.check.clone()?;
        let ports = declaration.check_ports.clone()?;

        let needs_port = !matches!(check, Check::Engine | Check::None);
        let health = HealthCheck::new(check);
        if needs_port && health.checked_port(&ports).is_none() {
            return None;
        }

        let spec = ServiceSpec {
            health: Some(health).filter(|health| health.check != Check::None),
            ..ServiceSpec::new(Label::parse(OWN_CHECK).ok()?, ports)
        };
        Some(spec.at(self.ip))
    }
}

pub fn read_declared_ports(text: &str) -> Result<Vec<ServicePort>, PortError> {
    let mut ports = Vec::new();
    let parts = text.split(',').map(str::trim);
    for part in parts.filter(|part| !part.is_empty()) {
        let port = if part.contains(':') {
            let requested: ContainerPorts = part.parse()?;
            requested.behind(requested.target)
        } else {
            parse_ports(part)?
        };
        add(&mut ports, port);
    }
    Ok(ports)
}

/// Adds a port, or only its published host ports if the service has it already.
fn add(ports: &mut Vec<ServicePort>, port: ServicePort) {
    match ports.iter_mut().find(|known| known.span() == port.span()) {
        None => ports.push(port),
        Some(known) => {
            known.publish.extend(port.publish);
            known.publish.sort();
            known.publish.dedup();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EndpointId, NodeId, Proto};

    fn container(id: u8, labels: &[(&str, &str)]) -> Endpoint {
        let mut endpoint = Endpoint::new(
            EndpointId([id; 8]),
            NodeId([id; 32]),
            [10, 32, 0, id].into(),
        );
        let owned = labels
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        endpoint.labels = owned.collect();
        endpoint
    }

    #[test]
    fn containers_of_all_hosts_declare_one_service() {
        let endpoints = [
            container(1, &[(SERVICE_LABEL, "web"), (PORTS_LABEL, "8080:80")]),
            container(2, &[(SERVICE_LABEL, "web"), (PORTS_LABEL, "80, 53/udp")]),
            container(3, &[(SERVICE_LABEL, "bare")]),
            container(4, &[("tier", "front")]),
        ];
        let services = declared_services(&endpoints);
        let web = &services[&Label::parse("web").unwrap()];
        let http = ServicePort::new(Proto::Tcp, 80).published(None, 8080);
        assert_eq!(web, &[http, ServicePort::new(Proto::Udp, 53)]);
        assert_eq!(services.len(), 1);
        assert!(read_declared_ports("eighty").is_err());
    }

    #[test]
    fn the_first_valid_check_applies_to_all_containers() {
        let with = |id, check| container(id, &[(SERVICE_LABEL, "web"), (CHECK_LABEL, check)]);
        let endpoints = [
            container(1, &[(SERVICE_LABEL, "web")]),
            with(2, "no such check"),
            with(3, "http:/ready"),
        ];
        let check = |service| declared_check(&endpoints, &Label::parse(service).unwrap());
        assert_eq!(check("web").unwrap().to_string(), "http:/ready");
        assert_eq!(check("shop"), None);
    }
}
