//! Exports flows of this host to an IPFIX collector (`--ipfix`).
//!
//! The kernel counts the traffic of each connection. The exporter reads the counters every few
//! seconds (`meter.rs`), and sends the differences (`message.rs`).

mod message;
mod meter;
mod names;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{info, warn};
use weft_host::core_thread::Core;
use weft_host::reconcile::thread::Kernel;
use weft_kernel::{ConnectionCounters, CountedConnection, CountingTable, WeftNetns};
use weft_model::AddressPlan;
use weft_model::view::{View, node_name};

use self::message::{Record, Writer};
use self::meter::Meter;
use super::is_cluster;

/// Interval for reading ended connections, which the kernel buffers.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of these intervals after which all connections are read.
const READ_TICKS: u32 = 10;
/// Interval for resolving the collector's name, and for sending the templates.
const TEMPLATE_INTERVAL: Duration = Duration::from_secs(60);
/// Number of messages that are sent without a pause, so that the collector's buffer doesn't
/// overflow.
const BURST: usize = 64;
const PAUSE: Duration = Duration::from_millis(2);

/// Exports flows for as long as the daemon lives. `collector`: name or address with port. Without
/// one, only makes sure that the kernel does not count for an earlier daemon.
pub async fn serve(
    core: Core,
    kernel: Kernel,
    weft_netns: Arc<WeftNetns>,
    collector: Option<String>,
) {
    let plan = core.view().map(|view| view.plan);
    let Some((collector, plan)) = collector.zip(plan) else {
        if let Ok(Err(error)) = spawn_blocking(move || weft_netns.count_no_connections()).await {
            warn!(%error, "can't switch off the kernel's traffic counters");
        }
        return;
    };

    let counting = ensure_counting(&weft_netns, plan, None).await;
    // The next pass disables the fast path, whose packets are not counted.
    kernel.trigger();
    let exporter = match Exporter::new(&core, &weft_netns, &collector) {
        Ok(exporter) => exporter,
        Err(error) => return warn!("can't export flows to {collector}: {error:#}"),
    };
    tokio::join!(
        exporter.run(&core),
        repair_counting(&weft_netns, plan, counting)
    );
}

/// Makes the kernel count all connections, unless this table is intact.
async fn ensure_counting(
    netns: &Arc<WeftNetns>,
    plan: AddressPlan,
    table: Option<CountingTable>,
) -> Option<CountingTable> {
    let netns = netns.clone();
    let ensure = move || {
        if let Some(mut table) = table
            && table.is_intact(&netns)
        {
            return Ok(table);
        }
        netns.count_connections(&plan)
    };

    let table = spawn_blocking(ensure).await.ok()?;
    table
        .inspect_err(|error| warn!(%error, "can't switch on the kernel's traffic counters"))
        .ok()
}

/// Restores the table whenever another program has changed it. Ends if the kernel refuses it.
async fn repair_counting(
    netns: &Arc<WeftNetns>,
    plan: AddressPlan,
    mut table: Option<CountingTable>,
) {
    while table.is_some() {
        tokio::time::sleep(TICK_INTERVAL).await;
        table = ensure_counting(netns, plan, table).await;
    }
}

struct Exporter {
    collector: String,
    counters: Arc<Mutex<ExportCounters>>,
    writer: Writer,
    /// Socket to the collector, once its address is known.
    socket: Option<UdpSocket>,
    templates_sent: Option<Instant>,
    problem: Option<String>,
}

impl Exporter {
    fn new(core: &Core, weft_netns: &WeftNetns, collector: &str) -> Result<Self> {
        let view = core.view().context("the daemon is still starting")?;
        let [a, b, c, d, ..] = view.me.0;
        Ok(Self {
            collector: collector.to_owned(),
            counters: Arc::new(Mutex::new(ExportCounters {
                accounts: weft_netns.accounts()?,
                meter: Meter::default(),
            })),
            writer: Writer {
                domain: u32::from_be_bytes([a, b, c, d]),
                name: node_name(&view, &view.me).to_string(),
                sequence: 0,
            },
            socket: None,
            templates_sent: None,
            problem: None,
        })
    }

