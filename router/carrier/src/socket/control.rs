//! Ancillary data for `sendmsg` (`cmsg(3)`): the source address, the segment size, and the outer
//! header's traffic class. quinn-udp sets only the ECN field of the latter, so weft calls `sendmsg`
//! itself.

use std::net::{IpAddr, SocketAddr};

use weft_model::underlay::UdpEnds;

/// Bytes before each value: length, level and type.
const HEAD: usize = size_of::<libc::cmsghdr>();
/// Size of `struct in6_pktinfo`, the largest value.
const PKTINFO: usize = 20;
/// Space for `PKTINFO` and two values of up to four bytes, each padded to a word.
const ROOM: usize = (HEAD + PKTINFO).next_multiple_of(size_of::<usize>()) + 2 * (HEAD + 8);

/// Ancillary data, encoded for the kernel.
#[derive(Debug)]
pub(crate) struct Control {
    bytes: [u8; ROOM],
    len: usize,
}

impl Control {
    /// Encodes the source address, the outer header's traffic class (`tos`), and the segment size
    /// in bytes.
    pub(crate) fn new(UdpEnds { to, from }: UdpEnds, tos: u8, segment: Option<u16>) -> Self {
        let mut control = Self {
            bytes: [0; ROOM],
            len: 0,
        };

        // If no interface is given, the kernel looks up the route for this source address (`ip(7)`,
        // `ipv6(7)`).
        match from {
            None => {}
            Some(IpAddr::V4(from)) => {
                let mut info = [0; 12];
                info[4..8].copy_from_slice(&from.octets());
                control.push(libc::IPPROTO_IP, libc::IP_PKTINFO, &info);
            }
            Some(IpAddr::V6(from)) => {
                let mut info = [0; PKTINFO];
                info[..16].copy_from_slice(&from.octets());
                control.push(libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, &info);
            }
        }

        if tos != 0 {
            let (level, kind) = match to {
                SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_TOS),
                SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_TCLASS),
            };
            control.push(level, kind, &libc::c_int::from(tos).to_ne_bytes());
        }

        if let Some(segment) = segment {
            control.push(libc::SOL_UDP, libc::UDP_SEGMENT, &segment.to_ne_bytes());
        }
        control
    }

    fn push(&mut self, level: libc::c_int, kind: libc::c_int, value: &[u8]) {
        let out = &mut self.bytes[self.len..];
        let (length, rest) = out.split_at_mut(HEAD - 8);
        length.copy_from_slice(&(HEAD + value.len()).to_ne_bytes());
        rest[..4].copy_from_slice(&level.to_ne_bytes());
        rest[4..8].copy_from_slice(&kind.to_ne_bytes());
        rest[8..8 + value.len()].copy_from_slice(value);

        self.len += (HEAD + value.len()).next_multiple_of(size_of::<usize>());
    }

    /// Returns the encoded data. Empty if the kernel's defaults are right.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_omitted() {
        let to = |to: &str| UdpEnds::from(to.parse::<SocketAddr>().unwrap());
        let v4 = to("192.0.2.1:9");
        assert!(Control::new(v4, 0, None).bytes().is_empty());
        let one = Control::new(v4, 2, None).bytes().len();
        let two = Control::new(v4, 2, Some(1400)).bytes().len();
        assert_eq!((one, two), (HEAD + 8, 2 * (HEAD + 8)));
        let from = Some("2001:db8::1".parse().unwrap());
        let v6 = UdpEnds {
            from,
            ..to("[2001:db8::2]:9")
        };
        assert_eq!(Control::new(v6, 2, Some(1400)).bytes().len(), ROOM);
    }
}
