//! Connections of this host's containers that no policy rule allows, by the rule that would allow
//! them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use weft_kernel::UnmatchedFlow;
use weft_model::objects::{Endpoint, Rule, Selector, Servers, Span, UnmatchedRow};
use weft_model::owner::{Addresses, Owner, Via};
use weft_model::reach::Traffic;
use weft_model::rule_advice::{allowing, selector_of};
use weft_model::suggestions::shortened;
use weft_model::view::View;
use weft_model::{NetworkName, Proto};

use super::fair_share;
use super::lookups::{Lookups, RefusedNames};

/// Limit of the rows. The client with the most rows loses its oldest ones first.
const MAX_ROWS: usize = 4096;
/// Limit of the names that are suggested for one address.
const MAX_SITES: usize = 8;
/// Limit of the flows that the daemon counts itself.
const MAX_FLOWS: usize = 4096;

pub type UnmatchedRows = BTreeMap<Rule, UnmatchedRow>;

#[derive(Clone, Debug, Default)]
pub struct Recorded {
    pub rows: Arc<UnmatchedRows>,
    /// When the recording of each network began, in seconds since 1970.
    pub since: BTreeMap<NetworkName, u64>,
}

/// Counts flows that the kernel does not see. The container with the most flows loses some first.
pub(crate) fn count_flows(counts: &mut BTreeMap<UnmatchedFlow, u64>, flows: &[UnmatchedFlow]) {
    if counts.len() >= MAX_FLOWS {
        // A quarter at once, so that a flood costs little for each flow.
        let mut all: Vec<_> = std::mem::take(counts).into_iter().collect();
        fair_share::shrink(&mut all, MAX_FLOWS / 4 * 3, |(flow, _)| flow.from, |_| 0);
        counts.extend(all);
    }

    for flow in flows {
        *counts.entry(*flow).or_default() += 1;
    }
}

/// Last values of the kernel's counters, which restart when the table is replaced.
#[derive(Default)]
pub struct UnmatchedCounters(BTreeMap<UnmatchedFlow, u64>);

impl UnmatchedCounters {
    /// Replaces the values. Returns the number of connections since the last call, without zeros.
    pub fn update(&mut self, found: Vec<(UnmatchedFlow, u64)>) -> Vec<(UnmatchedFlow, u64)> {
        let before = std::mem::replace(&mut self.0, found.iter().copied().collect());
        let grown = found.into_iter().filter_map(|(unmatched, counted)| {
            let last = before.get(&unmatched).copied().unwrap_or(0);
            let more = counted.checked_sub(last).unwrap_or(counted);
            (more > 0).then_some((unmatched, more))
        });
        grown.collect()
    }
}

#[derive(Default)]
pub(super) struct UnmatchedTraffic {
    counters: UnmatchedCounters,
    recorded: Recorded,
}

impl UnmatchedTraffic {
    /// Continues an earlier daemon's recording.
    pub(super) fn resume(rows: &[UnmatchedRow], since: BTreeMap<NetworkName, u64>) -> Self {
        let rows = rows.iter().map(|row| (row.rule.clone(), row.clone()));
        let rows = Arc::new(rows.collect());
        Self {
            counters: UnmatchedCounters::default(),
            recorded: Recorded { rows, since },
        }
    }

    pub(super) fn recorded(&self) -> Recorded {
        self.recorded.clone()
    }

    /// Begins the recording of networks that have got a policy, and ends that of the others.
    pub(super) fn on_networks(&mut self, view: &View, now: u64) {
        let Recorded { rows, since } = &mut self.recorded;
        let before = std::mem::take(since);
        for network in view.networks.iter().filter(|network| network.has_policy()) {
            let begun = before.get(&network.name).copied().unwrap_or(now);
            since.insert(network.name.clone(), begun);
        }

        if before != *since {
            Arc::make_mut(rows)
                .retain(|_, row| row.networks.iter().any(|name| since.contains_key(name)));
        }
        if since.is_empty() {
            self.counters = UnmatchedCounters::default();
        }
    }

    /// Adds the connections since the last call.
    pub(super) fn on_counters(
        &mut self,
        view: &View,
        lookups: &Lookups,
        counted: Vec<(UnmatchedFlow, u64)>,
        now: u64,
    ) {
        let grown = self.counters.update(counted);
        self.add(rows_of(view, lookups, grown), now);
    }

    /// Adds open connections, unless their rules are recorded already.
    pub(super) fn on_open_flows(
        &mut self,
        view: &View,
        lookups: &Lookups,
        open: Vec<(UnmatchedFlow, u64)>,
        now: u64,
    ) {
        let mut rows = rows_of(view, lookups, open);
        rows.retain(|(row, _)| !self.recorded.rows.contains_key(&row.rule));
        self.add(rows, now);
    }

