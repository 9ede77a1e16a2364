//! Labels that a command is about to select.
//!
//! A record has a user's label only while something selects it. A new rule or service would
//! therefore match nothing for a moment, and an enforced policy would end the connections that the
//! rule allows. So the command first requests these labels from all hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use weft_core::node::Command;
use weft_model::diagnostics::{MAX_DIAGNOSTICS, Question};
use weft_model::labels::Selected;
use weft_model::objects::Labels;
use weft_model::view::View;
use weft_model::{ErrorKind, NodeId};

use super::Containers;
use crate::core_thread::Core;
use crate::error::ApiError;
use crate::portions::divide;

/// How long a request counts. By then, the command has stored its rule or service, or has ended.
const LIFETIME: Duration = Duration::from_secs(30);
/// Room for the other parts of a [`Question::Select`], in bytes.
const QUESTION_OVERHEAD: usize = 32;

/// The requested selectors, each with its end.
#[derive(Default)]
pub(crate) struct RequestedLabels(watch::Sender<BTreeMap<Labels, Instant>>);

impl RequestedLabels {
    pub(crate) fn changes(&self) -> watch::Receiver<impl Send + Sync + use<>> {
        self.0.subscribe()
    }

    /// Returns the labels that the view selects, or that are requested.
    pub(crate) fn selected(&self, view: &View) -> Selected {
        let now = Instant::now();
        let requests = self.0.borrow().clone();
        let current = requests.into_iter().filter(|(_, end)| now < *end);
        Selected::of(view).with(current.map(|(selector, _)| selector))
    }

    /// Returns when the next request ends.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let now = Instant::now();
        let requests = self.0.borrow();
        requests.values().copied().filter(|end| now < *end).min()
    }

    fn add(&self, selectors: Vec<Labels>) {
        let now = Instant::now();
        self.0.send_modify(|requests| {
            requests.retain(|_, end| now < *end);
            requests.extend(selectors.into_iter().map(|one| (one, now + LIFETIME)));
        });
    }
}

impl Containers {
    /// Returns when all hosts know which containers match these selectors. A host that does not
    /// answer adds its labels when it gets the rule or service.
    pub(crate) async fn request_labels(
        &self,
        core: &Core,
        mut selectors: BTreeSet<Labels>,
    ) -> Result<(), ApiError> {
        let view = core.current_view()?;
        let selected = Selected::of(&view);
        selectors.retain(|selector| !selected.covers(selector));
        if selectors.is_empty() || !view.may_publish(&view.me) {
            return Ok(());
        }

        let members = view.members.iter().map(|member| member.id);
        let mut members: Vec<NodeId> = members
            .filter(|id| view.answers(id) && !view.behind.contains_key(id))
            .collect();
        for selectors in portions(selectors) {
            let question = Question::Select {
                selectors: selectors.clone(),
            };
            let (answers, here) = tokio::join!(
                core.ask_members::<()>(&view, &members, move |_, _| question.clone()),
                self.select_labels(core, view.me, selectors)
            );
            here?;
            members.retain(|id| answers.by.contains_key(id));
        }
        Ok(())
    }

    /// Handles [`Question::Select`]. A member without the right to publish must not use it to guess
    /// the values of labels.
    pub async fn select_labels(
        &self,
        core: &Core,
        member: NodeId,
        selectors: Vec<Labels>,
    ) -> Result<(), ApiError> {
        let view = core.current_view()?;
        if !view.may_publish(&member) {
            let text = "only a host that may publish can select labels";
            return Err(ApiError::new(ErrorKind::Invalid, text));
        }

        let requested = Selected::default().with(selectors.iter().cloned());
        self.requested_labels.add(selectors);
        let selected = self.requested_labels.selected(&view);
        let attachments = self.attachments();
        let described = view
            .own_endpoints()
            .filter(|endpoint| endpoint.details_revision().is_some())
            .filter_map(|endpoint| Some((endpoint.id, attachments.details(&endpoint.id)?)));
        let matching: Vec<_> = described
            .filter(|(_, details)| !requested.keys(&details.labels).is_empty())
            .collect();
        if matching.is_empty() {
            return Ok(());
        }

        for (id, details) in matching {
            let selected = selected.keys(&details.labels);
            let relabel = Command::Relabel {
                id,
                details,
                selected,
            };
            // The container may have ended. The regular passes retry other failures.
            let _ = core.command(relabel).await;
        }
        // A host that is going down does not stop the command.
        let _ = core.command(Command::Confirm).await;
        Ok(())
    }
}

/// Divides selectors into lists that each fit one question.
fn portions(selectors: BTreeSet<Labels>) -> Vec<Vec<Labels>> {
    divide(selectors, MAX_DIAGNOSTICS - QUESTION_OVERHEAD, |selector| {
        let json = serde_json::to_vec(selector).expect("plain data with string keys");
        json.len() + 1
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_question_fits_a_datagram_and_none_lacks_a_selector() {
        let selector = |n| Labels::from([("app".to_owned(), format!("number-{n}"))]);
        let all: BTreeSet<Labels> = (0..500).map(selector).collect();
        let portions = portions(all.clone());
        assert_eq!(portions.concat(), Vec::from_iter(all));
        assert!(portions.len() < 15, "{}", portions.len());
        for selectors in portions {
            let question = serde_json::to_vec(&Question::Select { selectors }).unwrap();
            assert!(question.len() <= MAX_DIAGNOSTICS);
        }
    }

    #[test]
    fn the_question_has_its_golden_form() {
        let golden = include_str!("../../../../tests/vectors/select.json").trim();
        let question: Question = serde_json::from_str(golden).unwrap();
        let selectors = vec![Labels::from([("tier".to_owned(), "web".to_owned())])];
        assert_eq!(question, Question::Select { selectors });
        assert_eq!(serde_json::to_string(&question).unwrap(), golden);
    }
}
