//! CPU load of this host, the most frequent limit of a measurement.

use std::collections::BTreeMap;
use std::fs;
use std::time::Instant;

use serde::{Deserialize, Serialize};

/// Load between two readings, in percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Busy {
    /// All processors.
    pub(crate) all: u8,
    /// Busiest thread of the daemon, relative to one processor.
    pub(crate) thread: u8,
}

/// A reading.
pub(super) struct Load {
    at: Instant,
    /// Busy and total time.
    ticks: (u64, u64),
    /// CPU time of each thread, in nanoseconds.
    threads: BTreeMap<String, u64>,
}

impl Load {
    pub(super) fn now() -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        Self {
            at: Instant::now(),
            ticks: ticks(&stat),
            threads: threads(),
        }
    }

    /// Returns the load since this reading.
    pub(super) fn since(&self) -> Busy {
        let now = Self::now();
        let passed = now.at.duration_since(self.at).as_nanos() as u64;
        let ran = now.threads.iter().map(|(id, nanos)| {
            let before = self.threads.get(id).copied().unwrap_or_default();
            nanos.saturating_sub(before)
        });
        let busy = now.ticks.0.saturating_sub(self.ticks.0);
        let all = now.ticks.1.saturating_sub(self.ticks.1);

        Busy {
            all: percent(busy, all),
            thread: percent(ran.max().unwrap_or_default(), passed),
        }
    }
}

fn percent(part: u64, all: u64) -> u8 {
    (part.saturating_mul(100) / all.max(1)).min(100) as u8
}

/// Parses proc_stat(5): user, nice, system, idle, iowait, irq, softirq, steal. Stolen time counts
/// as busy.
fn ticks(stat: &str) -> (u64, u64) {
    let line = stat.lines().next().unwrap_or_default();
    let numbers: Vec<u64> = line
        .split_whitespace()
        .skip(1)
        .take(8)
        .filter_map(|number| number.parse().ok())
        .collect();

    let all: u64 = numbers.iter().sum();
    let idle: u64 = numbers.iter().skip(3).take(2).sum();
    (all - idle, all)
}

/// Reads the first number of `schedstat` (sched-stats.rst), the CPU time, of each thread.
fn threads() -> BTreeMap<String, u64> {
    let all = fs::read_dir("/proc/self/task").into_iter().flatten();
    all.flatten().filter_map(thread_time).collect()
}

fn thread_time(entry: fs::DirEntry) -> Option<(String, u64)> {
    let text = fs::read_to_string(entry.path().join("schedstat")).ok()?;
    let nanos = text.split_whitespace().next()?.parse().ok()?;
    Some((entry.file_name().to_string_lossy().into_owned(), nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_not_load() {
        let stat = "cpu  100 20 30 800 50 0 0 0 7 7\ncpu0 1 2 3\n";
        assert_eq!(ticks(stat), (150, 1000));
        assert_eq!(ticks(""), (0, 0));
    }

    #[test]
    fn busy_thread_is_detected() {
        let load = Load::now();
        while load.since().thread == 0 {
            assert!(
                load.at.elapsed().as_secs() < 10,
                "this kernel has no such statistics"
            );
        }
    }
}
