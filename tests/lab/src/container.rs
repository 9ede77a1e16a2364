//! A container made by `weft run`: a process in its own network namespace.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::command::{Out, Spawned, run_command, wait_until};
use crate::host::{Host, binary};
use crate::lab::has_ipv6;

const LIMIT: Duration = Duration::from_secs(90);

/// A process under `weft run`, which ends when this is dropped.
#[derive(Debug)]
pub struct Container {
    name: String,
    weft: Spawned,
    pid: u32,
    ip: Ipv4Addr,
    /// `None` if the kernel has no IPv6.
    ip6: Option<Ipv6Addr>,
}

impl Container {
    pub(crate) fn serve(host: &Host, name: &str, flags: &[&str]) -> Self {
        let tool = binary("lab-tool");
        Self::start(
            host,
            name,
            flags,
            &[&tool, "serve", "--name", name, "--port", "80"],
        )
    }

    /// A container that receives the data of [`Self::uploads`]. `flags` are for `weft run`.
    pub fn drain(host: &Host, name: &str, flags: &[&str]) -> Self {
        Self::start(host, name, flags, &[&binary("lab-tool"), "drain", "80"])
    }

    /// Runs `weft run --name NAME FLAGS -- COMMAND`. The command must print `ready`.
    pub fn start(host: &Host, name: &str, flags: &[&str], command: &[&str]) -> Self {
        let weft = host.program("weft");
        let mut args = vec![weft.as_str(), "run", "--name", name];
        args.extend(flags);
        args.push("--");
        args.extend(command);
        let mut weft = host.spawn(&format!("run-{name}"), &args);
        weft.wait_for("ready", Duration::from_secs(30));
        let pid = inner_process(weft.pid());
        let addrs = in_namespace(pid, &["ip", "-j", "addr", "show", "dev", "eth0"], &[]).json();
        let ip6 = has_ipv6().then(|| address(&addrs, "inet6"));
        Self {
            name: name.to_owned(),
            weft,
            pid,
            ip: address(&addrs, "inet").parse().expect("an IPv4 address"),
            ip6: ip6.map(|ip| ip.parse().expect("an IPv6 address")),
        }
    }

