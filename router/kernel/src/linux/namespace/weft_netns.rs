//! weft's own network namespace: one per host, which contains the interfaces of all containers.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statfs::{NSFS_MAGIC, statfs};
use parking_lot::Mutex;

use crate::error::{Doing, KernelError, Result};
use crate::linux::namespace::apply::{
    Namespace, NetnsKind, Report, is_container_veth, reading, set_sysctls,
};
use crate::linux::namespace::fast_counters::FastCounters;
use crate::linux::namespace::mirror::Mirror;
use crate::linux::netlink::nft_subscription::Subscription;
use crate::linux::netlink::transactions::OwnTransactions;
use crate::linux::system::netns::{NETNS_DIR, OWN, inside, is_netns_name, is_own};
use crate::linux::system::sysctl;
use crate::plan::{NetnsPlan, netns_sysctls};

/// Whether weft's namespace existed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Created by an earlier run. Containers may be attached, with live connections.
    Adopted,
    Fresh,
}

/// Handle to weft's network namespace. Dropping it does not change the namespace.
#[derive(Debug)]
pub struct WeftNetns {
    name: String,
    pub(crate) namespace: OwnedFd,
    pub(crate) fast: FastCounters,
    /// Notifications about changes of the namespace's nft tables.
    pub(crate) subscription: Subscription,
    pub(crate) transactions: OwnTransactions,
    mirror: Mutex<Mirror>,
}

pub(crate) fn path_of(name: &str) -> PathBuf {
    Path::new(NETNS_DIR).join(name)
}

impl WeftNetns {
    /// Opens `/run/netns/<name>`, or creates it as `ip netns add` does. Must be called from a
    /// thread in the host's namespace.
    pub fn open_or_create(name: &str) -> Result<(Self, Origin)> {
        if !is_netns_name(name) {
            return Err(KernelError::NetnsName(name.to_owned()));
        }

        let path = path_of(name);
        let lock = prepare_directory()?;
        let origin = if is_namespace(&path) {
            Origin::Adopted
        } else {
            create(&path).doing(|| format!("make the namespace {}", path.display()))?;
            Origin::Fresh
        };
        drop(lock);

        let netns = Self::open(name)?;
        netns.prepare()?;
        Ok((netns, origin))
    }

    /// Opens an existing namespace.
    pub fn open(name: &str) -> Result<Self> {
        if !is_netns_name(name) {
            return Err(KernelError::NetnsName(name.to_owned()));
        }

        let path = path_of(name);
        let file = fs::File::open(&path).doing(|| format!("open {}", path.display()))?;
        let namespace = OwnedFd::from(file);
        if is_own(&namespace) {
            return Err(KernelError::NetnsIsHost(path.display().to_string()));
        }

        Ok(Self {
            name: name.to_owned(),
            namespace,
            fast: FastCounters::default(),
            subscription: Subscription::default(),
            transactions: OwnTransactions::default(),
            mirror: Mutex::default(),
        })
    }

    /// Returns the file name below `/run/netns`.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn path(&self) -> PathBuf {
        path_of(&self.name)
    }

    /// Duplicates the namespace's descriptor, for the carrier and for DNS sockets.
    pub fn fd(&self) -> Result<OwnedFd> {
        self.namespace
            .try_clone()
            .doing(|| "duplicate the descriptor of weft's network namespace".into())
    }

    /// Runs `work` on a new thread inside the namespace and waits for the result.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        inside(self.namespace.as_fd(), work)
            .doing(|| format!("enter the namespace {}", self.path().display()))
    }

    /// Like [`Self::run`], with netlink sockets of the namespace.
    pub(crate) fn with<T: Send>(
        &self,
        work: impl FnOnce(&Namespace) -> Result<T> + Send,
    ) -> Result<T> {
        self.run(|| {
            work(&Namespace::open().doing(|| "open netlink in weft's network namespace".into())?)
        })?
    }

    /// Sets the sysctls. This comes before any device is created, because devices inherit
    /// `default`.
    fn prepare(&self) -> Result<()> {
        self.with(|ns| {
            let mut report = Report::default();
            set_sysctls(&netns_sysctls(sysctl::ipv6_available()), &mut report);

            let lo = ns.rtnl.link("lo").doing(|| "find lo".into())?;
            if let Some(lo) = lo.filter(|lo| !lo.up) {
                ns.rtnl.set_up(lo.index).doing(|| "set lo up".into())?;
            }
            report.into_result()
        })
    }

    /// Brings the namespace to the plan. Whatever depends on missing devices is left out until a
    /// later call: the TAP before the carrier runs, or the interface of a container that has ended.
    pub fn reconcile(&self, plan: &NetnsPlan) -> Result<Report> {
        self.with(|ns| {
            let mut switches = Report::default();
            set_sysctls(&plan.sysctls, &mut switches);

            let mut mirror = self.mirror.lock();
            let lists = mirror.refresh(ns).doing(reading)?;
            let mut report = ns.reconcile_from(lists, &plan.kernel, NetnsKind::Weft)?;
            report.changes += switches.changes;
            report.failures.append(&mut switches.failures);
            Ok(report)
        })
    }

    /// Returns the names of all containers' interfaces ([`crate::veth_name`]).
    pub fn veths(&self) -> Result<BTreeSet<String>> {
        self.with(|ns| {
            let mut mirror = self.mirror.lock();
            let links = &mirror.refresh(ns).doing(reading)?.links;
            let veths = links.iter().filter(|link| is_container_veth(&link.name));
            Ok(veths.map(|link| link.name.clone()).collect())
        })
    }
}

