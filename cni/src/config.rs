//! Parses the network configuration that the runtime passes on standard input.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;
use weft_model::objects::{ALLOW_FROM_LABEL, Limits, Rate, RateError};
use weft_model::{Label, NetworkName};

use crate::container_request::{self, PortMapping};
use crate::environment::{CniArgs, is_identifier};
use crate::error::{CniError, Code};
use crate::socket;
use crate::version::Version;

/// The supported keys of the network configuration. Others are ignored.
#[derive(Debug)]
pub(crate) struct NetConf {
    /// CNI version of the configuration and the result.
    pub(crate) version: Version,
    pub(crate) name: String,
    /// Path of the daemon's socket.
    pub(crate) socket: PathBuf,
    /// weft's network to join.
    pub(crate) network: Option<NetworkName>,
    /// Pods get Kubernetes' rules for names, host ports and access to their node.
    pub(crate) kubernetes: bool,
    /// Result of the previous plugin in the chain, or of this plugin's own ADD.
    pub(crate) previous: Option<Value>,
    /// Aliases of the container in this network.
    aliases: Vec<String>,
    /// Requested IP addresses.
    ips: Vec<String>,
    /// Requested MAC address.
    mac: Option<String>,
    /// Ports to publish.
    ports: Vec<PortMapping>,
    /// Labels of the container.
    pub(crate) labels: Vec<(String, String)>,
    /// Attachments that still exist, for GC.
    pub(crate) valid: Option<Vec<(String, String)>>,
    /// `args.cni.K8S_POD_NAME`.
    pod_name: Option<String>,
}

#[derive(Deserialize)]
struct Raw {
    #[serde(rename = "cniVersion", default)]
    version: Option<String>,
    #[serde(default)]
    name: String,
    #[serde(default)]
    network: Option<String>,
    #[serde(default)]
    socket: Option<PathBuf>,
    #[serde(default)]
    kubernetes: bool,
    #[serde(rename = "prevResult", default)]
    previous: Option<Value>,
    #[serde(rename = "runtimeConfig", default, deserialize_with = "or_null")]
    runtime: RawRuntime,
    #[serde(default, deserialize_with = "or_null")]
    args: RawArgs,
    #[serde(
        rename = "cni.dev/valid-attachments",
        default,
        deserialize_with = "null_as_empty_list"
    )]
    valid: Option<Vec<RawAttachment>>,
}

#[derive(Default, Deserialize)]
struct RawRuntime {
    #[serde(default, deserialize_with = "or_null")]
    aliases: BTreeMap<String, Vec<String>>,
    #[serde(default, deserialize_with = "or_null")]
    ips: Vec<String>,
    #[serde(default)]
    mac: Option<String>,
    #[serde(rename = "portMappings", default, deserialize_with = "or_null")]
    port_mappings: Vec<PortMapping>,
    #[serde(default, deserialize_with = "or_null")]
    bandwidth: Bandwidth,
    /// Annotations of a Kubernetes pod.
    #[serde(rename = "io.kubernetes.cri.pod-annotations", default)]
    annotations: Value,
}

/// Rates in bits per second, 0 for no limit. Runtimes also pass bursts, but weft chooses its own.
#[derive(Default, Deserialize)]
struct Bandwidth {
    #[serde(rename = "ingressRate", alias = "IngressRate", default)]
    ingress: u64,
    #[serde(rename = "egressRate", alias = "EgressRate", default)]
    egress: u64,
}

impl Bandwidth {
    fn limits(&self) -> Result<Limits, RateError> {
        Ok(Limits {
            egress: limit(self.egress)?,
            ingress: limit(self.ingress)?,
        })
    }
}

fn limit(bits_per_second: u64) -> Result<Option<Rate>, RateError> {
    match bits_per_second {
        0 => Ok(None),
        bits => Rate::from_bits(bits).map(Some),
    }
}

#[derive(Default, Deserialize)]
struct RawArgs {
    #[serde(default, deserialize_with = "or_null")]
    cni: RawArgsCni,
}

#[derive(Default, Deserialize)]
struct RawArgsCni {
    #[serde(default, deserialize_with = "or_null")]
    ips: Vec<String>,
    #[serde(default)]
    mac: Option<String>,
    #[serde(rename = "K8S_POD_NAME", default)]
    pod_name: Option<String>,
    /// Such as `[{"key": "app", "value": "web"}]`.
    #[serde(default)]
    labels: Value,
}

/// Accepts `null` for an empty value, as runtimes written in Go produce it.
fn or_null<'de, D: serde::Deserializer<'de>, T: Default + Deserialize<'de>>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// Accepts `null` for an empty list. A missing list, in contrast, means that nothing is known.
fn null_as_empty_list<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<Vec<RawAttachment>>, D::Error> {
    or_null(from).map(Some)
}

#[derive(Deserialize)]
struct RawAttachment {
    #[serde(rename = "containerID")]
    container: String,
    ifname: String,
}