    async fn run(mut self, core: &Core) {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        for tick in 0_u32.. {
            ticks.tick().await;
            let Some(view) = core.view() else {
                continue;
            };

            let is_due = tick % READ_TICKS == 0;
            let records = match self.read(&view, is_due).await {
                Ok(records) => records,
                Err(error) => {
                    self.report(Some(format!("can't read flows from the kernel: {error:#}")));
                    continue;
                }
            };
            if records.is_empty() && !is_due {
                continue;
            }

            let sent = self.send(&records).await;
            self.report(sent.err().map(|error| format!("{error:#}")));
        }
    }

    /// Returns the records that are due.
    async fn read(&self, view: &Arc<View>, is_due: bool) -> Result<Vec<Record>> {
        let counters = self.counters.clone();
        let view = view.clone();
        let read = move || -> Result<Vec<Record>> {
            let mut counters = counters.lock();
            let mut records = counters.read(&view, is_due)?;
            names::give(&view, &mut records);
            Ok(records)
        };

        if is_due {
            spawn_blocking(read).await?
        } else {
            read()
        }
    }

    async fn send(&mut self, records: &[Record]) -> Result<()> {
        if self
            .templates_sent
            .is_none_or(|at| at.elapsed() >= TEMPLATE_INTERVAL)
        {
            // After a failure, the previous address stays in use.
            let connected = self.connect().await;
            if self.socket.is_none() {
                connected?;
            }

            self.templates_sent = Some(Instant::now());
            let templates = self.writer.templates(now());
            self.put(&templates).await?;
        }

        for burst in self.writer.flows(now(), records).chunks(BURST) {
            for message in burst {
                self.put(message).await?;
            }
            if burst.len() == BURST {
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    async fn put(&mut self, message: &[u8]) -> Result<()> {
        let socket = self
            .socket
            .as_ref()
            .context("the collector's address is unknown")?;
        let sent = socket.send(message).await;
        if sent.is_err() {
            // Another collector at this address would need the templates first.
            self.templates_sent = None;
        }
        sent.with_context(|| format!("can't send to {}", self.collector))?;
        Ok(())
    }

    /// Resolves the collector's name, whose address may have changed.
    async fn connect(&mut self) -> Result<()> {
        let found = weft_host::system::host_addresses::resolve_async(self.collector.clone()).await;
        let found = found
            .with_context(|| format!("can't resolve {}", self.collector))?
            .into_iter()
            .next();
        let there = found.with_context(|| format!("{} has no address", self.collector))?;
        if let Some(socket) = &self.socket
            && socket.peer_addr().is_ok_and(|peer| peer == there)
        {
            return Ok(());
        }

        let any: IpAddr = match there {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(there).await?;
        info!(collector = %there, "exporting flows");
        self.socket = Some(socket);
        Ok(())
    }

    /// Logs a problem when it begins or changes.
    fn report(&mut self, problem: Option<String>) {
        if let Some(text) = &problem
            && self.problem != problem
        {
            warn!("can't export flows: {text}");
        }
        self.problem = problem;
    }
}

/// Counters of the kernel, and the part that was exported.
struct ExportCounters {
    accounts: ConnectionCounters,
    meter: Meter,
}

impl ExportCounters {
    fn read(&mut self, view: &View, is_due: bool) -> Result<Vec<Record>> {
        let Self { accounts, meter } = self;
        let mut records = Vec::new();

        // Read first, so that ended connections are not counted again below.
        let is_whole = accounts.ended(|counted| {
            if concerns_cluster(view, &counted) {
                records.extend(meter.forget(&counted));
            }
        })?;
        if !is_whole {
            warn!("too many connections ended at once; some are missing in the exported flows");
        }

        if is_due {
            let now = now();
            accounts.all(|counted| {
                if concerns_cluster(view, &counted) {
                    records.extend(meter.update(now, &counted));
                }
            })?;
            meter.end_pass();
        }
        Ok(records)
    }
}

fn concerns_cluster(view: &View, counted: &CountedConnection) -> bool {
    is_cluster(view, counted.from.ip()) || is_cluster(view, counted.to.ip())
}

fn now() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}
