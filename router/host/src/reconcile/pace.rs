//! How often the kernel's state is reconciled. A pass takes time in proportion to the cluster, and
//! a larger cluster also changes more often. So its passes are further apart.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use weft_model::view::View;

use super::jobs::BATCH_WINDOW;
use super::thread::Kernel;

/// Interval of complete checks in a small cluster.
pub(super) const RESYNC_INTERVAL: Duration = Duration::from_secs(3);
/// Interval of complete checks per member of a large cluster. The kernel reports most changes by
/// other programs at once.
const RESYNC_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(200);
/// The same per container of this host.
const RESYNC_INTERVAL_PER_CONTAINER: Duration = Duration::from_millis(50);
const MAX_RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Up to this many members, each change of the view is applied without a pause.
const SMALL_CLUSTER: u32 = 8;
/// Limit of the pause, unless the host is so busy that passes would still take more than a tenth of
/// its time.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// See [`burst_pause`].
const PAUSE_PER_SERVICE: Duration = Duration::from_millis(10);
const LONGEST_BURST_PAUSE: Duration = Duration::from_millis(300);

/// Returns the pause after a pass in which the number of services has changed. If several have come
/// or gone at once, as with `weft apply`, more follow, and each pass takes time for all of them.
pub fn burst_pause(before: usize, now: usize) -> Duration {
    let further = u32::try_from(before.abs_diff(now).saturating_sub(1)).unwrap_or(u32::MAX);
    (PAUSE_PER_SERVICE * further).min(LONGEST_BURST_PAUSE)
}

/// Returns the interval of complete checks.
pub(super) fn resync_interval(members: usize, containers: usize) -> Duration {
    let [members, containers] = [members, containers].map(|n| u32::try_from(n).unwrap_or(u32::MAX));
    (RESYNC_INTERVAL_PER_MEMBER * members)
        .max(RESYNC_INTERVAL_PER_CONTAINER * containers)
        .clamp(RESYNC_INTERVAL, MAX_RESYNC_INTERVAL)
}

/// Returns the time from the end of a pass that took this long until the next complete check. A
/// host that is short of CPU time checks less often, and so has time to catch up.
pub(super) fn resync_pause(interval: Duration, took: Duration) -> Duration {
    (took * 20)
        .min(MAX_RESYNC_INTERVAL)
        .max(interval.saturating_sub(took))
}

/// Returns the pause after a pass that took this long.
fn pause(members: usize, took: Duration) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    (took * (members.saturating_sub(SMALL_CLUSTER) / 2)).min(LONGEST_PAUSE.max(took * 10))
}

/// Requests passes for changes of the view. Dropping this ends its task.
pub struct ViewPasses {
    /// Number of members in the latest view.
    wanted: watch::Sender<usize>,
    last: Option<Arc<View>>,
}

impl ViewPasses {
    pub fn start(kernel: Kernel) -> Self {
        let (wanted, mut requests) = watch::channel(0);
        tokio::spawn(async move {
            while requests.changed().await.is_ok() {
                tokio::time::sleep(BATCH_WINDOW).await;
                let members = *requests.borrow_and_update();
                let begun = Instant::now();
                // The thread logs failures.
                let _ = kernel.catch_up().await;
                tokio::time::sleep(pause(members, begun.elapsed())).await;
            }
        });
        Self { wanted, last: None }
    }

    /// Requests a pass, unless only the view's revision has changed, as with each new session.
    pub fn request(&mut self, view: Arc<View>) {
        let is_same = self.last.take().is_some_and(|last| {
            let mut last = Arc::unwrap_or_clone(last);
            last.revision = view.revision;
            last == *view
        });
        if !is_same {
            self.wanted.send_replace(view.members.len());
        }
        self.last = Some(view);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_burst_of_services_delays_the_next_pass() {
        let pauses = [(5, 5), (5, 6), (6, 5), (0, 3), (1000, 0)];
        let pauses = pauses.map(|(before, now)| burst_pause(before, now).as_millis());
        assert_eq!(pauses, [0, 0, 0, 20, 300]);
    }

    #[test]
    fn only_large_clusters_and_crowded_hosts_wait_longer() {
        let pass = Duration::from_millis(10);
        assert_eq!(
            (resync_interval(8, 60), pause(8, pass)),
            (RESYNC_INTERVAL, Duration::ZERO)
        );
        assert_eq!(resync_interval(2, 300), Duration::from_secs(15));
        assert_eq!(resync_interval(100, 0), Duration::from_secs(20));
        assert_eq!(pause(100, pass), Duration::from_millis(460));
        assert_eq!(resync_interval(4000, 0), MAX_RESYNC_INTERVAL);
        assert_eq!(pause(4000, pass), LONGEST_PAUSE);
        assert_eq!(pause(4000, pass * 100), Duration::from_secs(10));
    }
}
