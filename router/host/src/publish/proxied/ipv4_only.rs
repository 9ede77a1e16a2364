//! Published ports of containers whose server listens on IPv4 only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use weft_model::objects::{Endpoint, Span};
use weft_model::view::View;
use weft_model::{EndpointId, Proto, ports};

use super::{Frontend, ProxyListeners};
use crate::containers::Containers;
use crate::system::in_netns::run_in_netns;
use crate::system::listeners::{Acceptance, acceptance, listening};

/// Interval for listing the sockets of containers with published ports. The kernel does not
/// announce new ones.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// Ports with a server on IPv4 only, by container.
type Ports = BTreeMap<EndpointId, BTreeSet<u16>>;

impl ProxyListeners {
    pub(super) async fn find_ipv4_only(&self, containers: &Containers, view: &View) -> Ports {
        let mut found = Ports::new();
        let Ok(worker) = self.worker() else {
            return found;
        };

        for (id, (endpoint, spans)) in published(view) {
            let Some(netns) = containers.namespace_of(id) else {
                continue;
            };
            let ip = endpoint.ip;
            let ip6 = view.plan.v6(ip);
            let check = move || Ok(ipv4_only(ip, ip6, &spans));
            // Fails if the container has just ended.
            if let Ok(ports) = run_in_netns(&worker, &Arc::new(netns), check).await
                && !ports.is_empty()
            {
                found.insert(id, ports);
            }
        }
        found
    }
}

/// Adds the ports to the listeners. With the PROXY protocol, both IP versions are served anyway.
pub(super) fn add(view: &View, ports: &Ports, frontends: &mut BTreeMap<EndpointId, Frontend>) {
    for endpoint in view.own_endpoints() {
        let Some(ports) = ports.get(&endpoint.id) else {
            continue;
        };

        let frontend = frontends
            .entry(endpoint.id)
            .or_insert_with(|| Frontend::new(view, endpoint));
        let has_header = |port: &u16| {
            let mut mappings = frontend.mappings.iter();
            mappings.any(|mapping| mapping.inside.has(Proto::Tcp, *port))
        };
        frontend.ipv4_only = ports.iter().copied().filter(|p| !has_header(p)).collect();
    }
}

/// Returns the containers of this host with their published TCP ports.
fn published(view: &View) -> BTreeMap<EndpointId, (&Endpoint, Vec<Span>)> {
    let mut found = BTreeMap::new();
    for claim in ports::predicted(view, view.me).served_anywhere() {
        let forwarded = claim.forwarded;
        if forwarded.proto != Proto::Tcp {
            continue;
        }

        let span = Span::new(forwarded.proto, forwarded.target, forwarded.count);
        for endpoint in claim.by.containers_on(view.me) {
            let (_, spans) = found.entry(endpoint.id).or_insert((endpoint, Vec::new()));
            spans.push(span);
        }
    }
    found
}

/// Returns the ports with listeners on IPv4 only, in the calling thread's namespace.
fn ipv4_only(ip: Ipv4Addr, ip6: Ipv6Addr, spans: &[Span]) -> BTreeSet<u16> {
    let addresses = fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default();
    if !addresses.contains(&format!("{:032x}", u128::from(ip6))) {
        return BTreeSet::new();
    }

    let sockets = listening(Proto::Tcp);
    let ports: BTreeSet<u16> = sockets.iter().map(SocketAddr::port).collect();
    let accepts = |at: SocketAddr| acceptance(&sockets, at) == Acceptance::Yes;
    ports
        .into_iter()
        .filter(|&port| spans.iter().any(|span| span.has(Proto::Tcp, port)))
        .filter(|&port| accepts((ip, port).into()) && !accepts((ip6, port).into()))
        .collect()
}
