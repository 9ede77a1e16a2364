//! Requests for passes of the kernel thread. One change reaches it from several sides: from the
//! command, from the view, and from the kernel's notifications. These share a pass.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use weft_kernel::{ForeignChanges, Refused};
use weft_model::view::View;

/// Changes within this time are applied together, unless a caller waits for them.
pub(super) const BATCH_WINDOW: Duration = Duration::from_millis(5);
/// The same during an [`InterfaceChange`].
const INTERFACE_WINDOW: Duration = Duration::from_millis(100);

type Waiter = oneshot::Sender<Result<(), Refused>>;

pub(super) enum Job {
    /// Make a pass if its [`Basis`] has changed.
    Apply,
    /// The same, with an answer once the state is in force.
    Await(Waiter),
    /// Like `Apply`, after a change of nftables. A flushed filter must not wait for an interface.
    CheckRules,
    Stop,
}

/// The state from which a pass began. Another pass from the same state would change nothing.
pub(super) struct Basis {
    pub(super) view: Arc<View>,
    /// See [`Jobs::invalidate`].
    pub(super) revision: u64,
    /// Of weft's namespace and of the host.
    pub(super) foreign: [ForeignChanges; 2],
}

impl PartialEq for Basis {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.view, &other.view)
            && self.revision == other.revision
            && self.foreign == other.foreign
    }
}

/// The callers' end of the queue.
#[derive(Clone)]
pub(super) struct Jobs {
    sender: Sender<Job>,
    revision: Arc<AtomicU64>,
    interface_changes: Arc<AtomicUsize>,
}

/// The thread's end.
pub(super) struct Queue {
    receiver: Receiver<Job>,
    interface_changes: Arc<AtomicUsize>,
    waiting: Vec<Waiter>,
}

/// Exists while weft creates or deletes an interface in several steps. Dropping it requests a pass.
pub(crate) struct InterfaceChange(Jobs);

impl Jobs {
    pub(super) fn new() -> (Self, Queue) {
        let (sender, receiver) = channel();
        let jobs = Self {
            sender,
            revision: Arc::default(),
            interface_changes: Arc::default(),
        };
        let queue = Queue {
            receiver,
            interface_changes: jobs.interface_changes.clone(),
            waiting: Vec::new(),
        };
        (jobs, queue)
    }

    pub(super) fn send(&self, job: Job) {
        // Fails only while the daemon stops.
        let _ = self.sender.send(job);
    }

    /// Notes a change that neither the view nor nftables shows, so that the next job makes a pass.
    pub(super) fn invalidate(&self) {
        self.revision.fetch_add(1, SeqCst);
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision.load(SeqCst)
    }

    pub(super) fn begin_interface_change(&self) -> InterfaceChange {
        self.interface_changes.fetch_add(1, SeqCst);
        InterfaceChange(self.clone())
    }
}

impl Drop for InterfaceChange {
    fn drop(&mut self) {
        self.0.interface_changes.fetch_sub(1, SeqCst);
        self.0.invalidate();
        self.0.send(Job::Apply);
    }
}

impl Queue {
    /// Waits up to `pause` for a job, and collects those that follow it. Returns false if the thread
    /// must end.
    pub(super) fn collect(&mut self, mut pause: Duration) -> bool {
        let mut first = None;
        let mut is_urgent = false;
        loop {
            match self.receiver.recv_timeout(pause) {
                Ok(Job::Apply) => {}
                Ok(Job::CheckRules) => is_urgent = true,
                Ok(Job::Await(waiter)) => self.waiting.push(waiter),
                Ok(Job::Stop) | Err(RecvTimeoutError::Disconnected) => return false,
                Err(RecvTimeoutError::Timeout) => return true,
            }

            let window = if !self.waiting.is_empty() {
                Duration::ZERO
            } else if !is_urgent && self.interface_changes.load(SeqCst) > 0 {
                INTERFACE_WINDOW
            } else {
                BATCH_WINDOW
            };
            pause = window.saturating_sub(first.get_or_insert_with(Instant::now).elapsed());
        }
    }

    /// Answers the callers of all collected jobs.
    pub(super) fn answer(&mut self, outcome: &Result<(), Refused>) {
        for waiter in self.waiting.drain(..) {
            let _ = waiter.send(outcome.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_gets_no_answer_from_a_pass_that_began_before() {
        let (jobs, mut queue) = Jobs::new();
        let request = || {
            let (waiter, answer) = oneshot::channel();
            jobs.send(Job::Await(waiter));
            answer
        };
        let early = [request(), request()];
        assert!(queue.collect(Duration::MAX));
        let mut late = request();

        queue.answer(&Ok(()));
        assert!(
            early
                .into_iter()
                .all(|mut answer| answer.try_recv().is_ok())
        );
        assert!(late.try_recv().is_err());
    }

    #[test]
    fn an_interface_that_is_never_finished_only_delays_a_pass() {
        let (jobs, mut queue) = Jobs::new();
        let change = jobs.begin_interface_change();
        let begun = Instant::now();
        jobs.send(Job::Apply);
        assert!(queue.collect(Duration::MAX) && begun.elapsed() >= INTERFACE_WINDOW);

        let revision = jobs.revision();
        drop(change);
        assert!(queue.collect(Duration::MAX) && jobs.revision() != revision);
    }
}
