//! Keeps the [`Lists`] of weft's network namespace between passes. Most of their entries belong to
//! containers, so reading all of them would make each start slower with every container.
//!
//! The kernel queues a notification before the call that caused it returns. So the pending
//! notifications tell which devices must be read again. They are not applied themselves, because the
//! kernel removes some routes without one.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::sys::socket::SockProtocol;

use crate::linux::namespace::apply::{Namespace, NetnsKind, is_container_veth};
use crate::linux::namespace::lists::Lists;
use crate::linux::netlink::groups::OF_NETNS;
use crate::linux::netlink::raw::{Message, Notifications, REPLACE, RawSocket, attribute, bytes_at};
use crate::linux::netlink::rtnl::{Link, Rtnl};
use crate::linux::system::sys::readable;

/// After this time everything is read again, in case the kernel has not announced a change.
const MAX_AGE: Duration = Duration::from_secs(60);
/// With more changed devices, reading everything is faster.
const MAX_CHANGED: usize = 32;

/// `RTM_NEWLINK` to `RTM_DELADDR`, and `RTM_NEWNEIGH` to `RTM_GETNEIGH` (linux/rtnetlink.h).
const OF_DEVICES: [u16; 7] = [16, 17, 20, 21, 28, 29, 30];
/// Offset of the device's index in the headers of these messages.
const DEVICE_INDEX: usize = 4;
/// `RTM_NEWROUTE` and `RTM_DELROUTE`.
const OF_ROUTES: [u16; 2] = [24, 25];
/// Length of `struct rtmsg`.
const ROUTE_HEADER: usize = 12;
const RTA_OIF: u16 = 4;

/// The lists as they were last read. All calls must come from a thread in the namespace.
#[derive(Debug, Default)]
pub(crate) struct Mirror(Option<Known>);

#[derive(Debug)]
struct Known {
    lists: Lists,
    /// Subscribed before the lists were read.
    changes: RawSocket,
    read_at: Instant,
}

impl Mirror {
    /// Returns the present lists.
    pub(super) fn refresh(&mut self, ns: &Namespace) -> io::Result<&mut Lists> {
        // After an error, the next call reads everything.
        if let Some(mut known) = self.0.take()
            && known.lists.are_consistent
            && known.read_at.elapsed() < MAX_AGE
            && known.catch_up().unwrap_or(false)
        {
            return Ok(&mut self.0.insert(known).lists);
        }

        let changes = RawSocket::subscribe(SockProtocol::NetlinkRoute, OF_NETNS)?;
        let mut lists = Lists::read(ns, NetnsKind::Weft)?;
        lists.are_consistent = readable(&[changes.as_fd()], Some(Duration::ZERO))? == [false];
        let known = Known {
            lists,
            changes,
            read_at: Instant::now(),
        };
        Ok(&mut self.0.insert(known).lists)
    }
}

impl Known {
    /// Reads the changed interfaces of containers again. Returns false if anything else has changed.
    fn catch_up(&mut self) -> io::Result<bool> {
        let Notifications::Messages(messages) = self.changes.notifications()? else {
            return Ok(false);
        };
        let changed: Option<BTreeSet<u32>> = messages.iter().map(device_of).collect();
        let Some(mut changed) = changed.filter(|changed| changed.len() <= MAX_CHANGED) else {
            return Ok(false);
        };

        // A new carrier is announced up to a second late, and routes must not wait for that.
        let rtnl = Rtnl::open_filtering()?;
        for link in self.lists.links.iter().filter(|l| l.up && !l.carrier) {
            if rtnl.link_at(link.index)?.is_none_or(|now| now.carrier) {
                changed.insert(link.index);
            }
        }

        for index in changed {
            let link = rtnl.link_at(index)?;
            let is_other = |link: &Link| !is_container_veth(&link.name);
            if self
                .lists
                .link(index)
                .into_iter()
                .chain(&link)
                .any(is_other)
            {
                return Ok(false);
            }
            self.lists.update_device(&rtnl, index, link)?;
        }
        Ok(true)
    }
}

