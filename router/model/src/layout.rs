//! Fixed names and numbers on a host and in weft's network namespace. The crates for kernel,
//! balancer and carrier must agree on them, and don't depend on each other.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::ops::RangeInclusive;

use crate::NodeId;
use crate::PeerNumber;
use crate::digest::sha256_parts;

/// The host's own interface, in the host's namespace.
pub const HOST_VETH: &str = "weft0";
/// Interface without traffic that exists while this host serves a LAN. A routing daemon can make
/// its announcement depend on it.
pub const LAN_MARKER: &str = "weft-lan";
/// The other end of that veth, in weft's namespace.
pub const HOST_VETH_FAR: &str = "wh0";
/// The host's interface that returns the first packets of published ports to the interfaces at which
/// they arrived, once the host's firewall has accepted them.
pub const LOOP_VETH: &str = "weft-loop";
/// The other end of that veth, in weft's namespace. It only provides the carrier.
pub const LOOP_VETH_FAR: &str = "wl0";
/// TAP of the `udp` carrier, in weft's namespace.
pub const UDP_CARRIER: &str = "wu0";
/// Device of the `vxlan` carrier for IPv4 underlays, in weft's namespace. Its outer packets use the
/// host's namespace.
pub const VXLAN_CARRIER: &str = "wx0";
/// Device of the `vxlan` carrier for IPv6 underlays. A VXLAN device supports only one IP version.
pub const VXLAN_CARRIER6: &str = "wx6";
pub const VXLAN_CARRIERS: [&str; 2] = [VXLAN_CARRIER, VXLAN_CARRIER6];

/// UDP port of the `vxlan` carrier on the hosts.
pub const VXLAN_PORT: u16 = 6784;
/// VXLAN network identifier.
pub const VXLAN_VNI: u32 = 6783;
/// Bytes that VXLAN adds to an inner packet, without the outer IP header: UDP, VXLAN and inner
/// Ethernet headers (RFC 7348 §5).
pub const VXLAN_OVERHEAD: u16 = 8 + 8 + 14;
/// UDP port on the hosts for ESP through a NAT (RFC 3948). It is not IKE's 4500, which another
/// program may use.
pub const ESP_UDP_PORT: u16 = 6785;
/// Default UDP port for WireGuard devices. It is not 51820, which the host's own WireGuard may use.
pub const WIREGUARD_PORT: u16 = 6786;
/// MTU of WireGuard devices. Mobile networks often carry less than 1,500 bytes.
pub const WIREGUARD_MTU: u16 = IPV6_MIN_MTU;
/// Length of a UDP header in bytes.
pub const UDP_HEADER: u16 = 8;
/// Length of ESP's header and of the part of the nonce that is sent (RFC 4303 §2, RFC 4106 §3).
pub const ESP_HEADERS: u16 = 8 + 8;
/// Length of ESP's trailer without padding: pad length and next header.
pub const ESP_TRAILER: u16 = 2;
/// Length of ESP's integrity check value.
pub const ESP_TAG: u16 = 16;

/// EtherType of the probes that check whether `vxlan` reaches a peer (IEEE 802, local experimental
/// 1).
pub const VXLAN_PROBE: u16 = 0x88b5;
/// Prefix of containers' interfaces in weft's namespace. The endpoint id's first ten hex digits
/// follow.
pub const VETH_PREFIX: &str = "wv";

/// Interface in weft's namespace at which a container's SYN arrives for another backend. Its prefix
/// makes the filters treat that SYN like the container's own.
pub const RETRY_VETH: &str = "wv-retry";
/// The other end of that veth, at which the daemon sends.
pub const RETRY_VETH_FAR: &str = "wr0";
/// Group of netfilter's log in both namespaces, by which the daemon gets failed handshakes.
pub const RETRY_LOG: u16 = 6783;
/// Log prefix of a SYN that the rules have held back, because the one before it got no answer.
pub const UNANSWERED: &str = "unanswered";
/// Packet priority of the daemon's own segments to clients, which connection tracking must not see.
pub const UNTRACKED: u32 = 0x7700_0080;

/// Name of the nft table in both namespaces.
pub const NFT_TABLE: &str = "weft";
/// Routing table to the cluster on hosts where other routes or rules could catch its range, and the
/// priority of its ip rule.
pub const HOST_TABLE: u32 = 6783;
/// Packet priority of a first packet that may be translated to a published port. Unlike marks,
/// priorities mean nothing to other programs' rules and routes, and clients can't set them.
pub const ADMITTED: u32 = 0x7700_0040;

