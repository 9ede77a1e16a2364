//! Reconciles one network namespace: reads its present state and applies the differences to a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::sys::socket::SockProtocol;
use weft_model::layout::{HOST_VETH, LOOP_VETH, RETRY_VETH, VETH_PREFIX};

use crate::diff::{Op, diff};
use crate::error::{Doing, KernelError, Result};
use crate::linux::namespace::lists::Lists;
use crate::linux::netlink::nexthop;
use crate::linux::netlink::raw::RawSocket;
use crate::linux::netlink::rtnl::{Link, Rtnl};
use crate::linux::system::sysctl;
use crate::state::{Kernel, Route, Via};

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

    fn lists(&self, kind: NetnsKind) -> Result<Lists> {
        Lists::read(self, kind).doing(reading)
    }

    /// Brings the namespace to the wanted state.
    pub(crate) fn reconcile(&self, wanted: &Kernel, kind: NetnsKind) -> Result<Report> {
        self.reconcile_from(&mut self.lists(kind)?, wanted, kind)
    }

    /// Like [`Self::reconcile`], with the present lists. A container may end at any moment, and its
    /// devices disappear with it. So if a step failed while devices came or went, the whole
    /// reconciliation is repeated with new lists.
    pub(super) fn reconcile_from(
        &self,
        lists: &mut Lists,
        wanted: &Kernel,
        kind: NetnsKind,
    ) -> Result<Report> {
        let mut report = self.pass(wanted, kind, lists)?;

        for _ in 1..MAX_PASSES {
            if report.failures.is_empty() {
                break;
            }
            let before = std::mem::replace(lists, self.lists(kind)?);
            if usable(&before.links) == usable(&lists.links) {
                break;
            }

            let earlier = std::mem::replace(&mut report, self.pass(wanted, kind, lists)?);
            report.changes += earlier.changes;
            report.steps.extend(earlier.steps);
        }
        Ok(report)
    }

    fn pass(&self, wanted: &Kernel, kind: NetnsKind, lists: &mut Lists) -> Result<Report> {
        let present = usable(&lists.links);
        let wanted_here = wanted.on_devices(&present);
        let observed = self.observe(lists, &wanted_here, kind)?;
        let ops = diff(&wanted_here, &observed);

        let absent = devices(wanted).filter(|device| !present.contains(*device));
        let links = &lists.links;
        let mut report = Report {
            absent: absent.map(str::to_owned).collect(),
            devices: links.iter().map(|l| (l.name.clone(), l.index)).collect(),
            ..Report::default()
        };
        self.apply(&ops, links, &mut report);
        Ok(report)
    }

    /// Brings a container to the plan, using only the steps that `may` accepts. Devices may still
    /// lack carrier.
    pub(crate) fn apply_allowed(&self, wanted: &Kernel, may: impl Fn(&Op) -> bool) -> Result<()> {
        let mut lists = self.lists(NetnsKind::Container)?;
        let observed = self.observe(&mut lists, wanted, NetnsKind::Container)?;
        let mut ops = diff(wanted, &observed);
        ops.retain(may);

        let mut report = Report::default();
        self.apply(&ops, &lists.links, &mut report);
        report.into_result()
    }

    /// Returns the steps that would bring a container to the plan.
    pub(crate) fn missing_steps(&self, wanted: &Kernel) -> Result<Vec<Op>> {
        let mut lists = self.lists(NetnsKind::Container)?;
        let observed = self.observe(&mut lists, wanted, NetnsKind::Container)?;
        Ok(diff(wanted, &observed))
    }

    /// Adds everything in `wanted` and removes nothing. Used while an interface is being set up.
    pub(crate) fn put(&self, wanted: &Kernel) -> Result<()> {
        let mut links = Vec::new();
        for name in devices(wanted).collect::<BTreeSet<_>>() {
            links.extend(self.rtnl.link(name).doing(|| format!("find {name}"))?);
        }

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

    /// Returns the listed objects that are wanted, or that weft may remove.
    fn observe(&self, lists: &mut Lists, wanted: &Kernel, kind: NetnsKind) -> Result<Kernel> {
        let kernel = observed(lists, wanted, kind);
        let mut neighbours = wanted.neighbours.keys();
        if neighbours.all(|key| kernel.neighbours.contains_key(key)) {
            return Ok(kernel);
        }

        // All namespaces share one table, and a list skips entries if others change it meanwhile.
        // A missing entry would be blamed on another program, so a second list must confirm it.
        let known = lists.neighbours.iter().map(|n| (n.device, n.ip));
        let known: BTreeSet<(u32, IpAddr)> = known.collect();
        let mut skipped = self.rtnl.neighbours().doing(reading)?;
        skipped.retain(|n| !known.contains(&(n.device, n.ip)));
        lists.neighbours.extend(skipped);
        Ok(observed(lists, wanted, kind))
    }
}

