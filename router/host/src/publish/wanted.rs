//! Published ports of a view as this host should serve them, without those that it may not publish.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use weft_model::objects::{PUBLISHED_TWICE, Published};
use weft_model::reach;
use weft_model::view::View;

use crate::config::allowed::Allowed;

/// Longest port range for which the host's firewall can apply, because each port needs its own
/// listener.
const MAX_RELAYED: u16 = 256;

/// Published ports with their targets.
pub(super) struct Wanted {
    pub(super) single: BTreeMap<Published, SocketAddr>,
    pub(super) ranges: BTreeMap<Published, IpAddr>,
}

impl Wanted {
    pub(super) fn of(view: &View) -> Self {
        let mut wanted = Self {
            single: BTreeMap::new(),
            ranges: BTreeMap::new(),
        };
        for (port, (service, forwarded)) in reach::published(view) {
            let vip = IpAddr::V4(service.vip);
            if !port.addr.is_none_or(is_here) {
                continue;
            }
            if port.is_range() {
                wanted.ranges.insert(port, vip);
            } else {
                wanted.single.insert(port, (vip, forwarded.port).into());
            }
        }
        wanted
    }

    /// Removes ports that this host does not allow, and returns them with the reason.
    pub(super) fn leave_out(
        &mut self,
        allowed: &Allowed,
        at: Option<&BTreeSet<IpAddr>>,
    ) -> Vec<(Published, String)> {
        let is_allowed = |port: &Published| {
            allowed.has(port.span())
                && port
                    .addr
                    .is_none_or(|addr| at.is_none_or(|at| at.contains(&addr)))
        };

        let mut left_out = Vec::new();
        for range in self.ranges.keys().filter(|range| !is_allowed(range)) {
            let why = not_allowed(&format!("the whole range {}", range.span()));
            left_out.push((first_of(range), why));
        }
        for port in self.single.keys().filter(|port| !is_allowed(port)) {
            left_out.push((*port, not_allowed("it")));
        }

        self.ranges.retain(|range, _| is_allowed(range));
        self.single.retain(|port, _| is_allowed(port));
        left_out
    }

    /// Removes containers' single ports at all addresses that would take an address from a created
    /// service, and returns them with the reason. The kernel does not let both have a listener.
    ///
    /// Hosts without that address accept such a container. Between other publishers, reservations
    /// decide. The service's own backends keep their ports.
    pub(super) fn give_way(&mut self, view: &View) -> Vec<(Published, String)> {
        let published = reach::published(view);
        let of_created: Vec<_> = published
            .iter()
            .filter(|(port, (service, _))| service.is_created() && port.addr.is_some_and(is_here))
            .collect();

        let mut left_out = Vec::new();
        for (port, (group, _)) in &published {
            if port.addr.is_some() || !group.is_of_containers() {
                continue;
            }

            let is_in_the_way = of_created.iter().any(|(ports, (service, _))| {
                ports.span().has(port.proto, port.port)
                    && !view.selected(group).iter().all(|e| service.selects(e))
            });
            if is_in_the_way && self.single.remove(port).is_some() {
                left_out.push((*port, PUBLISHED_TWICE.to_owned()));
            }
        }
        left_out
    }

    /// Replaces listeners for all addresses by one for each of these. Returns the replaced ones.
    pub(super) fn split(&mut self, at: Option<&BTreeSet<IpAddr>>) -> BTreeSet<Published> {
        let mut replaced = BTreeSet::new();
        for (port, target) in std::mem::take(&mut self.single) {
            for listener in listeners(port, at) {
                self.single.insert(listener, target);
            }
            if port.addr.is_none() && at.is_some() {
                replaced.insert(port);
            }
        }
        replaced
    }

    /// Replaces ranges by listeners for each port. Returns ranges that are too long.
    pub(super) fn one_by_one(&mut self) -> Vec<(Published, String)> {
        let mut left_out = Vec::new();
        for (range, vip) in std::mem::take(&mut self.ranges) {
            if range.count > MAX_RELAYED {
                let why = format!(
                    "no program, but with --respect-firewall, a range can have at most \
                     {MAX_RELAYED} ports"
                );
                left_out.push((first_of(&range), why));
                continue;
            }

            for port in range.span().first..=range.span().last {
                let single = Published::one(range.proto, range.addr, port);
                self.single.insert(single, (vip, port).into());
            }
        }
        left_out
    }
}

fn not_allowed(ports: &str) -> String {
    format!("no program, but [publish] in its weft.toml does not allow {ports}")
}

/// First port of a range. Conflicts are reported for single ports.
fn first_of(range: &Published) -> Published {
    Published::one(range.proto, range.addr, range.port)
}

/// Returns the listeners that a published port needs: one for all addresses, or one for each
/// address in `at`.
pub(crate) fn listeners(port: Published, at: Option<&BTreeSet<IpAddr>>) -> Vec<Published> {
    match (port.addr, at) {
        (None, Some(at)) => at
            .iter()
            .map(|ip| Published {
                addr: Some(*ip),
                ..port
            })
            .collect(),
        _ => vec![port],
    }
}

/// Whether the address belongs to this host. Ports published at other hosts' addresses are served
/// there.
pub fn is_here(addr: IpAddr) -> bool {
    let switch = match addr {
        IpAddr::V4(_) => "/proc/sys/net/ipv4/ip_nonlocal_bind",
        IpAddr::V6(_) => "/proc/sys/net/ipv6/ip_nonlocal_bind",
    };
    let bound = UdpSocket::bind((addr, 0));
    if bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable) {
        return false;
    }

    // With this switch, which is common beside keepalived, the kernel binds any address.
    let binds_any = std::fs::read(switch).is_ok_and(|value| !value.starts_with(b"0"));
    !binds_any || addr.is_loopback() || is_on_interface(addr)
}

fn is_on_interface(addr: IpAddr) -> bool {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    all.filter_map(|interface| interface.address)
        .any(|own| match addr {
            IpAddr::V4(ip) => own.as_sockaddr_in().is_some_and(|own| own.ip() == ip),
            IpAddr::V6(ip) => own.as_sockaddr_in6().is_some_and(|own| own.ip() == ip),
        })
}
