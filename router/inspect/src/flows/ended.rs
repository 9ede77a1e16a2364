//! Connections that have ended lately. The kernel announces them only in their own namespace, and
//! only to listeners: so they are collected while somebody looks at flows, and not otherwise.

use std::collections::{BTreeMap, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::spawn_blocking;
use weft_kernel::{EndedFlows, Host, TcpFlow};
use weft_model::owner::Addresses;

use super::{Flows, find_ways, is_cluster};

/// Time between two readings. A socket keeps the namespace of an ended container for this long.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long an ended connection is kept.
const RETENTION: Duration = Duration::from_secs(10);
/// The sockets are closed when nobody has asked for this long.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Limit for stored connections. Beyond it, the oldest are dropped.
const MAX_FLOWS: usize = 100_000;

#[derive(Default)]
pub struct Ended(Mutex<State>);

#[derive(Default)]
struct State {
    flows: VecDeque<(Instant, TcpFlow)>,
    /// Time of the last question; `None` while nobody collects.
    requested: Option<Instant>,
}

impl Ended {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// One socket for each namespace: that of the host, which has no number here, and those of its
/// containers.
type Sockets = BTreeMap<Option<u64>, EndedFlows>;

impl Flows {
    /// Connections that ended after `since`, 10 s ago at most. The first question begins to collect
    /// them.
    pub(crate) fn ended_since(&self, since: Instant) -> Vec<TcpFlow> {
        let mut state = self.ended.lock();
        if state.requested.is_none() {
            tokio::spawn(collect(self.clone()));
        }
        state.requested = Some(Instant::now());

        let flows = state.flows.iter().filter(|(at, _)| *at > since);
        flows.map(|(_, flow)| *flow).collect()
    }

    /// Waits for this long, and returns the connections that have ended since `last_read`.
    pub(crate) async fn ended_during(
        &self,
        pause: Duration,
        last_read: &mut Instant,
    ) -> Vec<TcpFlow> {
        let end = Instant::now() + pause;
        let mut ended = Vec::new();
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            tokio::time::sleep(left.min(RETENTION / 2)).await;
            let now = Instant::now();
            let room = MAX_FLOWS - ended.len();
            ended.extend(self.ended_since(*last_read).into_iter().take(room));
            *last_read = now;
        }
        ended
    }
}

async fn collect(source: Flows) {
    let mut sockets = Sockets::new();
    loop {
        let Some(view) = source.core.view() else {
            break;
        };
        let containers = source.container_namespaces();
        let host = source.host.clone();
        let netns = source.weft_netns.clone();
        let reading = spawn_blocking(move || {
            let (sockets, mut flows) = read(sockets, &containers, &host);
            // A host's programs reach published ports with the host's own address.
            let hosts = view.member_addresses();
            flows.retain(|flow| {
                is_cluster(&view, flow.here.ip()) || hosts.contains_key(&flow.there.ip())
            });
            if !flows.is_empty() {
                find_ways(&Addresses::of(&view), &netns, &mut flows);
            }
            (sockets, flows)
        });
        let Ok((next, flows)) = reading.await else {
            break;
        };
        sockets = next;

        let now = Instant::now();
        {
            let mut state = source.ended.lock();
            let flows = flows.into_iter();
            state.flows.extend(flows.map(|flow| (now, flow)));

            let surplus = state.flows.len().saturating_sub(MAX_FLOWS);
            state.flows.drain(..surplus);
            let old = state.flows.partition_point(|(at, _)| now - *at > RETENTION);
            state.flows.drain(..old);

            if state
                .requested
                .is_none_or(|requested| now - requested > TIMEOUT)
            {
                break;
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }

    *source.ended.lock() = State::default();
}

/// Reads all sockets, after adding those of new namespaces and closing those of old ones.
fn read(
    mut sockets: Sockets,
    containers: &BTreeMap<u64, OwnedFd>,
    host: &Host,
) -> (Sockets, Vec<TcpFlow>) {
    sockets.retain(|number, _| number.is_none_or(|number| containers.contains_key(&number)));

    if !sockets.contains_key(&None)
        && let Ok(Ok(socket)) = host.run(EndedFlows::here)
    {
        sockets.insert(None, socket);
    }
    for (number, netns) in containers {
        if !sockets.contains_key(&Some(*number))
            && let Ok(socket) = EndedFlows::of(netns.as_fd())
        {
            sockets.insert(Some(*number), socket);
        }
    }

    let flows = sockets
        .values_mut()
        .flat_map(|s| s.take().unwrap_or_default());
    let flows = flows.collect();
    (sockets, flows)
}
