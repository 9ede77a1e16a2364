//! Reconciles one network namespace: reads its present state and applies the differences to a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::sys::socket::SockProtocol;
use weft_model::layout::{HOST_VETH, VETH_PREFIX, VXLAN_CARRIERS};

use crate::diff::{Op, diff};
use crate::error::{Doing, KernelError, Result};
use crate::linux::netlink::nexthop;
use crate::linux::netlink::raw::RawSocket;
use crate::linux::netlink::rtnl::{Link, Rtnl};
use crate::linux::system::sysctl;
use crate::state::{Family, Kernel, Route, Via};

/// Maximum number of attempts in one reconciliation.
const MAX_PASSES: usize = 10;

/// Result of a reconciliation.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of objects added, replaced or removed. 0 if everything was as planned.
    pub changes: usize,
    /// The changes other than sysctls.
    pub steps: Vec<Op>,
    /// Devices of the plan that don't exist or have no carrier. Everything that depends on them was
    /// left out.
    pub absent: BTreeSet<String>,
    /// Interface indices of all devices, by name.
    pub devices: BTreeMap<String, u32>,
    /// Failed steps. The other steps were applied, and the next reconciliation tries again.
    pub failures: Vec<KernelError>,
}

impl Report {
    /// Returns the number of changes that undid those of other programs: all that the change of the
    /// plan does not explain. `before` must have been applied completely.
    pub fn repairs(&self, before: &Kernel, wanted: &Kernel) -> usize {
        let planned: BTreeSet<Op> = diff(wanted, before).into_iter().collect();
        self.changes - self.steps.iter().filter(|op| planned.contains(op)).count()
    }

    /// Returns the first failure, if there is one.
    pub(crate) fn into_result(self) -> Result<()> {
        self.failures.into_iter().next().map_or(Ok(()), Err)
    }
}

/// Kind of the namespace that a plan is for. It determines which objects weft may remove.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NetnsKind {
    /// weft's own namespace.
    Weft,
    Host,
    /// A container's namespace, where weft owns only what it has created.
    Container,
}

/// Netlink sockets in the calling thread's namespace.
pub(crate) struct Namespace {
    pub(crate) rtnl: Rtnl,
    pub(crate) raw: RawSocket,
}

impl Namespace {
    pub(crate) fn open() -> io::Result<Self> {
        Ok(Self {
            rtnl: Rtnl::open()?,
            raw: RawSocket::open(SockProtocol::NetlinkRoute)?,
        })
    }

    fn links(&self) -> Result<Vec<Link>> {
        self.rtnl.links().doing(|| "list the devices".into())
    }

    /// Brings the namespace to the wanted state. A container may end at any moment, and its devices
    /// disappear with it. So if a step failed while devices came or went, the whole reconciliation
    /// is repeated.
    pub(crate) fn reconcile(&self, wanted: &Kernel, kind: NetnsKind) -> Result<Report> {
        let mut links = self.links()?;
        let mut report = self.pass(wanted, kind, &links)?;

        for _ in 1..MAX_PASSES {
            if report.failures.is_empty() {
                break;
            }
            let now = self.links()?;
            if usable(&now) == usable(&links) {
                break;
            }

            links = now;
            let earlier = std::mem::replace(&mut report, self.pass(wanted, kind, &links)?);
            report.changes += earlier.changes;
            report.steps.extend(earlier.steps);
        }
        Ok(report)
    }

    fn pass(&self, wanted: &Kernel, kind: NetnsKind, links: &[Link]) -> Result<Report> {
        let present = usable(links);
        let wanted_here = wanted.on_devices(&present);
        let observed = self
            .observe(links, &wanted_here, kind)
            .doing(|| "read routes, rules, neighbours and addresses".into())?;
        let ops = diff(&wanted_here, &observed);

        let mut report = Report {
            absent: devices(wanted)
                .into_iter()
                .filter(|d| !present.contains(d))
                .collect(),
            devices: links.iter().map(|l| (l.name.clone(), l.index)).collect(),
            ..Report::default()
        };
        self.apply(&ops, links, &mut report);
        Ok(report)
    }

