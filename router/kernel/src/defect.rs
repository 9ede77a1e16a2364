//! Missing network configuration inside containers, with the iproute2 commands that restore it.
//! weft repairs its own namespace and the host by itself. Inside a container it changes routes only
//! when the container's networks change, because a container may configure its interfaces itself.

use std::fmt;
use std::net::IpAddr;

use weft_model::command;
use weft_model::layout::mac_text;
use weft_model::shell::ShellCommand;

use crate::diff::Op;
use crate::state::{MAIN_TABLE, ROUTE_PROTOCOL, RuleAction, Selector, Via};

/// A missing part of a container's network configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Defect {
    pub what: DefectKind,
    pub is_ipv6: bool,
    /// Command that restores the configuration, to be run in the container's namespace.
    pub repair: ShellCommand,
}

/// Kind of a [`Defect`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DefectKind {
    /// The interface is down.
    Link,
    /// The gateway's neighbour entry is missing.
    Neighbour,
    Route,
    Rule,
}

impl fmt::Display for DefectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DefectKind::Link => "its interface is down",
            DefectKind::Neighbour => "its gateway's entry in the neighbour table is gone",
            DefectKind::Route => "its route is gone",
            DefectKind::Rule => "its ip rule is gone",
        })
    }
}

impl Defect {
    /// Reports an interface that is down.
    pub(crate) fn link(device: &str) -> Self {
        Self {
            what: DefectKind::Link,
            is_ipv6: false,
            repair: command!("ip link set {} up", device),
        }
    }

    /// Translates a step that a reconciliation would make. Returns `None` if it would only remove
    /// something.
    pub(crate) fn of(op: &Op) -> Option<Self> {
        let (what, is_ipv6, repair) = match op {
            Op::SetNeighbour(device, ip, mac) => {
                let mac = mac_text(*mac);
                let repair = format!("neigh replace {ip} lladdr {mac} dev {device} nud permanent");
                (DefectKind::Neighbour, ip.is_ipv6(), repair)
            }
            Op::SetRoute(key, route) => {
                let via = match &route.via {
                    Via::Device(device) => format!("dev {device}"),
                    Via::Gateway(gateway, device) => format!("via {gateway} dev {device} onlink"),
                    _ => return None,
                };

                let mut repair = format!("route replace {} {via}", key.to);
                if key.metric != 0 {
                    repair += &format!(" metric {}", key.metric);
                }
                if key.table != MAIN_TABLE {
                    repair += &format!(" table {}", key.table);
                }
                // weft recognises its own routes by this protocol number.
                repair += &format!(" proto {ROUTE_PROTOCOL}");
                (DefectKind::Route, key.to.addr().is_ipv6(), repair)
            }
            Op::AddRule(rule) => {
                let (Selector::From(from), RuleAction::Lookup(table)) =
                    (rule.selector, rule.action)
                else {
                    return None;
                };

                let priority = rule.priority;
                let repair = format!("rule add from {from} lookup {table} priority {priority}");
                (DefectKind::Rule, from.addr().is_ipv6(), repair)
            }
            _ => return None,
        };

        // The kernel allows no space in the name of a device.
        let repair = command!("ip")
            .args(is_ipv6.then_some("-6"))
            .args(repair.split(' '));
        Some(Self {
            what,
            is_ipv6,
            repair,
        })
    }

    /// Whether packets to this address are affected.
    pub fn concerns(&self, to: IpAddr) -> bool {
        self.what == DefectKind::Link || self.is_ipv6 == to.is_ipv6()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Route, RouteKey};

    fn lost(to: &str, via: Via, metric: u32) -> String {
        let key = RouteKey {
            table: MAIN_TABLE,
            to: to.parse().unwrap(),
            metric,
        };
        let route = Route {
            via,
            mtu: None,
            source: None,
        };
        Defect::of(&Op::SetRoute(key, route))
            .unwrap()
            .repair
            .to_string()
    }

    #[test]
    fn each_defect_comes_with_the_command_that_repairs_it() {
        let gateway = Via::Gateway("169.254.1.1".parse().unwrap(), "eth0".into());
        assert_eq!(
            lost("0.0.0.0/0", gateway, 0),
            "ip route replace 0.0.0.0/0 via 169.254.1.1 dev eth0 onlink proto 119"
        );
        let gateway = Via::Gateway("fe80::1".parse().unwrap(), "eth0".into());
        assert_eq!(
            lost("::/0", gateway, 1024),
            "ip -6 route replace ::/0 via fe80::1 dev eth0 onlink metric 1024 proto 119"
        );
        let neighbour = Op::SetNeighbour("eth0".into(), "169.254.1.1".parse().unwrap(), [2; 6]);
        let neighbour = Defect::of(&neighbour).unwrap();
        assert_eq!(
            neighbour.repair.to_string(),
            "ip neigh replace 169.254.1.1 lladdr 02:02:02:02:02:02 dev eth0 nud permanent"
        );
        assert!(neighbour.concerns([10, 32, 0, 1].into()));
        assert!(!neighbour.concerns("fd00::1".parse().unwrap()));
    }
}
