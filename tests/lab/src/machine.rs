//! A host with the files and container engines of a Debian release, made by `tests/engines`, and
//! with its own processes, mounts and `/run`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::command::{Spawned, wait_until};
use crate::host::{Host, above_the_test, path_text};

const BOOT: &str = include_str!("machine.sh");
/// Release of its engines: `bookworm` unless the variable names another.
const SUITE: &str = "WEFT_ENGINES";

/// Its first process. When it ends, all others on the machine do.
#[derive(Debug)]
pub(crate) struct Machine {
    first: Spawned,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Has a release's files and engines, but no service manager.
    Engines,
    /// An unprivileged container.
    Unprivileged,
    /// systemd runs its services, including weft.
    Managed,
}

/// Root directory with the release's files.
pub(crate) fn release_with_engines() -> PathBuf {
    let suite = std::env::var(SUITE).unwrap_or_else(|_| "bookworm".to_owned());
    let release = above_the_test(3).join("engines").join(&suite);
    let (is_made, path) = (release.exists(), release.display());
    assert!(is_made, "{path} is missing: run tests/engines {suite}");
    release
}

impl Machine {
    pub(crate) fn boot(host: &Host) -> Self {
        let (release, target) = (release_with_engines(), above_the_test(3));
        let lab = host
            .dir()
            .parent()
            .expect("a host's directory is the lab's");
        let (dir, resolv) = (host.dir().join("machine"), host.resolv_conf());
        let paths = [&release, &dir, &resolv, lab, &target].map(|p: &Path| path_text(p));
        let first = "unshare --mount --propagation private --pid --fork --kill-child bash -c";
        let mut argv: Vec<&str> = first.split(' ').chain([BOOT, "boot"]).collect();
        argv.extend(paths.iter().map(String::as_str));
        let mut first = Spawned::start(&host.netns().enter(&argv), &[], &host.dir().join("boot"));
        first.wait_for("ready", Duration::from_secs(20));
        Self {
            first,
            kind: Kind::Engines,
        }
    }

    /// An unprivileged container, by the process that holds its namespaces.
    pub(crate) fn unprivileged(first: Spawned) -> Self {
        Self {
            first,
            kind: Kind::Unprivileged,
        }
    }

    /// A machine whose first process is systemd.
    pub(crate) fn managed(first: Spawned) -> Self {
        Self {
            first,
            kind: Kind::Managed,
        }
    }

    /// Does a service manager run weft?
    pub(crate) fn is_managed(&self) -> bool {
        self.kind == Kind::Managed
    }

    /// Command line that runs `argv` on the machine. The process ends together with the outer one.
    pub(crate) fn enter(&self, argv: &[&str]) -> Vec<String> {
        let own = format!("/proc/{}/ns", self.first.pid());
        let mut namespaces = vec![
            format!("--net={own}/net"),
            format!("--mount={own}/mnt"),
            format!("--pid={own}/pid_for_children"),
        ];
        if self.kind == Kind::Unprivileged {
            let root = ["--setuid=0", "--setgid=0"].map(str::to_owned);
            namespaces.push(format!("--user={own}/user"));
            namespaces.extend(root);
        }
        let ends = ["setpriv", "--pdeathsig", "TERM", "--"].map(str::to_owned);
        let argv = argv.iter().map(|word| (*word).to_owned());
        let enter = std::iter::once("nsenter".to_owned()).chain(namespaces);
        enter.chain(ends).chain(argv).collect()
    }

    /// Its root directory, as seen from outside.
    fn root(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root", self.first.pid()))
    }
}

impl Host {
    /// Gives the host its own files, processes and engines. Call it before anything runs on it.
    pub fn boot(&self) {
        self.machine().get_or_init(|| Machine::boot(self));
    }

    /// Its root directory, as seen from outside.
    pub fn root(&self) -> PathBuf {
        self.machine().get().map_or("/".into(), Machine::root)
    }

    /// Signals a process, by its id on the host, and waits until it has ended.
    pub fn end(&self, pid: u32, signal: Signal) {
        let process = self.root().join(format!("proc/{pid}"));
        let name = signal.as_str().trim_start_matches("SIG");
        self.run(&["sh", "-c", &format!("kill -s {name} {pid}")])
            .ok();
        wait_until(&format!("process {pid} ends after {signal}"), 10, || {
            !process.exists() || is_zombie(&process)
        });
    }
}

/// All its threads have ended, and only its parent has not waited for it. The main thread alone may
/// be a zombie while others still hold sockets.
fn is_zombie(process: &Path) -> bool {
    let stat = std::fs::read_to_string(process.join("stat")).unwrap_or_default();
    let threads = std::fs::read_dir(process.join("task")).map_or(0, Iterator::count);
    threads <= 1
        && stat
            .rsplit_once(')')
            .is_none_or(|(_, rest)| rest.trim_start().starts_with('Z'))
}
