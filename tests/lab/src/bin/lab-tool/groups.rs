//! Members of a multicast group, and a sender to one. Broadcast works the same way, without
//! joining.

use std::io::{ErrorKind, Write, stdout};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

use super::Result;

/// Interface of containers.
const DEVICE: &str = "eth0";
/// A member without datagrams for this long stops counting.
const SILENCE: Duration = Duration::from_secs(2);

/// Joins a group, and prints `SENDER LENGTH TEXT` for each datagram.
pub(super) fn join(group: SocketAddr) -> Result<()> {
    let socket = member(group)?;
    println!("ready");
    let mut buffer = vec![0; 1 << 16];
    loop {
        let (length, from) = socket.recv_from(&mut buffer)?;
        let text = String::from_utf8_lossy(&buffer[..length.min(40)]).into_owned();
        println!("{} {length} {}", from.ip(), text.trim_end_matches('.'));
        stdout().flush()?;
    }
}

/// Joins a group, and prints `came N` once no more datagrams arrive.
pub(super) fn count_group(group: SocketAddr) -> Result<()> {
    let socket = member(group)?;
    println!("ready");
    let mut buffer = vec![0; 1 << 16];
    let mut came = 0;
    loop {
        match socket.recv_from(&mut buffer) {
            Ok(_) => came += 1,
            Err(error) if error.kind() == ErrorKind::WouldBlock && came > 0 => break,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
        socket.set_read_timeout(Some(SILENCE))?;
    }
    println!("came {came}");
    Ok(())
}

/// Sends `count` datagrams of `length` bytes to a group with TTL 1, at `rate` per second (0: as
/// fast as possible). The text `TEXT N` is padded with dots.
pub(super) fn send_to_group(
    group: SocketAddr,
    (count, rate): (u32, u32),
    length: usize,
    text: &str,
) -> Result<()> {
    let socket = sender(group.ip())?;
    let begun = Instant::now();
    for n in 0..count {
        let mut datagram = format!("{text} {n}").into_bytes();
        datagram.resize(length.max(datagram.len()), b'.');
        socket.send_to(&datagram, &group.into())?;
        if rate > 0 {
            let due = Duration::from_secs(1) * (n + 1) / rate;
            std::thread::sleep(due.saturating_sub(begun.elapsed()));
        }
    }
    println!("sent {count} in {} ms", begun.elapsed().as_millis());
    Ok(())
}

fn member(group: SocketAddr) -> Result<UdpSocket> {
    let any = match group.ip() {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = Socket::new(Domain::for_address(group), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_address(true)?;
    // Best effort: without privileges the host's limit applies.
    let _ = socket.set_recv_buffer_size(8 << 20);
    socket.bind(&SocketAddr::new(any, group.port()).into())?;
    match group.ip() {
        IpAddr::V4(ip) if ip.is_broadcast() => {}
        IpAddr::V4(ip) => socket.join_multicast_v4(&ip, &Ipv4Addr::UNSPECIFIED)?,
        IpAddr::V6(ip) => socket.join_multicast_v6(&ip, device()?)?,
    }
    Ok(socket.into())
}

fn sender(group: IpAddr) -> Result<Socket> {
    let domain = if group.is_ipv4() {
        Domain::IPV4
    } else {
        Domain::IPV6
    };
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    match group {
        IpAddr::V4(ip) if ip.is_broadcast() => socket.set_broadcast(true)?,
        IpAddr::V4(_) => socket.set_multicast_ttl_v4(1)?,
        IpAddr::V6(_) => socket.set_multicast_if_v6(device()?)?,
    }
    Ok(socket)
}

fn device() -> Result<u32> {
    Ok(nix::net::if_::if_nametoindex(DEVICE)?)
}
