//! Runs `cases.txt` through the rules of a host and through the explanations of `weft why`.

use std::net::Ipv4Addr;

use serde_json::{Value, json};
use weft_model::objects::{Endpoint, NetworkView, default_network};
use weft_model::{AddressPlan, ClusterId, Label, NodeId};

use super::*;
use crate::cluster::{Namespace, Resource};
use crate::explain::{Decision, explain};

const ME: NodeId = NodeId([1; 32]);
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

struct World {
    cluster: Cluster,
    view: View,
    /// `NAMESPACE/NAME` of each endpoint of the view.
    names: Vec<String>,
}

impl World {
    fn new() -> Self {
        let id = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &id).unwrap();
        let mut world = Self {
            cluster: Cluster::default(),
            view: View::empty(ME, id, plan),
            names: Vec::new(),
        };
        let network = NetworkView::new(default_network(), "10.32.0.0/16".parse().unwrap());
        world.view.networks = vec![network];

        for namespace in ["x", "y", "z"] {
            let metadata = json!({"name": namespace, "labels": {NAME_LABEL: namespace}});
            world.store::<Namespace>(json!({"metadata": metadata}));
            for name in ["a", "b", "c"] {
                world.attach(namespace, name, Some(name));
                world.store::<Pod>(pod(namespace, name));
            }
        }
        world
    }

    fn store<R: Resource>(&mut self, object: Value) {
        let object: R::Object = serde_json::from_value(object).unwrap();
        let key = R::key(R::metadata(&object));
        match R::read(object) {
            Some(resource) => R::all(&mut self.cluster).insert(key, resource),
            None => R::all(&mut self.cluster).remove(&key),
        };
    }

    fn attach(&mut self, namespace: &str, name: &str, uid: Option<&str>) -> Endpoint {
        let number = 10 + self.names.len() as u8;
        let mut endpoint = Endpoint::new(EndpointId([number; 8]), ME, [10, 32, 0, number].into());
        let labels = [
            ("weft.pod", Some("true")),
            ("kubernetes.namespace", Some(namespace)),
            ("kubernetes.uid", uid),
        ];
        endpoint.labels = labels
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned())))
            .collect();
        endpoint.names = vec![Label::parse(name).unwrap()];

        self.view.endpoints.push(endpoint.clone());
        self.names.push(format!("{namespace}/{name}"));
        endpoint
    }

    fn json(&self, text: &str) -> Value {
        let mut text = text.to_owned();
        for (name, endpoint) in self.names.iter().zip(&self.view.endpoints) {
            text = text.replace(&format!("${name}"), &endpoint.ip.to_string());
        }
        for (pod, namespace) in [("a", "x"), ("b", "y"), ("c", "z")] {
            let other = json!({"key": NAME_LABEL, "operator": "NotIn", "values": [namespace]});
            for (short, selector) in [
                (format!("@{pod}"), json!({"matchLabels": {"pod": pod}})),
                (
                    format!("@{namespace}"),
                    json!({"matchLabels": {NAME_LABEL: namespace}}),
                ),
                (
                    format!("@!{namespace}"),
                    json!({"matchExpressions": [other]}),
                ),
            ] {
                text = text.replace(&short, &selector.to_string());
            }
        }
        serde_json::from_str(&text).unwrap()
    }

    fn policy(&mut self, name: &str, subject: &str, directions: &[&str]) {
        let (namespace, name) = name.split_once('/').unwrap();
        let mut spec = json!({"podSelector": self.json(subject)});
        let mut types = Vec::new();
        for direction in directions {
            let (direction, rules) = direction.split_once('=').unwrap();
            spec[direction] = self.json(rules);
            types.push(direction[..1].to_uppercase() + &direction[1..]);
        }
        spec["policyTypes"] = json!(types);
        let metadata = json!({"namespace": namespace, "name": name});
        self.store::<Policy>(json!({"metadata": metadata, "spec": spec}));
    }

    fn label(&mut self, object: &str, label: &str) {
        let labels = match object.split_once('/') {
            Some((namespace, name)) => {
                let pod = self.cluster.pods.get_mut(&PodId::new(namespace, name));
                &mut pod.unwrap().labels
            }
            None => &mut self.cluster.namespaces.get_mut(object).unwrap().labels,
        };
        let (key, value) = label.split_once('=').unwrap();
        labels.insert(key.to_owned(), value.to_owned());
    }

    fn rules(&self) -> Isolation {
        compile(&self.cluster, &self.view, &BTreeSet::new())
    }

    /// Panics if rules and explanation differ.
    fn connects(&self, rules: &Isolation, from: &Endpoint, to: &Endpoint, port: Port) -> bool {
        let ends = [
            (from, Direction::Egress, to),
            (to, Direction::Ingress, from),
        ];
        let allowed = ends.map(|(pod, direction, peer)| {
            let peer = peer.ip.into();
            let is_allowed = rules.allows(&self.view, pod, direction, peer, Some(port));
            let decision = explain(&self.cluster, &self.view, pod, direction, peer, Some(port));
            let is_explained = matches!(decision, Decision::Open | Decision::Allowed { .. });
            assert_eq!(is_allowed, is_explained, "{decision:?}");
            is_allowed
        });
        allowed == [true; 2]
    }

    fn expect(&self, case: &str, port: &str, changes: &[&str]) {
        let (number, protocol) = port.split_once('/').unwrap();
        let port = Port {
            transport: serde_json::from_value(json!(protocol.to_lowercase())).unwrap(),
            number: number.parse().unwrap(),
        };

        let rules = self.rules();
        let pods = || self.names.iter().zip(&self.view.endpoints);
        for (from_name, from) in pods() {
            for (to_name, to) in pods().filter(|(name, _)| *name != from_name) {
                let last = changes.iter().rfind(|change| {
                    let (left, right) = change[1..].split_once('>').unwrap();
                    let ends = [(left, from_name), (right, to_name)];
                    ends.iter()
                        .all(|(side, name)| *side == "*" || name.starts_with(side))
                });
                assert_eq!(
                    self.connects(&rules, from, to, port),
                    last.is_none_or(|change| change.starts_with('+')),
                    "{case}: {from_name} to {to_name} at {port:?}"
                );
            }
        }
    }
}

