//! Common parts of all BPF programs: parsing and rewriting the headers of IPv4 and IPv6 packets. R6
//! is the context, R7 the start of the packet, and R8 its end.

use crate::bpf::Reg::{self, Frame, R0, R1, R2, R6, R7, R8};
use crate::bpf::Size::{self, Byte, Half, Word};
use crate::bpf::{Address, Assembler, Compare, Context, GO_ON, Helper, Instruction, Label};

/// Length of an Ethernet header in bytes.
pub(super) const ETHERNET: i16 = 14;
pub(super) const TCP: i32 = 6;
/// Length of a TCP header without options.
pub(super) const TCP_HEADER: i16 = 20;
/// Offset of the TCP flags, and two of them (RFC 9293 §3.1).
pub(super) const FLAGS: i16 = 13;
pub(super) const SYN: i32 = 0x02;
pub(super) const ACK: i32 = 0x10;

/// Layout of an IP version's header.
#[derive(Clone, Copy)]
pub(super) struct IpVersion {
    pub(super) version: u8,
    pub(super) ether_type: u16,
    /// Length in bytes.
    pub(super) header: i16,
    /// Offsets of the protocol, the TTL or hop limit, and both addresses.
    pub(super) protocol: i16,
    pub(super) hops: i16,
    pub(super) source: i16,
    pub(super) destination: i16,
    pub(super) address_len: i16,
    /// ICMP's protocol number, and the types of echo request and reply.
    pub(super) icmp: i32,
    pub(super) echo_request: i32,
    pub(super) echo_reply: i32,
    /// Common prefix of the cluster's IPv6 addresses.
    pub(super) ula: Option<[u8; 6]>,
}

const V4: IpVersion = IpVersion {
    version: 4,
    ether_type: 0x0800,
    header: 20,
    protocol: 9,
    hops: 8,
    source: 12,
    destination: 16,
    address_len: 4,
    icmp: 1,
    echo_request: 8,
    echo_reply: 0,
    ula: None,
};

const V6: IpVersion = IpVersion {
    version: 6,
    ether_type: 0x86dd,
    header: 40,
    protocol: 6,
    hops: 7,
    source: 8,
    destination: 24,
    address_len: 16,
    icmp: 58,
    echo_request: 128,
    echo_reply: 129,
    ula: None,
};

impl IpVersion {
    /// Passes on packets with IP options, and fragments. IPv6 extension headers have other protocol
    /// numbers.
    fn plain_header(&self, program: &mut Assembler, pass: Label) {
        program.load(Byte, R0, (R7, ETHERNET));
        if self.version == 4 {
            program.jump_if(R0, Compare::Unequal, 0x45, pass);
            program.load(Half, R0, (R7, ETHERNET + 6));
            program.jump_if(R0, Compare::Common, half(0x3fff), pass);
        } else {
            program.jump_if(R0, Compare::Below, 0x60, pass);
            program.jump_if(R0, Compare::Above, 0x6f, pass);
        }
    }

    /// Passes on packets unless the address there is the cluster's: its prefix, a network's block
    /// number, and zeroes.
    pub(super) fn own_address(&self, program: &mut Assembler, at: i16, pass: Label) {
        let Some(ula) = self.ula else { return };
        let (first, rest) = word_and_half(ula);
        program.load(Word, R0, (R7, ETHERNET + at));
        program.jump_if_word(R0, Compare::Unequal, first, pass);
        program.load(Half, R0, (R7, ETHERNET + at + 4));
        program.jump_if(R0, Compare::Unequal, rest, pass);
        program.load(Word, R0, (R7, ETHERNET + at + 8));
        program.jump_if(R0, Compare::Unequal, 0, pass);
    }

    /// Offset of the last four bytes of an address. In the cluster's IPv6 addresses these are the
    /// IPv4 address.
    pub(super) fn last_word(&self, at: i16) -> i16 {
        ETHERNET + at + self.address_len - 4
    }

    /// Offset of the block number in an IPv6 address of the cluster.
    pub(super) fn block(&self, at: i16) -> Option<i16> {
        (self.version == 6).then_some(ETHERNET + at + 6)
    }

    /// Passes on packets unless the address there has this block number.
    pub(super) fn in_block(&self, program: &mut Assembler, at: i16, block: Address, pass: Label) {
        if let Some(at) = self.block(at) {
            same(program, Half, (R7, at), block, pass);
        }
    }

