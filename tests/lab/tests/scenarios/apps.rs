//! Servers from Debian's packages, unmodified, that find each other by name: they work on while
//! containers and hosts fail.
//!
//! Three hosts run one container each of every server that the application consists of. On a fourth
//! host a client repeats one request, and the longest time without a successful one is measured for
//! each fault.

mod discovery;
mod etcd;
mod haproxy;
mod mariadb;
mod nginx;
mod postgres;
mod rabbitmq;
mod redis;
mod sip;

use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use weft_lab::{Container, Host, Lab, signal};

/// How long hosts are separated.
const SPLIT: Duration = Duration::from_secs(20);

/// Servers with one container on each host: `NAME-1` to `NAME-3`, which share the name `NAME`.
struct Server {
    name: &'static str,
    /// Shell commands that end in the server with `$n` as its number. Its files belong into the
    /// current directory.
    command: &'static str,
}

struct App {
    servers: &'static [Server],
    /// Shell commands that succeed once the application has done something for a client.
    request: &'static str,
    longest_gaps: Gaps,
}

/// For how many seconds clients get no answer at most, on a machine at rest.
#[derive(Debug, Default)]
struct Gaps {
    /// weft restarts on all hosts, one after the other.
    weft_restarts: u64,
    /// The containers on the first host are killed, and start again.
    containers_restart: u64,
    /// The third host is cut off from the others and comes back.
    split: u64,
    /// The second host dies.
    host_dies: u64,
}

/// An application that runs, and a client of it.
struct Site {
    client: Container,
    containers: [Vec<Container>; 3],
    hosts: [Host; 3],
    app: &'static App,
    name: &'static str,
    /// Shell commands that succeed once the servers have recovered from a fault, if no health check
    /// shows this.
    recovered: Option<&'static str>,
    lab: Lab,
}

impl Site {
    fn start(name: &'static str, app: &'static App) -> Self {
        let lab = Lab::new(name);
        let subnet = lab.subnet("a");
        let all = ["h1", "h2", "h3", "h4"].map(|name| lab.host(name, &subnet));
        lab.cluster(&all);
        let [h1, h2, h3, outside] = all;
        let hosts = [h1, h2, h3];
        let containers = [1, 2, 3].map(|n| app.start(n, &hosts[n - 1]));
        let request = outside.dir().join("request.sh");
        fs::write(&request, app.request).unwrap();
        let repeated = format!(
            "echo ready; while :; do timeout 5 sh -e {} >&2 && date +%s%3N || sleep 0.05; done",
            request.display()
        );
        let client = Container::start(&outside, "client", &[], &["sh", "-c", &repeated]);
        let site = Self {
            client,
            containers,
            hosts,
            app,
            name,
            recovered: None,
            lab,
        };
        site.wait_for_answers();
        site
    }

    /// When the client got its answers, in milliseconds.
    fn answers(&self) -> Vec<u64> {
        let output = self.client.server_log();
        output
            .lines()
            .filter_map(|line| line.parse().ok())
            .collect()
    }

    fn wait_for_answers(&self) {
        let enough = self.answers().len() + 5;
        let answered = || self.answers().len() >= enough;
        self.lab.wait("the client gets answers", 60, answered);
    }

    /// Waits until all servers behind a service pass its health check: one that still catches up
    /// can't replace another.
    fn wait_for_backends(&self) {
        self.lab.wait("all backends are ready", 60, || {
            let services = self.hosts[0].weft(&["service", "ls", "--json"]).json();
            let services = services.as_array().into_iter().flatten();
            let is_ready = |service: &Value| {
                let states = service["states"].as_array().into_iter().flatten();
                states.filter(|state| state["state"] == "ready").count() == self.hosts.len()
            };
            services.into_iter().all(is_ready)
        });
    }

    /// The longest time without an answer, from the beginning of the fault until the client is
    /// served again.
    fn gap(&mut self, fault: impl FnOnce(&mut Self)) -> u64 {
        self.wait_for_backends();
        if let Some(check) = self.recovered {
            self.lab.wait("the servers have recovered", 60, || {
                self.client
                    .run(&["timeout", "10", "sh", "-ec", check])
                    .is_ok()
            });
        }
        let before = self.answers().len() - 1;
        fault(self);
        self.wait_for_answers();
        let answers = self.answers();
        let gaps = answers[before..].windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or_default().div_ceil(1000)
    }

    /// The application bears all that happens to containers and hosts.
    fn endures(&mut self) {
        let gaps = Gaps {
            weft_restarts: self.gap(|site| {
                for host in &site.hosts {
                    host.weft(&["restart"]).ok();
                }
            }),
            containers_restart: self.gap(|site| {
                for container in std::mem::take(&mut site.containers[0]) {
                    signal(container.pid(), Signal::SIGKILL);
                    container.stop();
                }
                site.containers[0] = site.app.start(1, &site.hosts[0]);
            }),
            split: self.gap(|site| {
                site.hosts[2].isolate();
                std::thread::sleep(SPLIT);
                site.hosts[2].reconnect();
                site.lab.wait("all hosts see each other", 60, || {
                    site.hosts.iter().all(|host| host.alive() == 4)
                });
            }),
            host_dies: self.gap(|site| {
                site.hosts[1].isolate();
                site.hosts[1].kill9();
                let dead = std::mem::take(&mut site.containers[1]);
                dead.iter()
                    .for_each(|one| signal(one.pid(), Signal::SIGKILL));
            }),
        };
        let reported = format!("{}: {gaps:?}", self.name);
        println!("{reported}");
        let limits = &self.app.longest_gaps;
        // A busy machine needs several times as long.
        let within = |gap: u64, limit: u64| gap <= limit * 6;
        assert!(
            within(gaps.weft_restarts, limits.weft_restarts),
            "{reported}"
        );
        let restarted = within(gaps.containers_restart, limits.containers_restart);
        assert!(restarted, "{reported}");
        assert!(within(gaps.split, limits.split), "{reported}");
        assert!(within(gaps.host_dies, limits.host_dies), "{reported}");
    }
}

impl App {
    fn start(&self, number: usize, host: &Host) -> Vec<Container> {
        let servers = self.servers.iter();
        servers.map(|server| server.start(number, host)).collect()
    }
}

impl Server {
    fn start(&self, number: usize, host: &Host) -> Container {
        let name = format!("{}-{number}", self.name);
        let dir = host.dir().join(&name);
        fs::create_dir_all(&dir).unwrap();
        let script = format!(
            "cd {}\nn={number}\necho ready\n{}",
            dir.display(),
            self.command
        );
        // Its helpers end with it, as in any container.
        let contained = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
        let command = [&contained[..], &["sh", "-ec", &script]].concat();
        Container::start(host, &name, &["--name", self.name], &command)
    }
}
