//! Abilities: features that were added after the first version. Each member announces its own in
//! its record and in its handshakes. A feature that others would lose or misread is used only once
//! all members support it.

use std::ops::BitAnd;

/// A set of abilities, with one bit each. The meaning of a bit never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Abilities(pub u32);

impl Abilities {
    /// Reads records with additional fields, and ignores unknown ones.
    pub const LONGER_VALUES: Abilities = Abilities(1);
    /// Checks the health of its containers, leaves out those of others that fail, and reports when
    /// its rules include another member's records.
    pub const HEALTH: Abilities = Abilities(2);
    /// Reports its observations along a path through the cluster ([`crate::diagnostics`]).
    pub const DIAGNOSTICS: Abilities = Abilities(4);
    /// Enforces policies: keeps traffic inside of internal networks, and refuses what no rule
    /// allows.
    pub const POLICY: Abilities = Abilities(8);
    /// Accepts two secrets of the cluster while its members replace one by the other.
    pub const REKEYING: Abilities = Abilities(16);
    /// Distributes multicast and broadcast packets among containers.
    pub const MULTICAST: Abilities = Abilities(32);
    /// Enforces wildcards, several conditions, `@internet` and `@host/` in rules, and the sources
    /// of published ports. Reports the routes of its containers.
    pub const EXTENDED_POLICY: Abilities = Abilities(64);
    /// Deletes the records that a sweep voids and those of removed nodes, acts on pending removals,
    /// and accepts a long roster.
    pub const CLEANUP: Abilities = Abilities(128);
    /// Keeps all labels of its containers and answers questions for them. Runs the checks of
    /// containers without a service.
    pub const DETAILS: Abilities = Abilities(256);
    /// Accepts the machines of attached LANs, and keeps the name and address of an outside target
    /// while its gateway is down.
    pub const EXTERNAL: Abilities = Abilities(512);
    /// Keeps its records of Compose projects and reserved ports up to date. A host that has gone
    /// back to an older version still has these records, but they are outdated.
    pub const PROJECTS: Abilities = Abilities(1024);
    /// Detaches devices whose keys are revoked, and reports the state of the others. Tells outside
    /// targets with one DNS name apart by their first names, and accepts names in `home.arpa`.
    pub const SITES: Abilities = Abilities(2048);
    /// Applies seals of removals, inventories of stolen hosts and confirmations of workers' grants.
    pub const CONTAINMENT: Abilities = Abilities(4096);
    /// Expects the [current order](crate::ports::Precedence) of claims to ports, keeps its records
    /// of closed ports up to date, and lists its ports.
    pub const PORT_TABLE: Abilities = Abilities(8192);
    /// Reports its version and its warnings.
    pub const STATUS: Abilities = Abilities(16384);
    /// Keeps its records of the homes and files of Compose projects up to date.
    pub const HOMES: Abilities = Abilities(32768);
    /// Reports the traffic of its containers for the map.
    pub const MAP: Abilities = Abilities(65536);
    /// Reads `shop/web` in the label `weft.allow-from`.
    pub const QUALIFIED_NAMES: Abilities = Abilities(1 << 20);
    /// Keeps the [`Listeners`](super::Listeners) of its replicas up to date.
    pub const LISTENERS: Abilities = Abilities(1 << 21);
    /// Resolves and balances the [virtual IPs of Compose projects](super::ProjectVip).
    pub const PROJECT_VIPS: Abilities = Abilities(1 << 22);
    /// Applies [`Scheduling`](super::Scheduling), and reports the connections of backends. Uses the
    /// table of the scheduler `source` for affinity once all members can.
    pub const SCHEDULERS: Abilities = Abilities(1 << 23);
    /// Removes dead and stolen nodes without approvals.
    pub const EXEMPT_REMOVALS: Abilities = Abilities(1 << 24);
    /// All abilities of this version.
    pub const OURS: Abilities = Abilities(
        Self::LONGER_VALUES.0
            | Self::HEALTH.0
            | Self::DIAGNOSTICS.0
            | Self::POLICY.0
            | Self::REKEYING.0
            | Self::MULTICAST.0
            | Self::EXTENDED_POLICY.0
            | Self::CLEANUP.0
            | Self::DETAILS.0
            | Self::EXTERNAL.0
            | Self::PROJECTS.0
            | Self::SITES.0
            | Self::CONTAINMENT.0
            | Self::PORT_TABLE.0
            | Self::STATUS.0
            | Self::HOMES.0
            | Self::MAP.0
            | Self::QUALIFIED_NAMES.0
            | Self::LISTENERS.0
            | Self::PROJECT_VIPS.0
            | Self::SCHEDULERS.0
            | Self::EXEMPT_REMOVALS.0,
    );

    /// Abilities that this node announces. A simulated older version knows no sweeps or seals.
    pub fn announced() -> Abilities {
        if super::older::is_current() {
            Self::OURS
        } else {
            Abilities(Self::OURS.0 & !Self::CLEANUP.0 & !Self::CONTAINMENT.0)
        }
    }

    /// Whether all `wanted` abilities are included.
    pub fn has(self, wanted: Abilities) -> bool {
        self & wanted == wanted
    }
}

impl BitAnd for Abilities {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}
