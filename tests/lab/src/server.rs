//! A rented server: systemd, sshd, perhaps Docker, and its own files, which survive a reboot.
//! Nothing of this project is installed.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::command::{Out, Spawned, becomes_true, patient, run_command, wait_until};
use crate::groups;
use crate::host::{Host, above_the_test, path_text};
use crate::machine::release_with_engines;

const BOOT: &str = include_str!("server.sh");
/// Time limit for installing three hosts, including copying the programs.
const LIMIT: Duration = Duration::from_secs(400);

/// Its first process. All others end with it.
#[derive(Debug)]
pub struct Server {
    host: Host,
    /// The files it started with.
    release: PathBuf,
    /// Absent while it is off.
    first: Option<Spawned>,
}

impl Server {
    /// Boots it with this machine's files, and waits until its services run.
    pub fn boot(host: &Host) -> Self {
        Self::with_files(host, "/".into())
    }

    /// The same with the Debian release whose engines are tested, and its Docker.
    pub fn with_docker(host: &Host) -> Self {
        Self::with_files(host, release_with_engines())
    }

    fn with_files(host: &Host, release: PathBuf) -> Self {
        let mut server = Self {
            host: host.clone(),
            release,
            first: None,
        };
        server.switch_on();
        server
    }

    pub fn switch_on(&mut self) {
        // The built programs may be in a directory that the server has its own of, such as `/tmp`.
        let target = above_the_test(3);
        self.first = Some(start(&self.host, &self.release, &[&target]));
        wait_until_up(|args| self.run(args));
    }

    /// Cuts its power.
    pub fn switch_off(&mut self) {
        if let Some(mut first) = self.first.take() {
            first.signal(Signal::SIGKILL);
            first.wait(Duration::from_secs(20));
        }

        // A real machine would lose its rules, devices and settings with its kernel.
        let netns = self.host.netns();
        // A table can't be flushed until the process that owns it has ended.
        wait_until("the rules are gone", 20, || {
            netns.run(&["nft", "flush", "ruleset"]).is_ok()
                && netns.run(&["nft", "list", "tables"]).stdout.is_empty()
        });
        let reset = "! ip link show docker0 || ip link del docker0
            for switch in /proc/sys/net/ipv?/conf/*/forwarding; do echo 0 >$switch || :; done";
        netns.run(&["sh", "-ec", reset]).ok();
    }

    /// Cuts its power and boots it again.
    pub fn reboot(&mut self) {
        self.switch_off();
        self.switch_on();
    }

    /// Waits until a command on it has shut it down, and boots it again.
    pub fn complete_reboot(&mut self) {
        let first = self.first.as_mut().expect("it is switched on");
        wait_until("the server has shut down", 60, || first.ended().is_some());
        self.reboot();
    }

    /// The host of the lab it runs on.
    pub fn host(&self) -> &Host {
        &self.host
    }

    pub fn run(&self, args: &[&str]) -> Out {
        self.run_with(args, &[])
    }

    /// The same with `input` on its standard input.
    pub fn run_with(&self, args: &[&str], input: &[u8]) -> Out {
        let first = self.first.as_ref().expect("it is switched on");
        let own = format!("/proc/{}/ns", first.pid());
        let namespaces = [
            format!("--mount={own}/mnt"),
            format!("--uts={own}/uts"),
            format!("--pid={own}/pid_for_children"),
        ];
        let mut argv = vec!["nsenter".to_owned()];
        argv.extend(namespaces);
        argv.extend(
            [
                "env",
                "-i",
                "HOME=/root",
                "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            ]
            .map(str::to_owned),
        );
        argv.extend(args.iter().map(|arg| (*arg).to_owned()));
        let argv: Vec<&str> = argv.iter().map(String::as_str).collect();
        run_command(&self.host.netns().enter(&argv), &[], input, LIMIT)
    }

    pub fn sh(&self, script: &str) -> Out {
        self.run(&["sh", "-ec", script])
    }

    pub fn write(&self, path: &str, text: &str) {
        let script = "mkdir -p \"$(dirname \"$0\")\" && cat >\"$0\"";
        self.run_with(&["sh", "-c", script, path], text.as_bytes())
            .ok();
    }

    /// Gives its Docker an image of this name, since there is no registry. Its containers answer on
    /// `port` with `name`.
    pub fn has_image(&self, image: &str, name: &str, port: u16) {
        let root = crate::engine::image(&self.host);
        let archive = self.host.dir().join("image.tar");
        let pack = [
            "tar",
            "-C",
            &path_text(&root),
            "-cf",
            &path_text(&archive),
            ".",
        ];
        self.host.run(&pack).ok();
        let files = fs::read(&archive).expect("it was just written");
        let serve = format!(r#"CMD ["lab-tool", "serve", "--name", "{name}", "--port", "{port}"]"#);
        let import = [
            "docker",
            "import",
            "--change",
            "ENV PATH=/bin",
            "--change",
            &serve,
            "-",
            image,
        ];
        self.run_with(&import, &files).ok();
    }

    /// Parses `weft status --json`; null while weft does not run.
    pub fn status(&self) -> serde_json::Value {
        let out = self.run(&["weft", "status", "--json"]);
        match out.is_ok() {
            true => out.json(),
            false => serde_json::Value::Null,
        }
    }
}

/// Boots systemd with the files of a release. These directories are visible at their own paths.
pub(crate) fn start(host: &Host, release: &Path, seen: &[&Path]) -> Spawned {
    let group = group(&groups::of(host));
    let (dir, resolv) = (host.dir().join("server"), host.resolv_conf());
    let first = "echo $$ >\"$0/cgroup.procs\" && exec unshare --mount --propagation private --uts --ipc --cgroup --pid \
                 --fork --kill-child bash -c \"$@\"";
    let [release, dir, resolv] = [release, dir.as_path(), resolv.as_path()].map(path_text);
    let seen: Vec<String> = seen.iter().copied().map(path_text).collect();
    let mut argv = vec![
        "sh",
        "-c",
        first,
        &group,
        BOOT,
        "boot",
        &release,
        &dir,
        &resolv,
        host.name(),
    ];
    argv.extend(seen.iter().map(String::as_str));
    let mut first = Spawned::start(&host.netns().enter(&argv), &[], &host.dir().join("boot"));
    // A command that entered the new namespace earlier could become its first process, and end it
    // by exiting.
    first.wait_for("booting", Duration::from_secs(30));
    first
}

/// Waits until systemd has started the services of a machine, on which `run` runs a command.
pub(crate) fn wait_until_up(run: impl Fn(&[&str]) -> Out) {
    let is_up = becomes_true(patient(Duration::from_secs(30)), || {
        let state = run(&["systemctl", "is-system-running"]);
        ["running", "degraded"].contains(&state.stdout.trim())
    });
    let jobs = || run(&["systemctl", "list-jobs"]);
    assert!(is_up, "systemd has not started all services: {}", jobs());
}

/// Finds a control group that systemd may manage: version 2, which has a separate directory beside
/// version 1.
fn group(name: &str) -> String {
    let root = Path::new("/sys/fs/cgroup");
    let root = match root.join("unified").exists() {
        true => root.join("unified"),
        false => root.to_owned(),
    };
    let path = root.join(name);
    fs::create_dir_all(&path).unwrap_or_else(|e| panic!("can't make {}: {e}", path.display()));
    path_text(&path)
}
