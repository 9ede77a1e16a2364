//! Passes descriptors from one daemon to the next through the service manager.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use tracing::{debug, warn};
use weft_host::config::UpConfig;
use weft_host::containers::names_inside::Purpose;
use weft_host::publish::PortServer;
use weft_host::system::service_manager::{
    DNS_TCP, DNS_UDP, INSIDE, SHIELD, TAP, TCP, UDP4, UDP6, forget_listeners, store_published,
    stored,
};
use weft_model::Proto;
use weft_model::objects::Published;

use crate::handover::Inheritance;

/// File in the run directory with [`ListenerPorts`]. A socket does not know its published port if
/// podman has bound that.
const LISTENERS: &str = "listeners.json";
/// How long relayed requests may take to finish. New clients wait for this time too.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);

/// The published address and TCP port of each stored listener, by its inode.
type ListenerPorts = BTreeMap<u64, (Option<IpAddr>, u16)>;

/// Lets new clients of published ports queue for the next daemon, and waits for the accepted ones.
/// If no daemon follows, the service manager closes the listeners.
pub(super) async fn leave_ports(ports: PortServer, run_dir: &Path) {
    if let Err(error) = store_listeners(&ports, run_dir) {
        warn!(%error, "published ports refuse this host's programs until the next start");
    }

    let relays = ports.relays();
    drop(ports);
    let _ = tokio::time::timeout(RELAY_TIMEOUT, relays.ended()).await;
}

fn store_listeners(ports: &PortServer, run_dir: &Path) -> io::Result<()> {
    let mut listeners = ports.descriptors()?;
    listeners.retain(|place, _| place.proto == Proto::Tcp);

    let places = listeners.iter();
    let places: ListenerPorts = places
        .filter_map(|(place, fd)| Some((inode(fd)?, (place.addr, place.port))))
        .collect();
    fs::write(run_dir.join(LISTENERS), serde_json::to_vec(&places)?)?;
    listeners.values().for_each(store_published);
    Ok(())
}

/// Without a readable file, the carrier closes the listeners, and their ports are bound again.
fn take_listener_ports(run_dir: &Path) -> ListenerPorts {
    let path = run_dir.join(LISTENERS);
    let bytes = fs::read(&path).unwrap_or_default();
    let _ = fs::remove_file(path);
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn inode(socket: &OwnedFd) -> Option<u64> {
    Some(nix::sys::stat::fstat(socket).ok()?.st_ino)
}

pub(super) fn from_service_manager(config: &UpConfig) -> Inheritance {
    let published = take_listener_ports(&config.run_dir);
    let mut found = Inheritance::default();
    let carrier = &mut found.carrier;

    for (name, fd) in stored() {
        match (fd, name.as_str()) {
            (Ok(fd), TAP) => carrier.taps.push(fd),
            (Ok(fd), UDP4) => carrier.v4 = Some(fd),
            (Ok(fd), UDP6) => carrier.v6 = Some(fd),
            (Ok(fd), TCP) => match inode(&fd).and_then(|inode| published.get(&inode)) {
                Some(&(addr, port)) => {
                    found
                        .placeholders
                        .insert(Published::one(Proto::Tcp, addr, port), fd);
                }
                None => carrier.tcp.push(fd),
            },
            (Ok(fd), SHIELD) => found.shield = Some(fd),
            (Ok(fd), DNS_UDP) => found.dns_udp.push(fd),
            (Ok(fd), DNS_TCP) => found.dns_tcp.push(fd),
            (Ok(fd), name) if name.starts_with(INSIDE) => match Purpose::of(&fd) {
                Ok(purpose) => found.inside.push((purpose, fd)),
                Err(error) => {
                    warn!(%error, name, "can't use a descriptor from the service manager")
                }
            },
            (Ok(_), name) => debug!(name, "the service manager passed something unknown"),
            (Err(error), name) => {
                warn!(%error, name, "can't use a descriptor from the service manager");
            }
        }
    }

    // If this start fails, nothing would accept their clients.
    if !found.placeholders.is_empty() {
        forget_listeners();
    }
    // The carrier gets its port, also if that was published before.
    found
        .placeholders
        .retain(|place, _| Some(place.port) != config.options.tcp_port);
    found
}
