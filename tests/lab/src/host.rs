//! A host: a network namespace in which a daemon runs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::capture::Capture;
use crate::command::{Out, Spawned, lock, run_command, wait_until};
use crate::container::Container;
use crate::esp::is_over_esp;
use crate::faults::Faults;
use crate::lab::{Subnet, join};
use crate::machine::Machine;
use crate::netns::{Netns, remove};
use crate::profile::Profile;

/// Asserts that a status has no warning, apart from the one that a busy machine causes.
#[track_caller]
pub fn assert_no_warning(status: &Value) {
    let mut all = status["warning_details"].as_array().expect("a list").iter();
    assert!(all.all(|one| one["code"] == "overloaded"), "{status}");
}

/// Time limit of a command on a host.
const LIMIT: Duration = Duration::from_secs(90);

/// A host of the lab. Clones refer to the same host.
#[derive(Debug, Clone)]
pub struct Host(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    name: String,
    netns: Netns,
    subnet: Subnet,
    /// Subnet of its second uplink.
    second: OnceLock<Subnet>,
    v4: Mutex<Ipv4Addr>,
    v6: Option<Ipv6Addr>,
    dir: PathBuf,
    faults: Mutex<Faults>,
    /// Names of weft's network namespaces, including those of earlier identities.
    weft_netns: Mutex<Vec<String>>,
    has_joined: AtomicBool,
    release: Mutex<Release>,
    env: Mutex<Vec<(String, String)>>,
    machine: OnceLock<Machine>,
    profile: Profile,
    /// Idle containers of a crowded host.
    idle: OnceLock<Option<Spawned>>,
}

/// Version of weft that a host runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// 0.1.0, built by `tests/released`.
    First,
    /// 0.2.0, built by `tests/released`.
    Second,
    /// 0.3.0, built by `tests/released`.
    Third,
    /// 0.4.0, built by `tests/released`.
    Fourth,
    /// 0.5.0, built by `tests/released`.
    Fifth,
    /// 0.6.0, built by `tests/released`.
    Sixth,
    /// 0.7.0, built by `tests/released`.
    Seventh,
    /// The version of this source tree.
    #[default]
    Current,
}

impl Release {
    /// Path of one of its programs.
    pub fn binary(self, name: &str) -> String {
        match self {
            Self::First => released("0.1.0", name),
            Self::Second => released("0.2.0", name),
            Self::Third => released("0.3.0", name),
            Self::Fourth => released("0.4.0", name),
            Self::Fifth => released("0.5.0", name),
            Self::Sixth => released("0.6.0", name),
            Self::Seventh => released("0.7.0", name),
            Self::Current => binary(name),
        }
    }
}

impl Host {
    pub(crate) fn new(
        name: &str,
        netns: Netns,
        subnet: Subnet,
        (v4, v6): (Ipv4Addr, Option<Ipv6Addr>),
        lab: &Path,
        profile: &Profile,
    ) -> Self {
        let dir = lab.join(name);
        std::fs::create_dir_all(&dir)
            .unwrap_or_else(|e| panic!("can't make {}: {e}", dir.display()));
        let inner = Inner {
            name: name.to_owned(),
            netns,
            subnet,
            v4: Mutex::new(v4),
            v6,
            dir,
            second: OnceLock::new(),
            faults: Mutex::default(),
            weft_netns: Mutex::default(),
            has_joined: AtomicBool::default(),
            release: Mutex::default(),
            env: Mutex::default(),
            machine: OnceLock::new(),
            profile: profile.clone(),
            idle: OnceLock::new(),
        };
        let host = Self(Arc::new(inner));
        host.use_name_server(host.0.subnet.gateway4().into());
        host
    }