    /// Brings a container to the plan, using only the steps that `may` accepts. Devices may still
    /// lack carrier.
    pub(crate) fn apply_allowed(&self, wanted: &Kernel, may: impl Fn(&Op) -> bool) -> Result<()> {
        let links = self.links()?;
        let mut report = Report::default();
        let mut ops = self.missing_steps(wanted, &links)?;
        ops.retain(may);
        self.apply(&ops, &links, &mut report);
        report.into_result()
    }

    /// Returns the steps that would bring a container to the plan.
    pub(crate) fn missing_steps(&self, wanted: &Kernel, links: &[Link]) -> Result<Vec<Op>> {
        let observed = self
            .observe(links, wanted, NetnsKind::Container)
            .doing(|| "read the container's routes, rules and neighbours".into())?;
        Ok(diff(wanted, &observed))
    }

    /// Adds everything in `wanted` and removes nothing. Used while an interface is being set up.
    pub(crate) fn put(&self, wanted: &Kernel) -> Result<()> {
        let links = self.links()?;
        let mut report = Report::default();
        self.apply(&diff(wanted, &Kernel::default()), &links, &mut report);
        report.into_result()
    }

    fn apply(&self, ops: &[Op], links: &[Link], report: &mut Report) {
        let indices: BTreeMap<&str, u32> =
            links.iter().map(|l| (l.name.as_str(), l.index)).collect();
        for op in ops {
            match self.step(op, &indices) {
                Ok(()) => {
                    report.changes += 1;
                    report.steps.push(op.clone());
                }
                Err(source) => report.failures.push(KernelError::System {
                    doing: op.to_string(),
                    source,
                }),
            }
        }
    }

    fn step(&self, op: &Op, indices: &BTreeMap<&str, u32>) -> io::Result<()> {
        let index = |name: &str| {
            let found = indices.get(name).copied();
            found.ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))
        };

        let rtnl = &self.rtnl;
        match op {
            Op::AddAddress(device, net) => rtnl.add_address(index(device)?, *net),
            Op::DelAddress(device, net) => rtnl.delete_address(index(device)?, *net),
            Op::SetNeighbour(device, ip, mac) => rtnl.set_neighbour(index(device)?, *ip, *mac),
            Op::DelNeighbour(device, ip) => rtnl.delete_neighbour(index(device)?, *ip),
            Op::SetForwarding(device, mac, to) => rtnl.set_forwarding(index(device)?, *mac, *to),
            Op::DelForwarding(device, mac) => rtnl.delete_forwarding(index(device)?, *mac),
            Op::SetNextHop(id, hop) => nexthop::set(&self.raw, *id, hop, index(&hop.device)?),
            Op::DelNextHop(id) => nexthop::delete(&self.raw, *id),
            Op::SetRoute(key, route) => {
                rtnl.set_route(key, route, device_of(route).map(index).transpose()?)
            }
            Op::DelRoute(key) => rtnl.delete_route(key),
            Op::AddRule(rule) => rtnl.add_rule(rule),
            Op::DelRule(rule) => rtnl.delete_rule(rule),
        }
    }

    fn observe(&self, links: &[Link], wanted: &Kernel, kind: NetnsKind) -> io::Result<Kernel> {
        let names: BTreeMap<u32, String> =
            links.iter().map(|l| (l.index, l.name.clone())).collect();
        let mut kernel = Kernel {
            next_hops: match kind {
                NetnsKind::Weft => nexthop::list(&self.raw, |i| names.get(&i).cloned())?,
                NetnsKind::Host | NetnsKind::Container => BTreeMap::new(),
            },
            ..Kernel::default()
        };

        for family in Family::available(sysctl::ipv6_available()) {
            kernel.rules.extend(self.rtnl.rules(*family)?);
            let routes = self.rtnl.routes(*family)?;
            kernel.routes.extend(
                routes
                    .iter()
                    .filter(|r| r.is_ours())
                    .filter_map(|r| r.planned(&names)),
            );
        }
        kernel.routes.retain(|key, route| {
            wanted.routes.contains_key(key)
                || device_of(route).is_none_or(|d| !is_container_veth(d))
        });

        // All namespaces share one table, and a list skips entries if others change it meanwhile.
        // A missing entry would be blamed on another program, so a second list must confirm it.
        for _ in 0..2 {
            for neighbour in self.rtnl.neighbours()? {
                let Some(name) = names.get(&neighbour.device) else {
                    continue;
                };
                let key = (name.clone(), neighbour.ip);
                if wanted.neighbours.contains_key(&key) || is_ours(name, kind) {
                    kernel.neighbours.insert(key, neighbour.mac);
                }
            }
            if wanted
                .neighbours
                .keys()
                .all(|key| kernel.neighbours.contains_key(key))
            {
                break;
            }
        }

        if kind == NetnsKind::Weft
            && links
                .iter()
                .any(|link| VXLAN_CARRIERS.contains(&link.name.as_str()))
        {
            let entries = self.rtnl.forwarding()?.into_iter();
            let named = entries.filter_map(|entry| {
                Some(((names.get(&entry.device)?.clone(), entry.mac), entry.to))
            });
            kernel.forwarding.extend(named);
        }

        for address in self.rtnl.addresses()? {
            let Some(name) = names.get(&address.device) else {
                continue;
            };
            let key = (name.clone(), address.net);
            let removable = is_ours(name, kind) && !made_by_kernel(address.net.addr());
            if wanted.addresses.contains(&key) || removable {
                kernel.addresses.insert(key);
            }
        }
        Ok(kernel)
    }
}

