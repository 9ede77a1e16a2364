//! Finds published ports that the host's firewall blocks in vain: traffic to them is forwarded, so
//! it bypasses the INPUT rules. Users who rely on these rules have to know.

use std::collections::BTreeSet;

use weft_kernel::{Host, KernelWarning};
use weft_model::Proto;
use weft_model::objects::ServiceSpec;
use weft_model::ports::rows::{PortList, Publication};

use super::warning::DoctorWarning;

/// Returns the ports that this host serves to other machines.
pub(super) fn open_here(list: PortList) -> Vec<Publication> {
    let open = list.ports.into_iter().filter(|row| !row.open_on.is_empty());
    open.map(|row| row.publication)
        .filter(|ports| !ports.address.is_some_and(|ip| ip.is_loopback()))
        .collect()
}

pub(super) fn of_service(service: &ServiceSpec) -> Vec<Publication> {
    let spans = service.published_spans().into_iter();
    let all = spans.map(|ports| Publication {
        ports,
        address: None,
        leads_to: service.name.to_string(),
        service: Some(service.name.clone()),
        project: None,
    });
    all.collect()
}

/// Published ports that the firewall's INPUT rules would block.
pub(super) fn past_firewall(ports: Vec<Publication>) -> Vec<DoctorWarning> {
    // The first port of a range stands for all.
    let first = |of: &Publication| (of.ports.proto, of.ports.first);
    let requested: BTreeSet<(Proto, u16)> = ports.iter().map(first).collect();
    if requested.is_empty() {
        return Vec::new();
    }

    let closed = Host::current().and_then(|host| {
        if host.relays_published()? {
            // These ports are really blocked.
            Ok(Vec::new())
        } else {
            host.blocked_ports(&requested)
        }
    });
    let closed: BTreeSet<(Proto, u16)> = closed
        .unwrap_or_default()
        .iter()
        .filter_map(|problem| match problem {
            KernelWarning::PortDropped { proto, port, .. } => Some((*proto, *port)),
            _ => None,
        })
        .collect();

    ports
        .into_iter()
        .filter(|of| closed.contains(&first(of)))
        .map(|of| DoctorWarning::PublishedPastFirewall {
            service: of.leads_to,
            is_container: of.service.is_none(),
            proto: of.ports.proto,
            port: of.ports.first,
        })
        .collect()
}
