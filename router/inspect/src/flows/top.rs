//! `weft top`: streams the traffic of each interval.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use http_body_util::channel::Channel;
use hyper::body::Bytes;
use weft_host::address_owner::Addresses;
use weft_host::error::ApiError;
use weft_host::reconcile::unmatched::UnmatchedCounters;

use super::lines::{Choice, Counters, TopRequest, lines};
use super::pace::Pace;
use super::refused::refused_flows;
use super::{Flows, rows, with_ended};

const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval for reading flows without sockets.
const TRACKED_INTERVAL: Duration = Duration::from_secs(10);

/// Body that is sent in parts.
pub(crate) type Lines = Channel<Bytes, Infallible>;

impl Flows {
    /// Sends a line of JSON for each interval. The daemon sums up the flows, so that it doesn't
    /// have to send ten thousand connections. With very many connections, the interval is extended
    /// to limit CPU usage to 2 %.
    pub async fn top(self, request: TopRequest) -> Result<Lines, ApiError> {
        let interval = Duration::from_millis(request.every_ms).clamp(MIN_INTERVAL, MAX_INTERVAL);

        let begun = Instant::now();
        let mut tracked = self.without_sockets().await?;
        let mut tracked_seen = begun;
        let tcp = self.connections().await?;
        let view = self.core.current_view()?;
        let mut before = Counters::at(&rows(&Addresses::of(&view), &tcp, &tracked));
        let mut unmatched = UnmatchedCounters::default();
        self.unmatched_since(&view, &mut unmatched).await;

        let mut last_read = Instant::now();
        // Starts collecting ended connections.
        self.ended_since(last_read);
        let mut took = begun.elapsed();

        let (mut sender, body) = Channel::new(1);
        tokio::spawn(async move {
            let choice = Choice {
                by: request.by,
                sort: request.sort,
                of: request.of,
            };
            let mut pace = Pace::default();
            loop {
                let pause = pace.pause(took, interval);
                let ended = self.ended_during(pause, &mut last_read).await;

                let begun = Instant::now();
                // Flows without sockets are only listed, but reading them takes as long as
                // everything else.
                if tracked_seen.elapsed() >= TRACKED_INTERVAL {
                    tracked = self.without_sockets().await.unwrap_or_default();
                    tracked_seen = begun;
                }
                let Ok(tcp) = self.connections().await else {
                    return;
                };
                let Ok(view) = self.core.current_view() else {
                    return;
                };

                let unmatched = self.unmatched_since(&view, &mut unmatched).await;
                let all = Addresses::of(&view);
                let refused = refused_flows(&all, &unmatched.unwrap_or_default());
                let rows = with_ended(&all, rows(&all, &tcp, &tracked), &ended);
                let summed = lines(&rows, &refused, &choice, Some(&before));
                before = Counters::at(&rows);
                took = begun.elapsed();

                let Ok(mut line) = serde_json::to_vec(&summed) else {
                    return;
                };
                line.push(b'\n');
                if sender.send_data(line.into()).await.is_err() {
                    return;
                }
            }
        });
        Ok(body)
    }
}
