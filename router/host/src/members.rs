//! Queries between daemons, on behalf of users. They are JSON, so that either version may add
//! fields.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use weft_core::node::{Command, CommandError, Reply};
use weft_model::NodeId;
use weft_model::diagnostics::{MAX_DIAGNOSTICS, Observations, Question};
use weft_model::objects::Liveness;
use weft_model::text::plain;
use weft_model::view::View;

use crate::core_thread::Core;

/// Limit for concurrent queries of one request. The core accepts more, for other requests.
pub const MAX_CONCURRENT: usize = 64;
/// Limit for queries to one member in one request. Each returns a single packet.
const MAX_QUESTIONS: usize = 200;
/// Time after which a query is sent again, because a packet may have been lost.
const RETRY_DELAY: Duration = Duration::from_millis(400);
/// Time for a member's test of a path, which may wait for several lost packets in a row.
const PATH_TEST: Duration = Duration::from_secs(4);
/// How long a member that is up may take for an answer on which a decision depends.
const PATIENCE: Duration = Duration::from_secs(10);

/// Space for a single element in an answer, in bytes.
pub const MAX_ELEMENT: usize = MAX_DIAGNOSTICS - 3;

/// Answers of all members to the same query, and the members that did not answer, with the reason.
pub struct Answers<T> {
    pub by: BTreeMap<NodeId, Vec<T>>,
    pub silent: BTreeMap<String, String>,
}

/// A list that members read in portions. Computing it for each portion would take quadratic time.
pub struct Listing<T>(Arc<Mutex<Option<Arc<[T]>>>>);

impl<T> Listing<T> {
    /// Returns the list of the latest first portion. A first portion runs `compute`.
    pub async fn read(&self, is_first: bool, compute: impl Future<Output = Vec<T>>) -> Arc<[T]> {
        let stored = self.0.lock().clone();
        if let Some(list) = stored.filter(|_| !is_first) {
            return list;
        }
        let list = Arc::from(compute.await);
        self.0.lock().insert(list).clone()
    }
}

impl<T> Default for Listing<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Listing<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Reason why a query to another member has no answer.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("the query is too long")]
    TooLong,
    /// The member refused the query, or did not answer in time.
    #[error("{}", .0.text)]
    Failed(CommandError),
    #[error(transparent)]
    Unreadable(serde_json::Error),
    #[error("unexpected answer")]
    Unexpected,
}

impl Core {
    /// Queries another member once.
    async fn ask_member<T: DeserializeOwned>(
        &self,
        node: NodeId,
        question: &Question,
        extra_time: Duration,
    ) -> Result<T, QueryError> {
        let question = serde_json::to_vec(question).expect("plain data with string keys");
        if question.len() > MAX_DIAGNOSTICS {
            return Err(QueryError::TooLong);
        }

        let answer = self
            .ask(Command::Query {
                node,
                question,
                extra_time,
            })
            .await;
        match answer.map_err(QueryError::Failed)? {
            Reply::Data(bytes) => serde_json::from_slice(&bytes).map_err(QueryError::Unreadable),
            _ => Err(QueryError::Unexpected),
        }
    }

    /// Queries all given members except this one in parallel, each until it has no more elements.
    /// `question` returns the next query for a member after the last element that it returned.
    pub async fn ask_members<T: DeserializeOwned + Send + 'static>(
        &self,
        view: &View,
        members: &[NodeId],
        question: impl Fn(NodeId, Option<&T>) -> Question + Clone + Send + Sync + 'static,
    ) -> Answers<T> {
        let mut answers = Answers {
            by: BTreeMap::new(),
            silent: BTreeMap::new(),
        };
        let slots = Arc::new(Semaphore::new(MAX_CONCURRENT));
        let mut queries = JoinSet::new();

        let others = members.iter().filter(|id| **id != view.me);
        for member in others.filter_map(|id| view.member(id)) {
            let id = member.id;
            let name = member.name.to_string();
            if view.is_too_old(&id) {
                answers
                    .silent
                    .insert(name, "its weft is too old".to_owned());
            } else if member.liveness == Liveness::Down {
                answers.silent.insert(name, "it is down".to_owned());
            } else {
                let core = self.clone();
                let slots = slots.clone();
                let question = question.clone();
                queries.spawn(async move {
                    let _slot = slots.acquire_owned().await;
                    (id, name, core.ask_all(id, question).await)
                });
            }
        }

        while let Some(answer) = queries.join_next().await {
            match answer {
                Ok((id, name, Ok(pages))) => {
                    if pages.len() == MAX_QUESTIONS {
                        let why = "its list is too long; for the rest, run this command there";
                        answers.silent.insert(name, why.to_owned());
                    }
                    answers.by.insert(id, pages.into_iter().flatten().collect());
                }
                Ok((_, name, Err(why))) => {
                    drop(answers.silent.insert(name, plain(why.to_string())))
                }
                Err(_) => {}
            }
        }
        answers
    }

    /// Returns the elements of each answer.
    async fn ask_all<T: DeserializeOwned>(
        &self,
        node: NodeId,
        question: impl Fn(NodeId, Option<&T>) -> Question,
    ) -> Result<Vec<Vec<T>>, QueryError> {
        let mut pages: Vec<Vec<T>> = Vec::new();
        for _ in 0..MAX_QUESTIONS {
            let last = pages.last().and_then(|page| page.last());
            let next = question(node, last);
            let page: Vec<T> = self.ask_with_retry(node, &next).await?;
            if page.is_empty() {
                break;
            }
            pages.push(page);
        }
        Ok(pages)
    }

    /// Like [`Self::ask_with_retry`], for an answer whose lack would change a decision. A member
    /// that is only busy must not pass for one that is down.
    pub async fn ask_patiently<T: DeserializeOwned>(
        &self,
        node: NodeId,
        question: &Question,
    ) -> Result<T, QueryError> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let answer = self.ask_with_retry(node, question).await;
            let is_up = self.view().is_some_and(|view| view.is_up(&node));
            match answer {
                Err(QueryError::Failed(_)) if is_up && Instant::now() < deadline => {}
                answer => return answer,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Queries another member, and repeats the query if a packet is lost. Only for queries that may
    /// be answered twice.
    pub async fn ask_with_retry<T: DeserializeOwned>(
        &self,
        node: NodeId,
        question: &Question,
    ) -> Result<T, QueryError> {
        let mut first = std::pin::pin!(self.ask_member(node, question, Duration::ZERO));
        if matches!(question, Question::CheckPath(_)) {
            // A path test may wait for lost packets, so an early repetition would only double it.
            // The first query has no extra time, because it may have been lost itself.
            return match first.await {
                Ok(answer) => Ok(answer),
                Err(_) => self.ask_member(node, question, PATH_TEST).await,
            };
        }

        if let Ok(answer) = tokio::time::timeout(RETRY_DELAY, &mut first).await {
            return answer;
        }

        let mut second = std::pin::pin!(self.ask_member(node, question, Duration::ZERO));
        tokio::select! {
            answer = &mut first => match answer {
                Ok(answer) => Ok(answer),
                Err(_) => second.await,
            },
            answer = &mut second => match answer {
                Ok(answer) => Ok(answer),
                Err(_) => first.await,
            },
        }
    }
}

