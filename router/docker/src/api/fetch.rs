//! Transfers the details of containers between hosts, in parts that fit one datagram.
//!
//! The receiver asks for one offset after the other. All parts must have the same revision, or the
//! transfer fails and is repeated from the beginning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use weft_host::containers::Containers;
use weft_host::core_thread::Core;
use weft_host::members::QueryError;
use weft_host::warning::stack::StackWarning;
use weft_model::diagnostics::{DetailsPart, MAX_DIAGNOSTICS, Question};
use weft_model::objects::{Details, MAX_LABEL_BYTES};
use weft_model::text::plain;
use weft_model::view::{View, node_name};
use weft_model::{EndpointId, NodeId};

use super::{QueryRefusal, RETRY_INTERVAL, list};

/// Longest text of one container's details. JSON needs six bytes for a control character.
const MAX_TEXT: usize = 8 * MAX_LABEL_BYTES;
/// Room for the other fields of a [`DetailsPart`].
const ENVELOPE: usize = 80;
/// Most tasks, and the most containers that each fetches in a row. A host answers 64 questions at a
/// time.
const MAX_TASKS: usize = 16;
const BATCH: usize = 16;
/// A host refuses for a moment while it starts, or while a container is being attached.
const WARNING_DELAY: Duration = Duration::from_secs(10);

