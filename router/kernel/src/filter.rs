//! The base filter of both namespaces, as a part of the nftables table `inet weft`.
//!
//! Rules contain only numbers, addresses and names of devices that weft created, never names chosen
//! by users. The load balancer's rules are in the same table: its chains begin with `lb_`, these
//! with `base_`. The balancer also declares the sets `published4` and `published6` (address .
//! protocol . port of the backends of published services) and the chain `published_ranges` (the
//! same for port ranges), which the filter of weft's namespace refers to.
//!
//! [`weft_model::reach`] defines which containers may reach each other. The rules take the
//! networks' address blocks from there, and tests compare the rules of all hosts with it
//! (`tests/kernel/reach.rs`).
//!
//! Kubernetes' NetworkPolicy has chains of its own in both namespaces (`filter/isolation.rs`).
//!
//! # Chains of weft's namespace
//!
//! Hook and priority, or the calling chain, are in parentheses.
//!
//! * `base_raw` (prerouting, raw - 10) lets containers, and peers over VXLAN, send only from their
//!   own addresses and MAC. It drops neighbour discovery from containers and carriers.
//! * `base_plain` (from `base_raw`) exempts TCP between containers of one network from tracking,
//!   except to or from backends of virtual IPs, and between this host and its containers.
//! * `base_crowd` (prerouting, dstnat - 20) limits the number of open connections of each container
//!   (`filter/connection_limit.rs`).
//! * `base_lookups` (from `base_plain`) and `base_answers` (output, raw) exempt DNS over UDP to
//!   weft's name server from tracking, and redirect queries for the host's resolvers to it
//!   (`filter/lookups.rs`).
//! * `base_dns` (prerouting, dstnat - 10) redirects DNS over TCP in the same way.
//! * `base_errors` (output, mangle) and `base_related` (from `base_forward`) let ICMP errors reach
//!   other hosts, but not clients of virtual IPs (`filter/icmp_errors.rs`).
//! * `base_ended` (prerouting) and `base_ended_replies` (output) refuse connections to containers
//!   that have ended (`filter/ended.rs`).
//! * `base_mss` (from `base_forward`) clamps the TCP segment size to the routes of both directions,
//!   and to IPv6 paths with less than the minimum MTU.
//! * `base_input` (input, filter) accepts only DNS, echo requests and replies.
//! * `base_forward` (forward, filter) drops transit between peers, which reach only this host's
//!   containers. Containers reach each other only within a network.
//! * `base_spare` (from `base_forward`) refuses clients of spare containers (`filter/spares.rs`).
//! * `base_invalid` (from `base_forward`) drops packets that connection tracking can't place,
//!   except the end of a connection that began untracked.
//!
//! An ICMP error may refer to packets that took the fast path (`filter/fastpath.rs`), which
//! connection tracking does not know. It is accepted if its sender's other packets would be. ICMP
//! is written as protocol 1 and 58, because some hosts have no list of protocol names.
//!
//! Reachability is enforced in the namespace of the sending container's host. The receiving host
//! can't tell a packet that a virtual IP forwarded from one that was sent directly. So the policy
//! relies on the cluster's hosts being honest.
//!
//! # Chains of the host
//!
//! * `base_raw` (prerouting, raw) jumps to `base_vxlan_in`.
//! * `base_leak` (output, raw) keeps traffic for the cluster from leaving by an uplink.
//! * `base_redirects` (output, raw) drops ICMP redirects to pods, on hosts with kube-proxy.
//! * `base_vxlan_in` (from `base_raw`), `base_vxlan_sent` (from `base_leak`) and
//!   `base_vxlan_through` (forward) accept VXLAN only from peers that agreed to it
//!   (`filter/vxlan.rs`).
//! * `base_vxlan_nat` (input, mangle) clears the checksum of VXLAN that passed a NAT inside ESP.
//! * `base_input` (input, filter) accepts only echo requests, replies, and the ports of `base_open`
//!   from the overlay. It drops spoofed overlay addresses from elsewhere.
//! * `base_forward` (forward, filter) lets only published ports and replies into the overlay, and
//!   keeps traffic for the cluster from leaving by an uplink. It also clamps segment sizes and
//!   applies the forwarding [`Guard`].
//! * `base_judge` (from the balancer's `lb_nat`) leaves the first packets of published ports to the
//!   rules for incoming traffic (`filter/first_packet.rs`).
//! * `base_to_bridge` (from `base_forward`) keeps the cluster from Docker's bridges.
//! * `base_egress` (postrouting, srcnat) masquerades, and applies the forwarding guard.
//! * `base_from_cluster` and `base_to_cluster` (from the chains above) drop the ranges that the
//!   cluster claims ([`weft_model::claims`]) and ignore the rest.
//!
//! Every packet of the carriers passes all chains at `prerouting`, `input`, `output` and
//! `postrouting`. So this table has at most one chain at each, apart from `base_redirects` on hosts
//! with kube-proxy and `base_pods_input` on those with isolated pods. Chains of type `nat` only see
//! the first packet of a connection.

