//! Converts what runtimes request for a container: names, an address, and published ports. Shared
//! by CNI and netavark.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::Deserialize;
use weft_model::layout::{container_mac, mac_text};
use weft_model::objects::{
    ContainerPorts, MAX_LABEL_BYTES, MAX_NAMES, WEFT_PREFIX, common_labels, write_container_ports,
};
use weft_model::{Label, Proto};

/// A published port. Runtimes use three spellings for the keys.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct PortMapping {
    #[serde(alias = "hostPort", alias = "HostPort", default)]
    host_port: i64,
    #[serde(alias = "containerPort", alias = "ContainerPort", default)]
    container_port: i64,
    #[serde(alias = "Protocol", default)]
    protocol: Option<String>,
    #[serde(alias = "hostIP", alias = "HostIP", default)]
    host_ip: Option<String>,
    /// Number of consecutive ports.
    #[serde(default)]
    range: Option<u16>,
}

/// Returns the label that makes the daemon publish these ports, or `None` if there are none.
pub(crate) fn ports(mappings: &[PortMapping]) -> Result<Option<String>, String> {
    let mut wanted = BTreeSet::new();
    for mapping in mappings {
        // Without a host port, there is nothing to publish.
        if mapping.host_port != 0 {
            wanted.extend(mapping.read()?);
        }
    }
    let wanted: Vec<ContainerPorts> = wanted.into_iter().collect();
    Ok((!wanted.is_empty()).then(|| write_container_ports(&wanted)))
}

impl PortMapping {
    /// Returns one entry per protocol.
    fn read(&self) -> Result<Vec<ContainerPorts>, String> {
        let port = |number: i64| match u16::try_from(number) {
            Ok(0) | Err(_) => Err(format!("{number} is not a port from 1 to 65535")),
            Ok(port) => Ok(port),
        };
        let (host, target) = (port(self.host_port)?, port(self.container_port)?);
        let addr = self.host_ip.as_deref().unwrap_or_default();
        let addr: Option<IpAddr> =
            match addr {
                "" => None,
                text => Some(text.parse().map_err(|_| {
                    format!("port {host}: \"{}\" is not an IP address", short(text))
                })?),
            };
        let addr = addr.filter(|addr| !addr.is_unspecified());
        let protocols = self.protocol.as_deref().filter(|p| !p.is_empty());
        let protocols = protocols.unwrap_or("tcp").split(',');
        protocols
            .map(|protocol| {
                let proto = match protocol.to_ascii_lowercase().as_str() {
                    "tcp" => Proto::Tcp,
                    "udp" => Proto::Udp,
                    other => {
                        return Err(format!(
                            "weft can only publish TCP and UDP ports; remove {host}/{}",
                            short(other)
                        ));
                    }
                };
                let one = ContainerPorts::one(proto, addr, host, target);
                let count = self.range.unwrap_or(1).max(1);
                Ok(ContainerPorts { count, ..one })
            })
            .collect()
    }
}

/// Returns the container's names. Runtimes allow names that DNS does not. Such a name is replaced
/// by a similar one or, if there is none, left out, so that the container still starts. The second
/// list has the reasons for names that were left out.
pub(crate) fn names<'a>(given: impl IntoIterator<Item = &'a str>) -> (Vec<Label>, Vec<String>) {
    let (mut names, mut left_out) = (Vec::new(), Vec::new());
    for text in given {
        match Label::near(text) {
            Ok(name) if names.contains(&name) => {}
            Ok(name) if names.len() < MAX_NAMES => names.push(name),
            Ok(name) => {
                left_out.push(format!(
                    "the name {name} was left out: more than {MAX_NAMES} names"
                ));
            }
            Err(error) => left_out.push(format!("a name was left out: {error}")),
        }
    }
    (names, left_out)
}

/// Returns the container's labels. Configurations may contain labels for other plugins, so a label
/// that weft can't use is left out. The second list has the reasons.
pub(crate) fn labels(given: &[(String, String)]) -> (BTreeMap<String, String>, Vec<String>) {
    let (mut labels, mut left_out) = (BTreeMap::<String, String>::new(), Vec::new());
    // The rest is for labels that the plugin adds.
    let mut room = MAX_LABEL_BYTES - 1024;
    for (key, value) in given {
        let length = key.len() + value.len();
        let reason = if common_labels().any(|common| common == key) {
            None
        } else if key.starts_with(WEFT_PREFIX) {
            Some("weft does not support it here")
        } else if !key.is_empty() && length <= room {
            room -= length;
            None
        } else {
            Some("it has no key, or the labels are too long")
        };
        match reason {
            None => drop(labels.insert(key.clone(), value.clone())),
            Some(reason) => {
                left_out.push(format!("the label {} was left out: {reason}", short(key)));
            }
        }
    }
    (labels, left_out)
}

