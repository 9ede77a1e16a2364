//! A fake daemon: its control socket answers for a cluster of a hundred hosts and records the
//! requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

use serde_json::{Value, json};

pub(super) const HOSTS: usize = 100;
/// This host is down, and the page must mention it first.
pub(super) const DOWN: usize = 70;
/// There is no session with this host, which is among the first rows of the table.
const IDLE: usize = 2;

/// Answers on this socket for the whole test. Each request is recorded as `METHOD PATH`.
pub(super) fn serve(socket: &Path) -> Receiver<String> {
    std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
    let listener = UnixListener::bind(socket).unwrap();
    let (response, questions) = channel();
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let question = answer(&client).unwrap_or_default();
            if response.send(question).is_err() {
                return;
            }
        }
    });
    questions
}

fn answer(mut client: &UnixStream) -> std::io::Result<String> {
    let mut reader = BufReader::new(client);
    let (mut question, mut line, mut length) = (String::new(), String::new(), 0);
    reader.read_line(&mut question)?;
    while reader.read_line(&mut line)? > 2 {
        if let Some(bytes) = line.to_lowercase().strip_prefix("content-length:") {
            length = bytes.trim().parse().unwrap();
        }
        line.clear();
    }
    reader.read_exact(&mut vec![0; length])?;
    let question = question.replace(" HTTP/1.1\r\n", "");
    let path = question.split(' ').next_back().unwrap_or_default();
    let body = output(path).to_string();
    write!(
        client,
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    )?;
    Ok(question)
}

fn output(path: &str) -> Value {
    match path {
        "/v1/status" => status(),
        "/v1/nodes" => (0..HOSTS).map(node).collect(),
        "/v1/peers" => (1..HOSTS).map(peer).collect(),
        "/v1/endpoints" => (0..HOSTS * 3).map(container).collect(),
        "/v1/events" => json!({"events": []}),
        _ => json!([]),
    }
}

pub(super) fn name(host: usize) -> String {
    format!("{}-{host}", ["paris", "oslo", "lima"][host % 3])
}

fn liveness(host: usize) -> &'static str {
    match host == DOWN {
        true => "down",
        false => "alive",
    }
}

fn status() -> Value {
    json!({
        "version": "0.1.0", "node": "n0", "name": name(0), "cluster": "d04e3f36d686", "pid": 1, "uptime_secs": 9, "port": 6783,
        "range": "10.32.0.0/12", "host_ip": "10.32.0.1", "dns": "10.47.0.1", "netns": "weft-n0", "nodes_alive": HOSTS - 1,
        "nodes": HOSTS, "endpoints_local": 3, "endpoints": HOSTS * 3, "services": 0, "cipher": "aes-256-gcm",
        "host_changes": [], "warnings": [],
    })
}

fn node(host: usize) -> Value {
    json!({
        "node": format!("n{host}"), "key": "", "name": name(host), "liveness": liveness(host), "me": host == 0,
        "prefixes": [], "host_addrs": [],
    })
}

fn peer(host: usize) -> Value {
    let round_trip = [0.4, 25.0, 130.0][host % 3];
    json!({
        "node": format!("n{host}"), "name": name(host), "liveness": liveness(host), "carrier": "udp", "carrier_why": "",
        "path": format!("203.0.113.{host}:6783"), "rtt_ms": round_trip, "handshake_age_secs": 1.0,
        "tx_bytes": 0, "rx_bytes": 0, "mtu": 1420, "idle": host == IDLE,
    })
}

fn container(number: usize) -> Value {
    let host = number % HOSTS;
    json!({
        "id": format!("{number:016x}"), "names": [format!("job-{number}")], "kind": "container",
        "ip": format!("10.33.{}.{}", number / 250, number % 250 + 1), "ip6": "fd5a::1", "network": "default",
        "node": name(host), "node_id": format!("n{host}"), "local": host == 0, "labels": {},
    })
}
