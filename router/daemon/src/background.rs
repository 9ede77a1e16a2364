//! Starts the daemon as a background process, and reports its progress to `weft up`.
//!
//! ```text
//! weft up ──spawns──▶ weft background      configuration and token by stdin,
//!    ▲                     │               never in the arguments or the environment
//!    └──── stdout: one ────┘  {"progress":…}*  then {"up":…} or {"failed":…}, then end of file
//! ```
//! The child executes this program again instead of forking, so that no other threads need to be
//! considered.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, bail};
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use weft_host::config::UpConfig;
use weft_host::system::starting::Notice;
use weft_model::control::Starting;
use weft_model::{NodeName, command};

use crate::logfile;

/// Internal command of the child process.
pub const COMMAND: &str = "background";
/// Limit for the size of the configuration on standard input, in bytes.
const MAX_CONFIG: u64 = 1 << 20;

/// How this node came to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// The node has created the cluster.
    Founded,
    /// The node has just joined the cluster.
    Joined,
    /// The node was a member before.
    Returned,
}

/// Result of `weft up`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub name: NodeName,
    /// The node's short id.
    pub node: String,
    pub cluster: String,
    pub origin: Origin,
    /// The host's own address in the cluster.
    pub host_ip: Option<Ipv4Addr>,
    pub port: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp_port: Option<u16>,
    pub range: Ipv4Net,
    /// Why a new cluster does not have the default range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range_reason: Option<String>,
    /// Address of the name server.
    pub dns: Ipv4Addr,
    /// Name of weft's network namespace.
    pub netns: String,
    /// Process id of the daemon.
    pub pid: u32,
    /// Answers that the daemon still waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starting: Option<Starting>,
    /// One line each.
    pub warnings: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Report {
    Progress(String),
    Up(Box<Summary>),
    Failed(String),
}

/// Reports the progress of a start. Clones report for the same start. Only the first result,
/// success or failure, is reported.
#[derive(Clone, Debug)]
pub struct Ready {
    to: Arc<Mutex<Receiver>>,
    /// File with the progress, for other commands on this host.
    notice: Arc<Mutex<Option<Notice>>>,
}

#[derive(Debug)]
enum Receiver {
    /// Pipe to the waiting `weft up`.
    Parent(File),
    /// Terminal of `weft up --foreground`.
    Terminal(fn(&Summary)),
    /// The result was reported.
    Done,
}

impl Ready {
    pub fn terminal(print: fn(&Summary)) -> Self {
        Self::with(Receiver::Terminal(print))
    }

    fn with(receiver: Receiver) -> Self {
        Self {
            to: Arc::new(Mutex::new(receiver)),
            notice: Arc::default(),
        }
    }

    /// Also reports the progress to other commands on this host, until there is a result.
    pub(crate) fn announce(&self, run_dir: &Path) {
        *self.notice.lock() = Notice::put_up(run_dir);
    }

    /// Reports a step that may take a moment.
    pub(crate) fn progress(&self, text: &str) {
        if let Some(notice) = &mut *self.notice.lock() {
            notice.say(text);
        }

        let mut to = self.to.lock();
        match &mut *to {
            Receiver::Parent(pipe) => send(pipe, &Report::Progress(text.to_owned())),
            Receiver::Terminal(_) => eprintln!("{text}"),
            Receiver::Done => {}
        }
    }

    /// Reports success.
    pub fn up(&self, summary: Summary) {
        *self.notice.lock() = None;

        let mut to = self.to.lock();
        match &mut *to {
            Receiver::Parent(pipe) => {
                // Not earlier, so that ctrl-C on the terminal could abort the start. setsid fails
                // only for the leader of a process group, which a child process is not.
                let _ = nix::unistd::setsid();
                send(pipe, &Report::Up(Box::new(summary)));
            }
            Receiver::Terminal(print) => print(&summary),
            Receiver::Done => {}
        }
        *to = Receiver::Done;
    }

    /// Reports a failure. Returns whether `weft up` was still waiting.
    fn failed(&self, text: &str) -> bool {
        *self.notice.lock() = None;

        let mut to = self.to.lock();
        let was_waiting = match &mut *to {
            Receiver::Parent(pipe) => {
                send(pipe, &Report::Failed(text.to_owned()));
                true
            }
            Receiver::Terminal(_) | Receiver::Done => false,
        };
        *to = Receiver::Done;
        was_waiting
    }
}

/// Writes a message to the parent. It may have exited, which does not matter to the daemon.
fn send(pipe: &mut File, report: &Report) {
    let mut line = serde_json::to_vec(report).expect("plain structs with string keys");
    line.push(b'\n');
    let _ = pipe.write_all(&line);
}

/// Starts the daemon and waits until it is ready.
pub fn start(config: &UpConfig, on_progress: impl FnMut(&str)) -> anyhow::Result<Summary> {
    let mut child = Command::new("/proc/self/exe")
        .arg0("weft")
        .arg(COMMAND)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .current_dir("/")
        .spawn()
        .context("can't start the daemon")?;

    let mut stdin = child.stdin.take().expect("stdin is a pipe");
    let body = serde_json::to_vec(config).context("can't pass the configuration to the daemon")?;
    // If the child has exited already, reading from it will show that.
    let _ = stdin.write_all(&body);
    drop(stdin);

    let stdout = child.stdout.take().expect("stdout is a pipe");
    let result = listen(BufReader::new(stdout), on_progress);
    match result {
        Some(Ok(summary)) => Ok(summary),
        Some(Err(text)) => {
            let _ = child.wait();
            bail!("{text}")
        }
        None => {
            let status = child.wait().context("the daemon vanished")?;
            bail!(
                "the daemon exited during its start ({status}); see the log {}",
                logfile::path(&config.run_dir).display()
            )
        }
    }
}

