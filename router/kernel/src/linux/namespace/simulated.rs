//! Removal of simulated hosts: named network namespaces with the processes in them, made by
//! `weft demo` and by tests.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Signal, pidfd_send_signal};

use crate::linux::namespace::weft_netns::{forget, path_of};
use crate::linux::system::sys;
use crate::linux::system::unused::process_in;

/// Timeout for the end of a killed process.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Kills all processes in the namespace `/run/netns/<name>`, and removes it. It may be absent.
pub fn remove_netns(name: &str) -> io::Result<()> {
    if let Ok(netns) = File::open(path_of(name)) {
        while let Some(process) = process_in(netns.as_fd())? {
            // It may have ended already.
            let _ = pidfd_send_signal(&process, Signal::KILL);
            if sys::readable(&[process.as_fd()], Some(EXIT_TIMEOUT))? != [true] {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }
    forget(name)
}

/// Whether a name belongs to a process that has ended. Such names consist of `prefix`, the process
/// id, and an optional suffix after a dash.
pub fn is_orphan(name: &str, prefix: &str) -> bool {
    let owner = name
        .strip_prefix(prefix)
        .and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
    owner.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

/// Returns the names in a directory that belong to processes that have ended.
pub fn orphans(dir: &Path, prefix: &str) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| is_orphan(name, prefix)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_ended_processes_are_orphans() {
        let is_orphan = |name: &str| is_orphan(name, "lab-");
        assert!(!is_orphan(&format!("lab-{}-alpha", std::process::id())));
        assert!(
            is_orphan("lab-4194305-alpha") && is_orphan("lab-4194305"),
            "process ids are never this large"
        );
        assert!(!is_orphan("weft-abcdefgh") && !is_orphan("blue") && !is_orphan("lab-"));
    }
}
