//! Runs a daemon from its start to its end. If a successor takes over and then fails, the same
//! process starts again with the same descriptors.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rustix::mm::{MlockAllFlags, mlockall};
use tracing::{debug, warn};
use weft_host::config::UpConfig;
use weft_host::system::priority::prefer_this_thread;
use weft_host::system::service_manager;
use weft_host::system::signals::Signals;
use weft_kernel::{Host, HostState};
use weft_model::control::SOCKET;

use super::backup;
use super::capabilities;
use super::serve::{self, End};
use super::start::{Context as StartContext, Facts, Prepared, bring_up};
use super::state::{self, HOST_STATE, StateDir};
use super::stop::{self, Underway};
use super::stored::from_service_manager;
use super::watchdog;
use crate::background::Ready;
use crate::handover::{Inheritance, Outcome, Predecessor};
use crate::logfile;

/// Wanted limit for open descriptors. Most are for connections that the daemon relays.
const DESCRIPTORS: u64 = 1 << 16;
/// As `OOMScoreAdjust=` in the unit. With -1000, the kernel could not end a daemon that leaks.
const OOM_SCORE_ADJUST: &str = "-900";

/// Runs a daemon until it is asked to stop.
pub fn run(config: UpConfig, ready: Ready) -> Result<()> {
    keep_memory_private()?;
    service_manager::close_stored_on_exec();
    raise_descriptors();
    weft_kernel::limit_heaps();

    let missing = weft_kernel::preflight();
    if !missing.is_empty() {
        let lines: Vec<String> = missing
            .iter()
            .map(|m| format!("{} ({}): {}", m.what, m.found, m.remedy))
            .collect();
        bail!(
            "this host does not meet weft's requirements: {}",
            lines.join("; ")
        );
    }

    // If the directory above belongs to a user, this needs a capability that is dropped next.
    state::create_directory(&config.state_dir)?;
    allow_bpf_maps();
    if let Err(error) = outlive_containers() {
        debug!(%error, "can't protect the daemon from the OOM killer");
    }
    if let Err(error) = keep_memory_out_of_swap() {
        debug!(%error, "can't keep the daemon's memory out of swap");
    }
    capabilities::drop_unneeded().context("can't drop unneeded capabilities")?;

    logfile::start_thread().context("can't start the log's thread")?;
    // Nothing would start a daemon in the background again.
    if config.options.foreground {
        watchdog::start().context("can't start the watchdog")?;
    }

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("weft")
        .on_thread_start(prefer_this_thread)
        .enable_all()
        .build()
        .context("can't start the runtime")?;
    let outcome = runtime.block_on(live(config, ready));
    runtime.shutdown_timeout(Duration::from_secs(2));
    logfile::flush();
    outcome
}

/// Prevents core files and access by other processes, because this process's memory contains keys.
fn keep_memory_private() -> Result<()> {
    nix::sys::prctl::set_dumpable(false)
        .context("can't protect the daemon's memory from other processes")?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0).context("can't disable core files")
}

/// Raises the limit of open files. Shells and systemd set it to 1,024 for programs that use
/// select(2).
fn raise_descriptors() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        let wanted = hard.min(DESCRIPTORS);
        if soft < wanted {
            setrlimit(Resource::RLIMIT_NOFILE, wanted, hard)
        } else {
            Ok(())
        }
    });
    if let Err(error) = raised {
        warn!(%error, "can't raise the limit of open files");
    }
}

/// Has the kernel end other processes first when memory runs out, unless a score was set already.
fn outlive_containers() -> io::Result<()> {
    let file = "/proc/self/oom_score_adj";
    if fs::read_to_string(file)?.trim() == "0" {
        fs::write(file, OOM_SCORE_ADJUST)?;
    }
    Ok(())
}

/// Before Linux 5.11, the BPF maps of the fast path count as locked memory. Only root with all
/// capabilities can raise the limit. Under systemd, `LimitMEMLOCK=` sets it.
fn allow_bpf_maps() {
    let all = nix::libc::RLIM_INFINITY;
    let _ = setrlimit(Resource::RLIMIT_MEMLOCK, all, all);
}

