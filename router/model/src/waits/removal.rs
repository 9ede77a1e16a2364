//! A removal that waits, and the command that ends the wait.

use std::fmt;

use serde::Serialize;

use super::{list, names};
use crate::command;
use crate::warning::Node;

/// `by` has requested a removal, which waits until a majority has approved its previous one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WaitingRemoval {
    pub node: Node,
    pub by: Node,
    /// Whether `node` is down. Only then do other hosts act by themselves.
    pub is_down: bool,
    /// Live hosts on which the removal can be requested instead.
    #[serde(serialize_with = "names")]
    pub others: Vec<Node>,
    /// Members that are down, and can't approve.
    #[serde(serialize_with = "names")]
    pub silent: Vec<Node>,
    /// Its revocation is signed, so it can't be cancelled.
    pub is_signed: bool,
    /// It was requested with `--stolen`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stolen: bool,
    #[serde(skip)]
    pub cause: PendingCause,
}

/// Why the requesting host needs approvals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PendingCause {
    Running,
    /// The node is down, but so are most others, or it was running at the request.
    Down,
    /// No other host answers.
    Alone,
}

impl WaitingRemoval {
    fn advice(&self) -> String {
        let Self { node, by, .. } = self;
        // With this flag, a name also means the removed nodes that had it.
        let stolen = command!("weft node rm {} --stolen", node.id);
        let again = match self.is_stolen {
            true => stolen.clone(),
            false => command!("weft node rm {}", node),
        };
        let forced = again.clone().arg("--force");

        match (&self.cause, self.others.first()) {
            (PendingCause::Down, _) => {
                format!("If {node} will never return, run on {by}: {forced}")
            }
            (PendingCause::Alone, _) => format!(
                "Check that {by} is not cut off. If {node} will never return, add a host (weft \
                 token), or replace the cluster's secret too, and run on {by}: {}",
                stolen.arg("--force")
            ),
            (_, Some(other)) if self.is_down => format!(
                "If {node} will never return, run on {other}: {forced}. If that waits too, add a \
                 host (weft token), and run it there"
            ),
            (_, Some(other)) => format!("To remove it now, run on {other}: {again}"),
            (PendingCause::Running, None) => format!(
                "{node} is running, so that may never happen. To remove it now, run on {node}: weft \
                 reset. If it is in the wrong hands, run on {by}: {stolen}"
            ),
        }
    }
}

impl fmt::Display for WaitingRemoval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, by, .. } = self;
        write!(
            f,
            "{node} is not removed yet: {by} has removed another node before, and a majority must \
             approve that first"
        )?;
        if !self.silent.is_empty() {
            write!(f, " (down: {})", list(&self.silent))?;
        }

        write!(f, ". {}", self.advice())?;
        if !self.is_signed {
            let cancel = command!("weft node rm {} --cancel", node);
            write!(f, ". To keep it, run on {by}: {cancel}")?;
        }
        Ok(())
    }
}