impl NetConf {
    /// Parses and checks the configuration. `reported` is set to its version as soon as that is
    /// known.
    pub(crate) fn parse(input: &[u8], reported: &mut Version) -> Result<Self, CniError> {
        let raw: Raw = serde_json::from_slice(input).map_err(|e| {
            CniError::new(
                Code::Decode,
                format!("the network configuration can't be decoded: {e}"),
            )
        })?;

        // According to the specification, a missing version means 0.1.0. Podman passes an empty
        // string then.
        let requested = raw.version.filter(|version| !version.is_empty());
        let requested = requested.as_deref().unwrap_or("0.1.0");
        let version = Version::parse(requested).ok_or_else(|| {
            CniError::new(
                Code::Version,
                format!(
                    "CNI version {requested:.20} is not one of {}",
                    Version::names().join(", ")
                ),
            )
        })?;
        *reported = version;

        if !is_identifier(&raw.name) {
            return Err(bad_config(
                "\"name\" must begin with a letter or digit and hold only those and _.-",
            ));
        }
        let network = raw
            .network
            .filter(|n| !n.is_empty())
            .map(|n| Label::parse(&n).map_err(|e| bad_config(format!("\"network\": {e}"))))
            .transpose()?;

        let valid = raw
            .valid
            .map(|list| list.into_iter().map(|a| (a.container, a.ifname)).collect());
        let mut ips = raw.runtime.ips;
        ips.extend(raw.args.cni.ips);

        let mut labels = labels(&raw.args.cni.labels);
        labels.extend(clients(&raw.runtime.annotations));
        let limits = raw.runtime.bandwidth.limits();
        let limits =
            limits.map_err(|e| bad_config(format!("\"bandwidth\" of the runtime: {e}")))?;
        labels.extend(limits.labels());

        Ok(Self {
            version,
            socket: socket_path(raw.socket)?,
            network,
            kubernetes: raw.kubernetes,
            previous: raw.previous.filter(|p| !p.is_null()),
            aliases: raw
                .runtime
                .aliases
                .get(&raw.name)
                .cloned()
                .unwrap_or_default(),
            name: raw.name,
            ips,
            mac: raw.runtime.mac.or(raw.args.cni.mac),
            ports: raw.runtime.port_mappings,
            labels,
            valid,
            pod_name: raw.args.cni.pod_name,
        })
    }

    /// Parses only what identifies an attachment. Runtimes call DEL with the configuration that ADD
    /// has refused, and repeat it until it succeeds.
    pub(crate) fn parse_for_del(input: &[u8], version: &mut Version) -> Result<Self, CniError> {
        let Ok(mut fields) = serde_json::from_slice::<serde_json::Map<String, Value>>(input) else {
            return Self::parse(input, version);
        };
        fields.retain(|name, _| ["cniVersion", "name", "socket"].contains(&name.as_str()));
        Self::parse(Value::Object(fields).to_string().as_bytes(), version)
    }

    /// Returns the daemon's key for an attachment. Container IDs contain no slash, so keys of
    /// different configurations can't collide.
    pub(crate) fn key(&self, container: &str) -> String {
        format!("{}/{container}", self.name)
    }

    /// Returns the label that makes the daemon publish the container's ports.
    pub(crate) fn ports(&self) -> Result<Option<String>, CniError> {
        Ok(container_request::ports(&self.ports)?)
    }

    /// Returns the IPv4 address that the configuration or CNI_ARGS request.
    pub(crate) fn address(&self, args: &CniArgs) -> Result<Option<Ipv4Addr>, CniError> {
        let given = self.ips.iter().chain(&args.ips).map(String::as_str);
        let mac = self.mac.as_ref().or(args.mac.as_ref());
        Ok(container_request::address(given, mac.map(String::as_str))?)
    }

    /// Returns the container's names: the pod's name first, then aliases. Also returns the reasons
    /// for names that were left out. If the runtime passes no name, `container` is used if a user
    /// seems to have chosen it.
    pub(crate) fn names(&self, args: &CniArgs, container: &str) -> (Vec<Label>, Vec<String>) {
        let mut given: Vec<&str> = self.given_names(args).collect();
        if given.is_empty() {
            given.extend(typed_name(container));
        }
        let nomad = args.nomad_names();
        container_request::names(nomad.iter().map(String::as_str).chain(given))
    }

    /// Whether the runtime ignores the name servers in the result. The CRI does, and so do runtimes
    /// that pass no names, such as containerd's `ctr`.
    pub(crate) fn has_own_name_servers(&self, args: &CniArgs) -> bool {
        args.is_pod || self.given_names(args).next().is_none()
    }

    fn given_names<'a>(&'a self, args: &'a CniArgs) -> impl Iterator<Item = &'a str> {
        let given = args.names.iter().chain(&self.pod_name).chain(&self.aliases);
        given.map(String::as_str)
    }
}

/// Reads the labels that the CNI conventions define. Other values are for other plugins.
fn labels(list: &Value) -> Vec<(String, String)> {
    let labels = list.as_array().into_iter().flatten().filter_map(|label| {
        let key = label.get("key")?.as_str()?;
        let value = label.get("value")?.as_str()?;
        Some((key.to_owned(), value.to_owned()))
    });
    labels.collect()
}

/// Returns the annotation with the clients that a pod admits. Other annotations are too long for
/// labels.
fn clients(annotations: &Value) -> Option<(String, String)> {
    let clients = annotations.get(ALLOW_FROM_LABEL)?.as_str()?;
    Some((ALLOW_FROM_LABEL.to_owned(), clients.to_owned()))
}

/// Extracts the name that a user has chosen. `ctr run` passes the namespace and that name as
/// container ID. IDs generated by runtimes consist of hexadecimal digits only.
fn typed_name(container: &str) -> Option<&str> {
    let is_generated = container.bytes().all(|b| b.is_ascii_hexdigit());
    let name = container.strip_prefix("default-").unwrap_or(container);
    (!is_generated).then_some(name)
}

fn socket_path(configured: Option<PathBuf>) -> Result<PathBuf, CniError> {
    match configured {
        Some(path) if path.is_absolute() => Ok(path),
        Some(_) => Err(bad_config("\"socket\" must be an absolute path")),
        None => Ok(socket::default_path()),
    }
}

fn bad_config(text: impl Into<String>) -> CniError {
    CniError::new(Code::Config, text)
}
