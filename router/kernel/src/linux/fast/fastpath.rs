//! Attaches the fast path (`filter/fastpath.rs`) to the devices of weft's network namespace.
//!
//! The programs stay attached while containers, peers and services change: only elements of their
//! maps do. An outdated element is removed before anything else changes in the namespace, and its
//! successor is added once everything else is in place. Attaching or detaching a program takes the
//! kernel 10 ms, so this happens once per device. A program that must be off for a while, or that
//! an earlier process left, is replaced by one that does nothing.

mod contents;
mod memory;
mod programs;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::Ordering;
use std::time::Instant;

use self::contents::Contents;
use self::programs::Programs;
use crate::error::{Doing, KernelError, Result};
use crate::filter::fastpath::program;
use crate::filter::fastpath::{FastPath, TABLE};
use crate::filter::vxlan::CarrierTraffic;
use crate::linux::fast::{ingress, poll_interval};
use crate::linux::namespace::fast_counters::FastCounters;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::nfnetlink::{self, TableFamily};
use crate::linux::netlink::rtnl::Rtnl;
use crate::linux::nftables::command::{feed, removing};
use crate::linux::system::bpf::{Classifier, is_forbidden};

/// State of the fast path in one namespace.
#[derive(Debug, Default)]
pub struct FastTable {
    state: State,
    /// Ids of the attached programs, by device.
    placed: BTreeMap<u32, u32>,
}

#[derive(Debug, Default)]
enum State {
    /// Programs of an earlier process may still be attached.
    #[default]
    Unknown,
    /// All programs are idle.
    Absent,
    Installed(Box<Installed>),
    /// Failed; retried after the next change.
    Refused(ProgramConfig),
    /// This process may not load programs, as in an unprivileged container.
    Forbidden,
}

/// Configuration of the programs.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProgramConfig {
    plan: FastPath,
    /// Indices of the devices.
    devices: BTreeMap<String, u32>,
}

impl ProgramConfig {
    /// Whether a container interface and a carrier exist.
    fn has_both_ends(&self) -> bool {
        let FastPath {
            veths, carriers, ..
        } = &self.plan;
        veths.keys().any(|veth| self.devices.contains_key(veth))
            && carriers.keys().any(|c| self.devices.contains_key(*c))
    }

    /// MACs of the peers that packets can be sent to.
    fn peers(&self) -> BTreeSet<[u8; 6]> {
        let routes = self.plan.routes.iter().map(|(_, route)| route);
        let usable = routes.filter(|route| self.devices.contains_key(route.carrier));
        usable.map(|route| route.owner.mac).collect()
    }
}

#[derive(Debug)]
struct Installed {
    config: ProgramConfig,
    programs: Programs,
    /// Set while the programs have only the elements that `config` shares with this plan.
    reduced_for: Option<FastPath>,
    /// Time of the last check of all devices.
    last_check: Instant,
}

impl WeftNetns {
    /// Traffic on the fast path from and to each MAC since this process started.
    pub fn fast_traffic(&self) -> BTreeMap<[u8; 6], CarrierTraffic> {
        self.fast.read()
    }

    /// MACs of peers that containers' packets reach by the fast path.
    pub fn fast_peers(&self) -> BTreeSet<[u8; 6]> {
        self.fast.reached_peers().clone()
    }
}

impl FastTable {
    /// Removes all elements that differ from `wanted`, so that the affected packets take the slow
    /// path. Call it before anything else changes in the namespace.
    ///
    /// # Errors
    /// The kernel refuses it: programs may still redirect packets to the wrong place.
    pub fn withdraw_unless(
        &mut self,
        weft_netns: &WeftNetns,
        wanted: Option<&FastPath>,
    ) -> Result<()> {
        match (std::mem::take(&mut self.state), wanted) {
            (State::Installed(installed), Some(wanted)) => {
                self.reduce(weft_netns, installed, wanted)
            }
            (State::Installed(_) | State::Unknown, _) => self.withdraw(weft_netns),
            (other, _) => {
                self.state = other;
                Ok(())
            }
        }
    }

