//! Reads the host's firewall, and keeps weft's rules in it. [`crate::firewall`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};
use std::{fs, io};

use nix::sched::{CloneFlags, unshare};
use weft_model::layout::NFT_TABLE;
use weft_model::objects::HostPorts;

use crate::error::{Doing, NftError, Result};
use crate::firewall::advice::{BootFiles, IP6TABLES_FILES, IPTABLES_FILES, NFTABLES_FILES};
use crate::firewall::diagnosis::{Diagnosis, FirewallReport};
use crate::firewall::needs::{Device, Needs};
use crate::firewall::openings::{DOCKER_BRIDGES, DOCKER_USER, Openings};
use crate::firewall::published::Protection;
use crate::firewall::relaying::Relaying;
use crate::firewall::table::{Base, Hook, Table, TableFamily};
use crate::firewall::{Chains, bypassed};
use crate::linux::netlink::nfnetlink;
use crate::linux::netlink::rtnl::Rtnl;
use crate::linux::netlink::transactions::{ForeignChanges, OwnTransactions};
use crate::linux::netlink::uplinks;
use crate::linux::nftables::iptables_legacy::IptablesLegacy;
use crate::linux::nftables::ruleset::Lists;
use crate::linux::nftables::{command, openings, ruleset};
use crate::linux::system::netns::{alone, inside};
use crate::warning::{Hindrance, KernelWarning};

/// How long tables that were read remain valid. Elements of sets expire without a new generation.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Maximum number of transactions in one pass, while another program keeps changing its rules.
const MAX_WRITES: usize = 16;
/// The expressions that relayed ports need. A kernel without them would refuse weft's whole table.
const RELAY_PROBE: &str = "table inet probe { chain probe {
    type filter hook prerouting priority 0; meta l4proto tcp socket transparent 1 tproxy ip6 to :1;
}; }";

/// The host's firewall. Results are reused until their inputs change.
#[derive(Debug, Default)]
pub(crate) struct HostFirewall {
    generation: u32,
    transactions: OwnTransactions,
    foreign: Option<ForeignChanges>,
    read_at: Option<Instant>,
    legacy: IptablesLegacy,
    tables: Vec<Table>,
    /// The tables without their long lists, while `tables` includes these.
    short_tables: Option<Vec<Table>>,
    devices: Vec<Device>,
    needs: Needs,
    protection: Protection,
    relaying: Relaying,
    /// Whether the kernel has accepted [`RELAY_PROBE`].
    can_relay: bool,
    /// The last report, with weft's own ports at that time.
    report: Option<(HostPorts, FirewallReport)>,
}

