//! Measures whether the kernel (ESP around VXLAN) or weft encrypts faster: both carry TCP streams
//! and requests in turn between two namespaces of this machine. As both ends run here, this
//! compares the CPU time.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ipnet::Ipv4Net;
use socket2::SockRef;
use weft_carrier::{Carrier, CarrierConfig, PeerEntry, PeerTable};
use weft_core::crypto::Cipher;
use weft_core::session::transport::{Transport, TransportKeys};
use weft_kernel::{CABLE_MTU, End, Testbed, inside};
use weft_model::layout::{UDP_CARRIER, peer_mac};
use weft_model::wire::OVERHEAD;
use weft_model::{AddressPlan, ClusterId, NodeId, PeerNumber, Secret};

use super::speeds::{Requests, Speeds};

/// Number of measurements of each kind and tunnel. The medians are compared.
const TURNS: usize = 3;
/// Time after which a stream has reached its full speed.
const WARM_UP: Duration = Duration::from_millis(60);
const MEASURED: Duration = Duration::from_millis(140);
/// Time without traffic after which a new carrier works with a single thread.
const SETTLING: Duration = Duration::from_millis(150);
/// Duration of one measurement of requests.
const ASKING: Duration = Duration::from_millis(50);
/// Bytes of a request, and of its answer.
const REQUEST: usize = 100;
/// Timeout for connecting, reading and writing.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes written or read at a time.
const BLOCK: usize = 128 << 10;
const PORT: u16 = 6783;
/// Headers of IPv4 and UDP, in bytes.
const UDP_OVERHEAD: u32 = 28;
/// Outer headers, ESP with maximum padding, VXLAN and inner Ethernet, in bytes.
const ESP_OVERHEAD: u32 = 84;
/// Numbers by which the two ends know each other.
const NUMBERS: [PeerNumber; 2] = [PeerNumber(1), PeerNumber(2)];
const OWN: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 32, 0, 1), Ipv4Addr::new(10, 33, 0, 1)];
const KERNEL: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 64, 0, 1), Ipv4Addr::new(10, 64, 0, 2)];

/// Measures the speed of one TCP connection over either tunnel. weft encrypts with `cipher`.
///
/// # Errors
/// The kernel refuses the test setup, or a tunnel does not work.
pub(super) fn run(cipher: Cipher) -> Result<Speeds> {
    let testbed = Testbed::create()?;
    let kernel = KERNEL.map(|ip| Ipv4Net::new_assert(ip, 24));
    testbed.add_encrypted_vxlan(CABLE_MTU - ESP_OVERHEAD, kernel)?;
    let _carriers = start_carriers(&testbed, cipher)?;

    // Requests come first, because weft keeps several threads for a while after a stream.
    std::thread::sleep(SETTLING);
    let [kernel, own] = in_turn(|to| requests(&testbed, to))?;
    let requests = Some(Requests { kernel, own });
    let [kernel, own] = in_turn(|to| stream(&testbed, to))?;
    Ok(Speeds {
        kernel,
        own,
        requests,
    })
}

/// Returns the median speeds of the kernel and of weft.
fn in_turn(measure: impl Fn(Ipv4Addr) -> io::Result<u64>) -> Result<[u64; 2]> {
    let mut kernel = Vec::new();
    let mut own = Vec::new();
    for _ in 0..TURNS {
        kernel.push(measure(KERNEL[1]).context("the kernel's ESP tunnel does not work")?);
        own.push(measure(OWN[1]).context("weft's tunnel does not work")?);
    }
    Ok([kernel, own].map(median))
}

fn median(mut speeds: Vec<u64>) -> u64 {
    speeds.sort_unstable();
    speeds[speeds.len() / 2]
}

/// Starts weft's tunnel between both ends.
fn start_carriers(testbed: &Testbed, cipher: Cipher) -> Result<[Carrier; 2]> {
    let keys = |send, receive| TransportKeys {
        cipher,
        send: Secret::new([send; 32]),
        receive: Secret::new([receive; 32]),
        esp: None,
    };
    let ids = [NodeId([1; 32]), NodeId([2; 32])];
    let near = Transport::new(ids[1], 1, 2, &keys(1, 2));
    let far = Transport::new(ids[0], 2, 1, &keys(2, 1));

    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([0; 16]))?;
    let mtu = CABLE_MTU - UDP_OVERHEAD - OVERHEAD as u32;
    let start = |end: &End, index: usize, to: &End, transport: Transport| -> Result<Carrier> {
        let carrier = start_carrier(end.namespace(), mtu)?;
        let other = 1 - index;
        let own = Ipv4Net::new(OWN[index], plan.range.prefix_len())?;
        end.configure(UDP_CARRIER, own, OWN[other], peer_mac(NUMBERS[index]))?;

        let transport = Arc::new(transport);
        carrier.set_table(PeerTable {
            me: ids[index],
            relays: false,
            plan,
            peers: vec![PeerEntry {
                number: NUMBERS[index],
                id: ids[other],
                transport: Some(transport.clone()),
                path: Some(SocketAddr::from((to.underlay, PORT)).into()),
                transit: None,
                protection: None,
                prefixes: vec![Ipv4Net::new(OWN[other], 16)?.trunc()],
                mtu: u16::try_from(mtu).ok(),
            }],
            receivers: vec![transport],
            joiners: Vec::new(),
            guard: None,
        });
        Ok(carrier)
    };

    Ok([
        start(&testbed.near, 0, &testbed.far, near)?,
        start(&testbed.far, 1, &testbed.near, far)?,
    ])
}

