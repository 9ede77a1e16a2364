//! Keeps the copy of the cluster up to date: lists each collection, and then follows its changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hyper::StatusCode;
use tokio::sync::{Mutex, MutexGuard, watch};
use tracing::{debug, info, warn};
use weft_model::Backoff;

use crate::client::{ApiClient, Event, RequestError};
use crate::cluster::{Cluster, Namespace, Pod, Policy, Resource};

const RETRIES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// Number of collections in a [`Cluster`].
const COLLECTIONS: usize = 3;

pub(crate) struct Watcher {
    pub(crate) api: ApiClient,
    state: Mutex<State>,
    changes: watch::Sender<()>,
    /// The last failure of each collection whose watch is broken now, by its path.
    failures: parking_lot::Mutex<BTreeMap<&'static str, String>>,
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
            failures: parking_lot::Mutex::default(),
        }
    }

    pub(crate) async fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().await
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns why changes don't arrive.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failures.lock().values().next().cloned()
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
            let begun = Instant::now();
            match self.list_and_watch::<R>(&mut version).await {
                Ok(()) => {}
                Err(error) if error.is(StatusCode::GONE) => {
                    debug!(path = R::PATH, "the watch is too old; listing again");
                    version = None;
                }
                Err(error) => {
                    // After a broken connection, the watch continues where it was.
                    if matches!(
                        error,
                        RequestError::Refused { .. } | RequestError::Undecodable(_)
                    ) {
                        version = None;
                    }
                    self.note_failure(R::PATH, Some(error));
                }
            }

            if begun.elapsed() > RETRIES.max {
                retries = 0;
            }
            tokio::time::sleep(RETRIES.delay(retries)).await;
            retries += 1;
        }
    }

    /// Returns when the server ends the watch. `version` is the last one that was applied.
    async fn list_and_watch<R: Resource>(
        &self,
        version: &mut Option<String>,
    ) -> Result<(), RequestError> {
        // If no watch can be started, the version is forgotten. The server may return from a
        // backup, and would then wait silently until it reaches that version.
        let from = match version.take() {
            Some(version) => version,
            None => self.list::<R>().await?,
        };
        let mut events = self.api.watch(R::PATH, &from).await?;
        let version = version.insert(from);
        self.note_failure(R::PATH, None);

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

    /// Logs when a watch breaks and when it works again.
    fn note_failure(&self, path: &'static str, error: Option<RequestError>) {
        let mut failures = self.failures.lock();
        match error {
            Some(error) => {
                if failures.insert(path, error.to_string()).is_none() {
                    warn!(path, %error, "can't watch Kubernetes; trying again");
                }
            }
            None => {
                if failures.remove(path).is_some() {
                    info!(path, "watching Kubernetes again");
                }
            }
        }
    }
}
