//! Names of the kinds of faults.

use std::fmt;
use std::str::FromStr;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Loss, duplicates and reordering on all links.
    Weather,
    /// One direction of a link.
    OneWay,
    /// One link, while both ends see all other hosts.
    Partial,
    /// A split into halves: once, several times in a row, or for minutes.
    Partition,
    /// A crash at any write, usually followed by a restart: unsynced data is truncated or lost.
    Crash,
    /// A host that is suspended for 0.5 to 9 s.
    Pause,
    /// A disk that accepts no writes for a while.
    Full,
    /// A host that returns with an empty disk and a new identity.
    Wipe,
    /// A host that is restored from a backup.
    Restore,
    /// A host that is restored while it is cut off, for so long that it accepts commands alone.
    Stranded,
    /// A host that dies and is removed.
    Remove,
    /// A host that dies and is removed with `--force`, on two sides at once.
    Force,
    /// A running host that is removed, and returns with a new identity.
    Evict,
    /// Wall clocks that are changed by seconds to years, and usually corrected later.
    Clock,
    /// A host that runs twice for a minute, with the same disk and key.
    Clone,
    /// A graceful stop and a restart, as with `weft down` and `weft up`.
    Leave,
    /// Hosts that join only while faults occur, on either side of a split.
    Late,
    /// A node of a hypothetical later version, with unknown kinds of records, frames and requests.
    Newer,
    /// A member that lies: other hosts' addresses and space, timestamps of next year, wrong
    /// checksums.
    Liar,
    /// A member that signs two roster records with one number.
    Fork,
}

impl Kind {
    /// All kinds with their descriptions.
    pub const NAMES: [(Kind, &str, &str); 20] = [
        (
            Kind::Weather,
            "weather",
            "loss, duplicates, reordering on all links",
        ),
        (Kind::OneWay, "one-way", "one direction of one link"),
        (
            Kind::Partial,
            "partial",
            "one link, while both ends see all others",
        ),
        (
            Kind::Partition,
            "partition",
            "two halves: once, in a row, or for minutes",
        ),
        (
            Kind::Crash,
            "crash",
            "power lost at any write; mostly a restart",
        ),
        (
            Kind::Pause,
            "pause",
            "a host that stands still for 0.5 to 9 s",
        ),
        (Kind::Full, "full", "a disk that takes nothing for a while"),
        (
            Kind::Wipe,
            "wipe",
            "back with an empty disk, as somebody else",
        ),
        (
            Kind::Restore,
            "restore",
            "back with the disk of some time ago",
        ),
        (
            Kind::Stranded,
            "stranded",
            "restored while cut off, for a minute",
        ),
        (Kind::Remove, "remove", "dead for good, and removed"),
        (
            Kind::Force,
            "force",
            "dead for good, and removed by force, twice at once",
        ),
        (
            Kind::Evict,
            "evict",
            "removed alive; comes back as somebody else",
        ),
        (
            Kind::Clock,
            "clock",
            "wall clocks set by up to 2 years, mostly back",
        ),
        (
            Kind::Clone,
            "clone",
            "one disk and key on two hosts for a minute",
        ),
        (Kind::Leave, "leave", "a farewell and a return"),
        (Kind::Late, "late", "hosts that join while things go wrong"),
        (
            Kind::Newer,
            "newer",
            "a later version's records, frames, questions",
        ),
        (
            Kind::Liar,
            "liar",
            "a member that lies within what it may do",
        ),
        (
            Kind::Fork,
            "fork",
            "a member that forks its chain of the roster",
        ),
    ];

    /// All kinds.
    pub const ALL: [Kind; 20] = {
        let mut all = [Kind::Weather; 20];
        let mut at = 0;
        while at < all.len() {
            all[at] = Kind::NAMES[at].0;
            at += 1;
        }
        all
    };

    /// Kinds that affect membership.
    pub const OF_MEMBERS: [Kind; 7] = [
        Kind::Weather,
        Kind::OneWay,
        Kind::Partial,
        Kind::Partition,
        Kind::Crash,
        Kind::Pause,
        Kind::Clock,
    ];

    /// One line per kind, for `--help`.
    pub fn help() -> String {
        let lines = Kind::NAMES.map(|(_, name, what)| format!("  {name:<10} {what}"));
        lines.join("\n")
    }

    pub(super) fn restores(self) -> bool {
        matches!(self, Kind::Restore | Kind::Stranded)
    }

    fn name(self) -> &'static str {
        let found = Kind::NAMES.iter().find(|(kind, _, _)| *kind == self);
        found.map_or("", |(_, name, _)| name)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Kind {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        Kind::ALL
            .into_iter()
            .find(|kind| kind.name() == text)
            .ok_or_else(|| {
                let all = Kind::ALL.map(|kind| kind.to_string()).join(", ");
                format!("\"{text}\" is no kind of fault; there are {all}")
            })
    }
}
