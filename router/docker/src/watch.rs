//! Connects to this host's engine whenever one runs, and follows its events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::sync::Semaphore;
use tracing::{debug, info, warn};
use weft_host::config::DockerUse;
use weft_host::containers::private_names::Listing;
use weft_host::engine::presence;

use super::engine::{Engine, Event, Info};
use super::plugin::{DriverSocket, router};
use super::state::{LifeEvent, Lives};
use super::{Driver, default_address};

/// Interval for checking whether an engine runs, and whether the driver's socket still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval for removing endpoints that the engine no longer has.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(20);
/// Number of containers that are inspected at the same time.
const MAX_INSPECTIONS: usize = 8;

/// Opens the network driver's socket, if this host's engine needs it. Must be called before the
/// service manager starts the engine, which looks for the driver while it starts.
pub async fn open_socket(wanted: DockerUse) -> Result<Option<DriverSocket>> {
    tokio::task::spawn_blocking(move || {
        let needs_driver = wanted != DockerUse::Off && presence::needs_driver(wanted);
        if needs_driver {
            DriverSocket::open().map(Some)
        } else {
            Ok(None)
        }
    })
    .await?
}

/// Runs as long as the daemon, beginning with the result of [`open_socket`].
pub async fn watch(driver: Driver, wanted: DockerUse, socket: Result<Option<DriverSocket>>) {
    let driver = Arc::new(driver);
    driver.restore_projects();
    if wanted == DockerUse::Off {
        driver.private.expect_nothing();
        driver.retract_projects().await;
        // The host's clients still need its choice among copies.
        return driver.watch_projects().await;
    }

    tokio::join!(serve(&driver, wanted, socket), driver.watch_projects());
}

async fn serve(driver: &Arc<Driver>, wanted: DockerUse, mut socket: Result<Option<DriverSocket>>) {
    driver.note_inherited();
    let mut logged = None;
    loop {
        match socket {
            Ok(Some(socket)) => {
                info!("serving Docker's network driver");
                tokio::select! {
                    () = socket.serve(router(driver.clone())) => {}
                    () = watch_engines(driver) => {}
                    () = removed(&socket) => warn!(
                        "another program removed the socket of Docker's network driver; creating \
                         it again"
                    ),
                }
            }
            Ok(None) => driver.private.expect_nothing(),
            Err(error) => {
                driver.private.expect_nothing();
                let error = format!("{error:#}");
                if logged.as_ref() != Some(&error) {
                    warn!(error, "can't serve Docker's network driver; retrying");
                    logged = Some(error);
                }
            }
        }

        tokio::time::sleep(CHECK_INTERVAL).await;
        socket = open_socket(wanted).await;
    }
}

