//! Access to nftables by nft(8) and netlink, tables that belong to a socket, and the rules of other
//! firewalls.

pub(crate) mod command;
pub(crate) mod encode;
pub(crate) mod host_firewall;
pub(crate) mod iptables_legacy;
pub(crate) mod nat_keepalive;
pub(crate) mod openings;
pub(crate) mod ruleset;
pub(crate) mod split_table;
pub(crate) mod unfiltered;
pub(crate) mod vxlan_filter;
mod xtables;
