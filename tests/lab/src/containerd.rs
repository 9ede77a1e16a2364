//! containerd on a host of the lab, controlled by its own client `ctr`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::command::{Out, Spawned};
use crate::groups;
use crate::host::{Host, path_text};

/// Its containers have the same image as those of an [`Engine`](crate::Engine), and end with the
/// lab.
#[derive(Debug)]
pub struct Containerd {
    host: Host,
    root: String,
    /// Each command in a container needs its own id.
    commands: AtomicUsize,
    _daemon: Spawned,
}

impl Containerd {
    pub fn start(host: &Host) -> Self {
        host.boot();
        let mut daemon = host.spawn("containerd", &["containerd"]);
        daemon.wait_for("successfully booted", Duration::from_secs(30));
        Self {
            root: path_text(&crate::engine::image(host)),
            host: host.clone(),
            commands: AtomicUsize::default(),
            _daemon: daemon,
        }
    }

    /// Runs `ctr`.
    pub fn run(&self, args: &[&str]) -> Out {
        self.host.run(&[&["ctr"], args].concat())
    }

    /// Starts a container that serves port 80 and puts its name into its answers. `flags` are for
    /// `ctr run`.
    pub fn serve(&self, name: &str, flags: &[&str]) -> Out {
        let group = format!("/{}/{name}", groups::of(&self.host));
        let run = ["run", "--detach", "--env", "PATH=/bin", "--cgroup", &group];
        // The default weight needs a CPU controller, which cgroup v1 can have taken.
        let image = ["--cpu-shares=0", "--rootfs", &self.root, name];
        let serve = ["lab-tool", "serve", "--name", name, "--port", "80"];
        self.run(&[&run[..], flags, &image, &serve].concat())
    }

    pub fn exec(&self, container: &str, args: &[&str]) -> Out {
        let id = self.commands.fetch_add(1, Ordering::Relaxed).to_string();
        self.run(&[&["task", "exec", "--exec-id", &id, container], args].concat())
    }

    /// Stops and removes a container.
    pub fn remove(&self, container: &str) {
        for end in [
            &["task", "kill", "--signal", "KILL"][..],
            &["task", "delete", "--force"],
            &["container", "delete"],
        ] {
            self.run(&[end, &[container]].concat()).ok();
        }
    }
}
