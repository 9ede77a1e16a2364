//! Finds the backends to which kube-proxy forwards a connection, for `weft why`. Services are read
//! for each question, because the packet filter does not need them.

use std::collections::BTreeSet;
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
    /// The address is an external IP or that of a load balancer, so other machines can use it.
    pub is_external: bool,
    /// All ports of the service.
    pub ports: Vec<Port>,
    /// The port that the client uses. `None` if the service lacks the requested one.
    pub port: Option<Port>,
    /// The DNS name for which an `ExternalName` service stands.
    pub external_name: Option<String>,
    /// Clients reach only the backends on their own node (`internalTrafficPolicy: Local`).
    pub is_local: bool,
    /// Other machines reach only the backends on the node that they use (`externalTrafficPolicy`).
    pub is_local_from_outside: bool,
    /// Backends that get new connections, of the address's IP version.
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
    #[serde(rename = "externalName")]
    external_name: Option<String>,
    #[serde(rename = "internalTrafficPolicy")]
    internal_traffic_policy: String,
    #[serde(rename = "externalTrafficPolicy")]
    external_traffic_policy: String,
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
    /// Like `ready`, but also for a backend that is terminating.
    serving: Option<bool>,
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
    let Some((service, mut route, target)) = select(&services, frontend, port) else {
        return Ok(None);
    };

    if let Some(target) = target {
        let label = format!("kubernetes.io/service-name={}", service.metadata.name);
        let path = format!(
            "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices?labelSelector={}",
            escaped(&service.metadata.namespace),
            escaped(&label)
        );
        let slices = api.list::<EndpointSlice>(&path).await?.items;
        let is_ipv6 = route.address.is_some_and(|ip| ip.is_ipv6());
        route.backends = backends(&slices, target);
        route.backends.retain(|at| at.is_ipv6() == is_ipv6);
    }
    Ok(Some(route))
}

/// The port of a service's backends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target<'a> {
    /// The port that the EndpointSlices list under this name.
    Named(&'a str),
    /// Without a ClusterIP nothing translates the port.
    Unchanged(u16),
}

/// Returns the service of a frontend, and its route without backends.
fn select<'a>(
    services: &'a [Service],
    frontend: Frontend<'_>,
    wanted: Option<Port>,
) -> Option<(&'a Service, Route, Option<Target<'a>>)> {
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

        let listed = found.and_then(|port| port.as_port(is_node_port));
        let (port, target) = if address.is_some() {
            (listed, found.map(|port| Target::Named(&port.name)))
        } else {
            let port = wanted.or(listed);
            (port, port.map(|port| Target::Unchanged(port.number)))
        };

        let ports = service.spec.ports.iter();
        let route = Route {
            service: format!("{}/{}", service.metadata.namespace, service.metadata.name),
            address,
            is_external: address.is_some_and(|ip| is_external(service, ip)),
            ports: ports.filter_map(|port| port.as_port(false)).collect(),
            port,
            external_name: service.spec.external_name.clone(),
            is_local: service.spec.internal_traffic_policy == "Local"
                && address.is_some_and(|ip| own.contains(&ip)),
            is_local_from_outside: service.spec.external_traffic_policy == "Local",
            backends: Vec::new(),
        };
        Some((service, route, target))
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

/// Returns the ready backends. Without any, kube-proxy uses those that are terminating.
fn backends(slices: &[EndpointSlice], target: Target<'_>) -> Vec<SocketAddr> {
    let mut ready = BTreeSet::new();
    let mut serving = BTreeSet::new();
    for slice in slices {
        let port = match target {
            Target::Unchanged(port) => Some(port),
            Target::Named(name) => {
                let mut ports = slice.ports.iter().flatten();
                ports
                    .find(|port| port.name == name)
                    .and_then(|port| port.port)
            }
        };

        for backend in slice.endpoints.iter().flatten() {
            // kube-proxy uses only the first address.
            let address = parsed(&backend.addresses).first().copied();
            let address = address.zip(port).map(SocketAddr::from);
            if backend.conditions.ready != Some(false) {
                ready.extend(address);
            } else if backend.conditions.serving == Some(true) {
                serving.extend(address);
            }
        }
    }

    let is_translated = matches!(target, Target::Named(_));
    if ready.is_empty() && is_translated {
        return serving.into_iter().collect();
    }
    ready.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use weft_model::isolation::Transport;

    use super::*;

    /// Returns the backends that a client reaches at a TCP port, if a service has the frontend.
    fn reached(
        spec: &Value,
        frontend: Frontend<'_>,
        number: u16,
        conditions: &Value,
    ) -> Option<String> {
        let service = json!([{"metadata": {"namespace": "shop", "name": "db"}, "spec": spec}]);
        let services: Vec<Service> = serde_json::from_value(service).unwrap();
        let slice = json!([{
            "endpoints": [{"addresses": ["10.32.0.7"], "conditions": conditions}],
            "ports": [{"name": "sql", "port": 5432}],
        }]);
        let slices: Vec<EndpointSlice> = serde_json::from_value(slice).unwrap();

        let transport = Transport::Tcp;
        let (_, _, target) = select(&services, frontend, Some(Port { transport, number }))?;
        let backends = target.map(|target| backends(&slices, target));
        Some(format!("{:?}", backends.unwrap_or_default()))
    }

    #[test]
    fn ports_are_translated_unless_the_service_is_headless() {
        let ports = json!([{"name": "sql", "port": 80, "nodePort": 30080}]);
        let usual =
            json!({"clusterIPs": ["10.96.0.9"], "externalIPs": ["192.0.2.9"], "ports": ports});
        let headless = json!({"clusterIPs": ["None"], "ports": ports});
        let name = Frontend::named("db.shop.svc.cluster.local").unwrap();
        let address = |text: &str| Frontend::Address(text.parse().unwrap());
        let node = Frontend::Node([192, 0, 2, 1].into());

        for (spec, frontend, port, expected) in [
            (&usual, name, 80, Some("[10.32.0.7:5432]")),
            (&usual, address("10.96.0.9"), 81, Some("[]")),
            (&usual, address("192.0.2.9"), 80, Some("[10.32.0.7:5432]")),
            (&usual, address("192.0.2.9"), 81, None),
            (&usual, node, 30080, Some("[10.32.0.7:5432]")),
            (&usual, node, 80, None),
            (&headless, name, 81, Some("[10.32.0.7:81]")),
        ] {
            let found = reached(spec, frontend, port, &json!({}));
            assert_eq!(found.as_deref(), expected, "{frontend:?} {port}");
        }

        let ending = json!({"ready": false, "serving": true});
        assert_eq!(
            reached(&usual, name, 80, &ending).unwrap(),
            "[10.32.0.7:5432]"
        );
        assert_eq!(
            reached(&usual, name, 80, &json!({"ready": false})).unwrap(),
            "[]"
        );
    }
}
