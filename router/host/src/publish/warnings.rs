//! Warnings about this host's table of ports. Its closed ports are in records, so that all hosts
//! warn of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_model::Label;
use weft_model::objects::{
    Endpoint, SERVICE_LABEL, ServiceSpec, declared_selector, declared_services,
};
use weft_model::ports::{Claimant, PortTable, Refusal, Refused};
use weft_model::view::View;

use super::is_here;
use crate::warning::DaemonWarning;
use crate::warning::stack::{PortLoss, StackWarning};

pub fn warnings(view: &View, table: &PortTable<'_>) -> Vec<DaemonWarning> {
    // One warning for each group of replicas is enough.
    let mut lost = BTreeMap::new();
    for refused in &table.refused {
        if let Some(warning) = loss(view, refused) {
            lost.entry(refused.claim.by.title()).or_insert(warning);
        }
    }

    let own = lost.into_values().chain(unrecorded(view, table));
    own.map(DaemonWarning::Stack)
        .chain(unheld_addresses(view))
        .collect()
}

/// Warns of this host's containers whose declared service can't get a record with their ports.
fn unrecorded(view: &View, table: &PortTable<'_>) -> Vec<StackWarning> {
    let claimants = table.refused.iter().map(|refused| &refused.claim.by);
    let waiting = claimants.filter(|by| by.service.is_declared() && !by.service.is_routed());
    let containers: BTreeMap<_, _> = waiting
        .flat_map(|by| by.containers_on(view.me))
        .map(|container| (container.id, container))
        .collect();
    containers
        .into_values()
        .filter_map(|container| refused_record(view, container))
        .collect()
}

/// Returns `None` if the record is only late, or if it lacks the port of another container.
fn refused_record(view: &View, container: &Endpoint) -> Option<StackWarning> {
    let (name, ports) = declared_services([container]).pop_first()?;
    let label = view
        .service(name.as_str())
        .map_or(SERVICE_LABEL, |_| "a published port");
    let wanted = ServiceSpec {
        selector: declared_selector(&name),
        ..ServiceSpec::new(name, ports)
    };

    // A container without a name may still declare this service.
    let rivals = view.endpoints.iter();
    let rivals = rivals.filter(|e| !e.names.is_empty() && view.answers(&e.node));
    let conflict = wanted.check_record(&view.services, rivals).err()?;
    Some(StackWarning::LabelIgnored {
        container: container.called(),
        label: label.to_owned(),
        why: conflict.to_string(),
    })
}

/// Warns if a port leads to another application, although users expect this one here.
fn loss(view: &View, refused: &Refused<'_>) -> Option<StackWarning> {
    let Refused {
        place,
        claim,
        reason,
    } = refused;
    let Refusal::LostTo {
        winner, is_barred, ..
    } = reason
    else {
        return None;
    };

    let is_expected = claim.by.runs_on(view.me) || claim.place.addr.is_some();
    let is_local_winner = winner.by.runs_on(view.me) && !winner.by.service.is_created();
    // Others may have one address of a port that is published at all, as with a floating address.
    let is_intended = claim.place.addr != place.addr && !is_local_winner;
    // A container without a name may still become a replica.
    let is_rival =
        claim.by.is_described() && !winner.by.is_anonymous() && claim.by.is_rival_of(&winner.by);
    if !is_expected || is_intended || !is_rival || !place.addr.is_none_or(is_here) {
        return None;
    }

    let cause = if winner.by.service.is_created() {
        PortLoss::ToService
    } else if *is_barred && !is_local_winner {
        PortLoss::Reserved
    } else {
        PortLoss::ToContainer
    };
    Some(StackWarning::PortLost {
        container: container_of(view, &claim.by),
        port: place.port,
        proto: place.proto,
        owner: match cause {
            PortLoss::ToService => winner.by.service.spec.name.clone(),
            _ => container_of(view, &winner.by),
        },
        address: place.addr,
        cause,
    })
}

/// Returns the name of a container, preferably of this host.
fn container_of(view: &View, claimant: &Claimant<'_>) -> Label {
    let container = claimant
        .containers()
        .iter()
        .min_by_key(|e| e.node != view.me);
    container.map_or_else(|| claimant.service.spec.name.clone(), |e| e.called())
}

/// Warns of ports that are published at an address which no host has. That is no error, because the
/// address may be a floating one. Members don't announce the addresses of their bridges and VPNs,
/// so hosts without a backend leave the warning to others.
fn unheld_addresses(view: &View) -> Vec<DaemonWarning> {
    let is_held =
        |addr: &IpAddr| view.members.iter().any(|m| m.host_addrs.contains(addr)) || is_here(*addr);

    let mut warnings = Vec::new();
    for service in view.publishing() {
        let addresses: BTreeSet<IpAddr> = service
            .spec
            .published()
            .filter_map(|(port, _)| port.addr)
            .collect();
        for address in addresses.into_iter().filter(|addr| !is_held(addr)) {
            let backends = view.selected(service);
            if backends.is_empty() || backends.iter().any(|e| e.node == view.me) {
                let service = service.spec.name.clone();
                warnings.push(DaemonWarning::Stack(StackWarning::AddressUnheld {
                    service,
                    address,
                }));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::objects::{PORTS_LABEL, PUBLISH_LABEL, Service, read_declared_ports};
    use weft_model::{AddressPlan, ClusterId, EndpointId, NodeId};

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
        view.derive_ports();
        let table = weft_model::ports::predicted(&view, HERE);
        warnings(&view, &table)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn second_container_with_a_port_is_reported() {
        for (one, two) in [
            ("8080:80", "8080:80"),
            ("8080-8090:80-90", "8080-8090:80-90"),
            ("8080:80", "8075-8085:75-85"),
            ("8075-8085:75-85", "8080:80"),
            ("8080-8090:80-90", "8070-8085:70-85"),
            ("8080:80", "8000-9000:8000-9000"),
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
    fn service_that_cannot_get_its_port_is_reported() {
        let found = |name: &str, services: &[Arc<Service>]| {
            let mut view = view_of(&[(HERE, name, "")]);
            let labels = [(SERVICE_LABEL, name), (PORTS_LABEL, "8080:80")];
            view.endpoints[0].labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
            view.services = services.to_vec();
            warnings_in(view)
        };
        let record = |name: &str, ports: &str| {
            let name = Label::parse(name).unwrap();
            let spec = ServiceSpec {
                selector: declared_selector(&name),
                ..ServiceSpec::new(name, read_declared_ports(ports).unwrap())
            };
            Arc::new(spec.at([10, 47, 0, 1].into()))
        };
        let taken = "has no effect: port 8080/tcp is already published by service \"web\"";

        assert_eq!(found("web", &[]), [""; 0]);
        assert_eq!(found("web", &[record("web", "8080:80")]), [""; 0]);
        assert_eq!(
            found("api", &[record("web", "8080:80")]),
            [format!("weft.service of container api {taken}")]
        );
        assert_eq!(
            found("api", &[record("api", "80"), record("web", "8080:80")]),
            [format!("a published port of container api {taken}")]
        );
    }

    #[test]
    fn replicas_other_hosts_and_starting_containers_are_not_reported() {
        for other in [(HERE, "one"), (THERE, "two"), (HERE, "")] {
            let view = view_of(&[(HERE, "one", "8080:80"), (other.0, other.1, "8080:80")]);
            assert_eq!(warnings_in(view), [""; 0], "{other:?}");
        }
    }
}
