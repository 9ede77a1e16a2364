//! What the policy has seen on this host: lookups, and connections without a rule. Both survive a
//! restart.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::{fs, io};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};
use weft_kernel::nft::Where;
use weft_kernel::{Host, KernelError, UnmatchedFlow, WeftNetns};
use weft_model::NetworkName;
use weft_model::objects::{Domain, UnmatchedRow};
use weft_model::outside::Outside;
use weft_model::view::View;

use super::lookups::{Lookups, RuleAddresses, rule_names};
use super::namespaces::SharedNamespaces;
use super::old_connections::{OpenFlows, Watching};
use super::unmatched::{Recorded, UnmatchedTraffic};
use crate::system::spool::Spool;
use crate::system::whole_file;

pub const FILE: &str = "policy-history.json";
/// Interval for storing changes, in seconds. After a crash, the packet filter still has the newer
/// ones.
const SAVE_INTERVAL: u64 = 30;

/// Lookups, shared by the name servers and the kernel thread.
#[derive(Clone, Default)]
pub(crate) struct SharedLookups(Arc<Mutex<Lookups>>);

impl SharedLookups {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Lookups> {
        self.0.lock()
    }
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    addresses: RuleAddresses,
    connections: Vec<UnmatchedRow>,
    since: BTreeMap<NetworkName, u64>,
}

/// State of the kernel thread.
pub(crate) struct History {
    path: PathBuf,
    spool: Spool<Vec<u8>>,
    lookups: SharedLookups,
    traffic: UnmatchedTraffic,
    /// Outside names of the rules in the last pass. `None` before the first one.
    names: Option<BTreeSet<Domain>>,
    /// The policy with which open connections were last compared.
    watching: Option<Watching>,
    stored: Stored,
    stored_at: u64,
}

impl History {
    pub(crate) fn new(state_dir: &Path, lookups: SharedLookups) -> io::Result<Self> {
        let path = state_dir.join(FILE);
        let file = path.clone();
        let spool = Spool::start(path.clone(), 1, move |bytes: Vec<u8>, _| {
            if let Err(error) = whole_file::replace(&file, &bytes, 0o600) {
                debug!(%error, "can't store what the policy has recorded");
            }
        })?;

        Ok(Self {
            path,
            spool,
            lookups,
            traffic: UnmatchedTraffic::default(),
            names: None,
            watching: None,
            stored: Stored::default(),
            stored_at: 0,
        })
    }

    /// Must be called before each pass, because the first one replaces the earlier daemon's sets.
    pub(crate) fn on_view(&mut self, netns: &WeftNetns, host: &Host, view: &View, now: u64) {
        let names = rule_names(view);
        if self.names.is_none() {
            self.take_over(netns, host, view, &names, now);
        }

        let before = self.names.replace(names.clone()).unwrap_or_default();
        let mut lookups = self.lookups.lock();
        lookups.on_rules(&before, &names, now);
        self.traffic
            .on_refused_names(view, lookups.take_refused(), now);
    }

    fn take_over(
        &mut self,
        netns: &WeftNetns,
        host: &Host,
        view: &View,
        names: &BTreeSet<Domain>,
        now: u64,
    ) {
        self.stored = read(&self.path).unwrap_or_else(|error| {
            warn!(
                %error, file = %self.path.display(),
                "can't read what the policy has recorded; starting again"
            );
            Stored::default()
        });
        let left = names
            .iter()
            .map(|name| (name.clone(), netns.addresses_of(name).unwrap_or_default()))
            .collect();
        let counted = if view.has_policy() {
            let places = Where::recording(view, netns, host).into_iter();
            let counted = places.flat_map(|place| place.unmatched().unwrap_or_default());
            counted.collect()
        } else {
            Vec::new()
        };

        let Stored {
            addresses,
            connections,
            since,
        } = &self.stored;
        let mut lookups = self.lookups.lock();
        lookups.take_over(addresses.clone(), left, now);
        self.traffic = UnmatchedTraffic::resume(connections, since.clone());
        self.traffic.on_left_counters(view, &lookups, counted, now);
    }

    /// Records the open connections without a rule if the policy has changed. Must be called when
    /// the packet filter is in force, which records all later ones.
    pub(crate) fn on_filter(
        &mut self,
        netns: &WeftNetns,
        containers: &SharedNamespaces,
        view: &View,
        outside: &Outside,
        now: u64,
    ) {
        let watching = Watching::of(view);
        if watching.is_none() || watching == self.watching {
            self.watching = watching;
            return;
        }
        let Some(containers) = containers.as_ref().and_then(Weak::upgrade) else {
            return;
        };

        match OpenFlows::read(netns, &*containers) {
            Ok(open) => {
                let open = open.without_rule(view, outside);
                self.traffic
                    .on_open_flows(view, &self.lookups.lock(), open, now);
                self.watching = watching;
            }
            Err(error) => {
                warn!(%error, "can't read which open connections need a rule; trying again")
            }
        }
    }

    /// Reads the kernel's counters, and adds the multicast flows that the daemon has `distributed`.
    pub(crate) fn update(
        &mut self,
        netns: &WeftNetns,
        host: &Host,
        view: &View,
        distributed: BTreeMap<UnmatchedFlow, u64>,
        now: u64,
    ) -> Recorded {
        self.traffic.on_networks(view, now);
        if view.has_policy() {
            let places = Where::recording(view, netns, host);
            if let Err(error) = self.read_counters(&places, view, distributed, now) {
                debug!(%error, "can't read which connections no policy rule allows");
            }
        }

        let recorded = self.traffic.recorded();
        if now.abs_diff(self.stored_at) >= SAVE_INTERVAL || recorded.since != self.stored.since {
            self.stored_at = now;
            self.save();
        }
        recorded
    }

    fn read_counters(
        &mut self,
        places: &[Where<'_>],
        view: &View,
        distributed: BTreeMap<UnmatchedFlow, u64>,
        now: u64,
    ) -> Result<(), KernelError> {
        let mut all: Vec<_> = distributed.into_iter().collect();
        let mut surpluses = Vec::new();
        for place in places {
            let counted = place.unmatched()?;
            surpluses.push((place, UnmatchedTraffic::surplus(&counted)));
            all.extend(counted);
        }
        self.traffic
            .on_counters(view, &self.lookups.lock(), all, now);

        for (place, surplus) in surpluses {
            match place.forget_unmatched(&surplus) {
                Ok(()) => self.traffic.on_forgotten(&surplus),
                Err(error) => debug!(%error, "can't make room to record more connections"),
            }
        }
        Ok(())
    }

    /// Stores the history for the next daemon.
    pub(crate) fn close(&mut self) {
        self.save();
        self.spool.flush();
    }

    /// Queues the history for writing if it has changed.
    fn save(&mut self) {
        let Some(names) = &self.names else { return };
        let Recorded { rows, since } = self.traffic.recorded();
        let present = Stored {
            addresses: self.lookups.lock().of(names),
            connections: rows.values().cloned().collect(),
            since,
        };
        if present == self.stored {
            return;
        }

        let bytes = serde_json::to_vec(&present).expect("plain data with string keys");
        self.spool.push(bytes);
        self.stored = present;
    }
}

fn read(path: &Path) -> io::Result<Stored> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Stored::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        let text = include_str!("../../../../tests/vectors/0.4.0/policy-history.json").trim_end();
        let stored: Stored = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&stored).unwrap(), text);
    }
}
