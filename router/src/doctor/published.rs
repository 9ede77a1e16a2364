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

/// Returns notes on the published ports that the firewall's INPUT rules block, or would block.
pub(super) fn past_firewall(ports: Vec<Publication>) -> Vec<DoctorWarning> {
    let requested: BTreeSet<(Proto, u16)> = ports.iter().map(first).collect();
    if requested.is_empty() {
        return Vec::new();
    }

    let found = Host::current().and_then(|host| {
        Ok(if host.relays_published()? {
            dropped(&ports, &host.blocked_relayed_ports(&requested)?)
        } else {
            bypassing(&ports, &host.restricted_by_input(&requested)?)
        })
    });

    let mut notes = Vec::new();
    for note in found.unwrap_or_default() {
        if !notes.contains(&note) {
            notes.push(note);
        }
    }
    notes
}

/// The first port of a range stands for all.
fn first(of: &Publication) -> (Proto, u16) {
    (of.ports.proto, of.ports.first)
}

fn dropped(ports: &[Publication], blocked: &[KernelWarning]) -> Vec<DoctorWarning> {
    let mut notes = Vec::new();
    for problem in blocked {
        if let KernelWarning::PortDropped {
            proto,
            port,
            advice,
        } = problem
        {
            let concerned = ports.iter().filter(|of| first(of) == (*proto, *port));
            notes.extend(concerned.map(|of| DoctorWarning::RelayedPortDropped {
                ports: of.ports,
                allow: advice.allow.clone(),
            }));
        }
    }
    notes
}

fn bypassing(ports: &[Publication], restricted: &BTreeSet<(Proto, u16)>) -> Vec<DoctorWarning> {
    let concerned = ports.iter().filter(|of| restricted.contains(&first(of)));
    let notes = concerned.map(|of| DoctorWarning::PublishedPastFirewall {
        service: of.leads_to.clone(),
        is_container: of.service.is_none(),
        proto: of.ports.proto,
        port: of.ports.first,
    });
    notes.collect()
}
