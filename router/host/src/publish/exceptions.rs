//! Stores this host's [`Exceptions`], and keeps them up to date.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tracing::{info, warn};
use weft_core::store::{Batch, Stored, Table};
use weft_kernel::Firewall;
use weft_model::ErrorKind;
use weft_model::objects::Level;
use weft_model::ports::exceptions::{Exception, ExceptionRequest, Exceptions};
use weft_model::view::View;

use super::Publisher;
use crate::config::Options;
use crate::error::ApiError;
use crate::store::disk::Disk;
use crate::warning::DaemonWarning;

/// The first release whose hosts respect their firewalls by default.
const RESPECTING: Level = Level(8);
/// Time after a boot in which the firewall and the containers of an upgraded host may still start.
const BOOT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct ExceptionStore {
    all: Exceptions,
    disk: Option<Arc<Disk>>,
    firewall: Option<watch::Receiver<Arc<Firewall>>>,
    /// The firewall whose rules have last ended exceptions.
    checked: Arc<Firewall>,
    /// The end of the boot at which the host was upgraded.
    booted_at: Option<Instant>,
}

impl ExceptionStore {
    /// Must be called before the node starts, which replaces the record of the previous release.
    /// `uptime` is that of the machine, if no daemon has run since its boot.
    pub fn restore(
        stored: &Stored,
        disk: Arc<Disk>,
        options: &Options,
        uptime: Option<Duration>,
    ) -> Self {
        let row = stored.get(Table::PortExceptions, &[]).unwrap_or(b"{}");
        let all = serde_json::from_slice(row).unwrap_or_else(|error| {
            warn!(%error, "can't read the exceptions of ports; the firewall decides about all");
            Exceptions::default()
        });
        let mut store = Self {
            all,
            disk: Some(disk),
            ..Self::default()
        };

        // A host with the option has stated what it wants.
        let is_upgrade = stored.own_level().is_some_and(|level| level < RESPECTING);
        if is_upgrade && !options.respect_firewall && !options.no_respect_firewall {
            store.change(|all| all.is_due = true);
            let rest = uptime.and_then(|uptime| BOOT.checked_sub(uptime));
            store.booted_at = rest.map(|rest| Instant::now() + rest);
        }
        store
    }

    #[must_use]
    pub fn following(self, firewall: watch::Receiver<Arc<Firewall>>) -> Self {
        Self {
            firewall: Some(firewall),
            ..self
        }
    }

    fn is_booting(&self) -> bool {
        self.booted_at.is_some_and(|end| Instant::now() < end)
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Exceptions) -> T) -> T {
        let before = self.all.clone();
        let result = change(&mut self.all);
        if let Some(disk) = self.disk.as_ref().filter(|_| self.all != before) {
            let mut batch = Batch::new();
            let row = serde_json::to_vec(&self.all).expect("plain data always encodes");
            batch.put(Table::PortExceptions.key(&[]), row);
            disk.write(None, batch);
        }
        if self.all.granted != before.granted {
            let all = self.all.granted.iter();
            let ports: Vec<String> = all.map(|one| one.place.to_string()).collect();
            info!(?ports, "these ports now bypass the firewall for IPv4");
        }
        result
    }

    /// Returns the exceptions that are in force with this view.
    pub(super) fn update(&mut self, view: &View) -> Vec<Exception> {
        if let Some(firewall) = self.firewall.as_ref().map(|one| one.borrow().clone()) {
            let has_new_rules = !firewall.has_rules_of(&self.checked);
            let is_booting = self.is_booting();
            self.change(|all| {
                all.is_due |= is_booting;
                all.grant(view, &*firewall);
                // A container that was absent is served a moment before it is recognized.
                if !is_booting && all.absent.is_empty() && firewall.filters_input() {
                    all.settle(view);
                }
                if has_new_rules {
                    all.end_denied(&*firewall);
                }
            });
            self.checked = firewall;
        }
        self.all.granted.clone()
    }
}

impl Publisher {
    /// Ends an exception as soon as a rule denies its port.
    pub async fn follow_firewall(self) {
        let mut changes = self.kernel.firewall.subscribe();
        while changes.changed().await.is_ok() {
            let server = self.server.lock().await;
            if server.exceptions.all.granted.is_empty() && !server.exceptions.is_booting() {
                continue;
            }
            drop(server);

            if let Err(error) = self.check_host().await {
                warn!(error = %error.0, "can't update published ports");
            }
        }
    }

    /// Confirms or removes exceptions, and returns them.
    pub async fn decide(&self, request: ExceptionRequest) -> Result<Vec<Exception>, ApiError> {
        let mut server = self.server.lock().await;
        server.exceptions.booted_at = None;
        let meant = server.exceptions.change(|all| all.apply(&request));
        let disk = server.exceptions.disk.clone();
        drop(server);
        if meant.is_empty() {
            let text = format!(
                "this host has no exception for {}; to list them: weft port exception ls",
                request.ports
            );
            return Err(ApiError::new(ErrorKind::NotFound, text));
        }

        self.serve().await?;
        if let Some(disk) = disk {
            disk.written().await;
        }
        Ok(meant)
    }

    /// Warns of the exceptions that the administrator has not confirmed.
    pub async fn exception_warnings(&self) -> Vec<DaemonWarning> {
        let publishing = self.publishing().await;
        let mut unconfirmed = publishing.exceptions;
        unconfirmed.retain(|one| !one.is_confirmed && publishing.respects_firewall);
        if unconfirmed.is_empty() {
            return Vec::new();
        }

        let firewall = self.kernel.firewall.borrow().clone();
        let warn = move || {
            let warnings = unconfirmed.into_iter().map(|exception| {
                let mut restrictions = firewall.restrictions_of(&[exception.place]).into_iter();
                DaemonWarning::PortException {
                    ports: exception.place.to_string(),
                    application: exception.application.to_string(),
                    allow: restrictions.find_map(|one| one.verdict.allow),
                }
            });
            warnings.collect()
        };
        tokio::task::spawn_blocking(warn).await.unwrap_or_default()
    }
}
