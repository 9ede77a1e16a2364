//! Sockets at one loopback port for UDP and TCP.

use tokio::net::{TcpListener, UdpSocket};
use weft_dns::Sockets;

/// The kernel selects a port that is free for UDP, but another test may use it for TCP.
pub(crate) fn sockets() -> Sockets {
    let bind = |_| Sockets::bind(&[[127, 0, 0, 1].into()], 0).ok();
    (0..100).find_map(bind).expect("a port is free for both")
}

/// The same for a server that a test plays.
pub(crate) fn async_sockets() -> (UdpSocket, TcpListener) {
    let mut sockets = sockets();
    let (udp, tcp) = (sockets.udp.remove(0), sockets.tcp.remove(0));
    udp.set_nonblocking(true).unwrap();
    tcp.set_nonblocking(true).unwrap();
    (udp.try_into().unwrap(), tcp.try_into().unwrap())
}
