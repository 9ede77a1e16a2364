//! A limit of CPU time that several processes share, as on a cheap virtual server.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const ROOT_V1: &str = "/sys/fs/cgroup/cpu";
const ROOT_V2: &str = "/sys/fs/cgroup";
/// The kernel's default period and smallest quota, in microseconds.
const PERIOD: f64 = 100_000.0;
const MIN_QUOTA: f64 = 1000.0;
/// Unit of the times in /proc/PID/stat.
const TICK: Duration = Duration::from_millis(10);

/// A control group. Dropping it ends the limit.
#[derive(Debug)]
pub struct CpuQuota {
    root: &'static str,
    group: PathBuf,
}

impl CpuQuota {
    /// Limits these processes and their future children to this many processors together.
    pub fn new(pids: &[u32], processors: f64) -> Self {
        let quota = Self::unlimited(pids);
        let micros = (processors * PERIOD).max(MIN_QUOTA) as u64;
        let file = match quota.root {
            ROOT_V1 => "cpu.cfs_quota_us",
            _ => "cpu.max",
        };
        quota.write(file, &micros.to_string());
        quota
    }

    /// Gives these processes together the same share of busy processors as any container or
    /// service.
    pub fn unlimited(pids: &[u32]) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let root = if Path::new(ROOT_V1).exists() {
            ROOT_V1
        } else {
            ROOT_V2
        };
        let group = Path::new(root).join(format!("weft-lab-{}-{number}", std::process::id()));
        fs::create_dir(&group).expect("root can create a control group");
        let quota = Self { root, group };

        if root == ROOT_V2 {
            quota.write("../cgroup.subtree_control", "+cpu");
        }
        for pid in pids {
            quota.write("cgroup.procs", &pid.to_string());
        }
        quota
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.group.join(file);
        if let Err(error) = fs::write(&path, text) {
            panic!("can't write {text} to {}: {error}", path.display());
        }
    }
}

impl Drop for CpuQuota {
    fn drop(&mut self) {
        // Processes may start children while they are moved.
        for _ in 0..1000 {
            let pids = fs::read_to_string(self.group.join("cgroup.procs")).unwrap_or_default();
            for pid in pids.lines() {
                let _ = fs::write(Path::new(self.root).join("cgroup.procs"), pid);
            }
            if fs::remove_dir(&self.group).is_ok() {
                return;
            }
            std::thread::sleep(TICK);
        }
    }
}

/// Returns the CPU time that these processes and their ended children have used.
pub fn cpu_time(pids: &[u32]) -> Duration {
    let mut ticks = 0;
    for pid in pids {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process runs");
        let (_, fields) = stat.rsplit_once(')').expect("the name ends there");
        // utime, stime, cutime and cstime of proc_pid_stat(5).
        for field in fields.split_whitespace().skip(11).take(4) {
            ticks += field.parse::<u32>().expect("a number");
        }
    }
    TICK * ticks
}
