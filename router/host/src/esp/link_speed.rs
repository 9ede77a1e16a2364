//! Reads the speed of the host's network cards.

use std::fs;
use std::path::Path;

const BYTES_PER_MEGABIT: u64 = 125_000;
/// Flag of a link that the administrator has enabled, with or without a cable (netdevice(7)).
const IFF_UP: u32 = 1;

/// Returns the most bytes per second that a link carries. `None` if an enabled card does not know
/// its speed: that is usual in virtual machines, and while a card negotiates after a boot.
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
        let flags = u32::from_str_radix(read("flags").trim().trim_start_matches("0x"), 16);
        let is_disabled = flags.is_ok_and(|flags| flags & IFF_UP == 0);
        if is_card && !is_disabled {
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
    fn speed_is_known_if_all_enabled_cards_report_one() {
        let directory = tempfile::tempdir().unwrap();
        let add = |name: &str, kind: &str, flags: &str, speed: &str| {
            let link = directory.path().join(name);
            fs::create_dir_all(link.join(kind)).unwrap();
            fs::write(link.join("flags"), format!("{flags}\n")).unwrap();
            fs::write(link.join("speed"), format!("{speed}\n")).unwrap();
            fastest_in(directory.path())
        };

        assert_eq!(add("docker0", "bridge", "0x1003", "10000"), None);
        assert_eq!(add("eth0", "device", "0x1003", "1000"), Some(125_000_000));
        assert_eq!(add("eth1", "device", "0x1002", "-1"), Some(125_000_000));
        assert_eq!(add("bond0", "bonding", "0x1003", "2000"), Some(250_000_000));
        assert_eq!(add("eth2", "device", "0x1003", "-1"), None);
    }
}
