//! Protocol levels. Each release has one, which its hosts announce in their records and handshakes.
//!
//! A cluster *starts* a level when it first stores data that needs it. From then on, a member with a
//! lower level is *too old*: it keeps its addresses, records and keys, but gets no session.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Release 0.N.0 has level N. All releases before 0.7.0 count as level 6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u8);

/// The 22 bits by which 0.7.0 recognizes a member of its own version.
const BITS_OF_7: u32 = 0x01f1_ffff;
/// The bits above them count the levels after 7.
const SHIFT: u32 = 25;

impl Level {
    /// The level of this release.
    pub const OURS: Level = Level(8);
    /// The lowest level that this release works with. Each cluster has started it.
    pub const PREVIOUS: Level = Level(7);

    /// Reads the announcement in a record or handshake.
    pub fn from_bits(bits: u32) -> Self {
        match bits & BITS_OF_7 {
            BITS_OF_7 => Level(7 + (bits >> SHIFT) as u8),
            _ => Level(6),
        }
    }

    pub fn to_bits(self) -> u32 {
        let later = self.0.checked_sub(7);
        later.map_or(0, |later| BITS_OF_7 | u32::from(later) << SHIFT)
    }

    /// Returns the level of a version such as `0.7.1`. `None` for other texts.
    pub fn of_version(version: &str) -> Option<Self> {
        let minor = version.strip_prefix("0.")?.split('.').next()?;
        minor.parse().ok().map(Level)
    }
}

/// The first release with this level.
impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0.{}.0", self.0)
    }
}

/// What makes a host that is too old a member again. Its own program can't explain that.
/// `weft down` would drop the host's flags, and remove an ephemeral host.
pub const UPGRADE_STOPPED: &str =
    "stop weft there (systemctl stop weft), install the new version, and start it";

/// Request to start this release's level although some members that are down lack it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LevelRequest {
    /// Names or ids of all those members.
    pub without: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_release_has_its_level() {
        assert_eq!(
            Level::of_version(env!("CARGO_PKG_VERSION")),
            Some(Level::OURS)
        );
    }

    #[test]
    fn announcement_keeps_the_bits_of_0_7_0() {
        // 0.1.0, 0.6.0, 0.7.0 and 0.8.0.
        for (bits, level) in [(0, 6), (0x1_ffff, 6), (0x01f1_ffff, 7), (0x03f1_ffff, 8)] {
            assert_eq!(Level::from_bits(bits), Level(level));
        }
        assert_eq!(Level(8).to_bits(), 0x03f1_ffff);
    }
}
