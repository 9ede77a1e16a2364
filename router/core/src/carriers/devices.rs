//! State of the `vxlan` carrier's devices.

use std::net::IpAddr;

/// The carrier's devices, one per IP version of the underlay. `Ok` has data about a device that is
/// up behind its filter. `Err` has the reason to show to the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Devices<T = ()> {
    pub v4: Result<T, String>,
    /// `wx6`, which exists while a peer needs it.
    pub v6: Result<T, String>,
}

impl<T> Default for Devices<T> {
    fn default() -> Self {
        let reason = "it is not up yet";
        Self {
            v4: Err(reason.to_owned()),
            v6: Err(reason.to_owned()),
        }
    }
}

impl<T> Devices<T> {
    /// Device for packets to a host at this address.
    pub fn to(&self, host: IpAddr) -> &Result<T, String> {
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
