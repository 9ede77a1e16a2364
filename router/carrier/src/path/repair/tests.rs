use std::sync::Arc;

use weft_model::AddressPlan;
use weft_model::underlay::{Dscp, UnderlayAddr};
use weft_model::wire::DATA_HEADER;

use super::*;
use crate::counters::Dropped;
use crate::measure::tcp_frame;
use crate::packet::coalesce::Span;
use crate::packet::offload::{Offloads, TapOffloads};
use crate::path::batch::tests::Recorder;
use crate::path::inbound::{Inbound, Outer};
use crate::path::outbound::Outbound;
use crate::path::shared::Shared;
use crate::path::table::tests::{entry, session, table};
use crate::path::table::{PeerEntry, States, Table};

const MTU: u16 = 1400;

fn address() -> UnderlayAddr {
    UnderlayAddr::Udp(([192, 0, 2, 1], 6783).into())
}

struct Host {
    shared: Shared,
    table: Table,
    transport: Arc<Transport>,
}

impl Host {
    fn pair() -> [Self; 2] {
        <[_; 2]>::from(session()).map(|transport| {
            let peer = PeerEntry {
                transport: Some(transport.clone()),
                path: Some(address().into()),
                prefixes: vec![AddressPlan::DEFAULT_RANGE],
                mtu: Some(MTU),
                protection: Some(Protection {
                    loss_ppm: 30_000,
                    block_time: Duration::from_secs(60),
                    allowance_percent: 250,
                }),
                ..entry(9, transport.peer().0[0])
            };
            let peers = table(vec![peer], vec![transport.clone()]);
            Self {
                shared: Shared::new(Box::new(drop), Dscp::default(), Offloads::default()),
                table: Table::new(peers, &mut States::new()),
                transport,
            }
        })
    }

    /// Returns the datagrams of ten full packets, and those of their parity.
    fn send_block(&self) -> [Vec<Vec<u8>>; 2] {
        let wire = Recorder::default();
        let mut outbound = Outbound::new();
        let mut frame = tcp_frame(13_600, MTU - 40, 1);
        outbound.handle_frame(&self.table, &self.shared, &wire, &mut frame);
        outbound.flush(&self.table, &self.shared, &wire);
        let due = outbound.parity_due().unwrap();
        outbound.send_due_parity(due, &self.table, &self.shared, &wire);
        assert_eq!(outbound.parity_due(), None);

        let runs = wire.runs.take().into_iter().map(|(_, run)| run);
        runs.collect::<Vec<_>>().try_into().unwrap()
    }

    /// Returns the number of packets that reach the TAP.
    fn receive<'a>(&self, datagrams: impl IntoIterator<Item = &'a Vec<u8>>) -> usize {
        let mut inbound = Inbound::new(TapOffloads::ALL);
        let traffic = &self.table.peers[0].state.traffic;
        let before = traffic.rx_packets.load(Ordering::Relaxed);
        for datagram in datagrams {
            let len = datagram.len();
            let mut bytes = datagram.clone();
            bytes.resize(20_000, 0);
            let (span, outer) = (Span { start: 0, len }, Outer::new(address(), 0));
            let wire = Recorder::default();
            inbound.set_room(len);
            inbound.handle_datagram(&self.table, &self.shared, &wire, &mut bytes, span, outer);
            inbound.flush(&self.table, &bytes, |_| true);
        }
        (traffic.rx_packets.load(Ordering::Relaxed) - before) as usize
    }

    /// A parity frame whose block consists of this datagram.
    fn parity_of(&self, datagram: &[u8]) -> Vec<u8> {
        let sealed = &datagram[DATA_HEADER..];
        let len = (sealed.len() as u16).to_le_bytes();
        let mut body = [&datagram[8..DATA_HEADER], &[1, 0, 3, 1, 1], &len, sealed].concat();
        body.extend(std::iter::repeat_n(0, sealed.len() % 2));
        let mut parity = Vec::new();
        let sealing = self.transport.seal(FrameKind::Parity, &body, &mut parity);
        sealing.map(|()| parity).unwrap()
    }
}

#[test]
fn each_packet_arrives_once_and_parity_fits_the_path() {
    let [near, far] = Host::pair();
    assert_eq!(far.receive(near.send_block().iter().flatten()), 10);

    let [data, parity] = near.send_block();
    assert!(parity.iter().all(|one| one.len() <= data[0].len()));
    assert_eq!(far.receive(&data[3..]), 7);
    assert_eq!(far.receive(&parity[1..]), 3);
    assert_eq!(far.receive(&data[..3]), 0);
    assert_eq!(far.shared.drops.read(), []);

    assert_eq!(far.receive([&data[0], &parity[1]]), 0);
    assert_eq!(far.shared.drops.read(), [(Dropped::Replayed, 2)]);
}

#[test]
fn parity_neither_forges_nor_replays_nor_nests() {
    let [near, far] = Host::pair();
    let [data, _] = near.send_block();
    assert_eq!(far.receive([&near.parity_of(&data[0])]), 1);
    assert_eq!(far.receive([&near.parity_of(&data[0])]), 0);

    let mut changed = data[1].clone();
    changed[100] ^= 1;
    let mut unauthentic = near.parity_of(&data[1]);
    unauthentic[100] ^= 1;
    let nested = near.parity_of(&near.parity_of(&data[1]));
    assert_eq!(
        far.receive([&near.parity_of(&changed), &unauthentic, &nested]),
        0
    );
    let drops = [(Dropped::Malformed, 1), (Dropped::Forged, 2)];
    assert_eq!(far.shared.drops.read(), drops);
}
