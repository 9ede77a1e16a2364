//! Gives a TCP connection another backend if its SYN is refused or unanswered.
//!
//! ```text
//! a backend refuses --> the rules drop the reset --> the daemon makes the client repeat its SYN
//! a backend is silent --> the client repeats its SYN after a second --> the rules hold that back
//!
//! the daemon sends its copy of the SYN to the next backend, until one accepts or all have refused
//! ```
//!
//! The copy passes the filters of weft's namespace like the client's own SYN. A retry changes no
//! rule, so it moves no other connection.

#[cfg(test)]
mod schedules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use weft_model::Proto;
use weft_model::handshake::{Failure, Handshake, Outcome};
use weft_model::host::BackendAddr;
use weft_model::nftables::Family;

use crate::balance::Balance;
use crate::frontend::Frontend;
use crate::plan::LbPlan;
use crate::scheduler::maglev::mix;
use crate::suspects::Suspects;

/// Most connections that are remembered. Further ones keep their backend's answer.
const MAX_HANDSHAKES: usize = 16_384;
/// Most refusals of one connection in a row.
const MAX_REFUSALS: usize = 16;
/// A backend that is known to be unwell ranks like one that has not answered so many times. A single
/// lost packet must not lead to it.
const UNWELL_SILENCES: u32 = 2;
/// How long a connection is remembered after a refusal, and after silence. Clients repeat a SYN
/// after one second at first, and later ever more rarely.
const AFTER_REFUSAL: Duration = Duration::from_secs(3);
const AFTER_SILENCE: Duration = Duration::from_secs(10);
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// The next step for a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next<S> {
    /// Sends the SYN to a port of a virtual IP, for one of [`crate::RetryPlan::choices`].
    Repeat {
        syn: S,
        to: SocketAddr,
        backend: BackendAddr,
    },
    /// Makes the client repeat its SYN, because the daemon has no copy of it.
    Prompt,
    /// Leaves the client with this failure.
    GiveUp,
}

/// The history of one connection.
struct Attempts<S> {
    syn: Option<S>,
    /// Backends that have refused since the client last had to wait.
    refused: BTreeSet<Ipv4Addr>,
    /// How often each backend has not answered.
    silences: BTreeMap<Ipv4Addr, u32>,
    /// Number of these refusals. Changing rules can send a SYN to the same backend again.
    refusals: usize,
    until: Instant,
}

/// The connections that are being retried. `S` is the copy of a SYN. No I/O.
pub struct Retrier<S> {
    handshakes: BTreeMap<Handshake, Attempts<S>>,
    swept: Option<Instant>,
    suspects: Suspects,
}

impl<S> Default for Retrier<S> {
    fn default() -> Self {
        Self {
            handshakes: BTreeMap::new(),
            swept: None,
            suspects: Suspects::default(),
        }
    }
}

impl<S: Clone> Retrier<S> {
    /// Takes the copy of a SYN that a client has repeated after a refusal.
    pub fn on_syn(&mut self, handshake: Handshake, syn: S) {
        if let Some(attempts) = self.handshakes.get_mut(&handshake) {
            attempts.syn = Some(syn);
        }
    }

