//! Snapshot of a host's kernel network state, for comparison before and after a test.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use crate::host::Host;

/// Output by command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot(BTreeMap<String, Vec<String>>);

const COMMANDS: &[&str] = &[
    "ip -o link",
    "ip -o addr",
    "ip route show table all",
    "ip -6 route show table all",
    "ip rule",
    "ip -6 rule",
    "ip nexthop",
    "ip -6 addrlabel",
    "nft -s list ruleset",
    "iptables-save",
    "ip6tables-save",
    "sysctl -a -r ^net\\.",
    "ss -Hlnptu",
    "cat /proc/self/mountinfo",
];

/// Counters and other values that differ between any two snapshots.
const VOLATILE: &[&str] = &[
    "nf_conntrack_count",
    "ipv4.tcp_mem",
    "fs.",
    "net.core.netdev_rss_key",
    "net.netfilter.nf_conntrack_max",
    "net.ipv4.route.flush",
    "net.ipv6.route.flush",
    "stable_secret",
];

impl Snapshot {
    /// Takes a snapshot of `host`.
    ///
    /// Duplicate address detection on the lab's own links must have finished, because the kernel
    /// changes their state at its end.
    pub fn take(host: &Host) -> Self {
        host.wait_for_addresses();
        let lab = host.dir().parent().unwrap_or(host.dir());
        let mut all = BTreeMap::new();
        for command in COMMANDS {
            let args: Vec<&str> = command.split(' ').collect();
            let out = host.run(&args);
            let mut lines: Vec<String> = out
                .stdout
                .lines()
                .filter_map(|l| steady(lab, command, l))
                .collect();
            lines.sort();
            all.insert((*command).to_owned(), lines);
        }
        Self(all)
    }

    /// Lines that are in only one of the two; empty when they are equal.
    pub fn difference(&self, later: &Snapshot) -> String {
        let mut text = String::new();
        let mut note = |command: &str, what: &str, line: &str| {
            // Writing to a String can't fail.
            let _ = writeln!(text, "{command}: {what}: {line}");
        };
        for (command, before) in &self.0 {
            let after = later.0.get(command).cloned().unwrap_or_default();
            for line in before.iter().filter(|l| !after.contains(l)) {
                note(command, "gone", line);
            }
            for line in after.iter().filter(|l| !before.contains(l)) {
                note(command, "new", line);
            }
        }
        text
    }
}

/// Removes the parts of a line that change by themselves, and the lab's directory.
fn steady(lab: &Path, command: &str, line: &str) -> Option<String> {
    if command.ends_with("-save") && line.starts_with('#') {
        return None;
    }
    // A chain, its policy and how many packets that decided.
    if command.ends_with("-save") && line.starts_with(':') {
        let policy = line.rsplit_once(" [");
        return policy.map(|(policy, _)| policy.to_owned());
    }
    // Other tests mount file systems at the same time. The fifth field is the mount point
    // (proc(5)).
    if command.contains("mountinfo") {
        let place = line.split(' ').nth(4).unwrap_or_default();
        return Path::new(place).starts_with(lab).then(|| place.to_owned());
    }
    let volatile = VOLATILE.iter().any(|v| line.contains(v));
    (!volatile).then(|| line.to_owned())
}
