//! Sends arbitrary bytes to the WireGuard port: as a stranger, and as a device with a session.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use boringtun::noise::{Tunn, TunnResult};
use boringtun::x25519;
use weft_model::objects::PublicKey;
use weft_model::underlay::UdpEnds;
use weft_model::{EndpointId, Secret};

use super::sessions::{Device, MAX_DATAGRAM, Sessions};
use crate::packet::coalesce::{Coalescer, Span};
use crate::packet::inner;
use crate::packet::offload::TapOffloads;

const IP: Ipv4Addr = Ipv4Addr::new(10, 32, 0, 9);
const IP6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 9);

fn public(secret: u8) -> x25519::PublicKey {
    (&x25519::StaticSecret::from([secret; 32])).into()
}

fn at(port: u16) -> UdpEnds {
    SocketAddr::from(([192, 0, 2, 1], port)).into()
}

fn sealed(tunnel: &mut Tunn, packet: &[u8]) -> Vec<u8> {
    match tunnel.encapsulate(packet, &mut vec![0; packet.len() + MAX_DATAGRAM]) {
        TunnResult::WriteToNetwork(datagram) => datagram.to_vec(),
        other => panic!("no datagram: {other:?}"),
    }
}

/// Panics if the gateway answers a stranger, follows one, or passes a packet with a forged source.
/// Returns whether the bytes passed as a packet of the device at 10.32.0.9.
pub fn datagram(bytes: &[u8]) -> bool {
    let (mut sessions, mut out) = (Sessions::new(&Secret::new([1; 32])), [0; MAX_DATAGRAM]);
    let device = Device {
        id: EndpointId([1; 8]),
        key: PublicKey(public(2).to_bytes()),
        ip: IP,
        ip6: IP6,
    };
    sessions.add(device, None, |_, _| {});
    let [mut own, mut unknown] =
        [2, 3].map(|secret| Tunn::new([secret; 32].into(), public(1), None, None, 0, None));
    let initiation = sealed(&mut own, &[]);
    sessions.open(at(1), &initiation, &mut out, |_, response| {
        own.decapsulate(None, response, &mut [0; MAX_DATAGRAM]);
    });

    let data = sealed(&mut own, bytes);
    let opened = sessions.open(at(1), &data, &mut out, |_, _| {});
    if let Some((_, len)) = opened {
        assert!(
            bytes[0] >> 4 == 4 && bytes[12..16] == IP.octets()
                || bytes[0] >> 4 == 6 && bytes[8..24] == IP6.octets()
        );
        if let Ok(inner) = inner::parse(&out[..len]) {
            let mut coalescer = Coalescer::new(TapOffloads::ALL);
            let _ = coalescer.push(&out, Span { start: 0, len }, 0, &inner, false);
            coalescer.drain(&out, [0; 6], |_| [0; 6], |_| true);
        }
    }
    sessions.seal(0, bytes, &mut out);

    let changed = |datagram: &[u8]| {
        let mask = bytes.iter().chain([0].iter().cycle());
        datagram
            .iter()
            .zip(mask)
            .map(|(a, b)| a ^ b)
            .collect::<Vec<u8>>()
    };
    let forged = [&data[..16], bytes].concat();
    for datagram in [
        bytes,
        &changed(&initiation),
        &changed(&data),
        &forged,
        &initiation,
        &data,
        &sealed(&mut unknown, &[]),
    ] {
        assert_eq!(
            sessions.open(at(2), datagram, &mut out, |_, _| panic!(
                "a stranger got an answer"
            )),
            None
        );
    }
    assert_eq!(sessions.states()[&device.id].path, Some(at(1)));
    opened.is_some()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn strangers_get_nothing(
            kind in 1..5u8,
            length in prop::sample::select(
                vec![0, 3, 31, 32, 64, 92, 148, 2016, 2017, 2048, 2049, 65_535]
            ),
            rest: [u8; 32],
        ) {
            let head = [kind, 0, 0, 0, 1, 0, 0, 0].into_iter();
            let bytes: Vec<u8> = head.chain(rest.into_iter().cycle()).take(length).collect();
            datagram(&bytes);
        }

        #[test]
        fn a_device_sends_only_from_its_address(
            mut packet in prop::collection::vec(any::<u8>(), 20..100),
            length in 0..100u8,
            last in 8..10u8,
        ) {
            packet[..4].copy_from_slice(&[0x45, 0, 0, length]);
            packet[9] = inner::TCP;
            packet[12..16].copy_from_slice(&[10, 32, 0, last]);
            prop_assert_eq!(datagram(&packet), last == 9 && usize::from(length) <= packet.len());
        }
    }
}
