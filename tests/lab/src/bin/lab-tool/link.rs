//! A long link between two devices, for kernels without netem. Senders can't see its queue, like
//! that of a modem.

use std::io::Read;
use std::os::fd::AsRawFd;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, bind, setsockopt, socket, sockopt,
};
use socket2::Socket;

use crate::{Dice, Result, say};

/// Frames that would wait longer for the link are dropped.
const MAX_QUEUE: Duration = Duration::from_millis(100);
/// A policer passes what the link carries in this time at once.
const POLICER_BURST: Duration = Duration::from_millis(20);

/// A frame, and when it arrives at the other end.
type InFlight = (Instant, Vec<u8>);

/// One direction of the link.
struct Direction {
    delay: Duration,
    loss_per_mille: u64,
    burst: u64,
    /// Frames of the present burst that are still to be lost.
    losing: u64,
    mbit: u64,
    is_policed: bool,
    dice: Dice,
    /// When all queued frames will have entered the link.
    free_at: Instant,
}

impl Direction {
    /// When a frame of this length arrives, unless it is dropped.
    fn arrival(&mut self, now: Instant, length: usize) -> Option<Instant> {
        if self.losing == 0 && self.dice.next() % (1000 * self.burst) < self.loss_per_mille {
            self.losing = self.burst;
        }
        let is_lost = self.losing > 0;
        self.losing = self.losing.saturating_sub(1);

        let limit = if self.is_policed {
            POLICER_BURST
        } else {
            MAX_QUEUE
        };
        if is_lost || self.free_at > now + limit {
            return None;
        }
        self.free_at =
            self.free_at.max(now) + Duration::from_nanos(length as u64 * 8000 / self.mbit);
        Some(if self.is_policed { now } else { self.free_at } + self.delay)
    }

    fn receive(mut self, mut from: &Socket, link: &Sender<InFlight>) {
        let mut frame = [0; 2048];
        while let Ok(length) = from.read(&mut frame) {
            let arrival = self.arrival(Instant::now(), length);
            if arrival.is_some_and(|at| link.send((at, frame[..length].to_vec())).is_err()) {
                return;
            }
        }
    }
}

fn deliver(link: Receiver<InFlight>, to: &Socket) {
    for (at, frame) in link {
        std::thread::sleep(at.saturating_duration_since(Instant::now()));
        if let Err(error) = to.send(&frame) {
            eprintln!("a frame is lost: {error}");
        }
    }
}

/// Forwards frames between the devices until the process is ended.
pub(super) fn forward(devices: [&str; 2], properties: &[&str]) -> Result<()> {
    let [millis, loss_per_mille, burst, mbit, excess] = *properties else {
        return Err("a link has five properties".into());
    };
    let (millis, loss_per_mille) = (millis.parse()?, loss_per_mille.parse()?);
    let (burst, mbit) = (burst.parse()?, mbit.parse()?);
    let (one, other) = (open(devices[0])?, open(devices[1])?);
    std::thread::scope(|scope| {
        for (from, to, salt) in [(&one, &other, 1 << 40), (&other, &one, 1 << 50)] {
            let direction = Direction {
                delay: Duration::from_millis(millis),
                loss_per_mille,
                burst,
                losing: 0,
                mbit,
                is_policed: excess == "police",
                // Each round of a benchmark loses other frames.
                dice: Dice(u64::from(std::process::id()) + salt),
                free_at: Instant::now(),
            };
            let (entry, exit) = channel();
            scope.spawn(move || direction.receive(from, &entry));
            scope.spawn(move || deliver(exit, to));
        }
        say("ready");
    });
    Ok(())
}

fn open(device: &str) -> Result<Socket> {
    let mut addresses = getifaddrs()?.filter(|found| found.interface_name == device);
    let address = addresses.find_map(|found| found.address?.as_link_addr().copied());
    let fd = socket(
        AddressFamily::Packet,
        SockType::Raw,
        SockFlag::empty(),
        SockProtocol::EthAll,
    )?;
    bind(fd.as_raw_fd(), &address.ok_or("no such device")?)?;
    setsockopt(&fd, sockopt::RcvBufForce, &(64 << 20))?;
    // Until it was bound, it received the frames of all devices.
    let mut socket = Socket::from(fd);
    socket.set_nonblocking(true)?;
    while socket.read(&mut [0]).is_ok() {}
    socket.set_nonblocking(false)?;
    Ok(socket)
}
