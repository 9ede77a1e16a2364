//! Queries that a server had read, but not answered, when it stopped reading.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

/// Tasks that still answer queries. Dropping this ends them, and their clients get no answer.
#[derive(Debug, Default)]
pub struct PendingQueries(Vec<JoinSet<()>>);

impl PendingQueries {
    pub(crate) fn add(&mut self, tasks: JoinSet<()>) {
        self.0.push(tasks);
    }

    pub fn extend(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    /// Waits until all queries are answered, but at most this long. Clients whose answer is lost
    /// retry only after seconds.
    pub async fn answer(mut self, limit: Duration) {
        let all = async {
            for tasks in &mut self.0 {
                while tasks.join_next().await.is_some() {}
            }
        };
        let _ = timeout(limit, all).await;
        self.end().await;
    }

    /// Ends the tasks and waits until they have closed their sockets.
    pub(crate) async fn end(mut self) {
        for tasks in &mut self.0 {
            tasks.shutdown().await;
        }
    }
}
