//! Finds the process that uses a port of this host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use weft_model::Proto;
use weft_model::objects::Program;

/// Returns the process that listens on a port.
pub fn owner(proto: Proto, port: u16) -> Option<Program> {
    let sockets = listening(proto)
        .into_iter()
        .filter(|socket| socket.port == port);
    let programs = owners(sockets.map(|socket| socket.inode).collect());
    programs.into_values().min_by_key(|program| program.pid)
}

/// Returns the first process that has each of these sockets, by inode.
pub(crate) fn owners(mut inodes: BTreeSet<String>) -> BTreeMap<String, Program> {
    let mut found = BTreeMap::new();
    for pid in processes() {
        if inodes.is_empty() {
            break;
        }
        let Ok(name) = fs::read_to_string(format!("/proc/{pid}/comm")) else {
            continue;
        };

        for Descriptor { inode, .. } in sockets_of(pid) {
            if inodes.remove(&inode) {
                let name = name.trim_end().to_owned();
                found.insert(inode, Program { name, pid });
            }
        }
    }
    found
}

/// Returns the ids of all visible processes.
pub(crate) fn processes() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// A process's descriptor of a socket.
#[derive(Clone, Debug)]
pub(crate) struct Descriptor {
    /// Below `/proc/PID/fd`.
    path: PathBuf,
    inode: String,
}

impl Descriptor {
    pub(crate) fn find(pid: u32, inode: &str) -> Option<Self> {
        sockets_of(pid).find(|socket| socket.inode == inode)
    }

    pub(crate) fn is_open(&self) -> bool {
        Self::read(self.path.clone()).is_some_and(|now| now.inode == self.inode)
    }

    fn read(path: PathBuf) -> Option<Self> {
        let link = fs::read_link(&path).ok()?;
        let inode = link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?;
        let inode = inode.to_owned();
        Some(Self { path, inode })
    }
}

fn sockets_of(pid: u32) -> impl Iterator<Item = Descriptor> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"));
    let descriptors = descriptors.into_iter().flatten().flatten();
    descriptors.filter_map(|fd| Descriptor::read(fd.path()))
}

/// Socket that receives traffic for a port: listening (TCP), or bound and not connected (UDP).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listening {
    pub port: u16,
    /// Inode number, which identifies the socket among the descriptors of processes.
    pub(crate) inode: String,
}

/// Returns all listening sockets of a protocol on this host.
pub fn listening(proto: Proto) -> Vec<Listening> {
    let families = ["", "6"].into_iter();
    families.flat_map(|family| rows(proto, family)).collect()
}

/// Rows of `/proc/net/{tcp,udp}[6]` (proc_net_tcp.txt): local address, state and inode are columns
/// 1, 3 and 9.
fn rows(proto: Proto, family: &str) -> Vec<Listening> {
    let table =
        fs::read_to_string(format!("/proc/thread-self/net/{proto}{family}")).unwrap_or_default();
    let listening = if proto == Proto::Tcp { "0A" } else { "07" };

    table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let columns: Vec<&str> = line.split_whitespace().collect();
            let (_, port) = columns.get(1)?.rsplit_once(':')?;
            let port = u16::from_str_radix(port, 16).ok()?;
            let inode = (*columns.get(9)?).to_owned();
            (*columns.get(3)? == listening).then_some(Listening { port, inode })
        })
        .collect()
}
