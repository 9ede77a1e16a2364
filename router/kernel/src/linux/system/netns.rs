//! Network namespaces as descriptors. They are opened once, checked through the descriptor, and
//! entered by separate threads.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sched::{CloneFlags, setns};
use nix::sys::stat::{Mode, fstat};
use nix::sys::statfs::{NSFS_MAGIC, PROC_SUPER_MAGIC, fstatfs, statfs};
use weft_model::objects::Target;

use crate::error::{Doing, KernelError, Refusal, Result};
use crate::linux::system::sys;

/// Directory of named network namespaces, including weft's.
pub const NETNS_DIR: &str = "/run/netns";

/// The calling thread's own namespace.
pub(crate) const OWN: &str = "/proc/thread-self/ns/net";

/// `weft-` and one to twenty letters or digits.
pub(crate) fn is_netns_name(name: &str) -> bool {
    name.strip_prefix("weft-").is_some_and(|id| {
        (1..=20).contains(&id.len()) && id.bytes().all(|b| b.is_ascii_alphanumeric())
    })
}

/// Runs `work` on a new thread inside a namespace and waits for the result.
///
/// A thread that has entered another namespace must not be reused, so this one ends afterwards.
pub fn inside<T: Send>(
    namespace: BorrowedFd<'_>,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    alone(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        Ok(work())
    })
}

/// Runs `work` inside each of the namespaces that `list` opens, all on one new thread.
pub fn inside_each<T: Send, I: Iterator<Item = OwnedFd>>(
    list: impl FnOnce() -> I + Send,
    work: impl Fn() -> T + Send,
) -> Result<Vec<T>> {
    let results = alone(move || {
        let home = fs::File::open(OWN)?;
        let mut results = Vec::new();
        for namespace in list() {
            if setns(namespace, CloneFlags::CLONE_NEWNET).is_ok() {
                results.push(work());
                // Opening a namespace compares it with the thread's own.
                setns(&home, CloneFlags::CLONE_NEWNET)?;
            }
        }
        Ok(results)
    });
    results.doing(|| "enter the containers' namespaces".into())
}

/// Runs `work` on a new thread and waits for the result. `work` may change the thread's namespace,
/// because the thread ends with it.
pub(crate) fn alone<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| match scope.spawn(work).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

/// Opens the network namespace of a path or process for attaching. The checks use the opened
/// descriptor: it must be a network namespace, and neither the host's (that of the calling thread
/// or of process 1) nor one of weft's.
pub fn open_netns(target: &Target) -> Result<OwnedFd> {
    reopen_netns(target, None)
}

/// Like [`open_netns`]. The namespace with the number `checked` has passed the checks before, which
/// take time in proportion to all named namespaces.
pub fn reopen_netns(target: &Target, checked: Option<u64>) -> Result<OwnedFd> {
    let (shown, opened) = match target {
        Target::Netns(path) => (path.clone(), open_path(path)),
        Target::Pid(pid) => (format!("process {pid}"), open_pid(*pid)),
    };
    opened
        .and_then(|fd| check_foreign(&fd, checked).map(|()| fd))
        .map_err(|why| KernelError::Target { target: shown, why })
}

/// Returns the path at which this process sees a namespace that Docker has mounted. If dockerd has
/// its own mount namespace, as in Ubuntu's snap, others see only the empty file below the mount.
pub fn visible_netns_path(path: &Path) -> PathBuf {
    let is_namespace =
        |path: &Path| statfs(path).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC);
    let is_file = fs::symlink_metadata(path).is_ok_and(|found| found.is_file());
    if !is_file || is_namespace(path) {
        return path.to_owned();
    }

    // An absolute link such as /var/run would lead out of the other process's root.
    let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let relative = real.strip_prefix("/").unwrap_or(&real);
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .map(|process| process.path())
        .filter(|process| is_dockerd(process))
        .map(|process| process.join("root").join(relative))
        .find(|path| is_namespace(path))
        .unwrap_or_else(|| path.to_owned())
}

/// Any user can give a process this name, and mount files in a user namespace.
fn is_dockerd(process: &Path) -> bool {
    let namespace = |process: &Path| fs::read_link(process.join("ns/user")).ok();
    let own = Path::new("/proc/self");
    fs::read(process.join("comm")).is_ok_and(|name| name == b"dockerd\n")
        && fs::metadata(process).is_ok_and(|found| found.uid() == 0)
        && namespace(process) == namespace(own)
}

fn refused(error: impl Into<io::Error>) -> Refusal {
    let error = error.into();
    match error.raw_os_error() {
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM) => Refusal::Failed(error.to_string()),
        _ => Refusal::Open(error.to_string()),
    }
}

