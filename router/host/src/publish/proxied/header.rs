//! Header of the PROXY protocol, version 2
//! (<https://www.haproxy.org/download/3.2/doc/proxy-protocol.txt>, §2.2).

use std::net::{IpAddr, SocketAddr};

/// Servers for other protocols reject this as invalid and close the connection.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;

/// Header for a client's connection to `to`. Both addresses must have the same IP version.
pub(super) fn of_client(client: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let addresses = [client, to].map(|end| match end.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    });
    let ports = [client, to].map(|end| end.port().to_be_bytes());
    let kind = if client.is_ipv4() { TCP4 } else { TCP6 };
    block(PROXY, kind, &[addresses.concat(), ports.concat()].concat())
}

/// Header for connections of weft itself, such as health checks.
pub(super) fn of_our_own() -> Vec<u8> {
    block(LOCAL, 0, &[])
}

fn block(command: u8, kind: u8, addresses: &[u8]) -> Vec<u8> {
    // Two addresses and two ports take at most 36 bytes.
    let length = (addresses.len() as u16).to_be_bytes();
    [&SIGNATURE[..], &[command, kind], &length, addresses].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first header is as HAProxy sends it (`send-proxy-v2`), the others follow the
    /// specification.
    #[test]
    fn headers_follow_the_specification() {
        let header = |client: &str, to: &str| {
            let header = of_client(client.parse().unwrap(), to.parse().unwrap());
            header.strip_prefix(&SIGNATURE[..]).unwrap().to_vec()
        };
        assert_eq!(
            header("172.19.0.1:42578", "172.19.0.3:80"),
            [
                0x21, 0x11, 0, 12, 172, 19, 0, 1, 172, 19, 0, 3, 0xa6, 0x52, 0, 80
            ]
        );
        let six = header("[2001:db8::1]:1", "[fd00::2]:258");
        assert_eq!(six[..6], [0x21, 0x21, 0, 36, 0x20, 0x01]);
        assert_eq!((six.len(), &six[36..]), (40, &[0, 1, 1, 2][..]));
        assert_eq!(of_our_own()[12..], [0x20, 0, 0, 0]);
    }
}
