//! Finds the network namespace for `--netns`, `--pid` and `--container`.

use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::path::Path;

use anyhow::{Context, bail};
use weft_host::engine::{self, Inspected};
use weft_model::Label;
use weft_model::objects::{Engine, Target, Which};

use super::TargetArgs;

/// A network namespace or a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Found {
    /// `None` while the container is not running.
    target: Option<Target>,
    /// The container's name, changed to a valid DNS label.
    pub(crate) name: Option<Label>,
    /// The container's engine and id.
    pub(crate) container: Option<(Engine, String)>,
}

impl Found {
    fn namespace(target: Target) -> Self {
        Self {
            target: Some(target),
            name: None,
            container: None,
        }
    }

    /// Returns the namespace, or an error if the container is not running.
    pub(crate) fn target(&self) -> anyhow::Result<Target> {
        let target = self.target.clone();
        target.context("the container is not running; start it first")
    }

    /// References under which an interface may be attached. A container's interface may have been
    /// attached by process id.
    pub(crate) fn which(&self, ifname: &str) -> Vec<Which> {
        let container = self.container.iter();
        let container = container.map(|(_, id)| Which::Container(id.clone(), ifname.to_owned()));
        let namespace = self.target.iter();
        let namespace = namespace.map(|target| Which::Target(target.clone(), ifname.to_owned()));
        container.chain(namespace).collect()
    }

    /// Returns the first free interface name. A container may have interfaces of its engine's
    /// networks.
    pub(crate) fn free_ifname(&self) -> String {
        // If the namespace can't be opened, the daemon will report it.
        free_in(&self.devices().unwrap_or_default())
    }

    /// Reads the list of the namespace's interfaces.
    fn devices(&self) -> Option<String> {
        let netns = weft_kernel::open_netns(self.target.as_ref()?).ok()?;
        let devices = weft_kernel::inside(netns.as_fd(), || {
            std::fs::read_to_string("/proc/thread-self/net/dev")
        });
        devices.ok()?.ok()
    }
}

impl TargetArgs {
    /// Returns `None` if no flag is given.
    pub(crate) fn find(&self) -> anyhow::Result<Option<Found>> {
        if let Some(netns) = &self.netns {
            return Ok(Some(Found::namespace(Target::Netns(netns_path(netns)?))));
        }
        if let Some(pid) = self.pid {
            return Ok(Some(Found::namespace(Target::Pid(pid))));
        }
        self.container.as_deref().map(container).transpose()
    }
}

pub(crate) fn usual_ifnames() -> impl Iterator<Item = String> {
    (0..16).map(|number| format!("eth{number}"))
}

/// Finds a free name in `devices`, the content of `/proc/PID/net/dev`.
fn free_in(devices: &str) -> String {
    let names = devices.lines().filter_map(|line| line.split_once(':'));
    let taken: Vec<&str> = names.map(|(name, _)| name.trim()).collect();
    let mut free = usual_ifnames().filter(|name| !taken.contains(&name.as_str()));
    free.next().unwrap_or_else(|| "eth0".to_owned())
}

/// Resolves a name in /run/netns or a path. The path is made absolute, because the daemon has
/// another working directory.
fn netns_path(text: &str) -> anyhow::Result<String> {
    if text.is_empty() {
        bail!("--netns needs a path or a name in /run/netns");
    }

    let path = if text.contains('/') {
        std::path::absolute(text).with_context(|| format!("\"{text}\" is not a path"))?
    } else {
        Path::new("/run/netns").join(text)
    };
    if !path.exists() {
        bail!(
            "network namespace {} does not exist; to list named ones: ip netns",
            path.display()
        );
    }
    path.to_str()
        .map(str::to_owned)
        .with_context(|| format!("the path {} is not UTF-8", path.display()))
}

/// Looks up a container in docker, then in podman.
fn container(id: &str) -> anyhow::Result<Found> {
    if !engine::is_container(id) {
        bail!("\"{id}\" is not a valid container id or name");
    }

    let mut refusals = Vec::new();
    for engine in Engine::ALL {
        match inspect(engine, id) {
            Ok(Some(inspected)) => return Ok(found(engine, inspected)),
            Ok(None) => {}
            Err(error) => refusals.push(format!("{}: {error:#}", engine.program())),
        }
    }

    if refusals.is_empty() {
        bail!("neither docker nor podman is installed: use --pid or --netns instead");
    }
    bail!(
        "can't find container {id} ({}); if it is running, use --pid or --netns instead",
        refusals.join("; ")
    )
}

/// Returns `None` if the engine is not installed.
fn inspect(engine: Engine, id: &str) -> anyhow::Result<Option<Inspected>> {
    match engine::inspect(engine, id).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        output => engine::inspected(&output?).map(Some),
    }
}

fn found(engine: Engine, inspected: Inspected) -> Found {
    Found {
        target: inspected.pid.map(Target::Pid),
        name: Label::near(&inspected.name).ok(),
        container: Some((engine, inspected.id)),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn next_free_interface_name_is_used() {
        let devices = "Inter-| Receive\n face |bytes\n    lo: 0 0\n  eth0: 12 1\n eth2: 0 0\n";
        assert_eq!(super::free_in(devices), "eth1");
        assert_eq!(super::free_in(""), "eth0");
    }

    use super::*;

    #[test]
    fn invalid_namespaces_and_containers_are_rejected() {
        for bad in ["", "no-such-namespace-here", "/nonexistent/ns"] {
            assert!(netns_path(bad).is_err(), "{bad}");
        }
        for bad in ["", "-v", "a b", "a;b", "../x", &"x".repeat(200)] {
            let error = container(bad).unwrap_err().to_string();
            assert!(error.contains("not a valid container id"), "{bad}: {error}");
        }
        assert_eq!(
            netns_path("/proc/self/ns/net").unwrap(),
            "/proc/self/ns/net"
        );
    }

    #[test]
    fn inspected_container_has_process_and_name() {
        let inspected = |pid| Inspected {
            mounts: Vec::new(),
            details: Default::default(),
            id: "0123abcd".to_owned(),
            name: "shop_web_1".to_owned(),
            pid,
        };
        let got = found(Engine::Podman, inspected(Some(42)));
        assert_eq!(got.target().unwrap(), Target::Pid(42));
        assert_eq!(got.name.unwrap().as_str(), "shop-web-1");
        let resting = found(Engine::Podman, inspected(None)).target().unwrap_err();
        assert!(resting.to_string().contains("not running"));
    }
}
