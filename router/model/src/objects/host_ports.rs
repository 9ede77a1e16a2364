//! Ports of a host's own programs that are open to the cluster's containers, or to its other hosts.
//! They are stored in a label of the host's endpoint, because every version keeps labels, and so
//! that all hosts know them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::service::parse_port;
use super::{Endpoint, EndpointKind};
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
pub fn parse_host_port(text: &str) -> Result<OpenPort, String> {
    let (port, guest) = match text.strip_suffix(FOR_HOSTS) {
        Some(port) => (port, Guest::Hosts),
        None => (text, Guest::Containers),
    };
    let wanted =
        || format!("\"{text}\": use a single port, such as 5432, 53/udp or 2377{FOR_HOSTS}");
    let read = parse_port(port).map_err(|error| if port == text { error } else { wanted() })?;
    if port.contains(':') {
        return Err(wanted());
    }
    Ok(OpenPort {
        guest,
        proto: read.proto,
        port: read.port,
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

/// Ports that the host of this endpoint opens. Unreadable entries open nothing.
pub fn host_ports(endpoint: &Endpoint) -> OpenPorts {
    let label = match endpoint.kind {
        EndpointKind::Host => endpoint.labels.get(ALLOW_LABEL),
        EndpointKind::Container => None,
    };
    let ports = label.into_iter().flat_map(|label| label.split(','));
    ports.flat_map(parse_host_port).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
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
        assert_eq!(host_ports(&endpoint), OpenPorts::new());
        endpoint.kind = EndpointKind::Host;
        assert_eq!(host_ports(&endpoint), ports);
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
