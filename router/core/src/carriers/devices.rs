//! State of the `vxlan` carrier's devices.

use std::net::IpAddr;

/// Reason why a device carries no packets, for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceDown {
    #[error("it is not up yet")]
    NotUpYet,
    #[error("not requested yet")]
    NotRequested,
    #[error("its filter is not in force")]
    Unguarded,
    /// The kernel's refusal of the device or its rules. The core does not know the kernel's types.
    #[error("{0}")]
    Refused(String),
    #[error("can't send probes: {0}")]
    NoProbes(String),
}

impl DeviceDown {
    pub fn refused(cause: impl std::error::Error) -> Self {
        Self::Refused(cause.to_string())
    }
}

/// The carrier's devices, one per IP version of the underlay. `Ok` has data about a device that is
/// up behind its filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Devices<T = ()> {
    pub v4: Result<T, DeviceDown>,
    /// `wx6`, which exists while a peer needs it.
    pub v6: Result<T, DeviceDown>,
}

impl<T> Default for Devices<T> {
    fn default() -> Self {
        Self {
            v4: Err(DeviceDown::NotUpYet),
            v6: Err(DeviceDown::NotUpYet),
        }
    }
}

impl<T> Devices<T> {
    /// Device for packets to a host at this address.
    pub fn to(&self, host: IpAddr) -> &Result<T, DeviceDown> {
        match host {
            IpAddr::V4(_) => &self.v4,
            IpAddr::V6(_) => &self.v6,
        }
    }

    /// Returns the states of the devices without their data.
    pub fn states(&self) -> Devices {
        Devices {
            v4: self.v4.as_ref().map(|_| ()).map_err(Clone::clone),
            v6: self.v6.as_ref().map(|_| ()).map_err(Clone::clone),
        }
    }
}
