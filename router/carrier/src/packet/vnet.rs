//! The header before every frame on the TAP (`struct virtio_net_hdr`, virtio 1.2 §5.1.6). It is
//! only exchanged between this host's kernel and weft, never with other hosts.

/// Length of the header in bytes.
pub(crate) const VNET_LEN: usize = 10;
/// Length of an Ethernet header in bytes.
pub(crate) const ETHERNET_LEN: usize = 14;
/// Offset of the IP packet in a frame from the TAP.
pub(crate) const FRAME_HEAD: usize = VNET_LEN + ETHERNET_LEN;

/// `VIRTIO_NET_HDR_F_NEEDS_CSUM`: the transport checksum is incomplete, and its field contains the
/// sum of the pseudo-header.
pub(crate) const NEEDS_CSUM: u8 = 1;
/// `VIRTIO_NET_HDR_GSO_NONE`.
pub(crate) const GSO_NONE: u8 = 0;
/// `VIRTIO_NET_HDR_GSO_TCPV4`.
pub(crate) const GSO_TCPV4: u8 = 1;
/// `VIRTIO_NET_HDR_GSO_TCPV6`.
pub(crate) const GSO_TCPV6: u8 = 4;
/// `VIRTIO_NET_HDR_GSO_UDP_L4`.
pub(crate) const GSO_UDP_L4: u8 = 5;
/// `VIRTIO_NET_HDR_GSO_ECN`, a flag of the TCP types: the first segment has CWR set.
pub(crate) const GSO_ECN: u8 = 0x80;

/// The work that the kernel leaves to the device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VnetHeader {
    pub(crate) flags: u8,
    pub(crate) gso_type: u8,
    pub(crate) hdr_len: u16,
    pub(crate) gso_size: u16,
    /// Offset from the start of the Ethernet header.
    pub(crate) csum_start: u16,
    pub(crate) csum_offset: u16,
}

impl VnetHeader {
    /// Parses the header at the beginning of `frame`.
    pub(crate) fn parse(frame: &[u8]) -> Option<Self> {
        let b = frame.first_chunk::<VNET_LEN>()?;
        let number = |at: usize| u16::from_ne_bytes([b[at], b[at + 1]]);
        Some(Self {
            flags: b[0],
            gso_type: b[1],
            hdr_len: number(2),
            gso_size: number(4),
            csum_start: number(6),
            csum_offset: number(8),
        })
    }

    /// Encodes the header.
    pub(crate) fn to_bytes(self) -> [u8; VNET_LEN] {
        let mut b = [0; VNET_LEN];
        b[0] = self.flags;
        b[1] = self.gso_type;
        b[2..4].copy_from_slice(&self.hdr_len.to_ne_bytes());
        b[4..6].copy_from_slice(&self.gso_size.to_ne_bytes());
        b[6..8].copy_from_slice(&self.csum_start.to_ne_bytes());
        b[8..10].copy_from_slice(&self.csum_offset.to_ne_bytes());
        b
    }
}

/// Returns the EtherType for a packet whose first byte is `first`.
pub(crate) fn ether_type(first: u8) -> [u8; 2] {
    if first >> 4 == 6 {
        [0x86, 0xdd]
    } else {
        [0x08, 0x00]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_survives_a_round_trip() {
        let header = VnetHeader {
            flags: NEEDS_CSUM,
            gso_type: GSO_TCPV6 | GSO_ECN,
            hdr_len: 74,
            gso_size: 1387,
            csum_start: 54,
            csum_offset: 16,
        };
        assert_eq!(VnetHeader::parse(&header.to_bytes()), Some(header));
        assert_eq!(VnetHeader::parse(&[0; 9]), None);
    }
}
