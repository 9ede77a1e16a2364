//! Finds the backends that the rules for retries must know.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use weft_model::Proto;
use weft_model::host::BackendAddr;

use crate::balance::Balance;
use crate::frontend::Frontend;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetryPlan {
    /// Backends of the frontends that have several. Port 0 stands for a range.
    pub choices: BTreeSet<BackendAddr>,
    /// Backends whose failures the rules catch: the choices of this and of recent plans.
    pub watched: BTreeSet<Ipv4Addr>,
}

impl RetryPlan {
    pub(crate) fn of(
        services: &BTreeMap<Frontend, Arc<Balance>>,
        earlier: &BTreeSet<Ipv4Addr>,
    ) -> Self {
        let mut choices = BTreeSet::new();
        for (at, balance) in services {
            if at.proto == Proto::Tcp && balance.reachable().nth(1).is_some() {
                let port = if at.is_range() { 0 } else { balance.target };
                choices.extend(balance.reachable().map(|ip| BackendAddr::new(ip, port)));
            }
        }

        let watched = choices.iter().map(BackendAddr::ip).chain(earlier);
        Self {
            watched: watched.copied().collect(),
            choices,
        }
    }
}
