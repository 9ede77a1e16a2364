//! Finds out where the plan sends packets with a given destination.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use weft_model::{Proto, ports};

use crate::balance::Balance;
use crate::plan::LbPlan;

impl LbPlan {
    /// Returns the backends for an address, and their port.
    pub(crate) fn frontend(&self, proto: Proto, to: SocketAddr) -> Option<(&Balance, u16)> {
        let (vip, port) = self.vip_and_port(proto, to)?;
        self.balance(vip, proto, port)
    }

    pub(crate) fn vip_and_port(&self, proto: Proto, to: SocketAddr) -> Option<(Ipv4Addr, u16)> {
        match self.inside(to.ip()).filter(|ip| self.is_virtual(*ip)) {
            Some(vip) => Some((vip, to.port())),
            None => self.published(proto, to),
        }
    }

    /// Returns the VIP and port behind a published port of this host.
    pub(crate) fn published(&self, proto: Proto, to: SocketAddr) -> Option<(Ipv4Addr, u16)> {
        let mut exceptions = self.exceptions.iter();
        let is_closed =
            exceptions.any(|at| at.addr == Some(to.ip()) && at.span().has(proto, to.port()));
        if is_closed || !self.serves_at(to.ip()) {
            return None;
        }

        let at = ports::published_at(&self.published, to.ip(), proto, to.port())?;
        Some((at.vip, if at.is_range() { to.port() } else { at.port }))
    }

    pub(crate) fn is_virtual(&self, ip: Ipv4Addr) -> bool {
        self.plan.vips().contains(&ip)
    }

    /// Returns the IPv4 address that corresponds to an address of the cluster.
    pub(crate) fn inside(&self, ip: IpAddr) -> Option<Ipv4Addr> {
        match ip {
            IpAddr::V4(ip) => self.plan.range.contains(&ip).then_some(ip),
            IpAddr::V6(ip) => self.plan.v4_of(ip),
        }
    }
}
