//! Finds containers whose published port leads to another container of this host.
//!
//! weft refuses to start such a container if it can. But Docker tells the name of a container only
//! once it runs, so two that start together may be replicas, which share their port.

use weft_model::objects::{Endpoint, Service};
use weft_model::reach;
use weft_model::view::View;

use super::container_ports::holder_of;
use crate::warning::stack::StackWarning;

/// Returns one warning for each group of replicas that has lost a port.
pub fn warnings(view: &View) -> Vec<StackWarning> {
    if !reach::has_port_conflicts(view) {
        return Vec::new();
    }

    let taken = reach::published(view);
    let warnings = view.container_ports.iter().filter_map(|service| {
        let container = named_here(view, service)?;
        service.spec.published().find_map(|(port, _)| {
            let holder = holder_of(&taken, &port).filter(|holder| holder.is_of_containers())?;
            if holder.selects(container) {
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
        for ports in ["8080:80", "8080-8090:80-90"] {
            let found = warnings_for(&[(HERE, "one", ports), (HERE, "two", ports)]);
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
