//! A web server that shuts down gracefully, and clients that count every failed request.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};
use socket2::{SockRef, Type};

use super::{Result, connect, dual_stack, say};

/// Idle time after which an open connection is ignored at shutdown.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a request.
const WAIT: Duration = Duration::from_secs(5);

struct Web {
    name: String,
    /// While this file exists, `/ready` answers 503.
    sick: PathBuf,
    closing: AtomicBool,
    open: AtomicUsize,
}

/// Supports persistent connections. After SIGTERM it accepts none, and each open one ends with its
/// next response.
pub(super) fn web(name: &str, port: u16, sick: &Path) -> Result<()> {
    let mut end = SigSet::empty();
    end.add(Signal::SIGTERM);
    end.thread_block()?;
    let listener = TcpListener::from({
        let socket = dual_stack(Type::STREAM, port)?;
        socket.listen(128)?;
        socket
    });
    let web = Arc::new(Web {
        name: name.to_owned(),
        sick: sick.to_owned(),
        closing: AtomicBool::new(false),
        open: AtomicUsize::new(0),
    });
    let (served, taken) = (web.clone(), listener.try_clone()?);
    std::thread::spawn(move || {
        for stream in taken.incoming().map_while(std::result::Result::ok) {
            let web = served.clone();
            web.open.fetch_add(1, SeqCst);
            std::thread::spawn(move || {
                if let Err(error) = web.serve(&stream) {
                    eprintln!("connection: {error}");
                }
                web.open.fetch_sub(1, SeqCst);
            });
        }
    });
    say("ready");
    end.wait()?;
    web.closing.store(true, SeqCst);
    SockRef::from(&listener).shutdown(Shutdown::Both)?;
    let begun = Instant::now();
    while web.open.load(SeqCst) > 0 && begun.elapsed() < TIMEOUT {
        std::thread::sleep(Duration::from_millis(5));
    }
    say("ended");
    Ok(())
}

impl Web {
    fn serve(&self, stream: &TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        let mut lines = BufReader::new(stream).lines();
        while let Some(request) = lines.next().transpose()? {
            // A request ends with an empty line.
            for line in lines.by_ref() {
                if line?.is_empty() {
                    break;
                }
            }
            let is_sick = request.starts_with("GET /ready ") && self.sick.exists();
            let status = if is_sick { "503 Sick" } else { "200 OK" };
            let closes = self.closing.load(SeqCst);
            let connection = if closes { "close" } else { "keep-alive" };
            let (name, length) = (&self.name, self.name.len());
            let head = format!("Content-Length: {length}\r\nConnection: {connection}");
            let mut stream = stream;
            write!(stream, "HTTP/1.1 {status}\r\n{head}\r\n\r\n{name}")?;
            if closes {
                break;
            }
        }
        Ok(())
    }
}

/// Runs this many clients with a persistent connection, and as many with a new connection per
/// request. Each sends a request at this interval in milliseconds, endlessly. Prints the number of
/// requests and failures.
pub(super) fn surf(to: SocketAddr, visitors: usize, millis: u64) -> Result<()> {
    let counts = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    for number in 0..2 * visitors {
        let counts = counts.clone();
        std::thread::spawn(move || visitor(to, number % 2 == 0, millis, &counts));
    }
    loop {
        std::thread::sleep(Duration::from_millis(50));
        let [requested, failed] = [0, 1].map(|n: usize| counts[n].load(SeqCst));
        say(&format!("asked {requested} failed {failed}"));
    }
}

fn visitor(to: SocketAddr, keeps: bool, millis: u64, [requested, failed]: &[AtomicU64; 2]) {
    let mut retained = None;
    loop {
        let (step, answer) = match retained.take() {
            Some(retained) => ("further request", request(retained)),
            None => match connect(to, None, WAIT) {
                Ok(stream) => ("first request", request(BufReader::new(stream))),
                Err(error) => ("connection", Err(error)),
            },
        };
        match answer {
            Ok(stream) => retained = stream.filter(|_| keeps),
            Err(error) => {
                eprintln!("{step} to {to}: {error}");
                failed.fetch_add(1, SeqCst);
            }
        }
        requested.fetch_add(1, SeqCst);
        std::thread::sleep(Duration::from_millis(millis));
    }
}

/// Sends one request and reads the whole response. Returns the connection if the server keeps it
/// open.
fn request(mut stream: BufReader<TcpStream>) -> Result<Option<BufReader<TcpStream>>> {
    stream
        .get_mut()
        .write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")?;
    let (mut length, mut closes) = (0, false);
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Err("closed without an answer".into());
        }
        let line = line.trim_end();
        if line.starts_with("HTTP/") && !line.contains(" 200 ") {
            return Err(line.into());
        }
        if let Some(number) = line.strip_prefix("Content-Length: ") {
            length = number.parse()?;
        }
        closes |= line == "Connection: close";
        if line.is_empty() {
            break;
        }
    }
    let mut body = vec![0; length];
    std::io::Read::read_exact(&mut stream, &mut body)?;
    Ok((!closes).then_some(stream))
}
