//! The keys of the Compose specification for networks, ports and dependencies, and notes on those
//! without effect. Docker applies all keys for volumes, on the container's own host. No I/O.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_model::objects::LIMIT_LABELS;

use crate::findings::Findings;
use crate::model::{Network, Service};

/// Option of a container in a network that Docker applies with any driver.
const SYSCTLS_OPTION: &str = "com.docker.network.endpoint.sysctls";

/// The keys of one kind of mapping. Any other key gets a note too, because Compose is newer than weft.
struct Keys {
    /// Docker or weft applies these, or `networks.rs`, `services.rs` or the command reports them.
    handled: &'static str,
    /// Keys without effect, with what happens instead. A switch counts only if it is off.
    ignored: &'static [(&'static str, &'static str)],
}

const NETWORK: Keys = Keys {
    handled: "attachable driver driver_opts external internal ipam labels name",
    ignored: &[
        ("enable_ipv4", "containers always have an IPv4 address"),
        ("enable_ipv6", "containers also have an IPv6 address"),
    ],
};
const IPAM: Keys = Keys {
    handled: "config driver",
    ignored: &[("options", "weft assigns the addresses")],
};
const POOL: Keys = Keys {
    handled: "aux_addresses gateway ip_range subnet",
    ignored: &[],
};
const ATTACHMENT: Keys = Keys {
    handled: "aliases driver_opts gw_priority ipv4_address ipv6_address mac_address priority",
    ignored: &[
        ("interface_name", "the interfaces are eth0, eth1 and so on"),
        (
            "link_local_ips",
            "other containers can't reach these addresses",
        ),
    ],
};
const PORT: Keys = Keys {
    handled: "app_protocol host_ip mode name protocol published target",
    ignored: &[],
};
const DEPENDENCY: Keys = Keys {
    handled: "condition required restart",
    ignored: &[],
};

impl Keys {
    fn check(&self, mapping: &Value, owner: &str, findings: &mut Findings) {
        for (key, value) in entries(mapping) {
            if key.starts_with("x-") || self.handled.split(' ').any(|known| known == key) {
                continue;
            }

            let note = match self.ignored.iter().find(|(known, _)| known == key) {
                Some(_) if *value == true => continue,
                Some((_, instead)) => format!("{key} of {owner} has no effect on weft: {instead}"),
                None => format!("weft does not know {key} of {owner}, and does not apply it"),
            };
            findings.notes.insert(note);
        }
    }
}

fn entries(mapping: &Value) -> impl Iterator<Item = (&String, &Value)> {
    mapping.as_object().into_iter().flatten()
}

pub(crate) fn check_network(network: &Network, findings: &mut Findings) {
    let owner = format!("network {}", network.name);
    let ipam = &network.source["ipam"];
    NETWORK.check(&network.source, &owner, findings);
    IPAM.check(ipam, &format!("ipam of {owner}"), findings);
    for pool in ipam["config"].as_array().into_iter().flatten() {
        POOL.check(pool, &format!("a subnet of {owner}"), findings);
    }
}

/// `on_weft` has the keys of the project's networks that are on weft.
pub(crate) fn check_service(
    name: &str,
    service: &Service,
    on_weft: &BTreeSet<&str>,
    findings: &mut Findings,
) {
    let networks = entries(&service.source["networks"]);
    for (key, attachment) in networks.filter(|(key, _)| on_weft.contains(key.as_str())) {
        let owner = format!("service {name} in network {key}");
        ATTACHMENT.check(attachment, &owner, findings);
        for (option, _) in entries(&attachment["driver_opts"]) {
            if option != SYSCTLS_OPTION && !LIMIT_LABELS.contains(&option.as_str()) {
                findings
                    .notes
                    .insert(format!("option {option} of {owner} has no effect on weft"));
            }
        }
    }

    for port in service.source["ports"].as_array().into_iter().flatten() {
        PORT.check(port, &format!("a port of service {name}"), findings);
    }
    for (_, dependency) in entries(&service.source["depends_on"]) {
        DEPENDENCY.check(
            dependency,
            &format!("a dependency of service {name}"),
            findings,
        );
    }
}