/// Returns the requested IPv4 address. Runtimes that attach a container again also pass its
/// previous IPv6 address and MAC, which must match the IPv4 address.
pub(crate) fn address<'a>(
    given: impl IntoIterator<Item = &'a str>,
    mac: Option<&str>,
) -> Result<Option<Ipv4Addr>, String> {
    let (mut found, mut twins) = (None, Vec::new());
    for text in given {
        // Runtimes write both `10.32.0.7` and `10.32.0.7/16`.
        let bare = text.split_once('/').map_or(text, |(ip, _)| ip).trim();
        match bare.parse() {
            Ok(IpAddr::V4(ip)) if found.is_none_or(|other| other == ip) => found = Some(ip),
            Ok(IpAddr::V4(_)) => {
                return Err(
                    "weft assigns one IPv4 address per interface; request only one".to_owned(),
                );
            }
            Ok(IpAddr::V6(ip)) => twins.push(ip),
            Err(_) => return Err(format!("\"{bare:.40}\" is not an IPv4 address")),
        }
    }
    let is_twin = |ip: &Ipv6Addr| found.is_some_and(|v4| ip.octets().ends_with(&v4.octets()));
    if !twins.iter().all(is_twin) {
        return Err(
            "weft derives the IPv6 address from the IPv4 address; request an IPv4 address instead"
                .to_owned(),
        );
    }
    let mac = mac.filter(|mac| !mac.is_empty());
    let is_own =
        |mac: &str| found.is_some_and(|ip| mac.eq_ignore_ascii_case(&mac_text(container_mac(ip))));
    if mac.is_none_or(is_own) {
        Ok(found)
    } else {
        Err(
            "weft derives the MAC from the IPv4 address; request an IPv4 address instead"
                .to_owned(),
        )
    }
}

/// Shortens and escapes user input for messages.
pub(crate) fn short(text: &str) -> String {
    text.chars().take(40).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn label(mappings: Value) -> Result<Option<String>, String> {
        let mappings: Vec<PortMapping> = serde_json::from_value(mappings).unwrap();
        ports(&mappings)
    }

    #[test]
    fn port_mappings_of_all_runtimes_are_understood() {
        let podman = json!([{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]);
        let containerd = json!([{"HostPort": 8080, "ContainerPort": 80, "Protocol": "TCP", "HostIP": "0.0.0.0"}]);
        let netavark = json!([{"host_port": 8080, "container_port": 80, "host_ip": "", "protocol": "tcp", "range": 1}]);
        for given in [podman, containerd, netavark] {
            assert_eq!(label(given), Ok(Some("8080:80".to_owned())));
        }
        assert_eq!(label(json!([])), Ok(None));
        assert_eq!(label(json!([{"containerPort": 80}])), Ok(None));
    }

    #[test]
    fn labels_for_other_plugins_do_no_harm() {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let long = "x".repeat(MAX_LABEL_BYTES);
        let clients = "web:5432, ".repeat(20);
        let mut given = vec![
            pair("weft.publish", "80:80"),
            pair("", "a"),
            pair("app", &long),
        ];
        given.extend((10..99).map(|n| pair(&format!("label-{n}"), "value")));
        given.push(pair("weft.allow-from", &clients));
        given.push(pair("weft.limit-egress", "50mbit"));
        let (labels, left_out) = labels(&given);
        assert_eq!(labels.len(), given.len() - 3);
        assert_eq!(labels["weft.limit-egress"], "50mbit");
        assert_eq!(labels["label-10"], "value");
        assert_eq!(labels["weft.allow-from"], clients);
        assert_eq!(left_out.len(), given.len() - labels.len());
        assert!(left_out[0].starts_with("the label weft.publish was left out"));
    }

    #[test]
    fn a_container_may_request_all_its_previous_addresses() {
        let had = ["10.32.0.7/32", "fd00::a20:7/128"];
        let ip = Some(Ipv4Addr::new(10, 32, 0, 7));
        assert_eq!(address(had, Some("02:78:0A:20:00:07")), Ok(ip));
        assert_eq!(address(had, Some("")), Ok(ip));
        assert_eq!(address([], None), Ok(None));
        assert!(address(had, Some("02:78:0a:20:00:08")).is_err());
        assert!(address(["10.32.0.8", had[1]], None).is_err());
        assert!(address([], Some("02:78:0a:20:00:07")).is_err());
    }

    #[test]
    fn addresses_protocols_and_ranges_are_kept() {
        let given = json!([
            {"hostPort": 53, "containerPort": 53, "protocol": "tcp,udp"},
            {"hostPort": 8443, "containerPort": 443, "hostIP": "192.0.2.1"},
            {"hostPort": 9001, "containerPort": 91},
            {"hostPort": 9000, "containerPort": 90},
            {"hostPort": 9002, "containerPort": 92},
            {"hostPort": 9002, "containerPort": 92, "hostIP": "::"},
        ]);
        let label = label(given).unwrap().unwrap();
        let mut parts: Vec<_> = label.split(',').collect();
        parts.sort_unstable();
        assert_eq!(
            parts,
            [
                "192.0.2.1:8443:443",
                "53:53",
                "53:53/udp",
                "9000-9002:90-92"
            ]
        );
    }

    #[test]
    fn errors_name_the_port_that_can_t_be_published() {
        for (given, words) in [
            (
                json!({"hostPort": 80, "containerPort": 80, "protocol": "sctp"}),
                "80/sctp",
            ),
            (json!({"hostPort": 70000, "containerPort": 80}), "70000"),
            (
                json!({"hostPort": 80, "containerPort": 0}),
                "0 is not a port",
            ),
            (
                json!({"hostPort": 80, "containerPort": 80, "hostIP": "x"}),
                "\"x\"",
            ),
        ] {
            let error = label(json!([given])).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn invalid_dns_names_are_replaced_by_similar_ones() {
        let long = "x".repeat(64);
        let given = ["Shop_API", "shop-api", "db.1", "__", &long];
        let (names, left_out) = names(given);
        let names: Vec<_> = names.iter().map(Label::as_str).collect();
        assert_eq!(names, ["shop-api", "db-1"]);
        assert_eq!(left_out.len(), 2);
    }
}