    /// Decrements the TTL or hop limit. Changes R0 to R5.
    pub(super) fn hop(&self, program: &mut Assembler) {
        if self.version == 4 {
            // RFC 1624: decrementing the upper byte of a 16-bit word increments the checksum, with
            // carry.
            let whole = program.label();
            program.load(Half, R0, (R7, ETHERNET + 10));
            program.add(R0, half(0x0100));
            program.jump_if(R0, Compare::Below, 0xffff, whole);
            program.add(R0, 1);
            program.bind(whole);
            program.store(Half, (R7, ETHERNET + 10), R0);
        } else {
            // No header checksum makes up for the change. With a wrong sum, the receiver would log
            // "hw csum failure" and sum the packet itself.
            program.copy(R1, R6);
            program.set(R2, !half(1));
            program.call(Helper::UpdateChecksum);
        }

        program.load(Byte, R0, (R7, ETHERNET + self.hops));
        program.add(R0, -1);
        program.store(Byte, (R7, ETHERNET + self.hops), R0);
    }
}

/// Generates a program that handles unfragmented packets to this device, without IP options and
/// with a TTL above one. Other packets continue as if there were no program.
///
/// `rest` generates the code for each IP version. The IP header and `behind` bytes after it are
/// readable in R7.
pub(super) fn program(
    ula: Option<[u8; 6]>,
    behind: i16,
    rest: impl Fn(&mut Assembler, &IpVersion, Label),
) -> Vec<Instruction> {
    let mut program = Assembler::default();
    let pass = program.label();
    let v6 = program.label();

    program.copy(R6, R1);
    program.load(Word, R0, (R6, Context::PacketType as i16));
    program.jump_if(R0, Compare::Unequal, 0, pass);
    load_packet(&mut program, ETHERNET + V4.header + behind, pass);
    program.load(Half, R0, (R7, 12));
    program.jump_if(R0, Compare::Unequal, half(V4.ether_type), v6);

    for version in [V4, IpVersion { ula, ..V6 }] {
        if version.version == 6 {
            program.bind(v6);
            if version.ula.is_none() {
                break;
            }
            program.jump_if(R0, Compare::Unequal, half(version.ether_type), pass);
            readable(&mut program, ETHERNET + version.header + behind, pass);
        }

        version.plain_header(&mut program, pass);
        program.load(Byte, R0, (R7, ETHERNET + version.hops));
        program.jump_if(R0, Compare::Below, 2, pass);
        rest(&mut program, &version, pass);
    }

    program.bind(pass);
    program.set(R0, GO_ON);
    program.exit();
    program.finish()
}

/// A 16-bit value in network byte order, as a load returns it.
pub(super) fn half(value: u16) -> i32 {
    i32::from(value.to_be())
}

/// Reloads R7 and R8, and passes on packets shorter than this.
pub(super) fn load_packet(program: &mut Assembler, bytes: i16, pass: Label) {
    program.load(Word, R7, (R6, Context::Data as i16));
    program.load(Word, R8, (R6, Context::DataEnd as i16));
    readable(program, bytes, pass);
}

/// Passes on packets shorter than this.
pub(super) fn readable(program: &mut Assembler, bytes: i16, pass: Label) {
    program.copy(R1, R7);
    program.add(R1, bytes.into());
    program.jump_if_both(R1, Compare::Above, R8, pass);
}

/// Looks up the key on the stack. Leaves a pointer to the value in R0.
pub(super) fn look_up(program: &mut Assembler, map: i32, key: i16, absent: Label) {
    program.map(R1, map);
    program.copy(R2, Frame);
    program.add(R2, key.into());
    program.call(Helper::MapLookup);
    program.jump_if(R0, Compare::Equal, 0, absent);
}

/// Passes on packets unless the two values are equal.
pub(super) fn same(program: &mut Assembler, size: Size, one: Address, other: Address, pass: Label) {
    program.load(size, R1, one);
    program.load(size, R2, other);
    program.jump_if_both(R1, Compare::Unequal, R2, pass);
}

/// Passes on packets unless the MAC there equals the one at the start of a value.
pub(super) fn same_mac(program: &mut Assembler, (packet, at): Address, value: Reg, pass: Label) {
    for (size, offset) in [(Word, 0), (Half, 4)] {
        same(program, size, (packet, at + offset), (value, offset), pass);
    }
}

pub(super) fn copy_mac(program: &mut Assembler, (to, at): Address, (from, there): Address) {
    for (size, offset) in [(Word, 0), (Half, 4)] {
        program.load(size, R1, (from, there + offset));
        program.store(size, (to, at + offset), R1);
    }
}

pub(super) fn set_mac(program: &mut Assembler, (to, at): Address, mac: [u8; 6]) {
    let (first, rest) = word_and_half(mac);
    program.store_value(Word, (to, at), first);
    program.store_value(Half, (to, at + 4), rest);
}

/// Splits six bytes into the operands of a 32-bit and a 16-bit access.
pub(super) fn word_and_half([a, b, c, d, e, f]: [u8; 6]) -> (i32, i32) {
    let rest = u16::from_ne_bytes([e, f]);
    (i32::from_ne_bytes([a, b, c, d]), rest.into())
}

/// Ends the program by sending the packet to the device in R1.
pub(super) fn send(program: &mut Assembler, how: Helper) {
    program.set(R2, 0);
    program.call(how);
    program.exit();
}
