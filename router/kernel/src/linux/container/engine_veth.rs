//! Container interfaces that a container engine moves into the container by itself, as Docker does
//! with interfaces from network drivers. weft creates the veth pair with one end in the host's
//! namespace. After the engine has moved that end, weft adds the settings that the engine does not
//! know.

use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};

use ipnet::IpNet;
use weft_model::host::LocalVeth;
use weft_model::layout::{DEVICE_MTU, GATEWAY_MAC, container_link_local, container_mac};
use weft_model::objects::{Limits, NetworkView};
use weft_model::{AddressPlan, EndpointId};

use crate::error::{Doing, Result};
use crate::linux::container::limits;
use crate::linux::container::routes::apply_routes;
use crate::linux::container::veth::{set_veth_sysctls, up};
use crate::linux::machine::host::Host;
use crate::linux::namespace::apply::Namespace;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::rtnl::VethEnd;
use crate::linux::system::netns::inside;
use crate::linux::system::sysctl;
use crate::plan::container_routes::RoutedBy;
use crate::plan::{plan_veth, veth_name};
use crate::state::Family;

/// Returns the name of the container's end while it is in the host's namespace.
fn waiting_name(id: &EndpointId) -> String {
    format!("we{}", &id.to_string()[..10])
}

impl WeftNetns {
    /// Creates the veth pair and returns the name of the end in the host's namespace, which is
    /// down. The engine only waits for this step; [`Self::set_up_engine_veth`] does the rest.
    pub fn create_engine_veth(
        &self,
        host: &Host,
        id: &EndpointId,
        ip: Ipv4Addr,
        limits: Limits,
    ) -> Result<String> {
        let veth = veth_name(id);
        let waiting = waiting_name(id);
        let far = VethEnd {
            name: &waiting,
            mac: container_mac(ip),
            namespace: Some(host.namespace()),
        };
        let near = VethEnd {
            name: &veth,
            mac: GATEWAY_MAC,
            namespace: None,
        };

        self.with(|ns| {
            let made = ns.rtnl.add_veth(&near, &far, DEVICE_MTU);
            made.doing(|| format!("create the interface {veth}"))?;
            limits::limit(ns, &veth, limits).inspect_err(|_| {
                // The engine shows the error, and does not start the container.
                let _ = ns.rtnl.delete_link(&veth);
            })
        })?;
        Ok(waiting)
    }

    /// Sets up the end in weft's namespace.
    pub fn set_up_engine_veth(
        &self,
        addresses: &AddressPlan,
        id: &EndpointId,
        ip: Ipv4Addr,
    ) -> Result<()> {
        let veth = veth_name(id);
        let ipv6 = sysctl::ipv6_available();
        let wanted = plan_veth(addresses, ipv6, &LocalVeth { id: *id, ip });

        self.with(|ns| {
            let doing = || format!("set up the interface {veth}");
            set_veth_sysctls(&veth, ipv6).doing(doing)?;
            up(&ns.rtnl, &veth).doing(doing)?;
            ns.put(&wanted)
        })
    }
}

/// Whether a container has no IPv6 on its loopback interface, which is Docker's test too.
pub fn has_ipv6_disabled(netns: &OwnedFd) -> Result<bool> {
    inside(netns.as_fd(), || !sysctl::ipv6_enabled("lo"))
        .doing(|| "enter the container's namespace".into())
}

/// Disables IPv6 on the container's interface with this address.
pub fn disable_ipv6(netns: &OwnedFd, ip: Ipv4Addr) -> Result<()> {
    let doing = || format!("disable IPv6 on the interface with {ip} in the container");
    inside(netns.as_fd(), || {
        let ns = Namespace::open().doing(doing)?;
        let assigned = ns.rtnl.addresses().doing(doing)?;
        let own = assigned.iter().find(|address| address.net.addr() == ip);
        let links = ns.rtnl.links().doing(doing)?;
        let link = own.and_then(|own| links.iter().find(|link| link.index == own.device));
        if let Some(link) = link {
            let switch = format!("net/ipv6/conf/{}/disable_ipv6", link.name);
            sysctl::ensure(&switch, "1").doing(doing)?;
        }
        Ok(())
    })
    .doing(doing)?
}

/// Adds the settings that engines don't make: permanent neighbours, the route to virtual IPs, and
/// routes for replies. Returns the interface's name in the container, or `None` if it does not
/// exist yet, is down, or is not ready for another MAC address.
pub fn complete_engine_veth(
    netns: &OwnedFd,
    addresses: &AddressPlan,
    networks: &[NetworkView],
    ip: Ipv4Addr,
) -> Result<Option<String>> {
    let doing = || format!("configure the interface with {ip} in the container");
    inside(netns.as_fd(), || {
        let ns = Namespace::open().doing(doing)?;
        let links = ns.rtnl.links().doing(doing)?;
        let mac = container_mac(ip);
        let assigned = ns.rtnl.addresses().doing(doing)?;
        let own = assigned.iter().filter(|address| address.net.addr() == ip);
        let devices: Vec<u32> = own.map(|address| address.device).collect();
        let mut of_weft = links.iter().filter(|link| link.mac.starts_with(&mac[..2]));
        let Some(link) = of_weft.find(|link| link.up && devices.contains(&link.index)) else {
            return Ok(None);
        };

        // The container's settings were copied from one with another address.
        if link.mac != mac
            && let [_, _, a, b, c, d] = link.mac[..]
        {
            // Docker 28 announces the old address before it adds the gateway's routes, and fails the
            // start if the address has changed by then.
            let routes = ns.rtnl.routes_of(link.index, Family::V4).doing(doing)?;
            if routes.iter().all(|route| route.gateway.is_none()) {
                return Ok(None);
            }

            ns.rtnl.set_mac(link.index, mac).doing(doing)?;
            let link_local = |ip| IpNet::new_assert(container_link_local(ip).into(), 64);
            if assigned
                .iter()
                .any(|one| one.device == link.index && one.net.addr().is_ipv6())
            {
                ns.rtnl
                    .delete_address(link.index, link_local(Ipv4Addr::new(a, b, c, d)))
                    .doing(doing)?;
                ns.rtnl
                    .add_address(link.index, link_local(ip))
                    .doing(doing)?;
            }
        }

        apply_routes(&ns, addresses, networks, RoutedBy::Engine, |_| {
            Default::default()
        })?;
        Ok(Some(link.name.clone()))
    })
    .doing(doing)?
}
