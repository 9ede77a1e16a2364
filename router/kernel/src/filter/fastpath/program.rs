//! BPF programs of the fast path: one for container interfaces, one for each carrier. Each parses
//! the headers, looks up the maps, and either redirects the packet to another device or passes it
//! on unchanged.

use std::net::Ipv4Addr;

use weft_model::Proto;
use weft_model::layout::GATEWAY_MAC;
use weft_model::objects::PolicyMode;

use crate::bpf::Reg::{self, Frame, R0, R1, R2, R3, R4, R5, R6, R7, R8, R9};
use crate::bpf::Size::{Byte, Half, Word};
use crate::bpf::{Address, Assembler, Compare, Context, GO_ON, Helper, Instruction, Label};

use super::{Allowed, Backend};
use crate::filter::packet::{
    self, ACK, ETHERNET, FLAGS, IpVersion, SYN, TCP, TCP_HEADER, copy_mac, half, load_packet,
    look_up, readable, same, same_mac, send, set_mac,
};
use crate::filter::vxlan::CarrierTraffic;

/// Length of an ICMP header, and the minimum for any protocol.
const MIN_HEADER: i16 = 8;
const UDP_HEADER: i16 = 8;
const UDP: i32 = 17;
/// Offsets of the header length (in words, upper half of the byte) and the checksum (RFC 9293
/// §3.1).
const WORDS: i16 = 12;
const CHECKSUM: i16 = 16;
/// Kind and length of the maximum segment size option, and its length in bytes (RFC 9293 §3.2).
const MAXIMUM_SEGMENT_SIZE: u16 = 0x0204;
const OPTION: i16 = 4;

/// Offsets on the stack.
mod stack {
    /// Map key: a device index, or a peer's index in the counters.
    pub(super) const INDEX: i16 = -4;
    /// `struct bpf_lpm_trie_key`: prefix length and address.
    pub(super) const PREFIX: i16 = -16;
    /// [`super::Backend`] of source and destination.
    pub(super) const SOURCE: i16 = -24;
    pub(super) const DESTINATION: i16 = -32;
    /// Length of all headers in bytes. Each segment of a GSO packet has them.
    pub(super) const HEADERS: i16 = -36;
    /// Not 0 if the packet opens a TCP connection.
    pub(super) const BEGINS: i16 = -40;
    /// Clamped maximum segment size.
    pub(super) const SEGMENT: i16 = -42;
    /// Key of [`super::allowed`].
    pub(super) const ALLOWED: i16 = -56;
    /// SYN and ACK flags of a TCP segment.
    pub(super) const FLAGS: i16 = -60;
}

/// Identifies a network by a number. IPv6 addresses contain their block's number as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// One number per network. The highest bits are its [`policy_bits`].
    pub(crate) network: u32,
    /// See [`weft_model::AddressPlan::network_number`].
    pub(crate) block: u16,
}

/// Map value for a container interface. Addresses are in network byte order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VethValue {
    /// MAC of the container.
    pub(crate) mac: [u8; 6],
    pub(crate) ip: Ipv4Addr,
    pub(crate) place: Place,
}

impl VethValue {
    pub(crate) const LEN: usize = 16;
    const BLOCK: i16 = 6;
    const IP: i16 = 8;
    const NETWORK: i16 = 12;

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut out = self.mac.to_vec();
        out.extend(self.place.block.to_be_bytes());
        out.extend(self.ip.octets());
        out.extend(self.place.network.to_ne_bytes());
        out
    }
}

/// Map value for a container's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HomeValue {
    /// Index of the container's interface.
    pub(crate) device: u32,
    pub(crate) veth: VethValue,
}

impl HomeValue {
    pub(crate) const LEN: usize = 4 + VethValue::LEN;
    const VETH: i16 = 4;

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut out = self.device.to_ne_bytes().to_vec();
        out.extend(self.veth.bytes());
        out
    }
}