fn pod(namespace: &str, name: &str) -> Value {
    let ports = json!([
        {"name": "tcp-80", "containerPort": 80, "protocol": "TCP"},
        {"name": "udp-53", "containerPort": 53, "protocol": "UDP"},
        {"name": "own", "containerPort": if name == "a" { 80 } else { 81 }},
    ]);
    let sidecar =
        json!({"restartPolicy": "Always", "ports": [{"name": "tcp-81", "containerPort": 81}]});
    json!({
        "metadata": {"namespace": namespace, "name": name, "uid": name, "labels": {"pod": name}},
        "spec": {"containers": [{"ports": ports}], "initContainers": [sidecar]},
    })
}

const WEB: Port = Port {
    transport: Transport::Tcp,
    number: 80,
};

#[test]
fn all_cases_have_the_expected_connections() {
    let mut world = World::new();
    let mut case = "";
    for line in include_str!("cases.txt").lines() {
        match &line.split(' ').collect::<Vec<_>>()[..] {
            [""] | ["#", ..] => {}
            ["case", ..] => {
                case = line;
                world = World::new();
            }
            ["policy", name, subject, directions @ ..] => world.policy(name, subject, directions),
            ["delete", name] => {
                let (namespace, name) = name.split_once('/').unwrap();
                let key = (namespace.to_owned(), name.to_owned());
                world.cluster.policies.remove(&key).unwrap();
            }
            ["label", object, label] => world.label(object, label),
            ["expect", port, changes @ ..] => world.expect(case, port, changes),
            _ => panic!("can't read: {line}"),
        }
    }
}

#[test]
fn pods_that_the_api_server_does_not_list_as_running_are_isolated() {
    let mut world = World::new();
    let [a, b] = [0, 1].map(|index| world.view.endpoints[index].clone());
    let namesake = world.attach("x", "a", Some("an earlier pod of a StatefulSet"));
    let mut ended = pod("x", "b");
    ended["status"] = json!({"phase": "Succeeded"});
    world.store::<Pod>(ended);

    let rules = world.rules();
    assert!(!world.connects(&rules, &a, &namesake, WEB));
    assert!(!world.connects(&rules, &b, &a, WEB));
}

#[test]
fn a_static_pod_is_found_through_its_mirror() {
    let mut world = World::new();
    let endpoint = world.attach("x", "static", Some("hash"));
    let mut mirror = pod("x", "static");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "hash"});
    world.store::<Pod>(mirror);
    assert!(world.connects(&world.rules(), &endpoint, &world.view.endpoints[0], WEB));
}

#[test]
fn a_pod_without_a_uid_is_not_mistaken_for_an_earlier_owner_of_its_address() {
    let mut world = World::new();
    let endpoint = world.attach("x", "now", None);
    let address: Ipv4Addr = endpoint.ip;
    for (namespace, name) in [("x", "before"), ("y", "now")] {
        let mut pod = pod(namespace, name);
        pod["status"] = json!({"podIPs": [{"ip": address}]});
        world.store::<Pod>(pod);
    }
    world.store::<Pod>(pod("x", "now"));
    assert_eq!(
        world.rules().pod_of(&endpoint),
        Some(PodId::new("x", "now"))
    );
}

#[test]
fn a_pod_without_a_uid_is_not_mistaken_for_its_successor() {
    let mut world = World::new();
    let endpoint = world.attach("x", "db-0", None);
    let mut successor = pod("x", "db-0");
    successor["status"] = json!({"podIPs": [{"ip": "10.32.9.9"}]});
    world.store::<Pod>(successor);
    assert_eq!(world.rules().pod_of(&endpoint), None);

    let mut earlier_owner = pod("x", "web-0");
    earlier_owner["status"] = json!({"podIPs": [{"ip": endpoint.ip}]});
    world.store::<Pod>(earlier_owner);
    assert_eq!(world.rules().pod_of(&endpoint), None);
}

#[test]
fn a_pod_on_its_nodes_network_is_no_peer() {
    let mut world = World::new();
    let mut on_node = pod("x", "b");
    on_node["spec"]["hostNetwork"] = json!(true);
    world.store::<Pod>(on_node);
    world.policy("x/p", "@a", &[r#"ingress=[{"from":[{"podSelector":@b}]}]"#]);
    assert!(world.rules().groups.values().all(BTreeSet::is_empty));
}