    /// Returns recorded flows that the kernel should forget, because its sets are half full.
    pub(super) fn surplus(counted: &[(UnmatchedFlow, u64)]) -> Vec<UnmatchedFlow> {
        let capacity = weft_kernel::filter::MAX_UNMATCHED as usize;
        if counted.len() < capacity / 2 {
            return Vec::new();
        }

        let mut flows: Vec<UnmatchedFlow> = counted.iter().map(|(flow, _)| *flow).collect();
        fair_share::shrink(&mut flows, capacity / 4, |flow| flow.from, |_| 0)
    }

    /// Notes that the kernel counts these flows from zero again.
    pub(super) fn on_forgotten(&mut self, flows: &[UnmatchedFlow]) {
        for flow in flows {
            self.counters.0.remove(flow);
        }
    }

    /// Adds the connections that an earlier daemon left in the kernel and had not stored.
    pub(super) fn on_left_counters(
        &mut self,
        view: &View,
        lookups: &Lookups,
        mut counted: Vec<(UnmatchedFlow, u64)>,
        now: u64,
    ) {
        let all = Addresses::of(view);
        counted.retain(|(flow, _)| {
            rows(&all, lookups, *flow)
                .iter()
                .any(|row| !self.is_recorded(&row.rule))
        });
        self.add(rows_of(view, lookups, counted), now);
    }

    /// Whether an earlier daemon has recorded the rule. The names of addresses are lost, so any row
    /// for the client and port of an outside destination counts.
    fn is_recorded(&self, rule: &Rule) -> bool {
        self.recorded.rows.keys().any(|old| {
            let is_site =
                matches!(rule.to.at, Selector::Outside(_)) && old.to.at.domain().is_some();
            old.from.includes(&rule.from)
                && old.to.ports == rule.to.ports
                && (is_site || old.to.at.includes(&rule.to.at))
        })
    }

    /// Adds a row without a port for each name that the name server has refused.
    pub(super) fn on_refused_names(&mut self, view: &View, refused: RefusedNames, now: u64) {
        let rows = refused.into_iter().filter_map(|((client, name), queries)| {
            let client = view.endpoint_at(client)?;
            let rule = Rule {
                from: selector_of(view, client).widened(),
                to: Servers {
                    at: name.into(),
                    ports: None,
                },
            };
            Some((row(view, rule, &[client]), queries))
        });
        self.add(rows.collect(), now);
    }

    /// Adds rows, each with its number of new connections.
    fn add(&mut self, new: Vec<(UnmatchedRow, u64)>, now: u64) {
        if new.is_empty() {
            return;
        }

        let rows = Arc::make_mut(&mut self.recorded.rows);
        for (row, more) in new {
            let refused = row.refused;
            let known = rows.entry(row.rule.clone()).or_insert(row);
            known.refused &= refused;
            known.connections += more;
            known.last = now;
        }

        if rows.len() > MAX_ROWS {
            let mut all: Vec<_> = std::mem::take(rows).into_iter().collect();
            fair_share::shrink(
                &mut all,
                MAX_ROWS,
                |(rule, _)| rule.from.clone(),
                |(_, row)| row.last,
            );
            rows.extend(all);
        }
    }
}

fn rows_of(
    view: &View,
    lookups: &Lookups,
    counted: Vec<(UnmatchedFlow, u64)>,
) -> Vec<(UnmatchedRow, u64)> {
    if counted.is_empty() {
        return Vec::new();
    }

    let all = Addresses::of(view);
    let rows = counted.into_iter().flat_map(|(unmatched, count)| {
        rows(&all, lookups, unmatched)
            .into_iter()
            .map(move |row| (row, count))
    });
    rows.collect()
}

/// Returns a row for each name by which the client may have found the address. None if a container
/// has ended.
fn rows(all: &Addresses<'_>, lookups: &Lookups, flow: UnmatchedFlow) -> Vec<UnmatchedRow> {
    let view = all.view;
    let UnmatchedFlow {
        from,
        to,
        proto,
        port,
    } = flow;
    // Only the client's host records a connection.
    let client = all.owner(from, Via::Host).client();
    let Some(from) = client.filter(|client| client.is_workload()) else {
        return Vec::new();
    };
    let servers = servers(all, to);

    let mut names = Vec::new();
    if view.overlay_ip(to).is_none() && !view.is_member_address(to) {
        names.extend(
            lookups
                .names_of(from.ip, to)
                .into_iter()
                .take(MAX_SITES)
                .map(Some),
        );
    }
    if names.is_empty() {
        names.push(None);
    }
    let rules = names
        .into_iter()
        .filter_map(|name| allowing(view, from, to, name, Traffic::Port(proto, port)));
    let rules: Vec<Rule> = rules.map(|rule| rule.widened()).collect();

    let mut ends = vec![from];
    ends.extend(&servers);
    if view.is_member_address(to)
        && let Some(rule) = rules.first()
    {
        // The backends of a published port.
        ends.extend(view.containers_of(&rule.to.at));
    }

    let mut servers = servers.iter();
    let refused = servers.any(|server| is_kept_out(view, from, server, proto, port));
    rules
        .into_iter()
        .map(|rule| UnmatchedRow {
            refused,
            ..row(view, rule, &ends)
        })
        .collect()
}

