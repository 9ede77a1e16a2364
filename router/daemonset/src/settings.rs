//! The daemon's options that weft's pod must know too.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use ipnet::Ipv4Net;
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR, FileConfig};

pub(super) struct Settings {
    pub(super) range: Option<Ipv4Net>,
}

impl Settings {
    pub(super) fn read() -> Result<Self> {
        let file = FileConfig::load(path("WEFT_CONFIG").as_deref())?.options;
        warn_of_other_keys();

        let run_dir = path("WEFT_RUN_DIR").or(file.run_dir);
        check_directory("run-dir", run_dir, DEFAULT_RUN_DIR)?;
        let state_dir = path("WEFT_STATE_DIR").or(file.state_dir);
        check_directory("state-dir", state_dir, DEFAULT_STATE_DIR)?;

        let range = env::var("WEFT_RANGE").ok().map(|text| text.parse());
        Ok(Self {
            range: range.transpose().context("WEFT_RANGE")?.or(file.range),
        })
    }
}

/// Each key of the ConfigMap is a file, beside hidden ones of kubelet.
fn warn_of_other_keys() {
    for entry in fs::read_dir("/etc/weft").into_iter().flatten().flatten() {
        let key = entry.file_name().to_string_lossy().into_owned();
        if key != "weft.toml" && !key.starts_with('.') && path("WEFT_CONFIG").is_none() {
            eprintln!(
                "weft: warning: the key {key} of the ConfigMap has no effect; options belong under \
                 the key weft.toml"
            );
        }
    }
}

/// Only the default directories are volumes. Others would be empty in each new pod.
fn check_directory(option: &str, configured: Option<PathBuf>, default: &str) -> Result<()> {
    ensure!(
        configured.is_none_or(|path| path == Path::new(default)),
        "weft's pod must use the volume {default}; remove the option {option}"
    );
    Ok(())
}

fn path(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).map(PathBuf::from)
}
