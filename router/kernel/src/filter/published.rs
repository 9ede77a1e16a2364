//! Fast path of published ports. The host's rules forward a TCP connection directly to a container
//! of this host (`weft_lb::host_fragment`). A BPF program at the other end of `weft0` sends its
//! packets into the container, and one at the container interfaces returns the replies. They skip a
//! second network stack with routing, filter and connection tracking, which cost a third of the
//! speed (`docs/internals/performance.md`); the host's own stack sees every packet.
//!
//! Replies must return through the host that the client connected to, which may be another one. So
//! the programs remember connections that arrived by `weft0` ([`memory`]), and only those take the
//! fast path. Forgotten connections continue on the slow path.
//!
//! A client may use one source port for connections through several hosts. If all of them lead to
//! one container, it would see a single connection. So the source port belongs to the host through
//! which the client first used it, and nftables rules replace it in connections through other
//! hosts. The programs remember the owner of each port and mark these connections ([`TWIN_MARK`]).
//! The replacements come from [`TWIN_PORTS`], which never take the fast path: connection tracking
//! sees all of them, so it never picks one that is in use.

pub(crate) mod memory;

use std::net::Ipv4Addr;

use weft_model::layout::{GATEWAY_MAC, HOST_VETH_MAC, TWIN_MARK, TWIN_PORTS, container_mac};
use weft_model::{AddressPlan, Proto};

use self::memory::{BY_CARRIER, DEVICE, Memory};
use super::fastpath::Backend;
use super::fastpath::program::{self, BACKEND_LEN};
use super::packet::{
    self, ETHERNET, FLAGS, IpVersion, SYN, TCP, TCP_HEADER, half, look_up, send, set_mac,
    word_and_half,
};
use crate::bpf::Reg::{Frame, R0, R1, R2, R6, R7, R8};
use crate::bpf::Size::{Byte, Half, Word};
use crate::bpf::{Assembler, Compare, Context, Helper, Instruction, Label, Size};

/// TCP flags.
const SYN_AND_ACK: i32 = SYN | 0x10;

/// Offset on the stack of the key of a container's port.
const TARGET: i16 = -8;

/// Length of that key in bytes.
pub(crate) const TARGET_LEN: usize = BACKEND_LEN;

/// Map value for a published port of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PortTarget {
    /// Index of the container's interface.
    pub(crate) device: u32,
    /// Number of the container's network in IPv6 addresses.
    pub(crate) block: u16,
}

impl PortTarget {
    pub(crate) const LEN: usize = 8;
    /// Highest device index that programs can store. A namespace reaches it only after a million
    /// containers.
    pub(crate) const MAX_DEVICES: u32 = DEVICE as u32;
    const BLOCK: i16 = 4;

    pub(crate) fn bytes(self) -> Vec<u8> {
        let mut out = self.device.to_ne_bytes().to_vec();
        out.extend(self.block.to_be_bytes());
        out.extend([0; 2]);
        out
    }
}

/// Map key of a container's port.
pub(crate) fn target(ip: Ipv4Addr, port: u16) -> Vec<u8> {
    let proto = Proto::Tcp;
    program::backend(Backend { ip, proto, port })
}

/// Parameters of the programs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    pub(crate) plan: AddressPlan,
    /// Whether this host has IPv6.
    pub(crate) ipv6: bool,
    pub(crate) memory: Memory,
    /// Map from published ports of containers to [`PortTarget`], by its descriptor.
    pub(crate) targets: i32,
}