    /// Sends `count` pings, and returns the numbers of those without a reply. `flags` include the
    /// destination.
    ///
    /// ping's own count of losses is useless on a busy machine: without a deadline, it waits only
    /// two round trips for the last reply. With one it sends until it has enough replies, so the
    /// sequence numbers show the losses.
    pub fn lost_pings(&self, count: u32, flags: &[&str]) -> Vec<u32> {
        let out = self.run(
            &[
                &[
                    "ping",
                    "-n",
                    &format!("-w{}", 5 + count / 10),
                    &format!("-c{}", count + 3),
                ],
                flags,
            ]
            .concat(),
        );
        (1..=count)
            .filter(|n| !out.stdout.contains(&format!("icmp_seq={n} ttl=")))
            .collect()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// Overlay IPv6 address. Panics if the kernel has no IPv6.
    pub fn ip6(&self) -> Ipv6Addr {
        self.ip6.expect("no container has one here")
    }

    /// Process id of the container's process.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Process id of `weft run`.
    pub fn weft_run(&mut self) -> &mut Spawned {
        &mut self.weft
    }

    pub fn run(&self, args: &[&str]) -> Out {
        in_namespace(self.pid, args, &[])
    }

    /// Runs `lab-tool` in the container.
    pub fn tool(&self, args: &[&str]) -> Out {
        let tool = binary("lab-tool");
        self.run(&[&[tool.as_str()], args].concat())
    }

    /// Sends one request to `to` (address and port). The answer is `NAME CLIENT PORT text`.
    pub fn ask(&self, proto: &str, to: &str) -> Out {
        self.tool(&["ask", proto, to])
    }

    /// Starts `lab-tool` in the container, with its log in `host`'s directory.
    pub fn spawn_tool(&self, host: &Host, name: &str, args: &[&str]) -> Spawned {
        let tool = binary("lab-tool");
        self.spawn(host, name, &[&[tool.as_str()], args].concat())
            .once_listening(args)
    }

    /// Starts a command in the container, with its log in `host`'s directory.
    pub fn spawn(&self, host: &Host, name: &str, args: &[&str]) -> Spawned {
        Spawned::start(&enter(self.pid, args), &[], &host.dir().join(name))
    }

    /// Does `target` answer a ping within a few seconds?
    pub fn pings(&self, target: &str) -> bool {
        self.run(&["ping", "-c1", "-w3", target]).is_ok()
    }

    /// Clears the path MTUs that its kernel has learnt from errors, and keeps for ten minutes.
    pub fn forget_path_mtus(&self) {
        self.run(&["ip", "route", "flush", "cache"]).ok();
    }

    /// Can it download this many bytes, unchanged, from the web server of `other` within a minute?
    pub fn fetches(&self, other: &Container, bytes: u64) -> bool {
        let url = format!("http://{}/bytes/{bytes}", other.ip());
        let out = self.run(&[
            "curl",
            "-sS",
            "--max-time",
            "60",
            "-o",
            "/dev/null",
            "-w",
            "%{size_download}",
            &url,
        ]);
        out.is_ok() && out.stdout.trim() == bytes.to_string()
    }

    /// Sends this many MiB to the [`Self::drain`] at an address. Panics unless they arrive
    /// unchanged.
    #[track_caller]
    pub fn uploads(&self, to: impl Into<IpAddr>, mib: u64) {
        let to = SocketAddr::new(to.into(), 80).to_string();
        let output = self.tool(&["pour", &to, &mib.to_string()]).ok();
        assert_eq!(output, format!("{} bytes, whole", mib << 20), "{to}");
    }

    /// Number of its established TCP connections.
    pub fn connections(&self) -> usize {
        self.run(&["ss", "-Htn", "state", "established"])
            .ok()
            .lines()
            .count()
    }

    /// Requests that the container's server has logged.
    pub fn server_log(&self) -> String {
        self.weft.stdout()
    }

    /// Ends the container as Ctrl-C would, and waits for `weft run` to end.
    pub fn stop(mut self) -> i32 {
        self.weft.signal(Signal::SIGTERM);
        self.weft.wait(Duration::from_secs(15))
    }
}

fn in_namespace(pid: u32, args: &[&str], input: &[u8]) -> Out {
    run_command(&enter(pid, args), &[], input, LIMIT)
}

fn enter(pid: u32, args: &[&str]) -> Vec<String> {
    let target = format!("--target={pid}");
    let enter = ["nsenter", &target, "--net", "--mount"];
    enter.iter().chain(args).map(|a| (*a).to_owned()).collect()
}

/// Finds the descendant of `weft run` that is in another network namespace.
fn inner_process(weft_run: u32) -> u32 {
    let outer = net_of(weft_run);
    let mut inner = None;
    wait_until("`weft run` has a process in another namespace", 10, || {
        let mut all = descendants(weft_run).into_iter();
        inner = all.find(|pid| net_of(*pid).is_some_and(|net| Some(net) != outer));
        inner.is_some()
    });
    inner.expect("it was just found")
}

fn net_of(pid: u32) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()
}

fn descendants(pid: u32) -> Vec<u32> {
    let mut all = Vec::new();
    let mut open = vec![pid];
    while let Some(parent) = open.pop() {
        let children = children(parent);
        all.extend(&children);
        open.extend(children);
    }
    all
}

fn children(pid: u32) -> Vec<u32> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let texts = threads.filter_map(|t| std::fs::read_to_string(t.path().join("children")).ok());
    texts
        .flat_map(|t| {
            t.split_whitespace()
                .filter_map(|p| p.parse().ok())
                .collect::<Vec<u32>>()
        })
        .collect()
}

fn address(links: &Value, family: &str) -> String {
    let infos = links
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|l| l["addr_info"].as_array())
        .flatten();
    let mut global = infos.filter(|i| i["family"] == family && i["scope"] == "global");
    let found = global.next().and_then(|i| i["local"].as_str());
    found
        .unwrap_or_else(|| panic!("no global {family} address in {links}"))
        .to_owned()
}
