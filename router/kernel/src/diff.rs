//! Computes the steps from the present to the wanted state, in an order that the kernel accepts.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::layout::mac_text;

use crate::state::{Kernel, NextHop, Route, RouteKey, Rule};

/// One change of the kernel's state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Op {
    AddAddress(String, IpNet),
    DelAddress(String, IpNet),
    /// Adds or replaces a permanent neighbour.
    SetNeighbour(String, IpAddr, [u8; 6]),
    DelNeighbour(String, IpAddr),
    /// Adds or replaces an entry in a VXLAN device's forwarding database.
    SetForwarding(String, [u8; 6], IpAddr),
    DelForwarding(String, [u8; 6]),
    SetNextHop(u32, NextHop),
    /// Deletes a next-hop object. The kernel also deletes all routes that use it.
    DelNextHop(u32),
    SetRoute(RouteKey, Route),
    DelRoute(RouteKey),
    AddRule(Rule),
    DelRule(Rule),
}

/// Worded to follow "can't".
impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Op::AddAddress(device, net) => write!(f, "add {net} to {device}"),
            Op::DelAddress(device, net) => write!(f, "remove {net} from {device}"),
            Op::SetNeighbour(device, ip, _) => write!(f, "set the neighbour {ip} on {device}"),
            Op::DelNeighbour(device, ip) => write!(f, "delete the neighbour {ip} on {device}"),
            Op::SetForwarding(device, mac, to) => {
                write!(
                    f,
                    "set the forwarding entry for {} on {device} to {to}",
                    mac_text(*mac)
                )
            }
            Op::DelForwarding(device, mac) => {
                write!(
                    f,
                    "delete the forwarding entry for {} on {device}",
                    mac_text(*mac)
                )
            }
            Op::SetNextHop(id, hop) => {
                write!(f, "set next hop {id} to {} on {}", hop.gateway, hop.device)
            }
            Op::DelNextHop(id) => write!(f, "delete next hop {id}"),
            Op::SetRoute(key, _) => write!(f, "set the route to {} in table {}", key.to, key.table),
            Op::DelRoute(key) => {
                write!(f, "delete the route to {} in table {}", key.to, key.table)
            }
            Op::AddRule(rule) => write!(f, "add the ip rule with priority {}", rule.priority),
            Op::DelRule(rule) => write!(f, "delete the ip rule with priority {}", rule.priority),
        }
    }
}

/// Returns the steps from `observed` to `wanted`.
///
/// INVARIANT: objects are added after those they depend on (in the order addresses, neighbours,
/// forwarding entries, next hops, routes, rules) and removed in the opposite order. So a packet
/// never finds a rule without its table or a route without its next hop. Routes are replaced in
/// place, never deleted and added again.
pub fn diff(wanted: &Kernel, observed: &Kernel) -> Vec<Op> {
    let mut ops = Vec::new();
    // Comparing in order is much faster than looking up each object.
    if wanted != observed {
        put(wanted, observed, &mut ops);
        remove(wanted, observed, &mut ops);
    }
    ops
}

fn put(wanted: &Kernel, observed: &Kernel, ops: &mut Vec<Op>) {
    for (device, net) in wanted.addresses.difference(&observed.addresses) {
        ops.push(Op::AddAddress(device.clone(), *net));
    }
    for ((device, ip), mac) in &wanted.neighbours {
        if observed.neighbours.get(&(device.clone(), *ip)) != Some(mac) {
            ops.push(Op::SetNeighbour(device.clone(), *ip, *mac));
        }
    }
    for ((device, mac), to) in &wanted.forwarding {
        if observed.forwarding.get(&(device.clone(), *mac)) != Some(to) {
            ops.push(Op::SetForwarding(device.clone(), *mac, *to));
        }
    }
    for (id, hop) in &wanted.next_hops {
        if observed.next_hops.get(id) != Some(hop) {
            ops.push(Op::SetNextHop(*id, hop.clone()));
        }
    }
    for (key, route) in &wanted.routes {
        if observed.routes.get(key) != Some(route) {
            ops.push(Op::SetRoute(*key, route.clone()));
        }
    }
    for rule in wanted.rules.difference(&observed.rules) {
        ops.push(Op::AddRule(*rule));
    }
}

