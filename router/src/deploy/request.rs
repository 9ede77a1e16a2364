//! The requests of `weft deploy` to a host. Each request has one answer: a value, or the text of an error.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_deploy::history::History;
use weft_deploy::images::Image;

/// The command that answers the requests. Its number changes with their format, so that another
/// release either understands them or lacks the command.
pub(crate) const RECEIVER: &str = "deploy-receiver-1";
/// Interval at which the deploying machine shows that it is still there.
pub(super) const BEAT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Returns an `Option<Identity>`, which is `None` if weft does not run.
    Identify,
    /// Waits until no other deployment of the project uses the host. All further requests are about
    /// that project.
    Lock(String),
    /// Returns an `Inventory`.
    Inventory,
    /// Returns [`Findings`].
    Survey(Survey),
    /// Returns the `Preview` of the command for this file.
    Preview {
        directory: PathBuf,
        file: Value,
        command: UpCommand,
    },
    /// Returns all images of the engine.
    Images,
    Tag {
        id: String,
        name: String,
    },
    /// Takes a stream from `Archive::write`, which lacks the layers that it shares with `base`.
    Load {
        name: String,
        layers: usize,
        base: Option<(Image, usize)>,
    },
    /// Returns nothing, and then a stream with the output of `docker save`.
    Save(String),
    /// Takes a stream with the copy of a file or directory that has this name.
    Store {
        name: String,
        salt: String,
    },
    /// Returns nothing, and then a stream with this copy.
    Fetch(String),
    /// Takes a stream with a file's content, and writes it unless the path exists.
    Create {
        path: PathBuf,
        mode: u32,
        owner: (u32, u32),
    },
    /// Stores the history, and prepares the file of its attempt.
    Begin {
        directory: PathBuf,
        history: History,
    },
    /// Returns the exit status.
    Up(UpCommand),
    /// Makes the last version the directory's Compose file, and removes what is no longer needed.
    Finish {
        history: History,
        /// The services that the deployment has started here.
        services: BTreeSet<String>,
        superseded: BTreeMap<PathBuf, String>,
        /// The Compose files that the deployment was made from.
        compose_files: BTreeSet<PathBuf>,
    },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) cluster: String,
    /// The node's id.
    pub(super) id: String,
    pub(super) node: String,
    pub(super) platform: String,
}

/// A `weft compose up -d`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct UpCommand {
    /// weft's own flags.
    pub(super) flags: Vec<String>,
    /// The words after `up -d`.
    pub(super) words: Vec<String>,
    /// Environment variables, each with its value.
    pub(super) switches: Vec<String>,
}

/// Questions about a host's directory. All paths are relative to it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Survey {
    pub(super) directory: PathBuf,
    /// Paths to hash, each with the paths in it that don't count.
    pub(super) hashed: BTreeMap<PathBuf, BTreeSet<PathBuf>>,
    /// Paths that may exist.
    pub(super) probed: BTreeSet<PathBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Findings {
    /// From `tree::identity`.
    pub(super) directory: Option<String>,
    /// Lacks empty directories, and the file that weft has written.
    pub(super) hashes: BTreeMap<PathBuf, String>,
    /// The probed paths that exist, each with its hash if it is a small file.
    pub(super) existing: BTreeMap<PathBuf, Option<String>>,
}
