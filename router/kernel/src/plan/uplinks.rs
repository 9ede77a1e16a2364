//! Source-based routing for hosts with several uplinks, each with a default route. The kernel sends
//! all packets by the preferred uplink, where the other provider's addresses don't work. So weft's
//! datagrams leave by the uplink that their source address belongs to. When one provider fails,
//! peers that use the address of the other one still get replies.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use weft_model::layout::HOST_TABLE;

use super::{METRIC_ROUTE, plain_route};
use crate::state::{Family, Kernel, MAIN_TABLE, RouteKey, Rule, RuleAction, Selector, Via};

/// Directly before the kernel's rule for the main table, so that other programs' rules take
/// precedence.
const PRIORITY: u32 = 32_764;
/// Maximum number of addresses that get rules.
const MAX_UPLINKS: usize = 16;

/// An address of the host on a device with a default route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Uplink {
    pub(crate) address: IpAddr,
    pub(crate) device: String,
    pub(crate) index: u32,
    pub(crate) gateway: Option<IpAddr>,
}

/// Routes datagrams from each of these addresses and `ports` by the address's own uplink. Routes
/// more specific than a default route still take precedence.
pub(crate) fn add_uplinks(kernel: &mut Kernel, uplinks: &[Uplink], ports: &BTreeSet<u16>) {
    for uplink in uplinks.iter().take(MAX_UPLINKS) {
        let family = Family::of(&uplink.address);
        let table = HOST_TABLE + uplink.index;
        let key = RouteKey {
            table,
            to: match family {
                Family::V4 => IpNet::from(Ipv4Net::default()),
                Family::V6 => IpNet::from(Ipv6Net::default()),
            },
            metric: METRIC_ROUTE,
        };
        let via = match uplink.gateway {
            Some(gateway) => Via::Gateway(gateway, uplink.device.clone()),
            None => Via::Device(uplink.device.clone()),
        };
        kernel.routes.insert(key, plain_route(via));

        for port in ports {
            let specific = Rule {
                family,
                priority: PRIORITY,
                selector: Selector::Datagrams {
                    from: uplink.address,
                    port: *port,
                },
                action: RuleAction::LookupBeyond(MAIN_TABLE, 0),
            };
            let by_uplink = Rule {
                priority: PRIORITY + 1,
                action: RuleAction::Lookup(table),
                ..specific
            };
            kernel.rules.extend([specific, by_uplink]);
        }
    }
}
