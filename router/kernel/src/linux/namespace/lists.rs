//! The devices, routes, rules, neighbours and addresses of a network namespace, as the kernel lists
//! them.

use std::collections::BTreeMap;
use std::io;

use weft_model::layout::VXLAN_CARRIERS;

use crate::linux::namespace::apply::{Namespace, NetnsKind};
use crate::linux::netlink::nexthop;
use crate::linux::netlink::rtnl::{Address, ForwardingEntry, KernelRoute, Link, Neighbour, Rtnl};
use crate::linux::system::sysctl;
use crate::state::{Family, NextHop, Rule};

/// Objects of all programs, in any order.
#[derive(Debug, Default)]
pub(crate) struct Lists {
    pub(super) links: Vec<Link>,
    pub(super) next_hops: BTreeMap<u32, NextHop>,
    pub(super) rules: Vec<Rule>,
    pub(super) routes: Vec<KernelRoute>,
    pub(super) neighbours: Vec<Neighbour>,
    pub(super) forwarding: Vec<ForwardingEntry>,
    pub(super) addresses: Vec<Address>,
    /// Nothing has changed while they were read. Otherwise the kernel may have skipped entries that
    /// did not change.
    pub(super) are_consistent: bool,
}

impl Lists {
    pub(super) fn read(ns: &Namespace, kind: NetnsKind) -> io::Result<Self> {
        let mut lists = Self {
            links: ns.rtnl.links()?,
            ..Self::default()
        };
        for family in Family::available(sysctl::ipv6_available()) {
            lists.rules.extend(ns.rtnl.rules(*family)?);
            lists.routes.extend(ns.rtnl.routes(*family)?);
        }
        lists.neighbours = ns.rtnl.neighbours()?;
        lists.addresses = ns.rtnl.addresses()?;

        if kind == NetnsKind::Weft {
            let name = |index| lists.link(index).map(|link| link.name.clone());
            lists.next_hops = nexthop::list(&ns.raw, name)?;

            let mut names = lists.links.iter().map(|link| link.name.as_str());
            if names.any(|name| VXLAN_CARRIERS.contains(&name)) {
                lists.forwarding = ns.rtnl.forwarding()?;
            }
        }
        Ok(lists)
    }

    pub(super) fn link(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    /// Replaces a device, and reads its routes, neighbours and addresses again. `link` is `None` if
    /// the device is gone.
    pub(super) fn update_device(
        &mut self,
        rtnl: &Rtnl,
        index: u32,
        link: Option<Link>,
    ) -> io::Result<()> {
        self.links.retain(|link| link.index != index);
        self.routes.retain(|route| route.device != Some(index));
        self.neighbours.retain(|entry| entry.device != index);
        self.addresses.retain(|address| address.device != index);
        let Some(link) = link else {
            return Ok(());
        };

        self.links.push(link);
        for family in Family::available(sysctl::ipv6_available()) {
            self.routes.extend(rtnl.routes_of(index, *family)?);
            self.addresses.extend(rtnl.addresses_of(index, *family)?);
        }
        self.neighbours.extend(rtnl.neighbours_of(index)?);
        Ok(())
    }
}
