//! Name servers of a host, queried by a container there, for names of their own and for cached
//! external names.

use std::any::Any;
use std::fmt::Write;

use weft_lab::{Container, Host, Lab, Spawned};

use crate::contest::Options;
use crate::measure::{Row, Value, cpu};
use crate::pair::{End, NEAR, container};
use crate::report::{self, Rank, Results};

/// Number of names of each kind.
const NAMES: usize = 500;
/// Address of the server for external names, on the host's loopback.
const UPSTREAM: &str = "127.0.0.1";
/// Query rate for the latency measurement, low enough for all servers.
const CALM: &str = "2000";
/// A name server to compare.
struct Server {
    name: &'static str,
    rank: Rank,
    make: fn() -> Scene,
}

const SERVERS: [Server; 4] = [
    Server {
        name: "weft",
        rank: Rank::Ours,
        make: || weft(),
    },
    Server {
        name: "dnsmasq",
        rank: Rank::Peer,
        make: || beside("names-dnsmasq", dnsmasq),
    },
    Server {
        name: "unbound",
        rank: Rank::Peer,
        make: || beside("names-unbound", unbound),
    },
    Server {
        name: "aardvark-dns",
        rank: Rank::Peer,
        make: || beside("names-aardvark", aardvark),
    },
];
const ROWS: [Row; 4] = [
    Row {
        title: "own names, thousand queries per CPU second",
        more_is_better: true,
    },
    Row {
        title: "own names, 99th percentile at 2,000 queries/s, ms",
        more_is_better: false,
    },
    Row {
        title: "cached external names, thousand queries per CPU second",
        more_is_better: true,
    },
    Row {
        title: "cached external names, 99th percentile at 2,000 queries/s, ms",
        more_is_better: false,
    },
];
const ABOUT: &str = "\
Name servers on a host, queried by a container there (dnsperf) for 500 names of each kind. CPU time is the server's own.
`aardvark-dns` is podman's name server, which has no cache.";

/// A server, and a container that queries it.
struct Scene {
    client: End,
    address: String,
    pid: u32,
    own: String,
    others: String,
    _parts: Vec<Box<dyn Any>>,
    _lab: Lab,
}

/// Returns the section's text.
pub(crate) fn measure(options: &Options) -> String {
    let mut scenes: Vec<Scene> = Vec::new();
    for server in SERVERS {
        eprintln!("bringing up {}", server.name);
        scenes.push((server.make)());
    }
    let columns = SERVERS.map(|server| (server.name, server.rank));
    let mut results = Results::new(columns.to_vec(), ROWS.to_vec());
    let seconds = options.seconds.to_string();
    for round in 1..=options.rounds {
        for (place, row) in ROWS.iter().enumerate() {
            for server in 0..SERVERS.len() {
                scenes = options.end_if_interrupted(scenes);
                let scene = &scenes[server];
                let requested = [&scene.own, &scene.others][place / 2];
                let value = match place % 2 {
                    0 => scene.rate(requested, &seconds),
                    _ => scene.slowest(requested, &seconds),
                };
                eprintln!(
                    "round {round}: {:12} {:70} {value}",
                    SERVERS[server].name, row.title
                );
                results.add(server, place, value);
            }
        }
    }
    report::section(
        ABOUT,
        options.rounds,
        options.seconds,
        &results.to_markdown(&[]),
    )
}

impl Scene {
    fn ask(&self, names: &str, flags: &[&str]) -> String {
        let common = ["dnsperf", "-s", &self.address, "-d", names, "-W"];
        let out = self.client.run(&[&common[..], flags].concat());
        if !out.is_ok() {
            eprintln!("{out}");
        }
        out.stdout
    }

    /// Queries at full speed.
    fn rate(&self, names: &str, seconds: &str) -> Value {
        let before = cpu(self.pid);
        let output = self.ask(names, &["-l", seconds]);
        let busy = cpu(self.pid) - before;
        let line = output
            .lines()
            .find(|line| line.contains("Queries completed:"));
        let answered = line.and_then(|line| line.split_whitespace().nth(2)?.parse::<f64>().ok());
        Value(
            answered
                .filter(|_| busy > 0.0)
                .map(|answered| answered / busy / 1e3),
        )
    }

    /// 99th percentile of the response time.
    fn slowest(&self, names: &str, seconds: &str) -> Value {
        let output = self.ask(names, &["-l", seconds, "-Q", CALM, "-v"]);
        let lines = output.lines().filter(|line| line.starts_with("> NOERROR"));
        let mut times: Vec<f64> = lines
            .filter_map(|line| line.split_whitespace().last()?.parse().ok())
            .collect();
        times.sort_by(f64::total_cmp);
        Value(
            times
                .get(times.len() * 99 / 100)
                .map(|seconds| seconds * 1e3),
        )
    }
}

/// Writes a file with one query per line.
fn questions(host: &Host, file: &str, domain: &str) -> String {
    let lines = (0..NAMES).map(|n| format!("n{n}.{domain} A\n"));
    write_file(host, file, &lines.collect::<String>())
}

fn write_file(host: &Host, name: &str, text: &str) -> String {
    let path = host.dir().join(name);
    std::fs::write(&path, text).expect("the host's directory can be written");
    path.display().to_string()
}

/// Addresses of `n0` and so on, in the format of `/etc/hosts`.
fn hosts_file(host: &Host, file: &str, domain: &str) -> String {
    let lines = (0..NAMES).map(|n| format!("198.18.{}.{} n{n}.{domain}\n", n / 250, 1 + n % 250));
    write_file(host, file, &lines.collect::<String>())
}

