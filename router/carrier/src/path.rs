//! Both directions of the packet path, between the TAP and the underlay, and the peer table that
//! they use.

pub(crate) mod batch;
pub(crate) mod bulk;
pub(crate) mod group;
pub(crate) mod inbound;
pub(crate) mod limit;
pub(crate) mod outbound;
pub(crate) mod relay;
pub(crate) mod repair;
pub(crate) mod route;
pub(crate) mod shared;
pub(crate) mod table;
pub(crate) mod trial;
pub(crate) mod waiting;
