//! Flags of `weft report`.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;
use weft_host::config::{DEFAULT_FILE, DEFAULT_RUN_DIR, FileConfig, Options, directory};

use super::environment::need_root;
use super::{JsonFlag, StateArgs};
use crate::report::{self, Sources};
use crate::{doctor, show};

#[derive(Debug, Args)]
#[command(after_help = "\
The archive contains the output of `weft doctor`, `weft status` and other commands, the last
events, the end of the log, the configuration, and the kernel's interfaces, routes and rules. It
never contains keys, invitations, values of labels or public addresses, but it does contain names
and private addresses. Check its content before you share it.

Examples:
  weft report
  weft report --output /tmp/h1.tar.gz
  tar -xOzf weft-report-*.tar.gz weft-report/weft.log")]
pub(crate) struct ReportArgs {
    /// Archive to write [default: weft-report-TIME.tar.gz]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    state: StateArgs,
    #[command(flatten)]
    json: JsonFlag,
}

/// Output of `--json`.
#[derive(Serialize)]
struct Written {
    file: PathBuf,
    /// Files in the archive.
    names: Vec<String>,
}

/// Writes the archive. Works without a daemon and with an invalid configuration.
pub(super) fn report(
    config: Option<&Path>,
    run_dir: Option<PathBuf>,
    args: &ReportArgs,
) -> anyhow::Result<()> {
    need_root("weft report")?;

    let requested = Options {
        state_dir: args.state.state_dir.clone(),
        run_dir: run_dir.clone(),
        ..Options::default()
    };
    let file = FileConfig::load(config).unwrap_or_default();
    let run_dir = directory(run_dir.or(file.options.run_dir), DEFAULT_RUN_DIR)?;
    let sources = Sources {
        run_dir: &run_dir,
        config: Some(config.unwrap_or(Path::new(DEFAULT_FILE))),
        diagnosis: &doctor::examine(config, requested),
    };

    let file = args.output.clone().unwrap_or_else(report::usual_name);
    let names = report::write(&file, &sources)?;
    show::data(args.json.json, &Written { file, names }, |written| {
        format!(
            "{}: check its content before you share it (tar -tzf)",
            written.file.display()
        )
    });
    Ok(())
}
