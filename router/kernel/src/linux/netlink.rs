//! Netlink sockets, and the messages for links, routes, connections, firewall rules and IPsec.

pub(crate) mod conntrack;
pub(crate) mod groups;
pub(crate) mod nexthop;
pub(crate) mod nflog;
pub(crate) mod nfnetlink;
pub(crate) mod nft_subscription;
pub(crate) mod raw;
pub(crate) mod rtnl;
pub(crate) mod sock_diag;
pub(crate) mod traffic_control;
pub(crate) mod transactions;
pub(crate) mod uplinks;
pub(crate) mod xfrm;
