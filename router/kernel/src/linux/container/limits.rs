//! Bandwidth limits of containers, in weft's network namespace, where the containers can't change
//! them.
//!
//! ```text
//! to the container:    wv3f.. sends through a queue (tbf)
//! from the container:  wv3f.. receives -> wl3f.. (ifb) sends through a queue
//!                                      -> continues as received by wv3f..
//! ```

use std::collections::BTreeMap;
use std::io;

use weft_model::layout::VETH_PREFIX;
use weft_model::objects::{Limits, Rate};

use crate::error::{Doing, KernelError, Result};
use crate::linux::namespace::apply::Namespace;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::rtnl::Link;
use crate::linux::netlink::traffic_control as tc;
use crate::queue::Queue;

/// Prefix of the `ifb` devices, which delay the packets from containers.
const PREFIX: &str = "wl";

/// Result of [`WeftNetns::reconcile_limits`].
#[derive(Debug, Default)]
pub struct LimitReport {
    /// Number of objects added, changed or removed, without those of containers that have ended.
    pub changes: usize,
    /// Errors by container interface. The others have their limits.
    pub refused: BTreeMap<String, KernelError>,
}

/// Returns the name of the device that delays the packets from a container.
fn ifb_name(veth: &str) -> String {
    veth.replacen(VETH_PREFIX, PREFIX, 1)
}

impl WeftNetns {
    /// Brings the limits of containers to the wanted state. `wanted` has an entry for each
    /// container's interface, also for those without a limit. Other interfaces keep theirs, because
    /// a plan may be older than the interface.
    pub fn reconcile_limits(&self, wanted: &BTreeMap<String, Limits>) -> Result<LimitReport> {
        self.with(|ns| {
            let mut shaper = Shaper::new(ns)?;
            shaper.remove_unused()?;

            let mut refused = BTreeMap::new();
            for (veth, limits) in wanted {
                if let Err(error) = shaper.reconcile(veth, *limits) {
                    refused.insert(veth.clone(), error);
                }
            }
            let changes = shaper.changes;
            Ok(LimitReport { changes, refused })
        })
    }
}

/// Limits a new interface.
pub(crate) fn limit(ns: &Namespace, veth: &str, limits: Limits) -> Result<()> {
    if limits.is_none() {
        return Ok(());
    }
    Shaper::new(ns)?.reconcile(veth, limits)
}

/// Removes the `ifb` device of an interface that was deleted.
pub(crate) fn forget(ns: &Namespace, veth: &str) -> Result<()> {
    let name = ifb_name(veth);
    let deleted = ns.rtnl.delete_link(&name);
    deleted.doing(|| format!("delete the interface {name}"))
}

struct Shaper<'a> {
    ns: &'a Namespace,
    links: BTreeMap<String, Link>,
    /// Rate and length of each device's queue.
    queues: BTreeMap<u32, (u64, u32)>,
    changes: usize,
}

impl<'a> Shaper<'a> {
    fn new(ns: &'a Namespace) -> Result<Self> {
        let doing = || "read the bandwidth limits".to_owned();
        let links = ns.rtnl.links().doing(doing)?.into_iter();
        Ok(Self {
            ns,
            links: links.map(|link| (link.name.clone(), link)).collect(),
            queues: tc::queues(&ns.raw).doing(doing)?,
            changes: 0,
        })
    }

    /// Removes the devices of containers that have ended.
    fn remove_unused(&self) -> Result<()> {
        let ours = self.links.keys().filter(|name| name.starts_with(PREFIX));
        let veths = ours.map(|name| name.replacen(PREFIX, VETH_PREFIX, 1));
        for veth in veths.filter(|veth| !self.links.contains_key(veth)) {
            // The container may have been attached while the devices were listed.
            let link = self.ns.rtnl.link(&veth).doing(|| format!("find {veth}"))?;
            if link.is_none() {
                forget(self.ns, &veth)?;
            }
        }
        Ok(())
    }

    fn reconcile(&mut self, veth: &str, limits: Limits) -> Result<()> {
        // Containers come and go at any time.
        let Some(device) = self.links.get(veth).map(|link| link.index) else {
            return Ok(());
        };

        let result = self
            .reconcile_queue(device, limits.ingress)
            .and_then(|()| self.reconcile_egress(veth, device, limits.egress));
        match result {
            Err(KernelError::System { source, .. })
                if source.raw_os_error() == Some(libc::ENODEV) =>
            {
                Ok(())
            }
            other => other,
        }
    }

    fn reconcile_queue(&mut self, device: u32, limit: Option<Rate>) -> Result<()> {
        let wanted = limit.map(Queue::from);
        let present = self.queues.get(&device).copied();
        if present == wanted.map(|queue| (queue.rate, queue.length)) {
            return Ok(());
        }

        let socket = &self.ns.raw;
        match wanted {
            Some(queue) => needs("sch_tbf", tc::set_queue(socket, device, &queue))?,
            None => tc::remove_queue(socket, device).doing(|| "remove a bandwidth limit".into())?,
        }
        self.changes += 1;
        Ok(())
    }

    fn reconcile_egress(&mut self, veth: &str, device: u32, limit: Option<Rate>) -> Result<()> {
        let name = ifb_name(veth);
        let rtnl = &self.ns.rtnl;
        if limit.is_none() {
            if self.links.contains_key(&name) {
                rtnl.stop_redirection(device)
                    .doing(|| "remove a bandwidth limit".into())?;
                forget(self.ns, veth)?;
                self.changes += 1;
            }
            return Ok(());
        }

        let ifb = self.ensure_ifb(&name)?;
        self.reconcile_queue(ifb, limit)?;

        let target = rtnl
            .redirected_to(device)
            .doing(|| format!("read the filters of {veth}"))?;
        if target != Some(ifb) {
            needs("sch_ingress", rtnl.add_clsact(device))?;
            rtnl.stop_redirection(device)
                .doing(|| format!("change {veth}"))?;
            needs("cls_u32 or act_mirred", rtnl.redirect(device, ifb))?;
            self.changes += 1;
        }
        Ok(())
    }

    /// Returns the index of an `ifb` device that is up, and creates it if it is missing.
    fn ensure_ifb(&mut self, name: &str) -> Result<u32> {
        let rtnl = &self.ns.rtnl;
        let link = match self.links.get(name) {
            Some(link) => link.clone(),
            None => {
                self.changes += 1;
                needs("ifb", rtnl.add_ifb(name))?;
                let made = rtnl.link(name).doing(|| format!("find {name}"))?;
                made.ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))
                    .doing(|| format!("find {name}"))?
            }
        };

        if !link.up {
            let up = rtnl.set_up(link.index);
            up.doing(|| format!("set {name} up"))?;
            self.changes += 1;
        }
        Ok(link.index)
    }
}

/// Names the module that the kernel lacks, if that is the reason for an error.
fn needs(module: &'static str, done: io::Result<()>) -> Result<()> {
    match done {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EOPNOTSUPP)) => {
            Err(KernelError::NoModule(module))
        }
        other => other.doing(|| "set a bandwidth limit".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_module_is_named() {
        let refused = |code| needs("sch_tbf", Err(io::Error::from_raw_os_error(code)));
        let error = refused(libc::ENOENT).unwrap_err();
        assert!(error.to_string().contains("sch_tbf"), "{error}");
        assert_eq!(refused(libc::EPERM).unwrap_err().code(), "system");
    }
}