/// Whether a neighbour or address on this device may be removed if the plan does not have it. Never
/// on a container's interface: a plan may be older than the interface, and the kernel removes
/// everything on it together with it.
fn is_ours(device: &str, kind: NetnsKind) -> bool {
    match kind {
        NetnsKind::Weft => !is_container_veth(device),
        NetnsKind::Host => device == HOST_VETH,
        NetnsKind::Container => false,
    }
}

fn is_container_veth(device: &str) -> bool {
    device.starts_with(VETH_PREFIX)
}

/// Whether the kernel itself adds the address: loopback and automatic link-local ones.
fn made_by_kernel(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_loopback(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
    }
}

fn device_of(route: &Route) -> Option<&str> {
    match &route.via {
        Via::Device(device) | Via::Gateway(_, device) => Some(device),
        Via::Local => Some("lo"),
        Via::NextHop(_) | Via::Unreachable | Via::Blackhole => None,
    }
}

/// Returns the devices that routes can use: those with carrier, and loopback.
fn usable(links: &[Link]) -> BTreeSet<String> {
    links
        .iter()
        .filter(|l| l.carrier || l.loopback)
        .map(|l| l.name.clone())
        .collect()
}

fn devices(kernel: &Kernel) -> BTreeSet<String> {
    let hops = kernel.next_hops.values().map(|h| h.device.as_str());
    let routes = kernel.routes.values().filter_map(device_of);
    let neighbours = kernel.neighbours.keys().map(|k| k.0.as_str());
    let addresses = kernel
        .addresses
        .iter()
        .map(|a: &(String, IpNet)| a.0.as_str());
    hops.chain(routes)
        .chain(neighbours)
        .chain(addresses)
        .map(str::to_owned)
        .collect()
}

/// Sets sysctls in the calling thread's namespace.
pub(crate) fn set_sysctls(sysctls: &[(String, String)], report: &mut Report) {
    for (name, value) in sysctls {
        match sysctl::ensure(name, value) {
            Ok(wrote) => report.changes += usize::from(wrote),
            Err(source) => report.failures.push(KernelError::System {
                doing: format!("set {name} to {value}"),
                source,
            }),
        }
    }
}
