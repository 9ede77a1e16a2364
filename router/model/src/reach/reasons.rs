//! Explains to users why traffic is permitted or refused.

use std::fmt;

use super::{Closed, Open};
use crate::view::View;
use crate::{NetworkName, NodeId};

/// Replaces a host's id by its name.
fn with_name(view: &View, text: String, node: &NodeId) -> String {
    match view.member(node) {
        Some(host) => text.replace(&node.to_string(), host.name.as_str()),
        None => text,
    }
}

impl Open {
    /// The reason, with hosts by name.
    pub fn describe(&self, view: &View) -> String {
        match self {
            Open::Published { node, .. } | Open::Host { node } | Open::HostPort { node } => {
                with_name(view, self.to_string(), node)
            }
            _ => self.to_string(),
        }
    }
}

impl Closed {
    /// The reason, with hosts by name.
    pub fn describe(&self, view: &View) -> String {
        match self {
            Closed::NodeDown { node } | Closed::PortTaken { node, .. } | Closed::Host { node } => {
                with_name(view, self.to_string(), node)
            }
            _ => self.to_string(),
        }
    }
}

impl fmt::Display for Open {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Open::Itself => write!(f, "both have the same address"),
            Open::SameNetwork { network, .. } => write!(f, "both are in network \"{network}\""),
            Open::Rule { rule, .. } => write!(f, "the policy rule \"{rule}\" allows it"),
            Open::FromHost { .. } => write!(f, "a host's own processes reach the container"),
            Open::Service { service, .. } => write!(f, "through service \"{service}\""),
            Open::Published { service, node, .. } => write!(
                f,
                "through the port that service \"{service}\" publishes on host {node}"
            ),
            Open::Host { node } => write!(f, "host {node} answers echo requests"),
            Open::HostPort { node } => {
                write!(f, "host {node} opens this port to containers")
            }
            Open::Dns => write!(f, "every host has a name server at this address"),
            Open::Outside => write!(
                f,
                "the traffic leaves the cluster through the sender's host, with the host's address"
            ),
        }
    }
}

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Closed::OtherNetwork { from, to, .. } => write!(
                f,
                "they are in different networks ({}, {}); only services are reachable across \
                 networks",
                from.as_ref().map_or("none", NetworkName::as_str),
                to.as_ref().map_or("none", NetworkName::as_str)
            ),
            Closed::Nobody { address } => write!(f, "no endpoint has the address {address}"),
            Closed::NodeDown { node } => write!(f, "host {node} is down"),
            Closed::Spare { .. } => write!(
                f,
                "the container is a spare copy, which only the programs of its own host reach"
            ),
            Closed::NoBackend { service } => {
                write!(f, "service \"{service}\" has no backend")
            }
            Closed::NoSuchPort { service } => {
                write!(f, "service \"{service}\" has no such port")
            }
            Closed::PortTaken {
                service,
                node,
                owner,
            } if owner.obstacle.is_program() => write!(
                f,
                "the published port of service \"{service}\" is in use on {node} by {owner}"
            ),
            Closed::PortTaken {
                service,
                node,
                owner,
            } => write!(
                f,
                "host {node} can't serve the published port of service \"{service}\": {owner}"
            ),
            Closed::Host { node } => write!(
                f,
                "host {node} accepts connections from the cluster only to published ports and to \
                 ports opened with: weft up --allow-host"
            ),
            Closed::External { why } => f.write_str(why),
            Closed::DnsAlone => write!(f, "this address serves only DNS (port 53)"),
            Closed::FromOutside => {
                write!(
                    f,
                    "only published ports are reachable from outside the cluster"
                )
            }
            Closed::NeverRouted => write!(f, "packets to such an address are not routed"),
            Closed::Internal { network } => write!(
                f,
                "network \"{network}\" is internal: its containers reach only each other, the name \
                 server, their host's allowed ports, and what rules allow; other hosts need a rule too"
            ),
            Closed::SourceNotListed { service } => write!(
                f,
                "service \"{service}\" publishes its ports only for the addresses of its \
                 --publish-from"
            ),
            Closed::Policy { network } => write!(
                f,
                "network \"{network}\" enforces its policy, and no rule allows this"
            ),
        }
    }
}