/// Map value for the owner of a prefix on one carrier. A prefix never spans blocks of a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnerValue {
    /// MAC of the peer on the carrier.
    pub(crate) mac: [u8; 6],
    pub(crate) place: Place,
    /// The peer's index in the counters.
    pub(crate) counter: u32,
}

impl OwnerValue {
    pub(crate) const LEN: usize = 16;
    const BLOCK: i16 = 6;
    const NETWORK: i16 = 8;
    const COUNTER: i16 = 12;

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut out = self.mac.to_vec();
        out.extend(self.place.block.to_be_bytes());
        out.extend(self.place.network.to_ne_bytes());
        out.extend(self.counter.to_ne_bytes());
        out
    }
}

/// Map value for the route to a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RouteValue {
    /// Owner of the prefix.
    pub(crate) owner: OwnerValue,
    /// Index and MAC of the carrier's device.
    pub(crate) device: u32,
    pub(crate) mac: [u8; 6],
    /// Maximum packet size on the path, in bytes.
    pub(crate) mtu: u16,
}

impl RouteValue {
    pub(crate) const LEN: usize = OwnerValue::LEN + 16;
    const DEVICE: i16 = 16;
    const MAC: i16 = 20;
    const LONGEST: i16 = 28;

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut out = self.owner.bytes();
        out.extend(self.device.to_ne_bytes());
        out.extend(self.mac);
        out.extend([0; 2]);
        // Includes the Ethernet header, as the packet's length does.
        let longest = u32::from(self.mtu) + ETHERNET as u32;
        out.extend(longest.to_ne_bytes());
        out
    }
}

/// Layout of a peer's [`CarrierTraffic`] in its counter: four 64-bit numbers.
pub(crate) mod counter {
    use super::CarrierTraffic;

    pub(crate) const LEN: usize = 32;
    /// Offsets of packets and bytes in each direction.
    pub(super) const RECEIVED: i16 = 0;
    pub(super) const SENT: i16 = 16;

    pub(crate) fn read(bytes: &[u8]) -> CarrierTraffic {
        let number = |n: usize| {
            let bytes = bytes.get(n * 8..).and_then(|rest| rest.first_chunk());
            bytes.map_or(0, |bytes| u64::from_ne_bytes(*bytes))
        };
        CarrierTraffic {
            rx_packets: number(0),
            rx_bytes: number(1),
            tx_packets: number(2),
            tx_bytes: number(3),
        }
    }
}

/// Position of the policy's bits in a network's number.
const POLICY: i32 = 30;
const OPEN: i32 = 0;
const WATCHED: i32 = 1;
const ENFORCED: i32 = 2;

/// Returns the bits of a network's number that encode its policy.
pub(crate) fn policy_bits(mode: PolicyMode) -> u32 {
    let policy = match mode {
        PolicyMode::Off => OPEN,
        PolicyMode::Watch => WATCHED,
        PolicyMode::Enforce => ENFORCED,
    };
    (policy as u32) << POLICY
}

/// Address of the client, then the server as a backend.
pub(crate) const ALLOWED_LEN: usize = 12;

/// Map key of connections that a rule allows.
pub(crate) fn allowed(Allowed { client, server }: Allowed) -> Vec<u8> {
    [&client.octets()[..], &backend(server)].concat()
}

/// Address, protocol and port.
pub(crate) const BACKEND_LEN: usize = 8;
/// Prefix length and address.
pub(crate) const PREFIX_LEN: usize = 8;

/// Map key of a prefix.
pub(crate) fn prefix(bits: u8, ip: Ipv4Addr) -> Vec<u8> {
    [u32::from(bits).to_ne_bytes(), ip.octets()].concat()
}

/// Map key of a virtual IP's translated target.
pub(crate) fn backend(Backend { ip, proto, port }: Backend) -> Vec<u8> {
    let proto = match proto {
        Proto::Tcp => TCP,
        Proto::Udp => UDP,
    };
    let [high, low] = port.to_be_bytes();
    [ip.octets(), [0, proto as u8, high, low]].concat()
}