    /// `syn`: the repetition that the rules have held back.
    pub fn on_failure(
        &mut self,
        plan: &LbPlan,
        failure: Failure,
        syn: Option<S>,
        now: Instant,
    ) -> Next<S> {
        self.sweep(now);
        let Some((vip, port)) = plan.vip_and_port(Proto::Tcp, failure.to) else {
            return Next::GiveUp;
        };
        let Some((balance, target)) = plan.balance(vip, Proto::Tcp, port) else {
            return Next::GiveUp;
        };
        let handshake = failure.handshake;
        if self.handshakes.len() >= MAX_HANDSHAKES && !self.handshakes.contains_key(&handshake) {
            return Next::GiveUp;
        }

        let is_single = plan
            .services
            .contains_key(&Frontend::one(vip, Proto::Tcp, port));
        if is_single {
            let backend = BackendAddr::new(failure.backend, target);
            self.suspects.add(backend, handshake.client.ip(), now);
        }

        let attempts = self.handshakes.entry(handshake).or_insert(Attempts {
            syn: None,
            refused: BTreeSet::new(),
            silences: BTreeMap::new(),
            refusals: 0,
            until: now,
        });
        attempts.add(failure, syn, now);
        let Some(ip) = attempts.choose(balance, handshake.client) else {
            self.handshakes.remove(&handshake);
            return Next::GiveUp;
        };
        let Some(syn) = attempts.syn.clone() else {
            return Next::Prompt;
        };

        let vip = Family::of(failure.to.ip()).address(&plan.plan, vip);
        Next::Repeat {
            syn,
            to: SocketAddr::new(vip, port),
            backend: BackendAddr::new(ip, if is_single { target } else { 0 }),
        }
    }

    /// Returns the backends that should get no new connections, and when that changes by itself.
    pub fn suspected(&mut self, now: Instant) -> (BTreeSet<BackendAddr>, Option<Instant>) {
        self.suspects.current(now)
    }

    fn sweep(&mut self, now: Instant) {
        if self.swept.is_none_or(|at| now >= at + SWEEP_INTERVAL) {
            self.swept = Some(now);
            self.handshakes.retain(|_, attempts| now < attempts.until);
        }
    }
}

impl<S> Attempts<S> {
    fn add(&mut self, failure: Failure, syn: Option<S>, now: Instant) {
        self.syn = syn.or(self.syn.take());
        match failure.outcome {
            Outcome::Refused => {
                self.refused.insert(failure.backend);
                self.refusals += 1;
                self.until = self.until.max(now + AFTER_REFUSAL);
            }
            Outcome::Unanswered => {
                self.refused.clear();
                self.refusals = 0;
                *self.silences.entry(failure.backend).or_default() += 1;
                self.until = now + AFTER_SILENCE;
            }
        }
    }

    /// A refusal costs milliseconds and silence a second, so silent backends come last.
    fn choose(&self, balance: &Balance, client: SocketAddr) -> Option<Ipv4Addr> {
        if self.refusals >= MAX_REFUSALS {
            return None;
        }

        let port = if balance.keeps_clients() {
            0
        } else {
            client.port()
        };
        let seed = mix(bits(client.ip()) ^ u64::from(port) << 48);
        let chosen = balance.shares.iter().map(|(ip, share)| (0, *ip, *share));
        let fallbacks = (1_usize..).zip(&balance.fallbacks);
        let fallbacks = fallbacks.flat_map(|(rank, ips)| ips.iter().map(move |ip| (rank, *ip, 1)));
        let open = chosen
            .chain(fallbacks)
            .filter(|(_, ip, _)| !self.refused.contains(ip));
        let best = open.min_by_key(|(rank, ip, share)| {
            let silences = self.silences.get(ip).copied().unwrap_or(0);
            let handicap = if balance.unwell.contains(ip) {
                UNWELL_SILENCES
            } else {
                0
            };
            (
                silences + handicap,
                silences,
                *rank,
                cost(seed, *ip, *share),
            )
        });
        best.map(|(_, ip, _)| ip)
    }
}

fn bits(ip: IpAddr) -> u64 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64 ^ ip.to_bits() as u64,
    }
}

/// Weighted rendezvous hashing: a backend's cost is the least in proportion to its share. Positive
/// floats have the order of their bits.
fn cost(seed: u64, backend: Ipv4Addr, share: u16) -> u64 {
    let random = mix(seed ^ u64::from(backend.to_bits())) as u32;
    let uniform = (f64::from(random) + 0.5) / (f64::from(u32::MAX) + 1.0);
    (-uniform.ln() / f64::from(share)).to_bits()
}
