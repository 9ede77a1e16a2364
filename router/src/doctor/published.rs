//! Finds published ports that the host's INPUT rules block. Without `--respect-firewall`, IPv4 traffic
//! bypasses these rules, and users who rely on them have to know.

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

    let read = Host::current()
        .and_then(|host| Ok((host.relays_published()?, host.blocked_ports(&requested)?)));
    let Ok((is_relayed, blocked)) = read else {
        return Vec::new();
    };

    let mut notes = Vec::new();
    for problem in blocked {
        let KernelWarning::PortDropped {
            proto,
            port,
            advice,
        } = problem
        else {
            continue;
        };
        for of in ports.iter().filter(|of| first(of) == (proto, port)) {
            let note = if is_relayed {
                DoctorWarning::RelayedPortDropped {
                    ports: of.ports,
                    allow: advice.allow.clone(),
                }
            } else {
                DoctorWarning::PublishedPastFirewall {
                    service: of.leads_to.clone(),
                    is_container: of.service.is_none(),
                    proto,
                    port,
                }
            };
            if !notes.contains(&note) {
                notes.push(note);
            }
        }
    }
    notes
}
