//! Measures this host's traffic for as long as somebody asks for it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use weft_host::error::ApiError;
use weft_host::reconcile::unmatched::UnmatchedCounters;
use weft_kernel::{Attempts, TcpFlow};
use weft_model::outside::Outside;
use weft_model::owner::Addresses;
use weft_model::reach::Traffic;
use weft_model::view::View;

use super::ends::Ends;
use super::meter::{Meter, Reading};
use super::report::{Report, Row};
use crate::flows::Flows;
use crate::flows::pace::Pace;
use crate::flows::refused::has_closed_end;

/// Time between two readings, unless they take too long.
const INTERVAL: Duration = Duration::from_secs(2);
/// The measurement ends when nobody has asked for this long.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Limit for the further addresses of a row, which must fit one datagram.
const MAX_OTHER_SERVERS: usize = 4;

/// The latest report. Empty while nobody asks.
#[derive(Default)]
pub struct Watch(Mutex<Option<Latest>>);

struct Latest {
    report: Arc<Report>,
    requested: Instant,
}

#[derive(Default)]
struct Measurement {
    meter: Meter,
    unmatched: UnmatchedCounters,
    has_begun: bool,
    /// The view of the last reading.
    view: Option<Arc<View>>,
}

impl Flows {
    /// Returns this host's latest report. The first call begins to measure.
    pub(super) async fn report(&self) -> Result<Arc<Report>, ApiError> {
        let mut latest = self.watch.0.lock().await;
        let report = match latest.take() {
            Some(latest) => latest.report,
            None => {
                let begun = Instant::now();
                let mut measurement = Measurement::default();
                let report = measurement.read(self, &[]).await?;
                tokio::spawn(measure(self.clone(), measurement, begun.elapsed()));
                report
            }
        };

        *latest = Some(Latest {
            report: report.clone(),
            requested: Instant::now(),
        });
        Ok(report)
    }
}

async fn measure(source: Flows, mut measurement: Measurement, mut took: Duration) {
    let mut pace = Pace::default();
    let mut last_read = Instant::now();
    // Starts collecting ended connections.
    source.ended_since(last_read);

    loop {
        let pause = pace.pause(took, INTERVAL);
        let ended = source.ended_during(pause, &mut last_read).await;
        let begun = Instant::now();
        let report = measurement.read(&source, &ended).await;
        took = begun.elapsed();

        let mut latest = source.watch.0.lock().await;
        match (latest.as_mut(), report) {
            (Some(latest), Ok(report)) if latest.requested.elapsed() < TIMEOUT => {
                latest.report = report;
            }
            // After an error, the next question begins again and gets the error.
            _ => {
                *latest = None;
                return;
            }
        }
    }
}

impl Measurement {
    async fn read(&mut self, source: &Flows, ended: &[TcpFlow]) -> Result<Arc<Report>, ApiError> {
        let (open, unreadable) = source.readable_connections(Attempts::Included).await?;
        let now = Instant::now();
        let datagrams = source.readable_datagrams().await?;
        let view = source.core.current_view()?;
        let unmatched = source.unmatched_since(&view, &mut self.unmatched).await;
        let (lacks_udp, lacks_refusals) = (datagrams.is_none(), unmatched.is_none());
        let datagrams = datagrams.unwrap_or_default();
        let mut unmatched = unmatched.unwrap_or_default();
        // The kernel's first figures are those of a whole day.
        if !lacks_refusals && !std::mem::replace(&mut self.has_begun, true) {
            unmatched.clear();
        }

        let all = Addresses::of(&view);
        let ends = Ends::new(&all);
        let paired = |sockets: &[TcpFlow]| {
            let paired = sockets
                .iter()
                .filter_map(|s| Some((ends.of_socket(s)?, *s)));
            paired.collect()
        };
        let datagrams = datagrams.iter().filter_map(|flow| ends.of_datagrams(flow));
        unmatched.retain(|(flow, _)| has_closed_end(&all, flow));
        let refused = unmatched.iter();
        let refused = refused.filter_map(|(flow, count)| Some((ends.of_refusal(flow)?, *count)));
        let reading = Reading {
            ended: paired(ended),
            open: paired(&open),
            datagrams: datagrams.collect(),
            refused: refused.collect(),
        };
        self.meter.add(now, &reading);
        let before = self.view.replace(view.clone());
        if before
            .is_some_and(|before| before.rules != view.rules || before.networks != view.networks)
        {
            self.meter.forget_failures();
        }

        let (mut summary, rows) = self.meter.rows();
        summary.unreadable = unreadable;
        summary.lacks_udp = lacks_udp;
        summary.lacks_refusals = lacks_refusals;
        let rows = join_outside_servers(&view, &source.kernel.outside(&view), rows);
        Ok(Arc::new(Report::new(summary, rows)))
    }
}

/// Adds their rules to the rows for outside servers, and joins those of a client that differ only
/// in the server's address. Failures, and connections that lack a rule in a network with a policy,
/// keep their addresses, because each may need its own rule.
pub(super) fn join_outside_servers(view: &View, outside: &Outside, mut rows: Vec<Row>) -> Vec<Row> {
    let hosts = view.member_addresses();
    let mut joined = BTreeMap::new();
    let mut others = Vec::new();

    // The oldest row keeps its number and its address.
    rows.sort_by_key(|row| row.number);
    for mut row in rows {
        let pair = row.pair;
        if view.overlay_ip(pair.to).is_some() {
            others.push(row);
            continue;
        }

        let client = view
            .overlay_ip(pair.from)
            .and_then(|ip| view.endpoint_at(ip));
        let traffic = Traffic::Port(pair.proto, pair.port);
        let rule = client.and_then(|client| outside.rule_for(view, client, pair.to, traffic));
        row.rule = rule.map(ToString::to_string);
        let network = client.and_then(|client| view.network(client.network.as_str()));
        let lacks_rule = rule.is_none() && network.is_some_and(|network| network.has_policy());
        if row.figures.has_failures() || lacks_rule || hosts.contains_key(&pair.to) {
            others.push(row);
            continue;
        }

        match joined.entry((pair.from, traffic, rule)) {
            Entry::Vacant(entry) => _ = entry.insert(row),
            Entry::Occupied(mut entry) => {
                let first = entry.get_mut();
                first.figures.add(&row.figures);
                if first.other_servers.len() < MAX_OTHER_SERVERS {
                    first.other_servers.push(pair.to);
                }
            }
        }
    }
    others.extend(joined.into_values());
    others
}
