//! Decides which networks of a project become the cluster's, and finds settings that can't span
//! hosts. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use serde_json::{Value, json};
use weft_model::compose::{
    BridgeAddresses, BridgeSpec, COMPOSE_NETWORK_LABEL, EngineState, HOST_BINDING_OPTION,
    HeldNetwork,
};
use weft_model::objects::{NetworkView, PROJECT_LABEL, compose_network};

use crate::findings::Findings;
use crate::keys;
use crate::model::{Model, Network, Pool};
use crate::renumber::Renumbering;

/// Options of a bridge that restrict traffic. Ignoring one would open what the file closes.
const RESTRICTIONS: [&str; 3] = [
    "com.docker.network.bridge.enable_icc",
    "com.docker.network.bridge.enable_ip_masquerade",
    HOST_BINDING_OPTION,
];

/// One network of the file, as it would be on weft.
pub struct Prepared {
    /// `None` if it stays as it is.
    pub held: Option<HeldNetwork>,
    /// Its containers get their addresses from weft.
    pub is_on_weft: bool,
    pub findings: Findings,
    /// The change of addresses that the override file makes.
    pub(crate) renumbering: Option<Renumbering>,
}

/// Prepares all networks, by their keys in the file.
pub fn prepare<'a>(model: &'a Model, engine: &EngineState) -> BTreeMap<&'a str, Prepared> {
    let existing = engine.cluster_networks.iter().flat_map(NetworkView::blocks);
    let mut taken: Vec<Ipv4Net> = existing.collect();
    let prepared = model.networks.iter().map(|(key, network)| {
        let planner = Planner {
            model,
            engine,
            key,
            network,
            findings: Findings::default(),
        };
        (key.as_str(), planner.prepare(&mut taken))
    });
    prepared.collect()
}

/// Returns the bridge that Compose would create for a network.
pub fn bridge(model: &Model, key: &str, network: &Network) -> BridgeSpec {
    let pools = network.ipam.config.iter().map(|pool| {
        let fields = [
            ("Subnet", pool.subnet.map(|net| net.to_string())),
            ("IPRange", pool.ip_range.map(|net| net.to_string())),
            ("Gateway", pool.gateway.map(|ip| ip.to_string())),
        ];
        let set = fields
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)));
        set.collect()
    });

    BridgeSpec {
        internal: network.internal,
        attachable: network.attachable,
        enable_ipv6: network.enable_ipv6.unwrap_or(false),
        ipam: BridgeAddresses {
            config: pools.collect(),
        },
        options: network.driver_opts.clone(),
        labels: labels(model, key, network),
    }
}

fn labels(model: &Model, key: &str, network: &Network) -> BTreeMap<String, String> {
    let mut labels = network.labels.clone();
    labels.insert(PROJECT_LABEL.to_owned(), model.name.clone());
    labels.insert(COMPOSE_NETWORK_LABEL.to_owned(), key.to_owned());
    labels
}

fn is_restriction(option: &str, value: &str) -> bool {
    RESTRICTIONS.contains(&option) && !["true", "1", "0.0.0.0"].contains(&value)
}

fn ipv4_net(net: Option<IpNet>) -> Option<Ipv4Net> {
    match net? {
        IpNet::V4(net) => Some(net.trunc()),
        IpNet::V6(_) => None,
    }
}

fn ipv4(ip: &IpAddr) -> Option<Ipv4Addr> {
    match ip {
        IpAddr::V4(ip) => Some(*ip),
        IpAddr::V6(_) => None,
    }
}

struct Planner<'a> {
    model: &'a Model,
    engine: &'a EngineState,
    key: &'a str,
    network: &'a Network,
    findings: Findings,
}

