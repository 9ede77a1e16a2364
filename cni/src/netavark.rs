//! The plugin for podman 4.5 and later:
//! <https://github.com/containers/netavark/blob/main/plugin-API.md>.
//!
//! Each podman network stands for one of weft's networks: the one in the option `network`, or the
//! one with the same name. A single call contains a container's name, aliases, address and ports.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use weft_model::control::PODMAN_ID_PREFIX;
use weft_model::objects::{
    ALLOW_FROM_LABEL, AttachRequest, Attached, LIMIT_LABELS, NetworkRow, NetworkSpec,
    PUBLISH_LABEL, Target, Which, default_network,
};
use weft_model::{ErrorKind, Label, NameError, NetworkName};

use crate::container_request::{self, PortMapping, RequestError, short};
use crate::socket::{self, Failure};
use crate::{InputError, deferred_detach, input, print};

/// Name for weft's network `default`, because podman reserves that name for itself.
const DEFAULT: &str = "weft";
/// The only supported option of a network.
const OPTION: &str = "network";

/// An error that podman shows to its user.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Input(#[from] InputError),
    #[error("podman's input can't be decoded: {0}")]
    DecodeInput(serde_json::Error),
    #[error("podman's network can't be decoded: {0}")]
    DecodeNetwork(serde_json::Error),
    #[error(
        "weft's networks have the same addresses on all hosts: run `weft network create NAME \
         --subnet CIDR`, then omit --subnet here"
    )]
    Subnet,
    #[error(
        "unknown network option \"{}\"; the only one is \"{OPTION}\", the network's name in the \
         cluster",
        short(.0)
    )]
    UnknownOption(String),
    #[error("option \"{OPTION}\": {0}")]
    NameInOption(NameError),
    #[error("can't use this name for a network of weft: {0}")]
    Name(NameError),
    #[error(
        "the cluster's network \"{0}\" exists and is not internal; omit --internal, or choose \
         another name"
    )]
    NotInternal(NetworkName),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Daemon(#[from] Failure),
}

/// Podman's description of a network, as far as weft uses it.
#[derive(Deserialize)]
struct Network {
    name: String,
    #[serde(default)]
    options: Option<BTreeMap<String, String>>,
    #[serde(default)]
    subnets: Option<Vec<Value>>,
    #[serde(default)]
    internal: bool,
}

#[derive(Deserialize)]
struct Call {
    container_id: String,
    #[serde(default)]
    container_name: String,
    #[serde(default)]
    port_mappings: Option<Vec<PortMapping>>,
    network: Network,
    network_options: Options,
}

#[derive(Deserialize)]
struct Options {
    #[serde(default)]
    aliases: Option<Vec<String>>,
    interface_name: String,
    #[serde(default)]
    static_ips: Option<Vec<String>>,
    #[serde(default)]
    static_mac: Option<String>,
    /// From podman 5.4 on, `podman run --network NAME:KEY=VALUE` sets these.
    #[serde(default)]
    options: Option<BTreeMap<String, String>>,
}

/// Runs podman's plugin. `args` are the arguments after the program's name. Podman shows errors to
/// its user.
pub fn main(args: impl Iterator<Item = OsString>) -> std::process::ExitCode {
    let args: Vec<String> = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args[..] {
        ["info"] => Ok(Some(info())),
        ["create"] => read().and_then(create).map(Some),
        ["setup", netns] => read().and_then(|call| setup(netns, &call)).map(Some),
        ["teardown", _] => read().and_then(|call| teardown(&call)).map(|()| None),
        _ => {
            eprintln!(
                "weft-netavark {} is podman's network driver `weft`: install it as \
                 /usr/local/lib/netavark/weft, then podman network create -d weft blue",
                env!("CARGO_PKG_VERSION")
            );
            return std::process::ExitCode::from(2);
        }
    };

    match result {
        Ok(None) => std::process::ExitCode::SUCCESS,
        Ok(Some(output)) => print(&output),
        Err(error) => {
            print(&json!({ "error": error.to_string() }));
            std::process::ExitCode::FAILURE
        }
    }
}

fn info() -> Value {
    json!({ "version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0" })
}

fn read<T: DeserializeOwned>() -> Result<T, Error> {
    serde_json::from_slice(&input()?).map_err(Error::DecodeInput)
}

/// Creates weft's network if necessary, and returns podman's network unchanged.
fn create(requested: Value) -> Result<Value, Error> {
    let network = Network::deserialize(&requested).map_err(Error::DecodeNetwork)?;
    if network.subnets.as_ref().is_some_and(|s| !s.is_empty()) {
        return Err(Error::Subnet);
    }
    let mut keys = network.options.iter().flat_map(BTreeMap::keys);
    if let Some(key) = keys.find(|key| *key != OPTION) {
        return Err(Error::UnknownOption(key.clone()));
    }

    ensure_network(&network.of_weft()?, network.internal)?;
    Ok(requested)
}