/// Where a program looks up a value by a key of four bytes: a device index, an address, or the
/// prefix that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// A map, by its descriptor.
    Map(i32),
    /// The only value of an array, which holds the values one after the other.
    Few {
        map: i32,
        length: usize,
        /// The first key that matches counts.
        keys: Vec<Key>,
    },
}

impl Known {
    /// Up to this number, comparing with constants in the program is faster than a map lookup,
    /// which reads several cache lines that are usually cold.
    pub(crate) const FEW: usize = 8;
}

/// Matches four bytes, as loaded by the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) mask: u32,
    pub(crate) value: u32,
}

impl Key {
    /// Matches exactly these bytes.
    pub(crate) fn whole(bytes: [u8; 4]) -> Self {
        let value = u32::from_ne_bytes(bytes);
        Self { mask: !0, value }
    }

    /// Matches the addresses of a prefix.
    pub(crate) fn prefix(bits: u8, ip: Ipv4Addr) -> Self {
        let mask = u32::MAX.checked_shl(32 - u32::from(bits)).unwrap_or(0);
        Self {
            mask: u32::from_ne_bytes(mask.to_be_bytes()),
            ..Self::whole(ip.octets())
        }
    }
}

/// Parameters of all programs. Numbers are descriptors of maps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    /// Common prefix of the cluster's IPv6 addresses; `None` if the host has no IPv6.
    pub(crate) ula: Option<[u8; 6]>,
    /// Set of translated virtual IPs, if there are any.
    pub(crate) translated: Option<i32>,
    /// Whether an element of `translated` stands for all ports of its address.
    pub(crate) any_port: bool,
    /// Array of traffic [`counter`]s by the peer's index.
    pub(crate) traffic: i32,
    /// Set of connections that policy rules allow, if any network has a policy.
    pub(crate) allowed: Option<i32>,
    /// Whether an element of `allowed` stands for all ports of the server.
    pub(crate) any_allowed: bool,
}

/// Program for the ingress of container interfaces. Looks up [`VethValue`] by device and
/// [`RouteValue`] by the longest prefix.
pub(crate) fn from_veths(setting: &Setting, veths: &Known, routes: &Known) -> Vec<Instruction> {
    program(setting, |program, version, pass| {
        // The source must be the container behind this device.
        program.load(Word, R0, (R6, Context::Device as i16));
        program.store(Word, (Frame, stack::INDEX), R0);
        find(program, veths, stack::INDEX, pass);
        program.copy(R8, R0);
        same_mac(program, (R7, 6), R8, pass);
        same(
            program,
            Word,
            (Frame, stack::SOURCE),
            (R8, VethValue::IP),
            pass,
        );
        version.in_block(program, version.source, (R8, VethValue::BLOCK), pass);

        // The destination must be on a peer, in the same network.
        find_prefix(program, routes, stack::DESTINATION, pass);
        too_long(program, R0, pass);
        program.copy(R9, R0);
        let network = (R8, VethValue::NETWORK);
        same(program, Word, network, (R9, OwnerValue::NETWORK), pass);
        version.in_block(program, version.destination, (R9, OwnerValue::BLOCK), pass);

        obey_policy(program, setting, network, pass);
        not_translated(program, setting, pass);

        version.clamp(program, R9, pass);
        version.hop(program);
        copy_mac(program, (R7, 0), (R9, 0));
        copy_mac(program, (R7, 6), (R9, RouteValue::MAC));
        count(program, setting, R9, counter::SENT);
        program.load(Word, R1, (R9, RouteValue::DEVICE));
        send(program, Helper::Redirect);
    })
}

