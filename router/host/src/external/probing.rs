//! Tests whether this host reaches an outside target.
//!
//! Only a probe that the target has answered before can make it fail. The ports that clients
//! request are candidates for such probes, so a client that tries a closed port changes nothing.
//!
//! A gateway probes a target once a second, if the target has several gateways or addresses. It
//! ends the TCP handshake before the server's program sees it. Until it knows a port, it uses ping.
//! After repeated failures, it waits ever longer before it uses the target again, up to 30 s.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::task::JoinSet;
use weft_model::objects::Probe;
use weft_model::reach::Traffic;

use crate::system::probe::{self, Outcome};

/// Two probes in a row must fail.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
pub(super) const MAX_PROBES: usize = 8;
/// Most addresses of a target that are tried in one round.
const MAX_ADDRESSES: usize = 16;
/// Probes for a new target. A closed port is an answer, too.
const FIRST_PROBES: [Probe; 3] = [Probe::Ping, Probe::Port(80), Probe::Port(443)];

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Unanswered {
    /// The machine is reachable, but the port is closed.
    pub(super) is_refused: bool,
    pub(super) why: String,
}

/// Returns the sets of probes to try in turn. A firewall may pass ping and block the ports, so
/// ping counts only if no port is known. `known`: probes that the target has answered for any
/// gateway. `requested`: ports that clients use.
fn rounds(known: &BTreeSet<Probe>, requested: &BTreeSet<Probe>) -> Vec<Vec<Probe>> {
    let is_port = |probe: &&Probe| **probe != Probe::Ping;
    let ports = known.iter().chain(requested.difference(known));
    let mut rounds = vec![ports.filter(is_port).copied().take(MAX_PROBES).collect()];

    if !known.iter().any(|probe| is_port(&probe)) {
        rounds.push(vec![Probe::Ping]);
    }
    rounds
}

/// Returns the first of the addresses that answers, with the probe. The error is that of the first
/// address.
pub(super) async fn first_working(
    addresses: &[IpAddr],
    known: &BTreeSet<Probe>,
    requested: &BTreeSet<Probe>,
) -> Result<(IpAddr, Probe), Unanswered> {
    let mut failure = Unanswered::default();
    for probes in rounds(known, requested) {
        for (index, &ip) in addresses.iter().take(MAX_ADDRESSES).enumerate() {
            match first_answer(ip, &probes).await {
                Ok(probe) => return Ok((ip, probe)),
                Err(mut errors) if index == 0 => {
                    errors.retain(|(probe, _)| known.contains(probe));
                    let errors = errors.into_iter().map(|(_, error)| error);
                    failure = errors.max().unwrap_or(failure);
                }
                Err(_) => {}
            }
        }
    }
    Err(failure)
}

/// Lists the probes that were tried, if a machine answers none of them.
pub(super) async fn silent_probes(ip: IpAddr, known: &BTreeSet<Probe>) -> Option<String> {
    let known = known.iter().copied().take(MAX_PROBES);
    let probes: BTreeSet<Probe> = known.chain(FIRST_PROBES).collect();
    let probes: Vec<Probe> = probes.into_iter().collect();

    let errors = first_answer(ip, &probes).await.err()?;
    if errors.iter().any(|(_, error)| error.is_refused) {
        return None;
    }

    let ports = probes.iter().filter_map(|probe| match probe {
        Probe::Port(port) => Some(port.to_string()),
        Probe::Ping => None,
    });
    let ports: Vec<String> = ports.collect();
    Some(format!("ping, or TCP on the ports {}", ports.join(", ")))
}

/// Returns the first probe that is answered, or the errors of all.
pub(super) async fn first_answer(
    ip: IpAddr,
    probes: &[Probe],
) -> Result<Probe, Vec<(Probe, Unanswered)>> {
    let mut running = JoinSet::new();
    for &probe in probes {
        running.spawn_blocking(move || (probe, send(ip, probe)));
    }

    let mut errors = Vec::new();
    while let Some(Ok((probe, result))) = running.join_next().await {
        match result {
            Ok(()) => return Ok(probe),
            Err(error) => errors.push((probe, error)),
        }
    }
    Err(errors)
}

fn send(ip: IpAddr, probe: Probe) -> Result<(), Unanswered> {
    match probe {
        Probe::Port(port) => {
            let to = SocketAddr::new(ip, port);
            probe::half_open(to, PROBE_TIMEOUT).map_err(|error| Unanswered {
                is_refused: error.kind() == ErrorKind::ConnectionRefused,
                why: format!("{to}: {}", error.kind()),
            })
        }
        Probe::Ping if matches!(probe::ask(ip, Traffic::Echo), Outcome::Answered(_)) => Ok(()),
        Probe::Ping => Err(Unanswered {
            is_refused: false,
            why: format!("{ip} does not answer ping"),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_scan_does_not_displace_the_known_port() {
        let known = [Probe::Port(5432), Probe::Ping].into();
        let rounds = rounds(&known, &(1..100).map(Probe::Port).collect());

        let [probes] = &rounds[..] else {
            panic!("{rounds:?}");
        };
        assert_eq!((probes[0], probes.len()), (Probe::Port(5432), MAX_PROBES));
        assert!(!probes.contains(&Probe::Ping));
    }

    #[test]
    fn a_closed_port_does_not_displace_ping() {
        let rounds = rounds(&[Probe::Ping].into(), &[Probe::Port(81)].into());
        assert_eq!(rounds, [[Probe::Port(81)], [Probe::Ping]]);
    }
}
