//! Replaces itself with a command inside a host. All commands of the lab start through it, which
//! takes one process instead of a shell and its tools.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

use crate::Result;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Enters the network namespace `netns`, with `resolv_conf` mounted over this machine's. Mounts
/// stay shared, except the one with resolv.conf: names under `/run/netns` must be visible outside,
/// resolv.conf must not.
pub(crate) fn enter(netns: &str, resolv_conf: &str, argv: &[&str]) -> Result<()> {
    let (program, args) = argv.split_first().ok_or("no command")?;
    setns(File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    let holder = mount_of(&fs::canonicalize(RESOLV_CONF)?)?;
    mount(none, &holder, none, MsFlags::MS_PRIVATE, none)?;
    let bind = MsFlags::MS_BIND;
    mount(Some(resolv_conf), RESOLV_CONF, none, bind, none)?;
    Err(Command::new(program).args(args).exec().into())
}

/// Mount point of a path. Of several mounts at one place, the last is visible.
fn mount_of(path: &Path) -> Result<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    let holders = points.map(Path::new).filter(|at| path.starts_with(at));
    let deepest = holders.max_by_key(|at| at.components().count());
    Ok(deepest.ok_or("nothing is mounted")?.to_owned())
}
