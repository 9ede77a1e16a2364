//! Finds containers of this host that have lost a published port to another container.
//!
//! weft refuses to start such a container if it can. But Docker tells the name of a container only
//! once it runs, so two that start together may be replicas, which share their port.

use weft_model::objects::{ContainerPorts, Endpoint, Service, Span, is_declared};
use weft_model::reach::{self, PublishedPorts};
use weft_model::view::View;

use crate::warning::DaemonWarning;
use crate::warning::stack::StackWarning;

/// Returns one warning for each group of replicas that has lost a port, and for each lost range.
pub fn warnings(view: &View) -> Vec<DaemonWarning> {
    let taken = reach::published(view);
    let services = view.container_ports.iter();
    let ports = services.filter_map(|service| first_loss(view, &taken, service));

    let containers = view.own_endpoints().filter(|e| e.is_workload());
    let ranges = containers.flat_map(|container| lost_ranges(view, container));
    ports.chain(ranges).map(DaemonWarning::Stack).collect()
}

/// Warns of ranges that no service has. The ports of all containers share one virtual address, and
/// a long range can't move to other ports there.
fn lost_ranges(view: &View, container: &Endpoint) -> Vec<StackWarning> {
    let is_served = |range: &ContainerPorts| {
        let span = Span::new(range.proto, range.port, range.count);
        let own = view.container_ports.iter().filter(|s| s.selects(container));
        own.flat_map(|service| service.spec.published())
            .any(|(ports, _)| ports.addr == range.addr && ports.span().meets(&span).is_some())
    };

    let requested = container.published_ports().iter();
    let lost = requested.filter(|ports| ports.count > 1 && !is_served(ports));
    let warnings = lost.map(|range| StackWarning::LabelIgnored {
        container: container.called(),
        label: format!("the published range {range}"),
        why: "it overlaps other published ports; choose a range that no container uses".to_owned(),
    });
    warnings.collect()
}

/// Returns a warning about the first port of the service that leads to an unrelated container.
fn first_loss(view: &View, taken: &PublishedPorts<'_>, service: &Service) -> Option<StackWarning> {
    let container = named_here(view, service)?;

    for (wanted, _) in service.spec.published() {
        // Placeholders report conflicts between one address and all addresses.
        let holders = reach::holders_of(taken, wanted).into_iter();
        for (port, holder) in holders.filter(|(port, _)| port.addr == wanted.addr) {
            let is_from_labels = holder.is_of_containers() || is_declared(&holder.spec);
            if !is_from_labels || holder.selects(container) {
                continue;
            }

            if let Some(owner) = named_here(view, holder) {
                return Some(StackWarning::PortLost {
                    container: container.called(),
                    port: port.port,
                    proto: port.proto,
                    owner: owner.called(),
                });
            }
        }
    }
    None
}

/// Returns a container of the service on this host. One without a name may still become a replica.
fn named_here<'a>(view: &'a View, service: &Service) -> Option<&'a Endpoint> {
    let mut containers = view.selected(service).into_iter();
    containers.find(|container| container.node == view.me && !container.names.is_empty())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::objects::{
        PORTS_LABEL, PUBLISH_LABEL, SERVICE_LABEL, ServiceSpec, declared_services,
        services_of_containers,
    };
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId};

    use super::*;

    const HERE: NodeId = NodeId([1; 32]);
    const THERE: NodeId = NodeId([2; 32]);

    /// Returns a view of containers with these hosts, names and ports.
    fn view_of(containers: &[(NodeId, &str, &str)]) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(HERE, cluster, plan);
        for (&(node, name, ports), nth) in containers.iter().zip(1..) {
            let mut container = Endpoint::new(EndpointId([nth; 8]), node, [10, 32, 0, nth].into());
            container.names = Label::parse(name).into_iter().collect();
            container.labels = [(PUBLISH_LABEL.to_owned(), ports.to_owned())].into();
            view.endpoints.push(container);
        }
        view
    }

    fn warnings_in(mut view: View) -> Vec<String> {
        let vip = view.plan.container_ports4();
        view.container_ports = services_of_containers(&HERE, vip, &view.endpoints, &[]);
        warnings(&view).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn second_container_with_a_port_is_reported() {
        for (one, two) in [
            ("8080:80", "8080:80"),
            ("8080-8090:80-90", "8080-8090:80-90"),
            ("8080:80", "8075-8085:75-85"),
            ("8075-8085:75-85", "8080:80"),
            ("8080-8090:80-90", "8070-8085:70-85"),
            ("8000-9000:8000-9000", "127.0.0.1:8080:80,8080:80"),
            ("8000-9000:8000-9000", "8080:80"),
            ("8080:80", "8075-8085:8075-8085"),
            ("8080-9000:8080-9000", "8000-8100:8000-8100"),
        ] {
            let found = warnings_in(view_of(&[(HERE, "one", one), (HERE, "two", two)]));
            let start = "port 8080/tcp of container two leads to container one;";
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(found[0].starts_with(start), "{found:?}");
        }
    }

    #[test]
    fn long_range_around_a_published_port_is_reported() {
        let range = (HERE, "two", "8000-9000:8000-9000");
        for port in ["8080:80", "127.0.0.1:8080:80"] {
            let found = warnings_in(view_of(&[(HERE, "one", port), range]));
            let start = "the published range 8000-9000:8000-9000 of container two has no effect";
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(found[0].starts_with(start), "{found:?}");
        }

        let found = warnings_in(view_of(&[(THERE, "one", "8080:80"), range]));
        assert_eq!(found, [""; 0]);
    }

    #[test]
    fn port_that_a_declared_service_has_is_reported() {
        let mut view = view_of(&[(HERE, "one", ""), (HERE, "two", "8080:80")]);
        let labels = [(SERVICE_LABEL, "web"), (PORTS_LABEL, "8080:80")];
        view.endpoints[0].labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into();

        let (name, ports) = declared_services(&view.endpoints).pop_first().unwrap();
        let mut spec = ServiceSpec::new(name, ports);
        spec.selector = [(SERVICE_LABEL.to_owned(), "web".to_owned())].into();
        view.services = vec![Arc::new(spec.at([10, 47, 0, 1].into()))];

        let found = warnings_in(view);
        let start = "port 8080/tcp of container two leads to container one;";
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with(start), "{found:?}");
    }

    #[test]
    fn replicas_other_hosts_and_starting_containers_are_not_reported() {
        for other in [(HERE, "one"), (THERE, "two"), (HERE, "")] {
            let view = view_of(&[(HERE, "one", "8080:80"), (other.0, other.1, "8080:80")]);
            assert_eq!(warnings_in(view), [""; 0], "{other:?}");
        }
    }
}
