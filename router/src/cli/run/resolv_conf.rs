//! The command's `resolv.conf`, mounted over the host's in the command's mount namespace.
//!
//! If another program replaces the host's file, as DHCP clients do, the kernel removes all mounts
//! over it, in every namespace. So `weft run` watches the command's mounts and repeats missing
//! ones.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use weft_host::system::whole_file;
use weft_model::Backoff;
use weft_model::objects::Attached;

/// Resolvers that libc prefers to `resolv.conf`. They resolve names for the host's namespace.
const HOST_RESOLVERS: &[&str] = &["/run/systemd/resolve", "/run/nscd"];
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Intervals of attempts while a file or directory of the host does not exist.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));

/// Number of mounts at each place where weft has mounted something.
type Mounts = BTreeMap<PathBuf, usize>;

/// Writes a `resolv.conf` that every user can read, because the command may drop its privileges.
pub(super) fn write(path: &Path, attached: &Attached) -> anyhow::Result<()> {
    // The host's search domains stay available after weft's.
    let mut search = weft_host::system::host_addresses::resolv_conf().search;
    search.retain(|domain| *domain != attached.domain);
    search.insert(0, attached.domain.clone());

    let text = format!("nameserver {}\nsearch {}\n", attached.dns, search.join(" "));
    whole_file::replace(path, text.as_bytes(), 0o644)
        .context("can't write the command's resolv.conf")
}

/// Mounts the file over the host's, and hides the host's resolvers, in the calling process's mount
/// namespace.
pub(super) fn mount_over_host(resolv_conf: &Path) -> anyhow::Result<()> {
    mount_missing(resolv_conf, |_| true)
}

/// Repeats the mounts whenever one is removed, as long as this process lives. `path`: where to
/// write the file.
pub(super) fn reconcile(command: u32, path: PathBuf, attached: Attached) {
    let keeper = thread::Builder::new().name("resolv-conf".to_owned());
    let result = keeper.spawn(move || {
        if let Err(error) = keep_mounted(command, &path, &attached) {
            eprintln!("weft: can't watch the command's resolv.conf: {error:#}");
        }
    });
    // Without the thread, the command has the right file until the host replaces its own.
    drop(result);
}

fn keep_mounted(command: u32, path: &Path, attached: &Attached) -> anyhow::Result<()> {
    let Ok(namespace) = File::open(format!("/proc/{command}/ns/mnt")) else {
        // The command has ended.
        return Ok(());
    };

    // A thread can enter a mount namespace only if it shares its root directory with no other
    // thread.
    unshare(CloneFlags::CLONE_FS)?;
    setns(namespace, CloneFlags::CLONE_NEWNS)?;

    // The kernel reports changes of the mounts as an exceptional condition of this file
    // (proc_pid_mountinfo(5)).
    let mounts = File::open("/proc/thread-self/mountinfo")?;
    let changes = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    changes.add(&mounts, EpollEvent::new(EpollFlags::EPOLLPRI, 0))?;

    let mut known = present_mounts()?;
    let mut retry = None;
    loop {
        let timeout = match retry {
            Some(delay) => EpollTimeout::try_from(delay)?,
            None => EpollTimeout::NONE,
        };
        match changes.wait(&mut [EpollEvent::empty()], timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }

        let present = present_mounts()?;
        let is_gone = |at: &Path| present.get(at) < known.get(at);
        if !known.keys().any(|at| is_gone(at)) {
            retry = None;
            continue;
        }

        let is_missing = |at: &Path| is_gone(at) || !known.contains_key(at);
        let repeated = write(path, attached).and_then(|()| mount_missing(path, is_missing));
        let _ = fs::remove_file(path);

        let present = present_mounts()?;
        // A resolver that restarts creates its directory again. The file may now be elsewhere.
        let is_awaited = |at: &Path| repeated.is_err() || is_of_resolver(at);
        known.retain(|at, _| is_awaited(at) && !present.contains_key(at));
        let is_whole = known.is_empty();
        known.extend(present);
        let next = retry.map_or(RETRY.first, |last| RETRY.after(last));
        retry = (!is_whole).then_some(next);
    }
}

fn is_of_resolver(place: &Path) -> bool {
    HOST_RESOLVERS.iter().any(|dir| Path::new(dir) == place)
}

/// Counts the mounts in the calling thread's namespace at the places where [`mount_missing`] mounts
/// something.
fn present_mounts() -> anyhow::Result<Mounts> {
    let text = fs::read_to_string("/proc/thread-self/mountinfo")?;
    let points: Vec<&str> = text
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .collect();

    let hidden = HOST_RESOLVERS.iter().map(PathBuf::from);
    let mut mounts = Mounts::new();
    for path in hidden.chain(fs::canonicalize(RESOLV_CONF)) {
        let count = points
            .iter()
            .filter(|point| Path::new(point) == path)
            .count();
        if count > 0 {
            mounts.insert(path, count);
        }
    }
    Ok(mounts)
}

/// Mounts the file over the host's, and empty directories over those of the host's resolvers, where
/// `is_missing` is true.
fn mount_missing(resolv_conf: &Path, is_missing: impl Fn(&Path) -> bool) -> anyhow::Result<()> {
    let text =
        fs::read(resolv_conf).with_context(|| format!("can't read {}", resolv_conf.display()))?;
    // Before hiding the directories, because the file may be a link into one of them.
    let target = fs::canonicalize(RESOLV_CONF).or_else(|_| link_target())?;

    let hidden = HOST_RESOLVERS.iter().map(Path::new);
    for hidden in hidden.filter(|dir| dir.is_dir()) {
        if is_missing(hidden) {
            mount(
                Some("tmpfs"),
                hidden,
                Some("tmpfs"),
                MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC,
                Some("size=64k,mode=755"),
            )
            .with_context(|| format!("can't hide {}", hidden.display()))?;
        }
        if target.starts_with(hidden) {
            return fs::write(&target, &text)
                .with_context(|| format!("can't write {}", target.display()));
        }
    }

    if !is_missing(&target) {
        return Ok(());
    }
    mount(
        Some(resolv_conf),
        &target,
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )
    .with_context(|| format!("can't mount over {}", target.display()))
}

/// Resolves a link whose target does not exist, as when a resolver is not running.
fn link_target() -> anyhow::Result<PathBuf> {
    let link = fs::read_link(RESOLV_CONF).with_context(|| {
        format!("{RESOLV_CONF} does not exist; an empty file is enough: touch {RESOLV_CONF}")
    })?;

    let joined = Path::new("/etc").join(link);
    let mut whole = PathBuf::from("/");
    for part in joined.components().skip(1) {
        match part {
            std::path::Component::ParentDir => drop(whole.pop()),
            part => whole.push(part),
        }
    }
    Ok(whole)
}
