//! The plugin's environment variables.

use std::collections::BTreeMap;

use crate::error::{CniError, Code};

/// The known values of CNI_ARGS.
#[derive(Debug, Default)]
pub(crate) struct CniArgs {
    pub(crate) ips: Vec<String>,
    pub(crate) mac: Option<String>,
    /// Whether the container is a pod of the CRI. Its name servers are set by kubelet or
    /// `dns_config`.
    pub(crate) is_pod: bool,
    pub(crate) pod_namespace: Option<String>,
    pub(crate) pod_uid: Option<String>,
    /// Names of the container.
    pub(crate) names: Vec<String>,
    /// Labels that the orchestrator's arguments stand for.
    pub(crate) labels: BTreeMap<String, String>,
}

const NOMAD_JOB: &str = "nomad.job";
const NOMAD_GROUP: &str = "nomad.group";

impl CniArgs {
    /// Returns the names of a Nomad allocation: `JOB-GROUP`, the group and the job.
    pub(crate) fn nomad_names(&self) -> Vec<String> {
        match (self.labels.get(NOMAD_JOB), self.labels.get(NOMAD_GROUP)) {
            (Some(job), Some(group)) => vec![format!("{job}-{group}"), group.clone(), job.clone()],
            _ => Vec::new(),
        }
    }

    fn label(&mut self, key: &str, value: &str) {
        self.labels.insert(key.to_owned(), value.to_owned());
    }
}

/// The CNI_ variables, unchecked.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    container: String,
    netns: String,
    ifname: String,
    args: String,
}

impl Environment {
    /// Reads the variables of this process. A value that is not UTF-8 fails the checks below.
    pub(crate) fn from_process() -> Self {
        Self {
            container: variable("CNI_CONTAINERID"),
            netns: variable("CNI_NETNS"),
            ifname: variable("CNI_IFNAME"),
            args: variable("CNI_ARGS"),
        }
    }

    /// Uses these values of CNI_CONTAINERID, CNI_NETNS, CNI_IFNAME and CNI_ARGS.
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn new([container, netns, ifname, args]: [&str; 4]) -> Self {
        Self {
            container: container.to_owned(),
            netns: netns.to_owned(),
            ifname: ifname.to_owned(),
            args: args.to_owned(),
        }
    }

    pub(crate) fn container(&self) -> Result<&str, CniError> {
        if is_identifier(&self.container) {
            return Ok(&self.container);
        }
        Err(bad_environment(
            "CNI_CONTAINERID must begin with a letter or digit and hold only those and _.-",
        ))
    }

    /// Returns CNI_IFNAME, checked by the kernel's rule (`dev_valid_name`).
    pub(crate) fn ifname(&self) -> Result<&str, CniError> {
        let name = self.ifname.as_str();
        let is_valid = (1..=15).contains(&name.len())
            && name != "."
            && name != ".."
            && name
                .bytes()
                .all(|b| b.is_ascii_graphic() && b != b'/' && b != b':');
        if is_valid {
            return Ok(name);
        }
        Err(bad_environment(
            "CNI_IFNAME must be an interface's name of 1 to 15 characters",
        ))
    }

    /// Returns CNI_NETNS, which is required.
    pub(crate) fn netns(&self) -> Result<&str, CniError> {
        if self.netns.starts_with('/') {
            return Ok(&self.netns);
        }
        Err(bad_environment(
            "CNI_NETNS must be the path of the container's network namespace",
        ))
    }

    pub(crate) fn args(&self) -> Result<CniArgs, CniError> {
        let mut args = CniArgs::default();
        let mut unknown = None;
        let mut ignore_unknown = false;
        for pair in self.args.split(';').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').ok_or_else(|| {
                bad_environment(format!("CNI_ARGS: \"{pair:.40}\" is not KEY=VALUE"))
            })?;
            match key {
                "IgnoreUnknown" => {
                    ignore_unknown = matches!(value, "1" | "t" | "T" | "true" | "TRUE" | "True");
                }
                "IP" => args.ips.extend(value.split(',').map(str::to_owned)),
                "MAC" => args.mac = Some(value.to_owned()),
                // nerdctl passes no other name than this host name.
                "K8S_POD_NAME" | "NERDCTL_CNI_DHCP_HOSTNAME" if !value.is_empty() => {
                    args.names.push(value.to_owned());
                }
                "K8S_POD_NAMESPACE" => args.pod_namespace = Some(value.to_owned()),
                "K8S_POD_UID" if !value.is_empty() => args.pod_uid = Some(value.to_owned()),
                "K8S_POD_INFRA_CONTAINER_ID" => args.is_pod = true,
                "NOMAD_JOB_ID" => args.label(NOMAD_JOB, value),
                "NOMAD_GROUP_NAME" => args.label(NOMAD_GROUP, value),
                "NOMAD_NAMESPACE" => args.label("nomad.namespace", value),
                _ if ["K8S_POD_", "NERDCTL_", "NOMAD_"]
                    .iter()
                    .any(|prefix| key.starts_with(prefix)) => {}
                _ => unknown = Some(key.to_owned()),
            }
        }

        match unknown {
            Some(key) if !ignore_unknown => Err(bad_environment(format!(
                "CNI_ARGS: weft-cni does not support {key:.40} (and IgnoreUnknown is not set)"
            ))),
            _ => Ok(args),
        }
    }
}

fn variable(name: &str) -> String {
    let value = std::env::var_os(name).unwrap_or_default();
    value.to_string_lossy().into_owned()
}

fn bad_environment(text: impl Into<String>) -> CniError {
    CniError::new(Code::Environment, text)
}

/// Checks the specification's rule for container IDs and network names:
/// `^[a-zA-Z0-9][a-zA-Z0-9_.\-]*$`.
pub(crate) fn is_identifier(text: &str) -> bool {
    text.len() <= 256
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
}
