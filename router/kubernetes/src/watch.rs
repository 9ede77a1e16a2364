//! Keeps the copy of the cluster up to date: lists each collection, and then follows its changes.
//!
//! The rules follow client-go's reflector, but lists never come from an older cache, and watches
//! are shorter. client-go watches for 5 to 10 minutes, and notices a dead connection within 45
//! seconds by HTTP/2's pings. Here the end of each watch serves as the ping. That also works with
//! HTTP/1.1, as `kubectl proxy` has it, and a proxy can't answer in place of a server that hangs.

mod end;
mod freshness;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use hyper::StatusCode;
use tokio::sync::{Mutex, MutexGuard, watch};

use self::end::End;
use self::freshness::Freshness;
use crate::client::{ApiClient, Event, Events, RequestError};
use crate::cluster::{Cluster, Namespace, Pod, Policy, Resource};

/// Number of collections in a [`Cluster`].
const COLLECTIONS: usize = 3;

pub(crate) struct Watcher {
    pub(crate) api: ApiClient,
    state: Mutex<State>,
    changes: watch::Sender<()>,
    /// By the path of the collection.
    freshness: parking_lot::Mutex<BTreeMap<&'static str, Freshness>>,
}

#[derive(Default)]
pub(crate) struct State {
    cluster: Cluster,
    /// Paths of the collections that were listed completely.
    listed: BTreeSet<&'static str>,
}

impl State {
    /// Returns `None` until all collections are complete.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        (self.listed.len() == COLLECTIONS).then_some(&self.cluster)
    }
}

impl Watcher {
    pub(crate) fn new(api: ApiClient) -> Self {
        Self {
            api,
            state: Mutex::default(),
            changes: watch::Sender::new(()),
            freshness: parking_lot::Mutex::default(),
        }
    }

    pub(crate) async fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().await
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns why the copy may be out of date.
    pub(crate) fn staleness(&self) -> Option<String> {
        let all = self.freshness.lock();
        let (now, tolerance) = (Instant::now(), self.api.timing.overdue);
        all.values().find_map(|one| one.staleness(now, tolerance))
    }

    /// Has a collection listed again, because the server has a change that its watch has not
    /// brought.
    pub(crate) fn on_missed_change<R: Resource>(&self) {
        self.freshness::<R, _>(Freshness::on_missed_change);
    }

    /// Never returns.
    pub(crate) async fn run(&self) {
        tokio::join!(
            self.follow::<Pod>(),
            self.follow::<Namespace>(),
            self.follow::<Policy>()
        );
    }

    async fn follow<R: Resource>(&self) {
        let mut version = None;
        let mut retries = 0;
        loop {
            if self.freshness::<R, _>(Freshness::take_missed) {
                version = None;
            }

            let end = self.list_and_watch::<R>(&mut version).await;
            if !end.can_resume() {
                version = None;
            }
            self.freshness::<R, _>(|freshness| freshness.on_end(&end, Instant::now()));

            if matches!(end, End::Complete | End::Cut) {
                retries = 0;
                continue;
            }
            let delay = end.delay(self.api.timing.retries, retries, rand::random());
            tokio::time::sleep(delay).await;
            retries = retries.saturating_add(1);
        }
    }

    /// `version` is the last one that was applied. Without one, the collection is listed first.
    async fn list_and_watch<R: Resource>(&self, version: &mut Option<String>) -> End {
        let version = match version {
            Some(version) => version,
            None => match self.list::<R>().await {
                Ok(listed) => version.insert(listed),
                Err(error) => return End::NotStarted(error),
            },
        };

        let timing = &self.api.timing;
        let duration = if self.freshness::<R, _>(|freshness| freshness.is_in_doubt()) {
            timing.trial_watch
        } else {
            timing.watch.mul_f64(1.0 + rand::random::<f64>() / 4.0)
        };
        let begun = Instant::now();
        let events = match self.api.watch(R::PATH, version, duration).await {
            Ok(events) => events,
            Err(error) if error.is(StatusCode::GONE) => return End::Expired,
            Err(error) => return End::NotStarted(error),
        };
        self.freshness::<R, _>(|freshness| freshness.on_watch(Instant::now() + duration));

        let outcome = self.apply::<R>(events, version).await;
        End::of_watch(outcome, begun.elapsed() < timing.min_watch)
    }

    /// Returns when the server ends the watch.
    async fn apply<R: Resource>(
        &self,
        mut events: Events,
        version: &mut String,
    ) -> Result<(), RequestError> {
        while let Some(event) = events.next::<R::Object>().await? {
            let (object, exists) = match event {
                Event::Stored(object) => (object, true),
                Event::Deleted(object) => (object, false),
                Event::Bookmark(current) => {
                    *version = current;
                    continue;
                }
            };

            let metadata = R::metadata(&object);
            let key = R::key(metadata);
            version.clone_from(&metadata.resource_version);
            let resource = if exists { R::read(object) } else { None };
            self.store(key, resource).await;
        }
        Ok(())
    }

    /// Replaces a whole collection, and returns its resource version.
    async fn list<R: Resource>(&self) -> Result<String, RequestError> {
        let list = self.api.list::<R::Object>(R::PATH).await?;
        let items = list.items.into_iter();
        let all = items
            .filter_map(|object| Some((R::key(R::metadata(&object)), R::read(object)?)))
            .collect();

        let mut state = self.state().await;
        *R::all(&mut state.cluster) = all;
        state.listed.insert(R::PATH);
        self.changes.send_replace(());
        Ok(list.version)
    }

    async fn store<R: Resource>(&self, key: R::Key, resource: Option<R>) {
        let mut state = self.state().await;
        let all = R::all(&mut state.cluster);
        // Most changes of pods concern fields that weft does not read.
        if all.get(&key) == resource.as_ref() {
            return;
        }

        match resource {
            Some(resource) => all.insert(key, resource),
            None => all.remove(&key),
        };
        self.changes.send_replace(());
    }

    fn freshness<R: Resource, T>(&self, access: impl FnOnce(&mut Freshness) -> T) -> T {
        let mut all = self.freshness.lock();
        let new = || Freshness::new(R::PATH, Instant::now());
        access(all.entry(R::PATH).or_insert_with(new))
    }
}

#[cfg(test)]
mod tests;
