//! Idle containers for crowded hosts.

use std::process::{Command, Stdio};
use std::sync::mpsc;

use nix::sched::{CloneFlags, unshare};
use nix::unistd::gettid;

use super::{Result, say};

/// Creates this many network namespaces, which end with this process, and attaches each with
/// `weft attach`.
pub(super) fn attach(count: usize, weft: &str, flags: &[&str]) -> Result<()> {
    let (done, all) = mpsc::channel();
    for number in 1..=count {
        let (done, weft) = (done.clone(), weft.to_owned());
        let flags = Vec::from_iter(flags.iter().map(|flag| (*flag).to_owned()));
        std::thread::spawn(move || {
            let attached = attach_own_namespace(&weft, number, &flags);
            let attached = attached.map_err(|error| format!("idle-{number}: {error}"));
            if done.send(attached).is_ok() {
                loop {
                    std::thread::park();
                }
            }
        });
    }
    for _ in 0..count {
        all.recv()??;
    }
    say("ready");
    loop {
        std::thread::park();
    }
}

/// From here on the calling thread is in the new namespace.
fn attach_own_namespace(
    weft: &str,
    number: usize,
    flags: &[String],
) -> std::result::Result<(), String> {
    // Commands need the host's namespace, in which the other threads still are.
    let host = format!("/proc/{}/ns/net", std::process::id());
    unshare(CloneFlags::CLONE_NEWNET).map_err(|error| error.to_string())?;
    let own = format!("/proc/{}/task/{}/ns/net", std::process::id(), gettid());
    let name = format!("idle-{number}");
    let attach = ["attach", "--netns", &own, "--name", &name];
    let out = Command::new("nsenter")
        .arg(format!("--net={host}"))
        .arg(weft)
        .args(attach)
        .args(flags)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| error.to_string())?;
    match out.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&out.stderr).into_owned()),
    }
}
