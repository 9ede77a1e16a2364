//! Order of callers that attach and detach: different containers in parallel, each namespace by one
//! caller at a time. Operations on all containers run exclusively.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, watch};

#[derive(Debug, Default)]
pub(super) struct NamespaceLocks {
    all: RwLock<()>,
    /// A lock for each namespace in use, by inode number.
    spaces: Mutex<BTreeMap<u64, Arc<tokio::sync::Mutex<()>>>>,
    /// Notified when a lock is released.
    ended: watch::Sender<()>,
}

/// Exclusive permission to attach and detach the containers for which it was taken.
pub struct NamespaceLock<'a> {
    _space: Option<OwnedMutexGuard<()>>,
    _shared: Option<RwLockReadGuard<'a, ()>>,
    _exclusive: Option<RwLockWriteGuard<'a, ()>>,
    // Must be dropped last.
    _end: End<'a>,
}

struct End<'a>(&'a NamespaceLocks);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.ended.send_replace(());
    }
}

impl NamespaceLocks {
    /// Waits until no other caller uses the namespace with this number.
    pub(super) async fn lock_netns(&self, netns: u64) -> NamespaceLock<'_> {
        let shared = self.all.read().await;
        let space = {
            let mut spaces = self.spaces.lock();
            spaces.retain(|_, space| Arc::strong_count(space) > 1);
            spaces.entry(netns).or_default().clone()
        };

        NamespaceLock {
            _space: Some(space.lock_owned().await),
            _shared: Some(shared),
            _exclusive: None,
            _end: End(self),
        }
    }

    /// Waits until all locks are released. Later callers wait for this one.
    pub(super) async fn pause(&self) -> NamespaceLock<'_> {
        self.exclusive(self.all.write().await)
    }

    fn exclusive<'a>(&'a self, guard: RwLockWriteGuard<'a, ()>) -> NamespaceLock<'a> {
        NamespaceLock {
            _space: None,
            _shared: None,
            _exclusive: Some(guard),
            _end: End(self),
        }
    }

    /// Like [`Self::pause`], but lets all other callers go first, even later ones.
    pub(super) async fn pause_when_idle(&self) -> NamespaceLock<'_> {
        let mut ended = self.ended.subscribe();
        loop {
            if let Ok(guard) = self.all.try_write() {
                return self.exclusive(guard);
            }
            // The sender lives as long as `self`.
            drop(ended.changed().await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Polls a future once.
    async fn at_once<T>(wanted: impl Future<Output = T>) -> Option<T> {
        tokio::time::timeout(Duration::ZERO, wanted).await.ok()
    }

    #[tokio::test]
    async fn only_callers_for_one_namespace_wait_for_each_other() {
        let locks = NamespaceLocks::default();
        let first = locks.lock_netns(1).await;
        let other = locks.lock_netns(2).await;
        assert!(at_once(locks.lock_netns(1)).await.is_none());
        drop((first, other));
        drop(locks.lock_netns(1).await);
        drop(locks.lock_netns(3).await);
        let spaces = locks.spaces.lock().len();
        assert_eq!(spaces, 1, "unused locks are removed");
    }

    #[tokio::test]
    async fn work_on_all_containers_is_done_alone() {
        let locks = NamespaceLocks::default();
        let one = locks.lock_netns(1).await;
        assert!(at_once(locks.pause()).await.is_none());
        let mut pause_when_idle = Box::pin(locks.pause_when_idle());
        assert!(at_once(&mut pause_when_idle).await.is_none());
        let two = at_once(locks.lock_netns(2)).await;
        assert!(
            two.is_some(),
            "a waiting caller with low priority blocks no others"
        );
        drop(one);
        assert!(at_once(&mut pause_when_idle).await.is_none());
        drop(two);
        let pause = pause_when_idle.await;
        assert!(at_once(locks.lock_netns(1)).await.is_none());
        drop(pause);
        assert!(at_once(locks.lock_netns(1)).await.is_some());
    }
}
