//! Sends to each peer from several source ports. Some clouds limit the rate of each flow between
//! two addresses and ports, and switches and network cards spread flows over links and queues. An
//! inner flow always uses the same port, so its packets stay in order. Peers reply to the main
//! port. An additional port is only used after the peer has replied to an echo request from it
//! (`path/trial.rs`), because a NAT or firewall may block it.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::atomic::{AtomicU8, Ordering};

use crate::socket::udp::UdpPort;

/// Maximum number of source ports, including the main port. More would not increase throughput.
pub const MAX_SOURCE_PORTS: u8 = 4;

/// Additional ports that reach a peer. Bit n stands for port n + 1.
#[derive(Debug, Default)]
pub(crate) struct ProvenPorts(AtomicU8);

impl ProvenPorts {
    pub(crate) fn set(&self, ports: u8) {
        self.0.store(ports, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns the number of ports in use, including the main port.
    pub(crate) fn count(&self) -> u8 {
        1 + self.get().count_ones() as u8
    }

    /// Returns the port for a flow. `hash` is only called if there is a choice.
    pub(crate) fn pick(&self, hash: impl FnOnce() -> u32) -> u8 {
        let proven = self.get();
        if proven == 0 {
            return 0;
        }

        let choices = u64::from(self.count());
        let nth = ((u64::from(hash()) * choices) >> 32) as usize;
        let mut further = (0..8).filter(|bit| proven >> bit & 1 == 1);
        // The first choice is the main port.
        let bit = nth.checked_sub(1).and_then(|nth| further.nth(nth));
        bit.map_or(0, |bit| bit + 1)
    }
}

/// An additional port, with a socket for each IP version of the host.
#[derive(Debug)]
pub(crate) struct SourcePort {
    pub(crate) v4: UdpPort,
    pub(crate) v6: Option<UdpPort>,
}

impl SourcePort {
    /// Opens any free port on these addresses.
    pub(crate) fn open(v4: Ipv4Addr, v6: Option<Ipv6Addr>) -> io::Result<Self> {
        Ok(Self {
            v4: UdpPort::bind((v4, 0).into(), None)?,
            v6: v6
                .map(|v6| UdpPort::bind((v6, 0).into(), None))
                .transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flows_are_spread_over_proven_ports_only() {
        let proven = ProvenPorts::default();
        assert_eq!(proven.count(), 1);
        assert_eq!(proven.pick(|| panic!("there is no choice")), 0);
        proven.set(0b101);
        assert_eq!(proven.count(), 3);
        let third = u32::MAX / 3;
        let picked = [0, third / 2, third + 2, 2 * third + 2, u32::MAX].map(|h| proven.pick(|| h));
        assert_eq!(picked, [0, 0, 1, 3, 3]);
    }
}