    /// Keeps only the elements that `wanted` has, too.
    fn reduce(
        &mut self,
        weft_netns: &WeftNetns,
        mut installed: Box<Installed>,
        wanted: &FastPath,
    ) -> Result<()> {
        if installed
            .reduced_for
            .as_ref()
            .unwrap_or(&installed.config.plan)
            != wanted
        {
            installed.reduced_for = Some(wanted.clone());
            let next = ProgramConfig {
                plan: wanted.clone(),
                devices: installed.config.devices.clone(),
            };
            let next = Contents::of(&next, &weft_netns.fast);
            let common = installed.programs.contents.common(&next);

            let reduced = installed.programs.update(common);
            let reduced = reduced.doing(|| "change the fast path".into());
            if let Err(error) = reduced.and_then(|()| self.attach(weft_netns, &installed)) {
                tracing::debug!(%error, "the fast path is made anew");
                return self.withdraw(weft_netns);
            }
        }

        self.state = State::Installed(installed);
        Ok(())
    }

    /// Replaces every program on the devices by the idle one, including those of earlier processes.
    fn withdraw(&mut self, weft_netns: &WeftNetns) -> Result<()> {
        weft_netns.fast.reached_peers().clear();

        let doing = || "take the fast path off its devices".into();
        let placed = weft_netns.with(|ns| {
            remove_rules()?;
            Ok(attached_programs(&ns.rtnl))
        })?;
        self.placed = match placed {
            Err(error) if is_forbidden(&error) => {
                self.state = State::Forbidden;
                return Ok(());
            }
            placed => placed.doing(doing)?,
        };

        if !self.placed.is_empty() {
            // The idle program passes every packet on. The devices keep it from here on.
            let idle = Classifier::load("weft_idle", &program::idle()).doing(doing)?;
            let placed = &mut self.placed;
            weft_netns.with(|ns| {
                for (device, program) in placed {
                    ingress::set(&ns.rtnl, *device, "idle", &idle, Some(*program)).doing(doing)?;
                    *program = idle.id();
                }
                Ok(())
            })?;
        }

        self.state = State::Absent;
        Ok(())
    }

    /// Brings programs and devices to the wanted state. `devices` are all existing ones with their
    /// indices. Call it once everything else in the namespace is in place.
    ///
    /// # Errors
    /// The kernel refuses it, for example because it has neither TCX nor `cls_bpf`. It is retried
    /// after the next change.
    pub fn reconcile(
        &mut self,
        weft_netns: &WeftNetns,
        devices: &BTreeMap<String, u32>,
        wanted: &FastPath,
    ) -> Result<()> {
        if weft_netns.fast.is_off.load(Ordering::Relaxed) {
            return self.withdraw_unless(weft_netns, None);
        }

        self.withdraw_unless(weft_netns, Some(wanted))?;
        let indices: BTreeSet<u32> = devices.values().copied().collect();
        self.placed.retain(|device, _| indices.contains(device));

        let used = devices.iter().filter(|(name, _)| wanted.has_device(name));
        let config = ProgramConfig {
            plan: wanted.clone(),
            devices: used.map(|(name, index)| (name.clone(), *index)).collect(),
        };
        match &self.state {
            State::Forbidden => return Err(forbidden()),
            State::Refused(before) if *before == config => return Ok(()),
            _ if !config.has_both_ends() => return self.withdraw_unless(weft_netns, None),
            _ => {}
        }

        match self.install(weft_netns, config.clone()) {
            Ok(installed) => {
                *weft_netns.fast.reached_peers() = config.peers();
                self.state = State::Installed(installed);
                Ok(())
            }
            Err(error) => {
                self.withdraw(weft_netns)?;
                self.state = State::Refused(config);
                Err(error)
            }
        }
    }

