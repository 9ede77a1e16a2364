//! Attaches one fast-path program to the ingress of each device: by TCX where the kernel has it
//! (Linux 6.6), which avoids a queue discipline and its filters, otherwise as a `cls_bpf` filter. A
//! program for published ports may follow it ([`crate::linux::fast::published`]).

use std::io;

use crate::linux::fast::published;
use crate::linux::netlink::rtnl::Rtnl;
use crate::linux::system::bpf::{self, Classifier, Turn};

/// Attaches a program to a device's ingress, replacing `there` if given. `name` is shown by
/// `bpftool`.
pub(crate) fn set(
    rtnl: &Rtnl,
    device: u32,
    name: &str,
    program: &Classifier,
    there: Option<u32>,
) -> io::Result<()> {
    let replaced = there.map(|there| program.replace(device, there));
    let set = match replaced {
        // Other software detached the old program.
        Some(Err(error)) if error.raw_os_error() == Some(libc::ENOENT) => None,
        replaced => replaced,
    };
    match set.unwrap_or_else(|| program.attach(device, Turn::First)) {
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

/// Is the program with this id still attached to the device's ingress?
pub(crate) fn is_there(rtnl: &Rtnl, device: u32, program: u32) -> bool {
    let by_itself = bpf::attached(device).is_ok_and(|there| there.contains(&program));
    by_itself
        || rtnl
            .classifier(device)
            .is_ok_and(|there| there == Some(program))
}

fn attached(device: u32) -> io::Result<Vec<u32>> {
    let mut found = match bpf::attached(device) {
        Err(error) if is_unknown(&error) => Vec::new(),
        other => other?,
    };
    found.retain(|program| !published::is_one(*program));
    Ok(found)
}

/// The kernel's error if it has no such feature, or the device is gone.
fn is_unknown(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EINVAL | libc::EOPNOTSUPP | libc::ENODEV)
    )
}