fn open_path(path: &str) -> Result<OwnedFd, Refusal> {
    let path = Path::new(path);
    let climbs = path.components().any(|c| c == Component::ParentDir);
    if !path.is_absolute() || climbs {
        return Err(Refusal::Path);
    }

    let path = &visible_netns_path(path);

    // O_PATH has no side effects, even if the path is a device or a pipe.
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
    let mut found = open(path, flags, Mode::empty()).map_err(refused)?;
    if is_link(&found)? {
        // Only the kernel can change the target of /proc/<pid>/ns/net.
        if fstatfs(&found).map_err(refused)?.filesystem_type() != PROC_SUPER_MAGIC {
            return Err(Refusal::Link);
        }
        found = open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).map_err(refused)?;
    }
    reopen(&found)
}

fn is_link(fd: &OwnedFd) -> Result<bool, Refusal> {
    let mode = fstat(fd).map_err(refused)?.st_mode;
    Ok(mode & libc::S_IFMT == libc::S_IFLNK)
}

/// Turns an `O_PATH` descriptor into one that setns(2) accepts, for the same file.
fn reopen(found: &OwnedFd) -> Result<OwnedFd, Refusal> {
    if fstatfs(found).map_err(refused)?.filesystem_type() != NSFS_MAGIC {
        return Err(Refusal::NotNetns);
    }

    let path = format!("/proc/self/fd/{}", found.as_raw_fd());
    let fd = open(
        path.as_str(),
        OFlag::O_RDONLY | OFlag::O_CLOEXEC,
        Mode::empty(),
    )
    .map_err(refused)?;
    check_kind(&fd)?;
    Ok(fd)
}

fn check_kind(fd: &OwnedFd) -> Result<(), Refusal> {
    match sys::namespace_kind(fd.as_fd()) {
        Ok(libc::CLONE_NEWNET) => Ok(()),
        _ => Err(Refusal::NotNetns),
    }
}

fn open_pid(pid: u32) -> Result<OwnedFd, Refusal> {
    let process = sys::pidfd_open(pid).map_err(|error| match refused(error) {
        Refusal::Open(_) => Refusal::NoProcess,
        failed => failed,
    })?;

    let path = format!("/proc/{pid}/ns/net");
    let fd = open(
        path.as_str(),
        OFlag::O_RDONLY | OFlag::O_CLOEXEC,
        Mode::empty(),
    )
    .map_err(|errno| match errno {
        Errno::ENOENT | Errno::ESRCH => Refusal::NoProcess,
        other => refused(other),
    })?;

    // If the process still runs, `fd` belongs to it. Otherwise its ID may have been reused in the
    // meantime.
    let ended = sys::readable(&[process.as_fd()], Some(Duration::ZERO)).map_err(refused)?;
    if ended.first() != Some(&false) {
        return Err(Refusal::NoProcess);
    }

    check_kind(&fd)?;
    Ok(fd)
}

/// Returns the network namespace of a socket.
pub fn netns_of_socket(socket: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    sys::namespace_of(socket)
}

/// Returns the inode number of a namespace, which is unique while the namespace exists.
pub fn netns_number(netns: BorrowedFd<'_>) -> io::Result<u64> {
    Ok(fstat(netns)?.st_ino)
}

/// Device and inode number, which identify a namespace.
type Identity = (u64, u64);

fn identity(fd: &OwnedFd) -> Result<Identity, Refusal> {
    let stat = fstat(fd).map_err(refused)?;
    Ok((stat.st_dev, stat.st_ino))
}

fn identity_at(path: impl AsRef<Path>) -> Option<Identity> {
    let meta = fs::metadata(path).ok()?;
    Some((meta.dev(), meta.ino()))
}

/// Whether a descriptor refers to the calling thread's namespace.
pub(crate) fn is_own(fd: &OwnedFd) -> bool {
    identity(fd)
        .ok()
        .is_some_and(|id| identity_at(OWN) == Some(id))
}

fn check_foreign(fd: &OwnedFd, checked: Option<u64>) -> Result<(), Refusal> {
    let target = identity(fd)?;
    if identity_at(OWN) == Some(target) || identity_at("/proc/1/ns/net") == Some(target) {
        return Err(Refusal::Host);
    }
    if checked == Some(target.1) {
        return Ok(());
    }

    let named = fs::read_dir(NETNS_DIR).into_iter().flatten().flatten();
    let is_weft = named
        .filter(|entry| is_netns_name(&entry.file_name().to_string_lossy()))
        .any(|entry| identity_at(entry.path()) == Some(target));
    if is_weft {
        return Err(Refusal::WeftNetns);
    }
    Ok(())
}
