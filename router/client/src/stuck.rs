//! Finds out why a daemon accepts no requests, from what the kernel shows about its process.

use std::fs;

use weft_model::command;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error(
        "weft (pid {pid}) is stopped by a signal; to continue it: {advice}",
        advice = command!("kill -CONT {}", .pid)
    )]
    Stopped { pid: i32 },
    #[error(
        "weft (pid {pid}) has used all {limit} of its file descriptors; to give it more: \
         prlimit --pid {pid} --nofile={suggested}"
    )]
    OutOfDescriptors {
        pid: i32,
        limit: usize,
        suggested: usize,
    },
}

/// Returns `None` if the kernel shows no cause.
pub(crate) fn cause(pid: i32) -> Option<Cause> {
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
    diagnose(pid, &read("status"), &read("limits"), open)
}

/// `status` and `limits` are the files of proc(5).
fn diagnose(pid: i32, status: &str, limits: &str, open: usize) -> Option<Cause> {
    if field(status, "State:")? == "T" {
        return Some(Cause::Stopped { pid });
    }

    let limit: usize = field(limits, "Max open files")?.parse().ok()?;
    if open < limit {
        return None;
    }
    Some(Cause::OutOfDescriptors {
        pid,
        limit,
        suggested: (2 * open).max(1024),
    })
}

/// Returns the first word after `name`, which begins a line.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_causes_are_named() {
        let limits = "Max processes  9  9  processes\nMax open files   600   4096   files\n";
        let cause = |state: &str, open| {
            diagnose(7, &format!("Name:\tweft\nState:\t{state}\n"), limits, open)
                .map(|cause| cause.to_string())
        };
        assert!(cause("T (stopped)", 20).unwrap().ends_with("kill -CONT 7"));
        assert!(
            cause("S (sleeping)", 600)
                .unwrap()
                .ends_with("--nofile=1200")
        );
        assert_eq!(cause("S (sleeping)", 599), None);
    }
}
