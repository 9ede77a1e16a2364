//! Ends a daemon that is stuck, so that its service manager starts another one.
//!
//! A restart makes a slow disk or an overloaded machine worse. So a late loop counts as stuck only
//! for the time in which it spins, or in which nothing of the daemon needs a processor or a disk.
//! systemd in turn watches this thread, and so notices a process that has stopped as a whole.

use std::io;
use std::time::Duration;

use nix::unistd::Pid;
use tracing::error;
use weft_host::system::deadlines::{LateLoop, late_loop};
use weft_host::system::priority::prefer_this_thread;
use weft_host::system::service_manager;
use weft_host::system::threads::{self, Thread};

use crate::logfile;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const CHECKS_PER_TIMEOUT: u32 = 20;

#[derive(Clone, Copy)]
struct Sample {
    late: LateLoop,
    /// CPU time of the loop's thread.
    cpu_time: Duration,
    is_process_busy: bool,
}

impl Sample {
    fn take() -> Option<Self> {
        let late = late_loop(Duration::ZERO)?;
        Some(Self {
            late,
            cpu_time: Thread::read(late.thread)?.cpu_time,
            is_process_busy: threads::is_busy(Pid::this()),
        })
    }
}

#[derive(Default)]
struct Suspicion {
    first: Option<Sample>,
    idle_checks: u32,
}

impl Suspicion {
    /// Adds a sample, and returns whether its loop is stuck.
    fn add(&mut self, sample: Sample, timeout: Duration) -> bool {
        if self.first.is_some_and(|first| first.late != sample.late) {
            *self = Self::default();
        }

        let first = self.first.get_or_insert(sample);
        let spinning = sample.cpu_time.saturating_sub(first.cpu_time);
        self.idle_checks += u32::from(!sample.is_process_busy);
        spinning > timeout || self.idle_checks > CHECKS_PER_TIMEOUT
    }
}

/// Starts the thread, which runs until the process ends.
pub(super) fn start() -> io::Result<()> {
    let timeout = service_manager::enable_watchdog(DEFAULT_TIMEOUT);
    std::thread::Builder::new()
        .name("weft-watchdog".to_owned())
        .spawn(move || watch(timeout))
        .map(drop)
}

fn watch(timeout: Duration) {
    prefer_this_thread();
    let mut suspicion = Suspicion::default();

    loop {
        service_manager::alive();
        if let Some(sample) = Sample::take()
            && suspicion.add(sample, timeout)
        {
            error!(thread = sample.late.name, "the daemon is stuck, and exits");
            logfile::flush();
            std::process::exit(1);
        }
        std::thread::sleep(timeout / CHECKS_PER_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// Returns the number of the check that finds the loop stuck. `step` changes each sample.
    fn stuck_at(is_process_busy: bool, step: impl Fn(&mut Sample)) -> Option<u32> {
        let mut suspicion = Suspicion::default();
        let mut sample = Sample {
            late: LateLoop {
                name: "kernel",
                thread: Pid::this(),
                due: Instant::now(),
            },
            cpu_time: Duration::from_secs(9000),
            is_process_busy,
        };

        (0..1000).find(|_| {
            step(&mut sample);
            suspicion.add(sample, DEFAULT_TIMEOUT)
        })
    }

    #[test]
    fn loop_that_sleeps_or_spins_is_stuck() {
        assert_eq!(stuck_at(false, |_| {}), Some(20));
        assert_eq!(
            stuck_at(true, |s| s.cpu_time += Duration::from_secs(3)),
            Some(21)
        );
    }

    #[test]
    fn loop_that_waits_for_the_machine_or_makes_progress_is_not_stuck() {
        assert_eq!(stuck_at(true, |_| {}), None);
        assert_eq!(
            stuck_at(true, |s| s.cpu_time += Duration::from_millis(10)),
            None
        );
        assert_eq!(
            stuck_at(false, |s| s.late.due += Duration::from_secs(1)),
            None
        );
    }
}
