//! The CNI commands: ADD, DEL, CHECK, STATUS, GC and VERSION.

use serde_json::{Value, json};
use weft_model::command;
use weft_model::control::PODS_REFUSED_FILE;
use weft_model::objects::{
    AttachRequest, Attached, CheckRequest, DetachRequest, Detached, NetworkRow, POD_LABEL,
    POD_NAMESPACE_LABEL, POD_UID_LABEL, PUBLISH_LABEL, Target, Which, default_network,
};

use crate::config::NetConf;
use crate::environment::Environment;
use crate::error::{CniError, Code};
use crate::socket::Failure;
use crate::version::Version;
use crate::{container_request, deferred_detach, result, socket};

/// Runs VERSION. It accepts any input, because runtimes use it to find out the supported versions.
pub(crate) fn version(input: &[u8]) -> Value {
    let requested = serde_json::from_slice::<Value>(input).ok();
    let version = requested
        .as_ref()
        .and_then(|conf| conf.get("cniVersion"))
        .and_then(Value::as_str)
        .and_then(Version::parse)
        .unwrap_or(Version::NEWEST);
    json!({ "cniVersion": version.name(), "supportedVersions": Version::names() })
}

/// Runs all other commands. Only ADD prints a result.
pub(crate) fn run(
    command: &str,
    conf: &NetConf,
    environment: &Environment,
) -> Result<Option<Value>, CniError> {
    match command {
        "ADD" => {
            check_node(conf, Code::TryAgainLater)?;
            add(conf, environment).map(Some)
        }
        "DEL" => del(conf, environment).map(|()| None),
        "CHECK" => {
            require_version(conf, Version::V040, command)?;
            check(conf, environment).map(|()| None)
        }
        "STATUS" => {
            require_version(conf, Version::V110, command)?;
            check_node(conf, Code::NotAvailable)?;
            status(conf).map(|()| None)
        }
        "GC" => {
            require_version(conf, Version::V110, command)?;
            collect_garbage(conf).map(|()| None)
        }
        _ => Err(CniError::new(
            Code::Environment,
            format!(
                "CNI_COMMAND \"{command:.20}\" is not one of ADD, DEL, CHECK, STATUS, GC, VERSION"
            ),
        )),
    }
}

/// Fails while weft's pod keeps new pods off this Kubernetes node.
fn check_node(conf: &NetConf, code: Code) -> Result<(), CniError> {
    match std::fs::read_to_string(conf.socket.with_file_name(PODS_REFUSED_FILE)) {
        Ok(reason) if conf.kubernetes => Err(CniError::new(code, reason.trim())),
        _ => Ok(()),
    }
}

fn require_version(conf: &NetConf, first: Version, command: &str) -> Result<(), CniError> {
    if conf.version >= first {
        return Ok(());
    }
    Err(CniError::new(
        Code::Version,
        format!(
            "{command} requires CNI {}, but the configuration uses {}",
            first.name(),
            conf.version.name()
        ),
    ))
}

fn add(conf: &NetConf, environment: &Environment) -> Result<Value, CniError> {
    let (request, left_out) = request(conf, environment)?;
    for line in left_out {
        eprintln!("weft-cni: {line}");
    }

    let attached: Attached = socket::post_when_up(&conf.socket, "/v1/attach", &request)?;
    Ok(result::render(
        &attached,
        environment.netns()?,
        conf.version,
        conf.previous.as_ref(),
    ))
}

/// Builds the request for ADD. Also returns messages about names and labels that were left out.
pub(crate) fn request(
    conf: &NetConf,
    environment: &Environment,
) -> Result<(AttachRequest, Vec<String>), CniError> {
    let args = environment.args()?;
    let container = environment.container()?;
    let (names, mut left_out) = conf.names(&args, container);

    let (mut labels, unused) = container_request::labels(&conf.labels);
    left_out.extend(unused);
    labels.extend(args.labels.clone());
    if conf.kubernetes {
        labels.insert(POD_LABEL.to_owned(), "true".to_owned());
        if let Some(namespace) = &args.pod_namespace {
            labels.insert(POD_NAMESPACE_LABEL.to_owned(), namespace.clone());
        }
        if let Some(uid) = &args.pod_uid {
            labels.insert(POD_UID_LABEL.to_owned(), uid.clone());
        }
    }
    if let Some(ports) = conf.ports()? {
        labels.insert(PUBLISH_LABEL.to_owned(), ports);
    }

    let request = AttachRequest {
        target: Target::Netns(environment.netns()?.to_owned()),
        names,
        network: conf.network.clone(),
        ip: conf.address(&args)?,
        ifname: environment.ifname()?.to_owned(),
        labels,
        container_id: Some(conf.key(container)),
        engine: None,
        own_name_servers: conf.has_own_name_servers(&args),
    };
    Ok((request, left_out))
}

fn del(conf: &NetConf, environment: &Environment) -> Result<(), CniError> {
    Ok(deferred_detach::detach(
        &conf.socket,
        which(conf, environment)?,
    )?)
}

fn check(conf: &NetConf, environment: &Environment) -> Result<(), CniError> {
    environment.netns()?;
    let which = which(conf, environment)?;
    let Some(previous) = &conf.previous else {
        return Err(CniError::new(
            Code::Config,
            "CHECK needs the result of ADD in prevResult",
        ));
    };

    let attached: Attached = socket::post(&conf.socket, "/v1/check", &CheckRequest { which })?;
    if result::names_addresses(previous, &attached) {
        return Ok(());
    }
    Err(CniError::new(
        Code::Conflict,
        format!(
            "prevResult does not contain the container's addresses ({}, {})",
            attached.ip, attached.ip6
        ),
    ))
}

fn which(conf: &NetConf, environment: &Environment) -> Result<Which, CniError> {
    let container = conf.key(environment.container()?);
    Ok(Which::Container(
        container,
        environment.ifname()?.to_owned(),
    ))
}

/// Checks whether ADD could assign an address from this network.
fn status(conf: &NetConf) -> Result<(), CniError> {
    let networks: Vec<NetworkRow> =
        socket::get(&conf.socket, "/v1/networks").map_err(status_error)?;

    let wanted = conf.network.clone().unwrap_or_else(default_network);
    let reason = match networks.iter().find(|row| row.network.name == wanted) {
        None => format!(
            "there is no network {wanted}; to create it: {}",
            command!("weft network create {}", wanted)
        ),
        // Kubernetes would take all nodes out of service, with their running pods.
        Some(row) if row.network.used >= row.network.size && !conf.kubernetes => format!(
            "all {} addresses of the network {wanted} are in use",
            row.network.size
        ),
        Some(_) => return Ok(()),
    };
    Err(CniError::new(Code::NotAvailable, reason))
}

/// Converts a failure of STATUS, which has its own code for temporary problems.
fn status_error(failure: Failure) -> CniError {
    let mut error = CniError::from(failure);
    if error.code == Code::TryAgainLater {
        error.code = Code::NotAvailable;
    }
    error
}

fn collect_garbage(conf: &NetConf) -> Result<(), CniError> {
    // Without this list, all attachments would count as garbage, and the whole host would lose its
    // network.
    let Some(valid) = &conf.valid else {
        return Err(CniError::new(
            Code::Config,
            "GC needs the list cni.dev/valid-attachments",
        ));
    };

    let valid = valid
        .iter()
        .map(|(container, ifname)| (conf.key(container), ifname.clone()))
        .collect();
    let request = DetachRequest {
        which: Which::AllContainersBut(conf.key(""), valid),
    };
    socket::post::<Detached>(&conf.socket, "/v1/detach", &request)?;
    Ok(())
}
