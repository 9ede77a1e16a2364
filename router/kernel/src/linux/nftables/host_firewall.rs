//! Reads the host's firewall, and keeps weft's rules in it. [`crate::firewall`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};
use std::{fs, io};

use weft_model::layout::NFT_TABLE;
use weft_model::objects::HostPorts;

use crate::error::{Doing, Result};
use crate::firewall::advice::{BootFiles, IP6TABLES_FILES, IPTABLES_FILES, NFTABLES_FILES};
use crate::firewall::diagnosis::{Diagnosis, FirewallReport};
use crate::firewall::needs::{Device, Needs};
use crate::firewall::openings::{DOCKER_BRIDGES, DOCKER_USER, Openings};
use crate::firewall::published::Protection;
use crate::firewall::table::{Base, Hook, Table, TableFamily};
use crate::firewall::{Chains, bypassed};
use crate::linux::netlink::nfnetlink;
use crate::linux::netlink::rtnl::Rtnl;
use crate::linux::netlink::uplinks;
use crate::linux::nftables::iptables_legacy::IptablesLegacy;
use crate::linux::nftables::{openings, ruleset};
use crate::linux::system::netns::inside;
use crate::warning::KernelWarning;

/// How long tables that were read remain valid. Elements of sets expire without a new generation.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Maximum number of transactions in one pass, while another program keeps changing its rules.
const MAX_WRITES: usize = 16;

/// The host's firewall. Results are reused until their inputs change.
#[derive(Debug, Default)]
pub(crate) struct HostFirewall {
    generation: u32,
    read_at: Option<Instant>,
    legacy: IptablesLegacy,
    tables: Vec<Table>,
    devices: Vec<Device>,
    needs: Needs,
    protection: Protection,
    /// The last report, with weft's own ports at that time.
    report: Option<(HostPorts, FirewallReport)>,
}

impl HostFirewall {
    /// Reads the firewall at the start of a pass, and returns the rules that weft's table needs.
    pub(crate) fn protection(&mut self, rtnl: &Rtnl, needs: &Needs) -> Result<Protection> {
        self.refresh(rtnl, needs).doing(reading)?;
        Ok(self.protection.clone())
    }

    /// Adds the needed rules to other programs' tables, and removes weft's other rules there.
    /// `ports` are weft's own ports, which other hosts must reach.
    pub(crate) fn reconcile(
        &mut self,
        rtnl: &Rtnl,
        needs: &Needs,
        ports: &HostPorts,
    ) -> Result<FirewallReport> {
        if self.read_at.is_none() || *needs != self.needs {
            self.refresh(rtnl, needs).doing(reading)?;
        }
        if let Some((_, report)) = self.report.as_ref().filter(|(last, _)| last == ports) {
            return Ok(report.clone());
        }

        self.write(rtnl, needs)
            .doing(|| "change weft's rules in the host's firewall".into())?;

        let files = boot_files();
        let mut diagnosis = Diagnosis::new(&self.tables, &self.devices, &files);
        if !self.tables.is_empty() {
            diagnosis.check_ports(ports);
            diagnosis.check(needs);
        }
        for family in self.legacy.unreadable() {
            diagnosis.check_unreadable(*family, needs);
        }
        self.report = Some((ports.clone(), diagnosis.report.clone()));
        Ok(diagnosis.report)
    }

    fn refresh(&mut self, rtnl: &Rtnl, needs: &Needs) -> io::Result<()> {
        let generation = nfnetlink::generation()?;
        let unreadable = self.legacy.unreadable().to_vec();
        let mut has_changed = *needs != self.needs;

        let legacy = self.legacy.tables();
        let is_current = generation == self.generation
            && self.read_at.is_some_and(|at| at.elapsed() < MAX_AGE)
            && self
                .tables
                .iter()
                .filter(|table| table.is_legacy)
                .eq(legacy);
        if !is_current {
            let tables = read_tables(legacy)?;
            has_changed |= tables != self.tables;
            self.tables = tables;
            self.generation = generation;
            self.read_at = Some(Instant::now());
        }

        // A host can have very many routes, and only rules make its devices matter.
        let devices = if self.tables.is_empty() {
            Vec::new()
        } else {
            uplinks::devices(rtnl)?
        };
        if has_changed || devices != self.devices || unreadable != self.legacy.unreadable() {
            self.protection = Protection::of(&self.tables, needs, &devices);
            self.devices = devices;
            self.needs.clone_from(needs);
            self.report = None;
        }
        Ok(())
    }

