//! Errors when starting the carrier.

use std::io;

/// A failed start. No thread runs. A TAP that was already created remains, and the next start
/// adopts it.
#[derive(Debug, thiserror::Error)]
pub enum CarrierError {
    #[error("UDP port {port} is in use by another program; choose another port with --port")]
    PortTaken { port: u16 },
    #[error("can't open UDP port {port}")]
    Bind {
        port: u16,
        #[source]
        source: io::Error,
    },
    #[error("TCP port {port} is in use by another program; choose another port with --tcp-port")]
    TcpPortTaken { port: u16 },
    #[error("can't listen on TCP port {port}")]
    Listen {
        port: u16,
        #[source]
        source: io::Error,
    },
    #[error("can't enter weft's network namespace")]
    Netns(#[source] io::Error),
    /// The kernel has no TUN/TAP support, or this process may not use it.
    #[error(
        "can't open /dev/net/tun: the kernel needs CONFIG_TUN, and weft needs the capability \
         CAP_NET_ADMIN"
    )]
    NoTun(#[source] io::Error),
    #[error("can't set up the TAP {name} ({step})")]
    Tap {
        name: String,
        /// The step that failed.
        step: &'static str,
        #[source]
        source: io::Error,
    },
    /// A thread or its event counter could not be created.
    #[error("can't start the packet threads")]
    Threads(#[source] io::Error),
}