/// Program for the ingress of a carrier. Looks up [`HomeValue`] by address and [`OwnerValue`] by
/// the longest prefix.
pub(crate) fn from_peers(setting: &Setting, homes: &Known, owners: &Known) -> Vec<Instruction> {
    program(setting, |program, version, pass| {
        // The source must belong to the peer that sent the packet.
        find_prefix(program, owners, stack::SOURCE, pass);
        program.copy(R8, R0);
        same_mac(program, (R7, 6), R8, pass);
        version.in_block(program, version.source, (R8, OwnerValue::BLOCK), pass);

        // The destination must be a container of this host, in the same network.
        find(program, homes, stack::DESTINATION, pass);
        program.copy(R9, R0);
        let network = (R9, HomeValue::VETH + VethValue::NETWORK);
        same(program, Word, (R8, OwnerValue::NETWORK), network, pass);
        let block = (R9, HomeValue::VETH + VethValue::BLOCK);
        version.in_block(program, version.destination, block, pass);

        obey_policy(program, setting, network, pass);
        not_translated(program, setting, pass);

        version.hop(program);
        copy_mac(program, (R7, 0), (R9, HomeValue::VETH));
        set_mac(program, (R7, 6), GATEWAY_MAC);
        count(program, setting, R8, counter::RECEIVED);
        program.load(Word, R1, (R9, 0));
        send(program, Helper::RedirectPeer);
    })
}

/// Passes every packet on unchanged: for devices that are excluded from the fast path for a while.
pub(crate) fn idle() -> Vec<Instruction> {
    let mut program = Assembler::default();
    program.set(R0, GO_ON);
    program.exit();
    program.finish()
}

/// Parses the packet and generates `rest` for both IP versions. From then on R6 is the context, R7
/// the packet, of which all headers are readable, and R9 the protocol. The keys of source and
/// destination are on the stack.
fn program(
    setting: &Setting,
    rest: impl Fn(&mut Assembler, &IpVersion, Label),
) -> Vec<Instruction> {
    packet::program(setting.ula, MIN_HEADER, |program, version, pass| {
        version.parse(program, pass);
        rest(program, version, pass);
    })
}

impl IpVersion {
    /// Writes both keys to the stack. Leaves the protocol in R9.
    fn parse(&self, program: &mut Assembler, pass: Label) {
        for (at, key) in [
            (self.source, stack::SOURCE),
            (self.destination, stack::DESTINATION),
        ] {
            self.own_address(program, at, pass);
            program.load(Word, R0, (R7, ETHERNET + at + self.address_len - 4));
            program.store(Word, (Frame, key), R0);
        }

        program.load(Byte, R9, (R7, ETHERNET + self.protocol));
        self.transport(program, pass);
    }

    /// Writes the ports to the keys, for protocols with ports.
    fn transport(&self, program: &mut Assembler, pass: Label) {
        let at = ETHERNET + self.header;
        let icmp = program.label();
        let ports = program.label();
        let known = program.label();

        program.store_value(Word, (Frame, stack::HEADERS), i32::from(at + UDP_HEADER));
        program.store_value(Word, (Frame, stack::BEGINS), 0);
        program.store_value(Word, (Frame, stack::FLAGS), 0);
        program.jump_if(R9, Compare::Equal, self.icmp, icmp);
        program.jump_if(R9, Compare::Equal, UDP, ports);
        program.jump_if(R9, Compare::Unequal, TCP, pass);

        readable(program, at + TCP_HEADER, pass);
        program.load(Byte, R0, (R7, at + FLAGS));
        program.mask(R0, SYN | ACK);
        program.store(Word, (Frame, stack::FLAGS), R0);
        program.mask(R0, SYN);
        program.store(Word, (Frame, stack::BEGINS), R0);
        program.load(Byte, R0, (R7, at + WORDS));
        program.mask(R0, 0xf0);
        program.shift_right(R0, 2);
        program.add(R0, at.into());
        program.store(Word, (Frame, stack::HEADERS), R0);

        program.bind(ports);
        for (port, key) in [(at, stack::SOURCE), (at + 2, stack::DESTINATION)] {
            program.store_value(Byte, (Frame, key + 4), 0);
            program.store(Byte, (Frame, key + 5), R9);
            program.load(Half, R0, (R7, port));
            program.store(Half, (Frame, key + 6), R0);
        }
        program.go_to(known);

        program.bind(icmp);
        program.load(Byte, R0, (R7, at));
        let echo = program.label();
        program.jump_if(R0, Compare::Equal, self.echo_request, echo);
        program.jump_if(R0, Compare::Unequal, self.echo_reply, pass);
        program.bind(echo);
        for key in [stack::SOURCE, stack::DESTINATION] {
            program.store_value(Word, (Frame, key + 4), 0);
        }
        program.bind(known);
    }

