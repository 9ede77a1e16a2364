//! Reads from the engine's process what no request returns.

use std::fs;
use std::time::{Duration, SystemTime};

use nix::time::{ClockId, clock_gettime};
use weft_host::engine::presence;

use super::{Engine, stop_timeout};

/// `USER_HZ`, on all architectures that weft supports.
const TICKS_PER_SECOND: u64 = 100;

#[derive(Default)]
pub(crate) struct Process {
    pub(crate) default_stop_timeout: Option<i64>,
    /// Seconds since 1970.
    pub(crate) started: Option<u64>,
}

impl Engine {
    /// The result is empty if this daemon can't see the engine's process.
    pub(crate) async fn process(&self) -> Process {
        let socket = self.socket;
        let read = tokio::task::spawn_blocking(move || {
            presence::process(socket).map(|pid| Process {
                default_stop_timeout: stop_timeout::of_process(pid),
                started: started(pid),
            })
        });
        read.await.ok().flatten().unwrap_or_default()
    }
}

fn started(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The 22nd field counts ticks since the boot, and the second is the name (proc_pid_stat(5)).
    let ticks: u64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
    let uptime = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME).ok()?);
    let age = uptime.checked_sub(Duration::from_secs(ticks / TICKS_PER_SECOND))?;
    let now = SystemTime::UNIX_EPOCH.elapsed().ok()?;
    Some(now.checked_sub(age)?.as_secs())
}
