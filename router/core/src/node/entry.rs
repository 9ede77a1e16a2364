//! How a node becomes a member: it founds a cluster, joins one, or moves from one to another.

pub(super) mod joining;
pub(super) mod meta;
pub(super) mod moving;
