//! State of the `vxlan` carrier's devices.

use std::net::IpAddr;

/// The carrier's devices, one per IP version of the underlay: data about a device that is up behind
/// its filter, or the reason why it is not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Devices<T = ()> {
    pub v4: Result<T, String>,
    /// `wx6`, which exists while a peer needs it.
    pub v6: Result<T, String>,
}

impl<T> Default for Devices<T> {
    fn default() -> Self {
        let no = || Err("it is not up yet".to_owned());
        Self { v4: no(), v6: no() }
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

    /// The same without the data.
    pub fn states(&self) -> Devices {
        let state = |device: &Result<T, String>| match device {
            Ok(_) => Ok(()),
            Err(why) => Err(why.clone()),
        };
        Devices {
            v4: state(&self.v4),
            v6: state(&self.v6),
        }
    }
}
