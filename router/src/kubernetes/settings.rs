//! The daemon's options that weft's pod must know too.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use ipnet::Ipv4Net;
use weft_host::config::{DEFAULT_RUN_DIR, DEFAULT_STATE_DIR, FileConfig, directory};

pub(super) struct Settings {
    pub(super) state_dir: PathBuf,
    pub(super) range: Option<Ipv4Net>,
}

impl Settings {
    pub(super) fn read() -> Result<Self> {
        let file = FileConfig::load(path("WEFT_CONFIG").as_deref())?.options;
        let run_dir = path("WEFT_RUN_DIR").or(file.run_dir);
        ensure!(
            run_dir.is_none_or(|path| path == Path::new(DEFAULT_RUN_DIR)),
            "the CNI plugin needs the run directory {DEFAULT_RUN_DIR}; remove the option run-dir"
        );

        let state_dir = path("WEFT_STATE_DIR").or(file.state_dir);
        let range = env::var("WEFT_RANGE").ok().map(|text| text.parse());
        Ok(Self {
            state_dir: directory(state_dir, DEFAULT_STATE_DIR)?,
            range: range.transpose().context("WEFT_RANGE")?.or(file.range),
        })
    }
}

fn path(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).map(PathBuf::from)
}
