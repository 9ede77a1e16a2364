//! Filters of devices (`clsact`): a BPF classifier, and redirections to other devices.

use std::collections::BTreeSet;
use std::io;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{
    TcAction, TcActionAttribute, TcActionMirror, TcActionMirrorOption, TcActionOption,
    TcActionType, TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcFilterU32,
    TcFilterU32Option, TcHandle, TcMessage, TcMirror, TcMirrorActionType, TcOption, TcU32Key,
    TcU32Selector, TcU32SelectorFlags,
};

use super::{ADD, Rtnl};

/// Priorities of weft's filters. The fast path comes first.
const PROGRAM: u16 = 1;
const REDIRECTION: u16 = 2;
const HANDLE: u32 = 1;
/// linux/if_ether.h, in network byte order.
const ETH_P_ALL: u16 = 0x0003_u16.to_be();
const CLSACT: &str = "clsact";

impl Rtnl {
    /// Prepares a device for filters, unless that was done before.
    pub(crate) fn add_clsact(&self, device: u32) -> io::Result<()> {
        let mut qdisc = message(device, TcHandle::CLSACT);
        qdisc.header.handle = TcHandle {
            major: TcHandle::CLSACT.major,
            minor: 0,
        };
        qdisc.attributes = vec![TcAttribute::Kind(CLSACT.to_owned())];

        self.ensure(
            RouteNetlinkMessage::NewQueueDiscipline(qdisc),
            ADD,
            libc::EEXIST,
        )
    }

    /// Attaches a program to a device's ingress hook, replacing the previous one.
    pub(crate) fn set_classifier(&self, device: u32, name: &str, program: u32) -> io::Result<()> {
        self.add_clsact(device)?;

        let mut filter = filter(device, PROGRAM);
        filter.header.handle = HANDLE.into();
        filter.attributes = vec![
            TcAttribute::Kind(TcFilterBpf::KIND.to_owned()),
            TcAttribute::Options(vec![
                TcOption::Bpf(TcFilterBpfOption::ProgFd(program)),
                TcOption::Bpf(TcFilterBpfOption::ProgName(name.to_owned())),
                TcOption::Bpf(TcFilterBpfOption::Flags(TcBpfFlags::DirectAction)),
            ]),
        ];

        let message = RouteNetlinkMessage::NewTrafficFilter(filter);
        self.change(message, netlink_packet_core::NLM_F_CREATE)
    }

    /// Returns the ID of the program at a device's ingress hook.
    pub(crate) fn classifier(&self, device: u32) -> io::Result<Option<u32>> {
        let options = match self.filter_options(device) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => return Ok(None),
            options => options?,
        };
        Ok(options.into_iter().find_map(|option| match option {
            TcOption::Bpf(TcFilterBpfOption::ProgId(id)) => Some(id),
            _ => None,
        }))
    }

    /// Sends everything that a device receives through another one, an `ifb`, which then returns
    /// it.
    pub(crate) fn redirect(&self, device: u32, through: u32) -> io::Result<()> {
        let request = self.handle.traffic_filter(device as i32).add().ingress();
        let request = request.priority(REDIRECTION).protocol(ETH_P_ALL);
        let added = async { request.redirect(through)?.execute().await };
        self.runtime.block_on(added).map_err(|error| match error {
            rtnetlink::Error::NetlinkError(error) => error.to_io(),
            other => io::Error::other(other),
        })
    }

    /// Ends the redirection, if there is one.
    pub(crate) fn stop_redirection(&self, device: u32) -> io::Result<()> {
        let message = RouteNetlinkMessage::DelTrafficFilter(filter(device, REDIRECTION));
        match self.change(message, 0) {
            Err(error) if is_absent(&error) => Ok(()),
            other => other,
        }
    }

    /// Returns the device to which everything that `device` receives is redirected.
    pub(crate) fn redirected_to(&self, device: u32) -> io::Result<Option<u32>> {
        Ok(self.filter_options(device)?.iter().find_map(target))
    }

    /// Lets each of the `targets` receive the packets that `device` sends to a MAC address whose last
    /// four bytes are the target's index.
    pub(crate) fn set_returns(&self, device: u32, targets: &BTreeSet<u32>) -> io::Result<()> {
        let at_egress = |mut filter: TcMessage| {
            filter.header.parent.minor = TcHandle::MIN_EGRESS;
            filter
        };

        let mut missing = targets.clone();
        for (handle, option) in self.filters(at_egress(filter_of(device)))? {
            // The filter for a deleted device has the target 0.
            if target(&option).is_some_and(|target| !missing.remove(&target)) {
                let mut stale = at_egress(filter(device, REDIRECTION));
                stale.header.handle = handle;
                stale.attributes = vec![TcAttribute::Kind(TcFilterU32::KIND.to_owned())];
                self.change(RouteNetlinkMessage::DelTrafficFilter(stale), 0)?;
            }
        }

        if !missing.is_empty() {
            self.add_clsact(device)?;
        }
        for target in missing {
            let mut filter = at_egress(filter(device, REDIRECTION));
            filter.attributes = returning(target);
            self.change(RouteNetlinkMessage::NewTrafficFilter(filter), ADD)?;
        }
        Ok(())
    }

    /// Returns the options of all filters at a device's ingress hook.
    fn filter_options(&self, device: u32) -> io::Result<Vec<TcOption>> {
        let filters = self.filters(filter_of(device))?.into_iter();
        Ok(filters.map(|(_, option)| option).collect())
    }

    /// Returns the options of all filters at a hook, each with the handle of its filter.
    fn filters(&self, hook: TcMessage) -> io::Result<Vec<(TcHandle, TcOption)>> {
        let answers = match self.send(RouteNetlinkMessage::GetTrafficFilter(hook), NLM_F_DUMP) {
            Err(error) if is_absent(&error) => Vec::new(),
            answers => answers?,
        };

        let mut found = Vec::new();
        for answer in answers {
            let RouteNetlinkMessage::NewTrafficFilter(filter) = answer else {
                continue;
            };
            for attribute in filter.attributes {
                if let TcAttribute::Options(options) = attribute {
                    found.extend(options.into_iter().map(|one| (filter.header.handle, one)));
                }
            }
        }
        Ok(found)
    }
}

