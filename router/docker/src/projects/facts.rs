//! Asks the other hosts what their engines have of a Compose project, and answers that question.
//!
//! A file can have passwords, so hosts compare their digests without showing them (Meadows, "A More
//! Efficient Cryptographic Matchmaking Protocol", 1986). Each multiplies a point for its digest by
//! a secret number, and the products with both numbers are equal only for equal digests.

use std::collections::BTreeSet;
use std::time::Duration;

use curve25519_dalek::ristretto::CompressedRistretto;
use curve25519_dalek::{RistrettoPoint, Scalar};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use weft_host::error::ApiError;
use weft_model::compose::{FactsRequest, HostFacts, ProjectFacts};
use weft_model::diagnostics::Question;
use weft_model::digest::sha256;
use weft_model::objects::{Liveness, StorageId};

use crate::Driver;
use crate::state::is_in_cluster;

/// Each question tests one guess of a file, so a host answers few of them.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(100);
static COMPARING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
/// Keeps an answer in one message.
const MAX_SERVICES: usize = 12;

type Point = [u8; 32];

#[derive(Serialize, Deserialize)]
struct Answer {
    facts: HostFacts,
    /// The question's point, and that of the own digest, each multiplied by one secret number.
    products: Option<[Point; 2]>,
}

struct Secret(Scalar);

impl Secret {
    fn new() -> Self {
        Self(Scalar::from_bytes_mod_order(rand::random()))
    }

    fn blind(&self, digest: &[u8; 32]) -> Point {
        let halves = [*digest, sha256(digest)];
        let point =
            RistrettoPoint::from_uniform_bytes(&std::array::from_fn(|at| halves[at / 32][at % 32]));
        (point * self.0).compress().0
    }

    fn times(&self, point: Point) -> Option<Point> {
        Some(
            (CompressedRistretto(point).decompress()? * self.0)
                .compress()
                .0,
        )
    }

    fn answer(&self, blinded: Point, digest: &[u8; 32]) -> Option<[Point; 2]> {
        Some([self.times(blinded)?, self.blind(digest)])
    }

    fn is_same(&self, [product, other]: [Point; 2]) -> bool {
        self.times(other) == Some(product)
    }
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
                        core.ask_with_retry::<Answer>(id, &question).await.ok()?,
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
    ) -> serde_json::Result<Vec<u8>> {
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

        let engine = self.state.engine.lock().await.clone();
        let mut filled = BTreeSet::new();
        if let Some(engine) = engine.filter(|_| !volumes.is_empty()) {
            let names = engine.filled_volumes().await.unwrap_or_default();
            filled.extend(names.iter().map(|name| StorageId::of_volume(name)));
        }

        let mut products = None;
        if let Some(digest) = held
            .get(project)
            .filter(|own| !own.is_released)
            .and_then(|own| own.digest)
        {
            let _one_at_a_time = COMPARING.lock().await;
            tokio::time::sleep(COMPARISON_INTERVAL).await;
            products = Secret::new().answer(blinded, &digest);
        }

        let facts = HostFacts {
            on_bridges,
            filled: &filled & volumes,
            has_same_file: None,
        };
        serde_json::to_vec(&Answer { facts, products })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_digests_match_and_no_message_repeats() {
        for (other, expected) in [([1; 32], true), ([2; 32], false)] {
            let asking = Secret::new();
            let blinded = asking.blind(&[1; 32]);
            let [first, second] = [(); 2].map(|()| Secret::new().answer(blinded, &other).unwrap());
            assert_eq!(asking.is_same(first), expected);
            assert_ne!(first, second);
            assert_ne!(blinded, Secret::new().blind(&[1; 32]));
        }
    }
}
