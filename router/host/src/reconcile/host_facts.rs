//! Addresses of this host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use weft_kernel::Host;

use crate::config::UpConfig;
use crate::host_names::OwnNames;

/// Returns the host's own addresses, or none on errors; they are read again every few seconds.
pub fn addresses(host: &Host) -> Vec<IpAddr> {
    host.addresses().unwrap_or_default()
}

/// Returns the address of Docker's default bridge, which is down while it has no containers.
pub fn docker_bridge() -> Option<Ipv4Addr> {
    let all = nix::ifaddrs::getifaddrs().ok()?;
    let mut own = all.filter(|found| found.interface_name == "docker0");
    own.find_map(|found| Some(found.address?.as_sockaddr_in()?.ip()))
}

/// Returns addresses at which peers may reach this host: configured ones, those of its DNS names,
/// and those of its interfaces.
pub fn underlay(config: &UpConfig, names: &OwnNames, host: &Host) -> Vec<SocketAddr> {
    let mut found = config.advertise.clone();
    found.extend(names.addresses());
    for ip in addresses(host) {
        let addr = SocketAddr::new(ip, config.port);
        if !found.contains(&addr) {
            found.push(addr);
        }
    }
    found
}

/// Whether this process runs in a user namespace, as in an unprivileged container.
pub(crate) fn in_user_namespace() -> bool {
    // In the initial user namespace, all ids are mapped to themselves (user_namespaces(7)).
    let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    !map.is_empty() && !map.split_whitespace().eq(["0", "0", "4294967295"])
}