/// Returns the attributes of one filter of [`Rtnl::set_returns`].
fn returning(target: u32) -> Vec<TcAttribute> {
    let mut key = TcU32Key::default();
    // Offsets count from the IP header.
    (key.off, key.mask, key.val) = (-12, u32::MAX, target);
    let mut selector = TcU32Selector::default();
    (selector.flags, selector.nkeys) = (TcU32SelectorFlags::Terminal, 1);
    selector.keys = vec![key];

    let mut mirror = TcMirror::default();
    mirror.generic.action = TcActionType::Stolen;
    (mirror.eaction, mirror.ifindex) = (TcMirrorActionType::IngressRedir, target);
    let parameters = TcActionOption::Mirror(TcActionMirrorOption::Parms(mirror));
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind(TcActionMirror::KIND.to_owned()),
        TcActionAttribute::Options(vec![parameters]),
    ];

    let options = [
        TcFilterU32Option::Selector(selector),
        TcFilterU32Option::Action(vec![action]),
    ];
    vec![
        TcAttribute::Kind(TcFilterU32::KIND.to_owned()),
        TcAttribute::Options(options.map(TcOption::U32).into()),
    ]
}

/// The kernel's errors if a device has no filters.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINVAL))
}

fn message(device: u32, parent: TcHandle) -> TcMessage {
    let mut message = TcMessage::default();
    message.header.index = device as i32;
    message.header.parent = parent;
    message
}

fn filter_of(device: u32) -> TcMessage {
    message(
        device,
        TcHandle {
            minor: TcHandle::MIN_INGRESS,
            ..TcHandle::CLSACT
        },
    )
}

fn filter(device: u32, priority: u16) -> TcMessage {
    let mut filter = filter_of(device);
    filter.header.info = u32::from(priority) << 16 | u32::from(ETH_P_ALL);
    filter
}

/// Returns the target device of a `u32` filter whose first action is `mirred`.
fn target(option: &TcOption) -> Option<u32> {
    let TcOption::U32(TcFilterU32Option::Action(actions)) = option else {
        return None;
    };
    let options = actions.first()?.attributes.iter().find_map(|a| match a {
        TcActionAttribute::Options(options) => Some(options),
        _ => None,
    });
    options?.iter().find_map(|option| match option {
        TcActionOption::Mirror(TcActionMirrorOption::Parms(mirror)) => Some(mirror.ifindex),
        _ => None,
    })
}
