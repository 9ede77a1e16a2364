//! Does the work that the kernel leaves to the network device: it segments super-packets (TSO,
//! USO), and completes checksums that the receiver could not complete. Other incomplete checksums
//! stay as they are: the seal protects the packet, and the receiving kernel completes them if
//! needed.

use crate::counters::Dropped;
use crate::packet::inner::{Addresses, Inner, TCP, UDP};
use crate::packet::vnet::{
    ETHERNET_LEN, GSO_ECN, GSO_NONE, GSO_TCPV4, GSO_TCPV6, GSO_UDP_L4, NEEDS_CSUM, VnetHeader,
};
use weft_model::checksum::{Sum, pseudo_header};

const FIN: u8 = 0x01;
const PSH: u8 = 0x08;
const CWR: u8 = 0x80;

/// A super-packet and how to segment it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Segmentation {
    protocol: u8,
    is_v6: bool,
    /// Offset of the TCP or UDP header.
    transport: usize,
    /// Bytes of headers, which each segment repeats.
    headers: usize,
    /// Bytes of payload in each segment but the last.
    size: usize,
    /// Length of the super-packet.
    len: usize,
    /// Whether the receiver can find the checksum field.
    partial: bool,
}

/// How to send a packet from the TAP.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Prepared {
    /// Unchanged. `partial` is set if the transport checksum is incomplete.
    Single { partial: bool },
    /// In segments.
    Super(Segmentation),
}

/// Decides how to send `packet`, whose header is `inner`, and completes its checksum if the
/// receiver could not.
pub(crate) fn prepare(
    vnet: &VnetHeader,
    packet: &mut [u8],
    inner: &Inner,
) -> Result<Prepared, Dropped> {
    if vnet.gso_type != GSO_NONE {
        let segments = segmentation(vnet, packet, inner).ok_or(Dropped::Malformed)?;
        return Ok(Prepared::Super(segments));
    }

    let needs_sum = vnet.flags & NEEDS_CSUM != 0;
    let partial = needs_sum && is_plain(vnet, inner);
    if needs_sum && !partial {
        complete(vnet, packet, inner)?;
    }
    Ok(Prepared::Single { partial })
}

/// Returns the offset of the checksum in the transport header.
pub(crate) fn checksum_offset(protocol: u8) -> Option<usize> {
    match protocol {
        TCP => Some(16),
        UDP => Some(6),
        _ => None,
    }
}

/// Whether the incomplete checksum belongs to a TCP or UDP header directly after the IP header,
/// where the receiver expects it.
fn is_plain(vnet: &VnetHeader, inner: &Inner) -> bool {
    let offset = checksum_offset(inner.protocol);
    let start = usize::from(vnet.csum_start);
    start == ETHERNET_LEN + inner.transport
        && offset == Some(usize::from(vnet.csum_offset))
        && transport_end(inner).is_some_and(|end| end <= inner.len)
        && !inner.fragment
}

/// Returns the end of the shortest possible transport header.
fn transport_end(inner: &Inner) -> Option<usize> {
    match inner.protocol {
        TCP => Some(inner.transport + 20),
        UDP => Some(inner.transport + 8),
        _ => None,
    }
}

/// Completes a checksum. The field already contains the sum of the pseudo-header.
pub(crate) fn complete(vnet: &VnetHeader, packet: &mut [u8], inner: &Inner) -> Result<(), Dropped> {
    let start = usize::from(vnet.csum_start)
        .checked_sub(ETHERNET_LEN)
        .filter(|start| *start >= inner.transport)
        .ok_or(Dropped::Malformed)?;
    let field = start + usize::from(vnet.csum_offset);
    if field + 2 > packet.len() {
        return Err(Dropped::Malformed);
    }

    let mut sum = Sum::default().add(&packet[start..]).finish();
    // RFC 768: zero would mean that there is no checksum, so its complement is stored.
    if sum == [0, 0] && inner.protocol == UDP {
        sum = [0xff, 0xff];
    }
    packet[field..field + 2].copy_from_slice(&sum);
    Ok(())
}

/// Returns how to segment a super-packet, or `None` if its headers contradict each other.
fn segmentation(vnet: &VnetHeader, packet: &[u8], inner: &Inner) -> Option<Segmentation> {
    let is_v6 = matches!(inner.addresses, Addresses::V6 { .. });
    let protocol = match (vnet.gso_type & !GSO_ECN, is_v6) {
        (GSO_TCPV4, false) | (GSO_TCPV6, true) => TCP,
        (GSO_UDP_L4, _) => UDP,
        _ => return None,
    };

    // IPv6 may have extension headers in between. The kernel reports where TCP begins.
    let transport = if is_v6 && vnet.flags & NEEDS_CSUM != 0 {
        usize::from(vnet.csum_start).checked_sub(ETHERNET_LEN)?
    } else if inner.protocol == protocol {
        inner.transport
    } else {
        return None;
    };
    if transport < inner.transport || inner.fragment {
        return None;
    }

    let headers = match protocol {
        TCP => transport + usize::from(*packet.get(transport + 12)? >> 4) * 4,
        _ => transport + 8,
    };
    let is_too_short = protocol == TCP && headers < transport + 20;
    if is_too_short || headers > packet.len() || vnet.gso_size == 0 {
        return None;
    }

    Some(Segmentation {
        protocol,
        is_v6,
        transport,
        headers,
        size: usize::from(vnet.gso_size),
        len: packet.len(),
        partial: transport == inner.transport && inner.protocol == protocol,
    })
}

