//! Takes over the descriptors that the service manager has stored for this daemon.

use tracing::{debug, warn};
use weft_host::containers::names_inside::Purpose;
use weft_host::system::service_manager::{
    DNS_TCP, DNS_UDP, INSIDE, SHIELD, TAP, TCP, UDP4, UDP6, stored,
};

use crate::handover::Inheritance;

pub(super) fn from_service_manager() -> Inheritance {
    let mut found = Inheritance::default();
    let carrier = &mut found.carrier;

    for (name, fd) in stored() {
        match (fd, name.as_str()) {
            (Ok(fd), TAP) => carrier.taps.push(fd),
            (Ok(fd), UDP4) => carrier.v4 = Some(fd),
            (Ok(fd), UDP6) => carrier.v6 = Some(fd),
            (Ok(fd), TCP) => carrier.tcp.push(fd),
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
    found
}
