//! Reads the rules of iptables-legacy, which are separate from those of nftables. weft does not
//! change them, but tells the administrator what to allow.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use weft_model::Proto;

use crate::firewall::Packet;
use crate::firewall::saved::Saved;
use crate::linux::nftables::host_port::HostPort;
use crate::warning::KernelWarning;

const DIRECTORIES: [&str; 4] = ["/usr/sbin", "/sbin", "/usr/bin", "/usr/local/sbin"];
/// How long rules that were read remain valid. The kernel does not report changes, and reading the
/// rules means running a program.
const MAX_AGE: Duration = Duration::from_secs(2);

/// The filter table of one IP version.
#[derive(Debug)]
struct Table {
    is_v6: bool,
    program: &'static str,
    /// `None` if the program to read them is missing on this host: a container may have created
    /// them.
    saved: Option<Saved>,
}

/// The rules, as last read.
#[derive(Debug, Default)]
pub(crate) struct IptablesLegacy {
    last: Option<(Instant, Vec<Table>)>,
}

impl IptablesLegacy {
    /// Returns a problem for each table that drops outgoing traffic of containers by these uplinks,
    /// or traffic to published ports.
    pub(crate) fn forwards_dropped(&mut self, uplinks: &BTreeSet<String>) -> Vec<KernelWarning> {
        let mut warnings = Vec::new();
        for table in self.tables() {
            let may_drop = table.saved.as_ref().is_none_or(|saved| {
                Packet::forwarded(uplinks, table.is_v6)
                    .iter()
                    .any(|packet| saved.drops_all("FORWARD", packet))
            });
            if may_drop {
                warnings.push(KernelWarning::LegacyIptables {
                    program: table.program,
                    is_known: table.saved.is_some(),
                });
            }
        }
        warnings
    }

    /// Returns a problem for each of these ports that the rules block.
    pub(crate) fn ports_dropped(
        &mut self,
        at: HostPort,
        ports: &BTreeSet<(Proto, u16)>,
    ) -> Vec<KernelWarning> {
        let mut warnings = Vec::new();
        for table in self.tables() {
            let Some(saved) = &table.saved else { continue };
            for &(proto, port) in ports {
                if saved.drops_all("INPUT", &at.packet(proto, port, table.is_v6)) {
                    let allow = at.iptables_accept(table.program, proto, port);
                    warnings.push(at.warning(proto, port, allow));
                }
            }
        }
        warnings
    }

    fn tables(&mut self) -> &[Table] {
        let fresh = self.last.take().filter(|(at, _)| at.elapsed() < MAX_AGE);
        let (_, tables) = self
            .last
            .insert(fresh.unwrap_or_else(|| (Instant::now(), read())));
        tables
    }
}

fn read() -> Vec<Table> {
    let kinds = [
        (false, "ip_tables_names", "iptables-legacy"),
        (true, "ip6_tables_names", "ip6tables-legacy"),
    ];

    let mut tables = Vec::new();
    for (is_v6, file, program) in kinds {
        let names =
            std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
        if names.lines().any(|name| name == "filter") {
            tables.push(Table {
                is_v6,
                program,
                saved: save(program),
            });
        }
    }
    tables
}

fn save(program: &str) -> Option<Saved> {
    let paths = DIRECTORIES.map(|directory| format!("{directory}/{program}-save"));
    let path = paths.into_iter().find(|path| Path::new(path).exists())?;

    let output = Command::new(path)
        .args(["-t", "filter"])
        .env_clear()
        .stdin(Stdio::null())
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(Saved::read(&String::from_utf8_lossy(&output.stdout)))
}
