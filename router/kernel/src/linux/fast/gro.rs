//! GRO for UDP datagrams that containers send one by one.
//!
//! TCP leaves a container in GSO packets, but UDP mostly as single datagrams. Each would pass the
//! namespace's rules and the TAP alone, on the sender's CPU. So busy interfaces get a kernel
//! thread, which merges queued datagrams of one flow before routing: with datagrams of 64 and of
//! 1,400 bytes, more than twice as many arrive (`docs/internals/performance.md`). A thread of the
//! daemon, inside the namespace, decides which interfaces are busy.

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Instant;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::SockProtocol;
use weft_model::layout::{HOST_VETH_FAR, VETH_PREFIX};

use crate::error::{Doing, Result};
use crate::gro::{Change, Counters, Gro, Polling, read};
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::raw::{ACK, RawSocket, attribute, push, terminated};

/// `GENL_ID_CTRL`, and the request for a family's id by name (linux/genetlink.h).
const CONTROL: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
/// `struct genlmsghdr`: command, version, two reserved bytes.
const HEADER: usize = 4;
/// linux/ethtool_netlink.h.
const FEATURES_SET: u8 = 12;
const FEATURES_HEADER: u16 = 1;
const FEATURES_WANTED: u16 = 3;
const HEADER_DEV_NAME: u16 = 2;
const BITSET_BITS: u16 = 3;
const BITS_BIT: u16 = 1;
const BIT_NAME: u16 = 2;
const BIT_VALUE: u16 = 3;
/// `NLA_F_NESTED`: the attribute contains attributes.
const NESTED: u16 = 1 << 15;

/// GRO itself, and GRO for forwarded packets.
const FEATURES: [&str; 2] = ["rx-gro", "rx-udp-gro-forwarding"];

/// Period of [`Polling::Timer`]. A veth's ring of 256 packets is enough for it.
const TIMER_NANOS: u32 = 50_000;

/// Thread that switches GRO on and off per interface. Dropping this ends it.
#[derive(Debug)]
pub struct GroThread {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl WeftNetns {
    /// Starts the thread. A kernel before 5.12 can't do this, and small datagrams are slower there.
    pub fn start_gro_thread(&self) -> Result<GroThread> {
        let namespace = self.fd()?;
        let (stop, stopped) = channel();

        let thread = std::thread::Builder::new()
            .name("weft-gather".to_owned())
            .spawn(move || run(namespace, &stopped))
            .doing(|| "start a thread".into())?;
        Ok(GroThread {
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

fn run(namespace: OwnedFd, stopped: &Receiver<()>) {
    let switches = setns(namespace, CloneFlags::CLONE_NEWNET)
        .map_err(io::Error::from)
        .and_then(|()| Switches::open());
    match switches {
        Ok(switches) => switches.serve(stopped),
        Err(error) => tracing::debug!(%error, "datagrams are not gathered"),
    }
}

impl Drop for GroThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // Errors only mean less speed.
            let _ = thread.join();
        }
    }
}

/// Settings and counters that the thread accesses in its namespace.
struct Switches {
    netlink: RawSocket,
    ethtool: u16,
    counters: File,
}

impl Switches {
    /// The switch for a thread per device exists only in sysfs, which shows the network namespace
    /// it was mounted in. So it is mounted where only the calling thread can see it.
    fn open() -> io::Result<Self> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        let none: Option<&str> = None;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        forget_names()?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(Some("sysfs"), "/sys", Some("sysfs"), flags, none)?;

        let netlink = RawSocket::open(SockProtocol::NetlinkGeneric)?;
        Ok(Self {
            ethtool: family(&netlink, "ethtool")?,
            netlink,
            counters: File::open("/proc/thread-self/net/dev")?,
        })
    }

    fn serve(mut self, stopped: &Receiver<()>) {
        let mut gro = Gro::default();
        let mut text = String::new();
        let mut last = Instant::now();
        loop {
            let now = Instant::now();
            let counters = self.read_counters(&mut text);
            for change in gro.update(now.duration_since(last), &counters) {
                self.apply(&change);
            }
            last = now;

            if stopped.recv_timeout(gro.interval()) != Err(RecvTimeoutError::Timeout) {
                // No daemon may follow that would switch the timers off.
                for change in gro.finish() {
                    self.apply(&change);
                }
                return;
            }
        }
    }