/// Encodes as many elements as fit one answer. The caller requests the rest after the last one.
/// Elements that fit no answer are left out, because they would hide all later ones.
pub fn portion<T: Serialize>(elements: impl IntoIterator<Item = T>) -> Vec<u8> {
    let mut bytes = b"[".to_vec();
    for element in elements {
        let element = serde_json::to_vec(&element).expect("plain structs with string keys");
        if element.len() > MAX_ELEMENT {
            continue;
        }
        if bytes.len() + element.len() + 2 > MAX_DIAGNOSTICS {
            break;
        }

        if bytes.len() > 1 {
            bytes.push(b',');
        }
        bytes.extend(element);
    }
    bytes.push(b']');
    bytes
}

/// Encodes the steps in one packet. If they don't fit, drops successful steps first, then the last
/// ones.
pub fn fit(mut seen: Observations) -> Vec<u8> {
    loop {
        let bytes = serde_json::to_vec(&seen).expect("plain structs with string keys");
        if bytes.len() <= MAX_DIAGNOSTICS {
            return bytes;
        }

        match seen.steps.iter().position(|step| step.ok) {
            Some(fine) => drop(seen.steps.remove(fine)),
            None => drop(seen.steps.pop()),
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_model::diagnostics::Step;

    use super::*;

    fn step(name: &str, ok: bool, length: usize) -> Step {
        Step {
            step: name.to_owned(),
            subject: None,
            place: "h1".to_owned(),
            ok,
            text: "x".repeat(length),
            fault: (!ok).then(|| "no-listener".to_owned()),
            since: None,
            repair: None,
            repair_by: None,
        }
    }

    fn seen(steps: Vec<Step>) -> Observations {
        let rtt_micros = None;
        Observations { steps, rtt_micros }
    }

    #[test]
    fn failed_steps_take_precedence_in_an_answer() {
        let [a, b, c] = [("a", true), ("b", false), ("c", true)].map(|(n, ok)| step(n, ok, 400));
        let bytes = fit(seen(vec![a, b, c]));
        assert!(bytes.len() <= MAX_DIAGNOSTICS);
        let read: Observations = serde_json::from_slice(&bytes).unwrap();
        let names: Vec<&str> = read.steps.iter().map(|step| step.step.as_str()).collect();
        assert_eq!(names, ["b", "c"]);
        assert_eq!(fit(seen(vec![step("a", false, 2000)])), br#"{"steps":[]}"#);
    }

    #[test]
    fn answer_holds_as_many_elements_as_fit() {
        let bytes = portion((0..1000).map(|number| format!("word {number}")));
        assert!((MAX_DIAGNOSTICS - 12..=MAX_DIAGNOSTICS).contains(&bytes.len()));
        let read: Vec<String> = serde_json::from_slice(&bytes).unwrap();
        assert_eq!((read[0].as_str(), read[1].as_str()), ("word 0", "word 1"));
        assert_eq!(portion(Vec::<u8>::new()), b"[]");
        assert_eq!(
            portion(["x".repeat(MAX_DIAGNOSTICS), "y".to_owned()]),
            br#"["y"]"#
        );
        let longest = "x".repeat(MAX_ELEMENT - 2);
        assert_eq!(portion([&longest]).len(), MAX_DIAGNOSTICS - 1);
    }

    #[tokio::test]
    async fn only_a_first_portion_computes_the_list_again() {
        let listing = Listing::default();
        let read = async |is_first, now| listing.read(is_first, async { vec![now] }).await[0];
        assert_eq!(read(false, 1).await, 1, "as after a restart");
        assert_eq!(read(false, 2).await, 1);
        assert_eq!(read(true, 3).await, 3);
        assert_eq!(read(false, 4).await, 3);
    }

    #[test]
    fn unknown_fields_of_a_later_version_are_ignored() {
        let step = r#"{"step":"s","where":"h","ok":true,"text":"t","colour":1}"#;
        let later = format!(r#"{{"steps":[{step}],"new":[]}}"#);
        let read: Observations = serde_json::from_str(&later).unwrap();
        assert_eq!(read.steps.len(), 1);
    }
}
