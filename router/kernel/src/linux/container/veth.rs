//! veth pairs between weft's network namespace and the containers.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, BorrowedFd};

use weft_model::host::{LocalVeth, Tracked};
use weft_model::layout::{DEVICE_MTU, GATEWAY_MAC, container_mac};
use weft_model::objects::{Limits, NetworkView};
use weft_model::{AddressPlan, EndpointId, Proto};

use crate::error::{Doing, KernelError, Result};
use crate::linux::container::limits;
use crate::linux::container::routes::apply_routes;
use crate::linux::namespace::apply::Namespace;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::conntrack;
use crate::linux::netlink::rtnl::{Rtnl, VethEnd};
use crate::linux::system::netns::inside;
use crate::linux::system::sysctl;
use crate::plan::container_routes::RoutedBy;
use crate::plan::{plan_veth, veth_name};

/// Parameters of a new container interface.
#[derive(Clone, Copy, Debug)]
pub struct VethSpec<'a> {
    pub id: EndpointId,
    /// IPv4 address. The MAC and the IPv6 address are derived from it.
    pub ip: Ipv4Addr,
    /// The container's namespace, from [`crate::open_netns`].
    pub target: BorrowedFd<'a>,
    /// Name of the interface in the container.
    pub ifname: &'a str,
    pub addresses: &'a AddressPlan,
    pub networks: &'a [NetworkView],
    pub limits: Limits,
}

/// An attached container interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachedVeth {
    /// Name of the veth's other end, in weft's namespace.
    pub veth: String,
    /// MAC address of the container's end.
    pub mac: [u8; 6],
    /// IPv6 address in the container. `None` if the kernel has no IPv6.
    pub ip6: Option<Ipv6Addr>,
    pub mtu: u32,
}

impl WeftNetns {
    /// Attaches a container: creates the veth pair, with addresses, routes and permanent neighbours
    /// at both ends. If a step fails, everything is removed again.
    ///
    /// The packet filter drops everything from the new interface until it has been applied with the
    /// interface in [`weft_model::host::LocalFacts::veths`].
    pub fn attach(&self, spec: &VethSpec<'_>) -> Result<AttachedVeth> {
        check_ifname(spec.ifname)?;
        let veth = veth_name(&spec.id);
        let ipv6 = sysctl::ipv6_available();
        self.create_veth(spec, &veth)?;

        let attached = self
            .set_up_near_end(spec, &veth, ipv6)
            .and_then(|()| set_up_far_end(spec, ipv6))
            .and_then(|()| self.finish_veth(spec, &veth, ipv6));
        if let Err(error) = attached {
            let _ = self.detach(&spec.id);
            return Err(error);
        }

        Ok(AttachedVeth {
            veth,
            mac: container_mac(spec.ip),
            ip6: ipv6.then(|| spec.addresses.v6(spec.ip)),
            mtu: DEVICE_MTU,
        })
    }

    fn create_veth(&self, spec: &VethSpec<'_>, veth: &str) -> Result<()> {
        let taken = in_target(spec, |ns| {
            ns.rtnl
                .link(spec.ifname)
                .doing(|| "list the container's devices".into())
        })?;
        if taken.is_some() {
            return Err(KernelError::InterfaceExists(spec.ifname.to_owned()));
        }

        let near = VethEnd {
            name: veth,
            mac: GATEWAY_MAC,
            namespace: None,
        };
        let far = VethEnd {
            name: spec.ifname,
            mac: container_mac(spec.ip),
            namespace: Some(spec.target),
        };

        self.with(|ns| {
            let existing = ns.rtnl.link(veth).doing(|| format!("find {veth}"))?;
            if existing.is_some() {
                return Err(KernelError::Attached(spec.id));
            }
            ns.rtnl
                .add_veth(&near, &far, DEVICE_MTU)
                .doing(|| format!("create the interface {veth}"))
        })
    }