pub(super) fn reading() -> String {
    "read devices, routes, rules, neighbours and addresses".to_owned()
}

fn observed(lists: &Lists, wanted: &Kernel, kind: NetnsKind) -> Kernel {
    let links = lists.links.iter();
    let names: BTreeMap<u32, String> = links.map(|l| (l.index, l.name.clone())).collect();
    let routes = lists.routes.iter().filter(|route| route.is_ours());
    let routes = routes.filter_map(|route| route.planned(&names));
    let mut kernel = Kernel {
        next_hops: lists.next_hops.clone(),
        rules: lists.rules.iter().copied().collect(),
        routes: routes.collect(),
        ..Kernel::default()
    };
    kernel.routes.retain(|key, route| {
        wanted.routes.contains_key(key) || device_of(route).is_none_or(|d| !is_container_veth(d))
    });

    for neighbour in &lists.neighbours {
        let Some(name) = names.get(&neighbour.device) else {
            continue;
        };
        let key = (name.clone(), neighbour.ip);
        if wanted.neighbours.contains_key(&key) || is_ours(name, kind) {
            kernel.neighbours.insert(key, neighbour.mac);
        }
    }

    for entry in &lists.forwarding {
        if let Some(name) = names.get(&entry.device) {
            let key = (name.clone(), entry.mac);
            kernel.forwarding.insert(key, entry.to);
        }
    }

    for address in &lists.addresses {
        let Some(name) = names.get(&address.device) else {
            continue;
        };
        let key = (name.clone(), address.net);
        let removable = is_ours(name, kind) && !made_by_kernel(address.net.addr());
        if wanted.addresses.contains(&key) || removable {
            kernel.addresses.insert(key);
        }
    }
    kernel
}

/// Whether a neighbour or address on this device may be removed if the plan does not have it. Never
/// on a container's interface: a plan may be older than the interface, and the kernel removes
/// everything on it together with it.
fn is_ours(device: &str, kind: NetnsKind) -> bool {
    match kind {
        NetnsKind::Weft => !is_container_veth(device),
        NetnsKind::Host => [HOST_VETH, LOOP_VETH].contains(&device),
        NetnsKind::Container => false,
    }
}

pub(crate) fn is_container_veth(device: &str) -> bool {
    device.starts_with(VETH_PREFIX) && device != RETRY_VETH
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

/// Returns the devices that the objects need, each as often as it is needed.
fn devices(kernel: &Kernel) -> impl Iterator<Item = &str> {
    let hops = kernel.next_hops.values().map(|h| h.device.as_str());
    let routes = kernel.routes.values().filter_map(device_of);
    let neighbours = kernel.neighbours.keys().map(|k| k.0.as_str());
    let addresses = kernel
        .addresses
        .iter()
        .map(|a: &(String, IpNet)| a.0.as_str());
    hops.chain(routes).chain(neighbours).chain(addresses)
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
