//! `weft tap`: captures packets as containers see them, as text or in pcap format.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use clap::Args;
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{LinkAddr, recvfrom, setsockopt, sockopt::RcvBufForce};
use socket2::{Domain, Protocol, Socket, Type};
use weft_client::{Client, routes};
use weft_model::tap::{Tap, TapRequest};

use crate::show;

/// Longest frame that the kernel passes, in bytes: with segmentation offload it is longer than any
/// link's MTU.
const LONGEST: usize = 1 << 17;
/// Socket buffer for bursts, in bytes.
const BUFFER: usize = 32 << 20;

#[derive(Debug, Args)]
#[command(after_help = "\
Captures the unencrypted packets of a container on this host, or those to and from another host.
It requires root, and is recorded as an event (weft events).

Examples:
  weft tap web                               a line for each packet
  weft tap web --pcap - | tcpdump -nr - port 80
  weft tap beta --pcap beta.pcap             for Wireshark
  ssh root@host weft tap web --pcap - | wireshark -k -i -")]
pub(crate) struct TapArgs {
    /// The container's name, address or id, or another host's name
    #[arg(value_name = "NAME|PEER")]
    of: String,
    /// Write pcap to a file, or to standard output (-)
    #[arg(long, value_name = "FILE|-")]
    pub(super) pcap: Option<PathBuf>,
    /// Stop after this many packets
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

pub(super) fn tap(args: &TapArgs, client: &Client) -> anyhow::Result<()> {
    let request = TapRequest {
        of: args.of.clone(),
    };
    let to_stdout = args.pcap.as_ref().is_some_and(|to| to.as_os_str() == "-");
    if to_stdout && io::stdout().is_terminal() {
        bail!("can't write pcap to a terminal: pipe it to tcpdump -nr -, or write it to a file");
    }

    let tap: Tap = client.post(&routes::TAP, &request)?;
    let weft_netns = weft_kernel::WeftNetns::open(&tap.netns)?;
    let (socket, device) = weft_netns.run(|| open(tap.device.as_deref()))??;
    eprintln!("weft: capturing packets of {}, until ctrl-C", tap.of);

    let mut out: Box<dyn Sink> = match &args.pcap {
        None => Box::new(Lines),
        Some(_) if to_stdout => Box::new(Pcap::begin(show::output::Stdout)?),
        Some(file) => {
            let made = File::create(file);
            let made = made.with_context(|| format!("can't write {}", file.display()))?;
            Box::new(Pcap::begin(made)?)
        }
    };

    let mut left = args.count;
    let mut frame = vec![0; LONGEST];
    while left != Some(0) && !show::output::is_lost() {
        let (length, ifindex) = match recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut frame) {
            Ok((length, from)) => (length, from.map(|from| from.ifindex())),
            Err(Errno::EINTR) => continue,
            Err(error) => return Err(error).context("can't read packets"),
        };

        let frame = &frame[..length];
        let has_target_mac = tap
            .macs
            .iter()
            .any(|mac| frame.starts_with(mac) || frame.get(6..12) == Some(mac));
        let is_multicast = frame.first().is_some_and(|first| first & 1 == 1);
        let is_multicast_to_target = is_multicast && device.is_some() && ifindex == device;
        if !is_multicast_to_target && !has_target_mac {
            continue;
        }

        match out.put(frame) {
            // The file is a named pipe, and its reader has exited.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            other => other?,
        }
        left = left.map(|left| left - 1);
    }
    Ok(())
}

/// Opens a packet socket for all devices of the calling thread's namespace. A frame's MAC addresses
/// identify its container, but multicast frames to it are identified by its `device`, whose index
/// is returned.
fn open(device: Option<&str>) -> io::Result<(Socket, Option<usize>)> {
    let all = i32::from((libc::ETH_P_ALL as u16).to_be());
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(all)))?;
    // Root may exceed the host's limit, which is a hundredth of this.
    setsockopt(&socket, RcvBufForce, &BUFFER).or_else(|_| socket.set_recv_buffer_size(BUFFER))?;
    let index = device.map(if_nametoindex).transpose()?;
    Ok((socket, index.map(|index| index as usize)))
}

trait Sink {
    fn put(&mut self, frame: &[u8]) -> io::Result<()>;
}

/// Writer for the pcap format (draft-ietf-opsawg-pcap). It flushes each packet, because ctrl-C ends
/// the program at once.
struct Pcap<W: Write>(BufWriter<W>);

