//! Finds published ports that the host's firewall blocks in vain: traffic to them is forwarded, so
//! it bypasses the INPUT rules. Users who rely on these rules have to know.

use std::collections::BTreeSet;

use weft_kernel::{Host, KernelWarning};
use weft_model::Proto;
use weft_model::objects::ServiceSpec;

use super::warning::DoctorWarning;

/// Published ports that the firewall's INPUT rules would block.
pub(super) fn past_firewall<'a>(
    services: impl IntoIterator<Item = &'a ServiceSpec>,
) -> Vec<DoctorWarning> {
    let mut ports: Vec<((Proto, u16), &ServiceSpec)> = Vec::new();
    for service in services {
        // The first port of a range stands for all.
        let published = service.published_spans().into_iter();
        ports.extend(published.map(|span| ((span.proto, span.first), service)));
    }
    let requested: BTreeSet<(Proto, u16)> = ports.iter().map(|(port, _)| *port).collect();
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
        .filter(|(port, _)| closed.contains(port))
        .map(
            |((proto, port), service)| DoctorWarning::PublishedPastFirewall {
                service: service.name.clone(),
                proto,
                port,
            },
        )
        .collect()
}