    /// Clamps the maximum segment size of a new connection to the path. If that is not the first
    /// option, the packet takes the slow path. Afterwards R8 has changed, and only the headers up
    /// to the ports are readable.
    fn clamp(&self, program: &mut Assembler, route: Reg, pass: Label) {
        let done = program.label();
        let at = ETHERNET + self.header;
        let size = at + TCP_HEADER + 2;
        program.load(Word, R0, (Frame, stack::BEGINS));
        program.jump_if(R0, Compare::Equal, 0, done);

        load_packet(program, at + TCP_HEADER + OPTION, pass);
        program.load(Byte, R0, (R7, at + WORDS));
        program.jump_if(
            R0,
            Compare::Below,
            i32::from(TCP_HEADER + OPTION) << 2,
            pass,
        );
        program.load(Half, R0, (R7, at + TCP_HEADER));
        program.jump_if(R0, Compare::Unequal, half(MAXIMUM_SEGMENT_SIZE), pass);

        // R3 is the announced size, R4 the largest that fits the path.
        program.load(Half, R3, (R7, size));
        program.copy(R0, R3);
        program.swap_half(R0);
        program.load(Word, R4, (route, RouteValue::LONGEST));
        program.add(R4, -i32::from(at + TCP_HEADER));
        program.jump_if_both(R4, Compare::Above, R0, done);

        program.swap_half(R4);
        program.store(Half, (Frame, stack::SEGMENT), R4);
        program.copy(R1, R6);
        program.set(R2, i32::from(at + CHECKSUM));
        program.set(R5, 2);
        program.call(Helper::ReplaceInChecksum);
        program.jump_if(R0, Compare::Unequal, 0, pass);

        program.copy(R1, R6);
        program.set(R2, i32::from(size));
        program.copy(R3, Frame);
        program.add(R3, stack::SEGMENT.into());
        program.set(R4, 2);
        program.set(R5, 0);
        program.call(Helper::StoreBytes);
        load_packet(program, at + MIN_HEADER, pass);
        program.bind(done);
    }
}

/// Looks up the key on the stack. Leaves a pointer to the value in R0.
fn find(program: &mut Assembler, known: &Known, key: i16, absent: Label) {
    let (map, length, keys) = match known {
        Known::Map(map) => return look_up(program, *map, key, absent),
        Known::Few { map, length, keys } => (*map, *length, keys),
    };

    let found = program.label();
    program.load(Word, R1, (Frame, key));
    for (n, key) in keys.iter().enumerate() {
        let next = program.label();
        program.copy(R2, R1);
        program.mask(R2, key.mask as i32);
        program.jump_if_word(R2, Compare::Unequal, key.value as i32, next);
        program.map_value(R0, map, (n * length) as i32);
        program.go_to(found);
        program.bind(next);
    }
    program.go_to(absent);
    program.bind(found);
}

/// Looks up the longest prefix for an address on the stack. Leaves a pointer to the value in R0.
fn find_prefix(program: &mut Assembler, known: &Known, key: i16, absent: Label) {
    let Known::Map(map) = known else {
        return find(program, known, key, absent);
    };

    program.store_value(Word, (Frame, stack::PREFIX), 32);
    program.load(Word, R0, (Frame, key));
    program.store(Word, (Frame, stack::PREFIX + 4), R0);
    look_up(program, *map, stack::PREFIX, absent);
}

