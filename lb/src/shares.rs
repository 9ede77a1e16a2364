//! Chooses the backends for connections that enter the cluster through this host, and their shares.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use weft_model::NodeId;
use weft_model::host::LocalFacts;
use weft_model::objects::{Endpoint, Prefer, Service};
use weft_model::view::View;

/// Returns the ready backends with their shares, sorted by address. If the service prefers local or
/// near backends, only those are returned, unless there are none.
pub(crate) fn shares(view: &View, local: &LocalFacts, service: &Service) -> Vec<(Ipv4Addr, u16)> {
    let ready = view.backends(service);
    let first: Vec<&Endpoint> = match service.prefers() {
        Prefer::Any => Vec::new(),
        Prefer::Local => of(&ready, |node| node == view.me),
        Prefer::Near => of(&ready, |node| node == view.me || is_near(view, local, node)),
    };
    let chosen = if first.is_empty() { ready } else { first };
    let shares = chosen.iter().map(|e| (e.ip, service.weight(e)));
    let shares: BTreeMap<Ipv4Addr, u16> = shares.collect();
    let some = shares.iter().filter(|(_, share)| **share > 0);
    let some: Vec<(Ipv4Addr, u16)> = some.map(|(ip, share)| (*ip, *share)).collect();
    if some.is_empty() {
        // If all shares are zero, using these backends is better than refusing connections.
        shares.into_keys().map(|ip| (ip, 1)).collect()
    } else {
        some
    }
}

fn of<'a>(all: &[&'a Endpoint], is_so: impl Fn(NodeId) -> bool) -> Vec<&'a Endpoint> {
    all.iter().copied().filter(|e| is_so(e.node)).collect()
}

/// Whether this host is on a network with the node. Addresses that both have don't count, because
/// container engines give all hosts' bridges the same one.
fn is_near(view: &View, local: &LocalFacts, node: NodeId) -> bool {
    let theirs = view.member(&node).map(|member| member.host_addrs.iter());
    let theirs = theirs.into_iter().flatten();
    let mut theirs = theirs.filter(|ip| !local.host_addrs.contains(ip));
    theirs.any(|ip| match ip {
        IpAddr::V4(ip) => local.own_networks.iter().any(|net| net.contains(ip)),
        IpAddr::V6(_) => false,
    })
}
