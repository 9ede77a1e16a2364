//! DNS over TCP (RFC 7766).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_server::net::xfer::Protocol;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::counters::count;
use crate::framing::{read, write};
use crate::limits::{Limits, Slots};
use crate::pipeline::{Direct, Pipeline};

/// Longest query in bytes; a name and some EDNS options need far less.
pub(crate) const MAX_QUERY: u16 = 4096;
/// Pause after an accept that failed for lack of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves one listener until the sender of `stop` is dropped. Returns the connections that are
/// still open.
pub(crate) async fn listen(
    listener: TcpListener,
    pipeline: Arc<Pipeline<Direct>>,
    slots: Arc<Slots>,
    limits: Limits,
    stop: watch::Receiver<()>,
) -> JoinSet<()> {
    let serve = |stream, from: SocketAddr| {
        let Some(slot) = slots.take(from.ip()) else {
            count(&pipeline.resolver.counters.tcp_refused);
            return None;
        };

        let pipeline = pipeline.clone();
        Some(async move {
            // A broken connection affects only this client.
            let _ = converse(stream, from, &pipeline, limits.tcp_idle).await;
            drop(slot);
        })
    };
    accept(&listener, stop, serve).await
}

/// Accepts connections until the sender of `stop` is dropped, and returns those that are still
/// open. `serve` returns `None` to close a connection at once.
pub(crate) async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: &TcpListener,
    mut stop: watch::Receiver<()>,
    serve: impl Fn(TcpStream, SocketAddr) -> Option<F>,
) -> JoinSet<()> {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            _ = stop.changed() => return connections,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, from)) => {
                if let Some(connection) = serve(stream, from) {
                    connections.spawn(connection);
                }
            }
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn converse(
    mut stream: TcpStream,
    from: SocketAddr,
    pipeline: &Pipeline<Direct>,
    idle: Duration,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    loop {
        let Some(query) = timeout(idle, read(&mut stream, MAX_QUERY)).await?? else {
            return Ok(());
        };
        if !pipeline.resolver.admits(from) {
            return Ok(());
        }

        let Some(reply) = pipeline.reply(&query, from, Protocol::Tcp).await else {
            return Ok(());
        };
        timeout(idle, write(&mut stream, &reply.bytes)).await??;
        if reply.info.is_none() {
            return Ok(());
        }
    }
}