/// Returns the only device that a notification concerns.
fn device_of(message: &Message) -> Option<u32> {
    let index = if OF_DEVICES.contains(&message.kind) {
        bytes_at(&message.body, DEVICE_INDEX)?
    } else if OF_ROUTES.contains(&message.kind) && message.flags & REPLACE == 0 {
        // A replaced route may have had another device.
        bytes_at(attribute(message.body.get(ROUTE_HEADER..)?, RTA_OIF)?, 0)?
    } else {
        return None;
    };
    Some(u32::from_ne_bytes(index)).filter(|index| *index != 0)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use netlink_packet_route::route::RouteType;
    use nix::sched::{CloneFlags, unshare};
    use proptest::prelude::*;
    use proptest::test_runner::{Config, TestRunner};
    use weft_model::layout::VETH_PREFIX;

    use super::*;
    use crate::linux::system::netns::alone;

    /// Commands of `ip` for the device `@`. `#` is a number.
    const CHANGES: [&str; 14] = [
        "link add @ up type veth peer name @p",
        "link set @p up",
        "link del @",
        "link set @ down",
        "link set @ up",
        "link set @ address 02:00:00:00:00:0#",
        "addr add 169.254.1.#/32 dev @",
        "addr flush dev @",
        "route replace 10.32.0.#/32 dev @",
        "route replace fd00::#/128 dev @",
        "route del 10.32.0.#/32",
        "neigh replace 10.32.0.# lladdr 02:00:00:00:00:01 dev @ nud permanent",
        "neigh del 10.32.0.# dev @",
        "rule add priority 10# fwmark # lookup 7",
    ];

    fn ip(change: usize, device: &str, number: u8) {
        let words = CHANGES[change].replace('@', device);
        let words = words.replace('#', &number.to_string());
        // The kernel refuses many random commands.
        Command::new("ip").args(words.split(' ')).output().unwrap();
    }

    fn in_new_namespace(test: impl FnOnce(&Namespace) + Send) {
        alone(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            test(&Namespace::open()?);
            Ok(())
        })
        .unwrap();
    }

    /// Leaves out what the kernel changes on its own, a moment after a command.
    fn described(lists: &Lists) -> BTreeSet<String> {
        let links = lists.links.iter().map(|l| format!("{} {}", l.name, l.up));
        let routes = lists.routes.iter().filter(|r| r.kind == RouteType::Unicast);
        let routes = routes.filter(|r| r.to.prefix_len() == r.to.max_prefix_len());
        let addresses = lists.addresses.iter().filter(|a| a.net.addr().is_ipv4());
        links
            .chain(routes.map(|route| format!("{route:?}")))
            .chain(addresses.map(|address| format!("{address:?}")))
            .chain(lists.neighbours.iter().map(|entry| format!("{entry:?}")))
            .chain(lists.rules.iter().map(|rule| format!("{rule:?}")))
            .collect()
    }

    #[test]
    #[ignore = "needs root"]
    fn mirror_equals_the_kernel_after_any_changes() {
        let devices = [1, 2].map(|n| format!("{VETH_PREFIX}{n}"));
        let devices = [&devices[0], &devices[1], "other"];
        let step = (0..CHANGES.len(), 0..devices.len(), 1..3u8, any::<bool>());
        let stories = prop::collection::vec(step, 40);

        let outcome = TestRunner::new(Config::with_cases(12)).run(&stories, |story| {
            in_new_namespace(|ns| {
                let mut mirror = Mirror::default();
                for device in devices {
                    ip(0, device, 0);
                }
                for (change, device, number, is_compared) in story {
                    ip(change, devices[device], number);
                    if is_compared {
                        let mirrored = described(mirror.refresh(ns).unwrap());
                        let read = Lists::read(ns, NetnsKind::Weft).unwrap();
                        assert_eq!(mirrored, described(&read));
                    }
                }
            });
            Ok(())
        });
        outcome.unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn only_changes_of_other_devices_than_containers_have_everything_read() {
        in_new_namespace(|ns| {
            let mut mirror = Mirror::default();
            let mut read_at = || {
                let routes = mirror.refresh(ns).unwrap().routes.len();
                (mirror.0.as_ref().unwrap().read_at, routes)
            };
            let (first, routes) = read_at();

            for change in [0, 1, 6, 8, 9, 11] {
                ip(change, &format!("{VETH_PREFIX}1"), 1);
            }
            let (second, more_routes) = read_at();
            assert!(second == first && more_routes > routes);

            ip(0, "other", 0);
            assert_ne!(read_at().0, first);
        });
    }
}
