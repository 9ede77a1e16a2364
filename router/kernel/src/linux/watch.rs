//! Watches the kernel for changes by other programs. Periodic reconciliation would find them, too;
//! notifications make the reaction immediate.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;

use nix::sys::socket::SockProtocol;
use weft_model::PeerNumber;
use weft_model::layout::VETH_PREFIX;

use crate::error::{Doing, Result};
use crate::linux::machine::host::Host;
use crate::linux::namespace::weft_netns::WeftNetns;
use crate::linux::netlink::groups::{NFTABLES, OF_HOST, OF_NETNS};
use crate::linux::netlink::raw::{Message, Notifications, RawSocket, attribute, text};
use crate::linux::netlink::xfrm;
use crate::linux::system::sys;

const RTM_DELLINK: u16 = 17;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const IFLA_IFNAME: u16 = 3;
/// Length of `struct ifinfomsg`.
const LINK_HEADER: usize = 16;

/// A change in the kernel. weft's own changes are reported, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KernelEvent {
    /// A container's interface is gone, because the container ended or someone deleted it. Contains
    /// the interface name from [`crate::veth_name`].
    VethGone(String),
    /// Links, routes, rules, neighbours or next hops in weft's namespace changed.
    Netns,
    /// nftables rules in weft's namespace changed.
    NetnsRules,
    /// Links, addresses, routes, rules or forwarding settings of the host changed.
    Host,
    /// An address was added to the host or removed.
    HostAddresses,
    /// nftables rules on the host changed, weft's or others'.
    HostRules,
    /// A peer's ESP packets arrive from a new UDP port because of a NAT. Contains the new source
    /// address. The kernel has authenticated the packet.
    EspPort(PeerNumber, (IpAddr, u16)),
}

/// Watches the kernel until it is dropped.
#[derive(Debug)]
pub struct Watch {
    /// The thread ends when this end of the pair is closed.
    stop: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
}

struct Source {
    socket: RawSocket,
    subject: Subject,
}

impl Source {
    /// Subscribes to rtnetlink groups of the calling thread's namespace.
    fn routing(
        groups: u32,
        event: KernelEvent,
        besides: fn(&Message) -> Option<KernelEvent>,
    ) -> io::Result<Self> {
        Ok(Self {
            socket: RawSocket::subscribe(SockProtocol::NetlinkRoute, groups)?,
            subject: Subject::Changes { event, besides },
        })
    }

    /// Subscribes to changes of nftables in the calling thread's namespace.
    fn rules(event: KernelEvent) -> io::Result<Self> {
        Ok(Self {
            socket: RawSocket::subscribe(SockProtocol::NetlinkNetFilter, NFTABLES)?,
            subject: Subject::Changes {
                event,
                besides: |_| None,
            },
        })
    }

    fn is_about_rules(&self) -> bool {
        let events = [KernelEvent::NetnsRules, KernelEvent::HostRules];
        matches!(&self.subject, Subject::Changes { event, .. } if events.contains(event))
    }
}

/// The kind of notifications from a socket.
enum Subject {
    /// Changes, which are reported as `event`. `besides` extracts a more specific event from some
    /// messages.
    Changes {
        event: KernelEvent,
        besides: fn(&Message) -> Option<KernelEvent>,
    },
    /// UDP ports chosen by NATs.
    EspPorts,
}

/// Watches both namespaces on a separate thread. `on_event` is called once per kind of event for
/// each burst of notifications. It must not block for long and must not drop the [`Watch`].
pub fn watch(
    host: &Host,
    netns: &WeftNetns,
    on_event: impl Fn(KernelEvent) + Send + 'static,
) -> Result<Watch> {
    let doing = || "watch the kernel's notifications".to_owned();
    let mut sources = netns.run(netns_sources)?.doing(doing)?;
    sources.extend(host.run(host_sources)?.doing(doing)?);

    let rules = sources.iter().filter(|source| source.is_about_rules());
    let rules = rules.map(|source| source.socket.as_fd());
    let listening = netns.subscription.register(rules, NFTABLES).doing(doing)?;

    // A kernel without IPsec has no such notifications.
    let ports = host.run(xfrm::mappings)?.map(|socket| Source {
        socket,
        subject: Subject::EspPorts,
    });
    sources.extend(ports);

    let (stop, stopped) = UnixStream::pair().doing(doing)?;
    let thread = std::thread::Builder::new()
        .name("weft-watch".into())
        .spawn(move || {
            listen(&sources, &stopped, &on_event);
            drop(listening);
        })
        .doing(doing)?;
    Ok(Watch {
        stop: Some(stop),
        thread: Some(thread),
    })
}

fn netns_sources() -> io::Result<Vec<Source>> {
    Ok(vec![
        Source::routing(OF_NETNS, KernelEvent::Netns, veth_gone)?,
        Source::rules(KernelEvent::NetnsRules)?,
    ])
}

fn host_sources() -> io::Result<Vec<Source>> {
    Ok(vec![
        Source::routing(OF_HOST, KernelEvent::Host, address_changed)?,
        Source::rules(KernelEvent::HostRules)?,
    ])
}

fn listen(sources: &[Source], stopped: &UnixStream, on_event: &impl Fn(KernelEvent)) {
    let mut fds = vec![stopped.as_fd()];
    fds.extend(sources.iter().map(|s| s.socket.as_fd()));

    loop {
        let Ok(ready) = sys::readable(&fds, None) else {
            return;
        };
        if ready[0] {
            return;
        }
        for (source, _) in sources.iter().zip(&ready[1..]).filter(|(_, ready)| **ready) {
            report(source, on_event);
        }
    }
}

fn report(source: &Source, on_event: &impl Fn(KernelEvent)) {
    let notified = match source.socket.notifications() {
        Ok(notified) => notified,
        Err(error) => return tracing::warn!(%error, "can't read netlink notifications"),
    };

    match (&source.subject, notified) {
        (_, Notifications::Messages(messages)) if messages.is_empty() => {}
        (
            Subject::Changes { event, besides },
            Notifications::Messages(messages) | Notifications::Overflow(messages),
        ) => {
            let mut specific: Vec<_> = messages.iter().filter_map(besides).collect();
            specific.dedup();
            for event in specific {
                on_event(event);
            }
            on_event(event.clone());
        }
        (Subject::EspPorts, Notifications::Messages(messages)) => {
            // There is one notification per packet. The last one is current.
            let ports: BTreeMap<_, _> = messages.iter().filter_map(xfrm::read_mapping).collect();
            for (peer, from) in ports {
                on_event(KernelEvent::EspPort(peer, from));
            }
        }
        // The next packet causes another notification.
        (Subject::EspPorts, Notifications::Overflow(_)) => {}
    }
}

fn veth_gone(message: &Message) -> Option<KernelEvent> {
    if message.kind != RTM_DELLINK {
        return None;
    }
    let name = text(attribute(message.body.get(LINK_HEADER..)?, IFLA_IFNAME)?);
    let is_veth = name.starts_with(VETH_PREFIX);
    is_veth.then_some(KernelEvent::VethGone(name))
}

fn address_changed(message: &Message) -> Option<KernelEvent> {
    let changed = matches!(message.kind, RTM_NEWADDR | RTM_DELADDR);
    changed.then_some(KernelEvent::HostAddresses)
}

impl Drop for Watch {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