    /// Applies limits and sysctls, and then sets the interface up. So it never sends a router
    /// solicitation or gets an automatic address.
    fn set_up_near_end(&self, spec: &VethSpec<'_>, veth: &str, ipv6: bool) -> Result<()> {
        self.with(|ns| {
            limits::limit(ns, veth, spec.limits)?;
            set_veth_sysctls(veth, ipv6).doing(|| format!("set the sysctls of {veth}"))?;
            up(&ns.rtnl, veth).doing(|| format!("set {veth} up for {}", spec.ip))?;
            Ok(())
        })
    }

    fn finish_veth(&self, spec: &VethSpec<'_>, veth: &str, ipv6: bool) -> Result<()> {
        let local = LocalVeth {
            id: spec.id,
            ip: spec.ip,
        };
        let wanted = plan_veth(spec.addresses, ipv6, &local);
        self.with(|ns| {
            ns.put(&wanted)?;
            ns.rtnl
                .wait_running(veth)
                .doing(|| format!("wait until {veth} has carrier"))
        })?;

        in_target(spec, |ns| {
            ns.rtnl
                .wait_running(spec.ifname)
                .doing(|| format!("wait until {} has carrier in the container", spec.ifname))
        })?;
        tracing::debug!(veth, ip = %spec.ip, "attached");
        Ok(())
    }

    /// Removes both ends of a container's interface. Succeeds if it no longer exists.
    pub fn detach(&self, id: &EndpointId) -> Result<()> {
        let veth = veth_name(id);
        self.with(|ns| {
            ns.rtnl
                .delete_link(&veth)
                .doing(|| format!("delete the interface {veth}"))?;
            limits::forget(ns, &veth)
        })
    }

    /// Deletes the tracked connections of removed addresses, so that clients that reuse their ports
    /// are balanced again.
    pub fn forget_connections(&self, gone: &[IpAddr]) -> Result<conntrack::Forgotten> {
        self.run(|| conntrack::forget(gone))?
            .doing(|| "delete tracked connections of removed containers".into())
    }

    /// Deletes the tracked TCP and UDP flows for which `is_stale` returns true, so that their next
    /// packet is balanced again. Returns them.
    pub fn forget_flows(&self, is_stale: impl Fn(&Tracked) -> bool + Send) -> Result<Vec<Tracked>> {
        self.run(|| conntrack::forget_flows(is_stale))?
            .doing(|| "delete tracked flows to former backends".into())
    }

    /// Counts the open connections in weft's namespace by their clients' addresses, unless it
    /// tracks fewer than `min`.
    pub fn open_by_client(&self, min: usize) -> Result<BTreeMap<IpAddr, usize>> {
        self.run(|| conntrack::open_by_client(min))?
            .doing(|| "count the connections in weft's network namespace".into())
    }

    /// Returns the UDP flows tracked in weft's namespace.
    pub fn datagrams(&self) -> Result<Vec<Tracked>> {
        self.flows(Proto::Udp)
    }

    /// Returns the flows of one protocol that are tracked in weft's namespace.
    pub fn flows(&self, proto: Proto) -> Result<Vec<Tracked>> {
        self.run(|| conntrack::flows(proto))?
            .doing(|| "list the tracked flows in weft's network namespace".into())
    }

    /// Returns the UDP flows that have got a reply, and have had a packet in the last `seconds`.
    pub fn active_udp_flows(&self, seconds: u32) -> Result<Vec<Tracked>> {
        self.run(|| conntrack::active_udp_flows(seconds))?
            .doing(|| "list the UDP flows in weft's network namespace".into())
    }

    /// Checks that the container's interface is intact at both ends.
    pub fn check(&self, spec: &VethSpec<'_>) -> Result<()> {
        let broken = |missing| KernelError::Broken {
            id: spec.id,
            missing,
        };

        let veth = veth_name(&spec.id);
        let seen = self.with(|ns| ns.rtnl.link(&veth).doing(|| format!("find {veth}")))?;
        match seen {
            None => return Err(broken("its interface in weft's network namespace is gone")),
            Some(link) if !link.carrier => return Err(broken("its interface is down")),
            Some(_) => {}
        }

        in_target(spec, |ns| {
            let missing = check_inside(&ns.rtnl, spec)
                .doing(|| "inspect the container's interfaces".into())?;
            missing.map_or(Ok(()), |missing| Err(broken(missing)))
        })
    }
}

