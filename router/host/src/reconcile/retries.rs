//! The thread that gives failed connections another backend (`lb/src/retry.rs`). It needs no change
//! of rules, so it does not wait for the thread that applies them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{debug, warn};
use weft_kernel::{Caught, Handshakes, Host, Offer, Way, WeftNetns};
use weft_lb::{LbPlan, Next, Retrier};
use weft_model::handshake::{Failure, Outcome};
use weft_model::host::{BackendAddr, Retries};

use crate::system::priority::prefer_this_thread;

/// How long failures are caught after their backend has left the rules.
const WATCH_TIME: Duration = Duration::from_secs(3);
/// Pause between attempts to open the sockets. During a restart, the old daemon still has them.
const OPEN_PAUSE: Duration = Duration::from_millis(100);
/// Number of attempts after which that is no longer the likely reason.
const QUIET_ATTEMPTS: u32 = 300;

#[derive(Default)]
struct Shared {
    /// The plan of the rules that are in force.
    plan: Option<Arc<LbPlan>>,
    suspected: BTreeSet<BackendAddr>,
}

/// Handle to the thread, which ends when the handle is dropped.
pub(super) struct RetryThread {
    _stop: UnixStream,
    shared: Arc<Mutex<Shared>>,
    /// The last time that each backend had an alternative.
    recent: BTreeMap<BackendAddr, Instant>,
}

impl RetryThread {
    /// `on_change` is called when other backends are suspected.
    pub(super) fn start(
        netns: Arc<WeftNetns>,
        host: Arc<Host>,
        on_change: impl Fn() + Send + 'static,
    ) -> io::Result<Self> {
        let (stop, stopped) = UnixStream::pair()?;
        stopped.set_read_timeout(Some(OPEN_PAUSE))?;
        let shared = Arc::<Mutex<Shared>>::default();
        let of_thread = shared.clone();
        let run = move || {
            prefer_this_thread();
            if let Some(handshakes) = open(&netns, &host, &stopped)
                && let Err(error) = serve(&handshakes, &of_thread, &stopped, on_change)
            {
                warn!(%error, "failed connections no longer get another backend");
            }
        };
        std::thread::Builder::new()
            .name("weft-retries".to_owned())
            .spawn(run)?;
        Ok(Self {
            _stop: stop,
            shared,
            recent: BTreeMap::new(),
        })
    }

    /// Returns the inputs for the next plan.
    pub(super) fn facts(&mut self, now: Instant) -> Retries {
        let shared = self.shared.lock();
        let current = shared.plan.iter().flat_map(|plan| &plan.retry.current);
        self.recent.extend(current.map(|backend| (*backend, now)));
        self.recent.retain(|_, time| now - *time < WATCH_TIME);
        Retries {
            suspected: shared.suspected.clone(),
            recent: self.recent.keys().copied().collect(),
        }
    }

    /// Must be called when the plan's rules are in force.
    pub(super) fn on_plan(&self, plan: &Arc<LbPlan>) {
        self.shared.lock().plan = Some(plan.clone());
    }
}

/// Returns `None` if the daemon stops first.
fn open(netns: &Arc<WeftNetns>, host: &Host, mut stopped: &UnixStream) -> Option<Handshakes> {
    let mut attempts: u32 = 0;
    loop {
        attempts = attempts.saturating_add(1);
        match Handshakes::open(netns.clone(), host) {
            Ok(handshakes) => return Some(handshakes),
            Err(error) if attempts == QUIET_ATTEMPTS => {
                warn!(%error, "failed connections get no other backend; trying again");
            }
            Err(_) => {}
        }
        if stopped.read(&mut [0]).is_ok() {
            return None;
        }
    }
}

fn serve(
    handshakes: &Handshakes,
    shared: &Mutex<Shared>,
    stopped: &UnixStream,
    on_change: impl Fn(),
) -> io::Result<()> {
    let mut retrier = Retrier::default();
    let mut timeout = None;
    while let Some(packets) = handshakes.wait(stopped.as_fd(), timeout)? {
        let plan = shared.lock().plan.clone();
        for packet in packets {
            match (packet, &plan) {
                (Caught::Syn(handshake, offer), _) => retrier.on_syn(handshake, offer),
                (Caught::Failure(failure, way, offer), Some(plan)) => {
                    let next = retrier.on_failure(plan, failure, offer, Instant::now());
                    // The client repeats its SYN in any case.
                    if let Err(error) = carry_out(handshakes, &failure, way, next) {
                        debug!(%error, ?failure, "can't retry a connection");
                    }
                }
                (Caught::Failure(..), None) => {}
            }
        }

        let now = Instant::now();
        let (suspected, end) = retrier.suspected(now);
        timeout = end.map(|end| end - now + Duration::from_millis(1));
        if shared.lock().suspected != suspected {
            debug!(?suspected, "backends at which several clients fail");
            shared.lock().suspected = suspected;
            on_change();
        }
    }
    Ok(())
}

fn carry_out(
    handshakes: &Handshakes,
    failure: &Failure,
    way: Way,
    next: Next<Offer>,
) -> io::Result<()> {
    match next {
        Next::Repeat { syn, to, backend } => handshakes.repeat(failure, way, &syn, to, backend),
        Next::Prompt => handshakes.prompt(failure, way),
        Next::GiveUp if failure.outcome == Outcome::Refused => handshakes.refuse(failure, way),
        Next::GiveUp => Ok(()),
    }
}
