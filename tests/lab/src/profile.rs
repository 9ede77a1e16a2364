//! Host profiles: traits that make the lab's hosts as untidy as real ones.
//!
//! Scenarios that start with [`Lab::profiled`](crate::Lab::profiled) run with the traits in
//! `WEFT_LAB_PROFILE`, such as `dhcp+crowded`. Without the variable, the lab's name selects them,
//! so a scenario always gets the same ones.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use crate::command::Spawned;
use crate::firewall::Firewall;
use crate::host::Host;
use crate::lab::{Lab, has_ipv6};
use crate::netns::Netns;

const VARIABLE: &str = "WEFT_LAB_PROFILE";
/// Names a file that collects the names of the scenarios that use a profile.
const LIST_VARIABLE: &str = "WEFT_LAB_PROFILED";

/// Number of idle containers on a crowded host.
const IDLE: usize = 40;

/// One way in which real hosts differ from a new network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trait {
    /// A second interface is connected to another provider and used by source-address rules.
    TwoUplinks,
    /// The interface has a second address of each IP version, as a failover daemon sets it.
    FloatingAddress,
    /// IPv4 addresses are leased, and each host gets another one once its cluster is up.
    Dhcp,
    /// The kernel sends from temporary IPv6 addresses, which it replaces (RFC 8981).
    TemporaryAddresses,
    /// Containers run that the scenario does not use.
    Crowded,
    /// firewalld runs with its default zone, in which only weft's port was opened.
    Firewalld,
    /// A booted systemd runs weft by the shipped unit, and Docker.
    Systemd,
    /// Podman answers at Docker's socket, as with the package podman-docker.
    PodmanDocker,
    /// The host is an unprivileged container, as made by LXC.
    Unprivileged,
}

/// A host has at most one trait of each group.
const GROUPS: [&[(&str, Trait)]; 2] = [
    &[
        ("two-uplinks", Trait::TwoUplinks),
        ("floating-address", Trait::FloatingAddress),
        ("dhcp", Trait::Dhcp),
        ("temporary-addresses", Trait::TemporaryAddresses),
    ],
    &[
        ("crowded", Trait::Crowded),
        ("firewalld", Trait::Firewalld),
        ("systemd", Trait::Systemd),
        ("podman-docker", Trait::PodmanDocker),
        ("unprivileged", Trait::Unprivileged),
    ],
];

/// Traits that a lab's name may select, one per group: all profiled scenarios pass with them. The
/// others are run by name.
const DRAWN: [&[Option<Trait>]; 2] = [
    &[
        Some(Trait::TwoUplinks),
        Some(Trait::FloatingAddress),
        Some(Trait::Dhcp),
        Some(Trait::TemporaryAddresses),
    ],
    &[None, Some(Trait::Firewalld), Some(Trait::Unprivileged)],
];

/// Traits of all hosts of one lab.
#[derive(Debug, Clone, Default)]
pub struct Profile(Vec<Trait>);

fn list_scenario() {
    let Some(path) = std::env::var_os(LIST_VARIABLE) else {
        return;
    };
    let thread = std::thread::current();
    let line = format!("{}\n", thread.name().expect("the thread of a scenario"));

    let list = File::options().create(true).append(true).open(path);
    list.and_then(|mut list| list.write_all(line.as_bytes()))
        .unwrap_or_else(|error| panic!("{LIST_VARIABLE}: {error}"));
}

impl Profile {
    /// Returns the profile in the environment, or else that of this lab.
    pub(crate) fn of_lab(lab: &str) -> Self {
        list_scenario();

        let Ok(names) = std::env::var(VARIABLE) else {
            return Self::drawn(lab);
        };
        let names = names
            .split('+')
            .filter(|name| !["", "plain"].contains(name));
        let traits = names.map(|wanted| {
            let found = known().find(|(name, _)| *name == wanted);
            found.unwrap_or_else(|| {
                panic!("{VARIABLE}: no trait {wanted}; there are: {}", Self::all())
            })
        });
        Self(traits.map(|(_, found)| found).collect())
    }

    pub(crate) fn without(mut self, names: &[&str]) -> Self {
        let excluded = known().filter(|(name, _)| names.contains(name));
        let excluded: Vec<Trait> = excluded.map(|(_, excluded)| excluded).collect();
        assert_eq!(excluded.len(), names.len(), "unknown traits: {names:?}");
        self.0.retain(|one| !excluded.contains(one));
        self
    }

