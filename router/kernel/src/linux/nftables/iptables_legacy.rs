//! Reads the rules of iptables-legacy, which are separate from those of nftables. weft does not
//! change them, but tells the administrator what to allow.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::firewall::saved;
use crate::firewall::table::{Table, TableFamily};

const DIRECTORIES: [&str; 4] = ["/usr/sbin", "/sbin", "/usr/bin", "/usr/local/sbin"];
/// How long rules that were read remain valid. The kernel does not report changes, and reading the
/// rules means running a program.
const MAX_AGE: Duration = Duration::from_secs(2);

const KINDS: [(TableFamily, &str, &str); 2] = [
    (TableFamily::Ip, "ip_tables_names", "iptables-legacy"),
    (TableFamily::Ip6, "ip6_tables_names", "ip6tables-legacy"),
];

/// The filter tables, as last read.
#[derive(Debug, Default)]
pub(crate) struct IptablesLegacy {
    read_at: Option<Instant>,
    tables: Vec<Table>,
    /// Tables whose program is missing: a container may have created them.
    unreadable: Vec<TableFamily>,
    /// Whether any table exists.
    is_used: bool,
}

impl IptablesLegacy {
    pub(crate) fn tables(&mut self) -> &[Table] {
        if self.read_at.is_none_or(|at| at.elapsed() >= MAX_AGE) {
            *self = Self::read();
        }
        &self.tables
    }

    pub(crate) fn unreadable(&self) -> &[TableFamily] {
        &self.unreadable
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_used
    }

    fn read() -> Self {
        let mut found = Self {
            read_at: Some(Instant::now()),
            ..Self::default()
        };
        for (family, file, program) in KINDS {
            let names = std::fs::read_to_string(format!("/proc/thread-self/net/{file}"));
            let names = names.unwrap_or_default();
            found.is_used |= !names.is_empty();
            if names.lines().any(|name| name == "filter") {
                match save(program) {
                    Some(text) => found.tables.push(saved::parse(family, &text)),
                    None => found.unreadable.push(family),
                }
            }
        }
        found
    }
}

fn save(program: &str) -> Option<String> {
    let paths = DIRECTORIES.map(|directory| format!("{directory}/{program}-save"));
    let path = paths.into_iter().find(|path| Path::new(path).exists())?;

    let output = Command::new(path)
        .args(["-t", "filter"])
        .env_clear()
        .stdin(Stdio::null())
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}
