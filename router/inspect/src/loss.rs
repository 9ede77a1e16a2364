//! Measures the packet loss to peers now. Idle tunnels send few echo requests, so their figures are
//! old, and may still include the last outage.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_core::path::LOSS_WINDOW;
use weft_host::core_thread::{Core, Message};
use weft_model::NodeId;
use weft_model::view::PeerView;

/// Pause between two requests to one peer.
const GAP: Duration = Duration::from_millis(4);
/// The same per measured peer, which limits the traffic to about 0.3 Mbit/s.
const GAP_PER_PEER: Duration = Duration::from_millis(2);
/// Time for the last reply, besides the round trip.
const MARGIN: Duration = Duration::from_millis(20);

/// Renews the figures of as many of these peers as `limit` has time for, and returns the state of
/// those peers. Each path has its own figure, so peers that changed their path are left out.
pub(crate) async fn measure(core: &Core, wanted: &[NodeId], limit: Duration) -> Vec<PeerView> {
    let end = Instant::now() + limit;
    let mut peers = core.peers().await;
    peers.retain(|peer| peer.carrier.is_some() && wanted.contains(&peer.id));
    peers.truncate(limit.div_duration_f32(GAP_PER_PEER) as usize / LOSS_WINDOW);
    if peers.is_empty() {
        return Vec::new();
    }

    let mut rounds = tokio::time::interval(GAP.max(GAP_PER_PEER * peers.len() as u32));
    for _ in 0..LOSS_WINDOW {
        rounds.tick().await;
        for peer in &peers {
            core.tell(Message::Probe(peer.id));
        }
    }

    let slowest = peers.iter().filter_map(|peer| peer.rtt_micros).max();
    let wait = Duration::from_micros(slowest.unwrap_or(0)) + MARGIN;
    sleep(wait.min(end - Instant::now())).await;

    let mut measured = core.peers().await;
    measured.retain(|now| {
        let mut before = peers.iter();
        before.any(|before| before.id == now.id && before.path == now.path)
    });
    measured
}
