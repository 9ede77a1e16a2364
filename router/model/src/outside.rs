//! Decides which addresses and names outside of the cluster a rule opens.
//!
//! | destination of the rule | addresses | a member's own address |
//! |---|---|---|
//! | one address, or a name of `weft dns add` | those | opened |
//! | a range | those | not opened |
//! | another name, or a wildcard | the answers of the host's resolvers | not opened |
//! | `@internet` | public ones, except the networks of the host's interfaces | not opened |

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use crate::objects::{Domain, Endpoint, Rule, Selector};
use crate::public::NOT_PUBLIC;
use crate::traffic::{Traffic, has};
use crate::view::View;

/// Facts about the outside that only the client's host has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outside {
    /// Resolved addresses of the names and wildcards that rules have.
    pub names: BTreeMap<Domain, BTreeSet<IpAddr>>,
    /// Networks of the host's interfaces.
    pub lans: Vec<IpNet>,
}

impl Outside {
    /// The facts after one lookup.
    pub fn after_lookup(name: &Domain, addresses: BTreeSet<IpAddr>) -> Self {
        Self {
            names: name
                .patterns()
                .map(|one| (one, addresses.clone()))
                .collect(),
            lans: Vec::new(),
        }
    }

    /// Addresses that `@internet` excludes besides those of members, without overlaps.
    pub fn not_public(&self) -> Vec<IpNet> {
        IpNet::aggregate(&[&NOT_PUBLIC[..], &self.lans].concat())
    }

    /// Returns a rule that lets the container send this traffic to an address outside of the
    /// cluster.
    pub fn rule_for<'a>(
        &self,
        view: &'a View,
        from: &Endpoint,
        to: IpAddr,
        traffic: Traffic,
    ) -> Option<&'a Rule> {
        let is_member = view.is_member_address(to);
        view.rules.iter().find(|rule| {
            let at = &rule.to.at;
            has(rule.to.ports, traffic)
                && view.selects(&rule.from, from)
                && (named_addresses(view, at).contains(&to) || (!is_member && self.covers(at, to)))
        })
    }

    /// Whether a range, `@internet` or a resolved name includes the address.
    fn covers(&self, at: &Selector, to: IpAddr) -> bool {
        match at {
            Selector::Outside(net) => net.contains(&to),
            Selector::Internet => !NOT_PUBLIC
                .iter()
                .chain(&self.lans)
                .any(|net| net.contains(&to)),
            _ => {
                let resolved = at.domain().and_then(|name| self.names.get(&name));
                resolved.is_some_and(|ips| ips.contains(&to))
            }
        }
    }
}

/// Addresses that an administrator wrote out for this destination: in the rule itself, or with
/// `weft dns add`.
pub fn named_addresses(view: &View, at: &Selector) -> Vec<IpAddr> {
    match at {
        Selector::Outside(net) if net.prefix_len() == net.max_prefix_len() => vec![net.addr()],
        Selector::Name(name) | Selector::Defined(name) => {
            bound_addresses(view, |bound| bound == name.as_str())
        }
        Selector::Domain(name) => match name.in_cluster() {
            Some(name) => bound_addresses(view, |bound| bound == name.as_str()),
            None => bound_addresses(view, |bound| name.matches(bound)),
        },
        _ => Vec::new(),
    }
}

/// Addresses of the matching names of `weft dns add`.
fn bound_addresses(view: &View, matches: impl Fn(&str) -> bool) -> Vec<IpAddr> {
    view.names
        .iter()
        .filter(|bound| matches(bound.name.as_str()))
        .map(|bound| bound.ip)
        .collect()
}

/// Whether one of the container's rules has this name.
pub fn has_rule_for_name(view: &View, client: &Endpoint, name: &Domain) -> bool {
    view.rules.iter().any(|rule| {
        let has_name = match &rule.to.at {
            Selector::Name(own) | Selector::Defined(own) => own.as_str() == name.as_str(),
            Selector::Domain(pattern) => pattern.matches(name.as_str()),
            _ => false,
        };
        has_name && view.selects(&rule.from, client)
    })
}

/// Whether a container of an internal or enforced network may look up every name, because any name
/// may have an address of one of its rules. In internal networks only `@internet` does that.
pub fn may_look_up_all(view: &View, client: &Endpoint) -> bool {
    view.rules.iter().any(|rule| {
        let is_wide = match rule.to.at {
            Selector::Outside(_) => view.internal_network(client.ip).is_none(),
            _ => rule.to.at == Selector::Internet,
        };
        is_wide && view.selects(&rule.from, client)
    })
}
