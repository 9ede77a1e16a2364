//! Warnings for published ports that a host closes. A host's records have the cells of its table,
//! so one range can have many of them.

use std::collections::BTreeMap;

use weft_model::objects::{ClosedPorts, Obstacle, Service};
use weft_model::view::View;

use super::{DaemonWarning, named};

/// Returns the warnings for the ports that these services publish, and that a host closes for a
/// selected reason.
pub(crate) fn ports_held<'a>(
    view: &View,
    services: impl IntoIterator<Item = &'a Service>,
    is_selected: fn(&Obstacle) -> bool,
) -> Vec<DaemonWarning> {
    let mut by_range: BTreeMap<_, BTreeMap<u16, &ClosedPorts>> = BTreeMap::new();
    for service in services {
        let records = view.closed_ports.iter();
        for (node, closed) in records.filter(|(_, closed)| is_selected(&closed.obstacle)) {
            for port in closed.of_service(service) {
                let range = service.range_around(closed.ports.proto, port);
                let key = (&service.spec.name, range, node, closed.at);
                by_range.entry(key).or_default().insert(port, closed);
            }
        }
    }

    let mut warnings = Vec::new();
    for ((service, range, node, _), pieces) in by_range {
        warnings.extend(
            joined(pieces)
                .into_iter()
                .map(|(port, owner)| DaemonWarning::PortHeld {
                    service: service.clone(),
                    node: named(view, node),
                    port,
                    proto: range.proto,
                    owner,
                }),
        );
    }
    warnings
}

/// Joins the pieces of one range that have the same remedy. Each piece has its first port.
fn joined(pieces: BTreeMap<u16, &ClosedPorts>) -> Vec<(u16, ClosedPorts)> {
    let mut all: Vec<(u16, ClosedPorts)> = Vec::new();
    for (port, next) in pieces {
        match all
            .iter_mut()
            .find(|(_, earlier)| has_same_remedy(earlier, next))
        {
            Some((_, earlier)) => earlier.ports.last = earlier.ports.last.max(next.ports.last),
            None => all.push((port, next.clone())),
        }
    }
    all
}

fn has_same_remedy(earlier: &ClosedPorts, next: &ClosedPorts) -> bool {
    earlier.obstacle == next.obstacle
        && match next.obstacle {
            // Users must learn each port that a program has.
            Obstacle::Program(_) | Obstacle::UnknownProgram => false,
            // The advised command must not release the ports in between.
            Obstacle::Reserved(_) => {
                earlier.ports.precedes(&next.ports) || earlier.ports.meets(&next.ports).is_some()
            }
            _ => true,
        }
}

#[cfg(test)]
mod tests {
    use weft_model::objects::{Application, Endpoint, Span, read_container_ports};
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId, Proto};

    use super::*;

    /// Returns the warnings for a container with these ports, if the host closes these pieces.
    fn warnings(ports: &str, pieces: &[(u16, u16)], obstacle: &Obstacle) -> Vec<String> {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(NodeId([1; 32]), cluster, plan);
        let mut container = Endpoint::new(EndpointId([1; 8]), view.me, [10, 32, 0, 1].into());
        container.names = vec![Label::parse("wide").unwrap()];
        container.set_published_ports(&read_container_ports(ports).unwrap());
        view.endpoints.push(container);
        view.derive_ports();

        for &(first, count) in pieces {
            let ports = Span::new(Proto::Tcp, first, count);
            view.closed_ports
                .push((view.me, ClosedPorts::new(ports, None, obstacle.clone())));
        }
        let all = ports_held(&view, view.publishing(), |_| true);
        all.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn range_in_pieces_has_one_warning() {
        let pieces = [(8000, 2), (8003, 500), (8504, 497), (10_000, 1001)];
        let found = warnings(
            "8000-9000:8000-9000,10000-11000:10000-11000",
            &pieces,
            &Obstacle::TooLong,
        );
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("published port 8000/tcp"), "{found:?}");
        assert!(
            found[1].starts_with("published port 10000/tcp"),
            "{found:?}"
        );
    }

    #[test]
    fn one_command_releases_consecutive_pieces_and_nothing_between_them() {
        let reserved = Obstacle::Reserved(Application::Project("shop".to_owned()));
        let pieces = [(8000, 1), (8001, 1), (8002, 1), (8004, 1)];
        let found = warnings("8000-8004:80-84", &pieces, &reserved);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].ends_with("release 8000-8002/tcp"), "{found:?}");
        assert!(found[1].ends_with("release 8004/tcp"), "{found:?}");
    }

    #[test]
    fn each_port_of_a_program_is_named() {
        let pieces = [(8000, 1), (8001, 1)];
        let found = warnings("8000-9000:8000-9000", &pieces, &Obstacle::UnknownProgram);
        assert_eq!(found.len(), 2, "{found:?}");
    }
}
