//! The rules that catch a backend's refusal of a TCP connection ([`crate::retry`]).

use std::collections::BTreeSet;

use weft_model::host::BackendAddr;
use weft_model::nftables::{Family, Policy, SetKind, Table};
use weft_model::rules;

use super::families;
use crate::plan::LbPlan;
use crate::retry::ALL_PORTS;

/// Sets of `address . port` of the backends that have refused a connection, for IPv4 and IPv6. The
/// daemon removes the elements that it has read.
pub const REFUSED: [&str; 2] = ["lb_refused4", "lb_refused6"];
/// Only the reset for a SYN has this flag and number (RFC 9293 §3.10.7.1).
pub(super) const IS_REFUSAL: &str = "tcp flags & (rst | ack) == rst | ack tcp sequence 0";
/// Maximum number of elements of each dynamic set.
const MAX_REFUSED: u32 = 1024;
/// Without a daemon, the backend stays in the rules. Its refusals are then dropped only for this
/// time, so that its clients don't wait for their timeout.
const DROP_TIME: &str = "4s";
/// How long an unread note keeps that time from beginning again. It outlasts a client's pause
/// before its first SYN after [`DROP_TIME`].
const NOTE_TIME: &str = "10s";

/// Adds the rules for weft's namespace. It answers itself for a container that has vanished.
pub(super) fn in_netns(plan: &LbPlan, table: &mut Table) {
    catch_refusals(plan, &plan.retry.watched, &["forward", "output"], table);
}

/// Adds the rules for the connections that the host translates directly to its containers.
pub(super) fn on_host(plan: &LbPlan, table: &mut Table) {
    if plan.direct.is_empty() {
        return;
    }

    let watched = plan.retry.watched.iter().copied();
    let local = watched.filter(|one| plan.local.contains(one.ip()) && one.port() != ALL_PORTS);
    catch_refusals(plan, &local.collect(), &["forward"], table);
}

fn catch_refusals(
    plan: &LbPlan,
    watched: &BTreeSet<BackendAddr>,
    hooks: &[&str],
    table: &mut Table,
) {
    if watched.is_empty() {
        return;
    }

    // A policy refuses with another ICMP code, which must reach the client.
    let rules = rules![
        "ct status assured accept",
        "{IS_REFUSAL} goto lb_refusal",
        "icmp type destination-unreachable icmp code host-unreachable goto lb_vanished",
        "icmpv6 type destination-unreachable icmpv6 code {{ no-route, addr-unreachable }} goto \
         lb_vanished",
    ];
    for hook in hooks {
        let base = format!("filter hook {hook} priority filter - 5");
        table.base_chain(&format!("lb_{hook}"), &base, Policy::Accept, rules.clone());
    }

    let mut refusal = Vec::new();
    let mut vanished = Vec::new();
    for (family, refused) in families(plan).zip(REFUSED) {
        let Family { ip, version, .. } = family;
        let backend = format!("{ip} saddr . tcp sport");
        sets(plan, family, watched, refused, table);
        refusal.extend(rules![
            "{backend} @lb_watched{version} goto lb_refusal{version}",
            "{ip} saddr @lb_watched_ranges{version} goto lb_refusal{version}",
        ]);

        // The backend's own host notes refusals too, to check its listeners.
        let note = rules![
            "{backend} != @{refused} update @lb_dropping{version} {{ {backend} }}",
            "update @{refused} {{ {backend} }}",
            "ct status dnat {backend} != @lb_last{version} {backend} @lb_dropping{version} counter \
             drop",
        ];
        table.chain(format!("lb_refusal{version}"), note);

        // The daemon learns without a note that an interface is gone.
        vanished.push(format!(
            "ct status dnat ct protocol 6 ct reply {ip} saddr @lb_watched_ips{version} counter drop"
        ));
    }
    table.chain("lb_refusal", refusal);
    table.chain("lb_vanished", vanished);
}

fn sets(
    plan: &LbPlan,
    family: Family,
    watched: &BTreeSet<BackendAddr>,
    refused: &str,
    table: &mut Table,
) {
    let Family { version, addr, .. } = family;
    let types = format!("{addr} . inet_service");
    let address = |one: &BackendAddr| family.address(&plan.plan, *one.ip());
    let element = |one: &BackendAddr| format!("{} . {}", address(one), one.port());
    let (ranges, single): (Vec<_>, Vec<_>) = watched.iter().partition(|b| b.port() == ALL_PORTS);

    let single = single.into_iter().map(element);
    table.set(
        format!("lb_watched{version}"),
        SetKind::Plain,
        &types,
        single,
    );
    let ranges = ranges.into_iter().map(address);
    table.set(
        format!("lb_watched_ranges{version}"),
        SetKind::Plain,
        addr,
        ranges,
    );
    let ips: BTreeSet<_> = watched.iter().map(address).collect();
    table.set(
        format!("lb_watched_ips{version}"),
        SetKind::Plain,
        addr,
        ips,
    );
    let last = plan.retry.last.iter().map(element);
    table.set(format!("lb_last{version}"), SetKind::Plain, &types, last);

    let expiring = |time| SetKind::Expiring(MAX_REFUSED, Some(time));
    table.dynamic_set(refused, expiring(NOTE_TIME), &types);
    table.dynamic_set(
        &format!("lb_dropping{version}"),
        expiring(DROP_TIME),
        &types,
    );
}
