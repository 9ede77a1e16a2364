//! Effects on clients when a host with a backend fails, and when all backends are replaced.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value as Json;
use weft_lab::{Container, Host, Lab, Spawned};

use crate::contest::Options;
use crate::measure::Value;
use crate::pair::thread_in;
use crate::report;

const ROWS: [&str; 5] = [
    "new connections fail or wait a second, for ms",
    "a host without traffic to it drops its backend, ms",
    "open TCP connections to it are reset, ms",
    "its UDP clients get answers from another host, ms",
    "failed requests while all backends are replaced",
];
const ABOUT: &str = "\
Three hosts run one backend each. A container on the first host opens a hundred connections per second to the service
and keeps other connections open. Then the third host becomes silent, together with everything that runs on it. All
times start at this moment. For open TCP connections and UDP clients, the table shows the slowest one.

The last line is measured in other clusters: four clients send requests without a pause while each backend is replaced
by a new one.

By default, Docker Swarm considers a node down after three missed heartbeats of 5 s
([dispatcher.go](https://github.com/moby/swarmkit/blob/master/manager/dispatcher/dispatcher.go)), Kubernetes after 50 s
([defaults.go](https://github.com/kubernetes/kubernetes/blob/master/pkg/controller/nodelifecycle/config/v1alpha1/defaults.go)).";

/// Interval between new connections.
const PACE: Duration = Duration::from_millis(10);
/// A connection without an answer for this long counts as lost: others take at most a tenth of it.
const ASTRAY: Duration = Duration::from_secs(1);
/// Number of clients of each kind that use the failing host.
const CLIENTS: usize = 4;
/// Time after which all measured effects have occurred, or never will.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the section's text.
pub(crate) fn measure(options: &Options) -> String {
    let mut figures: [Vec<Value>; 5] = Default::default();
    let mut count = 0;
    for round in 1..=options.rounds {
        options.end_if_interrupted(());
        let [near, others, tcp, udp] = silence();
        options.end_if_interrupted(());
        let (requests, failed) = replacement();
        count += requests;
        let values = [near, others, tcp, udp, Value(Some(failed as f64))];
        for (place, value) in values.into_iter().enumerate() {
            eprintln!("round {round}: {:65} {value}", ROWS[place]);
            figures[place].push(value);
        }
    }
    let mut table = "| | median | maximum |\n|---|---:|---:|\n".to_owned();
    for (title, values) in ROWS.iter().zip(&figures) {
        let whole = |value: Value| {
            value
                .0
                .map_or("-".to_owned(), |value| format!("{value:.0}"))
        };
        let [median, max] = [report::median(values), report::max(values)].map(whole);
        let _ = writeln!(table, "| {title} | {median} | {max} |");
    }
    let _ = writeln!(
        table,
        "\nNumber of requests while backends were replaced: {count}."
    );
    report::section_of_rounds(ABOUT, options.rounds, &table)
}

/// Threads in a container's network namespace, which end when this is dropped.
struct Inside {
    pid: u32,
    over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Inside {
    fn new(container: &Container) -> Self {
        Self {
            pid: container.pid(),
            over: Arc::default(),
            threads: Vec::new(),
        }
    }

    /// Repeats `work` until it reports that it is done, or the measurement ends.
    fn repeat(&mut self, mut step: impl FnMut() -> Goes + Send + 'static) {
        let netns = format!("/proc/{}/ns/net", self.pid);
        let over = self.over.clone();
        self.threads.push(thread_in(&netns, move || {
            while !over.load(Ordering::Relaxed) && matches!(step(), Goes::On) {}
        }));
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A thread that panicked has printed the reason.
            let _ = thread.join();
        }
    }
}

enum Goes {
    On,
    Done,
}

type Moments = Arc<Mutex<Vec<Instant>>>;

fn note(moments: &Moments, at: Instant) {
    moments
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .push(at);
}

fn noted(moments: &Moments) -> Vec<Instant> {
    moments
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone()
}

/// Latest of these times after a moment, in milliseconds; 0 if there is none.
fn last_after(begin: Instant, moments: &[Instant]) -> Value {
    let after = moments.iter().map(|at| at.saturating_duration_since(begin));
    let last = after.max().unwrap_or_default();
    Value(Some(last.as_secs_f64() * 1e3))
}

/// Name of the server that answers: a server of the lab starts its answer with it.
fn name(answer: &str) -> String {
    answer.split(' ').next().unwrap_or_default().to_owned()
}

fn ask(stream: &mut BufReader<TcpStream>) -> std::io::Result<String> {
    stream.get_mut().write_all(b"who\n")?;
    let mut answer = String::new();
    match stream.read_line(&mut answer)? {
        0 => Err(std::io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(name(&answer)),
    }
}

fn connect(to: SocketAddr, timeout: Duration) -> std::io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect_timeout(&to, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// `service inspect` would wait for the silent host.
fn service(host: &Host) -> Json {
    host.weft(&["service", "ls", "--json"]).json()[0].take()
}

fn has_backends(host: &Host, count: usize) -> bool {
    service(host)["backends"].as_array().map(Vec::len) == Some(count)
}

/// In milliseconds: new connections, other hosts, open connections, datagrams.
fn silence() -> [Value; 4] {
    let lab = Lab::new("failover");
    let hosts = lab.trio();
    let backends = [0, 1, 2].map(|n: usize| hosts[n].serve(&format!("b{n}"), &["web"]));
    let dying = backends[2].name().to_owned();
    let create = [
        "service", "create", "web", "--port", "80", "--port", "80/udp", "--json",
    ];
    let row = hosts[0].weft(&create).json();
    let vip = format!(
        "{}:80",
        row["vip"].as_str().expect("a service has an address")
    );
    let vip: SocketAddr = vip.parse().expect("an address and a port");
    lab.wait("three backends", 20, || {
        hosts.iter().all(|host| has_backends(host, 3))
    });
    let client = hosts[0].serve("client", &[]);
    let mut inside = Inside::new(&client);

    let (connection, reported, astray) =
        (Moments::default(), Moments::default(), Moments::default());
    let received = Moments::default();
    let found = Arc::new(Mutex::new([0, 0]));
    hold_connections(&mut inside, vip, &dying, (&connection, &found));
    send_datagrams(&mut inside, vip, (&dying, &received), (&reported, &found));
    lab.wait("the dying host has clients of both kinds", 20, || {
        let found = found.lock().unwrap_or_else(PoisonError::into_inner);
        found.iter().all(|count| *count >= CLIENTS)
    });
    let moments = astray.clone();
    inside.repeat(move || {
        let moments = moments.clone();
        // A thread started from one in the namespace is there, too.
        std::thread::spawn(move || {
            let begun = Instant::now();
            let answer = connect(vip, ASTRAY).and_then(|mut stream| ask(&mut stream));
            if answer.is_err() {
                note(&moments, begun);
            }
        });
        std::thread::sleep(PACE);
        Goes::On
    });
    // Requests are running, and none fails.
    std::thread::sleep(ASTRAY);
    let before = noted(&astray).len();

    hosts[2].isolate();
    let is_left_out = || has_backends(&hosts[1], 2);
    let left_out = lab
        .becomes_true(TIMEOUT.as_secs(), is_left_out)
        .then(Instant::now);
    let all_moved = || {
        [&connection, &reported]
            .iter()
            .all(|moments| noted(moments).len() >= CLIENTS)
    };
    let have_moved = lab.becomes_true(TIMEOUT.as_secs(), all_moved);
    // The last lost connection is reported after its timeout.
    std::thread::sleep(ASTRAY);
    drop(inside);
    // Its last answer came a few milliseconds before it failed.
    let begin = noted(&received).into_iter().max().expect("it was heard");
    let astray = &noted(&astray)[before..];
    let others = left_out.map_or(Value(None), |at| last_after(begin, &[at]));
    let slowest = |moments| match have_moved {
        true => last_after(begin, &noted(moments)),
        false => Value(None),
    };
    [
        last_after(begin, astray),
        others,
        slowest(&connection),
        slowest(&reported),
    ]
}

type Found<'a> = (&'a Moments, &'a Arc<Mutex<[usize; 2]>>);

/// Counts one more client of this kind, if there is room.
fn is_wanted(found: &Mutex<[usize; 2]>, kind: usize) -> bool {
    let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
    let is_wanted = found[kind] < CLIENTS;
    found[kind] += usize::from(is_wanted);
    is_wanted
}

/// Opens connections to the failing backend, sends a request on each ten times a second, and
/// records when they break.
fn hold_connections(inside: &mut Inside, vip: SocketAddr, dying: &str, (ends, found): Found) {
    for _ in 0..CLIENTS {
        let (dying, ends, found) = (dying.to_owned(), ends.clone(), found.clone());
        let mut connection: Option<BufReader<TcpStream>> = None;
        inside.repeat(move || {
            let Some(stream) = &mut connection else {
                let Ok(mut new) = connect(vip, TIMEOUT) else {
                    return Goes::On;
                };
                if ask(&mut new).is_ok_and(|name| name == dying) && is_wanted(&found, 0) {
                    connection = Some(new);
                }
                return Goes::On;
            };
            if ask(stream).is_err() {
                note(&ends, Instant::now());
                return Goes::Done;
            }
            std::thread::sleep(Duration::from_millis(100));
            Goes::On
        });
    }
}

/// Clients of the failing backend that send a datagram every ten milliseconds, and record when it
/// last answered and when another backend first did.
fn send_datagrams(
    inside: &mut Inside,
    vip: SocketAddr,
    (dying, received): (&str, &Moments),
    (moves, found): Found,
) {
    for _ in 0..CLIENTS {
        let (dying, received) = (dying.to_owned(), received.clone());
        let (moves, found) = (moves.clone(), found.clone());
        let mut retained: Option<UdpSocket> = None;
        inside.repeat(move || {
            let is_new = retained.is_none();
            let socket = retained.take().unwrap_or_else(|| {
                let socket = UdpSocket::bind("0.0.0.0:0").expect("there are ports");
                let _ = socket.set_read_timeout(Some(ASTRAY));
                socket.connect(vip).expect("there is a way");
                socket
            });
            // The kernel may refuse it while there is no route.
            let _ = socket.send(b"who");
            let mut answer = [0; 256];
            let answer = socket.recv(&mut answer).map(|length| {
                let answer = String::from_utf8_lossy(&answer[..length]);
                name(&answer)
            });
            match answer {
                Ok(name) if is_new => {
                    if name == dying && is_wanted(&found, 1) {
                        let _ = socket.set_read_timeout(Some(PACE));
                        retained = Some(socket);
                    }
                    return Goes::On;
                }
                Ok(name) if name != dying => {
                    note(&moves, Instant::now());
                    return Goes::Done;
                }
                Ok(_) => {
                    note(&received, Instant::now());
                    std::thread::sleep(PACE);
                }
                Err(_) => {}
            }
            retained = (!is_new).then_some(socket);
            Goes::On
        });
    }
}

/// A web server that finishes its connections when stopped.
fn web(host: &Host, name: &str) -> Container {
    let command = [&Host::binary("lab-tool"), "web", name, "80", "/nowhere"];
    Container::start(host, name, &["--name", "web", "--drain", "1s"], &command)
}

/// Counts all requests while each backend is replaced, and the failed ones.
fn replacement() -> (u64, u64) {
    let lab = Lab::new("replaced");
    let hosts = lab.trio();
    let begin = |generation: &str, n: usize| web(&hosts[n], &format!("{generation}-{n}"));
    let mut old: Vec<Container> = (0..hosts.len()).map(|n| begin("old", n)).collect();
    let create = [
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--health",
        "http:/ready",
    ];
    let row = hosts[0]
        .weft(&[&create[..], &["--health-interval", "500ms", "--json"]].concat())
        .json();
    let is_ready = |name: &str| {
        let states = |host| {
            service(host)["states"]
                .as_array()
                .cloned()
                .unwrap_or_default()
        };
        let is_it = |state: &Json| state["name"] == name && state["state"] == "ready";
        hosts.iter().all(|host| states(host).iter().any(is_it))
    };
    lab.wait("all are ready", 20, || {
        old.iter().all(|one| is_ready(one.name()))
    });
    let client = hosts[0].serve("client", &[]);
    let vip = format!(
        "{}:80",
        row["vip"].as_str().expect("a service has an address")
    );
    let surf = client.spawn_tool(&hosts[0], "surf", &["surf", &vip, "2", "5"]);
    let mut new = Vec::new();
    for n in 0..hosts.len() {
        new.push(begin("new", n));
        lab.wait("the new one is ready", 20, || is_ready(new[n].name()));
        old.remove(0).stop();
    }
    counted(&surf)
}

fn counted(surf: &Spawned) -> (u64, u64) {
    let output = surf.stdout();
    let mut words = output.lines().last().unwrap_or_default().split(' ');
    let mut number = || words.by_ref().nth(1).and_then(|n| n.parse().ok());
    (number().unwrap_or(0), number().unwrap_or(0))
}
