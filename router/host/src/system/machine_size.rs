//! Default limits that follow the size of the machine.

use std::fs;

use weft_kernel::filter::ConnectionLimit;

/// Limit of connections from which on the table has room for more DNS queries than connections. It
/// is also the default if the table's size is unknown.
const ROOMY_LIMIT: u32 = 8192;
/// DNS queries per connection at that limit.
const QUERY_FACTOR: u32 = 4;

/// Returns the number of connections that one container may have open. Connection tracking must be
/// loaded.
pub fn container_connections(configured: Option<u32>) -> ConnectionLimit {
    let table = fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max");
    limit(
        configured,
        table.ok().and_then(|text| text.trim().parse().ok()),
    )
}

fn limit(configured: Option<u32>, table_entries: Option<u32>) -> ConnectionLimit {
    // A container may use its share once for each IP version, and again for DNS queries.
    let share = match table_entries {
        None | Some(0) => ROOMY_LIMIT,
        Some(entries) => (entries / 4).clamp(1, ROOMY_LIMIT).max(entries / 8),
    };

    let queries = match configured {
        Some(connections @ ROOMY_LIMIT..) => connections.saturating_mul(QUERY_FACTOR),
        Some(connections) => connections,
        None if share >= ROOMY_LIMIT => ROOMY_LIMIT * QUERY_FACTOR,
        None => share,
    };
    ConnectionLimit {
        connections: configured.unwrap_or(share),
        queries,
    }
}

/// Returns the machine's memory in bytes.
pub(crate) fn memory() -> u64 {
    nix::sys::sysinfo::sysinfo().map_or(u64::MAX, |info| info.ram_total())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(configured: Option<u32>, table_entries: Option<u32>) -> [u32; 2] {
        let limit = limit(configured, table_entries);
        [limit.connections, limit.queries]
    }

    #[test]
    fn default_limits_follow_the_size_of_the_table() {
        assert_eq!(limits(None, Some(7680)), [1920, 1920]);
        assert_eq!(limits(None, Some(65_536)), [8192, 32_768]);
        assert_eq!(limits(None, Some(262_144)), [32_768, 32_768]);
        for unknown in [None, Some(0)] {
            assert_eq!(limits(None, unknown), [8192, 32_768]);
        }
    }

    #[test]
    fn configured_limit_does_not_depend_on_the_table() {
        let limits = |configured| limits(Some(configured), Some(262_144));
        assert_eq!(limits(1024), [1024, 1024]);
        assert_eq!(limits(16_384), [16_384, 65_536]);
        assert_eq!(limits(u32::MAX), [u32::MAX, u32::MAX]);
    }
}
