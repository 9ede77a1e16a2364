//! Finds out when the engine has started. No request returns that.

use std::fs;
use std::time::{Duration, SystemTime};

use nix::time::{ClockId, clock_gettime};
use weft_host::engine::presence;

use super::Engine;

/// `USER_HZ`, on all architectures that weft supports.
const TICKS_PER_SECOND: u64 = 100;

impl Engine {
    /// Returns seconds since 1970, or `None` if this daemon can't see the engine's process.
    pub(crate) async fn started(&self) -> Option<u64> {
        let socket = self.socket;
        let read = tokio::task::spawn_blocking(move || {
            let pid = presence::process(socket)?;
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            // The 22nd field counts ticks since the boot, and the second is the name (proc_pid_stat(5)).
            let ticks: u64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
            let uptime = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME).ok()?);
            let age = uptime.checked_sub(Duration::from_secs(ticks / TICKS_PER_SECOND))?;
            let now = SystemTime::UNIX_EPOCH.elapsed().ok()?;
            Some(now.checked_sub(age)?.as_secs())
        });
        read.await.ok()?
    }
}