mod bridges;
mod connection_limit;
mod ended;
pub(crate) mod fastpath;
pub(crate) mod first_packet;
mod host;
mod host_firewall;
mod icmp_errors;
mod isolation;
mod kube_proxy;
mod lan;
mod lookups;
mod netns;
pub(crate) mod outside;
mod packet;
mod policy;
pub(crate) mod published;
mod spares;
pub(crate) mod vxlan;

use std::net::Ipv4Addr;

use weft_model::nftables::{Family, SetKind, Table};
use weft_model::objects::NetworkView;
use weft_model::reach::networks_apart;
use weft_model::view::View;

pub(crate) use self::connection_limit::CROWDED;
pub use self::connection_limit::{ConnectionLimit, connection_limit_filter};
pub use self::ended::ended_filter;
pub use self::host::{Guard, host_filter};
pub use self::isolation::{host_isolation, netns_isolation};
pub use self::netns::netns_filter;
pub use self::policy::MAX_UNMATCHED;
pub(crate) use self::policy::{UNMATCHED, name_set};

/// Sets the maximum segment size of TCP SYN packets. The kernel only ever lowers it.
const CLAMP: &str = "tcp flags syn tcp option maxseg size set";

/// Returns a rule for each IP version.
fn both(rule: impl Fn(Family) -> String) -> [String; 2] {
    Family::BOTH.map(rule)
}

/// Returns a rule for each IP version of the host's overlay address, if it has one. `end` is
/// `saddr` or `daddr`.
fn for_host(view: &View, host: Option<Ipv4Addr>, end: &str, rest: &str) -> Vec<String> {
    let Some(host) = host else {
        return Vec::new();
    };

    let rules = both(|family| {
        let address = family.address(&view.plan, host);
        format!("{} {end} {address} {rest}", family.ip)
    });
    rules.into()
}

/// Adds the sets `{name}4` and `{name}6` with these addresses of the cluster.
fn address_sets(table: &mut Table, view: &View, name: &str, ips: &[Ipv4Addr]) {
    for family @ Family { version, addr, .. } in Family::BOTH {
        let ips = ips.iter().map(|ip| family.address(&view.plan, *ip));
        table.set(format!("{name}{version}"), SetKind::Plain, addr, ips);
    }
}

/// Adds the sets with the overlay addresses of all hosts.
fn host_sets(table: &mut Table, view: &View) {
    let hosts = view.endpoints.iter().filter(|e| e.is_host());
    let hosts: Vec<Ipv4Addr> = hosts.map(|e| e.ip).collect();
    address_sets(table, view, "base_hosts", &hosts);
}

/// Adds sets with the pairs of address blocks whose containers may reach each other, for each
/// network that matches.
fn pair_sets(table: &mut Table, view: &View, name: &str, is_meant: impl Fn(&NetworkView) -> bool) {
    let mut networks = networks_apart(view);
    networks.retain(|(network, _)| is_meant(network));

    for family @ Family { version, addr, .. } in Family::BOTH {
        let mut pairs = Vec::new();
        for (_, blocks) in &networks {
            for from in blocks {
                let from = family.block(&view.plan, *from);
                for to in blocks {
                    let to = family.block(&view.plan, *to);
                    pairs.push(format!("{from} . {to}"));
                }
            }
        }

        let types = format!("{addr} . {addr}");
        table.set(format!("{name}{version}"), SetKind::Interval, types, pairs);
    }
}
