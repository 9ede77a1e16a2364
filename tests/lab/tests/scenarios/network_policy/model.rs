//! A slow and obvious model of NetworkPolicy, straight from the objects' JSON.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Value, json};

use super::probes::Protocol;

#[derive(Clone, Debug)]
pub(crate) struct Pod {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) labels: Value,
    /// IPv4 and IPv6.
    pub(crate) addresses: [IpAddr; 2],
    pub(crate) cluster_ip: IpAddr,
}

/// The ports of a pod's container. The number of `own` differs between pods.
pub(crate) fn container_ports(name: &str) -> Value {
    json!([
        {"name": "own", "protocol": "TCP", "containerPort": if name == "a" { 80 } else { 81 }},
        {"name": "datagrams", "protocol": "UDP", "containerPort": 80},
    ])
}

#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) pods: Vec<Pod>,
    /// Labels of each namespace.
    pub(crate) namespaces: BTreeMap<String, Value>,
    pub(crate) policies: Vec<Value>,
}

/// One end of a connection. Machines outside of the cluster are no pods.
#[derive(Clone, Copy)]
pub(crate) struct End<'a> {
    pub(crate) pod: Option<&'a Pod>,
    pub(crate) address: IpAddr,
}

#[derive(Clone, Copy)]
pub(crate) struct Connection<'a> {
    pub(crate) client: End<'a>,
    pub(crate) server: End<'a>,
    pub(crate) protocol: Protocol,
    pub(crate) port: u16,
}

impl Model {
    pub(crate) fn allows(&self, connection: &Connection<'_>) -> bool {
        let Connection { client, server, .. } = *connection;
        self.end_allows(client, ["Egress", "egress", "to"], server, connection)
            && self.end_allows(server, ["Ingress", "ingress", "from"], client, connection)
    }

    fn end_allows(
        &self,
        own: End<'_>,
        [kind, rules, peers]: [&str; 3],
        other: End<'_>,
        connection: &Connection<'_>,
    ) -> bool {
        let Some(pod) = own.pod else {
            return true;
        };

        let mut is_isolated = false;
        for policy in &self.policies {
            let spec = &policy["spec"];
            if policy["metadata"]["namespace"] != pod.namespace
                || !selects(&spec["podSelector"], &pod.labels)
                || !list(&spec["policyTypes"]).contains(&json!(kind))
            {
                continue;
            }

            is_isolated = true;
            for rule in list(&spec[rules]) {
                if none_or_any(&rule[peers], |peer| self.is_peer(peer, pod, other))
                    && none_or_any(&rule["ports"], |port| has_port(port, connection))
                {
                    return true;
                }
            }
        }
        !is_isolated
    }

    fn is_peer(&self, peer: &Value, own: &Pod, other: End<'_>) -> bool {
        if let Some(block) = peer.get("ipBlock") {
            let has = |cidr: &Value| {
                let net: IpNet = cidr.as_str().unwrap().parse().unwrap();
                net.contains(&other.address)
            };
            return has(&block["cidr"]) && !list(&block["except"]).iter().any(has);
        }

        let Some(other) = other.pod else {
            return false;
        };
        let has_namespace = match peer.get("namespaceSelector") {
            Some(selector) => selects(selector, &self.namespaces[&other.namespace]),
            None => other.namespace == own.namespace,
        };
        has_namespace && selects(&peer["podSelector"], &other.labels)
    }
}

fn has_port(port: &Value, connection: &Connection<'_>) -> bool {
    let protocol = format!("{:?}", connection.protocol).to_uppercase();
    if port["protocol"].as_str().unwrap_or("TCP") != protocol {
        return false;
    }

    match &port["port"] {
        Value::Null => true,
        Value::String(name) => connection.server.pod.is_some_and(|server| {
            let wanted =
                json!({"name": name, "protocol": protocol, "containerPort": connection.port});
            list(&container_ports(&server.name)).contains(&wanted)
        }),
        number => {
            let first = number.as_u64().unwrap();
            let last = port["endPort"].as_u64().unwrap_or(first);
            (first..=last).contains(&connection.port.into())
        }
    }
}

fn selects(selector: &Value, labels: &Value) -> bool {
    let mut required = selector["matchLabels"].as_object().into_iter().flatten();
    required.all(|(key, value)| labels[key] == *value)
        && list(&selector["matchExpressions"])
            .iter()
            .all(|expression| {
                let value = &labels[expression["key"].as_str().unwrap()];
                match expression["operator"].as_str().unwrap() {
                    "In" => list(&expression["values"]).contains(value),
                    "NotIn" => !list(&expression["values"]).contains(value),
                    "Exists" => !value.is_null(),
                    _ => value.is_null(),
                }
            })
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn none_or_any(items: &Value, matches: impl Fn(&Value) -> bool) -> bool {
    list(items).is_empty() || list(items).iter().any(matches)
}
