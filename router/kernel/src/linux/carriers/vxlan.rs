//! The devices of the `vxlan` carrier, `wx0` and `wx6`. They are in weft's namespace, with their
//! UDP sockets in the host's.
//!
//! They are up only while the host's filter exists. Without it, any host that can send to UDP port
//! 6784 could impersonate every peer.

use std::io;
use std::os::fd::AsFd;

use weft_model::layout::{DEVICE_MTU, VXLAN_CARRIER6, VXLAN_CARRIERS, VXLAN_PORT, VXLAN_VNI};

use crate::error::{Doing, KernelError, Result};
use crate::linux::machine::host::Host;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::rtnl::{Link, Vxlan};
use crate::linux::tables::nft;
use crate::state::Family;

impl WeftNetns {
    /// Creates one of the devices, or replaces it if its settings are wrong, and sets it up.
    /// Returns its index. The filters of both namespaces must exist before. Addresses, neighbours,
    /// forwarding entries and routes are added by the plan.
    ///
    /// # Errors
    /// [`KernelError::VxlanTaken`] if another device on this machine, perhaps in a leftover
    /// namespace, uses the network identifier, or another program uses the port.
    pub fn ensure_vxlan(&self, host: &Host, device: &str, mac: [u8; 6]) -> Result<u32> {
        let doing = || format!("make {device}");
        let mut link = self.vxlan(device)?;
        if link
            .as_ref()
            .is_some_and(|link| !is_as_wanted(link, device, mac))
        {
            self.remove_vxlan(device)?;
            link = None;
        }

        if link.is_none() {
            let namespace = self.fd()?;
            let made = host.with(|ns| {
                let rtnl = &ns.rtnl;
                Ok(rtnl.add_vxlan(
                    device,
                    mac,
                    DEVICE_MTU,
                    wanted(device),
                    outer(device),
                    namespace.as_fd(),
                ))
            })?;
            taken_or(made)?.doing(doing)?;
            link = self.vxlan(device)?;
        }

        let link = link
            .ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
            .doing(doing)?;
        if !link.up {
            let up = self.with(|ns| Ok(ns.rtnl.set_up(link.index)))?;
            taken_or(up)?.doing(|| format!("set {device} up"))?;
        }
        Ok(link.index)
    }

    /// Sets the device down, if it exists, so that the host accepts no more VXLAN packets for it.
    /// This deletes the device's next hops with their routes.
    pub fn close_vxlan(&self, device: &str) -> Result<()> {
        match self.vxlan(device)? {
            Some(link) if link.up => self.with(|ns| {
                let down = ns.rtnl.set_down(link.index);
                down.doing(|| format!("set {device} down"))
            }),
            _ => Ok(()),
        }
    }

    /// Sets the devices down if none of their filters exists, so that forged packets are not
    /// accepted until the filters are restored.
    pub fn close_unguarded_vxlan(&self, host: &Host) -> Result<()> {
        let has_rules = nft::guards_vxlan(host).unwrap_or(false);
        if has_rules || host.has_vxlan_filter() {
            return Ok(());
        }

        let closed = VXLAN_CARRIERS.map(|device| self.close_vxlan(device));
        closed.into_iter().collect()
    }

    /// Deletes the device. Succeeds if it no longer exists.
    pub fn remove_vxlan(&self, device: &str) -> Result<()> {
        self.with(|ns| {
            let gone = ns.rtnl.delete_link(device);
            gone.doing(|| format!("delete {device}"))
        })
    }

    fn vxlan(&self, device: &str) -> Result<Option<Link>> {
        self.with(|ns| {
            let found = ns.rtnl.link(device);
            found.doing(|| format!("find {device}"))
        })
    }
}

fn outer(device: &str) -> Family {
    match device {
        VXLAN_CARRIER6 => Family::V6,
        _ => Family::V4,
    }
}

fn wanted(device: &str) -> Vxlan {
    Vxlan {
        vni: VXLAN_VNI,
        port: VXLAN_PORT,
        learns: false,
        // The host's filter clears the checksum of packets that passed a NAT.
        accepts_zero_checksum: outer(device) == Family::V6,
    }
}

fn is_as_wanted(link: &Link, device: &str, mac: [u8; 6]) -> bool {
    link.vxlan == Some(wanted(device)) && link.mac == mac
}

/// Turns the kernel's error for a network identifier or port in use into
/// [`KernelError::VxlanTaken`].
fn taken_or(outcome: io::Result<()>) -> Result<io::Result<()>> {
    match outcome {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EEXIST | libc::EADDRINUSE)) => {
            Err(KernelError::VxlanTaken)
        }
        other => Ok(other),
    }
}
