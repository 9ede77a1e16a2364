//! The cost of starting and stopping a container beside few and many others.

mod runtimes;

use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use weft_lab::{Host, Lab};

use self::runtimes::{Cni, Docker, Runtime};
use crate::contest::Options;
use crate::measure::{Row, Value, busy_seconds, cpu, lower, memory};
use crate::pair::thread_in;
use crate::report::{self, Rank, Results};

/// Numbers of running containers.
const CROWDS: [u16; 2] = [30, 300];
/// Container N publishes this port plus N.
const FIRST_PORT: u16 = 10_000;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after each step, so that its CPU time includes the work that follows it.
const AFTERMATH: Duration = Duration::from_millis(300);
/// Pause before the daemon counts as being at rest. It looks into new containers more often.
const SETTLE: Duration = Duration::from_secs(60);
const MEASURED: Duration = Duration::from_secs(60);

const ROWS: [Row; 5] = [
    lower("a start without a port, ms"),
    lower("a start with a port, until it answers, ms"),
    lower("its CPU time, ms"),
    lower("a stop, ms"),
    lower("its CPU time, ms"),
];

pub(crate) fn by_cni(options: &Options) -> String {
    measure::<Cni>(options)
}

pub(crate) fn by_docker(options: &Options) -> String {
    measure::<Docker>(options)
}

/// Returns the section's text.
fn measure<R: Runtime>(options: &Options) -> String {
    let lab = Lab::new("starts");
    let wire = lab.subnet("a");
    let [ours, other] = ["h1", "h2"].map(|name| lab.host(name, &wire));
    let client = lab.client("client", &wire);
    let with_weft = R::with_weft(&lab, [&ours, &other]);
    let about = with_weft.about();

    let mut runtimes = vec![(with_weft, ours.clone())];
    let mut candidates = vec![("weft", Rank::Ours)];
    for (name, families) in R::BRIDGES {
        let host = lab.host(name, &wire);
        runtimes.push((R::with_bridge(&host, *families), host));
        candidates.push((name, Rank::Peer));
    }

    let mut figures = String::new();
    let mut at_rest = vec![rest(&ours, 0)];
    let mut next = 0;
    let mut running = 0;
    for crowd in CROWDS {
        for _ in options.until_interrupted(running..crowd) {
            next += 1;
            for (runtime, _) in &runtimes {
                runtime.prepare(&lab, next);
                runtime.start(next, Some(FIRST_PORT + next));
            }
        }
        running = crowd;
        eprintln!("{crowd} containers run");
        at_rest.push(rest(&ours, crowd));

        let mut results = Results::new(candidates.clone(), ROWS.to_vec());
        for _ in options.rounds() {
            next += 2;
            for (place, (runtime, host)) in runtimes.iter().enumerate() {
                let values = round(&lab, runtime, [host, &client], next);
                for (row, value) in values.into_iter().enumerate() {
                    results.add(place, row, value);
                }
            }
        }
        let table = results.to_markdown(&[["weft", "bridge-ipv6"]]);
        let _ = writeln!(figures, "Beside {crowd}:\n\n{table}");
    }

    figures.push_str("| weft's daemon at rest | % of a processor | resident memory, MB |\n");
    figures.push_str("|---|---:|---:|\n");
    figures.extend(at_rest);
    drop(options.end_if_interrupted((runtimes, lab)));

    let about = format!(
        "{about}\nEach of the other containers on the host publishes a port. CPU time is that of the \
         whole machine, which includes weft's second host."
    );
    report::section_of_rounds(&about, options.rounds, &figures)
}

/// Returns a value for each of [`ROWS`]. It uses the containers `number` and the one before.
fn round(lab: &Lab, runtime: &impl Runtime, hosts: [&Host; 2], number: u16) -> [Value; 5] {
    let [host, client] = hosts;
    let (closed, port) = (number - 1, FIRST_PORT + number);
    runtime.prepare(lab, closed);
    runtime.prepare(lab, number);
    std::thread::sleep(AFTERMATH);

    let [without_port, _] = cost(|| runtime.start(closed, None));
    cost(|| runtime.stop(closed, None));
    let [start, start_cpu] = cost(|| {
        runtime.start(number, Some(port));
        wait_for_answer(client, (host.v4(), port).into());
    });
    let [stop, stop_cpu] = cost(|| runtime.stop(number, Some(port)));
    [without_port, start, start_cpu, stop, stop_cpu]
}

/// Returns the duration of a step and the machine's CPU time for it, in milliseconds.
fn cost(step: impl FnOnce()) -> [Value; 2] {
    let (begun, busy) = (Instant::now(), busy_seconds());
    step();
    let took = begun.elapsed().as_secs_f64();
    std::thread::sleep(AFTERMATH);
    [took, busy_seconds() - busy].map(|seconds| Value(Some(seconds * 1e3)))
}

/// A proxy accepts connections before the container does, so only an answer counts.
fn wait_for_answer(client: &Host, to: SocketAddr) {
    let ask = move || {
        let mut stream = TcpStream::connect_timeout(&to, Duration::from_millis(100))?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        stream.read_exact(&mut [0])
    };
    let asking = thread_in(&client.netns().path(), move || {
        let end = Instant::now() + TIMEOUT;
        while let Err(error) = ask() {
            assert!(Instant::now() < end, "{to}: {error}");
            std::thread::sleep(Duration::from_millis(2));
        }
    });
    asking.join().expect("the port answers");
}

/// Returns a row with the cost of the idle daemon.
fn rest(host: &Host, containers: u16) -> String {
    // A host with Docker has its own process ids, and the kernel translates that of a socket's peer.
    let socket = UnixStream::connect(host.socket()).expect("the daemon runs");
    let peer = getsockopt(&socket, PeerCredentials).expect("it is connected");
    let pid = peer.pid().cast_unsigned();
    drop(socket);

    std::thread::sleep(SETTLE);
    let before = cpu(pid);
    std::thread::sleep(MEASURED);
    let percent = (cpu(pid) - before) / MEASURED.as_secs_f64() * 1e2;
    let megabytes = memory(pid);
    format!("| with {containers} containers | {percent:.2} | {megabytes:.0} |\n")
}
