//! Asks the other hosts what their engines have of a Compose project, and answers that question.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use weft_host::containers::private_names::Listing;
use weft_host::error::ApiError;
use weft_model::compose::{FactsRequest, HostFacts, ProjectFacts};
use weft_model::diagnostics::Question;
use weft_model::objects::{Liveness, StorageId};

use super::matching::{self, Point, Products, Secret};
use crate::Driver;
use crate::state::is_in_cluster;

/// Keeps an answer in one message.
const MAX_SERVICES: usize = 12;

#[derive(Serialize, Deserialize)]
struct Answer {
    facts: HostFacts,
    products: Option<Products>,
}

impl Driver {
    pub async fn project_facts(&self, request: FactsRequest) -> Result<ProjectFacts, ApiError> {
        let view = self.core.current_view()?;
        let secret = Secret::new();
        let question = Question::Project {
            project: request.project,
            volumes: request.volumes,
            blinded: secret.blind(&request.digest),
        };

        let mut queries = JoinSet::new();
        for member in view
            .members
            .iter()
            .filter(|m| m.id != view.me && m.liveness != Liveness::Down)
        {
            if !view.behind.contains_key(&member.id) {
                let (core, question) = (self.core.clone(), question.clone());
                let (id, name) = (member.id, member.name.clone());
                queries.spawn(async move {
                    Some((
                        name,
                        core.ask_patiently::<Answer>(id, &question).await.ok()?,
                    ))
                });
            }
        }

        let answers = queries.join_all().await.into_iter().flatten();
        let all = answers.map(|(name, Answer { facts, products })| {
            let has_same_file = products.map(|products| secret.is_same(products));
            (
                name,
                HostFacts {
                    has_same_file,
                    ..facts
                },
            )
        });
        Ok(all.collect())
    }

    /// Answers [`Question::Project`].
    pub async fn facts_for_member(
        &self,
        project: &str,
        volumes: &BTreeSet<StorageId>,
        blinded: Point,
    ) -> anyhow::Result<Vec<u8>> {
        // An empty answer would say that this host has no data.
        let is_listed = self.private.listing() != Listing::Pending;
        ensure!(is_listed, "its Docker has not listed the containers yet");

        let held = self.state.read(|state| state.projects.held().clone());
        let containers = self.private.summaries();
        let on_bridges = containers.iter().filter(|c| {
            c.project() == Some(project)
                && !c.is_one_off()
                && !c.data.is_empty()
                && !is_in_cluster(c, &held)
        });
        let on_bridges = on_bridges.filter_map(|c| c.service().map(str::to_owned));
        let on_bridges = on_bridges.take(MAX_SERVICES).collect();

        let engine = self.state.engine();
        let mut filled = BTreeSet::new();
        if let Some(engine) = engine.filter(|_| !volumes.is_empty()) {
            let names = engine.filled_volumes().await?;
            filled.extend(names.iter().map(|name| StorageId::of_volume(name)));
        }

        let mut products = None;
        if let Some(digest) = held
            .get(project)
            .filter(|own| !own.is_released)
            .and_then(|own| own.digest)
        {
            products = matching::answer(blinded, &digest).await;
        }

        let facts = HostFacts {
            on_bridges,
            filled: &filled & volumes,
            has_same_file: None,
        };
        Ok(serde_json::to_vec(&Answer { facts, products })?)
    }
}
