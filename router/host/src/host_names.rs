//! DNS names of hosts whose addresses change. Lookups run in the background, one at a time for each
//! name, so that a resolver that hangs delays nothing else.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};
use weft_model::underlay::HostName;

use crate::config::typed::can_be_reached;
use crate::system::host_addresses::resolve_async;
use crate::warning::DaemonWarning;

/// How long the start waits for the first lookup.
const FIRST_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of lookups. DynDNS records are valid for a minute.
const INTERVAL: Duration = Duration::from_secs(30);
/// Interval of lookups while a name has no address.
const UNRESOLVED_INTERVAL: Duration = Duration::from_secs(5);

/// Lookups in progress.
#[derive(Default)]
pub(crate) struct Lookups {
    tasks: JoinSet<(HostName, io::Result<Vec<SocketAddr>>)>,
    names: Vec<HostName>,
}

impl Lookups {
    /// Starts a lookup, unless one for the name is in progress.
    pub(crate) fn begin(&mut self, name: &HostName) {
        if self.names.contains(name) {
            return;
        }

        self.names.push(name.clone());
        let name = name.clone();
        self.tasks.spawn(async move {
            let found = resolve_async(name.as_str().to_owned()).await;
            (name, found)
        });
    }

    /// Waits for the next result, or for ever without a lookup. Addresses that other hosts can't
    /// reach are left out, because a host often resolves its own name to 127.0.1.1.
    pub(crate) async fn next(&mut self) -> (HostName, io::Result<Vec<SocketAddr>>) {
        loop {
            match self.tasks.join_next().await {
                Some(Ok((name, mut found))) => {
                    self.names.retain(|known| *known != name);
                    if let Ok(addresses) = &mut found {
                        addresses.retain(|addr| can_be_reached(addr.ip()));
                    }
                    return (name, found);
                }
                // Only a panic in the resolver causes this. The name is not looked up again.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }
}

/// DNS names of this host. They are announced to the cluster together with their addresses, because
/// earlier versions of weft use only the addresses.
pub struct OwnNames {
    names: Vec<HostName>,
    lookups: Lookups,
    found: BTreeMap<HostName, Vec<SocketAddr>>,
    warnings: BTreeMap<HostName, String>,
    next: Instant,
}

impl OwnNames {
    /// Performs the first lookup. Returns without a result after a timeout.
    pub async fn look_up(names: &[HostName]) -> Self {
        let mut own = Self {
            names: names.to_vec(),
            lookups: Lookups::default(),
            found: BTreeMap::new(),
            warnings: BTreeMap::new(),
            next: Instant::now(),
        };

        let all = async {
            while own.found.len() + own.warnings.len() < own.names.len() {
                own.changed().await;
            }
        };
        if timeout(FIRST_TIMEOUT, all).await.is_err() {
            let why = "the resolver did not answer";
            for name in names.iter().filter(|name| !own.found.contains_key(name)) {
                let problem = own.warnings.entry(name.clone());
                problem.or_insert_with(|| why.to_owned());
            }
        }
        own
    }

    /// Returns the current addresses without duplicates. If a lookup fails, a name keeps its last
    /// addresses.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let mut all: Vec<SocketAddr> = Vec::new();
        for addresses in self.names.iter().filter_map(|name| self.found.get(name)) {
            let mut new = addresses.clone();
            new.retain(|addr| !all.contains(addr));
            all.extend(new);
        }
        all
    }

    /// Warnings for names that can't be resolved.
    pub fn causes(&self) -> Vec<DaemonWarning> {
        self.warnings
            .iter()
            .map(|(name, why)| DaemonWarning::NameUnresolved {
                name: name.to_string(),
                why: why.clone(),
            })
            .collect()
    }

    /// Repeats the lookups, and returns after a change. Cancel safety: no result is lost.
    pub async fn changed(&mut self) {
        loop {
            if self.names.is_empty() {
                return std::future::pending().await;
            }
            tokio::select! {
                () = sleep_until(self.next) => self.begin_lookups(),
                (name, found) = self.lookups.next() => {
                    let has_changed = self.record(name, found);
                    if has_changed {
                        return;
                    }
                }
            }
        }
    }

    fn begin_lookups(&mut self) {
        for name in &self.names {
            self.lookups.begin(name);
        }

        let interval = if self.warnings.is_empty() {
            INTERVAL
        } else {
            UNRESOLVED_INTERVAL
        };
        self.next = Instant::now() + interval;
    }

    /// Stores the result of a lookup. Returns whether the addresses or the warning have changed.
    fn record(&mut self, name: HostName, found: io::Result<Vec<SocketAddr>>) -> bool {
        match found {
            Ok(found) => {
                let had_warning = self.warnings.remove(&name).is_some();
                let before = self.found.insert(name.clone(), found.clone());
                let changed = before.as_ref() != Some(&found);
                if changed && before.is_some() {
                    info!(
                        %name, addresses = ?found,
                        "the addresses of this host's DNS name changed"
                    );
                }
                changed || had_warning
            }
            Err(error) => {
                let why = error.to_string();
                let before = self.warnings.insert(name.clone(), why.clone());
                if before.is_none() {
                    warn!(
                        %name, %error,
                        "can't resolve this host's DNS name, by which other hosts look for it"
                    );
                }
                self.next = self.next.min(Instant::now() + UNRESOLVED_INTERVAL);
                before != Some(why)
            }
        }
    }
}
