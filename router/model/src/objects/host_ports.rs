//! Ports of a host's own programs that are open to the cluster's containers, or to its other hosts.
//! They are stored in a label of the host's endpoint, because every version keeps labels, and so
//! that all hosts know them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::service::{PortError, PortFault, parse_port};
use crate::Proto;

/// Label with the open ports, separated by commas.
pub const ALLOW_LABEL: &str = "weft.allow-host";
/// Most open ports per host. They share a record of 1,000 bytes with the rest of the endpoint.
pub const MAX_HOST_PORTS: usize = 64;

/// Protocols and port numbers.
pub type HostPorts = BTreeSet<(Proto, u16)>;

/// Clients that may use an open port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Guest {
    /// Containers of the cluster.
    Containers,
    /// Programs on its other hosts.
    Hosts,
}

/// A port that a host opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OpenPort {
    pub guest: Guest,
    pub proto: Proto,
    pub port: u16,
}

pub type OpenPorts = BTreeSet<OpenPort>;

/// Suffix of a port that is open to hosts.
const FOR_HOSTS: &str = "@hosts";

/// Parses `PORT[/udp][@hosts]`.
pub fn parse_host_port(text: &str) -> Result<OpenPort, PortError> {
    let (port, guest) = match text.strip_suffix(FOR_HOSTS) {
        Some(port) => (port, Guest::Hosts),
        None => (text, Guest::Containers),
    };

    let parsed = match parse_port(port) {
        Ok(parsed) if !port.contains(':') => parsed,
        Err(error) if guest == Guest::Containers => return Err(error),
        Ok(_) | Err(_) => return Err(PortFault::NotAHostPort.in_text(text)),
    };
    Ok(OpenPort {
        guest,
        proto: parsed.proto,
        port: parsed.port,
    })
}

/// Formats the label's value.
pub fn write_host_ports(ports: &OpenPorts) -> String {
    let texts = ports.iter().map(|OpenPort { guest, proto, port }| {
        let proto = if *proto == Proto::Udp { "/udp" } else { "" };
        let guest = if *guest == Guest::Hosts {
            FOR_HOSTS
        } else {
            ""
        };
        format!("{port}{proto}{guest}")
    });
    texts.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{Endpoint, EndpointKind};
    use crate::{EndpointId, NodeId};

    #[test]
    fn ports_are_read_back_and_only_from_hosts() {
        let texts = ["5432", "53/udp", "53", "7946/udp@hosts", "53@hosts"];
        let ports = OpenPorts::from(texts.map(|text| parse_host_port(text).unwrap()));
        let mut endpoint =
            Endpoint::new(EndpointId([1; 8]), NodeId([1; 32]), [10, 32, 0, 1].into());
        let label = write_host_ports(&ports);
        assert_eq!(label, "53,5432,53/udp,53@hosts,7946/udp@hosts");
        endpoint.labels.insert(ALLOW_LABEL.to_owned(), label);
        assert_eq!(endpoint.host_settings().open_ports, OpenPorts::new());
        endpoint.kind = EndpointKind::Host;
        assert_eq!(endpoint.host_settings().open_ports, ports);
    }

    #[test]
    fn invalid_ports_are_refused() {
        for bad in [
            "",
            "0",
            "80:80",
            "80/sctp",
            "postgres",
            "1-2",
            "@hosts",
            "80@host",
            "80:80@hosts",
        ] {
            assert!(parse_host_port(bad).is_err(), "{bad}");
        }
    }
}
