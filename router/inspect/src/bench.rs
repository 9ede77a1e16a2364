//! `weft bench`: measures the connection to another host with the kernel's TCP and UDP over the
//! cluster's network.
//!
//! ```text
//! request over the encrypted session   --> opens a port for this host only, for a limited time
//! control connection: orders, reports  <-> the measurement ends with this connection
//! streams, UDP packets                 <-> both ends use the same code: traffic
//! ```

mod far_end;
mod load;
mod measure;
mod orders;
mod traffic;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::spawn_blocking;
use weft_host::address_owner::host_endpoint;
use weft_host::core_thread::Core;
use weft_host::error::ApiError;
use weft_host::packets::Packets;
use weft_host::reconcile::thread::Kernel;
use weft_host::rows;
use weft_kernel::{Host, WeftNetns};
use weft_model::control::PeerRow;
use weft_model::diagnostics::Question;
use weft_model::diagnostics::bench::{
    Bench, BenchRequest, DEFAULT_SECONDS, FarEnd, MAX_SECONDS, Progress, Served,
};
use weft_model::objects::Liveness;
use weft_model::view::{View, node_name};
use weft_model::{ErrorKind, NodeId, command, refers_to_node};

pub use far_end::Refusal;
use measure::{Plan, measure};
use traffic::Key;

/// Additional time at the far end, in seconds, for everything besides the measurement itself.
const EXTRA_SECONDS: u32 = 10;

/// The measurement in progress. Only one is allowed, because two would influence each other.
static RUNNING: Mutex<Option<Running>> = Mutex::new(None);

struct Running {
    peer: String,
    step: String,
    begun: Instant,
    /// Total duration.
    duration: Duration,
    ended: Arc<AtomicBool>,
}

fn running() -> MutexGuard<'static, Option<Running>> {
    RUNNING.lock()
}

/// Permission to measure, held by one measurement at a time.
struct Permit(Arc<AtomicBool>);

impl Permit {
    fn acquire(peer: &str, duration: Duration) -> Result<Self, ApiError> {
        let mut running = running();
        if let Some(other) = &*running {
            let with = &other.peer;
            let text = format!("a measurement with {with} is in progress; try again in a moment");
            return Err(ApiError::new(ErrorKind::Conflict, text));
        }

        let ended = Arc::new(AtomicBool::new(false));
        *running = Some(Running {
            peer: peer.to_owned(),
            step: format!("contacting {peer}"),
            begun: Instant::now(),
            duration,
            ended: ended.clone(),
        });
        Ok(Self(ended))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        *running() = None;
    }
}

/// Sets the progress text.
fn set_step(step: String) {
    if let Some(running) = &mut *running() {
        running.step = step;
    }
}

/// `GET /v1/bench`.
pub fn progress() -> Progress {
    let running = running();
    let progress = running.as_ref().map(|running| {
        let passed = running.begun.elapsed().as_secs_f64() / running.duration.as_secs_f64();
        Progress {
            peer: Some(running.peer.clone()),
            step: running.step.clone(),
            // Setup and teardown come on top of the measurement.
            percent: (passed * 100.0).min(99.0) as u8,
        }
    });
    progress.unwrap_or_default()
}

/// `DELETE /v1/bench`: aborts the measurement at both ends.
pub fn abort() {
    if let Some(running) = &*running() {
        running.ended.store(true, Ordering::Relaxed);
    }
}

/// Handles that a measurement uses, at either end.
pub struct Bencher {
    pub core: Core,
    pub kernel: Kernel,
    pub weft_netns: Arc<WeftNetns>,
    pub host: Arc<Host>,
    pub packets: Packets,
}

impl Bencher {
    /// `weft bench`.
    pub async fn measure(&self, request: BenchRequest) -> Result<Bench, ApiError> {
        let seconds = request.seconds.unwrap_or(DEFAULT_SECONDS);
        if !(1..=MAX_SECONDS).contains(&seconds) || request.max_mbit == Some(0) {
            let text = format!(
                "the duration must be 1 to {MAX_SECONDS} seconds, and the limit at least 1 Mbit/s"
            );
            return Err(ApiError::new(ErrorKind::Invalid, text));
        }

        let view = self.core.current_view()?;
        let row = self.find_reachable(&view, &request.peer).await?;
        let node = view.members.iter().find(|m| m.id.short() == row.node);
        let node = node.ok_or_else(|| {
            ApiError::new(ErrorKind::NotFound, "the node has just left the cluster")
        })?;
        let here = host_address(&view, &view.me)?;
        let there = host_address(&view, &node.id)?;

        let key = Key::new();
        // If another carrier is in use, `udp` is measured as well.
        let carriers = if row.carrier == "udp" { 1 } else { 2 };
        let duration = Duration::from_secs((carriers * seconds).into());
        let permit = Permit::acquire(row.name.as_str(), duration)?;

        let far_end = Question::Bench(FarEnd {
            from: here,
            key: key.to_string(),
            seconds: carriers * seconds + EXTRA_SECONDS,
        });
        let served: Served = self
            .core
            .ask_with_retry(node.id, &far_end)
            .await
            .map_err(unavailable)?;

        let plan = Plan {
            node: node_name(&view, &view.me).to_string(),
            row,
            to: SocketAddrV4::new(there, served.port),
            number: node.number,
            udp_mtu: node.mtu,
            key,
            duration: Duration::from_secs(seconds.into()),
            max_mbit: request.max_mbit,
            ended: permit.0.clone(),
        };
        let host = self.host.clone();
        let weft_netns = self.weft_netns.clone();
        let measured = spawn_blocking(move || measure(&host, &weft_netns, &plan)).await;
        let measured = measured.map_err(anyhow::Error::from)?;
        measured.map_err(unavailable)
    }

    /// Returns the row of a peer, or an error if it can't be measured.
    async fn find_reachable(&self, view: &View, name: &str) -> Result<PeerRow, ApiError> {
        let me = view.me();
        if me.is_some_and(|me| refers_to_node(name, &me.name, &me.id.short())) {
            let text = format!("{name} is this host; choose another one from: weft peers");
            return Err(ApiError::new(ErrorKind::Invalid, text));
        }

        let named = view.members.iter();
        let named = named.filter(|member| refers_to_node(name, &member.name, &member.id.short()));
        self.core.connect(&named.collect::<Vec<_>>()).await;

        let peers = self.core.peers().await;
        let rows = rows::peers(view, &peers, &self.packets.counters()).into_iter();
        let mut named = rows.filter(|row| refers_to_node(name, &row.name, &row.node));
        let row = named.next().ok_or_else(|| {
            let text = format!("there is no node {name}; see: weft peers");
            ApiError::new(ErrorKind::NotFound, text)
        })?;

        if row.liveness == Liveness::Down || row.carrier == "-" {
            let text = format!(
                "{name} is unreachable; for the reasons: {}",
                command!("weft path {}", name)
            );
            return Err(unavailable(text));
        }
        Ok(row)
    }
}

fn host_address(view: &View, node: &NodeId) -> Result<Ipv4Addr, ApiError> {
    let Some(host) = view
        .member(node)
        .and_then(|member| host_endpoint(view, member))
    else {
        let name = node_name(view, node);
        return Err(unavailable(format!(
            "{name} has no address in the cluster yet"
        )));
    };
    Ok(host.ip)
}

fn unavailable(reason: impl ToString) -> ApiError {
    ApiError::new(ErrorKind::Unavailable, reason.to_string())
}