/// Passes on packets that are longer than the path allows (for GSO packets, whose segments are):
/// the slow path informs the sender.
fn too_long(program: &mut Assembler, route: Reg, pass: Label) {
    let one = program.label();
    program.load(Word, R1, (R6, Context::Length as i16));
    program.load(Word, R2, (R6, Context::SegmentSize as i16));
    program.jump_if(R2, Compare::Equal, 0, one);
    program.load(Word, R1, (Frame, stack::HEADERS));
    program.add_both(R1, R2);
    program.bind(one);
    program.load(Word, R2, (route, RouteValue::LONGEST));
    program.jump_if_both(R1, Compare::Above, R2, pass);
}

/// Passes on packets that the policy of their network may refuse or record. `network` is the place
/// of the network's number.
fn obey_policy(program: &mut Assembler, setting: &Setting, network: Address, pass: Label) {
    let Some(map) = setting.allowed else {
        return;
    };

    let enforced = program.label();
    let done = program.label();
    program.load(Word, R1, network);
    program.shift_right(R1, POLICY);
    program.jump_if(R1, Compare::Equal, OPEN, done);

    // Other protocols than TCP need connection tracking.
    program.load(Byte, R2, (Frame, stack::SOURCE + 5));
    program.jump_if(R2, Compare::Unequal, TCP, pass);
    program.jump_if(R1, Compare::Equal, ENFORCED, enforced);
    program.load(Word, R1, (Frame, stack::BEGINS));
    program.jump_if(R1, Compare::Unequal, 0, pass);
    program.go_to(done);

    program.bind(enforced);
    let ends = [stack::SOURCE, stack::DESTINATION];
    for (client, server) in [(ends[0], ends[1]), (ends[1], ends[0])] {
        for (word, from) in [client, server, server + 4].into_iter().enumerate() {
            program.load(Word, R1, (Frame, from));
            program.store(Word, (Frame, stack::ALLOWED + 4 * word as i16), R1);
        }

        let absent = program.label();
        look_up(program, map, stack::ALLOWED, absent);
        program.go_to(done);
        program.bind(absent);

        if setting.any_allowed {
            let absent = program.label();
            program.store_value(Half, (Frame, stack::ALLOWED + 10), 0);
            look_up(program, map, stack::ALLOWED, absent);
            program.go_to(done);
            program.bind(absent);
        }

        // Only later segments may come from the server.
        program.load(Word, R1, (Frame, stack::FLAGS));
        program.jump_if(R1, Compare::Equal, SYN, pass);
    }
    program.go_to(pass);
    program.bind(done);
}

/// Passes on packets from and to translated targets: connection tracking must translate them back.
fn not_translated(program: &mut Assembler, setting: &Setting, pass: Label) {
    let Some(map) = setting.translated else {
        return;
    };

    for key in [stack::SOURCE, stack::DESTINATION] {
        let absent = program.label();
        look_up(program, map, key, absent);
        program.go_to(pass);
        program.bind(absent);

        if setting.any_port {
            let absent = program.label();
            // The port is not needed after this.
            program.store_value(Half, (Frame, key + 6), 0);
            look_up(program, map, key, absent);
            program.go_to(pass);
            program.bind(absent);
        }
    }
}

/// Counts the packet for the peer of an [`OwnerValue`], which is also the start of each
/// [`RouteValue`].
fn count(program: &mut Assembler, setting: &Setting, owner: Reg, direction: i16) {
    let unknown = program.label();
    program.load(Word, R1, (owner, OwnerValue::COUNTER));
    program.store(Word, (Frame, stack::INDEX), R1);
    look_up(program, setting.traffic, stack::INDEX, unknown);

    program.set(R1, 1);
    program.atomic_add((R0, direction), R1);
    program.load(Word, R1, (R6, Context::Length as i16));
    program.add(R1, -i32::from(ETHERNET));
    program.atomic_add((R0, direction + 8), R1);
    program.bind(unknown);
}
