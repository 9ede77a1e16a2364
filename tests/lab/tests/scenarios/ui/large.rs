//! A fake daemon: its control socket answers for a generated cluster and records the requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

use serde_json::{Value, json};

/// Name of the first project. It must appear as text.
pub(super) const MARKUP: &str = "<img src=x><b>shop</b>";
/// The applications of each project, each with its port and its replicas.
const APPS: [(&str, u16, usize); 5] = [
    ("proxy", 443, 2),
    ("web", 8080, 8),
    (
        "worker-with-a-name-that-is-far-too-long-for-any-box",
        9000,
        7,
    ),
    ("db", 5432, 1),
    ("cache", 6379, 2),
];
const PER_PROJECT: usize = 20;
/// Clients and servers in each project, as positions in [`APPS`].
const CALLS: [(usize, usize); 6] = [(0, 1), (1, 3), (1, 4), (2, 3), (2, 1), (4, 4)];
/// There is no session with this host, which is among the first rows of the table.
const IDLE: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(super) struct Cluster {
    pub(super) hosts: usize,
    /// A multiple of 20.
    pub(super) containers: usize,
    /// Each container has its own name and no project.
    pub(super) is_flat: bool,
}

pub(super) fn name(host: usize) -> String {
    format!("{}-{host}", ["paris", "oslo", "lima"][host % 3])
}

fn read_request(client: &UnixStream) -> std::io::Result<String> {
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
    Ok(question.replace(" HTTP/1.1\r\n", ""))
}

impl Cluster {
    pub(super) fn of(hosts: usize, containers: usize) -> Self {
        Self {
            hosts,
            containers,
            is_flat: false,
        }
    }

    /// The last host is down, and the page must mention it first.
    pub(super) fn down(self) -> Option<usize> {
        (self.hosts > 1).then_some(self.hosts - 1)
    }

    /// Answers on this socket for the whole test. Each request is recorded as `METHOD PATH`.
    pub(super) fn serve(self, socket: &Path) -> Receiver<String> {
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let listener = UnixListener::bind(socket).unwrap();
        let (record, questions) = channel();
        std::thread::spawn(move || {
            for (round, mut client) in listener.incoming().map_while(Result::ok).enumerate() {
                let question = read_request(&client).unwrap_or_default();
                let path = question.split(' ').next_back().unwrap_or_default();
                let body = self.output(path, round).to_string();
                let head = format!("content-length: {}\r\nconnection: close", body.len());
                // The page abandons requests when its view changes.
                let _ = write!(client, "HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}");
                if record.send(question).is_err() {
                    return;
                }
            }
        });
        questions
    }

    fn output(self, path: &str, round: usize) -> Value {
        let projects = 0..self.containers / PER_PROJECT;
        match path {
            "/v1/status" => self.status(),
            "/v1/status/cluster" => (0..self.hosts).map(|host| self.warnings(host)).collect(),
            "/v1/nodes" => (0..self.hosts).map(|host| self.node(host)).collect(),
            "/v1/peers" => (1..self.hosts).map(|host| self.peer(host)).collect(),
            "/v1/endpoints" => (0..self.containers).map(|n| self.container(n)).collect(),
            "/v1/services" => projects.map(|project| self.service(project)).collect(),
            "/v1/health" => projects.map(|project| self.health(project)).collect(),
            "/v1/events" => json!({"events": Value::from_iter((1..100).map(event))}),
            "/v1/map" => self.map(round),
            "/v1/ports" => json!({
                "ports": Value::from_iter(projects.map(|project| self.port(project))),
                "silent": self.missing(),
            }),
            "/v1/policy" => json!({
                "rules": Value::from_iter(projects.map(rule)),
                "networks": [{"network": "default", "mode": "enforce"}],
            }),
            "/v1/policy/suggestions" => json!({"silent": self.missing(), "rules": [
                {"from": "tier=a$b", "to": "db:5432", "networks": ["default"], "connections": 3, "last": 1},
            ]}),
            _ => json!([]),
        }
    }

