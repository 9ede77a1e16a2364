//! Published port ranges. They have no listener for each port, because ten thousand ports would
//! need ten thousand sockets. One listener serves the host's own processes on all TCP ports of a
//! virtual IP: the host's rules send only these to it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tracing::warn;
use weft_model::Proto;
use weft_model::objects::Published;
use weft_model::ports::PortTable;

use super::connections::{Destination, relay_all};
use super::relays::Relays;
use super::sockets::{bind, port_of};

/// Attempts to find a port outside of all ranges.
const ATTEMPTS: usize = 32;

/// The listeners by virtual IP. `None` if no port was free.
#[derive(Default)]
pub(super) struct Ranges(BTreeMap<Ipv4Addr, Option<LocalListener>>);

/// Listener for the host's own processes.
struct LocalListener {
    port: u16,
    task: JoinHandle<()>,
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Ranges {
    /// Serves the table's TCP ranges, and returns each with the port of its listener.
    pub(super) fn update(
        &mut self,
        table: &PortTable<'_>,
        relays: &Relays,
    ) -> Vec<(Published, u16)> {
        let wanted: BTreeMap<Published, Ipv4Addr> = table
            .served()
            .filter(|(place, claim)| place.proto == Proto::Tcp && claim.place.is_range())
            .map(|(place, claim)| (place, claim.by.service.vip))
            .collect();
        self.0
            .retain(|vip, _| wanted.values().any(|wanted| wanted == vip));

        let mut redirected = Vec::new();
        for (&range, &vip) in &wanted {
            let destination = Destination::SamePort(vip.into());
            let listener = self
                .0
                .entry(vip)
                .or_insert_with(|| LocalListener::new(vip, &wanted, destination, relays));
            redirected.extend(listener.as_ref().map(|listener| (range, listener.port)));
        }
        redirected
    }
}

impl LocalListener {
    fn new(
        vip: Ipv4Addr,
        ranges: &BTreeMap<Published, Ipv4Addr>,
        destination: Destination,
        relays: &Relays,
    ) -> Option<Self> {
        // Rejected ports are held until one fits, or the kernel would assign them again.
        let mut rejected = Vec::new();
        for _ in 0..ATTEMPTS {
            let socket = bind(Published::one(Proto::Tcp, None, 0)).ok()?;
            let port = port_of(&socket)?;
            if ranges
                .keys()
                .any(|range| range.span().has(Proto::Tcp, port))
            {
                rejected.push(socket);
                continue;
            }

            socket.listen(128).ok()?;
            let listener = TcpListener::from_std(socket.into()).ok()?;
            let limit = relays.limit_for(format!("published ports of {vip}"));
            let task = tokio::spawn(relay_all(listener, destination, relays.clone(), limit));
            return Some(Self { port, task });
        }

        warn!("no free port is left for this host's own connections to a published range");
        None
    }
}