fn check_ifname(name: &str) -> Result<()> {
    let is_valid = (1..=15).contains(&name.len())
        && !matches!(name, "." | ".." | "lo" | "all" | "default")
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'));
    if is_valid {
        Ok(())
    } else {
        Err(KernelError::InterfaceName(name.to_owned()))
    }
}

fn in_target<T: Send>(
    spec: &VethSpec<'_>,
    work: impl FnOnce(&Namespace) -> Result<T> + Send,
) -> Result<T> {
    inside(spec.target.as_fd(), || {
        work(&Namespace::open().doing(|| "open netlink in the container".into())?)
    })
    .doing(|| "enter the container's namespace".into())?
}

pub(crate) fn up(rtnl: &Rtnl, name: &str) -> io::Result<()> {
    match rtnl.link(name)? {
        Some(link) if link.up => Ok(()),
        Some(link) => rtnl.set_up(link.index),
        None => Err(io::Error::from_raw_os_error(libc::ENODEV)),
    }
}

pub(crate) fn set_veth_sysctls(veth: &str, ipv6: bool) -> io::Result<()> {
    sysctl::ensure(&format!("net/ipv4/conf/{veth}/rp_filter"), "0")?;
    if ipv6 {
        set_ipv6_sysctls(veth)?;
    }
    Ok(())
}

/// Enables IPv6 on the container's interface, because runtimes may disable it for all interfaces.
/// Router advertisements are ignored.
fn set_ipv6_sysctls(ifname: &str) -> io::Result<()> {
    for (switch, value) in [
        ("disable_ipv6", "0"),
        ("accept_ra", "0"),
        ("accept_redirects", "0"),
        ("accept_dad", "0"),
    ] {
        sysctl::ensure(&format!("net/ipv6/conf/{ifname}/{switch}"), value)?;
    }
    Ok(())
}

fn set_up_far_end(spec: &VethSpec<'_>, ipv6: bool) -> Result<()> {
    in_target(spec, |ns| {
        configure(&ns.rtnl, spec, ipv6).doing(|| {
            format!(
                "set up {} with {} inside the container",
                spec.ifname, spec.ip
            )
        })?;
        apply_routes(ns, spec.addresses, spec.networks, RoutedBy::Weft, |_| {
            Default::default()
        })
    })
}

fn configure(rtnl: &Rtnl, spec: &VethSpec<'_>, ipv6: bool) -> io::Result<()> {
    if ipv6 {
        set_ipv6_sysctls(spec.ifname)?;
    }
    up(rtnl, "lo")?;
    up(rtnl, spec.ifname)?;

    let link = rtnl
        .link(spec.ifname)?
        .ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))?;
    rtnl.add_address(link.index, IpAddr::from(spec.ip).into())?;
    if ipv6 {
        let ip = spec.addresses.v6(spec.ip);
        rtnl.add_address(link.index, IpAddr::from(ip).into())?;
    }
    Ok(())
}

fn check_inside(rtnl: &Rtnl, spec: &VethSpec<'_>) -> io::Result<Option<&'static str>> {
    let Some(link) = rtnl.link(spec.ifname)? else {
        return Ok(Some("its interface is gone"));
    };
    if link.mac != container_mac(spec.ip) {
        return Ok(Some("its interface has another MAC"));
    }

    let ips: Vec<IpAddr> = rtnl
        .addresses()?
        .iter()
        .filter(|address| address.device == link.index)
        .map(|address| address.net.addr())
        .collect();
    if !ips.contains(&spec.ip.into()) {
        return Ok(Some("its address is gone"));
    }
    if sysctl::ipv6_available() && !ips.contains(&spec.addresses.v6(spec.ip).into()) {
        return Ok(Some("its IPv6 address is gone"));
    }

    let routed = rtnl
        .routes(crate::state::Family::V4)?
        .iter()
        .any(|r| r.gateway.is_some() && r.device == Some(link.index));
    Ok((!routed).then_some("its route is gone"))
}