/// Keeps this process's memory out of swap, because it contains keys. Locking only the keys would
/// not suffice: they are copied to the stack, and by the libraries that use them.
fn keep_memory_out_of_swap() -> io::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
    // Without the capability IPC_LOCK, allocations would fail once they exceed the limit. So it
    // must not permit anything now.
    setrlimit(Resource::RLIMIT_MEMLOCK, 0, hard)?;

    // Only pages in use, because most of each thread's stack never is.
    let pages = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    let locked = mlockall(pages);

    setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard)?;
    Ok(locked?)
}

/// Starts and serves, again with the same descriptors each time a successor takes over and fails.
async fn live(config: UpConfig, ready: Ready) -> Result<()> {
    // First of all, so that a signal during the start aborts it in order instead of killing the
    // process.
    let mut signals = Signals::listen()?;
    ready.announce(&config.run_dir);

    // Declared outside, because the predecessor resumes when this connection is dropped.
    let mut predecessor = None;
    let inheritance = if config.take_over {
        let mut running = Predecessor::request(&config.run_dir).await?;
        let inheritance = running.receive_descriptors().await?;
        predecessor = Some(running);
        inheritance
    } else {
        from_service_manager(&config)
    };

    let mut end = run_once(&config, &ready, &mut signals, inheritance, &mut predecessor).await?;
    while let End::HandedOver(handing) = end {
        let weft_netns = Path::new(weft_kernel::NETNS_DIR).join(&handing.netns);
        let back = match handing.finish().await {
            Outcome::Returned(back) => back,
            Outcome::TakenOver(relays) => {
                relays.outlast(&mut signals, &weft_netns).await;
                return Ok(());
            }
        };
        end = run_once(&config, &ready, &mut signals, back, &mut predecessor)
            .await
            .context("weft can't resume after a failed handover; start it with: weft up")?;
    }
    Ok(())
}

/// Starts the daemon, and serves until it stops or hands over.
async fn run_once(
    config: &UpConfig,
    ready: &Ready,
    signals: &mut Signals,
    inheritance: Inheritance,
    predecessor: &mut Option<Predecessor>,
) -> Result<End> {
    let host = Arc::new(Host::current()?);
    // Locked until a failed start is undone, so that the next start finds a clean state.
    let state = StateDir::open(&config.state_dir)?;
    let prepared = match Prepared::new(config, &state, &host) {
        Ok(prepared) => prepared,
        Err(error) => {
            let _ = state.settle_identity();
            return Err(error);
        }
    };
    let facts = prepared.facts.clone();

    let context = StartContext {
        config,
        ready,
        host: host.clone(),
    };
    let mut underway = Underway::default();
    let starting = bring_up(
        &context,
        prepared,
        inheritance,
        predecessor.as_mut(),
        &mut underway,
    );
    let outcome = tokio::select! {
        outcome = starting => outcome,
        () = signals.received() => {
            Err(anyhow!("interrupted during the start; everything was undone"))
        }
    };

    match outcome {
        Ok(running) => {
            backup::end_restore(&config.state_dir);
            if let Some(predecessor) = predecessor.take() {
                predecessor.finish().await;
            }
            underway.socket = Some(config.run_dir.join(SOCKET));
            serve::serve(running, underway, signals, ready).await
        }
        Err(error) => {
            let known = underway.end().await;
            if facts.fresh {
                undo(config, &host, &facts, known);
            }
            // Service managers start weft wherever there is a key, so a key without a cluster must
            // not stay.
            if let Err(error) = state.settle_identity() {
                warn!(%error, "can't remove the key of a failed start");
            }
            Err(error)
        }
    }
}

/// Removes what a failed start created in the kernel.
fn undo(config: &UpConfig, host: &Host, facts: &Facts, known: Option<HostState>) {
    let mut state = stop::known_host_state(known, &config.state_dir);
    let warnings = host.teardown(&facts.netns, &mut state);
    for problem in &warnings {
        warn!(%problem, "can't undo a failed start completely");
    }

    // If something is left, `weft down` will need the file.
    if warnings.is_empty() {
        let _ = fs::remove_file(config.state_dir.join(HOST_STATE));
    }
}
