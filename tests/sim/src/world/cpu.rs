//! The CPU time of a host. A host that has used up its budget stands still, as under the quota of a
//! control group, while datagrams queue up in its socket.

use std::time::Duration;

use weft_model::Now;
use weft_model::wire::DatagramType;

/// Assumed costs. Only their proportions matter, because budgets are relative to the use at rest.
pub(super) const STEP: Duration = Duration::from_micros(40);
pub(super) const DATAGRAM: Duration = Duration::from_micros(30);
const HANDSHAKE: Duration = Duration::from_micros(300);
/// A host may use the budget of this much time at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Cpu {
    /// Share of a processor; `None` without a limit.
    pub budget: Option<f64>,
    pub used: Duration,
    /// Time at which the budget has paid for all work so far.
    paid_at: Now,
}

/// Cost of sending or receiving a datagram.
pub(super) fn cost_of(datagram: &[u8]) -> Duration {
    match DatagramType::of(datagram) {
        Some(DatagramType::Init | DatagramType::Response) => HANDSHAKE,
        _ => DATAGRAM,
    }
}

impl Cpu {
    pub(super) fn spend(&mut self, now: Now, work: Duration) {
        self.used += work;
        if let Some(share) = self.budget {
            self.paid_at = self.paid_at.max(now).plus(work.div_f64(share));
        }
    }

    /// How long the host must stand still now.
    pub(super) fn throttled_for(&self, now: Now) -> Duration {
        self.paid_at.since(now).saturating_sub(BURST)
    }
}
