//! Counts the open connections of this host's backends. TCP is counted in the container, because the
//! fast paths bypass connection tracking.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use weft_model::objects::BackendPorts;
use weft_model::view::View;
use weft_model::{EndpointId, Proto};

use crate::services::Services;

/// All hosts ask for the same numbers, and share one reading within this time.
const MIN_AGE: Duration = Duration::from_millis(100);
/// A reading that took long is used for this many times as long, up to [`MAX_AGE`].
const AGE_PER_COST: u32 = 20;
const MAX_AGE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Sockets(EndpointId, Ipv4Addr),
    Tracking(Proto),
}

struct Reading {
    /// Connections by their server. `None` after an error.
    counts: Option<BTreeMap<SocketAddrV4, u32>>,
    until: Instant,
}

#[derive(Default)]
pub(super) struct Cache(BTreeMap<Source, Reading>);

impl Cache {
    /// Returns `None` for backends of other hosts, and after an error. Blocks.
    pub(super) fn count(
        &mut self,
        services: &Services,
        view: &View,
        backends: &[BackendPorts],
    ) -> Vec<Option<u32>> {
        let now = Instant::now();
        self.0.retain(|_, reading| now < reading.until);

        let counts = backends.iter().map(|&BackendPorts { ip, ports }| {
            let endpoint = view.endpoint_at(ip).filter(|e| e.node == view.me)?;
            let source = match ports.proto {
                Proto::Tcp if !endpoint.is_external() => Source::Sockets(endpoint.id, ip),
                proto => Source::Tracking(proto),
            };
            let reading = self
                .0
                .entry(source)
                .or_insert_with(|| Reading::of(source, services, view));

            let [first, last] = [ports.first, ports.last].map(|port| SocketAddrV4::new(ip, port));
            // A range from another host can end before it begins.
            let servers = reading.counts.as_ref()?.range(first..);
            Some(
                servers
                    .take_while(|(server, _)| **server <= last)
                    .map(|(_, count)| count)
                    .sum(),
            )
        });
        counts.collect()
    }
}

impl Reading {
    fn of(source: Source, services: &Services, view: &View) -> Self {
        let begun = Instant::now();
        let counts = servers(source, services).map(|servers| {
            let mut counts = BTreeMap::new();
            for server in servers {
                if let Some(ip) = view.overlay_ip(server.ip()) {
                    *counts
                        .entry(SocketAddrV4::new(ip, server.port()))
                        .or_default() += 1;
                }
            }
            counts
        });
        let age = (begun.elapsed() * AGE_PER_COST).clamp(MIN_AGE, MAX_AGE);
        Self {
            counts,
            until: Instant::now() + age,
        }
    }
}

/// Returns the server of each open connection.
fn servers(source: Source, services: &Services) -> Option<Vec<SocketAddr>> {
    match source {
        Source::Sockets(endpoint, ip) => {
            let netns = services.containers.namespace_of(endpoint)?;
            weft_kernel::inside(netns.as_fd(), || unfinished(ip))
                .ok()?
                .ok()
        }
        Source::Tracking(proto) => {
            let mut flows = services.weft_netns.flows(proto).ok()?;
            flows.retain(|flow| proto == Proto::Udp || flow.is_open());
            Some(flows.iter().map(|flow| flow.translated_to).collect())
        }
    }
}

/// Returns the server of each connection that the calling thread's container has not finished. A
/// frozen program finishes none, although its clients give up.
fn unfinished(ip: Ipv4Addr) -> io::Result<Vec<SocketAddr>> {
    let listeners = weft_kernel::tcp_listeners_here()?;
    let queued = listeners.iter().flat_map(|listener| {
        let server = SocketAddr::new(ip.into(), listener.at.port());
        std::iter::repeat_n(server, listener.waiting as usize)
    });

    // The daemon's relay for the PROXY protocol has a second connection in the container.
    let is_inner = |client: IpAddr, server: IpAddr| client.is_loopback() || client == server;
    let mut ends = weft_kernel::tcp_unfinished_here()?;
    ends.retain(|end| {
        end.is_accepted
            && listeners.iter().any(|one| one.at.port() == end.here.port())
            && !is_inner(end.there.ip(), end.here.ip())
    });
    Ok(ends.iter().map(|end| end.here).chain(queued).collect())
}
