//! Reads the host's firewall, and keeps weft's rules in it. [`crate::firewall`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use weft_model::layout::NFT_TABLE;
use weft_model::objects::HostPorts;
use weft_model::ports::firewall::{Place, Restriction};

use crate::error::{Doing, Result};
use crate::firewall::Chains;
use crate::firewall::access::Firewall;
use crate::firewall::advice::{BootFiles, IP6TABLES_FILES, IPTABLES_FILES, NFTABLES_FILES};
use crate::firewall::bridges::{Bridges, named_by_docker};
use crate::firewall::diagnosis::{Diagnosis, FirewallReport};
use crate::firewall::needs::Needs;
use crate::firewall::openings::{DOCKER_BRIDGES, DOCKER_USER, Openings};
use crate::firewall::published::Protection;
use crate::firewall::table::{Base, Hook, Table, TableFamily};
use crate::linux::netlink::nfnetlink;
use crate::linux::netlink::rtnl::Rtnl;
use crate::linux::netlink::transactions::{ForeignChanges, OwnTransactions};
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
    transactions: OwnTransactions,
    foreign: Option<ForeignChanges>,
    read_at: Option<Instant>,
    legacy: IptablesLegacy,
    /// The rules as last read, with the needs at that time.
    current: Arc<Firewall>,
    protection: Protection,
    /// Names of the bridges that Docker's rules protect.
    docker_bridges: BTreeSet<String>,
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

    /// Reads the firewall, as at the start of a pass.
    pub(crate) fn read(&mut self, rtnl: &Rtnl, needs: &Needs) -> Result<Arc<Firewall>> {
        self.refresh(rtnl, needs).doing(reading)?;
        Ok(self.current())
    }

    pub(crate) fn current(&self) -> Arc<Firewall> {
        self.current.clone()
    }

    /// Returns the rules that weft's table needs.
    pub(crate) fn protection(&self) -> Protection {
        self.protection.clone()
    }

    /// `names` are those of all the host's devices.
    pub(crate) fn bridges(&self, names: &[String]) -> Bridges {
        Bridges::of(names, &self.docker_bridges, &self.current.devices)
    }

    /// Adds the needed rules to other programs' tables, and removes weft's other rules there.
    /// `ports` are weft's own ports, which other hosts must reach.
    pub(crate) fn reconcile(
        &mut self,
        rtnl: &Rtnl,
        needs: &Needs,
        ports: &HostPorts,
    ) -> Result<FirewallReport> {
        if self.read_at.is_none() || *needs != self.current.needs {
            self.refresh(rtnl, needs).doing(reading)?;
        }
        if let Some((_, report)) = self.report.as_ref().filter(|(last, _)| last == ports) {
            return Ok(report.clone());
        }

        self.write(rtnl, needs)
            .doing(|| "change weft's rules in the host's firewall".into())?;

        let files = boot_files();
        let Firewall {
            tables, devices, ..
        } = &*self.current;
        let mut diagnosis = Diagnosis::new(tables, devices, &files);
        if !tables.is_empty() {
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
        self.generation = nfnetlink::generation()?;
        let foreign = Some(self.transactions.foreign_at(self.generation));
        let last = &self.current;

        let legacy = self.legacy.tables();
        let last_legacy = last.tables.iter().filter(|table| table.is_legacy);
        let is_current = foreign == self.foreign
            && self.read_at.is_some_and(|at| at.elapsed() < MAX_AGE)
            && last_legacy.eq(legacy);
        let mut tables = last.tables.clone();
        if !is_current {
            let read = read_tables(legacy)?;
            if *read != *tables {
                tables = read.into();
            }
        }

        // A host can have very many routes, and only rules make its devices matter.
        let devices = if tables.is_empty() {
            Vec::new()
        } else {
            uplinks::devices(rtnl)?
        };
        if !is_current {
            self.foreign = foreign;
            self.read_at = Some(Instant::now());
        }

        let unreadable = self.legacy.unreadable().to_vec();
        let uses_legacy = self.legacy.is_used();
        let has_same_tables = Arc::ptr_eq(&tables, &last.tables);
        if has_same_tables
            && uses_legacy == last.uses_legacy
            && (needs, &devices, &unreadable) == (&last.needs, &last.devices, &last.unreadable)
        {
            return Ok(());
        }

        if !has_same_tables {
            self.docker_bridges = named_by_docker(&tables);
        }
        self.protection = Protection::of(&tables, needs, &devices);
        self.report = None;
        self.current = Arc::new(Firewall {
            tables,
            devices,
            needs: needs.clone(),
            unreadable,
            uses_legacy,
        });
        Ok(())
    }

    fn openings(&self, table: &Table, needs: &Needs) -> Openings {
        if !needs.forwards {
            return Openings::default();
        }

        let mut openings = Openings::of(table, &self.current.tables, &self.current.devices);
        if needs.judges() {
            openings.admit_copies(table);
        }
        openings
    }

    fn write(&mut self, rtnl: &Rtnl, needs: &Needs) -> io::Result<()> {
        let mut refused = BTreeSet::new();
        for _ in 0..MAX_WRITES {
            let tables = self.current.tables.iter().filter(|table| {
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

impl Firewall {
    /// Returns the restrictions of the ports that the host forwards, in order. It reads files.
    /// `has_loop`: accepted first packets return to their devices.
    pub fn restrictions(&self, has_loop: bool) -> Vec<Restriction> {
        self.of_published(&boot_files(), has_loop)
    }

    /// Like [`Self::restrictions`], for ports that are not published yet. It considers only the rules
    /// for incoming traffic.
    pub fn restrictions_of(&self, places: &[Place]) -> Vec<Restriction> {
        self.of_new(places, &boot_files())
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
            .filter(|hook| !matches!(hook, Hook::NatPostrouting | Hook::Elsewhere));
        if !is_ours
            && !chain.family.versions().is_empty()
            && (hook.is_some() || chain.name == DOCKER_USER)
        {
            let base = hook.map(|hook| Base {
                name: chain.name,
                hook,
                drops: chain.drops,
                reroutes: chain.reroutes,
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