/// The carrier's threads run in the namespace in which they are started.
fn start_carrier(namespace: BorrowedFd<'_>, mtu: u32) -> Result<Carrier> {
    let config = CarrierConfig {
        mtu,
        ..CarrierConfig::new(namespace.try_clone_to_owned()?, PORT)
    };
    Ok(inside(namespace, || {
        Carrier::start(config, Box::new(drop))
    })??)
}

/// Measures a stream from the near end to an address of the far end, in bytes per second.
fn stream(testbed: &Testbed, to: Ipv4Addr) -> io::Result<u64> {
    let listener = inside(testbed.far.namespace(), || TcpListener::bind((to, 0)))??;
    let to = listener.local_addr()?;

    std::thread::scope(|scope| {
        let near = testbed.near.namespace();
        let sender = scope.spawn(move || inside(near, || fill(to))?);
        let speed = accept(&listener).and_then(measure);
        let sent = sender.join().unwrap_or_else(|panic| {
            std::panic::resume_unwind(panic);
        });
        // If both ends fail, the sender's error is the cause.
        speed.or_else(|error| sent.and(Err(error)))
    })
}

/// Measures requests from the near end to an address of the far end, per second.
fn requests(testbed: &Testbed, to: Ipv4Addr) -> io::Result<u64> {
    let listener = inside(testbed.far.namespace(), || TcpListener::bind((to, 0)))??;
    let to = listener.local_addr()?;
    let client = inside(testbed.near.namespace(), || {
        TcpStream::connect_timeout(&to, TIMEOUT)
    })??;
    client.set_read_timeout(Some(TIMEOUT))?;
    let mut server = accept(&listener)?;

    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut bytes = [0; REQUEST];
            while server.read_exact(&mut bytes).is_ok() && server.write_all(&bytes).is_ok() {}
        });
        ask(client)
    })
}

fn ask(mut stream: TcpStream) -> io::Result<u64> {
    let mut bytes = [0; REQUEST];
    let mut count = 0u32;
    let begun = Instant::now();
    while begun.elapsed() < ASKING {
        stream.write_all(&bytes)?;
        stream.read_exact(&mut bytes)?;
        count += 1;
    }
    Ok((f64::from(count) / begun.elapsed().as_secs_f64()) as u64)
}

fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    // Also applies to accept(2): socket(7).
    SockRef::from(listener).set_read_timeout(Some(TIMEOUT))?;
    let (stream, _) = listener.accept()?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends until the receiver closes the connection.
fn fill(to: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let block = vec![0; BLOCK];
    loop {
        match stream.write_all(&block) {
            Err(error) if is_end(&error) => return Ok(()),
            other => other?,
        }
    }
}

fn is_end(error: &io::Error) -> bool {
    let kinds = [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset];
    kinds.contains(&error.kind())
}

/// Measures the speed after the warm-up.
fn measure(mut stream: TcpStream) -> io::Result<u64> {
    let mut block = vec![0; BLOCK];
    let begun = Instant::now();
    let mut bytes = 0;
    loop {
        let read = stream.read(&mut block)?;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let measured = begun.elapsed().saturating_sub(WARM_UP);
        if !measured.is_zero() {
            bytes += read as u64;
        }
        if measured >= MEASURED {
            return Ok((bytes as f64 / measured.as_secs_f64()) as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn weft_carries_a_stream_and_requests_between_two_namespaces() {
        let testbed = Testbed::create().unwrap();
        let _carriers = start_carriers(&testbed, Cipher::Aes256Gcm).unwrap();
        assert!(stream(&testbed, OWN[1]).unwrap() > 0);
        assert!(requests(&testbed, OWN[1]).unwrap() > 0);
        // An address that doesn't exist must cause an error, not an endless wait.
        assert!(stream(&testbed, KERNEL[1]).is_err());
    }

    #[test]
    #[ignore = "needs root"]
    fn kernel_is_measured_if_it_supports_esp() {
        match (weft_kernel::esp_available(), run(Cipher::Aes256Gcm)) {
            (Ok(()), Ok(speeds)) => assert!(speeds.kernel > 0 && speeds.own > 0, "{speeds:?}"),
            (Err(_), Err(_)) => {}
            (available, ran) => panic!("{available:?}, {ran:?}"),
        }
    }
}
