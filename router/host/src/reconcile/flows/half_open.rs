//! Connections that this host ended while the hosts of their servers were down. No I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tracing::warn;
use weft_kernel::HalfOpen;
use weft_model::NodeId;
use weft_model::host::Tracked;
use weft_model::objects::Liveness;
use weft_model::view::View;

/// Most connections per host, so that a host that never returns takes no room from the others.
const MAX_CONNECTIONS: usize = 65_536;
/// Attempts count only while the server's host answers.
const MAX_ATTEMPTS: u8 = 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ends {
    client: SocketAddr,
    server: SocketAddr,
}

/// The number of attempts for each connection, by the server's host.
#[derive(Default)]
pub(super) struct HalfOpenQueue(BTreeMap<NodeId, BTreeMap<Ends, u8>>);

impl HalfOpenQueue {
    /// Remembers the open TCP connections among `ended` whose server's host is down.
    pub(super) fn add(&mut self, view: &View, ended: &[Tracked]) {
        if ended.is_empty() {
            return;
        }
        let away = view.away.iter().filter(|away| !away.is_removed);
        let hosts: BTreeMap<_, _> = away.map(|a| (a.endpoint.ip, a.endpoint.node)).collect();

        let mut count = 0;
        for flow in ended.iter().filter(|flow| flow.phase.is_some()) {
            let client = flow.translated_from;
            let server = flow.translated_to;
            let Some(host) = view.overlay_ip(server.ip()).and_then(|ip| hosts.get(&ip)) else {
                continue;
            };
            let connections = self.0.entry(*host).or_default();
            if connections.len() < MAX_CONNECTIONS {
                connections.insert(Ends { client, server }, 0);
            } else {
                count += 1;
            }
        }
        if count > 0 {
            warn!(
                count,
                "too many broken connections; their servers will not be notified"
            );
        }
    }

    /// Returns the connections to reset now, those with the fewest attempts first.
    pub(super) fn next_batch(&mut self, view: &View) -> Vec<HalfOpen> {
        self.0
            .retain(|host, connections| view.member(host).is_some() && !connections.is_empty());

        let mut due = Vec::new();
        for (host, connections) in &mut self.0 {
            let Some(host) = view.member(host).filter(|m| m.liveness == Liveness::Alive) else {
                continue;
            };
            connections.retain(|ends, _| {
                let server = view.overlay_ip(ends.server.ip());
                server.is_some_and(|ip| view.endpoint_at(ip).is_some())
            });

            let count = connections.values().filter(|n| **n == MAX_ATTEMPTS).count();
            if count > 0 {
                warn!(count, host = %host.name, "servers did not confirm the end of connections");
                connections.retain(|_, attempts| *attempts < MAX_ATTEMPTS);
            }
            for (&Ends { client, server }, attempts) in connections {
                let peer = host.number;
                due.push((
                    attempts,
                    HalfOpen {
                        client,
                        server,
                        peer,
                    },
                ));
            }
        }

        due.sort_by_key(|(attempts, _)| **attempts);
        let mut batch = Vec::new();
        for (attempts, connection) in due.into_iter().take(HalfOpen::BATCH) {
            *attempts += 1;
            batch.push(connection);
        }
        batch
    }

    /// Forgets connections that their servers no longer have.
    pub(super) fn confirm<'a>(&mut self, ended: impl Iterator<Item = &'a HalfOpen>) {
        for &HalfOpen { client, server, .. } in ended {
            for connections in self.0.values_mut() {
                connections.remove(&Ends { client, server });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_model::host::TcpPhase;
    use weft_model::objects::{Endpoint, Member};
    use weft_model::view::Away;
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label, Proto};

    use super::*;

    /// Returns the queue after an outage that ended 150 connections, and the view of the return.
    fn after_outage() -> (HalfOpenQueue, View) {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(NodeId([1; 32]), cluster, plan);
        let server = Endpoint::new(EndpointId([1; 8]), NodeId([2; 32]), [10, 32, 0, 7].into());
        view.members
            .push(Member::new(server.node, Label::parse("far").unwrap()));
        view.members[0].liveness = Liveness::Down;
        view.away.push(Away {
            endpoint: server.clone(),
            host: "far".to_owned(),
            is_removed: false,
        });

        let mut queue = HalfOpenQueue::default();
        for port in 1..=150 {
            let client = SocketAddr::from(([10, 32, 9, 9], port));
            let flow = Tracked {
                proto: Proto::Tcp,
                client,
                to: ([10, 47, 0, 2], 80).into(),
                translated_to: (server.ip, 80).into(),
                translated_from: client,
                phase: Some(TcpPhase::Established),
                via: weft_model::owner::Via::Host,
            };
            queue.add(&view, &[flow]);
            assert_eq!(queue.next_batch(&view), []);
        }

        view.members[0].liveness = Liveness::Alive;
        view.endpoints.push(server);
        (queue, view)
    }

    #[test]
    fn resets_are_repeated_until_they_are_confirmed_or_hopeless() {
        let (mut queue, view) = after_outage();
        let first = queue.next_batch(&view);
        queue.confirm(first.iter());
        for _ in 0..MAX_ATTEMPTS {
            assert_eq!(queue.next_batch(&view).len(), 150 - HalfOpen::BATCH);
        }
        assert_eq!(queue.next_batch(&view), []);
    }

    #[test]
    fn ended_servers_and_removed_hosts_get_no_resets() {
        let (mut queue, mut view) = after_outage();
        view.endpoints.clear();
        assert_eq!(queue.next_batch(&view), []);

        let (mut queue, mut view) = after_outage();
        view.members.clear();
        assert!(queue.next_batch(&view).is_empty() && queue.0.is_empty());
    }
}
