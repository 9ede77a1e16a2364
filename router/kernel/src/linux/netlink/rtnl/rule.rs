//! Converts ip rules between [`crate::state`] and netlink.

use ipnet::IpNet;
use netlink_packet_route::IpProtocol;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{
    RuleAction as KernelAction, RuleAttribute, RuleMessage, RulePortRange,
};

use super::address_family;
use crate::state::{Family, ROUTE_PROTOCOL, Rule, RuleAction, Selector};

pub(super) fn rule_message(rule: &Rule) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = address_family(rule.family);
    let attributes = &mut message.attributes;
    attributes.push(RuleAttribute::Priority(rule.priority));
    attributes.push(RuleAttribute::Protocol(RouteProtocol::Other(
        ROUTE_PROTOCOL,
    )));

    match rule.selector {
        Selector::To(net) => {
            message.header.dst_len = net.prefix_len();
            attributes.push(RuleAttribute::Destination(net.network()));
        }
        Selector::From(net) => {
            message.header.src_len = net.prefix_len();
            attributes.push(RuleAttribute::Source(net.network()));
        }
        Selector::Mark { mark, mask } => {
            attributes.push(RuleAttribute::FwMark(mark));
            attributes.push(RuleAttribute::FwMask(mask));
        }
        Selector::Datagrams { from, port } => {
            message.header.src_len = IpNet::from(from).prefix_len();
            attributes.push(RuleAttribute::Source(from));
            attributes.extend(udp_from(port));
        }
        Selector::UdpPort(port) => attributes.extend(udp_from(port)),
    }

    match rule.action {
        RuleAction::Lookup(table) => {
            message.header.action = KernelAction::ToTable;
            attributes.push(RuleAttribute::Table(table));
        }
        RuleAction::LookupBeyond(table, length) => {
            message.header.action = KernelAction::ToTable;
            attributes.push(RuleAttribute::Table(table));
            attributes.push(RuleAttribute::SuppressPrefixLen(length.into()));
        }
        RuleAction::Goto(priority) => {
            message.header.action = KernelAction::Goto;
            attributes.push(RuleAttribute::Goto(priority));
        }
    }
    message
}

fn udp_from(port: u16) -> [RuleAttribute; 2] {
    let ports = RulePortRange {
        start: port,
        end: port,
    };
    [
        RuleAttribute::IpProtocol(IpProtocol::Udp),
        RuleAttribute::SourcePortRange(ports),
    ]
}

/// Whether another program added the rule. The kernel's default rules have `protocol kernel`.
pub(super) fn is_foreign(message: &RuleMessage) -> bool {
    let protocols = message.attributes.iter().filter_map(|a| match a {
        RuleAttribute::Protocol(protocol) => Some(*protocol),
        _ => None,
    });
    !protocols
        .into_iter()
        .any(|p| [RouteProtocol::Kernel, RouteProtocol::Other(ROUTE_PROTOCOL)].contains(&p))
}

/// Returns `None` for rules of the kernel and other programs.
pub(super) fn read_rule(family: Family, message: &RuleMessage) -> Option<Rule> {
    let mut ours = false;
    let mut priority = 0;
    let mut mark = 0;
    let mut mask = None;
    let mut to = None;
    let mut from = None;
    let mut port = None;
    let mut suppressed = None;
    let mut table = u32::from(message.header.table);
    let mut target = None;

    for attribute in &message.attributes {
        match attribute {
            RuleAttribute::Protocol(protocol) => {
                ours = *protocol == RouteProtocol::Other(ROUTE_PROTOCOL);
            }
            RuleAttribute::Priority(value) => priority = *value,
            RuleAttribute::Destination(ip) => {
                to = IpNet::new(*ip, message.header.dst_len).ok();
            }
            RuleAttribute::Source(ip) => {
                from = IpNet::new(*ip, message.header.src_len).ok();
            }
            RuleAttribute::FwMark(value) => mark = *value,
            RuleAttribute::FwMask(value) => mask = Some(*value),
            RuleAttribute::Table(value) => table = *value,
            RuleAttribute::SourcePortRange(ports) => port = Some(ports.start),
            RuleAttribute::SuppressPrefixLen(length) => suppressed = u8::try_from(*length).ok(),
            RuleAttribute::Goto(value) => target = Some(*value),
            _ => {}
        }
    }

    let selector = match (to, from, mask) {
        (Some(net), _, _) => Selector::To(net),
        (None, Some(net), _) => match port {
            Some(port) => Selector::Datagrams {
                from: net.addr(),
                port,
            },
            None => Selector::From(net),
        },
        (None, None, Some(mask)) => Selector::Mark { mark, mask },
        (None, None, None) => Selector::UdpPort(port?),
    };
    let action = match (message.header.action, target) {
        (KernelAction::Goto, Some(priority)) => RuleAction::Goto(priority),
        (KernelAction::ToTable, _) => match suppressed {
            None => RuleAction::Lookup(table),
            Some(length) => RuleAction::LookupBeyond(table, length),
        },
        _ => return None,
    };

    ours.then_some(Rule {
        family,
        priority,
        selector,
        action,
    })
}
