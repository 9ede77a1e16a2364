//! Kinds of records, and the rules that follow from a kind's number alone.
//!
//! Nodes compare their logs by digests, so all of them must treat a record alike, also those
//! that don't know its kind:
//!
//! | kinds | valid record | digest of | without the right to publish |
//! |---|---|---|---|
//! | 1, 2, 3, 7 to 10 | each writer's | the writer | valid |
//! | 4, 5, 6 | the last one | all cluster-wide objects | refused |
//! | 11 to 127 | the last one | the writer | kept, but ignored |
//! | 128 to 239, 0 | each writer's | the writer | valid |
//!
//! | kinds | checkpoint of the writer | tombstone is kept |
//! |---|---|---|
//! | 1, 2, 3, 7 to 10 | voids it | until the next checkpoint |
//! | 4, 5, 6 | keeps it | until a sweep, or until all members have it |
//! | 11 to 239, 0 | keeps it | until a sweep |
//!
//! Until the cluster has started [level](super::Level) 8, all records of one writer with kinds from
//! 11 on, including tombstones, have at most 64 KiB. Numbers from 240 on are not valid kinds: the
//! store uses them for its own rows.
//!
//! The first byte of a value is the version of the kind. New fields are appended.

/// Kinds whose values have a later version than the first, with that version.
const LATER_VERSIONS: &[(Kind, u8)] = &[];

/// Kind of a record. Records of unknown kinds are kept and passed on, but have no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind(pub u8);

impl Kind {
    pub const NODE_INFO: Kind = Kind(1);
    pub const ENDPOINT: Kind = Kind(2);
    pub const GRANT: Kind = Kind(3);
    pub const SERVICE: Kind = Kind(4);
    pub const NAME: Kind = Kind(5);
    pub const NETWORK: Kind = Kind(6);
    pub const PUBLISH_CONFLICT: Kind = Kind(7);
    /// A checkpoint: the writer's records of voidable kinds below a sequence are void, because it
    /// has written the valid ones again.
    pub const CHECKPOINT: Kind = Kind(8);
    pub const VOTERS: Kind = Kind(9);
    pub const VOTE: Kind = Kind(10);
    pub const SERVICE_EXTRAS: Kind = Kind(11);
    pub const MORE_ADDRESSES: Kind = Kind(12);
    pub const NETWORK_EXTRAS: Kind = Kind(13);
    /// A policy rule.
    pub const RULE: Kind = Kind(14);
    /// The cluster's newest secret.
    pub const SECRET: Kind = Kind(15);
    /// A policy rule in a form that 0.3.0 can't read.
    pub const EXTENDED_RULE: Kind = Kind(16);
    /// The public key of a WireGuard device that no host may serve.
    pub const REVOKED_KEY: Kind = Kind(17);
    /// The newest secret that the writer accepts.
    pub const ACCEPTED_SECRET: Kind = Kind(128);
    /// Voids the writer's records of removed objects.
    pub const SWEEP: Kind = Kind(129);
    pub const PENDING_REMOVAL: Kind = Kind(130);
    pub const TOKEN_USES: Kind = Kind(131);
    pub const PROJECT_PART: Kind = Kind(132);
    pub const PORT_RESERVATION: Kind = Kind(133);
    /// The writer's public X25519 key.
    pub const NOISE_KEY: Kind = Kind(134);
    pub const INVENTORY: Kind = Kind(135);
    pub const PENDING_REKEY: Kind = Kind(136);
    pub const CLOSED_PORTS: Kind = Kind(137);
    pub const PROJECT_HOMES: Kind = Kind(138);
    pub const PROJECT_FILE: Kind = Kind(139);
    pub const PLACEMENT: Kind = Kind(140);
    pub const TURN: Kind = Kind(141);
    pub const INSTANCE: Kind = Kind(142);

    /// Which record of this kind counts. It follows from the number, so that it is known for
    /// unknown kinds as well.
    pub fn scope(self) -> Scope {
        match self {
            Kind::SERVICE | Kind::NAME | Kind::NETWORK | Kind(11..=127) => Scope::Shared,
            _ => Scope::Own,
        }
    }

    /// Version of the values.
    pub(super) fn version(self) -> u8 {
        let later = LATER_VERSIONS.iter().find(|(kind, _)| *kind == self);
        later.map_or(1, |(_, version)| *version)
    }

    /// Whether the first version does not know the kind.
    pub fn is_later(self) -> bool {
        !matches!(self.0, 1..=10)
    }

    /// Whether its records count in the digest of all cluster-wide objects instead of the writer's.
    pub fn counts_for_all(self) -> bool {
        self.scope() == Scope::Shared && !self.is_later()
    }

    /// Whether a checkpoint voids its records.
    pub fn is_voidable(self) -> bool {
        self.scope() == Scope::Own && !self.is_later()
    }
}

/// Rule by which a record counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Each writer's own record counts.
    Own,
    /// The last record of any member with the right to publish counts.
    Shared,
}
