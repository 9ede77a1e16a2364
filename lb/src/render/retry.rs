//! The rules that hand failed TCP handshakes to the daemon, and carry out its choice
//! ([`crate::retry`]).
//!
//! They drop a connection's packets for the daemon only for a limited time, unless the daemon has
//! acted on it. So without a daemon, a client gets its backend's answer at a later repetition.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use weft_model::handshake::PROMPT_SEQUENCE;
use weft_model::host::BackendAddr;
use weft_model::layout::{
    HOST_VETH_FAR, HOST_VETH_MAC, RETRY_LOG, RETRY_VETH, UNANSWERED, UNTRACKED, choice_mac,
    mac_text,
};
use weft_model::nftables::{Family, Policy, SetKind, Table};
use weft_model::rules;

use super::families;
use crate::plan::LbPlan;

/// Only the reset for a SYN has this flag and number (RFC 9293 §3.10.7.1).
pub(super) const IS_REFUSAL: &str = "tcp flags & (rst | ack) == rst | ack tcp sequence 0";
const IS_SYN: &str = "tcp flags & (syn | ack) == syn";
/// `IPS_SEEN_REPLY`, `IPS_CONFIRMED` and `IPS_DST_NAT`, from linux/netfilter/nf_conntrack_common.h.
/// Only a connection's first packet is unconfirmed.
const IS_UNANSWERED: &str = "ct status and 0x2a == 0x28";
/// Maximum number of elements of each dynamic set. Further connections are not retried.
const MAX_HANDSHAKES: u32 = 65_535;
/// How long the rules leave a connection to the daemon. It covers a client's first repetition.
const DAEMON_TIME: &str = "2500ms";
/// How long that time does not begin again for a refused connection.
const REFUSED_TIME: &str = "10s";
/// How long further repetitions of a SYN pass if the daemon has not moved the one that was held.
const WAITED_TIME: &str = "1m";
/// Bit in the mark of a connection whose backend the daemon has chosen.
const CHOSEN: u32 = 0x0001_0000;
/// How long a late answer is dropped while the daemon moves a connection.
const HOLD_TIME: &str = "500ms";

/// Adds the rules for weft's namespace.
pub(super) fn in_netns(plan: &LbPlan, table: &mut Table) {
    if plan.retry.watched.is_empty() {
        return table.chain("lb_choice", Vec::new());
    }
    choices(plan, table);

    // A client that has got an answer must stay with that backend. So the answer is dropped
    // before connection tracking sees it.
    let held = families(plan)
        .map(|Family { ip, version, .. }| format!("{ip} daddr . tcp dport @lb_held{version} drop"));
    table.chain("lb_answer", held.collect());
    let rules = rules!["tcp flags & (syn | ack) == syn | ack goto lb_answer"];
    let hook = "filter hook prerouting priority raw + 1";
    table.base_chain("lb_answers", hook, Policy::Accept, rules);

    let is_chosen = format!("ct mark and {CHOSEN:#x} != 0");
    catch_failures(plan, &plan.retry.watched, Some(&is_chosen), table);
}

/// Adds the rules for the connections that the host translates directly to its containers. Their
/// answers are never late.
pub(super) fn on_host(plan: &LbPlan, table: &mut Table) {
    let local = &plan.retry.watched & &plan.local;
    if !plan.direct.is_empty() && !local.is_empty() {
        catch_failures(plan, &local, None, table);
    }
}

/// Returns the rule that sends the daemon's SYNs to their chain. It is always there, so that a
/// second replica rewrites no chain.
pub(super) fn to_choice() -> String {
    let from = format!("iifname {{ \"{RETRY_VETH}\", \"{HOST_VETH_FAR}\" }}");
    format!(
        "{from} ether saddr != {} jump lb_choice",
        mac_text(HOST_VETH_MAC)
    )
}

/// Adds the chain that translates the daemon's SYNs.
fn choices(plan: &LbPlan, table: &mut Table) {
    let choices = &plan.retry.choices;
    let mac = |backend: &BackendAddr| mac_text(choice_mac(*backend));
    let single = choices.iter().filter(|backend| backend.port() != 0);
    let ports = single.map(|backend| format!("{} : {}", mac(backend), backend.port()));
    table.set(
        "lb_choice_ports",
        SetKind::Map,
        "ether_addr : inet_service",
        ports,
    );

    let mut rules = rules![
        "ct mark set ct mark or {CHOSEN:#x}",
        "tcp sequence @lb_waited delete @lb_waited {{ tcp sequence }}",
    ];
    for family @ Family { ip, version, addr } in families(plan) {
        let map = format!("lb_choices{version}");
        let ips = choices.iter().map(|backend| {
            format!(
                "{} : {}",
                mac(backend),
                family.address(&plan.plan, *backend.ip())
            )
        });
        table.set(&map, SetKind::Map, format!("ether_addr : {addr}"), ips);

        let client = format!("{ip} saddr . tcp sport");
        let dnat = format!("meta l4proto tcp dnat {ip} to ether saddr map @{map}");
        rules.extend(rules![
            "{client} @lb_held{version} delete @lb_held{version} {{ {client} }}",
            "{dnat} : ether saddr map @lb_choice_ports",
            "{dnat}",
        ]);
    }
    table.chain("lb_choice", rules);
}

