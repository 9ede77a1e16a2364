//! Finds containers whose published port leads to another container of this host.
//!
//! weft refuses to start such a container if it can. But Docker tells the name of a container only
//! once it runs, so two that start together may be replicas, which share their port.

use weft_model::objects::{Endpoint, Published, Service, is_declared};
use weft_model::reach::{self, PublishedPorts};
use weft_model::view::View;

use crate::warning::stack::StackWarning;

/// Returns one warning for each group of replicas that has lost a port.
pub fn warnings(view: &View) -> Vec<StackWarning> {
    if !reach::has_port_conflicts(view) {
        return Vec::new();
    }

    let taken = reach::published(view);
    let warnings = view.container_ports.iter().filter_map(|service| {
        let container = named_here(view, service)?;
        let wanted = service.spec.published().map(|(port, _)| port);
        let mut lost = wanted.flat_map(|wanted| lost_to(&taken, service, wanted));
        lost.find_map(|(port, holder)| {
            let is_from_labels = holder.is_of_containers() || is_declared(&holder.spec);
            if !is_from_labels || holder.selects(container) {
                return None;
            }

            Some(StackWarning::PortLost {
                container: container.called(),
                port: port.port,
                proto: port.proto,
                owner: named_here(view, holder)?.called(),
            })
        })
    });
    warnings.collect()
}

/// Returns the other services that have some of the `wanted` ports, each with the first of these.
fn lost_to<'a>(
    taken: &PublishedPorts<'a>,
    service: &Service,
    wanted: Published,
) -> Vec<(Published, &'a Service)> {
    let is_other = |holder: &Service| !std::ptr::eq(holder, service);

    // A single port comes before any range around it.
    if let Some(&(holder, _)) = taken.get(&wanted).filter(|_| !wanted.is_range()) {
        return Vec::from_iter(is_other(holder).then_some((wanted, holder)));
    }

    let others = taken
        .iter()
        .filter(|(ports, (holder, _))| ports.addr == wanted.addr && is_other(holder));
    let overlapping = others.filter_map(|(ports, &(holder, _))| {
        let first = ports.span().meets(&wanted.span())?;
        Some((Published::one(wanted.proto, wanted.addr, first), holder))
    });
    overlapping.collect()
}

/// Returns a container of the service on this host. One without a name may still become a replica.
fn named_here<'a>(view: &'a View, service: &Service) -> Option<&'a Endpoint> {
    let mut containers = view.selected(service).into_iter();
    containers.find(|container| container.node == view.me && !container.names.is_empty())
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{PUBLISH_LABEL, services_of_containers};
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId};

    use super::*;

    const HERE: NodeId = NodeId([1; 32]);
    const THERE: NodeId = NodeId([2; 32]);

    /// Returns the warnings for containers with these hosts, names and ports.
    fn warnings_for(containers: &[(NodeId, &str, &str)]) -> Vec<String> {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let mut view = View::empty(HERE, cluster, plan);
        for (&(node, name, ports), nth) in containers.iter().zip(1..) {
            let mut container = Endpoint::new(EndpointId([nth; 8]), node, [10, 32, 0, nth].into());
            container.names = Label::parse(name).into_iter().collect();
            container.labels = [(PUBLISH_LABEL.to_owned(), ports.to_owned())].into();
            view.endpoints.push(container);
        }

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
        ] {
            let found = warnings_for(&[(HERE, "one", one), (HERE, "two", two)]);
            let start = "port 8080/tcp of container two leads to container one;";
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(found[0].starts_with(start), "{found:?}");
        }
    }

    #[test]
    fn replicas_other_hosts_and_starting_containers_are_not_reported() {
        for other in [(HERE, "one"), (THERE, "two"), (HERE, "")] {
            let found = warnings_for(&[(HERE, "one", "8080:80"), (other.0, other.1, "8080:80")]);
            assert_eq!(found, [""; 0], "{other:?}");
        }
    }
}
