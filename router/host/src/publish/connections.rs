//! Relays the TCP connections that reach the listener of a published port.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tracing::debug;

use super::relays::{PortLimit, Relays, carry, reset};
use super::targets::{Targets, is_own_program};
use super::vacancy::Vacancy;

/// Timeout for connecting to the virtual IP.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval for checking whether an unknown program still has the port.
const PROGRAM_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) enum Destination {
    /// The target of the address to which the client connected.
    ByAddress(watch::Receiver<Targets>, Vacancy),
    /// The port to which the client connected before the redirection, at this virtual IP.
    SamePort(IpAddr),
}

impl Destination {
    async fn connect(&self, client: &TcpStream) -> io::Result<TcpStream> {
        if !is_own_program(client.peer_addr()?.ip()) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let to = client.local_addr()?;
        let target = match self {
            Self::SamePort(ip) => (*ip, original_port(client)?).into(),
            Self::ByAddress(targets, vacancy) => {
                // If the program is podman with a new replica, the client only has to wait.
                while vacancy.report_program() {
                    tokio::time::sleep(PROGRAM_INTERVAL).await;
                    let is_closed = targets.has_changed().is_err();
                    if is_closed {
                        return Err(io::ErrorKind::ConnectionRefused.into());
                    }
                }

                let target = targets.borrow().at(Some(to.ip().to_canonical()));
                target.ok_or(io::ErrorKind::ConnectionRefused)?
            }
        };
        TcpStream::connect(target).await
    }
}

/// Returns the port that the client connected to, before the redirection to the daemon. Connection
/// tracking has it under the client's IP version.
fn original_port(client: &TcpStream) -> io::Result<u16> {
    let port = match client.peer_addr()?.ip().to_canonical() {
        IpAddr::V4(_) => getsockopt(client, sockopt::OriginalDst)?.sin_port,
        IpAddr::V6(_) => getsockopt(client, sockopt::Ip6tOriginalDst)?.sin6_port,
    };
    Ok(u16::from_be(port))
}

pub(super) async fn relay_all(
    listener: TcpListener,
    destination: Destination,
    relays: Relays,
    limit: PortLimit,
) {
    let at = listener.local_addr().ok();
    let relay = move |client| {
        let relaying = relay(client, destination.clone());
        async move {
            if let Err(error) = relaying.await {
                debug!(%error, ?at, "can't relay a connection");
            }
        }
    };
    relays.accept_all(listener, limit, relay).await;
}

async fn relay(client: TcpStream, destination: Destination) -> io::Result<()> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, destination.connect(&client)).await;
    match connected.unwrap_or_else(|late| Err(late.into())) {
        Ok(server) => carry(client, server).await,
        Err(error) => {
            reset(&client);
            Err(error)
        }
    }
}
