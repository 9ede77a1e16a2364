//! Network namespace of an endpoint, and the resolver configuration of its processes.

use std::fs;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::sys::stat::Mode;
use weft_dns::ResolvConf;
use weft_kernel::{Host, KernelError, Refusal};
use weft_model::command;
use weft_model::objects::{Endpoint, Role, Target, Which};
use weft_model::shell::ShellCommand;

use super::Tracer;
use super::fault::Fault;

/// Largest `resolv.conf` that is read, in bytes.
const MAX_FILE: u64 = 64 * 1024;

/// Namespace of an endpoint on this host.
#[derive(Clone)]
pub(super) enum Namespace {
    Host(Arc<Host>),
    Container {
        netns: Arc<OwnedFd>,
        /// A process in the namespace, if there is one.
        pid: Option<u32>,
        /// Prefix of commands that are to run in the namespace.
        enter: ShellCommand,
    },
}

impl Namespace {
    /// Opens the namespace of an endpoint, or says why it can't be opened.
    pub(super) fn of(tracer: &Tracer, endpoint: &Endpoint) -> Result<Self, Fault> {
        #[deny(clippy::wildcard_enum_match_arm)]
        match endpoint.role() {
            Role::Container => {}
            Role::Host | Role::Outside(_) | Role::Lan(_) | Role::Device(_) => {
                return Ok(Self::Host(tracer.host.clone()));
            }
        }

        let which = Which::Id(endpoint.id);
        let attachment = tracer.containers.attachments().find(&which).pop();
        let gone = |why| Fault::NotAttached {
            why,
            repair: Some(command!("weft detach {}", endpoint.id).to_string()),
        };
        let target = attachment
            .ok_or_else(|| gone("it is not attached here".to_owned()))?
            .target;

        let netns = weft_kernel::open_netns(&target).map_err(|error| match &error {
            KernelError::Target {
                why: Refusal::Failed(_),
                ..
            } => Fault::Unknown {
                why: error.to_string(),
            },
            _ => gone(error.to_string()),
        })?;

        let pid = match &target {
            Target::Pid(pid) => Some(*pid),
            Target::Netns(_) => process_in(&netns),
        };
        let path = match target {
            Target::Pid(pid) => format!("/proc/{pid}/ns/net"),
            Target::Netns(path) => path,
        };
        Ok(Self::Container {
            netns: Arc::new(netns),
            pid,
            enter: command!("nsenter --net={}", path),
        })
    }

    /// Runs `work` in the namespace, on a thread of its own.
    pub(super) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        match self {
            Self::Host(host) => host.run(work).map_err(io::Error::other),
            Self::Container { netns, .. } => weft_kernel::inside(netns.as_fd(), work),
        }
    }

    /// Name servers of the container's processes, in order. `None` if there is no process, or its
    /// `resolv.conf` can't be read.
    pub(super) fn name_servers(&self) -> Option<Vec<IpAddr>> {
        let Self::Container { pid: Some(pid), .. } = self else {
            return None;
        };

        let text = read_inside(*pid, Path::new("etc/resolv.conf")).ok()?;
        // The zone of a link-local address does not matter here.
        let servers = ResolvConf::parse(&text, |_| Some(0)).servers;
        Some(servers.iter().map(SocketAddr::ip).collect())
    }

    /// Command that writes a `resolv.conf` with this server.
    pub(super) fn resolver_repair(&self, server: IpAddr) -> Option<String> {
        let Self::Container { pid: Some(pid), .. } = self else {
            return None;
        };
        Some(format!(
            "printf 'search weft.internal\\nnameserver {server}\\n' > \
             /proc/{pid}/root/etc/resolv.conf"
        ))
    }
}

/// Process with the lowest id in a namespace, most likely the container's main process.
fn process_in(netns: &OwnedFd) -> Option<u32> {
    let wanted = weft_kernel::netns_number(netns.as_fd()).ok()?;
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| {
        fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|found| found.ino() == wanted)
    })
    .min()
}

/// Reads a small regular file as a process sees it. Symbolic links can't lead out of the process's
/// root.
fn read_inside(pid: u32, path: &Path) -> io::Result<String> {
    let directory = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let root = open(
        format!("/proc/{pid}/root").as_str(),
        directory,
        Mode::empty(),
    )?;

    let how = OpenHow::new()
        .flags(OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let file = fs::File::from(openat2(root, path, how)?);
    if !file.metadata()?.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }

    let mut text = String::new();
    file.take(MAX_FILE).read_to_string(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regular_files_are_read_as_a_process_sees_them() {
        let own = std::process::id();
        assert!(read_inside(own, Path::new("proc/self/status")).is_ok());
        assert!(read_inside(own, Path::new("dev/null")).is_err());
        assert!(read_inside(own, Path::new("proc/self/exe")).is_err());
    }
}