/// Default gateway of containers in network `default`, on their interfaces in weft's namespace
/// (link-local, RFC 3927).
pub const GATEWAY4: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// Like [`GATEWAY4`], for IPv6.
pub const GATEWAY6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// Packet size that every IPv6 link must carry, so that it is sent without path MTU discovery (RFC
/// 8200 §5).
pub const IPV6_MIN_MTU: u16 = 1280;
/// MTU of the TAP, containers' interfaces and `weft0`. It is large and fixed: the routes have the
/// real one.
pub const DEVICE_MTU: u32 = 9000;

/// Bits of packet and connection marks in weft's namespace that contain the [`PeerNumber`] through
/// which a connection came.
pub const PEER_MARK_MASK: u32 = 0xfff;
/// Stands for the host in marks, zones and routing tables, for connections that kube-proxy has
/// translated. No peer has it.
pub const THROUGH_HOST: PeerNumber = PeerNumber(0xfff);
/// Mark of packets from outside whose client already uses the same source port for this container
/// through another host. A new connection gets one of [`TWIN_PORTS`] instead.
pub const TWIN_MARK: u32 = 0x0400_0000;
/// Replacement source ports. Linux, Windows and macOS don't assign them to clients by default.
pub const TWIN_PORTS: RangeInclusive<u16> = 0x4000..=0x7fff;

/// MAC address of weft's end of every container's interface and of `wh0`. It is locally
/// administered.
pub const GATEWAY_MAC: [u8; 6] = [0x02, 0x77, 0xfe, 0, 0, 1];
/// MAC address of `weft0`.
pub const HOST_VETH_MAC: [u8; 6] = [0x02, 0x77, 0xfe, 0, 0, 2];
/// MAC address of `wu0`.
pub const UDP_CARRIER_MAC: [u8; 6] = [0x02, 0x77, 0, 0, 0, 0];

/// Number of datagrams after which the initiator renews the keys.
pub const REKEY_AFTER_DATAGRAMS: u64 = 1 << 26;
/// Number of datagrams after which a key is not used any more: RFC 9001 §B.1.1 permits 2^28 of up
/// to 2 KiB for AES-GCM.
pub const STOP_AFTER_DATAGRAMS: u64 = 1 << 28;

/// Gateway of containers in a network, by the [number of the
/// network](crate::AddressPlan::network_number). Each network has its own, because a container may
/// be in several, and its routes must differ.
pub fn gateway4(network: u16) -> Ipv4Addr {
    match network.to_be_bytes() {
        [0, 0] => GATEWAY4,
        [_, number] => Ipv4Addr::new(169, 254, 2, number),
    }
}

/// Like [`gateway4`], for IPv6.
pub fn gateway6(network: u16) -> Ipv6Addr {
    match network {
        0 => GATEWAY6,
        number => Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 2, number),
    }
}

/// Device of the `vxlan` carrier for packets to a host at this address.
pub fn vxlan_carrier(host: IpAddr) -> &'static str {
    match host {
        IpAddr::V4(_) => VXLAN_CARRIER,
        IpAddr::V6(_) => VXLAN_CARRIER6,
    }
}

/// Length of the IP header of packets to this address, without options.
pub fn ip_header(to: IpAddr) -> u16 {
    match to {
        IpAddr::V4(_) => 20,
        IpAddr::V6(_) => 40,
    }
}

/// MAC address of a peer on the `udp` carrier.
pub fn peer_mac(number: PeerNumber) -> [u8; 6] {
    let [high, low] = number.0.to_be_bytes();
    [0x02, 0x77, 0x01, 0, high, low]
}

/// Peer with this MAC address on the `udp` carrier.
pub fn peer_of_mac(mac: [u8; 6]) -> Option<PeerNumber> {
    let number = PeerNumber(u16::from_be_bytes([mac[4], mac[5]]));
    (mac == peer_mac(number) && number.0 != 0).then_some(number)
}

/// MAC address of a node on the `vxlan` carrier, the same on all hosts: 46 bits of a hash of its
/// key, locally administered. Two nodes may have the same one, and an attacker may search for a key
/// that does. weft-core's `carriers` handles that.
pub fn vxlan_mac(id: &NodeId) -> [u8; 6] {
    let hash = sha256_parts(&[b"weft vxlan mac", &id.0]);
    let mut mac = [0; 6];
    mac.copy_from_slice(&hash[..6]);
    mac[0] = mac[0] & 0xfc | 0x02;

    // Avoid the prefixes of weft's other MAC addresses.
    if mac[0] == 0x02 && matches!(mac[1], 0x77 | 0x78) {
        mac[0] |= 0x40;
    }
    mac
}

/// Link-local address of a peer: the gateway of its next-hop object.
pub fn peer_link_local(number: PeerNumber) -> Ipv6Addr {
    Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0x77, number.0)
}

/// Id of a peer's next-hop object (IPv6 gateway) in the kernel.
pub fn peer_nexthop(number: PeerNumber) -> u32 {
    0x7700_0000 | u32::from(number.0)
}