    /// Name of the host, also as a node.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    pub fn netns(&self) -> &Netns {
        &self.0.netns
    }

    /// IPv4 address on the underlay.
    pub fn v4(&self) -> Ipv4Addr {
        *lock(&self.0.v4)
    }

    /// Waits for the end of duplicate address detection, which takes up to 2 s on a new link.
    pub fn wait_for_addresses(&self) {
        wait_until("no address is tentative", 10, || {
            let tentative = self.run(&["ip", "-6", "-o", "addr", "show", "tentative"]);
            tentative.stdout.is_empty()
        });
    }

    /// Replaces its IPv4 address with the next free one, like a DHCP client with a new lease.
    pub(crate) fn renew_lease(&self) {
        let (new, _) = self.0.subnet.next();
        let gateway = self.subnet_gateway();
        let flush = ["-4", "addr", "flush", "dev", "eth0"];
        self.netns().ip(&flush).ok();
        self.netns().ip_each(&[
            format!("addr add {new}/24 dev eth0 valid_lft 600 preferred_lft 600"),
            format!("route add default via {gateway}"),
        ]);
        *lock(&self.0.v4) = new;
    }

    /// IPv6 address on the underlay. Panics behind NAT, where there is none.
    pub fn v6(&self) -> Ipv6Addr {
        self.0.v6.expect("a host behind NAT has no IPv6 address")
    }

    /// All addresses on the underlay.
    pub fn addrs(&self) -> Vec<IpAddr> {
        let v4 = IpAddr::V4(self.v4());
        std::iter::once(v4)
            .chain(self.0.v6.map(IpAddr::V6))
            .collect()
    }

    /// Address of the router on its subnet: the default gateway and, by default, the resolver.
    pub fn subnet_gateway(&self) -> Ipv4Addr {
        self.0.subnet.gateway4()
    }

    /// Directory of its files.
    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    pub fn run_dir(&self) -> PathBuf {
        self.0.dir.join("run")
    }

    pub fn state_dir(&self) -> PathBuf {
        self.0.dir.join("state")
    }

    pub fn socket(&self) -> PathBuf {
        self.run_dir().join("weft.sock")
    }

    /// Name of the router's interface to this host.
    pub fn router_interface(&self) -> String {
        format!("p-{}", self.0.name)
    }

    /// Connects a second interface to this subnet. Returns the name of the router's interface.
    pub(crate) fn connect_second(&self, subnet: &Subnet) -> String {
        let router_interface = format!("q-{}", self.0.name);
        join(self.netns(), "eth1", subnet, &router_interface);
        self.0
            .second
            .set(subnet.clone())
            .expect("a host has at most two interfaces");
        router_interface
    }

    /// Its subnets with the names of the router's interfaces.
    pub(crate) fn cables(&self) -> impl Iterator<Item = (&Subnet, String)> {
        let second = self.0.second.get();
        let second = second.map(|subnet| (subnet, format!("q-{}", self.0.name)));
        std::iter::once((self.subnet(), self.router_interface())).chain(second)
    }

    /// The machine it runs on, if it has its own processes and files.
    pub(crate) fn machine(&self) -> &OnceLock<Machine> {
        &self.0.machine
    }

    /// Makes `addr` the name server in its resolv.conf.
    pub fn use_name_server(&self, addr: IpAddr) {
        self.write_resolv_conf(&format!("nameserver {addr}\n"));
    }

    pub fn write_resolv_conf(&self, text: &str) {
        std::fs::write(self.resolv_conf(), text).expect("writing a host's resolv.conf");
    }

    pub fn run(&self, args: &[&str]) -> Out {
        self.run_with(args, &[])
    }

    /// Runs a command on the host with `input` on its standard input.
    pub fn run_with(&self, args: &[&str], input: &[u8]) -> Out {
        run_command(&self.enter(args), &self.env(), input, LIMIT)
    }

    /// Runs a command on the host with additional environment variables.
    pub fn run_env(&self, env: &[(&str, &str)], args: &[&str], input: &[u8]) -> Out {
        let mut all = self.env();
        all.extend(env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())));
        run_command(&self.enter(args), &all, input, LIMIT)
    }

    /// Starts a background process on the host. `name` is the name of its log.
    pub fn spawn(&self, name: &str, args: &[&str]) -> Spawned {
        Spawned::start(&self.enter(args), &self.env(), &self.0.dir.join(name))
    }

    /// Sets an environment variable for all further commands and daemons.
    pub fn set_env(&self, name: &str, value: &str) {
        lock(&self.0.env).push((name.to_owned(), value.to_owned()));
    }

    /// Runs `lab-tool` on the host.
    pub fn tool(&self, args: &[&str]) -> Out {
        let tool = binary("lab-tool");
        self.run(&[&[tool.as_str()], args].concat())
    }

    /// Starts `lab-tool` in the background.
    pub fn spawn_tool(&self, name: &str, args: &[&str]) -> Spawned {
        let tool = binary("lab-tool");
        self.spawn(name, &[&[tool.as_str()], args].concat())
            .once_listening(args)
    }

    /// Replaces its programs with those of a release. Running ones continue.
    pub fn install(&self, release: Release) {
        *lock(&self.0.release) = release;
    }

    /// Path of a program of its release.
    pub fn program(&self, name: &str) -> String {
        lock(&self.0.release).binary(name)
    }

    /// Runs `weft` with this host's directories.
    pub fn weft(&self, args: &[&str]) -> Out {
        self.weft_with(args, &[])
    }

    /// Runs `weft` with `input` on its standard input.
    pub fn weft_with(&self, args: &[&str], input: &[u8]) -> Out {
        let weft = self.program("weft");
        self.run_with(&[&[weft.as_str()], args].concat(), input)
    }

    /// Runs a command line that weft has printed, in a shell in the host's directory.
    pub fn paste(&self, command: &str) -> Out {
        let weft = self.program("weft");
        let programs = Path::new(&weft).parent().unwrap_or(Path::new("/"));
        let line = format!(
            "PATH={}:$PATH; cd {}; {command}",
            programs.display(),
            self.dir().display()
        );
        self.run(&["sh", "-ec", &line])
    }

    /// Runs `weft up` in the background, as users do. Panics unless it succeeds.
    pub fn up(&self, flags: &[&str]) {
        self.up_with(flags, &[]).ok();
    }

    /// Runs `weft up`, whatever its result. ESP is off unless the test or `WEFT_LAB_ESP` sets it,
    /// because it depends on the kernel and its speed.
    pub fn up_with(&self, flags: &[&str], input: &[u8]) -> Out {
        let mut args = vec!["up"];
        args.extend(flags);
        let esp = if is_over_esp() { "always" } else { "never" };
        for usual in [["--name", self.name()], ["--esp", esp]] {
            if !flags.contains(&usual[0]) {
                args.extend(usual);
            }
        }
        let out = self.weft_with(&args, input);
        if let Some(netns) = out.is_ok().then(|| self.netns().weft_netns()).flatten() {
            lock(&self.0.weft_netns).push(netns);
            self.0.idle.get_or_init(|| self.0.profile.crowd(self));
        }
        if out.is_ok() && flags.contains(&"--join") {
            self.0.has_joined.store(true, Ordering::Relaxed);
        }
        out
    }

    /// Returns whether it has ever joined another host's cluster.
    pub(crate) fn has_joined(&self) -> bool {
        self.0.has_joined.load(Ordering::Relaxed)
    }

    /// Joins the cluster of `other` with a new invitation.
    pub fn join(&self, other: &Host) {
        let token = other.token(&[]);
        self.join_with(&token).ok();
    }

    /// Runs `weft up --join -` with this token on the standard input.
    pub fn join_with(&self, token: &str) -> Out {
        self.up_with(&["--join", "-"], token.as_bytes())
    }

    /// Runs `weft token`.
    pub fn token(&self, flags: &[&str]) -> String {
        self.weft(&[&["token"], flags].concat()).ok()
    }

    /// Parses `weft status --json`.
    pub fn status(&self) -> Value {
        self.weft(&["status", "--json"]).json()
    }

    /// Parses `weft peers --json`. Returns no rows while the daemon does not answer.
    pub fn peers(&self) -> Vec<Value> {
        let out = self.weft(&["peers", "--json"]);
        let rows = out.is_ok().then(|| out.json());
        let rows = rows.as_ref().and_then(Value::as_array);
        rows.cloned().unwrap_or_default()
    }

    /// Row of the peer with this name; null while there is none.
    pub fn peer(&self, name: &str) -> Value {
        let mut rows = self.peers().into_iter();
        rows.find(|row| row["name"] == name).unwrap_or_default()
    }

    /// Row of the only peer; null while there is none.
    pub fn only_peer(&self) -> Value {
        self.peers().into_iter().next().unwrap_or_default()
    }

    /// Packets that took the fast path, by `tx_packets` or `rx_packets`. `None` if the fast path
    /// reaches no peer.
    pub fn fast_path(&self, which: &str) -> Option<u64> {
        let rows = self.peers();
        let installed = rows
            .iter()
            .filter_map(|row| row["fast_path"][which].as_u64());
        installed.reduce(|one, other| one + other)
    }

    /// Runs `weft ready --json` until the daemon answers. The command waits less than a second,
    /// which a busy machine may exceed.
    pub fn readiness(&self, flags: &[&str]) -> (i32, Value) {
        let mut last = (0, Value::Null);
        wait_until("the daemon says whether it is ready", 30, || {
            let out = self.weft(&[&["ready", "--json"], flags].concat());
            last = (out.code, serde_json::from_str(&out.stdout).expect("JSON"));
            last.1["code"] != "not-answering"
        });
        last
    }

    /// Number of nodes it sees alive; 0 while the daemon does not answer.
    pub fn alive(&self) -> usize {
        let out = self.weft(&["status", "--json"]);
        if !out.is_ok() {
            return 0;
        }
        out.json()["nodes_alive"]
            .as_u64()
            .and_then(|n| usize::try_from(n).ok())
            .unwrap_or(0)
    }

    pub fn daemon_pid(&self) -> u32 {
        let pid = self.status()["pid"]
            .as_u64()
            .expect("status names the daemon's process");
        u32::try_from(pid).expect("a process id")
    }

    /// Overlay address of the host itself.
    pub fn overlay_ip(&self) -> Ipv4Addr {
        let status = self.status();
        let ip = status["host_ip"]
            .as_str()
            .unwrap_or_else(|| panic!("no host address in {status}"));
        ip.parse().expect("status prints an address")
    }

    /// Kills the daemon with SIGKILL and waits until it has ended.
    pub fn kill9(&self) {
        self.end(self.daemon_pid(), Signal::SIGKILL);
    }

    /// Starts a container with `weft run` that serves port 80 with `lab-tool serve`. Its names are
    /// `name` and `also`.
    pub fn serve(&self, name: &str, also: &[&str]) -> Container {
        let mut flags = Vec::new();
        also.iter().for_each(|n| flags.extend(["--name", n]));
        Container::serve(self, name, &flags)
    }

    /// The same with further flags for `weft run`.
    pub fn serve_with(&self, name: &str, flags: &[&str]) -> Container {
        Container::serve(self, name, flags)
    }

    /// The same in a network. Waits until the host knows the network, because another host may have
    /// just created it.
    pub fn serve_in(&self, network: &str, name: &str) -> Container {
        wait_until(&format!("{} knows {network}", self.name()), 20, || {
            self.network(network).is_some()
        });
        self.serve_with(name, &["--network", network])
    }

    /// A network's row in `weft network ls`, if the host knows it.
    pub fn network(&self, name: &str) -> Option<Value> {
        let rows = self.weft(&["network", "ls", "--json"]).json();
        let mut rows = rows.as_array().into_iter().flatten();
        rows.find(|row| row["name"] == name).cloned()
    }

    /// Captures packets at the router's end of its cable.
    pub fn capture(&self, name: &str) -> Capture {
        Capture::start(
            &self.0.subnet.netns,
            &self.router_interface(),
            &self.0.dir.join(format!("{name}.pcap")),
        )
    }

    /// The daemon's log so far.
    pub fn log(&self) -> String {
        if self.is_managed() {
            let journal = ["journalctl", "--unit", "weft", "--output", "cat"];
            return self.run(&journal).stdout;
        }
        let bytes = std::fs::read(self.run_dir().join("weft.log")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Output for the report of a failed scenario.
    pub fn report(&self) -> String {
        let say = |args: &[&str]| {
            let out = self.weft(args);
            format!("$ weft {}\n{}{}", args.join(" "), out.stdout, out.stderr)
        };
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(40)..].join("\n");
        let parts = [
            &["status"] as &[&str],
            &["peers"],
            &["node", "ls"],
            &["ps"],
            &["service", "ls"],
        ]
        .map(say);
        format!(
            "-- host {} ({:?})\n{}-- log\n{tail}\n",
            self.name(),
            self.addrs(),
            parts.concat()
        )
    }

    fn is_managed(&self) -> bool {
        self.0.machine.get().is_some_and(Machine::is_managed)
    }

    pub(crate) fn enter(&self, args: &[&str]) -> Vec<String> {
        if let Some(machine) = self.0.machine.get() {
            return machine.enter(args);
        }
        self.enter_network(args)
    }

    /// Like [`Self::spawn`], with this machine's own files even if the host has booted others.
    pub fn spawn_in_network(&self, name: &str, args: &[&str]) -> Spawned {
        Spawned::start(
            &self.enter_network(args),
            &self.env(),
            &self.0.dir.join(name),
        )
    }

    fn enter_network(&self, args: &[&str]) -> Vec<String> {
        let own = [self.0.netns.path(), path_text(&self.resolv_conf())];
        let enter = [binary("lab-tool"), "enter".to_owned()];
        let argv = args.iter().map(|word| (*word).to_owned());
        enter.into_iter().chain(own).chain(argv).collect()
    }

    pub(crate) fn env(&self) -> Vec<(String, String)> {
        let mut env = self.clock_env();
        // The service unit uses the default directories.
        if !self.is_managed() {
            env.extend([
                ("WEFT_RUN_DIR".to_owned(), path_text(&self.run_dir())),
                ("WEFT_STATE_DIR".to_owned(), path_text(&self.state_dir())),
            ]);
        }
        env.extend(lock(&self.0.env).iter().cloned());
        env
    }

    pub fn subnet(&self) -> &Subnet {
        &self.0.subnet
    }

    pub(crate) fn faults(&self) -> MutexGuard<'_, Faults> {
        lock(&self.0.faults)
    }

    /// Creates a service for port 80 of the containers of this name, published on port 8080 of
    /// every host.
    pub fn publish(&self, name: &str) {
        let create = ["service", "create", name, "--port", "80"];
        self.weft(&[&create[..], &["--publish", "8080:80"]].concat())
            .ok();
    }

    pub fn publish_web(&self) {
        self.publish("web");
    }

    /// Removes weft's network namespaces, including those of earlier identities.
    pub(crate) fn remove_weft_netns(&self) {
        lock(&self.0.weft_netns).iter().for_each(|n| remove(n));
    }

    pub(crate) fn resolv_conf(&self) -> PathBuf {
        self.0.dir.join("resolv.conf")
    }
}

