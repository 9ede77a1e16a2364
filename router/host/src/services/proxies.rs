//! Waits until the proxies that follow a `--docker-api` socket have learnt of a drain.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use weft_model::NodeId;
use weft_model::diagnostics::{Question, Readers};
use weft_model::view::{View, node_name};

use super::Services;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Traefik applies a list up to two seconds after it has read it (`providersThrottleDuration`).
const APPLY_DELAY: Duration = Duration::from_secs(3);

/// Answers [`Question::Readers`] for this host, if it serves a list.
pub(super) type OwnReaders = Arc<dyn Fn() -> BoxFuture<'static, Option<Readers>> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
#[error("a client of --docker-api on {} has not read the change", hosts.join(", "))]
pub struct LateProxies {
    hosts: Vec<String>,
}

/// Hosts that are up and serve the list.
pub(super) fn hosts(view: &View) -> impl Iterator<Item = NodeId> {
    let hosts = view
        .endpoints
        .iter()
        .filter(|e| e.host_settings().has_docker_api);
    hosts
        .map(|host| host.node)
        .filter(|node| view.may_publish(node))
}

impl Services {
    /// All hosts must have the drain's records. Returns an error with the hosts whose proxies may
    /// still use the containers.
    pub(super) async fn wait_for_proxies(
        &self,
        view: &View,
        limit: Duration,
    ) -> Result<(), LateProxies> {
        let mut waits = JoinSet::new();
        for node in hosts(view) {
            let services = self.clone();
            let name = node_name(view, &node);
            let is_here = node == view.me;
            waits.spawn(async move {
                let read = services.wait_until_read(node, is_here);
                match timeout(READ_TIMEOUT.min(limit), read).await {
                    Ok(true) => sleep(APPLY_DELAY.min(limit)).await,
                    Ok(false) => {}
                    Err(_) => return Some(name.to_string()),
                }
                None
            });
        }

        let late: Vec<String> = waits.join_all().await.into_iter().flatten().collect();
        if late.is_empty() {
            return Ok(());
        }
        Err(LateProxies { hosts: late })
    }

    /// Returns whether the host has subscribers.
    async fn wait_until_read(&self, node: NodeId, is_here: bool) -> bool {
        let mut wanted = None;
        loop {
            let answer = if is_here {
                (self.own_readers)().await
            } else {
                self.core
                    .ask_with_retry(node, &Question::Readers)
                    .await
                    .ok()
            };
            if let Some(Readers { current, oldest }) = answer {
                let Some(oldest) = oldest else {
                    return false;
                };
                // Later changes of the list don't extend the wait.
                let wanted = *wanted.get_or_insert(current);
                if oldest >= wanted {
                    return true;
                }
            }

            sleep(POLL_INTERVAL).await;
        }
    }
}
