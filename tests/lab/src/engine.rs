//! Container engines on a host of the lab, from the Debian release that the host runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::command::{Out, Spawned};
use crate::groups;
use crate::host::{Host, binary, path_text};

const IMAGE: &str = include_str!("image.sh");

/// Docker or podman, with an image `lab` of busybox, curl and `lab-tool`. Its containers end with
/// the lab.
#[derive(Debug)]
pub struct Engine {
    host: Host,
    program: &'static str,
    /// Absent for podman.
    service: Option<Service>,
}

/// `dockerd`, started and stopped as by a service manager.
#[derive(Debug)]
struct Service {
    host: Host,
    flags: Vec<String>,
    daemon: Spawned,
    starts: usize,
}

impl Engine {
    /// Starts `dockerd` with these flags.
    pub fn docker(host: &Host, flags: &[&str]) -> Self {
        host.boot();
        let service = Some(Service::start(host, flags));
        Self::with_image(host, "docker", service)
    }

    /// Boots the host, and starts a Docker that can run weft's own image with `--privileged`.
    pub fn privileged_docker(host: &Host) -> Self {
        host.boot();
        // State that every service manager leaves.
        host.run(&["mount", "--make-rshared", "/run"]).ok();
        let runtime = host.dir().join("runtime").display().to_string();
        let install = ["install", "/dev/stdin", &runtime];
        host.run_with(&install, include_bytes!("runtime.sh")).ok();
        let runtime = format!("--add-runtime=lab={runtime}");
        Self::docker(host, &[&runtime, "--default-runtime=lab"])
    }

    /// Podman, which has no daemon.
    pub fn podman(host: &Host) -> Self {
        host.boot();
        Self::with_image(host, "podman", None)
    }

    fn with_image(host: &Host, program: &'static str, service: Option<Service>) -> Self {
        let import = r#"tar -C "$1" -c . | "$0" import --change 'ENV PATH=/bin' - lab"#;
        host.run(&["sh", "-c", import, program, &path_text(&image(host))])
            .ok();
        Self {
            host: host.clone(),
            program,
            service,
        }
    }

    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Runs `docker` or `podman`.
    pub fn run(&self, args: &[&str]) -> Out {
        self.host.run(&[&[self.program], args].concat())
    }

    /// Runs `docker-compose` for the `compose.yaml` in a directory.
    pub fn compose(&self, dir: &Path, args: &[&str]) -> Out {
        let file = path_text(&dir.join("compose.yaml"));
        self.host
            .run(&[&["docker-compose", "-f", &file], args].concat())
    }

    /// Starts a container that serves port 80 and puts its name into its answers. `flags` are for
    /// `run`.
    pub fn serve(&self, name: &str, flags: &[&str]) {
        // Docker reports when the container has started.
        let group = format!("--cgroup-parent=/{}", groups::of(&self.host));
        let run = ["run", "-d", "--name", name, &group];
        let serve = ["lab", "lab-tool", "serve", "--name", name];
        self.run(&[&run[..], flags, &serve].concat()).ok();
    }

    pub fn exec(&self, container: &str, args: &[&str]) -> Out {
        self.run(&[&["exec", container], args].concat())
    }

    /// Returns a container's response from `http://TO/`, usually the server's name and the client's
    /// address.
    pub fn fetch(&self, container: &str, to: &str) -> Out {
        let url = format!("http://{to}/");
        self.exec(container, &["curl", "-sS", "--max-time", "3", &url])
    }

    /// Restarts the engine, as its service would.
    pub fn restart(&mut self) {
        self.stop();
        self.start();
    }

    /// Stops the engine, as its service would.
    pub fn stop(&mut self) {
        self.service().end(Signal::SIGTERM);
    }

    /// Kills the engine, as a crash would.
    pub fn kill9(&mut self) {
        self.service().end(Signal::SIGKILL);
    }

    /// Starts the engine again.
    pub fn start(&mut self) {
        let service = self.service();
        service.starts += 1;
        service.daemon = run(&service.host, &service.flags, service.starts);
    }

    fn service(&mut self) -> &mut Service {
        self.service.as_mut().expect("only Docker has a service")
    }
}

impl Service {
    fn start(host: &Host, flags: &[&str]) -> Self {
        let group = format!("--cgroup-parent=/{}", groups::of(host));
        let flags = flags.iter().map(|flag| (*flag).to_owned());
        let flags: Vec<String> = flags.chain([group]).collect();
        Self {
            host: host.clone(),
            daemon: run(host, &flags, 0),
            flags,
            starts: 0,
        }
    }

    fn end(&mut self, signal: Signal) {
        let pid = self.host.run(&["cat", "/run/docker.pid"]).ok();
        self.host.end(pid.parse().expect("a process id"), signal);
        self.daemon.wait(Duration::from_secs(30));
    }
}

/// Files of the image: a root directory, made on the host.
pub(crate) fn image(host: &Host) -> PathBuf {
    let root = host.dir().join("image");
    let (path, tool) = (path_text(&root), binary("lab-tool"));
    host.run(&["sh", "-ec", IMAGE, "image", &path, &tool]).ok();
    root
}

fn run(host: &Host, flags: &[String], start: usize) -> Spawned {
    let flags = flags.iter().map(String::as_str);
    let args: Vec<&str> = std::iter::once("dockerd").chain(flags).collect();
    let mut daemon = host.spawn(&format!("dockerd-{start}"), &args);
    daemon.wait_for("API listen on", Duration::from_secs(30));
    daemon
}

impl Host {
    /// Boots a new host on which podman answers at Docker's socket, as with the package
    /// podman-docker.
    pub(crate) fn boot_podman_docker(&self) {
        self.boot();
        let serve = "podman system service --time=0 unix:///run/docker.sock >/dev/null 2>&1 &";
        self.run(&["sh", "-c", serve]).ok();
        let ask = "curl -sS --retry 20 --retry-all-errors --retry-delay 1 --unix-socket /run/docker.sock http://d/_ping";
        self.run(&["sh", "-c", ask]).ok();
    }
}