    fn drawn(lab: &str) -> Self {
        let mut number = lab
            .bytes()
            .fold(0u64, |sum, byte| sum * 31 % 1_000_003 + u64::from(byte));
        let traits = DRAWN.iter().filter_map(|group| {
            let count = group.len() as u64;
            let index = usize::try_from(number % count).expect("a group is small");
            number /= count;
            group[index]
        });
        Self(traits.collect())
    }

    /// Names of all traits.
    pub fn all() -> String {
        let names: Vec<&str> = known().map(|(name, _)| name).collect();
        names.join(" ")
    }

    /// Value of `WEFT_LAB_PROFILE` that selects this profile.
    pub fn name(&self) -> String {
        let names: Vec<&str> = known()
            .filter(|(_, known)| self.has(*known))
            .map(|(name, _)| name)
            .collect();
        match names.is_empty() {
            true => "plain".to_owned(),
            false => names.join("+"),
        }
    }

    pub(crate) fn has(&self, wanted: Trait) -> bool {
        self.0.contains(&wanted)
    }

    /// Flags of `ip addr add` for a new host's IPv4 and IPv6 address.
    pub(crate) fn address_flags(&self) -> [&'static str; 2] {
        let lease = match self.has(Trait::Dhcp) {
            true => "valid_lft 600 preferred_lft 600",
            false => "",
        };
        let template = match self.has(Trait::TemporaryAddresses) {
            true => "mngtmpaddr",
            false => "",
        };
        [lease, template]
    }

    /// Prepares a new host's interface before it gets addresses.
    pub(crate) fn prepare_interface(&self, netns: &Netns) {
        if self.has(Trait::TemporaryAddresses) && has_ipv6() {
            netns.sysctls(&[
                ("net.ipv6.conf.eth0.use_tempaddr", "2"),
                // The kernel replaces an address a few seconds before this lifetime ends.
                ("net.ipv6.conf.eth0.temp_prefered_lft", "20"),
                ("net.ipv6.conf.eth0.temp_valid_lft", "60"),
                ("net.ipv6.conf.eth0.max_desync_factor", "0"),
            ]);
        }
    }

    /// Adds the second uplink or address of a new host.
    pub(crate) fn connect(&self, lab: &Lab, host: &Host) {
        if self.has(Trait::TwoUplinks) {
            lab.two_uplinks(host, &lab.second_provider());
        }
        if self.has(Trait::FloatingAddress) {
            host.add_floating_address();
        }
    }

    /// Starts firewalld on a new host. It takes a second of CPU time, so only the first host of a
    /// lab runs it.
    pub(crate) fn firewall(&self, host: &Host, is_first: bool) -> Option<Firewall> {
        (is_first && self.has(Trait::Firewalld)).then(|| {
            let firewalld = Firewall::firewalld(host);
            firewalld.run("firewall-cmd --add-port=6783/udp");
            // Published ports need a rule. weft's other ports stay closed.
            let ports = ["1-65535/tcp", "1-6782/udp", "6787-65535/udp"];
            let rules = ports.map(|ports| format!("--add-port={ports}"));
            firewalld.run(&format!("firewall-cmd {}", rules.join(" ")));
            firewalld
        })
    }

    /// Starts the idle containers of a crowded host after its daemon's first start.
    pub(crate) fn crowd(&self, host: &Host) -> Option<Spawned> {
        if !self.has(Trait::Crowded) {
            return None;
        }
        let weft = host.program("weft");
        let mut idle = host.spawn_tool("idle", &["idle", &IDLE.to_string(), &weft]);
        idle.wait_for("ready", Duration::from_secs(30));
        Some(idle)
    }

    /// Gives each host of a new cluster a new address, one host after another.
    pub(crate) fn renew_leases(&self, lab: &Lab, hosts: &[Host]) {
        if !self.has(Trait::Dhcp) {
            return;
        }
        for host in hosts {
            let old = format!("{}:", host.v4());
            host.renew_lease();
            lab.wait("the others have left its old address", 20, || {
                let mut others = hosts.iter().filter(|other| other.name() != host.name());
                others.all(|other| {
                    let row = other.peer(host.name());
                    !row["path"]
                        .as_str()
                        .is_some_and(|path| path.starts_with(&old))
                })
            });
        }
    }
}

fn known() -> impl Iterator<Item = (&'static str, Trait)> {
    GROUPS.into_iter().flatten().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_draw_every_trait_that_can_be_drawn() {
        let drawn: Vec<Profile> = (0..200)
            .map(|n| Profile::drawn(&format!("lab-{n}")))
            .collect();
        for wanted in DRAWN.into_iter().flatten().copied().flatten() {
            let times = drawn.iter().filter(|profile| profile.has(wanted)).count();
            assert!(times > 200 / 10, "{wanted:?}: {times}");
        }
    }
}
