//! Drives background work that follows the view. A pass runs at the start, after each change, and
//! after a failure, less and less often.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{BoxStream, SelectAll, unfold};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;
use weft_model::view::View;

const FIRST_RETRY: Duration = Duration::from_millis(100);
const LATEST_RETRY: Duration = Duration::from_secs(5);

/// Use it as `while let Some(view) = passes.next().await`.
pub struct Passes {
    views: watch::Receiver<Option<Arc<View>>>,
    other_changes: SelectAll<BoxStream<'static, ()>>,
    pause: Duration,
    batch_window: Duration,
    has_begun: bool,
    /// Latest time for the next pass.
    deadline: Option<Instant>,
    has_failed: bool,
    /// Since when all passes have failed.
    failing_since: Option<Instant>,
    errors: BTreeSet<String>,
    previous_errors: BTreeSet<String>,
}

impl Passes {
    pub(super) fn new(views: watch::Receiver<Option<Arc<View>>>) -> Self {
        Self {
            views,
            other_changes: SelectAll::new(),
            pause: Duration::ZERO,
            batch_window: Duration::ZERO,
            has_begun: false,
            deadline: None,
            has_failed: false,
            failing_since: None,
            errors: BTreeSet::new(),
            previous_errors: BTreeSet::new(),
        }
    }

    /// Adds a value whose changes cause a pass.
    #[must_use]
    pub fn also_on<T: Send + Sync + 'static>(mut self, value: watch::Receiver<T>) -> Self {
        let changes = unfold(value, |mut value| async move {
            value.changed().await.ok().map(|()| ((), value))
        });
        self.other_changes.push(changes.boxed());
        self
    }

    /// Sets the shortest time between two passes. A single change is still handled at once.
    #[must_use]
    pub fn with_pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Sets how long a change waits for related ones.
    pub fn set_batch_window(&mut self, window: Duration) {
        self.batch_window = window;
    }

    /// Requests the next pass for this time at the latest.
    pub(crate) fn repeat_at(&mut self, time: impl Into<Instant>) {
        self.deadline = self.deadline.into_iter().chain([time.into()]).min();
    }

    pub fn repeat_in(&mut self, delay: Duration) {
        self.repeat_at(Instant::now() + delay);
    }

    /// Marks the current pass as failed.
    pub(crate) fn retry(&mut self) {
        self.has_failed = true;
    }

    /// Marks the current pass as failed, and logs the error unless the previous pass had it too.
    pub fn fail(&mut self, error: String) {
        if !self.previous_errors.contains(&error) {
            warn!("{error}; trying again");
        }
        self.errors.insert(error);
        self.retry();
    }

    /// Waits until a pass is due. Returns `None` once the core has ended.
    pub async fn next(&mut self) -> Option<Arc<View>> {
        self.next_or(std::future::pending()).await
    }

    /// Like [`Self::next`], but a pass is also due if `event` returns `Some`.
    pub async fn next_or(&mut self, event: impl Future<Output = Option<()>>) -> Option<Arc<View>> {
        if self.has_begun {
            let deadline = self.end_pass();
            rest(self.pause).await;
            tokio::select! {
                biased;
                Some(()) = event => {}
                changed = self.views.changed() => changed.ok()?,
                Some(()) = self.other_changes.next() => {}
                Some(()) = async { sleep_until(deadline?).map(Some).await } => {}
            }
            rest(self.batch_window).await;
        }
        self.has_begun = true;

        // This pass covers all changes so far.
        while self.other_changes.next().now_or_never().flatten().is_some() {}
        self.views.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Returns the latest time for the next pass.
    fn end_pass(&mut self) -> Option<Instant> {
        if std::mem::take(&mut self.has_failed) {
            // The delay doubles with time, not with passes: a burst of changes causes many of them.
            let since = *self.failing_since.get_or_insert_with(Instant::now);
            self.repeat_in(since.elapsed().clamp(FIRST_RETRY, LATEST_RETRY));
        } else {
            self.failing_since = None;
        }

        self.previous_errors = std::mem::take(&mut self.errors);
        self.deadline.take()
    }
}

/// Sleeps. Tokio would round zero up to its next millisecond.
async fn rest(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}

#[cfg(test)]
mod tests {
    use weft_model::{AddressPlan, ClusterId, NodeId};

    use super::*;

    fn views() -> watch::Sender<Option<Arc<View>>> {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        watch::Sender::new(Some(Arc::new(View::empty(NodeId([0; 32]), cluster, plan))))
    }

    fn is_due(passes: &mut Passes) -> bool {
        passes.next().now_or_never().is_some()
    }

    #[tokio::test]
    async fn changes_share_a_pass_and_none_is_lost() {
        let (views, other) = (views(), watch::Sender::new(()));
        let mut passes = Passes::new(views.subscribe()).also_on(other.subscribe());
        assert!(is_due(&mut passes) && !is_due(&mut passes));

        views.send_modify(|_| ());
        other.send_replace(());
        assert!(is_due(&mut passes) && !is_due(&mut passes));
        other.send_replace(());
        assert!(is_due(&mut passes));

        drop(other);
        assert!(!is_due(&mut passes));
        drop(views);
        assert!(passes.next().await.is_none());
    }

    #[tokio::test]
    async fn failed_passes_are_repeated_less_and_less_often_until_one_succeeds() {
        let views = views();
        let mut passes = Passes::new(views.subscribe());
        passes.next().await.unwrap();

        for millis in [100, 100, 200] {
            let begun = Instant::now();
            passes.fail("the disk is full".to_owned());
            passes.next().await.unwrap();
            assert!(begun.elapsed() >= Duration::from_millis(millis));
        }
        assert_eq!((passes.end_pass(), passes.failing_since), (None, None));
    }
}