/// Creates the network, unless it already exists.
fn ensure_network(name: &NetworkName, internal: bool) -> Result<(), Error> {
    let socket = socket::default_path();
    if let Some(present) = find_network(&socket, name)? {
        if internal && !present.network.internal {
            return Err(Error::NotInternal(name.clone()));
        }
        return Ok(());
    }

    let spec = NetworkSpec {
        name: name.clone(),
        prefix_len: None,
        subnet: None,
        internal,
        multicast: None,
        docker_name: None,
    };
    match socket::post::<NetworkRow>(&socket, "/v1/networks", &spec) {
        Ok(_) => Ok(()),
        // Another host has created it in the meantime.
        Err(Failure::Refused(body))
            if body.kind == ErrorKind::Conflict
                && matches!(find_network(&socket, name), Ok(Some(_))) =>
        {
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

fn find_network(socket: &Path, name: &NetworkName) -> Result<Option<NetworkRow>, Failure> {
    let rows: Vec<NetworkRow> = socket::get(socket, "/v1/networks")?;
    Ok(rows.into_iter().find(|row| row.network.name == *name))
}

fn setup(netns: &str, call: &Call) -> Result<Value, Error> {
    let request = request(netns, call)?;
    let attached: Attached = socket::post_when_up(&socket::default_path(), "/v1/attach", &request)?;
    Ok(status(&attached))
}

fn request(netns: &str, call: &Call) -> Result<AttachRequest, Error> {
    let options = &call.network_options;
    let ips = options.static_ips.iter().flatten().map(String::as_str);
    let ip = container_request::address(ips, options.static_mac.as_deref())?;

    let aliases = options.aliases.iter().flatten();
    let given = std::iter::once(&call.container_name).chain(aliases);
    let given = given.filter(|name| !name.is_empty());
    let (names, left_out) = container_request::names(given.map(String::as_str));
    for line in left_out {
        eprintln!("weft: {line}");
    }

    let mut labels: BTreeMap<String, String> = options.limits().collect();
    let mappings = call.port_mappings.as_deref().unwrap_or_default();
    if let Some(ports) = container_request::ports(mappings)? {
        labels.insert(PUBLISH_LABEL.to_owned(), ports);
    }
    if let Some(clients) = options.clients() {
        labels.insert(ALLOW_FROM_LABEL.to_owned(), clients);
    }

    Ok(AttachRequest {
        target: Target::Netns(netns.to_owned()),
        names,
        network: Some(call.network.of_weft()?),
        ip,
        ifname: options.interface_name.clone(),
        labels,
        container_id: Some(call.key()),
        engine: None,
        own_name_servers: false,
    })
}

fn status(attached: &Attached) -> Value {
    let subnets = json!([
        { "ipnet": format!("{}/32", attached.ip), "gateway": attached.gateway },
        { "ipnet": format!("{}/128", attached.ip6), "gateway": attached.gateway6 },
    ]);
    json!({
        "dns_server_ips": [attached.dns],
        "dns_search_domains": [attached.domain],
        "interfaces": { &attached.ifname: { "mac_address": attached.mac, "subnets": subnets } },
    })
}

fn teardown(call: &Call) -> Result<(), Error> {
    let ifname = call.network_options.interface_name.clone();
    let which = Which::Container(call.key(), ifname);
    Ok(deferred_detach::detach(&socket::default_path(), which)?)
}

impl Network {
    /// Returns the name of weft's network.
    fn of_weft(&self) -> Result<NetworkName, Error> {
        let option = self.options.as_ref().and_then(|o| o.get(OPTION));
        if let Some(name) = option {
            return Label::parse(name).map_err(Error::NameInOption);
        }
        if self.name == DEFAULT {
            return Ok(default_network());
        }
        Label::near(&self.name).map_err(Error::Name)
    }
}

impl Options {
    /// Returns the clients that the container admits. Podman splits options at commas, so clients
    /// can also be separated by spaces.
    fn clients(&self) -> Option<String> {
        let clients = self.options.as_ref()?.get(ALLOW_FROM_LABEL)?;
        Some(clients.split_whitespace().collect::<Vec<_>>().join(","))
    }

    /// Returns the labels with the container's bandwidth limits, which the daemon checks.
    fn limits(&self) -> impl Iterator<Item = (String, String)> {
        let options = self.options.iter().flatten();
        let limits = options.filter(|(key, _)| LIMIT_LABELS.contains(&key.as_str()));
        limits.map(|(key, value)| (key.clone(), value.clone()))
    }
}

impl Call {
    /// Returns the daemon's key for the attachment.
    fn key(&self) -> String {
        format!(
            "{PODMAN_ID_PREFIX}{}/{}",
            self.network.name, self.container_id
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(name: &str, options: Value) -> Network {
        let given = json!({ "name": name, "id": "7114", "driver": "weft", "options": options, "subnets": null });
        serde_json::from_value(given).unwrap()
    }

    #[test]
    fn a_network_is_chosen_by_option_or_by_name() {
        for (name, options, wanted) in [
            ("blue", Value::Null, "blue"),
            ("weft", Value::Null, "default"),
            ("shop_back", json!({}), "shop-back"),
            ("systemd-blue", json!({ "network": "blue" }), "blue"),
        ] {
            let found = network(name, options).of_weft().unwrap();
            assert_eq!(found.as_str(), wanted);
        }
        assert!(network("x", json!({ "network": "a b" })).of_weft().is_err());
    }
}
