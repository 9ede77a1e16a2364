//! Rules for hosts on which kube-proxy translates the addresses of Kubernetes services.
//!
//! ```text
//! pod A --A to ClusterIP--> weft's namespace --> host: kube-proxy
//!       --A to B----------> weft's namespace --> pod B, on any host
//! ```
//! The connection passes weft's namespace twice, and keeps its source. So B sees A's address, and
//! the second pass gets the same verdict as a direct connection. Its replies must return through
//! the host, which undoes the translation. That needs connection tracking for all packets, so these
//! hosts have no fast path.

use weft_model::host::LocalFacts;
use weft_model::layout::{HOST_VETH, HOST_VETH_FAR, THROUGH_HOST};
use weft_model::nftables::{Family, Policy, SetKind, Table, anonymous};
use weft_model::reach::networks_apart;
use weft_model::rules;
use weft_model::view::View;

use super::{address_sets, both, host_sets};

/// Returns rules for packets from this host's containers, in either namespace. Without kube-proxy
/// there are none.
pub(super) fn from_local(local: &LocalFacts, before: &str, verdict: &str) -> Vec<String> {
    if !local.kube_proxy {
        return Vec::new();
    }

    let rules = both(|Family { ip, version, .. }| {
        format!("{before}{ip} saddr @base_local{version} {verdict}")
    });
    rules.into()
}

/// Adds the chains that route replies through the host. Returns the rules that accept the second
/// pass before it is tracked. Its own zone keeps it apart from a direct connection with the same
/// ports.
pub(super) fn second_pass(table: &mut Table, local: &LocalFacts) -> Vec<String> {
    let number = THROUGH_HOST.0;
    if local.kube_proxy {
        let mark = format!("ct direction reply ct original zone {number} meta mark set {number}");
        let rules = rules!["iifname != \"{HOST_VETH_FAR}\" {mark}"];
        table.base_chain(
            "base_kube_replies",
            "filter hook prerouting priority mangle",
            Policy::Accept,
            rules,
        );

        // This namespace's own errors, such as "packet too big", mean nothing to the client without
        // the translation.
        table.base_chain(
            "base_kube_errors",
            "route hook output priority mangle",
            Policy::Accept,
            vec![mark],
        );
    }

    from_local(local, "", &format!("ct original zone set {number} accept"))
}

/// Returns the rules that accept outside clients of a NodePort with `externalTrafficPolicy: Local`.
/// The host forwards only translated connections.
pub(super) fn node_ports(table: &mut Table, view: &View, local: &LocalFacts) -> Vec<String> {
    if !local.kube_proxy {
        return Vec::new();
    }

    let pods: Vec<_> = view
        .own_pods()
        .filter(|ip| view.internal_network(*ip).is_none())
        .collect();
    if pods.is_empty() {
        return Vec::new();
    }

    address_sets(table, view, "base_pods", &pods);
    rules![
        "ip daddr @base_pods4 accept",
        "ip6 daddr @base_pods6 accept"
    ]
}

/// Matches the connections of other hosts and their containers to a NodePort at this host's overlay
/// address. A Node behind NAT has no other address. The host masquerades these clients, like those
/// at its other addresses.
pub(super) fn to_overlay_node_port(local: &LocalFacts) -> Option<String> {
    let host = local.host_ip.filter(|_| local.kube_proxy)?;
    Some(format!(
        "ct status dnat ct original ip daddr {host} ct original ip saddr != @base_local4"
    ))
}

/// Returns the host's rules that accept these connections. Containers of closed networks are left
/// out, because policies don't apply to the overlay address.
pub(super) fn overlay_node_ports(
    table: &mut Table,
    view: &View,
    local: &LocalFacts,
) -> Vec<String> {
    let Some(to_node_port) = to_overlay_node_port(local) else {
        return Vec::new();
    };

    host_sets(table, view);
    let networks = networks_apart(view).into_iter();
    let open = networks.filter(|(network, _)| !network.is_closed());
    let blocks: Vec<_> = open.flat_map(|(_, blocks)| blocks).collect();
    let containers = (!blocks.is_empty()).then(|| anonymous(blocks));

    let clients = containers.into_iter().chain(["@base_hosts4".to_owned()]);
    let rule = |from| format!("iifname \"{HOST_VETH}\" {to_node_port} ip saddr {from} accept");
    clients.map(rule).collect()
}

/// Returns the rules that let pods reach the programs of their own node. Its overlay address stays
/// closed, because policies don't apply to it.
pub(super) fn pods_to_node(table: &mut Table, view: &View) -> Vec<String> {
    let pods: Vec<_> = view.own_pods().collect();
    if pods.is_empty() {
        return Vec::new();
    }

    address_sets(table, view, "base_pods", &pods);
    let claimed = super::netns::claimed(view);
    let range6 = view.plan.range6();
    rules![
        "ip saddr @base_pods4 ip daddr != {claimed} accept",
        "ip6 saddr @base_pods6 ip6 daddr != {range6} accept"
    ]
}

/// Adds the host's chain that decides about sources before kube-proxy's does. If kube-proxy
/// masqueraded a container, it would get the host's rights. Only a pod that reaches itself needs
/// another source, and so does the host.
pub(super) fn host_sources(table: &mut Table, view: &View, local: &LocalFacts) {
    if !local.kube_proxy {
        return;
    }

    let ips: Vec<_> = local.veths.iter().map(|veth| veth.ip).collect();
    address_sets(table, view, "base_local", &ips);

    let mut rules = rules!["oifname != \"{HOST_VETH}\" return"];
    for family @ Family { ip, version, addr } in Family::BOTH {
        let pairs = ips
            .iter()
            .map(|own| format!("{0} . {0}", family.address(&view.plan, *own)));
        table.set(
            format!("base_self{version}"),
            SetKind::Plain,
            format!("{addr} . {addr}"),
            pairs,
        );
        rules.extend(rules![
            "{ip} saddr . {ip} daddr @base_self{version} masquerade",
            "iifname \"{HOST_VETH}\" {ip} saddr @base_local{version} snat {ip} to {ip} saddr",
        ]);
    }
    rules.push("ct status dnat fib saddr type local masquerade".to_owned());

    table.base_chain(
        "base_kube_sources",
        "nat hook postrouting priority srcnat - 10",
        Policy::Accept,
        rules,
    );
}
