//! Two containers on two hosts, and the tunnel between them.

use std::any::Any;
use std::fs::File;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use weft_lab::{Host, Lab, Netns, Out, Spawned, run_command};

/// Time limit of a command.
const LIMIT: Duration = Duration::from_secs(120);
/// Port for connections that are opened one after the other.
pub(crate) const VISITED: &str = "80";
/// Port on which datagrams are counted.
pub(crate) const COUNTED: &str = "81";
/// Port on which requests are answered.
pub(crate) const ECHO: &str = "82";
/// Port of a second iperf3, which serves one client at a time.
pub(crate) const BESIDE: &str = "83";
/// Prefix of the containers' networks, for tunnels other than weft.
pub(crate) const NEAR: &str = "10.99.1";
const FAR: &str = "10.99.2";

/// A container in which commands run.
pub(crate) struct End {
    enter: Vec<String>,
}

impl End {
    /// Namespaces of this process.
    pub(crate) fn of_process(pid: u32) -> Self {
        let enter = vec![
            "nsenter".to_owned(),
            format!("--target={pid}"),
            "--net".to_owned(),
        ];
        Self { enter }
    }

    pub(crate) fn of_netns(netns: &Netns) -> Self {
        let enter = vec!["nsenter".to_owned(), format!("--net={}", netns.path())];
        Self { enter }
    }

    fn argv(&self, args: &[&str]) -> Vec<String> {
        let args = args.iter().map(|arg| (*arg).to_owned());
        self.enter.iter().cloned().chain(args).collect()
    }

    /// Starts a command, with its output in files at `log`.
    pub(crate) fn spawn(&self, args: &[&str], log: &Path) -> Spawned {
        Spawned::start(&self.argv(args), &[], log)
    }

    /// Runs a command.
    pub(crate) fn run(&self, args: &[&str]) -> Out {
        run_command(&self.argv(args), &[], &[], LIMIT)
    }
}

/// Runs `work` on a thread in this network namespace.
pub(crate) fn thread_in<T: Send + 'static>(
    netns: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let netns = File::open(netns).expect("the namespace is there");
    std::thread::spawn(move || {
        setns(netns, CloneFlags::CLONE_NEWNET).expect("the lab runs as root");
        run()
    })
}

/// Everything that one candidate needs. Dropping this removes all of it.
pub(crate) struct Pair {
    pub(crate) near: End,
    /// Address of the far container.
    pub(crate) address: String,
    /// Answers requests in the far container.
    pub(crate) echo: Spawned,
    /// Its other servers.
    _servers: [Spawned; 4],
    /// Processes and devices, dropped before the lab.
    pub(crate) parts: Vec<Box<dyn Any + Send + Sync>>,
    pub(crate) hosts: [Host; 2],
    pub(crate) lab: Lab,
}

impl Pair {
    /// Takes two containers that reach each other, and starts the servers in the far one.
    pub(crate) fn new(
        lab: Lab,
        hosts: [Host; 2],
        ends: [End; 2],
        address: String,
        parts: Vec<Box<dyn Any + Send + Sync>>,
    ) -> Self {
        let [near, far] = ends;
        let serve = |name: &str, argv: &[&str], ready: &str| {
            let mut server = far.spawn(argv, &lab.dir().join(name));
            server.wait_for(ready, Duration::from_secs(10));
            server
        };
        let tool = Host::binary("lab-tool");
        let echo = serve("echo", &[&tool, "echo", ECHO], "ready");
        let servers = [
            serve(
                "iperf3",
                &["iperf3", "--server", "--forceflush"],
                "Server listening",
            ),
            serve(
                "beside",
                &["iperf3", "--server", "--forceflush", "--port", BESIDE],
                "Server listening",
            ),
            serve("visited", &[&tool, "host", VISITED], "ready"),
            serve("counted", &[&tool, "take-runs", COUNTED], "ready"),
        ];
        lab.wait("the containers reach each other", 30, || {
            near.run(&["ping", "-c1", "-W1", &address]).is_ok()
        });
        Self {
            near,
            address,
            echo,
            _servers: servers,
            parts,
            hosts,
            lab,
        }
    }
}

/// Two hosts on one subnet, each with a container behind a veth pair that the host routes to: as
/// with Docker, but without address translation.
pub(crate) struct Testbed {
    pub(crate) lab: Lab,
    pub(crate) hosts: [Host; 2],
    ends: [End; 2],
}

impl Testbed {
    pub(crate) fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let wire = lab.subnet("a");
        let hosts = ["h1", "h2"].map(|name| lab.host(name, &wire));
        let ends = [(&hosts[0], NEAR), (&hosts[1], FAR)]
            .map(|(host, network)| container(&lab, host, network));
        Self { lab, hosts, ends }
    }

    /// Each host with the other one, and the prefix of the other's containers.
    pub(crate) fn sides(&self) -> [(&Host, &Host, String); 2] {
        let [one, other] = &self.hosts;
        [
            (one, other, format!("{FAR}.0/24")),
            (other, one, format!("{NEAR}.0/24")),
        ]
    }

    /// Completes the pair with its tunnel, which `parts` keep running.
    pub(crate) fn finish(self, parts: Vec<Box<dyn Any + Send + Sync>>) -> Pair {
        Pair::new(self.lab, self.hosts, self.ends, format!("{FAR}.2"), parts)
    }
}

/// A container of a host that routes to it. The host has the network's first address.
pub(crate) fn container(lab: &Lab, host: &Host, network: &str) -> End {
    let netns = lab.netns(&format!("c-{}", host.name()));
    let (here, inside) = (format!("{network}.1/24"), format!("{network}.2/24"));
    let peer = ["peer", "name", "eth0", "netns", netns.name()];
    let add = ["link", "add", "c0", "type", "veth"];
    host.netns().ip(&[&add[..], &peer[..]].concat()).ok();
    host.netns().ip(&["addr", "add", &here, "dev", "c0"]).ok();
    host.netns().ip(&["link", "set", "c0", "up"]).ok();
    host.netns().sysctl("net.ipv4.ip_forward", "1");
    netns.ip(&["addr", "add", &inside, "dev", "eth0"]).ok();
    netns.ip(&["link", "set", "eth0", "up"]).ok();
    let gateway = format!("{network}.1");
    netns.ip(&["route", "add", "default", "via", &gateway]).ok();
    End::of_netns(&netns)
}
