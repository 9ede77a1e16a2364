//! Attaches one fast-path program to the ingress of each device: by TCX where the kernel has it
//! (Linux 6.6), which avoids a queue discipline and its filters, otherwise as a `cls_bpf` filter. A
//! program for published ports may follow it ([`crate::linux::fast::published`]).

use std::io;

use crate::linux::fast::published;
use crate::linux::netlink::rtnl::Rtnl;
use crate::linux::system::bpf::{self, Classifier, Turn};

/// Attaches a program to a device's ingress, replacing `previous` if given. `name` is shown by
/// `bpftool`.
pub(crate) fn set(
    rtnl: &Rtnl,
    device: u32,
    name: &str,
    program: &Classifier,
    previous: Option<u32>,
) -> io::Result<()> {
    let attached = match previous {
        Some(previous) => match program.replace(device, previous) {
            // Other software detached the old program.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {
                program.attach(device, Turn::First)
            }
            replaced => replaced,
        },
        None => program.attach(device, Turn::First),
    };

    match attached {
        Err(error) if is_unknown(&error) => rtnl.set_classifier(device, name, program.descriptor()),
        other => other,
    }
}

/// Returns the id of the program at a device's ingress, and detaches any further ones.
pub(crate) fn program(rtnl: &Rtnl, device: u32) -> io::Result<Option<u32>> {
    match attached(device)?.as_slice() {
        [] => rtnl.classifier(device),
        [program, others @ ..] => {
            for other in others {
                bpf::detach(device, *other)?;
            }
            Ok(Some(*program))
        }
    }
}

/// Whether the program with this id is still attached to the device's ingress.
pub(crate) fn is_attached(rtnl: &Rtnl, device: u32, program: u32) -> bool {
    let by_tcx = bpf::attached(device).is_ok_and(|ids| ids.contains(&program));
    by_tcx || rtnl.classifier(device).is_ok_and(|id| id == Some(program))
}

fn attached(device: u32) -> io::Result<Vec<u32>> {
    let mut found = match bpf::attached(device) {
        Err(error) if is_unknown(&error) => Vec::new(),
        other => other?,
    };
    found.retain(|program| !published::serves_ports(*program));
    Ok(found)
}

/// The kernel's error if it has no such feature, or the device is gone.
fn is_unknown(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EINVAL | libc::EOPNOTSUPP | libc::ENODEV)
    )
}