/// As text for command lines.
pub(crate) fn path_text(path: &Path) -> String {
    let text = path.to_str().expect("the lab's paths are text");
    text.to_owned()
}

/// Path of a program of this project: in `WEFT_BIN_DIR`, or where cargo put it (two levels above
/// the running test).
pub(crate) fn binary(name: &str) -> String {
    let dir = std::env::var_os("WEFT_BIN_DIR").map_or_else(|| above_the_test(2), PathBuf::from);
    // Its commands run elsewhere.
    let dir = std::path::absolute(&dir).unwrap_or(dir);
    program_in(&dir, name, "tests/run, or cargo build --workspace")
}

/// Path of a program of an earlier release, beside cargo's build directories.
fn released(version: &str, name: &str) -> String {
    let exe = std::env::current_exe().expect("a running program has a path");
    let mut beside = exe
        .ancestors()
        .skip(1)
        .map(|dir| dir.join("released").join(version));
    let dir = beside.find(|dir| dir.exists()).unwrap_or_default();
    program_in(&dir, name, "tests/released")
}

pub(crate) fn above_the_test(levels: usize) -> PathBuf {
    let exe = std::env::current_exe().expect("a running test has a path");
    // The benchmark is a program, which lies one level above the tests.
    let is_test = exe.parent().is_some_and(|dir| dir.ends_with("deps"));
    let dir = exe.ancestors().nth(levels - usize::from(!is_test));
    dir.expect("cargo runs tests in target/<profile>/deps")
        .to_owned()
}

fn program_in(dir: &Path, name: &str, builder: &str) -> String {
    let path = dir.join(name);
    assert!(
        path.exists(),
        "{} is not built: run {builder}",
        path.display()
    );
    path.into_os_string()
        .into_string()
        .expect("the build directory's path is text")
}

impl Host {
    /// Path of a file that a step of `tests/run` has put below `target/tools`.
    pub fn downloaded(path: &str) -> String {
        program_in(&above_the_test(3).join("tools"), path, "tests/run stacks")
    }

    /// The same as text for command lines.
    pub fn binary(name: &str) -> String {
        binary(name)
    }
}
