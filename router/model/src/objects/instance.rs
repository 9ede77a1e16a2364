//! The containers that a host is meant to run, and what has become of each. Endpoints can't say this,
//! because they end with their containers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::placement::hashed;

/// A container of a Compose service, or another one with a restart policy (kind 142).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// Empty outside of Compose.
    pub project: String,
    /// Outside of Compose, the container's name.
    pub service: String,
    /// Position among the host's containers of this service.
    pub slot: u16,
    /// Name in the engine. Empty if the container has never existed.
    pub name: String,
    pub run: Run,
    /// Beginning of that state, in seconds since 1970.
    pub since: u64,
    /// Its addresses when it last ran.
    pub ips: Vec<Ipv4Addr>,
    /// The id of its image, shortened as by Docker.
    pub image: String,
    /// The services that it depends on. True for a job, whose end it awaits.
    pub needs: BTreeMap<String, bool>,
    /// It has listened on a port, or publishes one. So status 0 is no regular end for it.
    pub is_server: bool,
}

/// No variant can be added without a level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Run {
    /// The engine does not answer.
    Unknown,
    /// The layout has it, but it was never created.
    #[default]
    Missing,
    Created,
    /// Its health check has not passed yet.
    Starting,
    Running,
    Unhealthy,
    Paused,
    /// It has got its stop signal.
    Stopping,
    /// A user has stopped it.
    Stopped,
    /// It has ended by itself with status 0, as jobs do.
    Completed,
    /// Contains the exit status.
    Exited(i32),
    OutOfMemory,
    /// The engine has stopped it before its own end.
    Interrupted,
    /// The engine has failed to start it.
    NotStarted,
    /// The engine restarts it again and again. Contains the last exit status.
    Crashing(i32),
    /// The layout has it, but a user has removed it.
    Removed,
}

impl Run {
    /// Whether the container was there, and may have had a process.
    pub fn may_run(self) -> bool {
        matches!(
            self,
            Self::Unknown
                | Self::Starting
                | Self::Running
                | Self::Unhealthy
                | Self::Paused
                | Self::Stopping
                | Self::Crashing(_)
        )
    }
}

impl Instance {
    /// These limits make a record fit.
    pub const MAX_IPS: usize = 8;
    pub const MAX_NAME: usize = 150;
    pub const MAX_NEEDS_BYTES: usize = 250;

    pub(super) fn key(&self) -> Vec<u8> {
        hashed(&format!("{}/{}/{}", self.project, self.service, self.slot))
    }
}