impl HostFirewall {
    pub(crate) fn new(transactions: OwnTransactions) -> Self {
        Self {
            transactions,
            ..Self::default()
        }
    }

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
            diagnosis.check(needs, &self.relaying);
        }
        for family in self.legacy.unreadable() {
            diagnosis.check_unreadable(*family, needs);
        }
        self.report = Some((ports.clone(), diagnosis.report.clone()));
        Ok(diagnosis.report)
    }

    fn refresh(&mut self, rtnl: &Rtnl, needs: &Needs) -> io::Result<()> {
        self.generation = nfnetlink::generation()?;
        let foreign = Some(self.transactions.foreign_at(self.generation));
        let unreadable = self.legacy.unreadable().to_vec();
        let mut has_changed = *needs != self.needs;

        let legacy = self.legacy.tables();
        let is_current = foreign == self.foreign
            && self.read_at.is_some_and(|at| at.elapsed() < MAX_AGE)
            && self
                .tables
                .iter()
                .filter(|table| table.is_legacy)
                .eq(legacy);
        if !is_current {
            let tables = read_tables(legacy, Lists::Short)?;
            if foreign != self.foreign || !self.can_keep_long_lists(&tables, needs) {
                has_changed |= tables != self.tables;
                self.tables = tables;
                self.short_tables = None;
            }
            self.foreign = foreign;
            self.read_at = Some(Instant::now());
        }

        // A host can have very many routes, and only rules make its devices matter.
        let devices = if self.tables.is_empty() {
            Vec::new()
        } else {
            uplinks::devices(rtnl)?
        };
        if has_changed || devices != self.devices || unreadable != self.legacy.unreadable() {
            if let Err(error) = self.decide(needs, &devices) {
                // The next pass must not take the old results for those of these tables.
                self.tables.clear();
                self.short_tables = None;
                self.read_at = None;
                return Err(error);
            }
            self.devices = devices;
            self.needs.clone_from(needs);
            self.report = None;
        }
        Ok(())
    }

    /// Whether the long lists are still needed, and can't have changed without a transaction.
    fn can_keep_long_lists(&self, short: &[Table], needs: &Needs) -> bool {
        let is_constant =
            |table: &Table| table.rules.inexact.is_disjoint(&table.rules.client_lists);
        let needs_lists =
            |relaying: &Relaying| relaying.needs_long_lists(short, needs, &self.devices);
        self.short_tables.as_deref() == Some(short)
            && self.tables.iter().all(is_constant)
            && (needs_lists(&self.relaying)
                || needs_lists(&Relaying::of(short, needs, &self.devices)))
    }

    fn decide(&mut self, needs: &Needs, devices: &[Device]) -> io::Result<()> {
        self.choose_relayed_ports(needs, devices);
        if self.relaying.needs_long_lists(&self.tables, needs, devices) {
            let full = read_tables(self.legacy.tables(), Lists::All)?;
            self.short_tables = Some(std::mem::replace(&mut self.tables, full));
            self.choose_relayed_ports(needs, devices);
        }

        let relayed = self.relaying.relayed().collect();
        self.protection = Protection::of(&self.tables, needs, devices, relayed);
        Ok(())
    }

    fn choose_relayed_ports(&mut self, needs: &Needs, devices: &[Device]) {
        let was_used = self.relaying.expects_replies();
        self.relaying = Relaying::of(&self.tables, needs, devices);
        self.relaying.was_used = was_used;
        if self.legacy.unreadable().contains(&TableFamily::Ip6) {
            self.relaying.hinder(Hindrance::ForwardRule);
        }

        if self.relaying.is_used() && !self.can_relay {
            match probe_relay() {
                Ok(()) => self.can_relay = true,
                Err(error) => {
                    tracing::info!(%error, "can't relay IPv6 clients");
                    self.relaying.hinder(probe_hindrance(&error));
                }
            }
        }
    }

    fn openings(&self, table: &Table, needs: &Needs) -> Openings {
        if !needs.forwards {
            return Openings::default();
        }

        let mut openings = Openings::of(table, &self.tables, &self.devices);
        if self.relaying.expects_replies() {
            openings.admit_relay(table, needs.ranges[1]);
        }
        openings
    }

    fn write(&mut self, rtnl: &Rtnl, needs: &Needs) -> io::Result<()> {
        let mut refused = BTreeSet::new();
        for _ in 0..MAX_WRITES {
            let tables = self.tables.iter().filter(|table| {
                !table.is_legacy && !refused.contains(&(table.family, table.name.clone()))
            });
            let mut planned = tables.map(|table| (table, self.openings(table, needs)));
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

fn probe_relay() -> io::Result<()> {
    alone(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        command::feed(RELAY_PROBE).map_err(io::Error::other)
    })
}

fn probe_hindrance(error: &io::Error) -> Hindrance {
    let is_missing = |text: &str| text.contains("No such file") || text.contains("supported");
    match error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<NftError>())
    {
        Some(NftError::Refused(text)) if is_missing(text) => Hindrance::Kernel,
        _ => Hindrance::ProbeFailed,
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
    let tables = read_tables(IptablesLegacy::default().tables(), Lists::Short).doing(reading)?;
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
fn read_tables(legacy: &[Table], lists: Lists) -> io::Result<Vec<Table>> {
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
        let rules = ruleset::read(family, &name, lists)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_expression_is_blamed_on_the_kernel() {
        let refused =
            |text: &str| probe_hindrance(&io::Error::other(NftError::Refused(text.into())));
        assert_eq!(refused("No such file or directory"), Hindrance::Kernel);
        assert_eq!(refused("it crashed"), Hindrance::ProbeFailed);
    }
}