    fn write(&mut self, rtnl: &Rtnl, needs: &Needs) -> io::Result<()> {
        let mut refused = BTreeSet::new();
        for _ in 0..MAX_WRITES {
            let tables = self.tables.iter().filter(|table| {
                !table.is_legacy && !refused.contains(&(table.family, table.name.clone()))
            });
            let mut planned = tables.map(|table| match needs.forwards {
                true => (table, Openings::of(table, &self.tables, &self.devices)),
                false => (table, Openings::default()),
            });
            let Some((table, wanted)) = planned.find(|(table, wanted)| !wanted.are_in(table))
            else {
                return Ok(());
            };

            match openings::replace(table, &wanted, self.generation) {
                Ok(()) => {}
                Err(error) if error.raw_os_error() == Some(libc::ERESTART) => {}
                // Some programs don't allow others to change their tables. The diagnosis says so.
                Err(error) if Openings::default().are_in(table) => {
                    tracing::info!(table = table.name, %error, "can't add rules to the firewall");
                    refused.insert((table.family, table.name.clone()));
                }
                Err(error) => return Err(error),
            }
            self.refresh(rtnl, needs)?;
        }
        Err(io::ErrorKind::ResourceBusy.into())
    }
}

fn reading() -> String {
    "read the host's firewall".to_owned()
}

/// Removes all of weft's rules from other programs' tables.
pub(crate) fn remove(rtnl: &Rtnl) -> Result<()> {
    HostFirewall::default()
        .reconcile(rtnl, &Needs::default(), &HostPorts::new())
        .map(drop)
}

/// Returns a problem for each of these ports that the firewall blocks. Changes nothing.
pub(crate) fn blocked_ports(ports: &HostPorts, files: &BootFiles) -> Result<Vec<KernelWarning>> {
    let tables = read_tables(IptablesLegacy::default().tables()).doing(reading)?;
    let mut diagnosis = Diagnosis::new(&tables, &[], files);
    diagnosis.check_ports(ports);
    Ok(diagnosis.report.warnings)
}

/// Like `blocked_ports`, for published ports that the daemon relays.
pub(crate) fn blocked_relayed_ports(rtnl: &Rtnl, ports: &HostPorts) -> Result<Vec<KernelWarning>> {
    let (tables, devices) = read_once(rtnl).doing(reading)?;
    let files = boot_files();
    let mut diagnosis = Diagnosis::new(&tables, &devices, &files);
    diagnosis.check_relayed_ports(ports);
    Ok(diagnosis.report.warnings)
}

pub(crate) fn restricted_by_input(rtnl: &Rtnl, ports: &HostPorts) -> Result<HostPorts> {
    let (tables, devices) = read_once(rtnl).doing(reading)?;
    Ok(bypassed::restricted_by_input(&tables, &devices, ports))
}

fn read_once(rtnl: &Rtnl) -> io::Result<(Vec<Table>, Vec<Device>)> {
    let mut firewall = HostFirewall::default();
    firewall.refresh(rtnl, &Needs::default())?;
    Ok((firewall.tables, firewall.devices))
}

/// Like `blocked_ports`, for the firewall inside a container.
pub fn blocked_ports_in(netns: BorrowedFd<'_>, ports: &HostPorts) -> Result<Vec<KernelWarning>> {
    inside(netns, || blocked_ports(ports, &BootFiles::default()))
        .doing(|| "enter the container's namespace".into())?
}

pub(crate) fn boot_files() -> BootFiles {
    let paths = IPTABLES_FILES
        .into_iter()
        .chain(IP6TABLES_FILES)
        .chain(NFTABLES_FILES);
    BootFiles(
        paths
            .filter_map(|path| Some((path, fs::read_to_string(path).ok()?)))
            .collect(),
    )
}

/// Reads other programs' tables that filter packets.
fn read_tables(legacy: &[Table]) -> io::Result<Vec<Table>> {
    let mut found: BTreeMap<_, Vec<Base>> = BTreeMap::new();
    for chain in nfnetlink::chains()? {
        let is_ours = chain.table == NFT_TABLE || chain.table.starts_with("weft_");
        let hook = chain
            .hook
            .filter(|hook| matches!(hook, Hook::Input | Hook::Forward | Hook::Output));
        if !is_ours
            && !chain.family.versions().is_empty()
            && (hook.is_some() || chain.name == DOCKER_USER)
        {
            let base = hook.map(|hook| Base {
                name: chain.name,
                hook,
                drops: chain.drops,
            });
            found
                .entry((chain.family, chain.table))
                .or_default()
                .extend(base);
        }
    }

    let mut tables = legacy.to_vec();
    for ((family, name), bases) in found {
        let rules = ruleset::read(family, &name)?;
        tables.push(Table {
            family,
            name,
            is_legacy: false,
            rules,
            bases,
        });
    }

    // At boot, Docker has not created its table yet.
    if !tables.is_empty() && docker_uses_nftables() {
        tables.push(Table {
            family: TableFamily::Ip,
            name: DOCKER_BRIDGES.to_owned(),
            is_legacy: false,
            rules: Chains::default(),
            bases: Vec::new(),
        });
    }
    Ok(tables)
}

fn docker_uses_nftables() -> bool {
    let text = fs::read("/etc/docker/daemon.json").unwrap_or_default();
    serde_json::from_slice::<serde_json::Value>(&text)
        .is_ok_and(|config| config["firewall-backend"] == "nftables")
}