/// Program for the host's interface: sends packets into the container.
pub(crate) fn from_host(setting: &Setting) -> Vec<Instruction> {
    tcp_program(setting, |program, version, pass| {
        let unknown = program.label();
        let deliver = program.label();
        let twin = program.label();

        INWARD.hash(program, version, setting, pass);
        let memory = setting.memory;
        memory.recall(program, unknown, pass);
        program.jump_if(R8, Compare::Common, BY_CARRIER, twin);
        Memory::mark_in_use(program);
        program.mask(R8, DEVICE);
        program.go_to(deliver);

        program.bind(unknown);
        begins_connection(program, version, pass);
        is_foreign(program, version, setting, pass);
        published(program, version, setting, pass);
        memory.insert(program, pass);

        program.bind(deliver);
        version.hop(program);
        program.store_value(Half, (R7, 0), mac_prefix());
        program.load(Word, R1, (R7, version.last_word(version.destination)));
        program.store(Word, (R7, 2), R1);
        set_mac(program, (R7, 6), GATEWAY_MAC);
        program.copy(R1, R8);
        send(program, Helper::RedirectPeer);

        program.bind(twin);
        mark_twin(program, pass);
    })
}

/// Program for container interfaces: returns packets to the host through its interface with this
/// index.
pub(crate) fn from_containers(setting: &Setting, host_veth: u32) -> Vec<Instruction> {
    tcp_program(setting, |program, version, pass| {
        OUTWARD.hash(program, version, setting, pass);
        let memory = setting.memory;
        memory.recall(program, pass, pass);

        // Only the container itself may reply, and connections that arrived by a carrier have no
        // device.
        program.load(Word, R1, (R6, Context::Device as i16));
        program.mask(R8, BY_CARRIER | DEVICE);
        program.jump_if_both(R1, Compare::Unequal, R8, pass);
        program.load(Half, R1, (R7, 6));
        program.jump_if(R1, Compare::Unequal, mac_prefix(), pass);
        program.load(Word, R1, (R7, 8));
        program.load(Word, R2, (R7, version.last_word(version.source)));
        program.jump_if_both(R1, Compare::Unequal, R2, pass);

        version.hop(program);
        set_mac(program, (R7, 0), HOST_VETH_MAC);
        set_mac(program, (R7, 6), GATEWAY_MAC);
        program.set(R1, host_veth as i32);
        send(program, Helper::RedirectPeer);
    })
}

/// Program for carriers: redirects no packet, but stores through which host a client first used a
/// source port.
pub(crate) fn from_peers(setting: &Setting) -> Vec<Instruction> {
    tcp_program(setting, |program, version, pass| {
        let unknown = program.label();
        let twin = program.label();

        begins_connection(program, version, pass);
        is_foreign(program, version, setting, pass);
        published(program, version, setting, pass);

        INWARD.hash(program, version, setting, pass);
        let memory = setting.memory;
        memory.recall(program, unknown, pass);
        program.mask(R8, BY_CARRIER | DEVICE);
        peer(program);
        program.jump_if_both(R1, Compare::Unequal, R8, twin);
        program.go_to(pass);

        program.bind(unknown);
        peer(program);
        program.copy(R8, R1);
        memory.insert(program, pass);
        program.go_to(pass);

        program.bind(twin);
        mark_twin(program, pass);
    })
}

/// Leaves in R1 what is stored in place of a device for connections that arrive by a carrier: the
/// last 20 bits of the peer's MAC. On `udp` they contain the whole peer number, on `vxlan` a part
/// of the hash.
fn peer(program: &mut Assembler) {
    program.load(Word, R1, (R7, 8));
    program.shift_right(R1, 12);
    program.add(R1, BY_CARRIER);
}

/// Marks the packet, so that nftables rules replace its source port.
fn mark_twin(program: &mut Assembler, pass: Label) {
    program.set(R1, TWIN_MARK as i32);
    program.store(Word, (R6, Context::Mark as i16), R1);
    program.go_to(pass);
}

/// First two bytes of each container's MAC; the others are its IPv4 address.
fn mac_prefix() -> i32 {
    let [a, b, ..] = container_mac(Ipv4Addr::UNSPECIFIED);
    u16::from_ne_bytes([a, b]).into()
}

/// Generates `rest` for TCP packets.
fn tcp_program(
    setting: &Setting,
    rest: impl Fn(&mut Assembler, &IpVersion, Label),
) -> Vec<Instruction> {
    let ula = setting.ipv6.then_some(setting.plan.ula);
    packet::program(ula, TCP_HEADER, |program, version, pass| {
        program.load(Byte, R0, (R7, ETHERNET + version.protocol));
        program.jump_if(R0, Compare::Unequal, TCP, pass);
        rest(program, version, pass);
    })
}

