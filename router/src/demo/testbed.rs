//! Hosts and directories of a demo, commands on the hosts, and the removal of everything.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde::de::DeserializeOwned;
use weft_kernel::{NETNS_DIR, orphans, remove_netns};
use weft_model::control::Status;
use weft_model::objects::Engine;

use super::net::{self, Net, Site};
use crate::process::Process;

/// Internal command for the demo's server and clients.
pub(crate) const PART: &str = "demo-part";
/// This program, also in the containers of `weft run`.
const PROGRAM: &str = "/proc/self/exe";
/// Timeout for each step.
const LIMIT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);
/// Prefix of a demo's directory, followed by its process id.
pub(super) const DIRECTORY: &str = "weft-demo-";

/// Everything that a demo creates.
pub(crate) struct Testbed {
    pub(crate) net: Net,
    pub(super) dir: PathBuf,
    stop: Arc<AtomicBool>,
    /// Engine that runs a container of the demo.
    pub(super) container: Option<Engine>,
}

impl Testbed {
    pub(crate) fn new(stop: Arc<AtomicBool>) -> Self {
        Self {
            net: Net::plan(),
            dir: std::env::temp_dir().join(format!("{DIRECTORY}{}", std::process::id())),
            stop,
            container: None,
        }
    }

    /// Creates the network and directories, and removes what killed demos have left.
    pub(crate) fn build(&self) -> anyhow::Result<()> {
        sweep();
        let sites = self.net.sites.iter().map(|site| self.dir.join(site.name));
        for dir in std::iter::once(self.dir.clone()).chain(sites) {
            // Not recursive, so that an existing directory causes an error.
            let created = DirBuilder::new().mode(0o700).create(&dir);
            created.with_context(|| format!("can't create {}", dir.display()))?;
        }
        self.net.build()
    }

    /// Returns the host with this name.
    pub(crate) fn site(&self, name: &str) -> &Site {
        let site = self.net.sites.iter().find(|site| site.name == name);
        site.expect("the demo uses only its own hosts")
    }

    /// Run directory of a host's daemon.
    pub(crate) fn run_dir(&self, site: &str) -> PathBuf {
        self.dir.join(site).join("run")
    }

    /// Whether ctrl-C was pressed.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Runs `weft COMMAND` on a host and returns its standard output.
    pub(crate) fn weft(&self, site: &str, command: &str) -> anyhow::Result<String> {
        let log = self.dir.join(site).join("command");
        let child = self.start(site, command, &log)?;
        let output = self.finish(child, &log, &format!("weft {command}"))?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("on {site}, `weft {command}` failed: {}", error.trim());
        }
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    /// Runs `weft COMMAND --json` on a host and parses the output.
    pub(crate) fn ask<T: DeserializeOwned>(&self, site: &str, command: &str) -> anyhow::Result<T> {
        let output = self.weft(site, &format!("{command} --json"))?;
        serde_json::from_str(&output)
            .with_context(|| format!("unexpected output of `weft {command}`"))
    }

    /// Runs one of the demo's clients in a new container on a host.
    pub(crate) fn part(&self, site: &str, command: &str) -> anyhow::Result<String> {
        self.weft(site, &format!("run -- {PROGRAM} {PART} {command}"))
    }

    /// Starts a daemon, which joins the cluster of this invitation.
    pub(crate) fn start_daemon(&self, site: &str, token: Option<&str>) -> anyhow::Result<()> {
        // All hosts share this machine, so measuring the speed of ESP would be meaningless.
        let mut up = format!("up --name {site} --esp never");
        if let Some(token) = token {
            // From a file, because all users can read command lines.
            fs::write(self.dir.join(site).join("token"), token)?;
            up += " --join @token";
        }
        self.weft(site, &up).map(drop)
    }

    /// Starts a server in its own container with the names `name` and `web`.
    pub(crate) fn start_server(&self, site: &str, name: &str) -> anyhow::Result<()> {
        let serve = format!("serve {name} {site}");
        self.start_part(site, name, "--name web", &serve)
    }

    /// Starts one of the demo's servers in a container with these flags of `weft run`.
    pub(crate) fn start_part(
        &self,
        site: &str,
        name: &str,
        flags: &str,
        part: &str,
    ) -> anyhow::Result<()> {
        let log = self.dir.join(site).join(name);
        // The laptop runs no weft.
        let run = match site {
            "laptop" => format!("{PART} {part}"),
            _ => format!("run --name {name} {flags} -- {PROGRAM} {PART} {part}"),
        };
        let mut server = self.start(site, &run, &log)?;

        self.wait_until(&format!("{name} serves"), || {
            if let Some(status) = server.try_wait()? {
                let error = fs::read_to_string(log.with_extension("err"))?;
                bail!("{name} exited ({status}): {}", error.trim());
            }
            Ok(fs::read_to_string(log.with_extension("out"))? == "ready\n")
        })
    }

