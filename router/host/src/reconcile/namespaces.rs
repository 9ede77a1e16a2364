//! Access to the network namespaces of this host's containers, which are attached by a later module.

use std::os::fd::OwnedFd;
use std::sync::Weak;

pub trait Namespaces: Send + Sync {
    /// Opens them one after the other, and leaves out those that have ended.
    fn open_each(&self) -> Box<dyn Iterator<Item = OwnedFd>>;
}

/// `None` until the daemon has started.
pub(super) type SharedNamespaces = Option<Weak<dyn Namespaces>>;