    /// Loads or updates the programs, and attaches them. The caller must set the new state.
    fn install(&mut self, weft_netns: &WeftNetns, config: ProgramConfig) -> Result<Box<Installed>> {
        let loaded = match std::mem::take(&mut self.state) {
            State::Installed(installed) => installed.update(config, &weft_netns.fast),
            _ => Installed::load(config, &weft_netns.fast),
        };
        let mut installed = loaded.doing(|| "load the fast path".into())?;

        self.check(weft_netns, &mut installed)?;
        self.attach(weft_netns, &installed)?;
        Ok(installed)
    }

    /// Forgets programs that other software detached from their devices.
    fn check(&mut self, weft_netns: &WeftNetns, installed: &mut Installed) -> Result<()> {
        if installed.last_check.elapsed() >= poll_interval(self.placed.len()) {
            let placed = &mut self.placed;
            weft_netns.with(|ns| {
                placed.retain(|device, program| ingress::is_attached(&ns.rtnl, *device, *program));
                Ok(())
            })?;
            installed.last_check = Instant::now();
        }
        Ok(())
    }

    /// Attaches the programs to devices that have another one, or none.
    fn attach(&mut self, weft_netns: &WeftNetns, installed: &Installed) -> Result<()> {
        let devices = installed.config.devices.iter();
        let wanted = devices.map(|(name, device)| (*device, installed.programs.for_device(name)));
        let changes: Vec<_> = wanted
            .filter(|(device, (program, _))| self.placed.get(device) != Some(&program.id()))
            .collect();
        if changes.is_empty() {
            return Ok(());
        }

        let placed = &mut self.placed;
        weft_netns.with(|ns| {
            for (device, (program, name)) in changes {
                let previous = placed.get(&device).copied();
                match ingress::set(&ns.rtnl, device, name, program, previous) {
                    // The device was removed in the meantime, as containers' interfaces are.
                    Err(error) if error.raw_os_error() == Some(libc::ENODEV) => {}
                    set => {
                        set.doing(|| "put the fast path on its devices".into())?;
                        placed.insert(device, program.id());
                    }
                }
            }
            Ok(())
        })
    }
}

impl Installed {
    fn load(config: ProgramConfig, counters: &FastCounters) -> io::Result<Box<Self>> {
        Ok(Box::new(Self {
            programs: Programs::load(&config, counters)?,
            config,
            reduced_for: None,
            last_check: Instant::now(),
        }))
    }

    fn update(
        mut self: Box<Self>,
        config: ProgramConfig,
        counters: &FastCounters,
    ) -> io::Result<Box<Self>> {
        if self.reduced_for.is_some() || self.config != config {
            self.programs.update(Contents::of(&config, counters))?;
        }
        self.reduced_for = None;
        self.config = config;
        Ok(self)
    }
}

/// The first release had nftables rules instead, in the table of its saved state.
fn remove_rules() -> Result<()> {
    let rules = nfnetlink::list_rules(TableFamily::Netdev, TABLE, None);
    let rules = rules.doing(|| "read the fast path's table".into())?;
    if !rules.is_empty() {
        feed(&removing(&format!("netdev {TABLE}")))?;
    }
    Ok(())
}

/// Ids of the attached fast-path programs, by device.
fn attached_programs(rtnl: &Rtnl) -> io::Result<BTreeMap<u32, u32>> {
    let mut programs = BTreeMap::new();
    for link in rtnl.links()? {
        if let Some(program) = ingress::program(rtnl, link.index)? {
            programs.insert(link.index, program);
        }
    }
    Ok(programs)
}

fn forbidden() -> KernelError {
    KernelError::System {
        doing: "load BPF programs".into(),
        source: io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the kernel allows that to privileged processes only, and not in an unprivileged \
             container",
        ),
    }
}

#[cfg(test)]
mod tests;
