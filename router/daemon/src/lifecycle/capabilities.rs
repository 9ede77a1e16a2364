//! The daemon's capabilities. An attacker who takes over the daemon must not get all of root's
//! rights.

use std::io;

use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, capability_is_in_bounding_set,
    remove_capability_from_bounding_set, set_capabilities,
};

/// The same as in the systemd unit, which gives the reasons.
const NEEDED: CapabilitySet = CapabilitySet::NET_ADMIN
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::SYS_ADMIN)
    .union(CapabilitySet::SYS_PTRACE)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::DAC_READ_SEARCH)
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::SYSLOG)
    .union(CapabilitySet::SYS_NICE)
    .union(CapabilitySet::IPC_LOCK);

/// Drops all other capabilities, also for programs that this process starts. Must be called before
/// it has other threads, because each thread has its own capabilities.
pub(super) fn drop_unneeded() -> io::Result<()> {
    let current = capabilities(None)?;

    // In weft's container image, this script enters the host's mount namespace, which needs
    // SYS_CHROOT (setns(2)).
    let mut needed = NEEDED;
    needed.set(
        CapabilitySet::SYS_CHROOT,
        std::path::Path::new("/usr/sbin/on-host").exists(),
    );

    // A service manager that withholds SETPCAP has limited the bounding set itself.
    if current.effective.contains(CapabilitySet::SETPCAP) {
        for number in 0..u64::BITS {
            let capability = CapabilitySet::from_bits_retain(1 << number);
            // An error means that the kernel does not have this capability.
            if !needed.contains(capability) && capability_is_in_bounding_set(capability) == Ok(true)
            {
                remove_capability_from_bounding_set(capability)?;
            }
        }
    }

    let reduced = CapabilitySets {
        effective: current.effective & needed,
        permitted: current.permitted & needed,
        inheritable: current.inheritable & needed,
    };
    Ok(set_capabilities(None, reduced)?)
}