impl Segmentation {
    /// Returns the number of segments.
    pub(crate) fn count(&self) -> usize {
        (self.len - self.headers).div_ceil(self.size).max(1)
    }

    /// Makes [`Self::write`] complete the checksums.
    pub(crate) fn with_checksums(self) -> Self {
        Self {
            partial: false,
            ..self
        }
    }

    /// Whether the segments have incomplete transport checksums.
    pub(crate) fn is_partial(&self) -> bool {
        self.partial
    }

    /// Returns the length of segment `n`.
    pub(crate) fn length(&self, n: usize) -> usize {
        let (start, end) = self.payload(n);
        self.headers + end - start
    }

    /// Returns where the payload of segment `n` starts and ends in the super-packet.
    fn payload(&self, n: usize) -> (usize, usize) {
        let start = (self.headers + n * self.size).min(self.len);
        (start, (start + self.size).min(self.len))
    }

    /// Writes segment `n` of the super-packet `whole` to the start of `out`, which must be large
    /// enough.
    pub(crate) fn write(&self, whole: &[u8], n: usize, out: &mut [u8]) {
        let (start, end) = self.payload(n);
        let out = &mut out[..self.headers + end - start];
        out[..self.headers].copy_from_slice(&whole[..self.headers]);
        out[self.headers..].copy_from_slice(&whole[start..end]);

        self.fix_ip(n, out);
        match self.protocol {
            TCP => self.fix_tcp(n, end == self.len, out),
            _ => self.fix_udp(out),
        }
    }

    fn fix_ip(&self, n: usize, packet: &mut [u8]) {
        let len = packet.len();
        if self.is_v6 {
            packet[4..6].copy_from_slice(&((len - 40) as u16).to_be_bytes());
            return;
        }

        packet[2..4].copy_from_slice(&(len as u16).to_be_bytes());
        let id = u16::from_be_bytes([packet[4], packet[5]]).wrapping_add(n as u16);
        packet[4..6].copy_from_slice(&id.to_be_bytes());
        fill_v4_checksum(&mut packet[..self.transport]);
    }

    fn fix_tcp(&self, n: usize, is_last: bool, packet: &mut [u8]) {
        let tcp = &mut packet[self.transport..];
        let sequence = u32::from_be_bytes([tcp[4], tcp[5], tcp[6], tcp[7]]);
        let sequence = sequence.wrapping_add((n * self.size) as u32);
        tcp[4..8].copy_from_slice(&sequence.to_be_bytes());

        if !is_last {
            tcp[13] &= !(FIN | PSH);
        }
        // RFC 3168 §6.1.2: CWR must be sent once.
        if n > 0 {
            tcp[13] &= !CWR;
        }

        if self.partial {
            return;
        }
        tcp[16..18].fill(0);
        let sum = self.transport_sum(packet).finish();
        packet[self.transport + 16..self.transport + 18].copy_from_slice(&sum);
    }

    fn fix_udp(&self, packet: &mut [u8]) {
        let len = packet.len() - self.transport;
        let udp = &mut packet[self.transport..];
        udp[4..6].copy_from_slice(&(len as u16).to_be_bytes());

        if self.partial {
            return;
        }
        udp[6..8].fill(0);
        let sum = match self.transport_sum(packet).finish() {
            [0, 0] => [0xff, 0xff],
            sum => sum,
        };
        packet[self.transport + 6..self.transport + 8].copy_from_slice(&sum);
    }

    fn transport_sum(&self, packet: &[u8]) -> Sum {
        let (header, rest) = packet.split_at(self.transport);
        pseudo_header(addresses(header), self.protocol, rest.len()).add(rest)
    }
}

/// Returns the source and destination address of an IP header, side by side.
pub(crate) fn addresses(header: &[u8]) -> &[u8] {
    if header[0] >> 4 == 6 {
        &header[8..40]
    } else {
        &header[12..20]
    }
}

/// Computes the checksum of the IPv4 header in `header`.
pub(crate) fn fill_v4_checksum(header: &mut [u8]) {
    header[10..12].fill(0);
    let sum = Sum::default().add(header).finish();
    header[10..12].copy_from_slice(&sum);
}

#[cfg(test)]
pub(crate) mod tests;