fn listen(
    from: impl BufRead,
    mut on_progress: impl FnMut(&str),
) -> Option<Result<Summary, String>> {
    for line in from.lines() {
        match serde_json::from_str(&line.ok()?).ok()? {
            Report::Progress(text) => on_progress(&text),
            Report::Up(summary) => return Some(Ok(*summary)),
            Report::Failed(text) => return Some(Err(text)),
        }
    }
    None
}

/// Main function of the child process: runs `daemon` until it is stopped. Returns whether it
/// succeeded.
pub fn become_daemon(
    daemon: impl FnOnce(UpConfig, Ready) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    // The kernel has named this process after /proc/self/exe.
    nix::sys::prctl::set_name(c"weft").context("can't name the daemon's process")?;

    let mut text = Vec::new();
    std::io::stdin()
        .lock()
        .take(MAX_CONFIG)
        .read_to_end(&mut text)
        .context("can't read the configuration")?;
    let config: UpConfig =
        serde_json::from_slice(&text).context("this is an internal command; use: weft up")?;
    drop(text);

    let parent = std::io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .context("can't keep the pipe to the parent")?;
    let ready = Ready::with(Receiver::Parent(File::from(parent)));

    let result = detach(&config).and_then(|()| daemon(config, ready.clone()));
    let Err(error) = result else {
        return Ok(true);
    };

    let text = weft_host::error::one_line(&error);
    let is_reported = ready.failed(&text);
    if !is_reported {
        tracing::error!(error = %text, "weft stops");
        logfile::flush();
    }
    Ok(false)
}

/// Detaches from the terminal, and redirects standard error, including panics, to the log.
fn detach(config: &UpConfig) -> anyhow::Result<()> {
    let null = File::options()
        .read(true)
        .write(true)
        .open("/dev/null")
        .context("can't open /dev/null")?;
    nix::unistd::dup2_stdin(&null).context("can't leave standard input")?;
    nix::unistd::dup2_stdout(&null).context("can't leave standard output")?;

    prepare_run_dir(&config.run_dir)?;
    logfile::init(Some(&config.run_dir), &config.log, config.options.log_json)
}

/// Creates the run directory, which holds the control socket and the log, accessible only for root.
pub fn prepare_run_dir(dir: &Path) -> anyhow::Result<()> {
    use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};

    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .with_context(|| format!("can't create the run directory {}", dir.display()))?;

    let meta = std::fs::metadata(dir)
        .with_context(|| format!("can't read the run directory {}", dir.display()))?;
    if meta.uid() != nix::unistd::geteuid().as_raw() || meta.permissions().mode() & 0o022 != 0 {
        bail!(
            "other users can write to the run directory {}; to make it root's alone: {}",
            dir.display(),
            command!(
                "chown root {} && chmod 700 {}",
                dir.display(),
                dir.display()
            )
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary() -> Summary {
        Summary {
            name: NodeName::parse("alpha").unwrap(),
            node: "abcdefgh".to_owned(),
            cluster: "0123456789ab".to_owned(),
            origin: Origin::Founded,
            host_ip: Some(Ipv4Addr::new(10, 32, 0, 1)),
            port: 6783,
            tcp_port: Some(443),
            range: "10.48.0.0/12".parse().unwrap(),
            range_reason: Some("10.32.0.0/12 is in use".to_owned()),
            dns: Ipv4Addr::new(10, 47, 0, 1),
            netns: "weft-abcdefgh".to_owned(),
            pid: 1,
            starting: None,
            warnings: vec![],
        }
    }

    fn reported(report: impl FnOnce(&Ready)) -> (Vec<String>, Option<Result<Summary, String>>) {
        let (reader, writer) = std::io::pipe().unwrap();
        let ready = Ready::with(Receiver::Parent(File::from(std::os::fd::OwnedFd::from(
            writer,
        ))));
        report(&ready);
        drop(ready);
        let mut progress = Vec::new();
        let result = listen(BufReader::new(reader), |text| {
            progress.push(text.to_owned())
        });
        (progress, result)
    }

    #[test]
    fn parent_gets_progress_and_one_result() {
        let (progress, result) = reported(|ready| {
            ready.progress("one");
            ready.progress("two");
            ready.up(summary());
            ready.progress("ignored");
            assert!(!ready.failed("too late"));
        });
        assert_eq!(progress, ["one", "two"]);
        assert_eq!(result, Some(Ok(summary())));
    }

    #[test]
    fn parent_notices_failure_and_death() {
        let (_, result) = reported(|ready| assert!(ready.failed("no tun device")));
        assert_eq!(result, Some(Err("no tun device".to_owned())));
        let (_, result) = reported(|ready| ready.progress("started"));
        assert_eq!(result, None);
    }
}
