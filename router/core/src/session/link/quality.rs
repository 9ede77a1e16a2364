//! Sends the probes that measure the quality of a link's paths, and reports the results.

use std::time::Duration;

use super::Link;
use crate::path::paths::Requests;
use crate::session::registry::Registry;
use crate::session::{Probe, SessionEvent};
use weft_model::Now;
use weft_model::path::Path;
use weft_model::wire::FrameKind;

/// The results that others depend on.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Quality {
    /// The path for other pairs, if it is not the current one.
    transit: Option<Path>,
    pub(super) lasting_loss: Option<u8>,
    distance: Option<Duration>,
}

/// Most other links that show whether a queue is at this host's uplink.
const WITNESSES: usize = 3;

/// Measures the delay that other links share, while one link has both a queue and heavy loss.
pub(in crate::session) fn uplink_delay(
    now: Now,
    links: &mut [&mut Link],
    registry: &mut Registry,
    out: &mut Vec<SessionEvent>,
) -> Duration {
    let is_in_question = |link: &Link| link.paths.is_queued() && link.repair.evidence(now).is_heavy;
    if !links.iter().any(|link| is_in_question(link)) {
        return Duration::ZERO;
    }

    let witnesses = links
        .iter_mut()
        .filter(|link| link.current.is_some() && !link.paths.is_queued() && !link.silent);
    let mut longest = Duration::ZERO;
    for link in witnesses.take(WITNESSES) {
        if let Some(path) = link.paths.current()
            && registry.measuring.take_watch(now)
        {
            link.send_echo_request(now, path, registry, out);
        }
        longest = longest.max(link.paths.delay());
    }
    longest
}

impl Link {
    /// Loss in percent that neither another path nor repair avoids.
    pub(in crate::session) fn lasting_loss(&self) -> Option<u8> {
        self.reported_quality.lasting_loss
    }

    pub(super) fn measure_quality(
        &mut self,
        now: Now,
        registry: &mut Registry,
        out: &mut Vec<SessionEvent>,
    ) {
        if self.current.is_none() {
            return;
        }
        let Some(current) = self.paths.current() else {
            return;
        };

        let permit = registry.measuring.permit(now, registry.detours);
        let was_on_trial = self.paths.is_on_trial();
        let activity = self.activity(now);
        self.paths.set_evidence(self.repair.evidence(now));
        let probes = self
            .paths
            .next_round(now, activity, permit, &mut registry.random);
        registry.measuring.trials += usize::from(self.paths.is_on_trial() && !was_on_trial);

        for _ in 0..probes.watch {
            if registry.measuring.take_watch(now) {
                self.send_echo_request(now, current, registry, out);
            }
        }
        for requests in &probes.bursts {
            registry.measuring.spend_on_burst(now, requests.count);
        }
        self.send_in_turn(&probes.bursts, registry, out);
        self.report_quality(now, registry, out);
    }

    /// Alternates between the paths, so that a short queue drops the requests of all alike.
    fn send_in_turn(&self, all: &[Requests], registry: &mut Registry, out: &mut Vec<SessionEvent>) {
        let longest = all.iter().map(|requests| requests.count).max();
        for index in 0..longest.unwrap_or(0) {
            for requests in all.iter().filter(|requests| index < requests.count) {
                let nonce = requests.first_nonce.wrapping_add(index.into());
                let request = Probe::Request(nonce).to_bytes();
                self.seal(
                    FrameKind::Probe,
                    &request,
                    Some(requests.path),
                    registry,
                    out,
                );
            }
        }
    }

    fn report_quality(&mut self, now: Now, registry: &Registry, out: &mut Vec<SessionEvent>) {
        if registry.needs_distances
            && let Some(shortest) = self.paths.shortest()
        {
            self.distance.update(now, shortest);
        }

        let quality = Quality {
            transit: self
                .paths
                .transit()
                .filter(|path| Some(*path) != self.paths.current()),
            lasting_loss: self
                .paths
                .lasting_loss()
                .filter(|_| !self.repair.is_complete(now)),
            distance: self.distance.rtt(),
        };
        if quality != self.reported_quality {
            self.reported_quality = quality;
            out.push(SessionEvent::Quality { peer: self.peer });
        }
    }
}
