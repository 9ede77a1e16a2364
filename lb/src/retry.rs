//! Decides which refusals of TCP connections never reach the client.
//!
//! ```text
//! a backend answers a SYN with a reset --> the rules drop the reset, and note the backend
//!   --> the daemon reads the note, and leaves the backend out of the next plan
//!   --> the client repeats its SYN after a second, and gets another backend
//! ```
//!
//! Connection tracking forgets a connection whose only reply is a reset, so the repeated SYN is
//! balanced like a new one, and passes all filters again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_model::Proto;
use weft_model::host::BackendAddr;

use crate::balance::Balance;
use crate::frontend::Frontend;

/// In `watched`, this port stands for all ports of a backend.
pub(crate) const ALL_PORTS: u16 = 0;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetryPlan {
    /// Chosen backends that have an alternative.
    pub retried: BTreeSet<BackendAddr>,
    /// Backends whose refusals the rules catch: the retried ones of this and of recent plans.
    pub watched: BTreeSet<BackendAddr>,
    /// Watched backends whose refusals reach the client, because no other backend is left.
    pub last: BTreeSet<BackendAddr>,
}

impl RetryPlan {
    /// `earlier` are the retried backends of recent plans.
    pub(crate) fn of(
        services: &BTreeMap<Frontend, Arc<Balance>>,
        earlier: &BTreeSet<BackendAddr>,
    ) -> Self {
        let retried: BTreeSet<BackendAddr> = tcp_backends(services, true).collect();
        let watched = &retried | earlier;
        let is_watched = |backend: &BackendAddr| {
            watched.contains(backend)
                || watched.contains(&BackendAddr::new(*backend.ip(), ALL_PORTS))
        };

        // A refusal is caught as long as any service of the backend has an alternative.
        let last = tcp_backends(services, false)
            .filter(|backend| is_watched(backend) && !retried.contains(backend));
        let (ranges, last): (BTreeSet<_>, _) = last.partition(|one| one.port() == ALL_PORTS);
        Self {
            watched: &watched - &ranges,
            last,
            retried,
        }
    }
}

/// Returns the chosen backends of the TCP frontends that can, or can't, retry.
fn tcp_backends(
    services: &BTreeMap<Frontend, Arc<Balance>>,
    can_retry: bool,
) -> impl Iterator<Item = BackendAddr> {
    let tcp = services.iter().filter(|(at, _)| at.proto == Proto::Tcp);
    let ports = tcp.flat_map(|(at, balance)| {
        let port = if at.is_range() {
            ALL_PORTS
        } else {
            balance.target
        };
        let exceptions = balance.exceptions.iter().map(|(port, one)| (*port, one));
        exceptions.chain([(port, &**balance)])
    });
    ports
        .filter(move |(_, balance)| balance.can_retry == can_retry)
        .flat_map(|(port, balance)| balance.chosen().map(move |ip| BackendAddr::new(ip, port)))
}
