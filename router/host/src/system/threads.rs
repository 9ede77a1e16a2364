//! The scheduler's view of threads (proc_pid_stat(5)). It tells a stuck thread from a slow machine.

use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::unistd::{Pid, gettid};

/// Unit of CPU times in `/proc` (`USER_HZ`).
const TICK_MILLIS: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Runs, or waits for a processor.
    Runnable,
    /// Waits inside the kernel, usually for a disk or for memory.
    Uninterruptible,
    /// Sleeps, is stopped or has ended.
    Idle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thread {
    pub state: State,
    pub cpu_time: Duration,
}

impl Thread {
    /// Reads a thread of this process.
    pub fn read(id: Pid) -> Option<Self> {
        Self::at(format!("/proc/self/task/{id}").as_ref())
    }

    fn at(directory: &Path) -> Option<Self> {
        Self::parse(&fs::read_to_string(directory.join("stat")).ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        // The thread's name may contain parentheses.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let state = match fields.next()? {
            "R" => State::Runnable,
            "D" => State::Uninterruptible,
            _ => State::Idle,
        };

        let user: u64 = fields.nth(10)?.parse().ok()?;
        let system: u64 = fields.next()?.parse().ok()?;
        let cpu_time = Duration::from_millis((user + system) * TICK_MILLIS);
        Some(Self { state, cpu_time })
    }
}

/// Whether a thread of a process or of its descendants needs a processor or a disk now. The calling
/// thread does not count.
pub fn is_busy(process: Pid) -> bool {
    let caller = gettid().to_string();
    let Ok(tasks) = fs::read_dir(format!("/proc/{process}/task")) else {
        return false;
    };

    tasks
        .flatten()
        .filter(|task| task.file_name() != *caller)
        .any(|task| is_task_busy(&task.path()))
}

fn is_task_busy(directory: &Path) -> bool {
    if Thread::at(directory).is_some_and(|thread| thread.state != State::Idle) {
        return true;
    }

    fs::read_to_string(directory.join("children"))
        .unwrap_or_default()
        .split_whitespace()
        .filter_map(|child| child.parse().ok())
        .any(|child| is_busy(Pid::from_raw(child)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_and_cpu_time_are_read() {
        let thread = Thread::parse("7 (a) R) D 1 7 7 0 -1 4194560 9 0 0 0 120 30 5 5 20").unwrap();
        assert_eq!(thread.state, State::Uninterruptible);
        assert_eq!(thread.cpu_time, Duration::from_millis(1500));
        assert_eq!(Thread::read(gettid()).unwrap().state, State::Runnable);
    }
}