/// Offsets of a connection's two ends in a packet.
struct Ends {
    client: fn(&IpVersion) -> i16,
    container: fn(&IpVersion) -> i16,
    /// Relative to the IP header's end.
    client_port: i16,
    port: i16,
}

/// Packets from clients.
const INWARD: Ends = Ends {
    client: |version| version.source,
    container: |version| version.destination,
    client_port: 0,
    port: 2,
};

/// Replies to clients.
const OUTWARD: Ends = Ends {
    client: |version| version.destination,
    container: |version| version.source,
    client_port: 2,
    port: 0,
};

impl Ends {
    /// Leaves the hash of the connection in R9.
    fn hash(&self, program: &mut Assembler, version: &IpVersion, setting: &Setting, pass: Label) {
        let client = (self.client)(version);
        let container = (self.container)(version);
        version.own_address(program, container, pass);

        let words = (0..version.address_len).step_by(4);
        let mut parts: Vec<(Size, i16)> = words.map(|at| (Word, ETHERNET + client + at)).collect();
        parts.push((Word, version.last_word(container)));
        parts.extend(version.block(container).map(|at| (Half, at)));
        for port in [self.client_port, self.port] {
            parts.push((Half, ETHERNET + version.header + port));
        }
        setting.memory.hash(program, &parts);
    }
}

/// Bits of a port's upper byte that identify [`TWIN_PORTS`], and their value.
const TWIN_BITS: (i32, i32) = {
    let first = *TWIN_PORTS.start();
    let last = *TWIN_PORTS.end();
    let bits = !(first ^ last);
    assert!(first & !bits == 0 && last == first | !bits && bits & 0xff == 0);
    ((bits >> 8) as i32, (first >> 8) as i32)
};

/// Continues only with the first packet of a connection, and not from one of [`TWIN_PORTS`].
fn begins_connection(program: &mut Assembler, version: &IpVersion, pass: Label) {
    program.load(Byte, R0, (R7, ETHERNET + version.header + FLAGS));
    program.mask(R0, SYN_AND_ACK);
    program.jump_if(R0, Compare::Unequal, SYN, pass);

    let (bits, value) = TWIN_BITS;
    program.load(Byte, R0, (R7, ETHERNET + version.header));
    program.mask(R0, bits);
    program.jump_if(R0, Compare::Equal, value, pass);
}

/// Continues only if the client is outside the cluster.
fn is_foreign(program: &mut Assembler, version: &IpVersion, setting: &Setting, pass: Label) {
    let at = ETHERNET + version.source;
    program.load(Word, R1, (R7, at));
    if version.version == 4 {
        let range = setting.plan.range;
        let mask = i32::from_ne_bytes(range.netmask().octets());
        let network = i32::from_ne_bytes(range.network().octets());
        program.mask(R1, mask);
        program.jump_if_word(R1, Compare::Equal, network, pass);
        return;
    }

    let (first, rest) = word_and_half(setting.plan.ula);
    let foreign = program.label();
    program.jump_if_word(R1, Compare::Unequal, first, foreign);
    program.load(Half, R1, (R7, at + 4));
    program.jump_if(R1, Compare::Equal, rest, pass);
    program.bind(foreign);
}

/// Leaves in R8 the interface of the container that this port belongs to.
fn published(program: &mut Assembler, version: &IpVersion, setting: &Setting, pass: Label) {
    program.load(Word, R1, (R7, version.last_word(version.destination)));
    program.store(Word, (Frame, TARGET), R1);
    program.store_value(Half, (Frame, TARGET + 4), half(TCP as u16));
    program.load(Half, R1, (R7, ETHERNET + version.header + 2));
    program.store(Half, (Frame, TARGET + 6), R1);

    look_up(program, setting.targets, TARGET, pass);
    version.in_block(program, version.destination, (R0, PortTarget::BLOCK), pass);
    program.load(Word, R8, (R0, 0));
}
