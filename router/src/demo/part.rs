//! Web server and clients of the demo, so that it needs neither a web server nor curl.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use weft_host::system::host_addresses;

/// Start of every response, which the demo searches for in the hosts' traffic.
pub(crate) const GREETING: &str = "hello from";
/// Timeout for connections and responses.
const TIMEOUT: Duration = Duration::from_secs(3);
const CHUNK: usize = 64 * 1024;
/// Limit for the bytes that a client can ask for in one response.
const MAX_PADDING: usize = 1 << 20;
/// Number of requests after which an application connects again, so that all backends get some.
const REQUESTS_PER_CONNECTION: usize = 20;
/// Number of requests of a latency measurement.
const REQUESTS: usize = 500;
const VISIT_INTERVAL: Duration = Duration::from_millis(2);
/// Duration of a download.
const DOWNLOAD: Duration = Duration::from_secs(2);

/// Internal subcommands. A server's address is HOST:PORT.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Part {
    /// Serve HTTP on port 80: each response names the server, its node and the client
    Serve { name: String, node: String },
    /// Serve HTTP at a port, and send requests to other servers until it is stopped
    App {
        port: u16,
        /// HOST:PORT/BYTES/MILLISECONDS: the size of the responses and the pause between requests
        calls: Vec<Call>,
    },
    /// Resolve a name with the C library, and print its addresses
    Resolve { name: String },
    /// Send requests over new connections; print the response or error of each on a line
    Get {
        server: String,
        times: u32,
        /// Timeout for a response, in milliseconds
        #[arg(default_value_t = 3000)]
        timeout_ms: u64,
    },
    /// The same until a file exists
    Visit { server: String, until: PathBuf },
    /// Send requests over one connection; print the median round-trip time in microseconds
    Latency { server: String },
    /// Download for some seconds; print the throughput in Mbit/s
    Load { server: String },
}

/// Requests that an application repeats.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    server: String,
    bytes: usize,
    pause: Duration,
}

impl FromStr for Call {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let [server, bytes, millis] = text.split('/').collect::<Vec<_>>()[..] else {
            bail!("expected HOST:PORT/BYTES/MILLISECONDS");
        };
        Ok(Self {
            server: server.to_owned(),
            bytes: bytes.parse()?,
            pause: Duration::from_millis(millis.parse()?),
        })
    }
}

pub(crate) fn run(part: &Part) -> anyhow::Result<()> {
    match part {
        Part::Serve { name, node } => serve(name, node, 80),
        Part::App { port, calls } => {
            for call in calls.clone() {
                std::thread::spawn(move || repeat(&call));
            }
            serve("app", "any", *port)
        }
        Part::Resolve { name } => resolve(name),
        Part::Get {
            server,
            times,
            timeout_ms,
        } => {
            let timeout = Duration::from_millis(*timeout_ms);
            for _ in 0..*times {
                print_response(server, timeout);
            }
            Ok(())
        }
        Part::Visit { server, until } => {
            while !until.exists() {
                print_response(server, TIMEOUT);
                std::thread::sleep(VISIT_INTERVAL);
            }
            Ok(())
        }
        Part::Latency { server } => latency(server),
        Part::Load { server } => load(server),
    }
}

/// Returns NODE and CLIENT of `hello from NAME on NODE to CLIENT`.
pub(crate) fn parse(response: &str) -> Option<(&str, &str)> {
    let (_, rest) = response.strip_prefix(GREETING)?.split_once(" on ")?;
    rest.split_once(" to ")
}

fn serve(name: &str, node: &str, port: u16) -> anyhow::Result<()> {
    // On Linux, this also accepts IPv4, unless disabled.
    let listener =
        TcpListener::bind(("::", port)).or_else(|_| TcpListener::bind(("0.0.0.0", port)))?;
    println!("ready");

    for stream in listener.incoming() {
        let name = name.to_owned();
        let node = node.to_owned();
        let stream = stream?;
        std::thread::spawn(move || answer(&name, &node, stream));
    }
    Ok(())
}

/// Answers requests until the client closes the connection.
fn answer(name: &str, node: &str, stream: TcpStream) -> anyhow::Result<()> {
    let client = stream.peer_addr()?.ip().to_canonical();
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);

    loop {
        let request = head(&mut stream)?;
        let writer = stream.get_mut();
        if request.starts_with("GET /load ") {
            write!(writer, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")?;
            loop {
                writer.write_all(&[b'x'; CHUNK])?;
            }
        }

        let padding = request.strip_prefix("GET /bytes/");
        let padding = padding.and_then(|rest| rest.split(' ').next()?.parse().ok());
        let padding = " ".repeat(padding.unwrap_or(0).min(MAX_PADDING));
        let body = format!("{GREETING} {name} on {node} to {client}{padding}\n");
        let length = body.len();
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}");
        writer.write_all(response.as_bytes())?;
    }
}

