//! Lists and detaches programs that are attached to a device by TCX (Linux 6.6). The `tc` of 2022
//! does not show them.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use nix::libc::{self, c_long};

use super::Result;

const PROG_DETACH: c_long = 9;
const PROG_GET_FD_BY_ID: c_long = 13;
const PROG_QUERY: c_long = 16;
const TCX_INGRESS: u32 = 46;
const MAX: usize = 16;

/// Prints their number.
pub(super) fn count(device: &str) -> Result<()> {
    println!("{} programs", programs(index(device)?)?.len());
    Ok(())
}

/// Detaches all of them.
pub(super) fn clear(device: &str) -> Result<()> {
    let device = index(device)?;
    for id in programs(device)? {
        let fd = bpf(PROG_GET_FD_BY_ID, &mut [id, 0, 0])?;
        // SAFETY: the kernel just returned this descriptor, so it has no other owner.
        let program = unsafe { OwnedFd::from_raw_fd(fd as i32) };
        bpf(
            PROG_DETACH,
            &mut [device, program.as_raw_fd() as u32, TCX_INGRESS, 0],
        )?;
    }
    Ok(())
}

fn index(device: &str) -> Result<u32> {
    Ok(nix::net::if_::if_nametoindex(device)?)
}

fn programs(device: u32) -> Result<Vec<u32>> {
    let mut ids = vec![0_u32; MAX];
    let at = (ids.as_mut_ptr() as u64).to_ne_bytes();
    let half = |n: usize| u32::from_ne_bytes([at[n], at[n + 1], at[n + 2], at[n + 3]]);
    // `query` of `union bpf_attr` (linux/bpf.h): device, attach type, flags, attach flags, buffer,
    // count.
    let mut query = [device, TCX_INGRESS, 0, 0, half(0), half(4), MAX as u32, 0];
    match bpf(PROG_QUERY, &mut query) {
        // Older kernels have no TCX.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => return Ok(Vec::new()),
        other => other?,
    };
    ids.truncate(query[6] as usize);
    Ok(ids)
}

fn bpf(command: c_long, words: &mut [u32]) -> std::io::Result<c_long> {
    // SAFETY: the kernel accesses only this array and the buffer it points to, within the given
    // length. Both live until the call returns.
    let answer = unsafe {
        libc::syscall(
            libc::SYS_bpf,
            command,
            words.as_mut_ptr(),
            size_of_val(words),
        )
    };
    match answer {
        -1 => Err(std::io::Error::last_os_error()),
        answer => Ok(answer),
    }
}