impl<'a> Planner<'a> {
    /// Adds the block that the network will have to `taken`.
    fn prepare(mut self, taken: &mut Vec<Ipv4Net>) -> Prepared {
        let name = &self.network.name;
        let in_docker = self.engine.networks.get(name);
        let driver = match in_docker {
            Some(found) if self.network.is_external() => found.driver.as_str(),
            _ => self.network.driver.as_deref().unwrap_or("bridge"),
        };
        // weft does the job of Swarm's overlay, unless Swarm does it already.
        let is_in_swarm = in_docker.is_some_and(|found| found.driver == "overlay");
        let driver = if driver == "overlay" && !is_in_swarm {
            if in_docker.is_none() {
                self.findings.notes.insert(format!(
                    "overlay network {name} is created on weft, not in Swarm; published ports open \
                     on all of weft's hosts"
                ));
            }
            "bridge"
        } else {
            driver
        };

        let cluster_name = in_docker.and_then(|found| found.cluster_name.as_ref());
        let is_held = cluster_name == Some(&compose_network(name));
        if is_held && !self.network.is_external() && driver != "bridge" {
            self.findings.problems.insert(format!(
                "network {name} is on weft, but the file sets the driver {driver}; first run: weft compose release"
            ));
        }

        let is_cluster_network = !is_held && (cluster_name.is_some() || driver == "weft");
        if is_cluster_network || (!is_held && driver != "bridge") || name == "bridge" {
            if !is_cluster_network {
                let text = format!("network {name} stays on this host, with its driver {driver}");
                self.findings.notes.insert(text);
            }
            return Prepared {
                held: None,
                is_on_weft: is_cluster_network,
                findings: self.findings,
                renumbering: None,
            };
        }

        let mut held = HeldNetwork {
            name: name.clone(),
            is_external: self.network.is_external(),
            ..HeldNetwork::default()
        };
        let mut renumbering = None;
        if held.is_external {
            self.prepare_external(&mut held);
        } else {
            held.internal = self.network.internal;
            held.labels = labels(self.model, self.key, self.network);
            self.check_options();
            keys::check_network(self.network, &mut self.findings);
            renumbering = self.prepare_addresses(&mut held, taken);
        }
        self.check_internal(&held);

        Prepared {
            held: Some(held),
            is_on_weft: true,
            findings: self.findings,
            renumbering,
        }
    }

