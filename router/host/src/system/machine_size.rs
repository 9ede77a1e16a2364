//! Default limits that follow the size of the machine.

use std::fs;

const MAX_CONTAINER_CONNECTIONS: u32 = 8192;

/// Returns the number of connections that one container may have open. Connection tracking must be
/// loaded.
pub fn container_connections() -> u32 {
    let table = fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max");
    share_of_table(table.ok().and_then(|text| text.trim().parse().ok()))
}

/// A quarter, because a container may use it once for each IP version.
fn share_of_table(entries: Option<u32>) -> u32 {
    match entries {
        None | Some(0) => MAX_CONTAINER_CONNECTIONS,
        Some(entries) => (entries / 4).clamp(1, MAX_CONTAINER_CONNECTIONS),
    }
}

/// Returns the machine's memory in bytes.
pub(crate) fn memory() -> u64 {
    nix::sys::sysinfo::sysinfo().map_or(u64::MAX, |info| info.ram_total())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_container_gets_a_part_of_a_small_table() {
        let tables = [Some(7680), Some(262_144), Some(0), None];
        assert_eq!(tables.map(share_of_table), [1920, 8192, 8192, 8192]);
    }
}
