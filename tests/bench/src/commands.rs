//! The time of commands, of the API's routes and of the page's requests, in two sizes of a cluster.

mod cluster;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use weft_lab::Host;

use self::cluster::Cluster;
use crate::contest::Options;
use crate::measure::Value;
use crate::report;

const REFERENCE: &str = include_str!("../../../docs/reference.md");

const ABOUT: &str = "\
The small cluster has 10 containers, 100 published services, 30 names and 30 rules. The large one has ten times as many of each.
Both have three hosts, because more daemons would wait for the processors. CPU time is that of the command and of its host's daemon,
including the daemon's other work at that time. `apply` creates all these objects before the containers start, and is timed once.
Each time includes the start of a shell, and that of curl for routes and the page. These are listed only if they take more than 30 ms.";

/// Routes and requests of the page that are faster are left out of the table.
const NOTEWORTHY_MS: f64 = 30.0;

/// Each round runs all of them in this order, and leaves the cluster as it was.
const COMMANDS: &[&str] = &[
    "version",
    "status",
    "status --cluster",
    "ready",
    "peers",
    "node ls",
    "ps",
    "service ls",
    "service inspect s7",
    "service create new -p 9999:80 --select tier=t1",
    "service update new --publish-add 9998:80",
    "service rm new",
    "port ls",
    "network ls",
    "network create new",
    "network rm new",
    "dns ls",
    "dns lookup c1",
    "dns add new 192.0.2.1",
    "dns rm new",
    "policy ls",
    "policy allow c1 c2:81",
    "policy explain c1 c2:81",
    "policy rm c1 c2:81",
    "multicast ls",
    "export",
    "apply cluster.toml --prune",
    "run -- true",
    "run -p 9997:80 -- true",
    "why c0 s7:80",
    "flows --cluster",
    "path",
    "events --cluster",
    "doctor",
    "config ls",
    "token",
    "backup $(mktemp -u -p .)",
    "restart",
];

const PARTS_OF_PAGE: [&str; 5] = ["warnings", "map", "ports", "backends", "policy"];

/// Milliseconds.
#[derive(Clone, Copy)]
struct Times {
    waiting: Value,
    cpu: Value,
}

/// A row of the table, and its shell command.
struct Call {
    title: String,
    line: String,
}

/// Returns the section's text.
pub(crate) fn measure(options: &Options) -> String {
    let [small, large] = [1, 10].map(|size| of_size(size, options));
    let mut table =
        "| | small, ms | large, ms | CPU time: small, ms | large, ms | large / small |\n\
                     |---|---:|---:|---:|---:|---:|\n"
            .to_owned();

    for ((title, small), (_, large)) in small.iter().zip(&large) {
        if title.starts_with("`weft") || large.waiting.0 > Some(NOTEWORTHY_MS) {
            let growth = large.cpu / small.cpu;
            let cells = [small.waiting, large.waiting, small.cpu, large.cpu, growth];
            let cells = cells.map(|cell| format!("{:.1}", cell.0.unwrap_or(f64::NAN)));
            let _ = writeln!(table, "| {title} | {} |", cells.join(" | "));
        }
    }
    report::section_of_rounds(ABOUT, options.rounds, &table)
}

/// Returns the medians of each call.
fn of_size(size: usize, options: &Options) -> Vec<(String, Times)> {
    let mut cluster = Cluster::begin(size);
    let first = [
        ("`weft apply` of new objects", "weft apply cluster.toml"),
        ("`weft restart` just after that", "weft restart"),
    ];
    let first = first.map(|(title, line)| (title.to_owned(), time(cluster.host(), line)));
    cluster.start_containers();

    let host = cluster.host();
    let mut ui = host.spawn("ui", &[&host.program("weft"), "ui"]);
    ui.wait_for("/#", Duration::from_secs(30));
    let calls = calls(host, ui.stdout().trim());

    let mut rounds = Vec::new();
    for _ in options.rounds() {
        cluster.settle();
        let times = calls.iter().map(|call| time(host, &call.line));
        rounds.push(Vec::from_iter(times));
    }
    drop(options.end_if_interrupted((ui, cluster)));

    let medians = calls.into_iter().enumerate().map(|(place, call)| {
        let of_call = || rounds.iter().map(|round| round[place]);
        let times = Times {
            waiting: report::median(&Vec::from_iter(of_call().map(|one| one.waiting))),
            cpu: report::median(&Vec::from_iter(of_call().map(|one| one.cpu))),
        };
        (call.title, times)
    });
    first.into_iter().chain(medians).collect()
}

/// `page`: the address that `weft ui` has printed.
fn calls(host: &Host, page: &str) -> Vec<Call> {
    let (page, key) = page.split_once('#').expect("the address has a key");
    let of_page = |title: String, path: &str, body: &str| Call {
        title,
        line: format!("curl -fsS -H 'authorization: Bearer {key}' --json '{body}' {page}{path}"),
    };
    let mut calls = vec![of_page("the page: each update".to_owned(), "look", "{}")];
    calls.extend(
        PARTS_OF_PAGE
            .map(|part| of_page(format!("the page: {part}"), "part", &format!("{part:?}"))),
    );

    let socket = host.socket();
    calls.extend(documented_routes().into_iter().map(|path| Call {
        title: format!("`GET {path}`"),
        line: format!(
            "curl -sS --unix-socket {} http://localhost{path}",
            socket.display()
        ),
    }));

    let commands = COMMANDS.iter().map(|command| Call {
        title: format!("`weft {command}`"),
        line: format!("weft {command}"),
    });
    calls.extend(commands);
    calls
}

/// Returns the routes that only read. The commands use the others.
fn documented_routes() -> BTreeSet<&'static str> {
    let quoted = REFERENCE.split('`');
    let paths = quoted.filter_map(|text| text.strip_prefix("GET "));
    // These hosts have no Docker.
    paths.filter(|path| !path.contains("/compose/")).collect()
}

fn time(host: &Host, line: &str) -> Times {
    let daemon = host.daemon_pid();
    let before = of_children() + of_process(daemon).unwrap_or_default();
    let begun = Instant::now();
    let out = host.paste(line);
    let waiting = begun.elapsed();

    // After a restart, the new daemon counts from zero, and the end of the old one is missing.
    let children = of_children();
    let cpu = match of_process(daemon).filter(|_| host.daemon_pid() == daemon) {
        Some(now) => children + now - before,
        None => of_process(host.daemon_pid()).unwrap_or_default(),
    };
    // These two report their findings in the exit status.
    let has_findings = line.starts_with("weft doctor") || line.starts_with("weft status");
    assert!(out.is_ok() || has_findings, "{line}: {}", out.stderr);

    eprintln!("{waiting:9.1?} {cpu:9.1?} {line}");
    let [waiting, cpu] = [waiting, cpu].map(|time| Value(Some(time.as_secs_f64() * 1e3)));
    Times { waiting, cpu }
}

/// CPU time of this program's children that have ended.
fn of_children() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).expect("the argument is valid");
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Duration::from_micros(micros.unsigned_abs())
}

/// CPU time of a running process and of its children that have ended, such as `nft`.
fn of_process(pid: u32) -> Option<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into().ok()?)).ok()?;
    let own = Duration::from(clock.now().ok()?);
    Some(own + Duration::from_secs_f64(crate::measure::cpu_of_children(pid)))
}