/// Starts dnsmasq with the names of a file.
fn serve(host: &Host, name: &str, address: &str, hosts: &str, flags: &[&str]) -> Spawned {
    let (listen, hosts) = (
        format!("--listen-address={address}"),
        format!("--addn-hosts={hosts}"),
    );
    let common = [
        "dnsmasq",
        "--keep-in-foreground",
        "--conf-file=/dev/null",
        "--no-hosts",
        "--user=root",
    ];
    let own = [
        "--bind-interfaces",
        "--local-ttl=3600",
        "--pid-file",
        &listen,
        &hosts,
    ];
    host.spawn(name, &[&common[..], &own[..], flags].concat())
}

/// A host whose resolver has the external names.
fn testbed(name: &str) -> (Lab, Host, Spawned) {
    let lab = Lab::new(name);
    let wire = lab.subnet("a");
    let host = lab.host("h1", &wire);
    host.use_name_server(UPSTREAM.parse().expect("an address"));
    let hosts = hosts_file(&host, "others.hosts", "example.test");
    let upstream = serve(&host, "upstream", UPSTREAM, &hosts, &["--no-resolv"]);
    (lab, host, upstream)
}

fn finish(
    lab: Lab,
    host: &Host,
    client: End,
    address: String,
    pid: u32,
    parts: Vec<Box<dyn Any>>,
) -> Scene {
    let scene = Scene {
        client,
        address,
        pid,
        own: questions(host, "own.txt", "weft.internal"),
        others: questions(host, "others.txt", "example.test"),
        _parts: parts,
        _lab: lab,
    };
    scene._lab.wait("the name server answers", 20, || {
        let output = [&scene.own, &scene.others].map(|names| scene.ask(names, &["-n", "1"]));
        output
            .iter()
            .all(|output| output.contains("NOERROR 500 (100.00%)"))
    });
    scene
}

fn weft() -> Scene {
    let (lab, host, upstream) = testbed("names-weft");
    host.up(&[]);
    let mut script = String::from("set -e\n");
    for n in 0..NAMES {
        let _ = writeln!(
            script,
            "\"$0\" dns add n{n} 198.18.{}.{}",
            n / 250,
            1 + n % 250
        );
    }
    let program = host.program("weft");
    host.run(&["sh", "-c", &script, &program]).ok();
    let client = Container::start(
        &host,
        "client",
        &[],
        &["sh", "-c", "echo ready; exec sleep infinity"],
    );
    let address = host.status()["dns"]
        .as_str()
        .expect("an address")
        .to_owned();
    let (end, pid) = (End::of_process(client.pid()), host.daemon_pid());
    finish(
        lab,
        &host,
        end,
        address,
        pid,
        vec![Box::new(client), Box::new(upstream)],
    )
}

/// A process, and the object that ends it.
type Running = (u32, Box<dyn Any>);

fn running(server: Spawned) -> Running {
    (server.pid(), Box::new(server))
}

/// Starts another name server with `start` at this address of the host.
fn beside(name: &str, start: impl FnOnce(&Host, &str) -> Running) -> Scene {
    let (lab, host, upstream) = testbed(name);
    let client = container(&lab, &host, NEAR);
    let address = format!("{NEAR}.1");
    let (pid, server) = start(&host, &address);
    finish(
        lab,
        &host,
        client,
        address,
        pid,
        vec![server, Box::new(upstream)],
    )
}

fn dnsmasq(host: &Host, address: &str) -> Running {
    let hosts = hosts_file(host, "own.hosts", "weft.internal");
    let forward = format!("--server={UPSTREAM}");
    let flags = ["--no-resolv", "--cache-size=10000", &forward];
    running(serve(host, "dnsmasq", address, &hosts, &flags))
}

fn unbound(host: &Host, address: &str) -> Running {
    let mut conf = format!(
        "server:\n  interface: {address}\n  access-control: 0.0.0.0/0 allow\n  num-threads: 1\n  username: \"\"\n  chroot: \"\"\n  \
         pidfile: \"\"\n  use-syslog: no\n  do-daemonize: no\n  do-not-query-localhost: no\n  module-config: \"iterator\"\n  \
         local-zone: \"weft.internal.\" static\n  local-zone: \"test.\" nodefault\n"
    );
    for n in 0..NAMES {
        let _ = writeln!(
            conf,
            "  local-data: \"n{n}.weft.internal. 60 A 198.18.{}.{}\"",
            n / 250,
            1 + n % 250
        );
    }
    let _ = write!(
        conf,
        "forward-zone:\n  name: \".\"\n  forward-addr: {UPSTREAM}\n"
    );
    let path = write_file(host, "unbound.conf", &conf);
    running(host.spawn("unbound", &["unbound", "-d", "-c", &path]))
}

/// Its file for a network has the addresses to listen on, the upstream server, and a line for each
/// container.
fn aardvark(host: &Host, address: &str) -> Running {
    let mut network = format!("{address} {UPSTREAM}\n");
    for n in 0..NAMES {
        let _ = writeln!(network, "{n:064x} 198.18.{}.{}  n{n}", n / 250, 1 + n % 250);
    }
    let networks = host.dir().join("aardvark");
    std::fs::create_dir(&networks).expect("the host's directory can be written");
    write_file(host, "aardvark/weft", &network);
    let directory = networks.display().to_string();
    let suffix = ["--filter-search-domain", "weft.internal"];
    let common = ["aardvark-dns", "--config", &directory, "--port", "53"];
    host.run(&[&common[..], &suffix[..], &["run"]].concat())
        .ok();
    // It daemonizes itself and ends with the host.
    let pid = std::fs::read_to_string(networks.join("aardvark.pid"));
    let pid = pid.expect("it says who it is").trim().parse();
    (pid.expect("a number"), Box::new(()))
}
