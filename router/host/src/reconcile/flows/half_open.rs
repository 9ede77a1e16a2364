//! Ends of connections that weft has to reset, until they confirm it. No I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tracing::warn;
use weft_kernel::{TcpEnd, TcpLink};
use weft_model::NodeId;
use weft_model::host::Tracked;
use weft_model::objects::Liveness;
use weft_model::view::View;

/// Most ends per host, so that a host that never returns takes no room from the others.
const MAX_CONNECTIONS: usize = 65_536;
/// Attempts count only while the end's host answers.
const MAX_ATTEMPTS: u8 = 20;

struct Waiting {
    end: TcpEnd,
    attempts: u8,
}

/// The ends by their hosts, and by their own and the other end's address.
#[derive(Default)]
pub(super) struct HalfOpenQueue(BTreeMap<NodeId, BTreeMap<(SocketAddr, SocketAddr), Waiting>>);

impl HalfOpenQueue {
    /// Remembers the servers of the open TCP connections among `ended`, if their host is down.
    pub(super) fn add(&mut self, view: &View, ended: &[Tracked]) {
        if ended.is_empty() {
            return;
        }
        let away = view.away.iter().filter(|away| !away.is_removed);
        let servers: BTreeMap<_, _> = away.map(|a| (a.endpoint.ip, &a.endpoint)).collect();

        let open = ended.iter().filter(|flow| flow.is_open());
        self.insert(open.filter_map(|flow| {
            let server = servers.get(&view.overlay_ip(flow.translated_to.ip())?)?;
            let host = view.member(&server.node)?;
            let end = TcpEnd {
                here: flow.translated_to,
                there: flow.translated_from,
                link: match server.is_outside() {
                    true => TcpLink::Gateway(host.number),
                    false => TcpLink::Peer(host.number),
                },
            };
            Some((host.id, end))
        }));
    }

    /// Remembers ends on this host or behind it.
    pub(super) fn add_local(&mut self, view: &View, ends: &[TcpEnd]) {
        self.insert(ends.iter().map(|end| (view.me, *end)));
    }

    fn insert(&mut self, ends: impl Iterator<Item = (NodeId, TcpEnd)>) {
        let mut count = 0;
        for (host, end) in ends {
            let waiting = self.0.entry(host).or_default();
            if waiting.len() < MAX_CONNECTIONS {
                waiting.insert((end.here, end.there), Waiting { end, attempts: 0 });
            } else {
                count += 1;
            }
        }
        if count > 0 {
            warn!(count, "too many broken connections; some will not be reset");
        }
    }

    /// Returns the ends to reset now, those with the fewest attempts first.
    pub(super) fn next_batch(&mut self, view: &View) -> Vec<TcpEnd> {
        self.0
            .retain(|host, ends| view.member(host).is_some() && !ends.is_empty());

        let mut due = Vec::new();
        for (host, ends) in &mut self.0 {
            let Some(host) = view.member(host).filter(|m| m.liveness == Liveness::Alive) else {
                continue;
            };
            ends.retain(|(here, _), _| {
                let ip = view.overlay_ip(here.ip());
                ip.is_none_or(|ip| view.endpoint_at(ip).is_some())
            });

            let count = ends.values().filter(|w| w.attempts == MAX_ATTEMPTS).count();
            if count > 0 {
                warn!(count, host = %host.name, "the reset of connections was not confirmed");
                ends.retain(|_, waiting| waiting.attempts < MAX_ATTEMPTS);
            }
            due.extend(ends.values_mut());
        }

        due.sort_by_key(|waiting| waiting.attempts);
        let mut batch = Vec::new();
        for waiting in due.into_iter().take(TcpEnd::BATCH) {
            waiting.attempts += 1;
            batch.push(waiting.end);
        }
        batch
    }

    /// Forgets ends that no longer exist.
    pub(super) fn confirm<'a>(&mut self, ended: impl Iterator<Item = &'a TcpEnd>) {
        for end in ended {
            for ends in self.0.values_mut() {
                ends.remove(&(end.here, end.there));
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
            assert_eq!(queue.next_batch(&view).len(), 150 - TcpEnd::BATCH);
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
