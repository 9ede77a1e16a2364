//! Transfers the details of containers between hosts, in parts that fit one datagram.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use weft_model::diagnostics::{DetailsPart, MAX_DIAGNOSTICS, Question};
use weft_model::objects::{Details, Liveness, MAX_LABEL_BYTES};
use weft_model::view::View;
use weft_model::{EndpointId, NodeId};

use super::{RETRY_INTERVAL, list};
use crate::address_owner::node_name;
use crate::containers::Containers;
use crate::core_thread::Core;
use crate::members::plain;
use crate::warning::stack::StackWarning;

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

/// Answers [`Question::Details`]. Labels can hold secrets, so members with fewer rights get none.
pub fn details_for_member(
    view: &View,
    containers: &Containers,
    from: NodeId,
    id: EndpointId,
    offset: usize,
) -> Result<DetailsPart, String> {
    if !view.may_publish(&from) {
        return Err("only members with the right to publish get labels".to_owned());
    }
    let details = containers.lock().details(&id);
    details
        .and_then(|details| part(&details, offset))
        .ok_or_else(|| format!("it has no details of endpoint {id}"))
}

pub(super) fn part(details: &Details, offset: usize) -> Option<DetailsPart> {
    let whole = serde_json::to_string(details).ok()?;
    let mut size = ENVELOPE;
    // The text is JSON itself, so only these two characters need an escape.
    let text = whole.get(offset..)?.chars().take_while(|c| {
        size += c.len_utf8() + usize::from(matches!(c, '"' | '\\'));
        size <= MAX_DIAGNOSTICS
    });
    Some(DetailsPart {
        revision: details.revision,
        length: whole.len(),
        text: text.collect(),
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
    pub(super) fn add(&mut self, part: &DetailsPart) -> Result<Option<Details>, String> {
        if *self.revision.get_or_insert(part.revision) != part.revision
            || part.text.is_empty()
            || part.length > MAX_TEXT
        {
            return Err(
                "the details of a container changed while they were read, or are too long"
                    .to_owned(),
            );
        }
        self.text += &part.text;
        let whole = (self.text.len() >= part.length).then(|| serde_json::from_str(&self.text));
        whole
            .transpose()
            .map_err(|_| "the details of a container are unreadable".to_owned())
    }
}

async fn fetch(core: &Core, node: NodeId, endpoint: EndpointId) -> Result<Details, String> {
    let mut assembly = Assembly::default();
    loop {
        let question = Question::Details {
            endpoint,
            offset: assembly.text.len(),
        };
        if let Some(details) = assembly.add(&core.ask_with_retry(node, &question).await?)? {
            return Ok(details);
        }
    }
}

struct Failure {
    since: Instant,
    last: Instant,
    why: String,
}

/// A container, the revision that its record had, and the answer.
type Outcome = (Key, u64, Result<Details, String>);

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
        wanted.retain(|key @ (node, id), revision| {
            if *node == view.me {
                self.details.extend(
                    self.containers
                        .lock()
                        .details(id)
                        .map(|details| (*key, details)),
                );
                return false;
            }
            self.fetched_for.get(key) != Some(revision)
                && view
                    .member(node)
                    .is_some_and(|m| m.liveness != Liveness::Down)
        });
        self.failures.retain(|key, _| wanted.contains_key(key));
        let is_complete = wanted.is_empty();
        let is_due = |key: &Key| {
            self.failures
                .get(key)
                .is_none_or(|failure| failure.last.elapsed() >= RETRY_INTERVAL)
        };
        wanted.retain(|key, _| !self.running.contains(key) && is_due(key));
        let mut due = Vec::from_iter(wanted);
        due.sort_by_key(|(key, _)| self.failures.contains_key(key));
        let batches = due
            .chunk_by(|one, other| one.0.0 == other.0.0)
            .flat_map(|of_host| of_host.chunks(BATCH));
        for batch in batches.take(MAX_TASKS - self.tasks.len()) {
            self.running.extend(batch.iter().map(|(key, _)| *key));
            self.tasks
                .spawn(fetch_batch(self.core.clone(), batch.to_vec()));
        }
        is_complete
    }

    /// Waits for a task. Returns `None` if there is none.
    pub(super) async fn next(&mut self) -> Option<()> {
        let outcomes = self.tasks.join_next().await?;
        self.store(outcomes.unwrap_or_default());
        Some(())
    }

    fn store(&mut self, outcomes: Vec<Outcome>) {
        for (key, revision, answer) in outcomes {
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
        let by_host = BTreeMap::from_iter(lasting.map(|((node, _), failure)| (node, &failure.why)));
        let warning = |(node, why): (&NodeId, &String)| StackWarning::ListIncomplete {
            node: node_name(view, node),
            why: plain(why.clone()),
        };
        by_host.into_iter().map(warning).collect()
    }
}

/// Fetches containers of one host. After a timeout the rest fails, too, so that a dead host does
/// not occupy the task.
async fn fetch_batch(core: Core, batch: Vec<(Key, u64)>) -> Vec<Outcome> {
    let (mut outcomes, mut timeout) = (Vec::new(), None);
    for (key @ (node, id), revision) in batch {
        let started = Instant::now();
        let answer = match timeout.clone() {
            Some(why) => Err(why),
            None => fetch(&core, node, id).await,
        };
        if started.elapsed() > Duration::from_secs(1) {
            timeout = answer.as_ref().err().cloned();
        }
        outcomes.push((key, revision, answer));
    }
    outcomes
}
