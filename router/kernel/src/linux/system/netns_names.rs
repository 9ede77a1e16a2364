//! The network namespaces that have a name: a mount, as under `/run/netns`. One thread watches the
//! mounts for all who wait for a name to go, so that a change is read once.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use parking_lot::Mutex;
use tokio::sync::watch;

const MOUNTS: &str = "/proc/self/mountinfo";
const RETRY_MILLIS: u16 = 500;

/// Inode numbers of namespaces.
pub(super) type Named = BTreeSet<u64>;

static WATCHED: Mutex<Option<watch::Receiver<Named>>> = Mutex::new(None);

/// Returns a receiver that learns each change of the mounts a moment later.
pub(super) fn subscribe() -> io::Result<watch::Receiver<Named>> {
    let mut watched = WATCHED.lock();
    match watched.as_ref() {
        Some(named) => Ok(named.clone()),
        None => Ok(watched.insert(start()?).clone()),
    }
}

fn start() -> io::Result<watch::Receiver<Named>> {
    // The file reports an exceptional condition when the mounts change. It is opened before they
    // are read, so no change is missed.
    let mounts = File::open(MOUNTS)?;
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    epoll.add(&mounts, EpollEvent::new(EpollFlags::EPOLLPRI, 0))?;
    let (sender, named) = watch::channel(read()?);

    let thread = std::thread::Builder::new().name("weft-mounts".to_owned());
    thread.spawn(move || {
        let _mounts = mounts;
        let mut timeout = EpollTimeout::NONE;
        loop {
            // It fails only if a signal interrupts it.
            let _ = epoll.wait(&mut [EpollEvent::empty()], timeout);
            timeout = match read() {
                Ok(named) => {
                    sender.send_replace(named);
                    EpollTimeout::NONE
                }
                // The process may be out of descriptors. That must not look like a container's end.
                Err(_) => EpollTimeout::from(RETRY_MILLIS),
            };
        }
    })?;
    Ok(named)
}

pub(super) fn read() -> io::Result<Named> {
    // The name of another mount may be any bytes.
    Ok(parse(&String::from_utf8_lossy(&fs::read(MOUNTS)?)))
}

fn parse(mounts: &str) -> Named {
    let namespaces = mounts.lines().filter(|line| line.contains(" - nsfs "));
    // The fourth field is the root of the mount within its filesystem (proc_pid_mountinfo(5)).
    let roots = namespaces.filter_map(|line| line.split(' ').nth(3));
    roots
        .filter_map(|root| root.strip_prefix("net:[")?.strip_suffix(']')?.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_network_namespaces_are_listed() {
        let mounts = "\
            22 1 8:1 / / rw shared:1 - ext4 /dev/vda rw\n\
            90 25 0:4 net:[4026532281] /run/netns/a rw shared:5 - nsfs nsfs rw\n\
            91 25 0:4 mnt:[4026532282] /run/snapd/ns/b.mnt rw - nsfs nsfs rw\n";
        assert_eq!(parse(mounts), Named::from([4_026_532_281]));
    }
}
