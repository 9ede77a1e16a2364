//! Finds the backends to which kube-proxy forwards a connection, for `weft why`. Services are read
//! for each question, because the packet filter does not need them.

use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;
use weft_model::isolation::Port;

use crate::client::{ApiClient, RequestError, escaped};
use crate::objects::{Address, Object, Protocol};

/// The destination that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frontend<'a> {
    Name {
        namespace: &'a str,
        name: &'a str,
    },
    /// A ClusterIP, an external IP or the address of a load balancer.
    Address(IpAddr),
    /// An address of the client's own node, at which a NodePort may be open.
    Node(IpAddr),
}

impl<'a> Frontend<'a> {
    /// Parses `NAME.NAMESPACE.svc`, with any cluster domain after it.
    pub fn named(input: &'a str) -> Option<Self> {
        let mut parts = input.split('.');
        let name = parts.next()?;
        let namespace = parts.next()?;
        (parts.next()? == "svc").then_some(Self::Name { namespace, name })
    }
}

/// A service, and the part of it that a client reaches.
#[derive(Debug, PartialEq, Eq)]
pub struct Route {
    /// `NAMESPACE/NAME`
    pub service: String,
    /// `None` for a service without a ClusterIP, whose name stands for its backends.
    pub address: Option<IpAddr>,
    /// All ports of the service.
    pub ports: Vec<Port>,
    /// The port that the client uses. `None` if the service lacks the requested one.
    pub port: Option<Port>,
    /// Backends that are ready, of the address's IP version.
    pub backends: Vec<SocketAddr>,
}

type Service = Object<ServiceSpec, ServiceStatus>;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ServiceSpec {
    #[serde(rename = "clusterIPs")]
    cluster_ips: Vec<String>,
    #[serde(rename = "externalIPs")]
    external_ips: Vec<String>,
    ports: Vec<ServicePort>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceStatus {
    load_balancer: LoadBalancer,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LoadBalancer {
    ingress: Vec<Address>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServicePort {
    name: String,
    protocol: Protocol,
    port: Option<u16>,
    node_port: Option<u16>,
}

#[derive(Debug, Deserialize)]
struct EndpointSlice {
    endpoints: Option<Vec<Backend>>,
    ports: Option<Vec<ServicePort>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Backend {
    addresses: Vec<String>,
    conditions: Conditions,
}

#[derive(Debug, Default, Deserialize)]
struct Conditions {
    /// Counts as true if it is missing.
    ready: Option<bool>,
}

/// Returns `None` if no service has this frontend. Without a port, a named service's first one is
/// taken.
pub async fn find(
    api: &ApiClient,
    frontend: Frontend<'_>,
    port: Option<Port>,
) -> Result<Option<Route>, RequestError> {
    let path = match frontend {
        Frontend::Name { namespace, .. } => {
            format!("/api/v1/namespaces/{}/services", escaped(namespace))
        }
        Frontend::Address(_) | Frontend::Node(_) => "/api/v1/services".to_owned(),
    };
    let services = api.list::<Service>(&path).await?.items;
    let Some((service, mut route, port_name)) = select(&services, frontend, port) else {
        return Ok(None);
    };

    if let Some(port_name) = port_name {
        let label = format!("kubernetes.io/service-name={}", service.metadata.name);
        let path = format!(
            "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices?labelSelector={}",
            escaped(&service.metadata.namespace),
            escaped(&label)
        );
        let slices = api.list::<EndpointSlice>(&path).await?.items;
        let is_ipv6 = route.address.is_some_and(|ip| ip.is_ipv6());
        route.backends = backends(&slices, port_name);
        route.backends.retain(|at| at.is_ipv6() == is_ipv6);
    }
    Ok(Some(route))
}

/// Returns the service of a frontend, its route without backends, and the name of the port.
fn select<'a>(
    services: &'a [Service],
    frontend: Frontend<'_>,
    wanted: Option<Port>,
) -> Option<(&'a Service, Route, Option<&'a str>)> {
    services.iter().find_map(|service| {
        let is_node_port = matches!(frontend, Frontend::Node(_));
        let mut ports = service.spec.ports.iter();
        let found = ports.find(|port| match (wanted, frontend) {
            (None, Frontend::Name { .. }) => true,
            (None, _) => false,
            (Some(_), _) => port.as_port(is_node_port) == wanted,
        });

        let own = parsed(&service.spec.cluster_ips);
        let address = match frontend {
            Frontend::Name { name, .. } if name == service.metadata.name => own.first().copied(),
            Frontend::Address(ip) if own.contains(&ip) => Some(ip),
            // Several services can share these addresses.
            Frontend::Address(ip) if found.is_some() && is_external(service, ip) => Some(ip),
            Frontend::Node(ip) if found.is_some() => Some(ip),
            _ => return None,
        };

        let ports = service.spec.ports.iter();
        let route = Route {
            service: format!("{}/{}", service.metadata.namespace, service.metadata.name),
            address,
            ports: ports.filter_map(|port| port.as_port(false)).collect(),
            port: found.and_then(|port| port.as_port(is_node_port)),
            backends: Vec::new(),
        };
        Some((service, route, found.map(|port| port.name.as_str())))
    })
}

impl ServicePort {
    fn as_port(&self, is_node_port: bool) -> Option<Port> {
        Some(Port {
            transport: self.protocol.transport()?,
            number: if is_node_port {
                self.node_port?
            } else {
                self.port?
            },
        })
    }
}

fn is_external(service: &Service, ip: IpAddr) -> bool {
    let mut balancers = service.status.load_balancer.ingress.iter();
    parsed(&service.spec.external_ips).contains(&ip) || balancers.any(|at| at.ip() == Some(ip))
}

fn parsed(addresses: &[String]) -> Vec<IpAddr> {
    addresses.iter().filter_map(|ip| ip.parse().ok()).collect()
}

fn backends(slices: &[EndpointSlice], port_name: &str) -> Vec<SocketAddr> {
    let mut backends = Vec::new();
    for slice in slices {
        let mut ports = slice.ports.iter().flatten();
        let Some(port) = ports
            .find(|port| port.name == port_name)
            .and_then(|port| port.port)
        else {
            continue;
        };

        for backend in slice.endpoints.iter().flatten() {
            // kube-proxy uses only the first address.
            if let Some(ip) = parsed(&backend.addresses).first()
                && backend.conditions.ready != Some(false)
            {
                backends.push(SocketAddr::new(*ip, port));
            }
        }
    }
    backends.sort();
    backends.dedup();
    backends
}
