//! Multicast and broadcast packets, and those to link-local addresses. The daemon reads them from
//! the containers' interfaces and chooses the hosts with receivers. Each of these hosts gets one
//! sealed copy, and its daemon distributes it among its containers.
//!
//! Their frames have the layout of those on the TAP: virtio header, Ethernet header, packet.

use std::net::IpAddr;

use weft_model::multicast::Destination;
use weft_model::{AddressPlan, NodeId, layout};

use crate::counters::Dropped;
use crate::packet::inner::{self, Addresses, Inner, Sources};
use crate::packet::parts::Parts;
use crate::packet::segment::{self, Prepared, addresses, checksum_offset};
use crate::packet::vnet::{ETHERNET_LEN, FRAME_HEAD, NEEDS_CSUM, VNET_LEN, VnetHeader, ether_type};
use crate::path::batch::{Batch, Wire};
use crate::path::shared::{GroupFrame, Shared};
use crate::path::table::Table;
use weft_model::checksum::pseudo_header;

/// Sends packets of this host's containers.
pub(crate) struct GroupSender {
    batch: Batch,
}

impl GroupSender {
    pub(crate) fn new() -> Self {
        Self {
            batch: Batch::new(),
        }
    }

    /// Sends the packet in `frame` to all of these peers.
    pub(crate) fn send(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        frame: &mut [u8],
        to: &[NodeId],
    ) -> Result<(), Dropped> {
        let vnet = VnetHeader::parse(frame).ok_or(Dropped::Malformed)?;
        let packet = frame.get_mut(FRAME_HEAD..).ok_or(Dropped::Malformed)?;
        let inner = inner::parse(packet)?;
        let packet = &mut packet[..inner.len];

        match segment::prepare(&vnet, packet, &inner)? {
            Prepared::Single { partial } => {
                self.send_packet(table, shared, wire, packet, partial, to);
            }
            // A program can send several datagrams with one call (UDP_SEGMENT, udp(7)).
            Prepared::Super(segments) => {
                for n in 0..segments.count() {
                    let mut segment = vec![0; segments.length(n)];
                    segments.write(packet, n, &mut segment);
                    self.send_packet(table, shared, wire, &segment, segments.is_partial(), to);
                }
            }
        }
        Ok(())
    }

    fn send_packet(
        &mut self,
        table: &Table,
        shared: &Shared,
        wire: &impl Wire,
        packet: &[u8],
        partial: bool,
        to: &[NodeId],
    ) {
        for index in to.iter().filter_map(|id| table.index_of_id(id)) {
            let peer = &table.peers[index];
            let Some(route) = peer.route() else {
                shared.request_session(peer);
                shared.count_drop(peer, Dropped::NoSession, 1);
                continue;
            };

            let id = peer.state.fragment_ids.next();
            match Parts::new(packet, partial, id, peer.mtu) {
                Some(parts) => {
                    self.batch.add_parts(route, shared, wire, &parts);
                    self.batch.flush(route, shared, wire);
                }
                None => shared.count_drop(peer, Dropped::TooBig, 1),
            }
        }
    }
}

/// Checks a packet from the peer that owns `sources`, and builds its frame.
pub(crate) fn receive(
    packet: &[u8],
    partial: bool,
    plan: &AddressPlan,
    sources: &Sources,
) -> Result<GroupFrame, Dropped> {
    let inner = inner::parse(packet)?;
    if inner.len != packet.len() {
        return Err(Dropped::Malformed);
    }

    let (sender, from, to) = match inner.addresses {
        Addresses::V4 { src, dst } => (Some(src), IpAddr::V4(src), IpAddr::V4(dst)),
        Addresses::V6 { src, dst } => {
            let sender = plan.v4_of(src).or(layout::container_at(src));
            (sender, IpAddr::V6(src), IpAddr::V6(dst))
        }
    };
    if Destination::of(plan, from, to).is_none() {
        return Err(Dropped::NotRoutable);
    }

    let sender = sender
        .filter(|ip| sources.contains(*ip))
        .ok_or(Dropped::ForeignSource)?;

    let mut frame = vec![0; FRAME_HEAD];
    frame.extend_from_slice(packet);
    frame[FRAME_HEAD - 2..FRAME_HEAD].copy_from_slice(&ether_type(packet[0]));
    if partial {
        let vnet = leave_checksum(&mut frame[FRAME_HEAD..], &inner).ok_or(Dropped::Malformed)?;
        frame[..VNET_LEN].copy_from_slice(&vnet.to_bytes());
    }
    Ok(GroupFrame { sender, frame })
}

/// Prepares a packet whose checksum the kernel completes if necessary.
fn leave_checksum(packet: &mut [u8], inner: &Inner) -> Option<VnetHeader> {
    if inner.fragment {
        return None;
    }

    let offset = checksum_offset(inner.protocol)?;
    let sum = pseudo_header(
        addresses(packet),
        inner.protocol,
        packet.len() - inner.transport,
    );
    let field = inner.transport + offset;
    packet
        .get_mut(field..field + 2)?
        .copy_from_slice(&sum.partial());

    Some(VnetHeader {
        flags: NEEDS_CSUM,
        csum_start: (ETHERNET_LEN + inner.transport) as u16,
        csum_offset: offset as u16,
        ..VnetHeader::default()
    })
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::packet::inner::tests::{ip, plan};

    fn received(src: &str, dst: &str) -> Result<Ipv4Addr, Dropped> {
        let sources = Sources::new(&["10.32.4.0/22".parse().unwrap()]);
        let packet = ip(src.parse().unwrap(), dst.parse().unwrap(), 17, &[0; 12]);
        receive(&packet, true, &plan(), &sources).map(|received| received.sender)
    }

    #[test]
    fn a_peer_sends_only_for_its_own_containers_and_only_to_groups() {
        let own = Ipv4Addr::new(10, 32, 4, 9);
        let twin = plan().v6(own).to_string();
        let link_local = layout::container_link_local(own).to_string();
        assert_eq!(received("10.32.4.9", "239.1.2.3"), Ok(own));
        assert_eq!(received("10.32.4.9", "255.255.255.255"), Ok(own));
        assert_eq!(received(&twin, "ff05::1:3"), Ok(own));
        assert_eq!(received(&link_local, "ff02::fb"), Ok(own));
        for dst in ["10.32.0.1", "224.0.0.22", "127.0.0.1"] {
            assert_eq!(received("10.32.4.9", dst), Err(Dropped::NotRoutable));
        }
        let other = layout::container_link_local([10, 32, 8, 1].into()).to_string();
        assert_eq!(received(&other, "ff02::fb"), Err(Dropped::ForeignSource));
        assert_eq!(received("fe80::1", "ff02::fb"), Err(Dropped::ForeignSource));
        for src in ["10.32.8.1", "192.0.2.1", "0.0.0.0"] {
            assert_eq!(received(src, "239.1.2.3"), Err(Dropped::ForeignSource));
        }
    }
}
