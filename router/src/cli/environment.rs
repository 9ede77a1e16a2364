//! Settings and rights that a command works with.

use std::path::{Path, PathBuf};

use anyhow::bail;
use weft_client::Client;
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR, FileConfig, directory};
use weft_host::system::saved_text;

use super::StateArgs;

/// Configuration file and directories that a command works with.
pub(super) struct Environment {
    pub(super) file: FileConfig,
    pub(super) file_flag: Option<PathBuf>,
    pub(super) run_dir_flag: Option<PathBuf>,
}

impl Environment {
    pub(super) fn run_dir(&self) -> anyhow::Result<PathBuf> {
        let requested = self
            .run_dir_flag
            .clone()
            .or(self.file.options.run_dir.clone());
        directory(requested, DEFAULT_RUN_DIR)
    }

    pub(super) fn state_dir(&self, args: &StateArgs) -> anyhow::Result<PathBuf> {
        let requested = args
            .state_dir
            .clone()
            .or(self.file.options.state_dir.clone());
        directory(requested, DEFAULT_STATE_DIR)
    }

    pub(super) fn client(&self) -> anyhow::Result<Client> {
        Ok(Client::new(&self.run_dir()?))
    }
}

pub(super) fn need_root(what: &str) -> anyhow::Result<()> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    bail!("{what} must be run as root, for example with sudo")
}

/// Reads a text file, or standard input for `-`.
pub(super) fn read_input(file: &Path) -> anyhow::Result<String> {
    match file.as_os_str() == "-" {
        true => saved_text::read_from(std::io::stdin()),
        false => saved_text::read(file),
    }
}
