//! Chooses the backends for connections that enter the cluster through this host, and their shares.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use weft_model::NodeId;
use weft_model::host::LocalFacts;
use weft_model::objects::{Endpoint, Prefer, Service};
use weft_model::view::View;

/// Returns the chosen backends with their shares, sorted by address. If the service prefers local or
/// near backends, only those are returned, unless there are none.
pub(crate) fn shares(
    view: &View,
    local: &LocalFacts,
    service: &Service,
    ready: &[&Endpoint],
) -> Vec<(Ipv4Addr, u16)> {
    let weighted = ready.iter().copied().filter(|e| service.weight(e) > 0);
    let weighted: Vec<&Endpoint> = weighted.collect();
    // If all weights are zero, using these backends is better than refusing connections.
    let ready = if weighted.is_empty() {
        ready
    } else {
        &weighted
    };

    let preferred: Vec<&Endpoint> = match service.prefers() {
        Prefer::Any => Vec::new(),
        Prefer::Local => on_nodes(ready, |node| node == view.me),
        Prefer::Near => {
            let near = crate::near::hosts(view, local, ready);
            on_nodes(ready, |node| near.contains(&node))
        }
    };
    let chosen = if preferred.is_empty() {
        ready
    } else {
        &preferred
    };

    let shares = chosen.iter().map(|e| (e.ip, service.weight(e).max(1)));
    Vec::from_iter(shares.collect::<BTreeMap<_, _>>())
}

fn on_nodes<'a>(all: &[&'a Endpoint], matches: impl Fn(NodeId) -> bool) -> Vec<&'a Endpoint> {
    all.iter().copied().filter(|e| matches(e.node)).collect()
}