pub(super) type Key = (NodeId, EndpointId);

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum FetchError {
    /// Shared by all containers of a batch after a timeout.
    #[error(transparent)]
    Query(#[from] Arc<QueryError>),
    #[error("the details of a container changed while they were read, or are too long")]
    Inconsistent,
    #[error("the details of a container are unreadable")]
    Unreadable,
}

/// Answers [`Question::Details`]. Labels can hold secrets, so members with fewer rights get none.
pub fn details_for_member(
    view: &View,
    containers: &Containers,
    from: NodeId,
    id: EndpointId,
    offset: usize,
) -> Result<DetailsPart, QueryRefusal> {
    if !view.may_publish(&from) {
        return Err(QueryRefusal::NoRight);
    }

    let details = containers.attachments().details(&id);
    details
        .and_then(|details| part(&details, offset))
        .ok_or(QueryRefusal::NoDetails(id))
}

pub(super) fn part(details: &Details, offset: usize) -> Option<DetailsPart> {
    let whole = serde_json::to_string(details).ok()?;
    let mut size = ENVELOPE;
    let mut text = String::new();
    for c in whole.get(offset..)?.chars() {
        // The text is JSON itself, so only these two characters need an escape.
        size += c.len_utf8() + usize::from(matches!(c, '"' | '\\'));
        if size > MAX_DIAGNOSTICS {
            break;
        }
        text.push(c);
    }

    Some(DetailsPart {
        revision: details.revision,
        length: whole.len(),
        text,
    })
}

/// The parts that have arrived.
#[derive(Default)]
pub(super) struct Assembly {
    revision: Option<u64>,
    pub(super) text: String,
}

impl Assembly {
    /// Returns the details after the last part.
    pub(super) fn add(&mut self, part: &DetailsPart) -> Result<Option<Details>, FetchError> {
        let revision = *self.revision.get_or_insert(part.revision);
        if revision != part.revision || part.text.is_empty() || part.length > MAX_TEXT {
            return Err(FetchError::Inconsistent);
        }

        self.text += &part.text;
        if self.text.len() < part.length {
            return Ok(None);
        }
        serde_json::from_str(&self.text)
            .map(Some)
            .map_err(|_| FetchError::Unreadable)
    }
}

async fn fetch(core: &Core, node: NodeId, endpoint: EndpointId) -> Result<Details, FetchError> {
    let mut assembly = Assembly::default();
    loop {
        let question = Question::Details {
            endpoint,
            offset: assembly.text.len(),
        };
        let answer = core.ask_with_retry(node, &question).await;
        let part = answer.map_err(Arc::new)?;
        if let Some(details) = assembly.add(&part)? {
            return Ok(details);
        }
    }
}

struct Failure {
    since: Instant,
    last: Instant,
    why: FetchError,
}

struct Outcome {
    key: Key,
    /// The revision in the container's record when the transfer began.
    revision: u64,
    answer: Result<Details, FetchError>,
}

/// Keeps the details of all listed containers. Outdated ones stay until the new ones have arrived.
pub(super) struct Fetcher {
    core: Core,
    containers: Arc<Containers>,
    pub(super) details: BTreeMap<Key, Arc<Details>>,
    /// The revision in the record when the details were fetched.
    fetched_for: BTreeMap<Key, u64>,
    running: BTreeSet<Key>,
    failures: BTreeMap<Key, Failure>,
    tasks: JoinSet<Vec<Outcome>>,
}

impl Fetcher {
    pub(super) fn new(core: Core, containers: Arc<Containers>) -> Self {
        Self {
            core,
            containers,
            details: BTreeMap::new(),
            fetched_for: BTreeMap::new(),
            running: BTreeSet::new(),
            failures: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Begins to fetch missing details. Returns whether those of all hosts that are up are known.
    pub(super) fn update(&mut self, view: &View) -> bool {
        while let Some(outcomes) = self.tasks.try_join_next() {
            self.store(outcomes.unwrap_or_default());
        }

        let listed =
            list::listed(view).filter_map(|e| Some(((e.node, e.id), e.details_revision()?)));
        let mut wanted: BTreeMap<Key, u64> = listed.collect();
        self.details.retain(|key, _| wanted.contains_key(key));
        self.fetched_for.retain(|key, _| wanted.contains_key(key));

        for key @ (node, id) in wanted.keys() {
            if *node == view.me
                && let Some(details) = self.containers.attachments().details(id)
            {
                self.details.insert(*key, details);
            }
        }

        wanted.retain(|key @ (node, _), revision| {
            *node != view.me && self.fetched_for.get(key) != Some(revision) && view.is_up(node)
        });
        self.failures.retain(|key, _| wanted.contains_key(key));
        let is_complete = wanted.is_empty();

        self.start_due(wanted);
        is_complete
    }

    fn is_due(&self, key: &Key) -> bool {
        !self.running.contains(key)
            && self
                .failures
                .get(key)
                .is_none_or(|failure| failure.last.elapsed() >= RETRY_INTERVAL)
    }

    /// Starts as many tasks as allowed. Containers that have failed before come last.
    fn start_due(&mut self, wanted: BTreeMap<Key, u64>) {
        let mut due: Vec<_> = wanted
            .into_iter()
            .filter(|(key, _)| self.is_due(key))
            .collect();
        due.sort_by_key(|(key, _)| self.failures.contains_key(key));

        let batches = due
            .chunk_by(|((node, _), _), ((next_node, _), _)| node == next_node)
            .flat_map(|of_host| of_host.chunks(BATCH));
        for batch in batches.take(MAX_TASKS - self.tasks.len()) {
            self.running.extend(batch.iter().map(|(key, _)| *key));
            self.tasks
                .spawn(fetch_batch(self.core.clone(), batch.to_vec()));
        }
    }

    /// Waits for a task. Returns `None` if there is none.
    pub(super) async fn next(&mut self) -> Option<()> {
        let outcomes = self.tasks.join_next().await?;
        self.store(outcomes.unwrap_or_default());
        Some(())
    }

    fn store(&mut self, outcomes: Vec<Outcome>) {
        for Outcome {
            key,
            revision,
            answer,
        } in outcomes
        {
            self.running.remove(&key);
            match answer {
                Ok(details) => {
                    self.details.insert(key, Arc::new(details));
                    self.fetched_for.insert(key, revision);
                }
                Err(why) => {
                    let last = Instant::now();
                    let since = self
                        .failures
                        .get(&key)
                        .map_or(last, |failure| failure.since);
                    self.failures.insert(key, Failure { since, last, why });
                }
            }
        }
    }

    pub(super) fn warnings(&self, view: &View) -> Vec<StackWarning> {
        let lasting = self
            .failures
            .iter()
            .filter(|(_, failure)| failure.since.elapsed() > WARNING_DELAY);
        let by_host: BTreeMap<_, _> = lasting
            .map(|((node, _), failure)| (node, &failure.why))
            .collect();

        by_host
            .into_iter()
            .map(|(node, why)| StackWarning::ListIncomplete {
                node: node_name(view, node),
                why: plain(why.to_string()),
            })
            .collect()
    }
}

/// Fetches containers of one host. After a timeout the rest fails, too, so that a dead host does
/// not occupy the task.
async fn fetch_batch(core: Core, batch: Vec<(Key, u64)>) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut timeout = None;
    for (key @ (node, id), revision) in batch {
        let started = Instant::now();
        let answer = match timeout.clone() {
            Some(why) => Err(why),
            None => fetch(&core, node, id).await,
        };
        if started.elapsed() > Duration::from_secs(1) {
            timeout = answer.as_ref().err().cloned();
        }
        outcomes.push(Outcome {
            key,
            revision,
            answer,
        });
    }
    outcomes
}