fn is_namespace(path: &Path) -> bool {
    statfs(path).is_ok_and(|s| s.filesystem_type() == NSFS_MAGIC)
}

/// Makes `/run/netns` a shared mount, as ip-netns(8) does, so that older mount namespaces see the
/// namespaces mounted in it. The returned lock prevents two processes from mounting the directory
/// over itself at the same time, which would hide each other's namespaces.
fn prepare_directory() -> Result<Flock<fs::File>> {
    let doing = || format!("prepare {NETNS_DIR}");
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(NETNS_DIR)
        .doing(doing)?;
    let directory = fs::File::open(NETNS_DIR).doing(doing)?;
    let lock = Flock::lock(directory, FlockArg::LockExclusive)
        .map_err(|(_, errno)| errno)
        .doing(doing)?;

    match share_directory() {
        Err(Errno::EINVAL) => {
            let none: Option<&str> = None;
            let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
            mount(Some(NETNS_DIR), NETNS_DIR, none, flags, none).doing(doing)?;
            share_directory().doing(doing)?;
        }
        other => other.doing(doing)?,
    }
    Ok(lock)
}

fn share_directory() -> nix::Result<()> {
    let none: Option<&str> = None;
    let flags = MsFlags::MS_SHARED | MsFlags::MS_REC;
    mount(none, NETNS_DIR, none, flags, none)
}

fn create(path: &Path) -> io::Result<()> {
    // A crash between creating the file and mounting on it leaves a plain file, which only a
    // program with the capability DAC_OVERRIDE could open.
    remove(path)?;
    OpenOptions::new()
        .create_new(true)
        .write(true)
        .mode(0o000)
        .open(path)?;

    let mounted = std::thread::scope(|scope| {
        let worker = scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let none: Option<&str> = None;
            mount(Some(OWN), path, none, MsFlags::MS_BIND, none)
        });
        worker.join().unwrap_or(Err(Errno::EIO))
    });
    if mounted.is_err() {
        let _ = fs::remove_file(path);
    }
    Ok(mounted?)
}

/// Unmounts and deletes the name of weft's namespace. The namespace itself lives on while a
/// descriptor refers to it.
pub(crate) fn forget(name: &str) -> io::Result<()> {
    let path = path_of(name);
    while is_namespace(&path) {
        umount2(&path, MntFlags::MNT_DETACH)?;
    }
    remove(&path)
}

/// Removes a file, if there is one.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_weft_s_namespaces_are_accepted() {
        for valid in ["weft-abcdefgh", "weft-t123"] {
            assert!(is_netns_name(valid), "{valid}");
        }
        for bad in [
            "weft-",
            "weft",
            "../weft-a",
            "weft-../x",
            "weft-a/b",
            "weft-a.b",
            "blue",
            "weft-0123456789012345678901",
        ] {
            assert!(!is_netns_name(bad), "{bad}");
            assert!(matches!(
                WeftNetns::open_or_create(bad),
                Err(KernelError::NetnsName(_))
            ));
        }
    }
}