    fn read_counters(&mut self, text: &mut String) -> Counters {
        text.clear();
        match self
            .counters
            .rewind()
            .and_then(|()| self.counters.read_to_string(text))
        {
            Ok(_) => read(text, |name| {
                name.starts_with(VETH_PREFIX) || name == HOST_VETH_FAR
            }),
            Err(_) => Counters::default(),
        }
    }

    /// An interface may vanish at any time, and older kernels lack a switch.
    fn apply(&self, change: &Change) {
        let (veth, done) = match change {
            Change::Prepare(veth) => {
                let ready = set_features(&self.netlink, self.ethtool, veth);
                (
                    veth,
                    ready.and_then(|()| set_polling(veth, Polling::Direct)),
                )
            }
            Change::Poll(veth, polling) => (veth, set_polling(veth, *polling)),
        };
        if let Err(error) = done {
            tracing::debug!(
                veth,
                order = ?change,
                %error,
                "datagrams of this leg are not gathered"
            );
        }
    }
}

/// Removes the names of namespaces from the calling thread's copy of the mounts. Where unmounts of
/// others don't propagate to it, as with some of Docker's, the copy would keep the namespace of
/// each container that has ended.
fn forget_names() -> io::Result<()> {
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo")?;
    for line in mounts.lines().filter(|line| line.contains(" - nsfs ")) {
        // The fifth field (proc_pid_mountinfo(5)). Names with escaped blanks are not of namespaces.
        if let Some(name) = line.split(' ').nth(4) {
            // It may be gone already.
            let _ = umount2(name, MntFlags::MNT_DETACH);
        }
    }
    Ok(())
}

fn set_features(socket: &RawSocket, family: u16, veth: &str) -> io::Result<()> {
    let mut bits = Vec::new();
    for name in FEATURES {
        let mut bit = Vec::new();
        push(&mut bit, BIT_NAME, &terminated(name));
        push(&mut bit, BIT_VALUE, &[]);
        push(&mut bits, BITS_BIT | NESTED, &bit);
    }
    let mut wanted = Vec::new();
    push(&mut wanted, BITSET_BITS | NESTED, &bits);

    let mut header = Vec::new();
    push(&mut header, HEADER_DEV_NAME, &terminated(veth));
    let mut body = generic(FEATURES_SET);
    push(&mut body, FEATURES_HEADER | NESTED, &header);
    push(&mut body, FEATURES_WANTED | NESTED, &wanted);
    socket.request(family, ACK, &body).map(drop)
}

/// Returns the id of a generic netlink family.
fn family(socket: &RawSocket, name: &str) -> io::Result<u16> {
    let mut body = generic(CTRL_CMD_GETFAMILY);
    push(&mut body, CTRL_ATTR_FAMILY_NAME, &terminated(name));
    let answers = socket.request(CONTROL, ACK, &body)?;

    let attributes = answers
        .iter()
        .filter_map(|answer| answer.body.get(HEADER..));
    let number = attributes
        .filter_map(|attributes| attribute(attributes, CTRL_ATTR_FAMILY_ID)?.first_chunk())
        .next();
    number
        .map(|number| u16::from_ne_bytes(*number))
        .ok_or_else(|| io::Error::from_raw_os_error(libc::ENOENT))
}

fn generic(command: u8) -> Vec<u8> {
    vec![command, 1, 0, 0]
}

/// The kernel's `Documentation/networking/napi.rst` describes these settings.
fn set_polling(veth: &str, polling: Polling) -> io::Result<()> {
    let timer = u32::from(polling == Polling::Timer);
    for (setting, value) in [
        ("threaded", u32::from(polling != Polling::Direct)),
        ("napi_defer_hard_irqs", timer),
        ("gro_flush_timeout", timer * TIMER_NANOS),
    ] {
        fs::write(
            format!("/sys/class/net/{veth}/{setting}"),
            value.to_string(),
        )?;
    }
    Ok(())
}