/// Reads the head of a request or response, and returns its first line.
fn head(stream: &mut BufReader<TcpStream>) -> anyhow::Result<String> {
    let first = line(stream)?;
    while !line(stream)?.is_empty() {}
    Ok(first)
}

fn line(stream: &mut BufReader<TcpStream>) -> anyhow::Result<String> {
    let mut text = String::new();
    ensure!(
        stream.read_line(&mut text)? > 0,
        "the connection was closed"
    );
    Ok(text.trim_end().to_owned())
}

fn resolve(name: &str) -> anyhow::Result<()> {
    let found = host_addresses::resolve(&format!("{name}:0"))
        .with_context(|| format!("can't resolve {name}"))?;
    let mut addrs: Vec<String> = found.iter().map(|a| a.ip().to_string()).collect();
    addrs.dedup();
    println!("{}", addrs.join(" "));
    Ok(())
}

fn connect(server: &str, timeout: Duration) -> anyhow::Result<BufReader<TcpStream>> {
    let mut outcome = Err(anyhow!("{server} has no address"));
    for addr in host_addresses::resolve(server)? {
        outcome = TcpStream::connect_timeout(&addr, timeout).with_context(|| addr.to_string());
        if outcome.is_ok() {
            break;
        }
    }

    let stream = outcome?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// Prints the response or the error of a request on a new connection.
fn print_response(server: &str, timeout: Duration) {
    match connect(server, timeout).and_then(|mut stream| ask(&mut stream)) {
        Ok(response) => println!("{response}"),
        Err(error) => println!("{}", weft_host::error::one_line(&error)),
    }
}

fn repeat(call: &Call) {
    let path = format!("/bytes/{}", call.bytes);
    loop {
        // Some servers start later, and the policy refuses one client.
        let _ = connect(&call.server, TIMEOUT).and_then(|mut stream| {
            (0..REQUESTS_PER_CONNECTION).try_for_each(|_| {
                std::thread::sleep(call.pause);
                get(&mut stream, &path).map(drop)
            })
        });
        std::thread::sleep(call.pause);
    }
}

fn ask(stream: &mut BufReader<TcpStream>) -> anyhow::Result<String> {
    get(stream, "/")
}

fn get(stream: &mut BufReader<TcpStream>, path: &str) -> anyhow::Result<String> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: demo\r\n\r\n");
    stream.get_mut().write_all(request.as_bytes())?;
    let status = head(stream)?;
    ensure!(status == "HTTP/1.1 200 OK", "answered \"{status}\"");
    line(stream)
}

fn latency(server: &str) -> anyhow::Result<()> {
    let mut stream = connect(server, TIMEOUT)?;
    let mut all = Vec::new();
    for _ in 0..REQUESTS {
        let start = Instant::now();
        ask(&mut stream)?;
        all.push(start.elapsed().as_micros());
    }

    all.sort_unstable();
    println!("{}", all[REQUESTS / 2]);
    Ok(())
}

fn load(server: &str) -> anyhow::Result<()> {
    let mut stream = connect(server, TIMEOUT)?;
    write!(stream.get_mut(), "GET /load HTTP/1.1\r\nHost: demo\r\n\r\n")?;

    let start = Instant::now();
    let mut bytes = 0;
    let mut buffer = vec![0; CHUNK];
    while start.elapsed() < DOWNLOAD {
        let length = stream.get_mut().read(&mut buffer)?;
        ensure!(length > 0, "the server closed the connection");
        bytes += length;
    }

    let secs = start.elapsed().as_secs_f64();
    println!("{}", bytes as f64 * 8.0 / secs / 1e6);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_answers_several_requests_per_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || answer("web", "alpha", listener.accept().unwrap().0));
        let mut stream = connect(&server, TIMEOUT).unwrap();
        for _ in 0..3 {
            let response = ask(&mut stream).unwrap();
            assert_eq!(response, "hello from web on alpha to 127.0.0.1");
            assert_eq!(parse(&response), Some(("alpha", "127.0.0.1")));
        }
        assert_eq!(parse("connection refused"), None);
    }
}
