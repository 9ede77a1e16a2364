//! Finds containers whose servers listen on IPv4 only. Their names get no IPv6 address, because
//! some clients would prefer it, or alternate between both.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_core::node::Command;
use weft_kernel::NetnsWorker;
use weft_model::view::View;
use weft_model::{Backoff, EndpointId, Proto};

use crate::containers::Containers;
use crate::core_thread::Core;
use crate::system::in_netns::run_in_netns;
use crate::system::listeners::listening;

/// Pauses between checks, doubled from the first up to the longest, because the kernel does not
/// announce new sockets, and most servers open theirs soon after the start.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));

struct Check {
    next: Instant,
    pause: Duration,
}

/// Reports such containers of this host to the cluster, for as long as the daemon lives.
pub async fn watch(core: Core, containers: Arc<Containers>) {
    if !weft_kernel::ipv6_available() {
        return;
    }
    let worker = match NetnsWorker::start() {
        Ok(worker) => worker,
        Err(error) => return warn!(%error, "can't detect containers that listen on IPv4 only"),
    };

    let mut views = core.watch();
    let mut checks: BTreeMap<EndpointId, Check> = BTreeMap::new();
    loop {
        let view = views.borrow_and_update().clone();
        if let Some(view) = view {
            check_containers(&core, &containers, &worker, &view, &mut checks).await;
        }

        let next = checks.values().map(|check| check.next).min();
        let next = next.unwrap_or_else(|| Instant::now() + PAUSES.max);
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(next.into()) => {}
        }
    }
}

async fn check_containers(
    core: &Core,
    containers: &Containers,
    worker: &NetnsWorker,
    view: &View,
    checks: &mut BTreeMap<EndpointId, Check>,
) {
    let mut before = std::mem::take(checks);
    for endpoint in view.own_endpoints().filter(|e| e.is_workload()) {
        let now = Instant::now();
        let check = before.remove(&endpoint.id);
        let check = check.unwrap_or(Check {
            next: now + PAUSES.first,
            pause: PAUSES.first,
        });
        if check.next > now {
            checks.insert(endpoint.id, check);
            continue;
        }
        let pause = PAUSES.after(check.pause);
        let next = now + pause;
        checks.insert(endpoint.id, Check { next, pause });

        let Some(netns) = containers.namespace_of(endpoint.id) else {
            continue;
        };
        let netns = Arc::new(netns);
        let Ok(sockets) = run_in_netns(worker, &netns, || Ok(listening(Proto::Tcp))).await else {
            continue;
        };

        let id = endpoint.id;
        let only = is_ipv4_only(&sockets, endpoint.ip, view.plan.v6(endpoint.ip));
        if only != endpoint.health().ipv4_only
            && let Err(error) = core.command(Command::ListenOnIpv4 { id, only }).await
        {
            debug!(endpoint = %id, %error, "can't read on which addresses its servers listen");
        }
    }
}

/// Whether there are listeners on the IPv4 address, and none on the IPv6 one.
fn is_ipv4_only(sockets: &[SocketAddr], ip: Ipv4Addr, ip6: Ipv6Addr) -> bool {
    let is_at = |at: IpAddr| sockets.iter().any(|socket| socket.ip() == at);
    let by_ipv4 = is_at(Ipv4Addr::UNSPECIFIED.into()) || is_at(ip.into());
    by_ipv4 && !is_at(Ipv6Addr::UNSPECIFIED.into()) && !is_at(ip6.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_on_all_ipv6_addresses_also_accepts_ipv4() {
        let addresses = (Ipv4Addr::new(10, 32, 0, 1), Ipv6Addr::LOCALHOST);
        let only = |sockets: &[&str]| {
            let sockets: Vec<SocketAddr> = sockets.iter().map(|at| at.parse().unwrap()).collect();
            is_ipv4_only(&sockets, addresses.0, addresses.1)
        };
        assert!(only(&["0.0.0.0:80"]) && only(&["10.32.0.1:80", "127.0.0.1:81"]));
        assert!(!only(&["0.0.0.0:80", "[::]:81"]));
        assert!(!only(&["127.0.0.1:80"]) && !only(&[]), "clients");
    }
}
