//! Reads the speed of the host's network cards.

use std::fs;
use std::path::Path;

const BYTES_PER_MEGABIT: u64 = 125_000;

/// Returns the most bytes per second that a link carries. `None` if a card does not know its speed,
/// which is usual in virtual machines.
pub(super) fn fastest() -> Option<u64> {
    fastest_in(Path::new("/sys/class/net"))
}

fn fastest_in(directory: &Path) -> Option<u64> {
    let mut fastest = None;
    for entry in fs::read_dir(directory).ok()? {
        let link = entry.ok()?.path();
        let read = |name| fs::read_to_string(link.join(name)).unwrap_or_default();

        // Bridges, veths and tunnels have no device, and report a speed that they don't have.
        let is_card = link.join("device").exists() || link.join("bonding").exists();
        if is_card && read("operstate").trim() != "down" {
            let megabits: u64 = read("speed").trim().parse().ok()?;
            fastest = fastest.max(Some(megabits.saturating_mul(BYTES_PER_MEGABIT)));
        }
    }
    fastest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speed_is_known_if_all_connected_cards_report_one() {
        let directory = tempfile::tempdir().unwrap();
        let add = |name: &str, kind: &str, state: &str, speed: &str| {
            let link = directory.path().join(name);
            fs::create_dir_all(link.join(kind)).unwrap();
            fs::write(link.join("operstate"), format!("{state}\n")).unwrap();
            fs::write(link.join("speed"), format!("{speed}\n")).unwrap();
            fastest_in(directory.path())
        };

        assert_eq!(add("docker0", "bridge", "up", "10000"), None);
        assert_eq!(add("eth0", "device", "up", "1000"), Some(125_000_000));
        assert_eq!(add("eth1", "device", "down", "-1"), Some(125_000_000));
        assert_eq!(add("bond0", "bonding", "up", "2000"), Some(250_000_000));
        assert_eq!(add("eth2", "device", "up", "-1"), None);
    }
}
