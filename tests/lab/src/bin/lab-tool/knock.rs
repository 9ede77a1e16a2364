//! HTTP clients that never retry, and that send requests at a fixed rate however slow the answers are.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Read, Write};
use std::net::ToSocketAddrs;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant, UNIX_EPOCH};

use nix::sys::signal::{SigSet, Signal};
use serde_json::{Value, json};

use super::{Result, connect, say};

const INTERVAL: Duration = Duration::from_millis(40);
const TIMEOUT: Duration = Duration::from_secs(10);

enum Outcome {
    /// The body of the answer.
    Served(String),
    /// No connection was established.
    Refused(String),
    /// The connection was established, but gave no good answer.
    Broken(String),
}

/// Runs clients, each given as `LABEL=HOST:PORT`, until SIGTERM. Prints a line of JSON for each.
pub(super) fn knock(words: &[&str]) -> Result<()> {
    let (timeout, clients) = match words {
        ["--wait", secs, clients @ ..] => (Duration::from_secs(secs.parse()?), clients),
        clients => (TIMEOUT, clients),
    };
    let clients = clients.iter().map(|text| text.split_once('='));
    let clients: Option<Vec<(&str, &str)>> = clients.collect();
    let clients = clients.ok_or("a client needs an address")?;
    let end = SigSet::from(Signal::SIGTERM);
    end.thread_block()?;

    let (senders, receivers): (Vec<Sender<_>>, Vec<_>) = clients.iter().map(|_| channel()).unzip();
    std::thread::scope(|scope| {
        let signal = scope.spawn(|| end.wait());
        say("ready");
        while !signal.is_finished() {
            for ((_, target), sender) in clients.iter().zip(&senders) {
                scope.spawn(move || {
                    let start = Instant::now();
                    sender.send((request(target, timeout), start.elapsed()))
                });
            }
            std::thread::sleep(INTERVAL);
        }
    });

    for ((label, _), receiver) in clients.iter().zip(receivers) {
        say(&summary(label, receiver.try_iter().collect()).to_string());
    }
    Ok(())
}

/// Like many programs, it tries only the first address of a name.
fn request(target: &str, timeout: Duration) -> Outcome {
    // Minutes and seconds, for comparison with logs.
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64() % 3600.0;
    let at = format!("at {:02}:{:06.3}", (now / 60.0).floor(), now % 60.0);
    let open = || -> Result<_> {
        let address = target.to_socket_addrs()?.next().ok_or("no address")?;
        connect(address, None, timeout)
    };
    let mut stream = match open() {
        Ok(stream) => stream,
        // A reset for the SYN gives another error. This one came after the handshake.
        Err(error) if error.downcast_ref().map(Error::kind) == Some(ErrorKind::ConnectionReset) => {
            return Outcome::Broken(format!("{at}: {error}"));
        }
        Err(error) => return Outcome::Refused(format!("{at}: {error}")),
    };

    let mut answer = String::new();
    let exchange = stream
        .write_all(b"GET / HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n")
        .and_then(|()| stream.read_to_string(&mut answer));
    match (exchange, answer.split_once("\r\n\r\n")) {
        (Ok(_), Some((head, body))) if head.starts_with("HTTP/1.1 200") => {
            Outcome::Served(body.split_whitespace().next().unwrap_or("").to_owned())
        }
        (Ok(_), _) => Outcome::Broken(format!("{at}: answer {:?}", answer.lines().next())),
        (Err(error), _) => Outcome::Broken(format!("{at}: {error}")),
    }
}

fn summary(label: &str, mut results: Vec<(Outcome, Duration)>) -> Value {
    results.sort_by_key(|(_, time)| *time);
    let millis = |index: usize| results.get(index).map_or(0, |(_, time)| time.as_millis());

    let mut servers = BTreeSet::new();
    let mut refused = Vec::new();
    let mut broken = Vec::new();
    for (outcome, _) in &results {
        match outcome {
            Outcome::Served(server) => drop(servers.insert(server)),
            Outcome::Refused(why) => refused.push(why),
            Outcome::Broken(why) => broken.push(why),
        }
    }
    json!({
        "label": label,
        "requests": results.len(),
        "servers": servers,
        "refused": refused,
        "broken": broken,
        "median_ms": millis(results.len() / 2),
        "slowest_ms": millis(results.len().saturating_sub(1)),
    })
}