    /// Simulates a power failure: kills the daemon and disconnects the host.
    pub(crate) fn crash(&self, site: &str) -> anyhow::Result<()> {
        let status: Status = self.ask(site, "status")?;
        self.net.cut(site)?;
        Ok(Process::open(status.pid)?.kill()?)
    }

    /// Waits until `condition` is true. Errors are returned immediately.
    pub(crate) fn wait_until(
        &self,
        what: &str,
        mut condition: impl FnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let end = Instant::now() + LIMIT;
        while !condition()? {
            ensure!(!self.is_stopped(), "interrupted");
            let secs = LIMIT.as_secs();
            ensure!(Instant::now() < end, "timeout after {secs} s: {what}");
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Removes everything, and returns what is left.
    pub(crate) fn clean_up(&mut self) -> Vec<String> {
        // Further signals are ignored.
        let was_interrupted = std::mem::take(&mut self.stop).load(Ordering::Relaxed);
        if !was_interrupted {
            for site in ["alpha", "beta", "gamma"] {
                // Remaining elements are removed below.
                let _ = self.weft(site, "down");
            }
        }

        let mut left: Vec<String> = self.remove_container().into_iter().collect();
        let netns = self.net.remove().into_iter();
        left.extend(netns.map(|netns| format!("namespace {netns}")));
        left.extend(remove_directory(&self.dir));
        left
    }

    /// Starts `weft COMMAND` on a host, in that host's directory.
    pub(super) fn start(&self, site: &str, command: &str, log: &Path) -> anyhow::Result<Child> {
        let dir = self.dir.join(site);
        // Settings for this machine's own daemon must not apply to the demo.
        let inherited =
            std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"WEFT_"));

        let mut weft = Command::new(PROGRAM);
        weft.args(command.split_whitespace())
            .current_dir(&dir)
            .env_clear()
            .envs(inherited)
            .env("WEFT_RUN_DIR", self.run_dir(site))
            .env("WEFT_STATE_DIR", dir.join("state"));
        net::inside(&self.site(site).netns, || spawn(&mut weft, log))
    }

    /// Waits for a program that was started with [`spawn`], and returns its output.
    pub(super) fn finish(
        &self,
        mut child: Child,
        log: &Path,
        what: &str,
    ) -> anyhow::Result<Output> {
        let process = Process::open(child.id())?;
        let end = Instant::now() + LIMIT;
        while !process.ends_within(PAUSE)? {
            if self.is_stopped() || Instant::now() > end {
                process.terminate()?;
                if !process.ends_within(Duration::from_secs(3))? {
                    process.kill()?;
                }
                child.wait()?;
                ensure!(!self.is_stopped(), "interrupted");
                bail!("`{what}` did not finish within {} s", LIMIT.as_secs());
            }
        }

        Ok(Output {
            status: child.wait()?,
            stdout: fs::read(log.with_extension("out"))?,
            stderr: fs::read(log.with_extension("err"))?,
        })
    }
}

/// Starts a program with its output in the files `<log>.out` and `<log>.err`.
pub(super) fn spawn(command: &mut Command, log: &Path) -> io::Result<Child> {
    // In its own process group, because on ctrl-C the demo stops the programs in order.
    command
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(File::create(log.with_extension("out"))?)
        .stderr(File::create(log.with_extension("err"))?)
        .spawn()
}

/// Removes what killed demos have left, except containers.
fn sweep() {
    for netns in orphans(Path::new(NETNS_DIR), net::PREFIX) {
        // Errors are ignored: the next demo tries again.
        let _ = remove_netns(&netns);
    }

    let temp = std::env::temp_dir();
    for dir in orphans(&temp, DIRECTORY).iter().map(|name| temp.join(name)) {
        if dir
            .symlink_metadata()
            .is_ok_and(|meta| meta.is_dir() && meta.uid() == 0)
        {
            remove_directory(&dir);
        }
    }
}

/// Removes a demo's directory, and weft's network namespaces of the nodes in it. Returns what could
/// not be removed.
fn remove_directory(dir: &Path) -> Vec<String> {
    let mut left = Vec::new();
    for site in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Some(netns) = weft_daemon::weft_netns_of(&site.path().join("state")) else {
            continue;
        };
        if remove_netns(&netns).is_err() {
            left.push(format!("namespace {netns}"));
        }
    }

    if fs::remove_dir_all(dir).is_err() && dir.exists() {
        left.push(dir.display().to_string());
    }
    left
}
