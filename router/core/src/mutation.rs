//! Deliberate errors of this crate. A test runs the simulator with each of them, to show that the
//! simulator detects them.
//!
//! They exist only with the feature `mutations`, which no shipped build has. Even then they have no
//! effect until that test calls `select` in a thread.

/// A deliberate error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// Steps that depend on a write happen before it is durable.
    ActBeforePersisted,
    /// An older record replaces a newer one.
    AcceptStaleSequence,
    /// A released address is assigned again at once.
    SkipRest,
    /// A start has the same generation as the previous one.
    ReuseGeneration,
    /// Grants are not written to disk.
    ForgetGrants,
    /// A start does not wait for its own records from peers.
    IgnoreOwnLog,
    /// Records of a node that is down are deleted.
    EraseDown,
    /// Any node may grant any other node's addresses.
    GrantsOfNonOwners,
    /// Records of a revoked key still count.
    AcceptRevoked,
    /// Records that gossip lost are never fetched.
    NoAntiEntropy,
    /// A use of a token counts before it is durable, and is not written.
    ForgetTokenUses,
    /// A removed node's addresses are taken over without a majority of its voters.
    SkipMajority,
    /// New members vote at once.
    NewcomersVote,
    /// Of cluster-wide objects the one that arrived last is in force.
    LastComerWins,
    /// Timestamps far in the future advance the clock.
    BelieveTheFuture,
    /// A host uses its own clock, whatever the others show.
    TrustOwnClock,
    /// Own records keep timestamps from the future.
    KeepFalseStamps,
    /// Of cluster-wide objects the one with the latest timestamp is in force, even if another one
    /// has replaced it.
    StampsAlone,
    /// Addresses in use count as free.
    ForgetUsed,
    /// Own records are sent before they are durable.
    TellBeforeSynced,
    /// A removed node keeps its sessions.
    KeepSessions,
    /// A removal is void if its issuer is removed by a node that did not know of it.
    ForgetWitnesses,
    /// The branch of a forked chain that arrived first stays in force, whatever the issuer's
    /// removal says.
    KeepBranch,
    /// A majority on a removal counts the present voters.
    CountThePresent,
    /// The records of removed objects are never deleted.
    NeverSweep,
    /// A majority on a removal includes hosts that have been down for long.
    CountTheDead,
    /// An owner locks all addresses that the next request doesn't get.
    NoSpare,
    /// The records of removed nodes are never deleted.
    KeepFormer,
    /// No error: a new cluster counts as old, so that short runs delete the records of removed
    /// nodes.
    OldAtOnce,
    /// Waits are not reported.
    HideWaits,
    /// A host with an old disk uses the sequences of its lost records again, and sweeps them.
    SweepUnseen,
    /// After a start, all removed nodes count as having been down.
    ForgetRunning,
    /// Removals are not sealed, as before 0.6.0.
    NeverSeal,
    /// Workers' grants count like all others, as before 0.6.0.
    TrustWorkers,
    /// A stolen key can add records with early sequences, as before 0.6.0.
    NoInventory,
    /// Each second removal needs approvals, as before 0.7.0.
    AlwaysWait,
    /// A restored node signs roster records before it has reached a peer, as before 0.7.0.
    TrustBackup,
    /// After a start, no address counts as locked until the first round of maintenance.
    LateLocks,
}

impl Mutation {
    /// Mutations that break a promise of progress or of bounded state. Only a long run shows them.
    pub const OF_AGEING: [Mutation; 3] =
        [Mutation::NeverSweep, Mutation::NoSpare, Mutation::HideWaits];

    /// Mutations that a short run detects.
    pub const ALL: [Mutation; 26] = [
        Mutation::ActBeforePersisted,
        Mutation::AcceptStaleSequence,
        Mutation::SkipRest,
        Mutation::ReuseGeneration,
        Mutation::ForgetGrants,
        Mutation::IgnoreOwnLog,
        Mutation::EraseDown,
        Mutation::GrantsOfNonOwners,
        Mutation::AcceptRevoked,
        Mutation::NoAntiEntropy,
        Mutation::ForgetTokenUses,
        Mutation::SkipMajority,
        Mutation::NewcomersVote,
        Mutation::LastComerWins,
        Mutation::BelieveTheFuture,
        Mutation::TrustOwnClock,
        Mutation::KeepFalseStamps,
        Mutation::StampsAlone,
        Mutation::ForgetUsed,
        Mutation::TellBeforeSynced,
        Mutation::KeepSessions,
        Mutation::ForgetWitnesses,
        Mutation::KeepBranch,
        Mutation::CountThePresent,
        Mutation::SweepUnseen,
        Mutation::ForgetRunning,
    ];
}

#[cfg(feature = "mutations")]
mod selected {
    use std::cell::Cell;

    use super::Mutation;

    thread_local! {
        static SELECTED: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    /// Turns a mutation on for this thread, or all off.
    pub fn select(mutation: Option<Mutation>) {
        SELECTED.set(mutation);
    }

    pub(crate) fn is_on(mutation: Mutation) -> bool {
        SELECTED.get() == Some(mutation)
    }

    /// Whether any mutation is on. The core's own assertions are off then, because the simulator
    /// must detect it.
    pub(crate) fn is_any_on() -> bool {
        SELECTED.get().is_some()
    }
}

#[cfg(feature = "mutations")]
pub use selected::select;
#[cfg(feature = "mutations")]
pub(crate) use selected::{is_any_on, is_on};

#[cfg(not(feature = "mutations"))]
pub(crate) const fn is_on(_: Mutation) -> bool {
    false
}

#[cfg(not(feature = "mutations"))]
pub(crate) const fn is_any_on() -> bool {
    false
}