/// Returns the containers behind a recorded destination.
pub fn servers<'a>(all: &Addresses<'a>, to: IpAddr) -> Vec<&'a Endpoint> {
    match all.owner(to, Via::Host) {
        Owner::Endpoint(server) if server.is_workload() => vec![server],
        Owner::Service(service) => all.view.selected(service),
        _ => Vec::new(),
    }
}

/// Whether the client is in another network, and has no way to this port without a rule.
fn is_kept_out(view: &View, client: &Endpoint, server: &Endpoint, proto: Proto, port: u16) -> bool {
    if client.network == server.network {
        return false;
    }
    if view.closed_network(client.ip).is_some() || view.closed_network(server.ip).is_some() {
        return true;
    }

    // Services work across networks, and the kernel records their backends.
    !view
        .balanced()
        .filter(|service| service.selects(server))
        .flat_map(|service| &service.spec.ports)
        .any(|ports| Span::new(ports.proto, ports.target, ports.count).has(proto, port))
}

fn row(view: &View, rule: Rule, ends: &[&Endpoint]) -> UnmatchedRow {
    let is_network = |end: &Selector| {
        end.conditions()
            .iter()
            .any(|one| matches!(one, Selector::Network(_)))
    };
    UnmatchedRow {
        counted_as: shortened(view, &rule),
        unnamed: is_network(&rule.from) || is_network(&rule.to.at),
        networks: ends.iter().map(|end| end.network.clone()).collect(),
        rule,
        refused: false,
        connections: 0,
        last: 0,
    }
}

#[cfg(test)]
mod tests {
    use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId, Proto};

    use super::*;

    #[test]
    fn flood_of_multicast_flows_keeps_those_of_another_container() {
        let flow = |from: u8, port: u16| UnmatchedFlow {
            from: [10, 32, 0, from].into(),
            to: [10, 32, 0, 9].into(),
            proto: Proto::Udp,
            port,
        };
        let mut counts = BTreeMap::new();
        count_flows(&mut counts, &[flow(2, 5353)]);
        for port in 1..10_000 {
            count_flows(&mut counts, &[flow(1, port)]);
        }

        assert_eq!(counts[&flow(2, 5353)], 1);
        assert!(counts.len() <= MAX_FLOWS);
    }

    #[test]
    fn connections_are_counted_by_the_rule_that_would_allow_them() {
        let (me, cluster) = (NodeId([1; 32]), ClusterId([7; 16]));
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(me, cluster, plan);
        let names = [&["shop-web-1", "web"][..], &["shop-web-2", "web"], &["db"]];
        view.endpoints = (1u8..)
            .zip(names)
            .map(|(n, names)| {
                let mut endpoint = Endpoint::new(EndpointId([n; 8]), me, [10, 32, 0, n].into());
                let names = names.iter().map(|name| Label::parse(name).unwrap());
                endpoint.names = names.collect();
                endpoint
            })
            .collect();
        let unmatched = |from: u8, to: IpAddr| UnmatchedFlow {
            from: [10, 32, 0, from].into(),
            to,
            proto: Proto::Tcp,
            port: 5432,
        };
        let (db, far) = ([10, 32, 0, 3].into(), [203, 0, 113, 9].into());
        let mut traffic = UnmatchedTraffic::default();
        let steps = [
            vec![(unmatched(1, db), 2), (unmatched(2, db), 1)],
            // The kernel's table was replaced.
            vec![(unmatched(1, db), 1), (unmatched(1, far), 4)],
        ];
        for found in steps {
            traffic.on_counters(&view, &Lookups::default(), found, 100);
        }
        let rows = traffic.recorded.rows.values();
        let rows = rows.map(|row| format!("{} {}", row.rule, row.connections));
        let rows: Vec<String> = rows.collect();
        assert_eq!(rows, ["web db:5432 4", "web 203.0.113.9:5432 4"]);
    }
}
