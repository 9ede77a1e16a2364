//! Pauses weft's own notifications about nftables during large changes. While any namespace has a
//! subscriber, the kernel sends a notification for each map element that is added or removed, which
//! takes twice as long as the change itself. Changes by other programs in that time are found by
//! the next periodic check.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Weak};

use nix::sys::socket::{NetlinkAddr, bind, getsockname};
use parking_lot::Mutex;

/// weft's subscription to nftables changes, while one exists.
#[derive(Debug, Default)]
pub(crate) struct Subscription(Mutex<Weak<Subscribers>>);

/// The subscribed sockets. Held by the listener.
#[derive(Debug)]
pub(crate) struct Subscribers {
    sockets: Vec<OwnedFd>,
    groups: u32,
}

impl Subscribers {
    /// Changes the subscribed groups. Binding a netlink socket again with its own port ID changes
    /// nothing else.
    fn set_groups(&self, groups: u32) -> io::Result<()> {
        for socket in &self.sockets {
            let own: NetlinkAddr = getsockname(socket.as_raw_fd())?;
            bind(socket.as_raw_fd(), &NetlinkAddr::new(own.pid(), groups))?;
        }
        Ok(())
    }
}

impl Subscription {
    /// Registers the sockets and the groups that they are subscribed to.
    pub(crate) fn register<'a>(
        &self,
        sockets: impl Iterator<Item = BorrowedFd<'a>>,
        groups: u32,
    ) -> io::Result<Arc<Subscribers>> {
        let sockets = sockets.map(|socket| socket.try_clone_to_owned());
        let sockets = sockets.collect::<io::Result<_>>()?;
        let subscribers = Arc::new(Subscribers { sockets, groups });
        *self.0.lock() = Arc::downgrade(&subscribers);
        Ok(subscribers)
    }

    /// Pauses the notifications until the returned value is dropped.
    pub(crate) fn pause(&self) -> Option<PausedSubscription> {
        let known = self.0.lock();
        let paused = PausedSubscription(known.upgrade()?);
        paused.0.set_groups(0).ok()?;
        Some(paused)
    }
}

/// Pauses the notifications while it exists.
pub(crate) struct PausedSubscription(Arc<Subscribers>);

impl Drop for PausedSubscription {
    fn drop(&mut self) {
        if let Err(error) = self.0.set_groups(self.0.groups) {
            tracing::warn!(
                %error,
                "nftables notifications can't be resumed; changes by other programs are now \
                 noticed some seconds later"
            );
        }
    }
}
