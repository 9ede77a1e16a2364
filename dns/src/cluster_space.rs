//! Addresses that belong to the cluster. Parts of its range may be in use by others.

use std::net::IpAddr;

use ipnet::{Ipv4Net, Ipv6Net};
use weft_model::claims;
use weft_model::view::View;

#[derive(Clone, Debug)]
pub struct ClusterSpace {
    claimed: Vec<Ipv4Net>,
    range6: Ipv6Net,
}

impl ClusterSpace {
    pub fn of(view: &View) -> Self {
        Self {
            claimed: claims::claimed(view),
            range6: view.plan.range6(),
        }
    }

    /// Whether the address belongs to the cluster. IPv4-mapped IPv6 addresses count as IPv4.
    pub fn holds(&self, ip: IpAddr) -> bool {
        match ip.to_canonical() {
            IpAddr::V4(ip) => claims::holds(&self.claimed, ip),
            IpAddr::V6(ip) => self.range6.contains(&ip),
        }
    }
}
