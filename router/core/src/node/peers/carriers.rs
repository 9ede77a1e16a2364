//! Passes sessions, paths and members on to [`crate::carriers`], and handles the carriers' events.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::Peers;
use crate::carriers::{Event, Facts, SessionKeys};
use crate::node::changes::Changes;
use crate::node::io::Output;
use crate::roster::Roster;
use weft_model::layout::vxlan_mac;
use weft_model::path::Path;
use weft_model::wire::Message;
use weft_model::{NodeId, Now, PeerNumber, wire};

impl Peers {
    pub(in crate::node) fn set_path_source(
        &mut self,
        addr: SocketAddr,
        source: IpAddr,
        changes: &mut Changes,
    ) {
        if self.carriers.is_on() {
            let before = self.path_source.insert(addr, source);
            changes.mark_tunnels_if(before != Some(source));
        }
    }

    /// Passes sessions, paths and members to the carriers.
    pub(in crate::node) fn update_carriers(&mut self, now: Now, roster: &Roster) {
        let peers = roster.members().filter(|member| member.id != self.own_id);
        let numbered = peers.filter_map(|peer| Some((self.numbers.of(&peer.id)?, peer.id)));
        let owners = mac_owners(self.own_id, numbered.collect(), vxlan_mac);

        let facts: Vec<Facts> = self
            .sessions
            .peers()
            .filter_map(|session| {
                let path = session.path.and_then(Path::udp);
                Some(Facts {
                    peer: session.peer,
                    number: self.numbers.of(&session.peer)?,
                    generation: session.generation,
                    lists_subnets: session.capabilities.plain_vxlan,
                    esp: session.capabilities.esp,
                    keys: session.transport.esp().map(|keys| SessionKeys {
                        inbound: session.transport.local_index(),
                        outbound: session.transport.remote_index(),
                        keys: keys.clone(),
                    }),
                    path,
                    source: path.and_then(|p| self.path_source.get(&p).copied()),
                    path_mtu: session.path_mtu,
                    needs_udp: session.needs_udp,
                    mac_taken: owners.get(&vxlan_mac(&session.peer)) != Some(&session.peer),
                })
            })
            .filter(|facts| roster.is_member(&facts.peer))
            .collect();

        let paths: Vec<SocketAddr> = facts.iter().filter_map(|facts| facts.path).collect();
        self.path_source.retain(|addr, _| paths.contains(addr));
        self.carriers
            .set_peers(now, facts, &mut self.events.carriers);
    }

    pub(in crate::node) fn on_carrier_message(&mut self, now: Now, peer: NodeId, message: &[u8]) {
        let carriers = &mut self.carriers;
        carriers.on_message(now, peer, message, &mut self.events.carriers);

        // The kernel's carriers need the same addresses in both directions. If both hosts followed,
        // they could swap forever.
        if peer < self.own_id {
            self.sessions.follow(&peer, carriers.offered_address(&peer));
        }
    }

    pub(in crate::node) fn on_carrier(
        &mut self,
        now: Now,
        event: Event,
        roster: &Roster,
        changes: &mut Changes,
        out: &mut Vec<Output>,
    ) {
        match event {
            Event::Send { to, message } => {
                self.send(now, &to, &Message::Carrier(wire::encode(&message)), roster);
            }
            Event::Probe {
                host,
                to,
                nonce,
                length,
            } => out.push(Output::VxlanProbe {
                host,
                to,
                from: vxlan_mac(&self.own_id),
                nonce,
                length,
            }),
            Event::Renew { peer } => self.sessions.renew(now, &peer),
            Event::Changed => changes.mark_view(),
        }
    }
}

/// Assigns VXLAN MAC addresses: this host comes first, then its peers in the order in which it
/// learned of them. An attacker could search for a key with another node's MAC address. The later
/// node gets no VXLAN.
fn mac_owners(
    me: NodeId,
    mut peers: Vec<(PeerNumber, NodeId)>,
    mac: impl Fn(&NodeId) -> [u8; 6],
) -> BTreeMap<[u8; 6], NodeId> {
    peers.sort_unstable();
    let mut owners = BTreeMap::from([(mac(&me), me)]);
    for (_, id) in peers {
        owners.entry(mac(&id)).or_insert(id);
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peer_known_longest_keeps_a_shared_mac() {
        let id = |n: u8| NodeId([n; 32]);
        // Nodes 1 and 4 share one, and so do 2 and 3.
        let mac = |id: &NodeId| match id.0[0] {
            1 | 4 => [6, 0, 0, 0, 0, 1],
            2 | 3 => [6, 0, 0, 0, 0, 2],
            n => [6, 0, 0, 0, 1, n],
        };
        let peers = vec![
            (PeerNumber(9), id(2)),
            (PeerNumber(1), id(4)),
            (PeerNumber(7), id(3)),
            (PeerNumber(8), id(5)),
        ];
        let owners = mac_owners(id(1), peers, mac);
        let owns = |n: u8| owners.get(&mac(&id(n))) == Some(&id(n));
        assert_eq!([1, 2, 3, 4, 5].map(owns), [true, false, true, false, true]);
    }
}
