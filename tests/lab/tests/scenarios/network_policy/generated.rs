//! Generates sets of policies, and compares real packets and `weft why` with the model.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde_json::{Value, json};
use weft_lab::Lab;

use super::model::{Connection, End, Model};
use super::probes::{PORTS, Probe, Protocol, Site, differences};

/// Number of connections per set about which `weft why` is asked.
const QUESTIONS: usize = 6;

/// A Kubernetes cluster, real or not.
pub(crate) trait Kubernetes {
    fn replace_policies(&self, policies: &[Value]);
    /// Sets the label `team` of a pod, or of the namespace itself.
    fn set_team(&self, namespace: &str, pod: Option<&str>, team: &str);
    /// Runs `weft why --json` on one of two nodes.
    fn why(&self, node: usize, from: &str, to: &str) -> Value;
}

/// The pods, with a machine outside of the cluster.
pub(crate) struct Testbed<'a> {
    pub(crate) model: Model,
    /// Those of the model's pods, and then that of the machine.
    pub(crate) sites: Vec<&'a Site>,
    pub(crate) outside: IpAddr,
}

impl Testbed<'_> {
    pub(crate) fn compare(&mut self, lab: &Lab, cluster: &impl Kubernetes, sets: u64) {
        let mut outcomes = [0; 2];
        for seed in 0..sets {
            let mut random = Random(seed);
            self.change_label(cluster, &mut random);
            let mut generator = Generator {
                random: &mut random,
                testbed: self,
            };
            self.model.policies = generator.policies();
            cluster.replace_policies(&self.model.policies);

            let probes = self.probes(&mut random);
            let mut wrong = Vec::new();
            let agrees = lab.becomes_true(20, || {
                wrong = differences(&self.sites, &probes);
                wrong.is_empty()
            });
            let policies = json!(self.model.policies);
            assert!(
                agrees,
                "seed {seed}: {wrong:?}\n{policies}\n{:?}",
                self.model.pods
            );

            for _ in 0..QUESTIONS {
                self.ask_why(
                    cluster,
                    &probes,
                    &mut random,
                    &format!("seed {seed}: {policies}"),
                );
            }
            for probe in probes {
                outcomes[usize::from(probe.is_expected)] += 1;
            }
        }

        let [refused, allowed] = outcomes;
        println!("{sets} sets: {allowed} connections allowed, {refused} refused");
        assert!(refused * 10 > allowed && allowed * 10 > refused);
    }

    fn change_label(&mut self, cluster: &impl Kubernetes, random: &mut Random) {
        let team = random.pick(&["red", "blue", "green"]);
        let index = random.below(self.model.pods.len());
        let pod = &mut self.model.pods[index];
        if random.below(3) == 0 {
            self.model.namespaces.get_mut(&pod.namespace).unwrap()["team"] = json!(team);
            cluster.set_team(&pod.namespace, None, team);
        } else {
            pod.labels["team"] = json!(team);
            cluster.set_team(&pod.namespace, Some(&pod.name), team);
        }
    }

    /// Returns probes from each pod to each other one and to the outside, for each protocol and
    /// port. They use the server's IPv4 or IPv6 address, or its ClusterIP.
    fn probes(&self, random: &mut Random) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (from, client) in self.model.pods.iter().enumerate() {
            for to in (0..self.sites.len()).filter(|to| *to != from) {
                let server = self.model.pods.get(to);
                for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
                    for port in PORTS {
                        let (requested, real) = match (server, random.below(3)) {
                            (None, _) => (self.outside, self.outside),
                            (Some(pod), 2) => (pod.cluster_ip, pod.addresses[0]),
                            (Some(pod), version) => {
                                (pod.addresses[version], pod.addresses[version])
                            }
                        };
                        let connection = Connection {
                            client: End {
                                pod: Some(client),
                                address: client.addresses[usize::from(real.is_ipv6())],
                            },
                            server: End {
                                pod: server,
                                address: real,
                            },
                            protocol,
                            port,
                        };
                        probes.push(Probe {
                            from,
                            to: SocketAddr::new(requested, port),
                            protocol,
                            is_expected: self.model.allows(&connection),
                        });
                    }
                }
            }
        }
        probes
    }

    fn ask_why(&self, cluster: &impl Kubernetes, probes: &[Probe], random: &mut Random, set: &str) {
        let testable = probes
            .iter()
            .filter(|probe| probe.protocol != Protocol::Sctp);
        let probe = random.pick(&Vec::from_iter(testable));
        let client = &self.model.pods[probe.from];
        let from = format!("{}/{}", client.namespace, client.name);
        let to = format!("{}/{:?}", probe.to, probe.protocol).to_lowercase();

        let why = cluster.why(random.below(2), &from, &to);
        let context = format!("why {from} {to}: {why}\n{set}");
        assert_eq!(
            why["fault"] == "network-policy",
            !probe.is_expected,
            "{context}"
        );
        // Only the client's node tests connections to the outside.
        let is_tested = probe.to.ip() != self.outside;
        assert!(why["works"] == probe.is_expected || !is_tested, "{context}");
    }
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) as usize % limit
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }
}

