//! Finds ports that answer without a listener, because rules in the container redirect them.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::net::TcpSocket;
use weft_model::Backoff;

use crate::system::probe::half_opening_socket;

/// The container is on this host, so it answers at once or never.
const TIMEOUT: Duration = Duration::from_millis(100);
const MAX_PORTS: usize = 16;
/// Pauses between tests while the listeners and the ports stay the same. Rules can change unnoticed.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The result of the last test.
#[derive(Default)]
pub(super) struct Redirects {
    sockets: Vec<SocketAddr>,
    tested: BTreeSet<u16>,
    found: BTreeSet<u16>,
    repetitions: u32,
    next: Option<Instant>,
}

impl Redirects {
    /// Returns those of the ports without a listener that accept connections.
    pub(super) async fn among(
        &mut self,
        ports: BTreeSet<u16>,
        ip: Ipv4Addr,
        sockets: &[SocketAddr],
    ) -> &BTreeSet<u16> {
        let has_news = self.sockets != sockets || self.tested != ports;
        if has_news || self.next.is_some_and(|next| next <= Instant::now()) {
            self.repetitions = if has_news {
                0
            } else {
                self.repetitions.saturating_add(1)
            };
            self.next = Some(Instant::now() + PAUSES.delay(self.repetitions));

            // A redirect needs a listener at another port.
            let candidates = ports.iter().filter(|_| !sockets.is_empty()).take(MAX_PORTS);
            let tests = candidates.map(|port| accepting((ip, *port).into()));
            self.found = join_all(tests).await.into_iter().flatten().collect();
            self.sockets = sockets.to_vec();
            self.tested = ports;
        }
        &self.found
    }
}

/// Returns the port if it accepts. The server sees no connection.
async fn accepting(to: SocketAddr) -> Option<u16> {
    let socket = half_opening_socket(to).ok()?;
    socket.set_nonblocking(true).ok()?;
    let connecting = TcpSocket::from_std_stream(socket.into()).connect(to);
    let connected = tokio::time::timeout(TIMEOUT, connecting).await.ok()?;
    connected.ok().map(|_| to.port())
}
