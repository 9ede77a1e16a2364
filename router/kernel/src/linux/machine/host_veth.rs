//! The veth pair between the host and weft's network namespace.

use std::io;
use std::os::fd::AsFd;

use weft_model::layout::{DEVICE_MTU, GATEWAY_MAC, HOST_VETH, HOST_VETH_FAR, HOST_VETH_MAC};

use crate::error::{Doing, KernelError, Result};
use crate::linux::machine::host::Host;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::rtnl::{Rtnl, VethEnd};
use crate::linux::system::sysctl;

impl WeftNetns {
    /// Creates the veth pair between the host (`weft0`) and this namespace (`wh0`), unless it
    /// exists. Returns whether it was created. Addresses, neighbours and routes are added by the
    /// plans.
    pub fn ensure_host_veth(&self, host: &Host) -> Result<bool> {
        let doing = || format!("make {HOST_VETH}");
        let far = self.with(|ns| ns.rtnl.link(HOST_VETH_FAR).doing(doing))?;
        let near = host.with(|ns| ns.rtnl.link(HOST_VETH).doing(doing))?;

        let made = match (near, far) {
            (Some(near), Some(_)) if near.mac == HOST_VETH_MAC => false,
            (Some(_), _) => return Err(KernelError::HostVethTaken(HOST_VETH)),
            (None, far) => {
                if far.is_some() {
                    self.with(|ns| ns.rtnl.delete_link(HOST_VETH_FAR).doing(doing))?;
                }
                host.with(|ns| self.create_host_veth(&ns.rtnl).doing(doing))?;
                true
            }
        };

        host.with(|ns| set_up_host_veth(&ns.rtnl, HOST_VETH).doing(doing))?;
        self.with(|ns| set_up_host_veth(&ns.rtnl, HOST_VETH_FAR).doing(doing))?;
        if made {
            host.with(|ns| ns.rtnl.wait_running(HOST_VETH).doing(doing))?;
            self.with(|ns| ns.rtnl.wait_running(HOST_VETH_FAR).doing(doing))?;
        }
        Ok(made)
    }

    fn create_host_veth(&self, rtnl: &Rtnl) -> io::Result<()> {
        let near = VethEnd {
            name: HOST_VETH,
            mac: HOST_VETH_MAC,
            namespace: None,
        };
        let far = VethEnd {
            name: HOST_VETH_FAR,
            mac: GATEWAY_MAC,
            namespace: Some(self.namespace.as_fd()),
        };
        rtnl.add_veth(&near, &far, DEVICE_MTU)
    }
}

/// Sets up one end of the host's veth pair. The host may disable IPv6 by default, but this
/// interface needs it. There is no router on it.
pub(super) fn set_up_host_veth(rtnl: &Rtnl, name: &str) -> io::Result<()> {
    for (switch, value) in [
        ("disable_ipv6", "0"),
        ("accept_ra", "0"),
        ("accept_dad", "0"),
    ] {
        sysctl::ensure(&format!("net/ipv6/conf/{name}/{switch}"), value)?;
    }

    match rtnl.link(name)? {
        Some(link) if !link.up => rtnl.set_up(link.index),
        _ => Ok(()),
    }
}
