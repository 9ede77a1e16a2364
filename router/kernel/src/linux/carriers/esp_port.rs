//! The UDP port for ESP through NATs. The kernel itself decapsulates the packets (RFC 3948).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use weft_model::layout::ESP_UDP_PORT;

use crate::error::{Doing, Result};
use crate::linux::machine::host::Host;
use crate::linux::system::{sys, sysctl};

/// The open port. It is closed when this value is dropped.
#[derive(Debug)]
pub struct EspPort {
    _sockets: Vec<OwnedFd>,
}

impl Host {
    /// Opens the port. A previous daemon may still have it open.
    ///
    /// # Errors
    /// Another program uses the port.
    pub fn open_esp_port(&self) -> Result<EspPort> {
        let sockets = self.run(open_all)?;
        let sockets = sockets.doing(|| format!("open UDP port {ESP_UDP_PORT} for ESP"))?;
        Ok(EspPort { _sockets: sockets })
    }
}

/// Opens one socket for each IP version that the kernel supports.
fn open_all() -> io::Result<Vec<OwnedFd>> {
    let mut sockets = vec![open(Ipv4Addr::UNSPECIFIED.into())?];
    if sysctl::ipv6_available() {
        sockets.push(open(Ipv6Addr::UNSPECIFIED.into())?);
    }
    Ok(sockets)
}

fn open(any: IpAddr) -> io::Result<OwnedFd> {
    let any = SocketAddr::new(any, ESP_UDP_PORT);
    let socket = Socket::new(Domain::for_address(any), Type::DGRAM, Some(Protocol::UDP))?;
    if any.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Lets only processes of the same user share the port (socket(7)).
    socket.set_reuse_port(true)?;
    // Packets other than ESP are never read.
    socket.set_recv_buffer_size(0)?;
    sys::encapsulate_esp(socket.as_fd())?;

    socket.bind(&SockAddr::from(any))?;
    Ok(socket.into())
}
