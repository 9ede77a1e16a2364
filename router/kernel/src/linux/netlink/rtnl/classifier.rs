//! Filters at the ingress hook of devices (`clsact`): a BPF classifier, and the redirection to
//! another device.

use std::io;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{
    TcActionAttribute, TcActionMirrorOption, TcActionOption, TcAttribute, TcBpfFlags, TcFilterBpf,
    TcFilterBpfOption, TcFilterU32Option, TcHandle, TcMessage, TcOption,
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

    /// Returns the options of all filters at a device's ingress hook.
    fn filter_options(&self, device: u32) -> io::Result<Vec<TcOption>> {
        let request = RouteNetlinkMessage::GetTrafficFilter(filter_of(device));
        let answers = match self.send(request, NLM_F_DUMP) {
            Err(error) if is_absent(&error) => Vec::new(),
            answers => answers?,
        };

        let attributes = answers.into_iter().flat_map(|answer| match answer {
            RouteNetlinkMessage::NewTrafficFilter(filter) => filter.attributes,
            _ => Vec::new(),
        });
        let options = attributes.flat_map(|attribute| match attribute {
            TcAttribute::Options(options) => options,
            _ => Vec::new(),
        });
        Ok(options.collect())
    }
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
