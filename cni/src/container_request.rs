//! Converts what runtimes request for a container: names, an address, and published ports. Shared
//! by CNI and netavark.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::Deserialize;
use weft_model::layout::{container_mac, mac_text};
use weft_model::objects::{
    ContainerPorts, MAX_LABEL_BYTES, MAX_NAMES, WEFT_PREFIX, common_labels, write_container_ports,
};
use weft_model::{Label, Proto};

/// A port or address that weft can't give to the container.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("{0} is not a port from 1 to 65535")]
    Port(i64),
    #[error("port {port}: \"{}\" is not an IP address", short(.text))]
    HostAddress { port: u16, text: String },
    #[error("weft can only publish TCP and UDP ports; remove {port}/{}", short(.protocol))]
    Protocol { port: u16, protocol: String },
    #[error("\"{0:.40}\" is not an IPv4 address")]
    Address(String),
    #[error("weft assigns one IPv4 address per interface; request only one")]
    SeveralAddresses,
    #[error("weft derives the IPv6 address from the IPv4 address; request an IPv4 address instead")]
    Ipv6Mismatch,
    #[error("weft derives the MAC from the IPv4 address; request an IPv4 address instead")]
    MacMismatch,
}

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
pub(crate) fn ports(mappings: &[PortMapping]) -> Result<Option<String>, RequestError> {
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
    fn read(&self) -> Result<Vec<ContainerPorts>, RequestError> {
        let port = port_number(self.host_port)?;
        let target = port_number(self.container_port)?;
        let addr = self.host_address(port)?;
        let count = self.range.unwrap_or(1).max(1);

        let mut entries = Vec::new();
        let protocols = self.protocol.as_deref().filter(|p| !p.is_empty());
        for protocol in protocols.unwrap_or("tcp").split(',') {
            let protocol = protocol.to_ascii_lowercase();
            let proto = match protocol.as_str() {
                "tcp" => Proto::Tcp,
                "udp" => Proto::Udp,
                _ => return Err(RequestError::Protocol { port, protocol }),
            };
            let first = ContainerPorts::one(proto, addr, port, target);
            entries.push(ContainerPorts { count, ..first });
        }
        Ok(entries)
    }

    /// Returns `None` if the port is published at all addresses.
    fn host_address(&self, port: u16) -> Result<Option<IpAddr>, RequestError> {
        let text = self.host_ip.as_deref().unwrap_or_default();
        if text.is_empty() {
            return Ok(None);
        }

        let addr: IpAddr = text.parse().map_err(|_| RequestError::HostAddress {
            port,
            text: text.to_owned(),
        })?;
        Ok((!addr.is_unspecified()).then_some(addr))
    }
}

fn port_number(number: i64) -> Result<u16, RequestError> {
    match u16::try_from(number) {
        Ok(0) | Err(_) => Err(RequestError::Port(number)),
        Ok(port) => Ok(port),
    }
}

/// Returns the container's names. Runtimes allow names that DNS does not. Such a name is replaced
/// by a similar one or, if there is none, left out, so that the container still starts. The second
/// list has the reasons for names that were left out.
pub(crate) fn names<'a>(given: impl IntoIterator<Item = &'a str>) -> (Vec<Label>, Vec<String>) {
    let mut names = Vec::new();
    let mut left_out = Vec::new();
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
    let mut labels = BTreeMap::new();
    let mut left_out = Vec::new();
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

        if let Some(reason) = reason {
            left_out.push(format!("the label {} was left out: {reason}", short(key)));
        } else {
            labels.insert(key.clone(), value.clone());
        }
    }
    (labels, left_out)
}

/// Returns the requested IPv4 address. Runtimes that attach a container again also pass its
/// previous IPv6 address and MAC, which must match the IPv4 address.
pub(crate) fn address<'a>(
    given: impl IntoIterator<Item = &'a str>,
    mac: Option<&str>,
) -> Result<Option<Ipv4Addr>, RequestError> {
    let mut found = None;
    let mut ipv6_addresses = Vec::new();
    for text in given {
        // Runtimes write both `10.32.0.7` and `10.32.0.7/16`.
        let bare = text.split_once('/').map_or(text, |(ip, _)| ip).trim();
        match bare.parse() {
            Ok(IpAddr::V4(ip)) if found.is_none_or(|other| other == ip) => found = Some(ip),
            Ok(IpAddr::V4(_)) => return Err(RequestError::SeveralAddresses),
            Ok(IpAddr::V6(ip)) => ipv6_addresses.push(ip),
            Err(_) => return Err(RequestError::Address(bare.to_owned())),
        }
    }

    for v6 in ipv6_addresses {
        if !found.is_some_and(|v4| v6.octets().ends_with(&v4.octets())) {
            return Err(RequestError::Ipv6Mismatch);
        }
    }

    if let Some(mac) = mac
        && !mac.is_empty()
        && !found.is_some_and(|ip| mac.eq_ignore_ascii_case(&mac_text(container_mac(ip))))
    {
        return Err(RequestError::MacMismatch);
    }
    Ok(found)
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
        ports(&mappings).map_err(|error| error.to_string())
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
