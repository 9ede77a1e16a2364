//! The thread that makes sure that both ends learn of an ended connection. It waits for
//! answers from other hosts, which the thread that reconciles the kernel must not do.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use tracing::warn;
use weft_kernel::{KernelError, WeftNetns};
use weft_model::host::{LocalFacts, Tracked};
use weft_model::view::View;
use weft_model::{NodeId, Proto};

use super::half_open::HalfOpenQueue;
use super::probes::{Repeats, is_established, probe_local_ends};
use super::returns::Returns;

const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(500);

/// Handle to the thread, which ends when the handle is dropped. The channel holds only the updates
/// that arrive during one attempt.
pub(super) struct Notifier(Sender<Update>);

struct Update {
    view: Arc<View>,
    ended: Vec<Tracked>,
}

impl Notifier {
    pub(super) fn start(netns: Arc<WeftNetns>) -> io::Result<Self> {
        let (sender, updates) = channel();
        std::thread::Builder::new()
            .name("weft-resets".to_owned())
            .spawn(move || run(&netns, &updates))?;
        Ok(Self(sender))
    }

    /// Reports the view whose rules are in force, and the flows that were deleted because of it.
    pub(super) fn update(&self, view: &Arc<View>, ended: Vec<Tracked>) {
        let view = view.clone();
        let _ = self.0.send(Update { view, ended });
    }
}

fn run(netns: &WeftNetns, updates: &Receiver<Update>) {
    let mut half_open = HalfOpenQueue::default();
    let mut returns = Returns::default();
    let mut repeats = Repeats::default();
    let mut latest = None;
    let mut pause = Duration::MAX;
    loop {
        let first = updates.recv_timeout(pause);
        if matches!(first, Err(RecvTimeoutError::Disconnected)) {
            return;
        }
        for Update { view, ended } in first.into_iter().chain(updates.try_iter()) {
            half_open.add(&view, &ended);
            repeats.add(&ended, Instant::now());
            returns.observe(&view.members, Instant::now());
            latest = Some(view);
        }
        let Some(view) = &latest else {
            continue;
        };

        probe_local_ends(netns, view, &repeats.take_due(Instant::now()));
        if let Err(error) = probe_containers(netns, view, &returns.take_due(Instant::now())) {
            warn!(%error, "can't check the connections with a host that has returned");
        }

        let batch = half_open.next_batch(view);
        if batch.is_empty() {
            let now = Instant::now();
            let timers = [returns.time_to_next(now), repeats.time_to_next(now)];
            pause = timers.into_iter().flatten().min().unwrap_or(Duration::MAX);
            continue;
        }
        pause = match netns.reset_half_open(&batch) {
            Ok(unconfirmed) => {
                half_open.confirm(batch.iter().filter(|c| !unconfirmed.contains(c)));
                Duration::ZERO
            }
            Err(error) => {
                warn!(%error, "can't notify servers of broken connections; trying again");
                PAUSE_AFTER_ERROR
            }
        };
    }
}

/// Makes containers send one segment on each tracked connection with these hosts. The other end
/// resets a connection that it no longer has: its host may have rebooted, or may have ended the
/// connection without notifying this end, as weft 0.4.0 does.
fn probe_containers(netns: &WeftNetns, view: &View, hosts: &[NodeId]) -> Result<(), KernelError> {
    if hosts.is_empty() {
        return Ok(());
    }

    let mut flows = netns.flows(Proto::Tcp)?;
    flows.retain(|flow| {
        let mut ends = [flow.client, flow.translated_to]
            .into_iter()
            .filter_map(|end| view.endpoint_at(view.overlay_ip(end.ip())?));
        is_established(flow) && ends.any(|end| hosts.contains(&end.node))
    });
    netns.probe_stale_tcp(&LocalFacts::from_view(view).veths, &flows)
}
