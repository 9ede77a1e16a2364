//! The targets, one module per topic.

mod disk;
mod doors;
mod frames;
mod names;
mod packets;
mod records;
mod texts;

pub(crate) use packets::PARITY_TABLES;

/// Result of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The input was rejected.
    Refused,
    /// At least a part was accepted.
    Taken,
}

impl Seen {
    fn when(taken: bool) -> Self {
        if taken { Self::Taken } else { Self::Refused }
    }
}

pub struct Target {
    /// Name of the target and of its corpus.
    pub name: &'static str,
    /// Runs the target.
    pub body: fn(&[u8]) -> Seen,
    /// Valid encodings, which all must be [`Seen::Taken`].
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Maximum memory that one input may allocate, in bytes, including the target itself.
    pub memory: usize,
    /// Longer inputs are truncated.
    pub longest: usize,
}

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

pub static TARGETS: &[Target] = &[
    Target {
        name: "plain",
        body: frames::plain,
        seeds: frames::plain_seeds,
        // A parsed value has at most about forty times its encoded size (an address in a list),
        // with the growth factor of lists.
        memory: 512 * KIB,
        longest: 4 * KIB,
    },
    Target {
        name: "sync",
        body: frames::sync,
        seeds: frames::sync_seeds,
        memory: MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "membership",
        body: frames::membership,
        seeds: frames::membership_seeds,
        memory: MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "frames",
        body: frames::frames,
        seeds: frames::frames_seeds,
        memory: 4 * MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "record",
        body: records::record,
        seeds: records::record_seeds,
        memory: MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "roster",
        body: records::roster,
        seeds: records::roster_seeds,
        memory: MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "handshake",
        body: doors::handshake,
        seeds: doors::handshake_seeds,
        memory: 4 * MIB,
        longest: 4 * KIB,
    },
    Target {
        name: "join",
        body: doors::join,
        seeds: doors::join_seeds,
        memory: 4 * MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "joiner",
        body: doors::joiner,
        seeds: doors::joiner_seeds,
        memory: 8 * MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "token",
        body: texts::token,
        seeds: texts::token_seeds,
        memory: 64 * KIB,
        longest: 4 * KIB,
    },
    Target {
        name: "api",
        body: texts::api,
        seeds: texts::api_seeds,
        memory: 4 * MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "cni",
        body: texts::cni,
        seeds: texts::cni_seeds,
        memory: 2 * MIB,
        longest: 8 * KIB,
    },
    Target {
        name: "text",
        body: texts::text,
        seeds: texts::text_seeds,
        // Three errors quote it, one of them with up to six bytes per input byte, in strings that
        // double as they grow.
        memory: 128 * KIB,
        longest: 2 * KIB,
    },
    Target {
        name: "disk",
        body: disk::disk,
        seeds: disk::disk_seeds,
        memory: 8 * MIB,
        longest: 4 * KIB,
    },
    Target {
        name: "dns",
        body: names::dns,
        seeds: names::dns_seeds,
        // hickory allocates memory for as many questions as the header announces, up to 65,535.
        memory: 16 * MIB,
        longest: 4 * KIB,
    },
    Target {
        name: "packets",
        body: packets::packets,
        seeds: packets::packets_seeds,
        memory: 4 * MIB,
        longest: 16 * KIB,
    },
    Target {
        name: "wireguard",
        body: packets::wireguard,
        seeds: packets::wireguard_seeds,
        memory: 4 * MIB,
        longest: 4 * KIB,
    },
];