impl<W: Write> Pcap<W> {
    fn begin(to: W) -> io::Result<Self> {
        let mut to = BufWriter::new(to);
        // Magic number for microseconds; version 2.4; two unused fields; longest packet; link type
        // Ethernet.
        to.write_all(&0xa1b2_c3d4_u32.to_ne_bytes())?;
        to.write_all(&[2_u16.to_ne_bytes(), 4_u16.to_ne_bytes()].concat())?;
        to.write_all(&[0; 8])?;
        to.write_all(&(LONGEST as u32).to_ne_bytes())?;
        to.write_all(&1_u32.to_ne_bytes())?;
        to.flush()?;
        Ok(Self(to))
    }
}

impl<W: Write> Sink for Pcap<W> {
    fn put(&mut self, frame: &[u8]) -> io::Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default();
        let length = frame.len() as u32;
        for number in [now.as_secs() as u32, now.subsec_micros(), length, length] {
            self.0.write_all(&number.to_ne_bytes())?;
        }
        self.0.write_all(frame)?;
        self.0.flush()
    }
}

struct Lines;

impl Sink for Lines {
    fn put(&mut self, frame: &[u8]) -> io::Result<()> {
        let time = humantime::format_rfc3339_millis(SystemTime::now());
        show::line(&format!("{time}  {}", describe(frame)));
        Ok(())
    }
}

/// Formats a packet, such as `10.32.0.5:4000 > 10.47.0.9:80 tcp, 60 bytes`.
fn describe(frame: &[u8]) -> String {
    describe_ip(frame).unwrap_or_else(|| format!("{} bytes, not an IP packet", frame.len()))
}

struct IpHeader {
    from: IpAddr,
    to: IpAddr,
    protocol: u8,
    /// Offset of the payload in the packet.
    payload: usize,
}

impl IpHeader {
    fn parse(ethertype: [u8; 2], packet: &[u8]) -> Option<Self> {
        match ethertype {
            [0x08, 0x00] => Some(Self {
                from: bytes_at::<4>(packet, 12)?.into(),
                to: bytes_at::<4>(packet, 16)?.into(),
                protocol: *packet.get(9)?,
                payload: usize::from(packet.first()? & 15) * 4,
            }),
            [0x86, 0xdd] => Some(Self {
                from: bytes_at::<16>(packet, 8)?.into(),
                to: bytes_at::<16>(packet, 24)?.into(),
                protocol: *packet.get(6)?,
                payload: 40,
            }),
            _ => None,
        }
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn describe_ip(frame: &[u8]) -> Option<String> {
    let packet = frame.get(14..)?;
    let IpHeader {
        from,
        to,
        protocol,
        payload,
    } = IpHeader::parse(bytes_at(frame, 12)?, packet)?;
    let source_port = bytes_at(packet, payload).map(u16::from_be_bytes);
    let target_port = bytes_at(packet, payload + 2).map(u16::from_be_bytes);

    let length = packet.len();
    let what = match protocol {
        6 => "tcp".to_owned(),
        17 => "udp".to_owned(),
        1 | 58 => "icmp".to_owned(),
        other => format!("protocol {other}"),
    };
    Some(match (protocol, source_port, target_port) {
        (6 | 17, Some(source), Some(target)) => {
            let from = SocketAddr::new(from, source);
            let to = SocketAddr::new(to, target);
            format!("{from} > {to} {what}, {length} bytes")
        }
        _ => format!("{from} > {to} {what}, {length} bytes"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame() -> Vec<u8> {
        let mut frame = vec![2; 12];
        frame.extend([0x08, 0x00, 0x45, 0, 0, 24, 0, 0, 0, 0, 64, 6, 0, 0]);
        frame.extend([10, 32, 0, 5, 10, 47, 0, 9]);
        frame.extend([4000_u16.to_be_bytes(), 80_u16.to_be_bytes()].concat());
        frame
    }

    #[test]
    fn every_packet_is_a_line_even_if_truncated() {
        let text = "10.32.0.5:4000 > 10.47.0.9:80 tcp, 24 bytes";
        assert_eq!(describe(&frame()), text);
        for length in 0..frame().len() {
            assert!(!describe(&frame()[..length]).is_empty());
        }
    }

    #[test]
    fn pcap_header_is_as_tools_expect() {
        let mut bytes = Vec::new();
        let mut pcap = Pcap::begin(&mut bytes).unwrap();
        pcap.put(&frame()).unwrap();
        // As after ctrl-C, no destructor writes the rest.
        std::mem::forget(pcap);
        assert_eq!(bytes[..4], 0xa1b2_c3d4_u32.to_ne_bytes());
        assert_eq!(bytes.len(), 24 + 16 + frame().len());
        assert!(bytes.ends_with(&frame()));
    }
}
