//! Joining a cluster, and admitting other nodes.

pub(super) mod admission;
pub(super) mod joining;
pub(super) mod meta;
pub(super) mod moving;
pub(super) mod tokens;