fn remove(wanted: &Kernel, observed: &Kernel, ops: &mut Vec<Op>) {
    for rule in observed.rules.difference(&wanted.rules) {
        ops.push(Op::DelRule(*rule));
    }
    for key in observed.routes.keys() {
        if !wanted.routes.contains_key(key) {
            ops.push(Op::DelRoute(*key));
        }
    }
    for id in observed.next_hops.keys() {
        if !wanted.next_hops.contains_key(id) {
            ops.push(Op::DelNextHop(*id));
        }
    }
    for key in observed.forwarding.keys() {
        if !wanted.forwarding.contains_key(key) {
            ops.push(Op::DelForwarding(key.0.clone(), key.1));
        }
    }
    for key in observed.neighbours.keys() {
        if !wanted.neighbours.contains_key(key) {
            ops.push(Op::DelNeighbour(key.0.clone(), key.1));
        }
    }
    for (device, net) in observed.addresses.difference(&wanted.addresses) {
        ops.push(Op::DelAddress(device.clone(), *net));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Family, RuleAction, Selector, Via};

    fn kernel() -> Kernel {
        let mut kernel = Kernel::default();
        kernel.next_hops.insert(
            7,
            NextHop {
                device: "wu0".into(),
                gateway: "fe80::77:1".parse().unwrap(),
            },
        );
        kernel
            .neighbours
            .insert(("wu0".into(), "fe80::77:1".parse().unwrap()), [2; 6]);
        kernel.routes.insert(key("10.32.0.0/24"), route(1400));
        kernel.rules.insert(Rule {
            family: Family::V4,
            priority: 1001,
            selector: Selector::Mark {
                mark: 1,
                mask: 0xfff,
            },
            action: RuleAction::Lookup(10_001),
        });
        kernel
            .addresses
            .insert(("lo".into(), "10.47.0.1/32".parse().unwrap()));
        kernel
            .forwarding
            .insert(("wx0".into(), [6; 6]), [192, 0, 2, 2].into());
        kernel
    }

    fn key(to: &str) -> RouteKey {
        RouteKey {
            table: 254,
            to: to.parse().unwrap(),
            metric: 0,
        }
    }

    fn route(mtu: u32) -> Route {
        Route {
            via: Via::NextHop(7),
            mtu: Some(mtu),
            source: None,
        }
    }

    #[test]
    fn equal_states_need_no_step() {
        assert_eq!(diff(&kernel(), &kernel()), vec![]);
    }

    #[test]
    fn objects_are_added_in_an_order_that_the_kernel_accepts() {
        let ops = diff(&kernel(), &Kernel::default());
        assert!(matches!(
            ops.as_slice(),
            [
                Op::AddAddress(..),
                Op::SetNeighbour(..),
                Op::SetForwarding(..),
                Op::SetNextHop(..),
                Op::SetRoute(..),
                Op::AddRule(..)
            ]
        ));
    }

    #[test]
    fn objects_are_removed_in_the_opposite_order() {
        let ops = diff(&Kernel::default(), &kernel());
        assert!(matches!(
            ops.as_slice(),
            [
                Op::DelRule(..),
                Op::DelRoute(..),
                Op::DelNextHop(..),
                Op::DelForwarding(..),
                Op::DelNeighbour(..),
                Op::DelAddress(..)
            ]
        ));
    }

    #[test]
    fn a_changed_path_mtu_replaces_only_the_route() {
        let mut wanted = kernel();
        wanted.routes.insert(key("10.32.0.0/24"), route(1300));
        assert_eq!(
            diff(&wanted, &kernel()),
            vec![Op::SetRoute(key("10.32.0.0/24"), route(1300))]
        );
    }

    #[test]
    fn moving_a_peer_to_another_carrier_replaces_only_its_next_hop() {
        let mut wanted = kernel();
        let hop = NextHop {
            device: "wx0".into(),
            gateway: "fe80::77:1".parse().unwrap(),
        };
        wanted.next_hops.insert(7, hop.clone());
        assert_eq!(diff(&wanted, &kernel()), vec![Op::SetNextHop(7, hop)]);
    }

    #[test]
    fn next_hops_and_routes_wait_for_the_carrier_device() {
        let present = ["lo".to_owned()].into();
        let left = kernel().on_devices(&present);
        assert!(left.next_hops.is_empty() && left.routes.is_empty() && left.neighbours.is_empty());
        assert!(left.forwarding.is_empty());
        assert_eq!(left.addresses, kernel().addresses);
    }
}
