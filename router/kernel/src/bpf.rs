//! BPF programs (RFC 9669), assembled here: they are generated from a plan, and neither building
//! nor running weft needs a compiler.

mod assembler;

pub(crate) use self::assembler::{Address, Assembler, Compare, Instruction, Label, Reg, Size};

/// Verdict that passes the packet on unchanged (`TC_ACT_UNSPEC` in linux/pkt_cls.h).
pub(crate) const GO_ON: i32 = -1;

/// Size of a CPU cache line in bytes.
pub(crate) const LINE: usize = 64;

/// Helper functions of the kernel (linux/bpf.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub(crate) enum Helper {
    /// `bpf_map_lookup_elem(map, key)`: returns a pointer to the value, or 0.
    MapLookup = 1,
    /// `bpf_skb_store_bytes(context, offset, from, length, flags)`. Invalidates packet pointers.
    StoreBytes = 9,
    /// `bpf_l4_csum_replace(context, offset, old, new, size)`. Leaves checksums alone that the
    /// device computes. Invalidates packet pointers.
    ReplaceInChecksum = 11,
    /// `bpf_redirect(ifindex, flags)`: sends the packet out of that device.
    Redirect = 23,
    /// `bpf_csum_update(context, difference)`: adds to the sum of the packet's bytes, if the network
    /// card has supplied one.
    UpdateChecksum = 40,
    /// `bpf_redirect_peer(ifindex, flags)`: the packet arrives at the other end of that veth pair,
    /// in its namespace. Since Linux 5.10.
    RedirectPeer = 155,
}

/// Offsets in `struct __sk_buff` (linux/bpf.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i16)]
pub(crate) enum Context {
    /// Length in bytes, including the Ethernet header.
    Length = 0,
    /// Packet type (linux/if_packet.h); 0 for packets to this host.
    PacketType = 4,
    /// Packet mark, as in nftables.
    Mark = 8,
    /// Index of the device.
    Device = 40,
    /// Start of the packet.
    Data = 76,
    /// End of the readable part.
    DataEnd = 80,
    /// Payload of each segment of a GSO packet in bytes, otherwise 0. Since Linux 5.7.
    SegmentSize = 176,
}