/// `is_chosen` matches the connections whose refusals are always the daemon's.
fn catch_failures(
    plan: &LbPlan,
    watched: &BTreeSet<Ipv4Addr>,
    is_chosen: Option<&str>,
    table: &mut Table,
) {
    // Before the translation, so that the daemon's copy has the address that the client used.
    let hook = "filter hook prerouting priority mangle + 20";
    let rules = rules!["{IS_SYN} goto lb_syn"];
    table.base_chain("lb_syns", hook, Policy::Accept, rules);

    // After the translation, for the same reason. A policy refuses with another ICMP code, which
    // must reach the client.
    let hook = "filter hook postrouting priority srcnat + 10";
    let rules = rules![
        "ct status assured accept",
        "{IS_REFUSAL} ct status dnat goto lb_refusal",
        "tcp sequence {PROMPT_SEQUENCE} ct status dnat goto lb_prompt",
        "icmp type destination-unreachable icmp code host-unreachable goto lb_vanished",
        "icmpv6 type destination-unreachable icmpv6 code {{ no-route, addr-unreachable }} goto \
         lb_vanished",
    ];
    table.base_chain("lb_failures", hook, Policy::Accept, rules);

    let hook = "filter hook output priority raw";
    let rules = rules!["meta priority {UNTRACKED:#x} notrack"];
    table.base_chain("lb_prompts", hook, Policy::Accept, rules);

    for (set, time, key) in [
        ("lb_refused", REFUSED_TIME, "tcp ackseq"),
        ("lb_dropping", DAEMON_TIME, "tcp ackseq"),
        ("lb_waited", WAITED_TIME, "tcp sequence"),
    ] {
        table.dynamic_set(set, SetKind::ExpiringTypeof(MAX_HANDSHAKES, time), key);
    }

    let mut syn = Vec::new();
    let mut refusal = Vec::new();
    let mut prompt = Vec::new();
    let mut vanished = Vec::new();
    for family @ Family { ip, version, .. } in families(plan) {
        sets(plan, family, watched, table);
        let backend = format!("ct reply {ip} saddr");
        let is_watched = format!("{backend} @lb_watched{version}");
        let report = format!("meta mark set {backend} map @lb_numbers{version} log");

        let client = format!("{ip} saddr . tcp sport");
        syn.extend(rules![
            "{IS_UNANSWERED} {is_watched} tcp sequence != @lb_waited \
             add @lb_waited {{ tcp sequence }} update @lb_held{version} {{ {client} }} \
             {report} prefix \"{UNANSWERED}\" group {RETRY_LOG} drop",
            "{client} @lb_prompted{version} log group {RETRY_LOG}",
        ]);
        // After a refusal in weft's namespace, the host may translate the repetition directly.
        let expect_syn = format!("update @lb_prompted{version} {{ {ip} daddr . tcp dport }}");
        prompt.push(expect_syn.clone());
        refusal.extend(rules![
            is_chosen.map(|chosen| format!("{chosen} {report} group {RETRY_LOG} drop")),
            "{is_watched} tcp ackseq != @lb_refused add @lb_refused {{ tcp ackseq }} \
             add @lb_dropping {{ tcp ackseq }}",
            "{is_watched} tcp ackseq @lb_dropping {expect_syn} {report} group {RETRY_LOG} drop",
        ]);
        // To its clients, a container that has vanished is silent.
        vanished.push(format!("ct status dnat ct protocol 6 {is_watched} drop"));
    }
    table.chain("lb_syn", syn);
    table.chain("lb_refusal", refusal);
    table.chain("lb_prompt", prompt);
    table.chain("lb_vanished", vanished);
}

fn sets(plan: &LbPlan, family: Family, watched: &BTreeSet<Ipv4Addr>, table: &mut Table) {
    let Family { version, addr, .. } = family;
    let address = |ip: &Ipv4Addr| family.address(&plan.plan, *ip);
    let ips = watched.iter().map(address);
    table.set(format!("lb_watched{version}"), SetKind::Plain, addr, ips);

    // The log shows a packet's mark, but not its connection.
    let numbers = watched
        .iter()
        .map(|ip| format!("{} : {:#x}", address(ip), ip.to_bits()));
    let types = format!("{addr} : mark");
    table.set(format!("lb_numbers{version}"), SetKind::Map, types, numbers);

    let client = format!("{addr} . inet_service");
    for (set, time) in [("lb_prompted", DAEMON_TIME), ("lb_held", HOLD_TIME)] {
        let kind = SetKind::Expiring(MAX_HANDSHAKES, Some(time));
        table.dynamic_set(&format!("{set}{version}"), kind, &client);
    }
}
