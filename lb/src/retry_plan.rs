//! Finds the backends that the rules for retries must know.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use weft_model::Proto;
use weft_model::host::BackendAddr;

use crate::balance::Balance;
use crate::frontend::Frontend;

/// Port 0 stands for a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetryPlan {
    /// Backends of the frontends that have several.
    pub current: BTreeSet<BackendAddr>,
    /// Backends that the daemon may choose: the current ones of this and of recent plans.
    pub choices: BTreeSet<BackendAddr>,
    /// Their addresses. The rules catch the failures of these.
    pub watched: BTreeSet<Ipv4Addr>,
}

impl RetryPlan {
    pub(crate) fn of(
        services: &BTreeMap<Frontend, Arc<Balance>>,
        earlier: &BTreeSet<BackendAddr>,
    ) -> Self {
        let mut current = BTreeSet::new();
        for (at, balance) in services {
            if at.proto == Proto::Tcp && balance.reachable().nth(1).is_some() {
                let port = if at.is_range() { 0 } else { balance.target };
                current.extend(balance.reachable().map(|ip| BackendAddr::new(ip, port)));
            }
        }

        let choices = &current | earlier;
        Self {
            watched: choices.iter().map(|backend| *backend.ip()).collect(),
            current,
            choices,
        }
    }
}
