//! A socket that plays the daemon's part, with prepared answers.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

/// Plays the daemon: notes requests, gives the answers prepared below.
pub(crate) struct Daemon {
    pub(crate) requests: Arc<Mutex<Vec<(String, Value)>>>,
}

impl Daemon {
    pub(crate) fn start(socket: &Path) -> Self {
        let listener = UnixListener::bind(socket).unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let notes = requests.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                answer_one(stream.unwrap(), &notes);
            }
        });
        Self { requests }
    }

    pub(crate) fn body_of(&self, line: &str) -> Value {
        let requests = self.requests.lock().unwrap();
        let found = requests.iter().rev().find(|(l, _)| l == line);
        found
            .unwrap_or_else(|| panic!("no {line} among {requests:?}"))
            .1
            .clone()
    }
}

fn answer_one(mut stream: UnixStream, notes: &Mutex<Vec<(String, Value)>>) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let mut line = String::new();
    reader.read_line(&mut line).unwrap();
    let line = line.trim_end().trim_end_matches(" HTTP/1.1").to_owned();
    let mut length = 0;
    loop {
        let mut header = String::new();
        reader.read_line(&mut header).unwrap();
        if header == "\r\n" {
            break;
        }
        if let Some(value) = header.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let socket = stream.local_addr().unwrap();
    let host = socket.as_pathname().unwrap().parent().unwrap();
    let (status, answer) = prepared(&line, &body, host);
    notes.lock().unwrap().push((line, body));
    let text = answer.to_string();
    write!(
        stream,
        "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{text}",
        text.len()
    )
    .unwrap();
}

fn service(published: Value) -> Value {
    json!({
        "name": "web", "description": "Bücher & more: the shop of all who read, and of some who do not",
        "selector": {}, "method": "maglev", "vip": "10.47.0.2", "vip6": "fd00::2",
        "ports": [{ "proto": "tcp", "port": 80, "target": 8000, "publish": published }],
        "backends": ["10.32.0.7"], "conflicts": ["published port 8080/tcp is in use on beta by nginx (pid 812)"]
    })
}

fn network(name: &str, used: u64) -> Value {
    json!({
        "name": name, "net": "10.33.0.0/20", "also": [], "size": 4094, "used": used, "free_here": 17,
        "low": used > 3684, "net6": "fd00:0:0:10::/108", "endpoints": used
    })
}

fn is_own_token(text: &Value) -> bool {
    let token = weft_core::token::Token::parse(text.as_str().unwrap()).unwrap();
    token.body().cluster.to_string() == "0123456789ab"
}

fn prepared(line: &str, body: &Value, host: &Path) -> (u16, Value) {
    let path = line.split('?').next().unwrap_or(line);
    let answer = match path {
        "GET /v1/status" => json!({
            "version": env!("CARGO_PKG_VERSION"), "node": "abcdefgh", "name": "alpha", "cluster": "0123456789ab", "pid": 1,
            "uptime_secs": 3700, "port": 6783, "range": "10.32.0.0/12", "host_ip": "10.32.0.1",
            "dns": "127.0.0.1", "netns": "weft-no-such-netns", "nodes_alive": 2, "nodes": 3,
            "endpoints_local": 1, "endpoints": 4, "services": 1, "cipher": "AES-256-GCM",
            "held_back_by": ["gamma"], "host_changes": ["accepts in DOCKER-USER"], "warnings": ["the clock is off"],
            "warning_details": [{ "code": "clock", "text": "the clock is off" }]
        }),
        "GET /v1/asked" => json!({ "state_dir": host.join("state"), "run_dir": host }),
        "GET /v1/health" | "GET /v1/peers" | "GET /v1/names" | "GET /v1/nodes" => json!([]),
        "GET /v1/endpoints" => json!([{
            "id": "0011223344556677", "names": ["web", "www"], "kind": "container", "ip": "10.32.0.7",
            "ip6": "fd00::7", "network": "default", "node": "alpha", "node_id": "abcdefgh", "local": true,
            "labels": { "tier": "front" }
        }]),
        "GET /v1/services" => json!([service(json!([{ "addr": null, "port": 8080 }]))]),
        "PUT /v1/services/web" => service(json!([])),
        "GET /v1/networks" => json!([network("default", 0), network("blue", 4000)]),
        "POST /v1/networks" => network("blue", 0),
        "POST /v1/nodes/find" if is_own_token(&body["token"]) => json!({}),
        "POST /v1/token" => json!({ "token": "weft1_thetoken" }),
        "POST /v1/attach" => json!({
            "id": "0011223344556677", "ip": "10.32.0.7", "ip6": "fd00::7", "gateway": "169.254.1.1",
            "gateway6": "fe80::1", "ifname": "eth0", "mac": "02:78:0a:20:00:07", "leg": "wv0011223344",
            "mtu": 9000, "dns": "10.47.0.1", "domain": "weft.internal", "names": ["web"], "network": "default"
        }),
        "POST /v1/detach" => json!({ "ids": ["0011223344556677"] }),
        _ => {
            let error = json!({ "error": "it is\ntaken; choose another", "kind": "conflict" });
            return (409, error);
        }
    };
    (200, answer)
}