/// Returns once the socket's file was removed or replaced.
async fn removed(socket: &DriverSocket) {
    while socket.is_in_place() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn watch_engines(driver: &Arc<Driver>) {
    // An earlier call may have been cancelled, and its engine may be restarting now.
    driver.state.change(|state| state.engine = None);
    loop {
        let is_new_daemon = driver.private.listing() == Listing::Pending;
        if let Some(engine) = Engine::find().await {
            driver
                .state
                .change(|state| state.engine = Some(engine.clone()));
            let ended = watch_events(driver, &engine, is_new_daemon).await;
            driver.state.change(|state| {
                state.engine = None;
                state.container_warnings.clear();
                state.lives = Lives::default();
            });
            debug!(?ended, "disconnected from Docker");
        }

        driver.private.expect_nothing();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns when the engine ends, or events may have been lost.
async fn watch_events(driver: &Arc<Driver>, engine: &Engine, is_new_daemon: bool) -> Result<()> {
    // Subscribes first, so that no change is missed.
    let mut events = engine.events().await?;
    // Only events tell a stop from an exit, and the previous daemon may have missed or not stored one.
    // The first events of a new engine would mislead: after a crash, it stops the containers itself.
    if is_new_daemon {
        for event in events.earlier().await? {
            driver.note_life(&event);
        }
    }
    // Containers can start from now on, and need the engine's directory.
    driver.engine_info(engine).await?;
    let process = engine.process().await;
    driver.state.change(|state| {
        state.default_stop_timeout = process.default_stop_timeout;
        state.engine_started = process.started;
    });
    driver.core.may_write().await;
    let view = driver.core.view().context("the daemon is stopping")?;
    default_address::update(engine, driver, &view).await?;
    drop(view);

    driver.sync_networks().await?;
    driver.describe_containers(engine).await?;
    driver.state.news.notify_one();
    driver.start_waiting(engine).await?;
    driver.start_interrupted(engine).await;

    let mut inspections = Inspections {
        slots: Arc::new(Semaphore::new(MAX_INSPECTIONS)),
        locks: BTreeMap::new(),
    };
    let mut views = driver.core.watch();
    let mut networks = Vec::new();
    let mut cleanup = tokio::time::interval(CLEANUP_INTERVAL);
    let mut missing = BTreeSet::new();

    loop {
        tokio::select! {
            event = events.next() => {
                let Some(event) = event? else {
                    events.renew().await?;
                    continue;
                };
                if event.changes_networks() {
                    // `docker system prune` removes networks that no container uses.
                    driver.sync_networks().await?;
                } else if event.is_of_engine() {
                    driver.on_reload(engine, &event).await?;
                } else if !event.is_of_volume() {
                    handle_event(driver, engine, &mut inspections, &event);
                }
                if event.action == "destroy" {
                    driver.state.news.notify_one();
                }
            }
            changed = views.changed() => {
                changed?;
                let now = views.borrow_and_update().as_ref().map(|view| view.networks.clone());
                let now: Vec<_> = now.into_iter().flatten().map(|network| network.name).collect();
                if now != networks {
                    networks = now;
                    driver.sync_networks().await?;
                }
            }
            _ = cleanup.tick() => {
                driver.detach_missing(engine, &mut missing).await?;
                // Missed ticks would come all at once.
                cleanup.reset();
            }
        }
    }
}

struct Inspections {
    slots: Arc<Semaphore>,
    /// A lock for each container that is being inspected, so that an older state of its health
    /// can't replace a newer one.
    locks: BTreeMap<String, Arc<tokio::sync::Mutex<()>>>,
}

/// Handles an event of a container.
fn handle_event(
    driver: &Arc<Driver>,
    engine: &Engine,
    inspections: &mut Inspections,
    event: &Event,
) {
    let driver = driver.clone();
    let container = event.container().to_owned();
    driver.note_life(event);
    match event.action.as_str() {
        "kill" => return driver.on_signal(&container, event.signal()),
        "stop" => return,
        "start" => driver.on_start(&container),
        "die" => {
            driver
                .state
                .change(|state| state.set_warning(&container, None));
            driver.private.stopped(&container);
        }
        "destroy" => {
            driver
                .state
                .change(|state| state.set_warning(&container, None));
            driver.private.remove(&container);
            driver.forget_scopes(|removed| removed == container);
            tokio::spawn(async move { driver.free_kept(|removed| removed == container).await });
            return;
        }
        _ => {}
    }

    let inspection = driver.private.begin_inspection();
    inspections
        .locks
        .retain(|_, lock| Arc::strong_count(lock) > 1);
    let lock = inspections
        .locks
        .entry(container.clone())
        .or_default()
        .clone();
    let slots = inspections.slots.clone();
    let engine = engine.clone();

    tokio::spawn(async move {
        let _guard = lock.lock().await;
        let Ok(_permit) = slots.acquire().await else {
            return;
        };
        let described = driver.describe_container(&engine, &container, inspection);
        if let Err(error) = described.await {
            debug!(container, %error, "can't inspect a container");
        }
    });
}

impl Driver {
    fn note_life(&self, event: &Event) {
        let id = event.container();
        let happened = match event.action.as_str() {
            "start" => LifeEvent::Start,
            "kill" if self.stopping(id, event.signal()).is_some() => LifeEvent::Signal,
            "die" => LifeEvent::Death(event.exit_status().unwrap_or_default()),
            "stop" => LifeEvent::Stop,
            "destroy" => LifeEvent::Removal,
            _ => return,
        };
        self.state
            .change(|state| state.lives.note(id, happened, event.seconds()));
        self.state.news.notify_one();
    }

    /// Applies the engine's new stop timeout to all containers.
    async fn on_reload(&self, engine: &Engine, event: &Event) -> Result<()> {
        let new = event.default_stop_timeout();
        let old = self
            .state
            .change(|state| std::mem::replace(&mut state.default_stop_timeout, new));
        if new != old {
            self.describe_containers(engine).await?;
        }
        Ok(())
    }

    /// Asks the engine for its id and directory, and stores them.
    pub(super) async fn engine_info(&self, engine: &Engine) -> Result<Info> {
        let info = engine.info().await?;
        self.state.change(|state| state.info = Some(info.clone()));
        Ok(info)
    }
}