    fn liveness(self, host: usize) -> &'static str {
        match Some(host) == self.down() {
            true => "down",
            false => "alive",
        }
    }

    fn missing(self) -> Value {
        let down = self.down().map(|host| (name(host), "it is down"));
        Value::from_iter(down)
    }

    fn status(self) -> Value {
        json!({
            "version": "0.1.0", "node": "n0", "name": name(0), "cluster": "d04e3f36d686", "pid": 1, "uptime_secs": 9, "port": 6783,
            "range": "10.32.0.0/12", "host_ip": "10.32.0.1", "dns": "10.47.0.1", "netns": "weft-n0", "nodes_alive": self.hosts - 1,
            "nodes": self.hosts, "endpoints_local": 3, "endpoints": self.containers, "services": 0, "cipher": "aes-256-gcm",
            "host_changes": [], "warnings": [],
        })
    }

    /// The page's own host reports only the host that is down.
    fn warnings(self, host: usize) -> Value {
        let warning = if host == 0 {
            self.down().map(name).map(|down| {
                json!({
                    "code": "host-down", "text": format!("{down} is down"), "severity": "error",
                    "remedy": format!("weft path {down}"), "subject": {"kind": "node", "name": down},
                })
            })
        } else {
            let text = format!("{} has a long story to tell; ", name(host)).repeat(6);
            Some(
                json!({"code": "story", "text": text, "severity": "warning", "remedy": "weft doctor"}),
            )
        };
        json!({
            "name": name(host), "node": format!("n{host}"), "me": host == 0, "state": "warning",
            "warnings": Value::from_iter(warning), "omitted": 0,
        })
    }

    /// A single host has no fault.
    fn health(self, project: usize) -> Value {
        let (state, serving) = match (self.down(), project) {
            (Some(_), 0) => ("down", 0),
            (Some(_), 1) => ("degraded", 1),
            _ => ("ok", 2),
        };
        let cause = "it exits again and again, last with status 3";
        json!({
            "name": format!("project-with-a-long-name-{project}/web"), "kind": "compose", "state": state, "serving": serving, "stated": 2,
            "containers": [{"name": "web-1", "node": name(0), "ips": [], "cause": cause, "since": 1}],
            "text": cause, "advice": "For its log, run on h0: docker logs --tail 50 web-1",
        })
    }

    fn node(self, host: usize) -> Value {
        json!({
            "node": format!("n{host}"), "key": "", "name": name(host), "liveness": self.liveness(host), "me": host == 0,
            "prefixes": [], "host_addrs": [],
        })
    }

    fn peer(self, host: usize) -> Value {
        let round_trip = [0.4, 25.0, 130.0][host % 3];
        json!({
            "node": format!("n{host}"), "name": name(host), "liveness": self.liveness(host), "carrier": "udp", "carrier_why": "",
            "path": format!("203.0.113.{host}:6783"), "rtt_ms": round_trip, "handshake_age_secs": 1.0,
            "tx_bytes": 0, "rx_bytes": 0, "mtu": 1420, "idle": host == IDLE,
        })
    }

    fn container(self, number: usize) -> Value {
        let host = number % self.hosts;
        json!({
            "id": format!("{number:016x}"), "names": [format!("job-{number}")], "kind": "container",
            "ip": address(number), "ip6": "fd5a::1", "network": "default",
            "node": name(host), "node_id": format!("n{host}"), "local": host == 0, "labels": {},
        })
    }

    fn service(self, project: usize) -> Value {
        let states = (0..8).map(|replica| {
            let number = project * PER_PROJECT + replica;
            let host = name(number % self.hosts);
            json!({"id": format!("{number:016x}"), "name": format!("job-{number}"), "node": host, "state": "ready"})
        });
        json!({
            "name": format!("web-{project}"), "vip": "10.47.1.1", "states": Value::from_iter(states),
            "ports": [{"port": 80, "proto": "tcp", "publish": [{"port": 8000 + project}]}],
        })
    }

    fn port(self, project: usize) -> Value {
        let hosts = (0..self.hosts).map(|host| json!({"host": name(host), "public": host == 0}));
        json!({
            "proto": "tcp", "first": 8000 + project, "last": 8000 + project, "leads_to": format!("service web-{project}"),
            "project": project_name(project), "clients": null, "open_on": Value::from_iter(hosts), "closed_on": [],
        })
    }

    fn replica(self, number: usize) -> Value {
        let host = number % self.hosts;
        let state = if Some(host) == self.down() {
            "lost"
        } else {
            "ready"
        };
        json!({"name": format!("job-{number}"), "host": name(host), "ip": address(number), "state": state})
    }

    /// The figures differ in each round.
    fn map(self, round: usize) -> Value {
        let others = [
            ("clients", "outside clients"),
            ("target", "nas"),
            ("lan", "office"),
            ("device", "phone"),
        ];
        let mut boxes = others
            .map(|(kind, name)| map_box(kind, kind, name, None, &[]))
            .to_vec();
        let mut calls = Vec::new();

        if self.is_flat {
            let id = |number| format!("job-{number}");
            for number in 0..self.containers {
                boxes.push(map_box(
                    &id(number),
                    "containers",
                    &id(number),
                    None,
                    &[self.replica(number)],
                ));
                calls.push((id(number), id(number / 4), 80, number == 1));
            }
        }

        let projects = if self.is_flat {
            0
        } else {
            self.containers / PER_PROJECT
        };
        let id = |project: usize, app: usize| format!("{project}/{app}");
        let mut numbers = 0..;
        for project in 0..projects {
            for (app, (name, _, replicas)) in APPS.into_iter().enumerate() {
                let replicas =
                    Vec::from_iter(numbers.by_ref().take(replicas).map(|n| self.replica(n)));
                boxes.push(map_box(
                    &id(project, app),
                    "containers",
                    name,
                    Some(project),
                    &replicas,
                ));
            }
            calls.extend(
                CALLS.map(|(from, to)| (id(project, from), id(project, to), APPS[to].1, false)),
            );
            calls.push(match project {
                0..3 => ("clients".to_owned(), id(project, 0), 443, false),
                _ => (id(project / 4, 1), id(project, 0), 443, false),
            });
        }
        if projects > 0 {
            calls.push(("device".to_owned(), id(0, 3), 5432, true));
            calls.push(("lan".to_owned(), id(0, 0), 443, false));
            calls.push((id(projects - 1, 2), "target".to_owned(), 445, false));
        }

        let arrows = calls.iter().enumerate().map(|(index, (from, to, port, is_refused))| {
            let rate = 10u64.pow(((index + round) % 9) as u32) + round as u64;
            json!({
                "from": from, "to": to, "proto": "tcp", "port": port, "state": if *is_refused { "refused" } else { "allowed" },
                "open": 2, "new_per_sec": 0.5, "sent_per_sec": rate, "received_per_sec": rate, "rtt_ms": 0.4, "retransmits": round,
                "attempts": round, "from_hosts": [name(0)], "to_hosts": [name(0)], "through": [], "reason": MARKUP,
                "rules": [], "allow": ["weft policy allow phone db:5432"], "why": format!("weft why {from} {to}:{port}"),
            })
        });
        json!({"boxes": boxes, "arrows": Value::from_iter(arrows), "missing": self.missing(), "measuring": false, "unseen": "not shown: ping"})
    }
}

fn map_box(id: &str, kind: &str, name: &str, project: Option<usize>, replicas: &[Value]) -> Value {
    let group = project.map(|project| {
        let kind = ["project", "namespace"][project % 2];
        json!({"kind": kind, "name": project_name(project)})
    });
    json!({"id": id, "kind": kind, "name": name, "group": group, "services": [], "containers": replicas})
}

fn project_name(project: usize) -> String {
    match project {
        0 => MARKUP.to_owned(),
        _ => format!("team-{project}"),
    }
}

fn address(number: usize) -> String {
    format!("10.33.{}.{}", number / 250, number % 250 + 1)
}

fn rule(project: usize) -> Value {
    json!({"from": format!("web-{project}"), "to": "db:5432", "clients": 8, "servers": 1})
}

fn event(seq: u64) -> Value {
    let text = format!("job-{seq} is attached at 10.33.0.{seq}");
    json!({"node": name(0), "node_id": "n0", "seq": seq, "time_ms": seq, "event": "container-attached", "text": text})
}
