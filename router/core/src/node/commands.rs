//! Commands of users and programs.

pub(super) mod dispatch;
mod groups;
mod health;
pub(super) mod networks;
mod policy;
pub(super) mod vips;
