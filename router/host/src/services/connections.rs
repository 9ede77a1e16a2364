//! Numbers of connections per backend. The host that balances a connection counts it as sent, and the
//! backend's host counts it as open.
//!
//! For least connections, each host asks the backends' hosts for their open sockets. It then puts a
//! finite list of turns before the round robin, so stale counts do bounded harm. Counts are never
//! records.

mod open;
mod report;
mod sent;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::debug;
use weft_model::NodeId;
use weft_model::diagnostics::Question;
use weft_model::objects::{BackendPorts, Sent};
use weft_model::text::plain;
use weft_model::view::View;

use super::Services;
use crate::members::MAX_CONCURRENT;

/// Backends in one question. It and its answer each fit a datagram.
const PER_QUESTION: usize = 14;
/// A host that has just failed must not hold up the others' numbers.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest and shortest pause between two readings of the kernel's counters.
const MAX_PAUSE: Duration = Duration::from_secs(15);
const MIN_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Counters {
    open: Mutex<open::Cache>,
    sent: Mutex<sent::Reader>,
}

/// The backends to ask each host for.
type Requests = BTreeMap<NodeId, Vec<BackendPorts>>;

/// The numbers of several hosts, and why the others gave none.
struct Gathered<T> {
    counts: Vec<(BackendPorts, T)>,
    failures: BTreeMap<NodeId, String>,
}

/// Reads the kernel's counters before their sets fill up, or another container gets an address.
pub async fn watch(services: Services) {
    let mut passes = services.core.passes().with_pause(MIN_PAUSE);
    while passes.next().await.is_some() {
        // Reports show the error.
        if let Err(error) = services.sent_from_here(Vec::new()).await {
            debug!(%error, "can't read the balancer's counters");
        }
        passes.repeat_in(MAX_PAUSE);
    }
}

impl Services {
    /// Answers [`Question::Load`].
    pub async fn open_here(&self, backends: Vec<BackendPorts>) -> Result<Vec<Option<u32>>> {
        let view = self.core.current_view().map_err(|error| error.0)?;
        let services = self.clone();
        let count = move || {
            services
                .counters
                .open
                .lock()
                .count(&services, &view, &backends)
        };
        Ok(spawn_blocking(count).await?)
    }

    /// Answers [`Question::Sent`].
    pub async fn sent_from_here(&self, backends: Vec<BackendPorts>) -> Result<Vec<Sent>> {
        let services = self.clone();
        spawn_blocking(move || services.counters.sent.lock().count(&services, &backends)).await?
    }

    /// Returns the open connections of the backends whose hosts know them.
    pub(super) async fn open_anywhere(
        &self,
        view: &Arc<View>,
        backends: &[BackendPorts],
    ) -> BTreeMap<BackendPorts, u32> {
        let mut requests = Requests::new();
        for backend in backends {
            if let Some(endpoint) = view.endpoint_at(backend.ip) {
                requests.entry(endpoint.node).or_default().push(*backend);
            }
        }

        let own = requests.remove(&view.me).unwrap_or_default();
        let (here, others) = tokio::join!(
            self.open_here(own.clone()),
            self.gather(view, requests, |backends| Question::Load { backends }),
        );
        let all = own
            .into_iter()
            .zip(here.unwrap_or_default())
            .chain(others.counts);
        all.filter_map(|(backend, open)| Some((backend, open?)))
            .collect()
    }

    async fn gather<T: DeserializeOwned + Send + 'static>(
        &self,
        view: &Arc<View>,
        requests: Requests,
        question: fn(Vec<BackendPorts>) -> Question,
    ) -> Gathered<T> {
        let slots = Arc::new(Semaphore::new(MAX_CONCURRENT));
        let mut queries = JoinSet::new();
        for (node, backends) in requests {
            let services = self.clone();
            let view = view.clone();
            let slots = slots.clone();
            queries.spawn(async move {
                let _slot = slots.acquire_owned().await;
                (node, services.ask(&view, node, &backends, question).await)
            });
        }

        let mut gathered = Gathered {
            counts: Vec::new(),
            failures: BTreeMap::new(),
        };
        while let Some(Ok((node, answer))) = queries.join_next().await {
            match answer {
                Ok(counts) => gathered.counts.extend(counts),
                Err(error) => drop(gathered.failures.insert(node, plain(error.to_string()))),
            }
        }
        gathered
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        view: &View,
        node: NodeId,
        backends: &[BackendPorts],
        question: fn(Vec<BackendPorts>) -> Question,
    ) -> Result<Vec<(BackendPorts, T)>> {
        ensure!(view.answers(&node), "it does not answer");

        let mut counts = Vec::new();
        for some in backends.chunks(PER_QUESTION) {
            let question = question(some.to_vec());
            let asking = self.core.ask_with_retry::<Vec<T>>(node, &question);
            let Ok(answer) = tokio::time::timeout(QUERY_TIMEOUT, asking).await else {
                bail!("it did not answer in time");
            };
            counts.extend(some.iter().copied().zip(answer?));
        }
        Ok(counts)
    }
}

#[cfg(test)]
mod tests {
    use weft_model::Proto;
    use weft_model::diagnostics::MAX_DIAGNOSTICS;
    use weft_model::objects::Span;

    use super::*;

    #[test]
    fn longest_question_and_answer_fit_a_datagram() {
        let backend = BackendPorts {
            ip: [255; 4].into(),
            ports: Span::new(Proto::Tcp, u16::MAX, 1),
        };
        let question = Question::Load {
            backends: vec![backend; PER_QUESTION],
        };
        assert!(serde_json::to_vec(&question).unwrap().len() <= MAX_DIAGNOSTICS);
        let answer = [Sent {
            total: u64::MAX,
            refused: u64::MAX,
        }; PER_QUESTION];
        assert!(serde_json::to_vec(&answer).unwrap().len() <= MAX_DIAGNOSTICS);
    }
}
