//! The demo's network: namespaces and veth pairs, created with iproute2.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use weft_kernel::{NETNS_DIR, remove_netns};

/// Prefix of all namespaces of a demo, followed by its process id.
pub(super) const PREFIX: &str = "wdemo-";
/// Hosts and their networks, which are reserved for documentation (RFC 5737) and benchmarks (RFC
/// 2544).
const SITES: [(&str, &str); 4] = [
    ("alpha", "192.0.2"),
    ("beta", "198.51.100"),
    ("gamma", "203.0.113"),
    ("laptop", "198.18.7"),
];

/// A simulated host.
pub(crate) struct Site {
    pub(crate) name: &'static str,
    pub(crate) netns: String,
    pub(crate) addr: String,
    gateway: String,
}

pub(crate) struct Net {
    /// Namespace of the router.
    pub(crate) router: String,
    pub(crate) sites: [Site; 4],
}

impl Net {
    /// Plans namespaces and addresses.
    pub(crate) fn plan() -> Self {
        let netns = |name| format!("{PREFIX}{}-{name}", std::process::id());
        Self {
            router: netns("router"),
            sites: SITES.map(|(name, subnet)| Site {
                name,
                netns: netns(name),
                addr: format!("{subnet}.10"),
                gateway: format!("{subnet}.1"),
            }),
        }
    }

    /// Creates the network.
    pub(crate) fn build(&self) -> anyhow::Result<()> {
        let router = &self.router;
        ip(&format!("netns add {router}"))?;
        inside(router, || fs::write("/proc/sys/net/ipv4/ip_forward", "1"))?;

        for site in &self.sites {
            let Site {
                name,
                netns,
                addr,
                gateway,
            } = site;
            for command in [
                format!("netns add {netns}"),
                format!("-n {router} link add to-{name} type veth peer name eth0 netns {netns}"),
                format!("-n {router} addr add {gateway}/24 dev to-{name}"),
                format!("-n {router} link set to-{name} up"),
                format!("-n {netns} addr add {addr}/24 dev eth0"),
                format!("-n {netns} link set lo up"),
                format!("-n {netns} link set eth0 up"),
                format!("-n {netns} route add default via {gateway}"),
            ] {
                ip(&command)?;
            }
        }
        Ok(())
    }

    /// Disconnects a host from the router.
    pub(crate) fn cut(&self, site: &str) -> anyhow::Result<()> {
        ip(&format!("-n {} link set to-{site} down", self.router))
    }

    /// Undoes [`Self::cut`].
    pub(crate) fn connect(&self, site: &str) -> anyhow::Result<()> {
        ip(&format!("-n {} link set to-{site} up", self.router))
    }

    /// Removes the namespaces and all processes in them. Returns what could not be removed.
    pub(crate) fn remove(&self) -> Vec<String> {
        let sites = self.sites.iter().map(|site| &site.netns);
        let mut left = Vec::new();
        for netns in sites.chain([&self.router]) {
            if remove_netns(netns).is_err() {
                left.push(netns.clone());
            }
        }
        left
    }
}

/// Runs `work` on a thread in a namespace. Programs that it starts stay there.
pub(crate) fn inside<T: Send>(
    netns: &str,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> anyhow::Result<T> {
    let path = Path::new(NETNS_DIR).join(netns);
    let netns = File::open(&path).with_context(|| format!("can't open {}", path.display()))?;
    Ok(weft_kernel::inside(netns.as_fd(), work)??)
}

fn ip(command: &str) -> anyhow::Result<()> {
    let mut ip = Command::new("ip");
    let out = ip.args(command.split(' ')).stdin(Stdio::null()).output();
    let out = out.context("can't run `ip`: install the package iproute2")?;
    if !out.status.success() {
        let error = String::from_utf8_lossy(&out.stderr);
        bail!("`ip {command}`: {}", error.trim());
    }
    Ok(())
}
