//! The adapter half: the only place that talks to the kernel. From the bottom up, its layers are
//! `system`, `netlink`, `nftables`, `namespace`, `machine` and `fast`, `tables` and `container`,
//! `carriers` and `watch`.

pub(crate) mod carriers;
pub(crate) mod container;
pub(crate) mod fast;
pub(crate) mod machine;
pub(crate) mod namespace;
pub(crate) mod netlink;
pub(crate) mod nftables;
pub(crate) mod system;
pub(crate) mod tables;
pub(crate) mod watch;
