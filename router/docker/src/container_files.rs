//! The engine's own files about its containers. While it starts a container, it answers no
//! inspection of it, and these files are the only source.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use weft_host::engine::summary::RequestedPort;

use super::Driver;
use super::inspected::HostConfig;
use super::summarize::requested_ports;

/// Used while the engine starts, and can't be asked for its directory.
const DEFAULT_ROOT: &str = "/var/lib/docker";
/// The host's files, for a daemon that runs in a container with the host's processes.
const HOST_ROOT: &str = "/proc/1/root";
const MAX_CONFIG_BYTES: u64 = 1 << 20;

pub(super) struct ContainerFiles {
    /// The engine's directory.
    root: PathBuf,
}

impl Driver {
    pub(super) fn container_files(&self) -> ContainerFiles {
        let root = self
            .state
            .read(|state| Some(state.info.as_ref()?.root.clone()));
        ContainerFiles {
            root: root.unwrap_or_else(|| PathBuf::from(DEFAULT_ROOT)),
        }
    }
}

impl ContainerFiles {
    /// Returns the directory that has one for each container. Blocks.
    pub(super) fn directory(&self) -> PathBuf {
        let own = self.root.join("containers");
        match own.strip_prefix("/") {
            Ok(relative) if !own.is_dir() => Path::new(HOST_ROOT).join(relative),
            _ => own,
        }
    }

    /// Returns the ports that a container is to publish, if they are known. Blocks.
    pub(super) fn requested_ports(&self, id: &str) -> Option<BTreeSet<RequestedPort>> {
        let file = File::open(self.directory().join(id).join("hostconfig.json")).ok()?;
        let reader = BufReader::new(file.take(MAX_CONFIG_BYTES));
        let config: HostConfig = serde_json::from_reader(reader).ok()?;
        // Docker does not promise this format. Another one must not count as "no ports".
        if config.network_mode.is_empty() {
            return None;
        }
        requested_ports(&config)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn ports_are_unknown_unless_the_file_states_them() {
        let root = tempfile::tempdir().unwrap();
        let files = ContainerFiles {
            root: root.path().to_owned(),
        };
        fs::create_dir_all(root.path().join("containers/9a0b")).unwrap();
        assert_eq!(files.requested_ports("9a0b"), None);

        let one = r#"{"NetworkMode":"weft","PortBindings":{"80/tcp":[{"HostPort":"8001"}]}}"#;
        for (text, expected) in [
            (one, Some(vec![8001])),
            (
                r#"{"NetworkMode":"weft","PortBindings":null}"#,
                Some(vec![]),
            ),
            (r#"{"NetworkMode":"weft","PublishAllPorts":true}"#, None),
            (r#"{"v2":{"NetworkMode":"weft"}}"#, None),
            (&one[..30], None),
        ] {
            fs::write(files.directory().join("9a0b/hostconfig.json"), text).unwrap();
            let ports = files.requested_ports("9a0b");
            let ports = ports.map(|ports| Vec::from_iter(ports.iter().map(|one| one.port)));
            assert_eq!(ports, expected, "{text}");
        }
    }
}