    fn existing(&self) -> Option<&'a NetworkView> {
        let name = compose_network(&self.network.name);
        self.engine
            .cluster_networks
            .iter()
            .find(|network| network.name == name)
    }

    fn fixed_addresses(&self) -> impl Iterator<Item = (&'a String, Ipv4Addr)> + use<'a> {
        let members = self.model.members(self.key);
        members.filter_map(|(service, attachment)| Some((service, attachment.ipv4_address?)))
    }

    fn prepare_external(&mut self, held: &mut HeldNetwork) {
        let name = &self.network.name;
        let in_docker = self.engine.networks.get(name);
        let existing = self.existing();
        held.internal = in_docker.is_some_and(|bridge| bridge.internal)
            || existing.is_some_and(|network| network.internal);
        for (option, value) in in_docker.iter().flat_map(|bridge| &bridge.options) {
            // The daemon applies the address of a bridge that it replaces.
            if is_restriction(option, value) && option != HOST_BINDING_OPTION {
                self.findings.problems.insert(format!(
                    "weft can't apply the restriction {option}={value} of the external network {name}; \
                     create the network without it"
                ));
            }
        }
        if in_docker.is_none() && existing.is_none() {
            let text = format!("no host has the external network {name} yet; weft creates it");
            self.findings.notes.insert(text);
        }

        for (service, ip) in self.fixed_addresses() {
            if !existing.is_some_and(|network| network.contains(ip)) {
                self.findings.problems.insert(format!(
                    "service {service} has the fixed address {ip}, which the cluster's network for \
                     {name} lacks"
                ));
                let keys = ["services", service, "networks", self.key, "ipv4_address"];
                self.findings.remove(&keys);
            }
        }
    }

    fn check_internal(&mut self, held: &HeldNetwork) {
        if self
            .existing()
            .is_none_or(|network| network.internal == held.internal)
        {
            return;
        }

        let (here, there) = if held.internal {
            ("is", "is not")
        } else {
            ("is not", "is")
        };
        self.findings.problems.insert(format!(
            "network {} {here} internal here, but {there} in the cluster; to change the cluster's, \
             first run on each host that uses it: weft compose release",
            held.name
        ));
    }

    fn check_options(&mut self) {
        let name = &self.network.name;
        for (option, value) in &self.network.driver_opts {
            if is_restriction(option, value) {
                self.findings.problems.insert(format!(
                    "weft can't apply the option {option}={value}, which restricts network {name}. Remove \
                     the option. To restrict the network on weft, set `internal: true`, add rules with \
                     `weft policy`, or publish ports at one address, as in 127.0.0.1:80:80"
                ));
                self.findings
                    .remove(&["networks", self.key, "driver_opts", option]);
            } else if !RESTRICTIONS.contains(&option.as_str()) {
                let text = format!("option {option} of network {name} has no effect on weft");
                self.findings.notes.insert(text);
            }
        }
    }

    fn prepare_addresses(
        &mut self,
        held: &mut HeldNetwork,
        taken: &mut Vec<Ipv4Net>,
    ) -> Option<Renumbering> {
        let name = &self.network.name;
        let ipam = &self.network.ipam;
        let pools = ipam.config.iter();
        let pools: Vec<(Ipv4Net, &Pool)> = pools
            .filter_map(|p| Some((ipv4_net(p.subnet)?, p)))
            .collect();
        if ipam
            .config
            .iter()
            .any(|pool| matches!(pool.subnet, Some(IpNet::V6(_))))
        {
            let text =
                format!("network {name} gets IPv6 addresses of the cluster, not of its subnet");
            self.findings.notes.insert(text);
        }
        if let Some(driver) = ipam.driver.as_ref().filter(|driver| *driver != "default") {
            let text = format!("network {name} gets its addresses from weft, not from {driver}");
            self.findings.notes.insert(text);
        }

        let &(subnet, pool) = pools.first()?;
        let ip_range = ipv4_net(pool.ip_range);
        let reserved = pool
            .aux_addresses
            .values()
            .chain(&pool.gateway)
            .filter_map(ipv4);
        held.fixed = self
            .fixed_addresses()
            .map(|(_, ip)| ip)
            .chain(reserved)
            .collect();
        held.subnet = Some(subnet);
        held.ip_range = ip_range;

        let obstacle = if pools.len() > 1 {
            Some("is one of several, but a network can have only one".to_owned())
        } else {
            self.obstacle(subnet, taken)
        };
        let Some(obstacle) = obstacle else {
            taken.push(self.engine.plan.enclosing_block(subnet));
            if let Some(gateway) = pool.gateway {
                self.findings.notes.insert(format!(
                    "nothing answers at the gateway {gateway} of network {name}; the container's \
                     host is host.docker.internal"
                ));
            }
            return None;
        };

        self.findings
            .problems
            .insert(format!("subnet {subnet} of network {name} {obstacle}"));
        let Some(to) = self.free_subnet(subnet, &held.fixed, taken) else {
            let text = "the cluster has no free block of that size; see: weft network ls";
            self.findings.problems.insert(text.to_owned());
            return None;
        };
        taken.push(self.engine.plan.enclosing_block(to));

        let renumbering = Renumbering { from: subnet, to };
        self.override_addresses(renumbering, ip_range);
        Some(renumbering)
    }

    /// Says why the network can't have this subnet.
    fn obstacle(&self, subnet: Ipv4Net, taken: &[Ipv4Net]) -> Option<String> {
        let plan = &self.engine.plan;
        if let Some(existing) = self.existing() {
            let is_inside = existing.net.contains(&subnet);
            let text = format!(
                "differs from its addresses in the cluster, {}",
                existing.net
            );
            return (!is_inside).then_some(text);
        }
        if !plan.range.contains(&subnet) {
            return Some(format!("is outside of the cluster's range, {}", plan.range));
        }

        let block = plan.enclosing_block(subnet);
        let is_free = plan
            .free_blocks(block.prefix_len(), taken)
            .any(|free| free == block);
        (!is_free).then(|| format!("needs the block {block}, which is not free in the cluster"))
    }

    /// Returns a subnet that the network can have. A large one shrinks if its fixed addresses allow.
    fn free_subnet(
        &self,
        subnet: Ipv4Net,
        fixed: &BTreeSet<Ipv4Addr>,
        taken: &[Ipv4Net],
    ) -> Option<Ipv4Net> {
        let plan = &self.engine.plan;
        let block = match self.existing() {
            Some(existing) => existing.net,
            None => {
                let holds_all = |size: &u8| {
                    let start = Ipv4Net::new_assert(subnet.network(), *size).trunc();
                    fixed
                        .iter()
                        .all(|ip| start.contains(ip) || !subnet.contains(ip))
                };
                let sizes = plan.network_sizes();
                let size = sizes
                    .clone()
                    .rev()
                    .find(holds_all)
                    .unwrap_or(*sizes.start());
                plan.free_blocks(size, taken).next()?
            }
        };
        Some(Ipv4Net::new_assert(
            block.network(),
            subnet.prefix_len().max(block.prefix_len()),
        ))
    }

    fn override_addresses(&mut self, renumbering: Renumbering, ip_range: Option<Ipv4Net>) {
        let mut pool = json!({"subnet": renumbering.to});
        if let Some(range) = ip_range {
            pool["ip_range"] = json!(renumbering.subnet(range));
        }
        // The bridge needs its IPv6 subnet again after `weft compose release`.
        let pools6 = self
            .network
            .ipam
            .config
            .iter()
            .filter_map(|pool| match pool.subnet {
                Some(IpNet::V6(subnet)) => Some(json!({"subnet": subnet})),
                _ => None,
            });
        let config: Vec<Value> = std::iter::once(pool).chain(pools6).collect();
        self.findings
            .replace(&["networks", self.key, "ipam"], json!({"config": config}));

        for (service, ip) in self.fixed_addresses() {
            let keys = ["services", service, "networks", self.key, "ipv4_address"];
            if renumbering.from.contains(&ip) {
                self.findings.set(&keys, renumbering.address(ip));
            } else {
                self.findings.remove(&keys);
            }
        }
    }
}