/// Routing table in weft's namespace whose default route leads to a peer: for replies to
/// connections through that peer's published ports.
pub fn peer_table(number: PeerNumber) -> u32 {
    10_000 + u32::from(number.0)
}

/// MAC address of a container's interface. It is derived from the IPv4 address, so every attachment
/// with that address has the same one.
pub fn container_mac(ip: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = ip.octets();
    [0x02, 0x78, a, b, c, d]
}

/// Source MAC address by which the daemon names the backend for a SYN. Port 0 keeps the SYN's port.
pub fn choice_mac(backend: SocketAddrV4) -> [u8; 6] {
    let [a, b, c, d] = backend.ip().octets();
    let [high, low] = backend.port().to_be_bytes();
    [a, b, c, d, high, low]
}

/// Link-local address that a container's kernel derives from its MAC address (RFC 4291 §2.5.6,
/// appendix A).
pub fn container_link_local(ip: Ipv4Addr) -> Ipv6Addr {
    let [a, b, c, d] = ip.octets();
    let [first, second, ..] = container_mac(ip);
    let id = [first ^ 2, second, a, 0xff, 0xfe, b, c, d];
    Ipv6Addr::from((0xfe80_u128 << 112) | u128::from(u64::from_be_bytes(id)))
}

/// IPv4 address of the container with this link-local address.
pub fn container_at(link_local: Ipv6Addr) -> Option<Ipv4Addr> {
    let [.., a, _, _, b, c, d] = link_local.octets();
    let ip = Ipv4Addr::new(a, b, c, d);
    (container_link_local(ip) == link_local).then_some(ip)
}

/// MAC address of a multicast group or the broadcast address (RFC 1112 §6.4, RFC 2464 §7).
pub fn group_mac(group: IpAddr) -> [u8; 6] {
    match group {
        IpAddr::V4(ip) if ip.is_broadcast() => [0xff; 6],
        IpAddr::V4(ip) => {
            let [_, b, c, d] = ip.octets();
            [0x01, 0x00, 0x5e, b & 0x7f, c, d]
        }
        IpAddr::V6(ip) => {
            let [.., a, b, c, d] = ip.octets();
            [0x33, 0x33, a, b, c, d]
        }
    }
}

/// Formats a MAC address as `aa:bb:cc:dd:ee:ff`.
pub fn mac_text(mac: [u8; 6]) -> String {
    let [a, b, c, d, e, f] = mac;
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}")
}

/// All carrier devices in nft's syntax for `iifname` and `oifname`, with or without those of the
/// `vxlan` carrier.
pub fn carriers_text(with_vxlan: bool) -> String {
    if with_vxlan {
        format!("{{ \"{UDP_CARRIER}\", \"{VXLAN_CARRIER}\", \"{VXLAN_CARRIER6}\" }}")
    } else {
        format!("\"{UDP_CARRIER}\"")
    }
}

/// Returns the destinations for the routes to a container's own network through its gateway.
///
/// Programs such as dnsmasq treat only on-link addresses as local, so Docker's containers have their
/// network's prefix. But nobody answers ARP on their link. The halves are more specific than the
/// kernel's route for that prefix.
pub fn halves(network: &ipnet::Ipv4Net) -> impl Iterator<Item = ipnet::Ipv4Net> + use<> {
    network
        .subnets(network.prefix_len() + 1)
        .into_iter()
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn group_macs_are_as_standardized() {
        let mac = |group: &str| mac_text(group_mac(group.parse().unwrap()));
        assert_eq!(mac("239.129.2.3"), "01:00:5e:01:02:03");
        assert_eq!(mac("ff02::1:ff28:9c5a"), "33:33:ff:28:9c:5a");
        assert_eq!(mac("255.255.255.255"), "ff:ff:ff:ff:ff:ff");
    }

    #[test]
    fn link_local_address_identifies_the_container() {
        let ip = Ipv4Addr::new(10, 32, 0, 5);
        let link_local = container_link_local(ip);
        assert_eq!(link_local.to_string(), "fe80::78:aff:fe20:5");
        assert_eq!(container_at(link_local), Some(ip));
        assert_eq!(container_at(GATEWAY6), None);
    }

    proptest! {
        #[test]
        fn a_vxlan_mac_is_unicast_and_differs_from_wefts_others(key in any::<[u8; 32]>()) {
            let mac = vxlan_mac(&NodeId(key));
            prop_assert_eq!(mac[0] & 0b11, 0b10, "locally administered, not a group");
            prop_assert!(!(mac[0] == 2 && matches!(mac[1], 0x77 | 0x78)));
            prop_assert_eq!(peer_of_mac(mac), None);
        }
    }
}
