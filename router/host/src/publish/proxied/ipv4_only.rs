//! Published ports of containers whose server listens on IPv4 only.

use std::collections::BTreeMap;

use weft_model::objects::Span;
use weft_model::view::View;
use weft_model::{EndpointId, Proto, ports};

use super::Frontend;
use crate::containers::Ipv4OnlyPorts;

/// Adds those of the ports that are published to the listeners. With the PROXY protocol, both IP
/// versions are served anyway.
pub(super) fn add(
    view: &View,
    ports: &Ipv4OnlyPorts,
    frontends: &mut BTreeMap<EndpointId, Frontend>,
) {
    if ports.is_empty() {
        return;
    }

    for claim in ports::predicted(view, view.me).served_anywhere() {
        let forwarded = claim.forwarded;
        let span = Span::new(forwarded.proto, forwarded.target, forwarded.count);
        for endpoint in claim.by.containers_on(view.me) {
            let ports = ports.get(&endpoint.id).into_iter().flatten();
            for &port in ports.filter(|port| span.has(Proto::Tcp, **port)) {
                let frontend = frontends
                    .entry(endpoint.id)
                    .or_insert_with(|| Frontend::new(view, endpoint));
                let mut mappings = frontend.mappings.iter();
                if !mappings.any(|mapping| mapping.inside.has(Proto::Tcp, port)) {
                    frontend.ipv4_only.insert(port);
                }
            }
        }
    }
}
