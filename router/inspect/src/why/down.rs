//! Finds out why a host is down: it is off, weft is not running there, or the network blocks UDP.

use std::net::SocketAddr;

use tokio::task::spawn_blocking;
use weft_host::rows::describe_path;
use weft_host::system::probe::{self, Outcome};
use weft_model::Proto;
use weft_model::control::PeerRow;
use weft_model::diagnostics::Step;
use weft_model::reach::Traffic;
use weft_model::view::View;

use super::Tracer;
use super::fault::Fault;
use super::stage::Stage;

/// Number of the host's addresses that are tried.
const MAX_ADDRESSES: usize = 3;

/// Adds the reason and the time to the step of a host that is down.
pub(super) async fn explain(tracer: &Tracer, view: &View, step: Step) -> Step {
    let host = step.place.clone();
    let since = tracer.event_log.down_since(&host);
    let peers = tracer.peers(view).await;
    let Some(row) = peers.iter().find(|row| row.name.as_str() == host) else {
        return Step { since, ..step };
    };

    if row.too_old {
        return Fault::HostTooOld { host }.since(Stage::Path, step.place, since);
    }

    let addresses: Vec<SocketAddr> = udp_addresses(row).take(MAX_ADDRESSES).collect();
    let here = tracer.host.clone();
    let probing = spawn_blocking(move || here.run(|| probe_addresses(&addresses)));

    let tried = row.paths.iter().map(describe_path).collect();
    let fault = match probing.await.ok().and_then(Result::ok).flatten() {
        Some((at, Outcome::Refused)) => Fault::WeftNotRunning { host, at: at.ip() },
        Some((at, _)) => Fault::UdpBlocked { host, at },
        None => Fault::HostDown { host, tried },
    };
    fault.since(Stage::Path, step.place, since)
}

fn udp_addresses(row: &PeerRow) -> impl Iterator<Item = SocketAddr> + '_ {
    let direct = row.paths.iter().filter(|path| !path.tcp);
    direct.filter_map(|path| path.path)
}

/// Returns the first address that answers an echo request, and the result of a UDP packet to weft's
/// port there.
fn probe_addresses(addresses: &[SocketAddr]) -> Option<(SocketAddr, Outcome)> {
    std::thread::scope(|scope| {
        let probes: Vec<_> = addresses
            .iter()
            .map(|at| scope.spawn(|| probe::ask(at.ip(), Traffic::Echo)))
            .collect();
        let answers = probes.into_iter().map(|thread| thread.join().ok());
        let answered: Vec<bool> = answers
            .map(|outcome| matches!(outcome, Some(Outcome::Answered(_))))
            .collect();

        let mut alive = addresses.iter().zip(answered).filter(|(_, alive)| *alive);
        let (at, _) = alive.next()?;
        Some((
            *at,
            probe::ask(at.ip(), Traffic::Port(Proto::Udp, at.port())),
        ))
    })
}
