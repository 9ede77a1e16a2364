//! Network namespaces of the lab, and the removal of those that a killed test left behind.

use std::path::Path;
use std::time::Duration;

use weft_kernel::{NETNS_DIR, is_orphan, orphans, remove_netns};

use crate::command::{Out, run_command};
use crate::disk;
use crate::groups;

/// Prefix of all namespaces of the lab, followed by the process id.
const PREFIX: &str = "wl-";
/// Prefix of the lab's directories in the temporary directory.
pub(crate) const DIR_PREFIX: &str = "weft-lab-";

/// A named network namespace. [`Netns::delete`] removes it and ends its processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Netns {
    name: String,
}

impl Netns {
    /// Creates `wl-<pid>-<lab>-<name>`.
    pub(crate) fn create(lab: usize, name: &str) -> Self {
        let netns = Self {
            name: format!("{}{name}", prefix_of_lab(lab)),
        };
        sh(&["ip", "netns", "add", &netns.name]).ok();
        netns.ip(&["link", "set", "lo", "up"]).ok();
        netns
    }

    /// Gives an existing process's namespace a name as in [`Self::create`].
    pub(crate) fn of_process(lab: usize, name: &str, pid: u32) -> Self {
        let name = format!("{}{name}", prefix_of_lab(lab));
        sh(&["ip", "netns", "attach", &name, &pid.to_string()]).ok();
        let netns = Self { name };
        netns.ip(&["link", "set", "lo", "up"]).ok();
        netns
    }

    /// Name under `/run/netns`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Path of the namespace's file.
    pub fn path(&self) -> String {
        format!("{NETNS_DIR}/{}", self.name)
    }

    /// Runs `ip -n <name>`.
    pub fn ip(&self, args: &[&str]) -> Out {
        let mut all = vec!["ip", "-n", &self.name];
        all.extend(args);
        sh(&all)
    }

    /// Runs several commands of `ip` in one process.
    pub(crate) fn ip_each(&self, commands: &[String]) {
        let argv = ["ip", "-n", &self.name, "-batch", "-"].map(str::to_owned);
        run_command(&argv, &[], commands.join("\n").as_bytes(), LIMIT).ok();
    }

    pub(crate) fn set_mtu(&self, interface: &str, mtu: u16) {
        let mtu = mtu.to_string();
        self.ip(&["link", "set", interface, "mtu", &mtu]).ok();
    }

    /// Runs a command in this network namespace, with everything else unchanged.
    pub fn run(&self, args: &[&str]) -> Out {
        sh(&self
            .enter(args)
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>())
    }

    /// Loads `rules` in one nft transaction.
    pub fn nft(&self, rules: &str) {
        let argv = self.enter(&["nft", "-f", "-"]);
        run_command(&argv, &[], rules.as_bytes(), LIMIT).ok();
    }

    pub fn sysctl(&self, key: &str, value: &str) {
        self.sysctls(&[(key, value)]);
    }

    pub(crate) fn sysctls(&self, wanted: &[(&str, &str)]) {
        let wanted = wanted.iter().map(|(key, value)| format!("{key}={value}"));
        let wanted: Vec<String> = wanted.collect();
        let argv = ["sysctl", "-qw"].into_iter();
        let argv: Vec<&str> = argv.chain(wanted.iter().map(String::as_str)).collect();
        self.run(&argv).ok();
    }

    pub(crate) fn enter(&self, args: &[&str]) -> Vec<String> {
        let net = format!("--net={}", self.path());
        ["nsenter", &net]
            .iter()
            .chain(args)
            .map(|w| (*w).to_owned())
            .collect()
    }

    /// Kills its processes, and removes it together with weft's network namespace.
    pub fn delete(&self) {
        let weft = self.weft_netns();
        remove(&self.name);
        weft.iter().for_each(|name| remove(name));
    }

    /// Name of weft's network namespace, which is at the other end of `weft0`. The daemon may have
    /// ended.
    pub(crate) fn weft_netns(&self) -> Option<String> {
        let link = self.ip(&["link", "show", "weft0"]).stdout;
        let (_, name) = link.split_once("link-netns ")?;
        name.split_whitespace().next().map(str::to_owned)
    }
}

/// A separate directory for the names of namespaces, mounted over `/run/netns`: it contains exactly
/// the names that one command created.
#[derive(Debug)]
pub struct Names(tempfile::TempDir);

impl Names {
    pub fn new() -> Self {
        Self(tempfile::tempdir().expect("a scratch directory for names"))
    }

    /// Prefixes a command so that it sees these names. It replaces the outer process, so signals
    /// reach it.
    pub fn with(&self, argv: &[&str]) -> Vec<String> {
        let script =
            format!("mkdir -p {NETNS_DIR} && mount --bind \"$0\" {NETNS_DIR} && exec \"$@\"");
        let dir = self.0.path().to_str().expect("the lab's paths are text");
        ["unshare", "--mount", "sh", "-c", &script, dir]
            .iter()
            .chain(argv)
            .map(|w| (*w).to_owned())
            .collect()
    }

    pub fn list(&self) -> Vec<String> {
        names(self.0.path())
    }
}

impl Default for Names {
    fn default() -> Self {
        Self::new()
    }
}

const LIMIT: Duration = Duration::from_secs(30);

fn sh(args: &[&str]) -> Out {
    let argv: Vec<String> = args.iter().map(|a| (*a).to_owned()).collect();
    run_command(&argv, &[], &[], LIMIT)
}

/// Removes a namespace and kills its processes. What is left is removed by the next lab.
pub(crate) fn remove(name: &str) {
    let _ = remove_netns(name);
}

fn prefix_of_lab(lab: usize) -> String {
    format!("{PREFIX}{}-{lab}-", std::process::id())
}

/// Removes all namespaces of one lab, including those that its tests made by hand and named after a
/// host.
pub(crate) fn remove_of_lab(lab: usize) {
    let prefix = prefix_of_lab(lab);
    let names = names(Path::new(NETNS_DIR)).into_iter();
    names
        .filter(|name| name.starts_with(&prefix))
        .for_each(|name| remove(&name));
}

/// Removes namespaces, control groups and directories of labs whose process has ended.
pub(crate) fn sweep() {
    for name in orphans(Path::new(NETNS_DIR), PREFIX) {
        Netns { name }.delete();
    }
    groups::remove(|name| is_orphan(name, DIR_PREFIX));
    let temp = std::env::temp_dir();
    for name in orphans(&temp, DIR_PREFIX) {
        disk::remove_all(&temp.join(name));
    }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|e| e.file_name().into_string().ok())
        .collect()
}
