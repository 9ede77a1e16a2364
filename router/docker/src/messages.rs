//! Requests of Docker's engine to network and IPAM drivers, and their answers, as defined by its
//! libnetwork (`drivers/remote/api`, `ipams/remote/api`). Contains only the fields that weft uses.
//! Empty fields may be `null` or missing.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

/// Values may have any type.
pub(super) type Options = BTreeMap<String, Value>;

/// Go programs write `null` for empty values.
fn or_null<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// `NetworkDriver.CreateNetwork`, `DeleteNetwork`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkRequest {
    #[serde(rename = "NetworkID")]
    pub network: String,
    #[serde(deserialize_with = "or_null")]
    pub options: Options,
    #[serde(rename = "IPv4Data", deserialize_with = "or_null")]
    pub(super) ipv4: Vec<IpamData>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct IpamData {
    pub(super) address_space: String,
}

/// All requests for an endpoint.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointRequest {
    #[serde(rename = "NetworkID")]
    pub network: String,
    #[serde(rename = "EndpointID")]
    pub endpoint: String,
    #[serde(deserialize_with = "or_null")]
    pub(super) interface: Interface,
    pub(super) sandbox_key: String,
    #[serde(deserialize_with = "or_null")]
    pub options: Options,
}

/// Addresses of an endpoint. The answer contains only those that are empty in the request.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Interface {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) address: String,
    #[serde(rename = "AddressIPv6", skip_serializing_if = "String::is_empty")]
    pub(super) address6: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) mac_address: String,
}

/// Port that a container publishes, from the option [`PORTMAP`].
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct PortBinding {
    /// IP protocol number.
    pub(crate) proto: u8,
    pub(crate) port: u16,
    #[serde(rename = "HostIP")]
    pub(crate) host_ip: String,
    pub(super) host_port: u16,
    pub(super) host_port_end: u16,
}

/// Option with the ports to publish.
pub(super) const PORTMAP: &str = "com.docker.network.portmap";
/// Option with the options of `docker network create -o`.
pub(super) const GENERIC: &str = "com.docker.network.generic";

/// Answer to `NetworkDriver.Join`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Joined {
    pub(super) interface_name: InterfaceName,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gateway: Option<IpAddr>,
    #[serde(rename = "GatewayIPv6", skip_serializing_if = "Option::is_none")]
    pub(super) gateway6: Option<IpAddr>,
    pub(super) static_routes: Vec<StaticRoute>,
    /// The engine must not connect the container to `docker_gwbridge` for its default route.
    pub(super) disable_gateway_service: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct InterfaceName {
    pub(super) src_name: String,
    pub(super) dst_prefix: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct StaticRoute {
    pub(crate) destination: String,
    /// 0: through the next hop, 1: directly connected.
    pub(super) route_type: u8,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) next_hop: String,
}

impl StaticRoute {
    pub(super) fn on_link(ip: IpAddr) -> Self {
        Self {
            destination: IpNet::from(ip).to_string(),
            route_type: 1,
            next_hop: String::new(),
        }
    }

    pub(super) fn via(destination: IpNet, next_hop: IpAddr) -> Self {
        Self {
            destination: destination.to_string(),
            route_type: 0,
            next_hop: next_hop.to_string(),
        }
    }
}

/// `IpamDriver.RequestPool`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct PoolRequest {
    pub(super) pool: String,
    pub(crate) v6: bool,
}

/// `IpamDriver.RequestAddress` and `ReleaseAddress`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct AddressRequest {
    #[serde(rename = "PoolID")]
    pub(super) pool: String,
    pub(crate) address: String,
    #[serde(deserialize_with = "or_null")]
    pub(crate) options: Options,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_null_fields_are_empty() {
        let call = r#"{"NetworkID":"n","EndpointID":"e","Interface":null,"Options":null,"New":1}"#;
        let call: EndpointRequest = serde_json::from_str(call).unwrap();
        assert_eq!((call.network.as_str(), call.endpoint.as_str()), ("n", "e"));
        assert!(call.interface.address.is_empty() && call.options.is_empty());
        let port =
            r#"{"Proto":6,"IP":"","Port":80,"HostIP":"","HostPort":8080,"HostPortEnd":8080}"#;
        let port: PortBinding = serde_json::from_str(port).unwrap();
        assert_eq!((port.proto, port.port, port.host_port), (6, 80, 8080));
    }
}