struct Generator<'a> {
    random: &'a mut Random,
    testbed: &'a Testbed<'a>,
}

impl Generator<'_> {
    fn policies(&mut self) -> Vec<Value> {
        let count = 1 + self.random.below(6);
        (0..count).map(|number| self.policy(number)).collect()
    }

    /// Returns fewer than `limit` items.
    fn some(&mut self, limit: usize, mut item: impl FnMut(&mut Self) -> Value) -> Vec<Value> {
        (0..self.random.below(limit)).map(|_| item(self)).collect()
    }

    fn policy(&mut self, number: usize) -> Value {
        let types: &[&[&str]] = &[&["Ingress"], &["Egress"], &["Ingress", "Egress"]];
        let mut spec =
            json!({"podSelector": self.pod_selector(), "policyTypes": self.random.pick(types)});
        for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
            spec[direction] = json!(self.some(4, |this| {
                json!({peers: this.some(4, Self::peer), "ports": this.some(3, Self::port)})
            }));
        }

        let namespace = self.random.pick(&self.testbed.model.pods).namespace;
        json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"namespace": namespace, "name": format!("p{number}")},
            "spec": spec,
        })
    }

    fn peer(&mut self) -> Value {
        match self.random.below(4) {
            0 => json!({"podSelector": self.pod_selector()}),
            1 => json!({"namespaceSelector": self.namespace_selector()}),
            2 => {
                json!({"podSelector": self.pod_selector(), "namespaceSelector": self.namespace_selector()})
            }
            _ => json!({"ipBlock": self.block()}),
        }
    }

    fn pod_selector(&mut self) -> Value {
        self.selector("pod", &["a", "b", "c"])
    }

    fn namespace_selector(&mut self) -> Value {
        self.selector("kubernetes.io/metadata.name", &["x", "y", "z"])
    }

    fn selector(&mut self, key: &str, values: &[&str]) -> Value {
        let (key, values) = self
            .random
            .pick(&[(key, values), ("team", &["red", "blue"])]);
        let value = self.random.pick(values);
        let expression = match self.random.below(8) {
            0 | 1 => return json!({}),
            2 | 3 => return json!({"matchLabels": {key: value}}),
            4 => json!({"key": key, "operator": "In", "values": [value, self.random.pick(values)]}),
            5 => json!({"key": key, "operator": "NotIn", "values": [value]}),
            6 => json!({"key": "team", "operator": "Exists"}),
            _ => json!({"key": "team", "operator": "DoesNotExist"}),
        };
        json!({"matchExpressions": [expression]})
    }

    fn block(&mut self) -> Value {
        let pods = self.testbed.model.pods.iter();
        let mut addresses = Vec::from_iter(pods.flat_map(|pod| pod.addresses));
        addresses.extend([self.testbed.outside; 4]);

        let host = IpNet::from(self.random.pick(&addresses));
        let max = host.max_prefix_len();
        let length = self.random.pick(&[0, 0, max - 16, max - 2, max]);
        let cidr = IpNet::new(host.addr(), length).unwrap().trunc();

        addresses.retain(|ip| cidr.contains(ip));
        let limit = if length == max { 1 } else { 4 };
        let except = self.some(limit, |this| {
            json!(IpNet::from(this.random.pick(&addresses)))
        });
        json!({"cidr": cidr, "except": except})
    }

    fn port(&mut self) -> Value {
        let mut port = self.random.pick(&[
            json!({}),
            json!({"port": 80}),
            json!({"port": 81}),
            json!({"port": 1, "endPort": 80}),
            json!({"port": 81, "endPort": 65535}),
            json!({"port": 80, "endPort": 81}),
            json!({"port": "own"}),
            json!({"port": "datagrams"}),
        ]);
        if let Some(protocol) = self
            .random
            .pick(&[None, Some("TCP"), Some("UDP"), Some("SCTP")])
        {
            port["protocol"] = json!(protocol);
        }
        port
    }
}
