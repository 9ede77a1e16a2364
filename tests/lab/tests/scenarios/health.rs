//! Health checks: backends that can't serve get no connections, and the reason is visible.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::Value;
use weft_lab::{Container, Host, Lab};

use crate::labels::{warns, words};

/// A web server whose `/ready` answers 503 while the file exists.
struct Web {
    container: Container,
    sick: PathBuf,
}

impl Web {
    fn start(host: &Host, name: &str, is_sick: bool) -> Self {
        let sick = host.dir().join(format!("{name}-is-sick"));
        if is_sick {
            std::fs::write(&sick, "").unwrap();
        }
        let command = [
            &Host::binary("lab-tool"),
            "web",
            name,
            "80",
            sick.to_str().unwrap(),
        ];
        let container = Container::start(host, name, &["--name", "web"], &command);
        Self { container, sick }
    }

    fn sicken(&self) {
        std::fs::write(&self.sick, "").unwrap();
    }

    fn heal(&self) {
        std::fs::remove_file(&self.sick).unwrap();
    }
}

fn service(host: &Host) -> Value {
    host.weft(&["service", "inspect", "web", "--json"]).json()
}

/// State of each backend by name.
fn state(host: &Host, name: &str) -> String {
    let row = service(host);
    let states = row["states"].as_array().into_iter().flatten();
    let mut found = states.filter(|state| state["name"] == name);
    let state = found.next().map(|state| state["state"].clone());
    state
        .unwrap_or_default()
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

/// Backends that answer thirty requests, none of which may fail.
fn who_answers(client: &Container, vip: &str) -> BTreeSet<String> {
    let url = format!("http://{vip}/");
    let ask = |_| client.run(&["curl", "-sS", "--max-time", "5", &url]).ok();
    (0..30).map(ask).collect()
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Asserts that exactly these backends answer. Waits first, because the kernel's rules follow a
/// moment after the state.
fn only_these_answer(lab: &Lab, client: &Container, vip: &str, backends: &[&str]) {
    lab.wait(&format!("answers from {backends:?}"), 5, || {
        who_answers(client, vip) == names(backends)
    });
    assert_eq!(who_answers(client, vip), names(backends));
}

#[test]
fn failing_backends_get_no_connections() {
    let lab = Lab::profiled("health");
    let [h1, h2] = lab.pair();
    let (a, b) = (Web::start(&h1, "a", false), Web::start(&h2, "b", true));
    let client = h1.serve("client", &[]);
    let check = ["--health", "http:/ready", "--health-interval", "200ms"];
    let create = words("service create web --port 80 --when-unready use --json");
    let row = h1.weft(&[&create[..], &check[..]].concat()).json();
    let vip = row["vip"].as_str().unwrap();
    lab.wait("one ready, the other failing, on both hosts", 20, || {
        [&h1, &h2]
            .iter()
            .all(|h| state(h, "a") == "ready" && state(h, "b") == "failing")
    });
    only_these_answer(&lab, &client, vip, &["a"]);
    let text = h1.weft(&["service", "inspect", "web"]).ok();
    assert!(text.contains("(status 503"), "{text}");

    b.heal();
    lab.wait("it passes", 10, || state(&h1, "b") == "ready");
    only_these_answer(&lab, &client, vip, &["a", "b"]);
    a.sicken();
    lab.wait("the other one fails", 10, || state(&h1, "a") == "failing");
    only_these_answer(&lab, &client, vip, &["b"]);

    b.sicken();
    lab.wait(
        "none is ready, so all are used, and status says so",
        10,
        || {
            let warnings = h1.status()["warning_details"].clone();
            let mut warnings = warnings.as_array().cloned().unwrap_or_default().into_iter();
            warnings.any(|warning| warning["code"] == "no-backend-ready")
        },
    );
    only_these_answer(&lab, &client, vip, &["a", "b"]);

    // Without a check every backend counts as ready.
    h1.weft(&["service", "update", "web", "--no-health"]).ok();
    lab.wait("both count as ready", 10, || {
        state(&h2, "a") == "ready" && state(&h2, "b") == "ready"
    });
    drop((a.container, b.container));
}

#[test]
fn by_default_a_backend_that_answers_no_gets_nothing() {
    let lab = Lab::new("answers-no");
    let [h1, h2] = lab.pair();
    let (a, _b) = (Web::start(&h1, "a", true), Web::start(&h2, "b", true));
    let client = h1.serve("client", &[]);
    let create = "service create web --port 80 --health http:/ready --health-interval 200ms --json";
    let row = h1.weft(&words(create)).json();
    let vip = row["vip"].as_str().unwrap();
    let url = format!("http://{vip}/");
    // curl's code for "Failed to connect".
    let is_refused = || client.run(&["curl", "-sS", "--max-time", "2", &url]).code == 7;

    assert!(is_refused(), "before the first result");
    lab.wait("both answer no", 20, || {
        state(&h1, "a") == "failing" && state(&h1, "b") == "failing"
    });
    assert!((0..10).all(|_| is_refused()));
    warns(&lab, &h1, "so connections are refused");
    let why = h1.weft(&words("why client web --json")).stdout;
    assert!(why.contains("no-backend-ready"), "{why}");

    a.heal();
    lab.wait("the leader gets connections", 10, || !is_refused());
    only_these_answer(&lab, &client, vip, &["a"]);
    a.sicken();
    lab.wait("connections are refused again", 10, is_refused);

    // A check that times out says nothing against a backend.
    let drop_checks = "add table inet t; add chain inet t i { type filter hook input priority 0; }; \
        add rule inet t i tcp dport 81 drop";
    a.container.run(&["nft", drop_checks]).ok();
    h1.weft(&words("service update web --health-port 81")).ok();
    warns(&lab, &h1, "so failing backends get connections");
    lab.wait("the check times out", 10, || {
        let text = h1.weft(&words("service inspect web")).ok();
        text.contains("no answer within") && !text.contains("503") && !is_refused()
    });
    only_these_answer(&lab, &client, vip, &["a", "b"]);
}

#[test]
fn a_file_keeps_an_existing_service_s_rule_for_unready_backends() {
    let lab = Lab::new("unready-file");
    let h1 = lab.host("h1", &lab.subnet("a"));
    h1.up(&[]);
    let create = "service create old --port 80 --health http:/ --when-unready use";
    h1.weft(&words(create)).ok();
    let apply = |file: &str| h1.weft_with(&words("apply -"), file.as_bytes()).ok();
    let rules = || {
        ["old", "new"].map(|name| {
            let row = h1.weft(&["service", "inspect", name, "--json"]).json();
            row["when_unready"].as_str().unwrap_or("use").to_owned()
        })
    };

    let table = |name| format!("[services.{name}]\nport = [80]\nhealth = \"http:/\"\n");
    apply(&["old", "new"].map(table).concat());
    assert_eq!(rules(), ["use", "use-silent"]);

    let exported = h1.weft(&["export"]).ok();
    for name in ["old", "new"] {
        h1.weft(&["service", "rm", name]).ok();
    }
    apply(&exported);
    assert_eq!(rules(), ["use", "use-silent"]);
}

#[test]
fn a_new_backend_gets_no_request_before_it_is_ready() {
    let lab = Lab::profiled("begins");
    let [h1, h2] = lab.pair();
    let _a = Web::start(&h1, "a", false);
    let client = h1.serve("client", &[]);
    let check = ["--health", "tcp", "--health-interval", "1s"];
    let create = ["service", "create", "web", "--port", "80", "--json"];
    let row = h1.weft(&[&create[..], &check[..]].concat()).json();
    let vip = row["vip"].as_str().unwrap();
    lab.wait("the first one is ready", 10, || state(&h1, "a") == "ready");
    // The container is attached, but has no listener on the port.
    let idle = ["sh", "-c", "echo ready; exec sleep 600"];
    let late = Container::start(&h2, "late", &["--name", "web"], &idle);
    lab.wait("the others know it", 10, || !state(&h1, "late").is_empty());
    assert_eq!(who_answers(&client, vip), names(&["a"]));
    let mut listens = late.spawn_tool(&h2, "listens", &["web", "late", "80", "/nowhere"]);
    listens.wait_for("ready", std::time::Duration::from_secs(10));
    lab.wait("it is ready", 10, || state(&h1, "late") == "ready");
    only_these_answer(&lab, &client, vip, &["a", "late"]);
}

#[test]
fn https_checks_reach_a_backend_that_requires_tls() {
    let lab = Lab::profiled("tls");
    let [h1, _h2] = lab.pair();
    let dir = h1.dir().display().to_string();
    let server = format!(
        "cd {dir} && openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=shop -days 1 -keyout key -out certificate \
         && echo ready && exec openssl s_server -accept 443 -www -key key -cert certificate"
    );
    let _shop = Container::start(&h1, "shop", &["--name", "web"], &["sh", "-c", &server]);
    let create = ["service", "create", "web", "--port", "443"];
    let check = |check| {
        [
            &create[..],
            &["--health", check, "--health-interval", "500ms"],
        ]
        .concat()
    };
    h1.weft(&check("https:/")).ok();
    lab.wait("it passes", 10, || state(&h1, "shop") == "ready");
    h1.weft(&["service", "rm", "web"]).ok();
    h1.weft(&check("http:/")).ok();
    lab.wait("by plain HTTP it does not", 10, || {
        state(&h1, "shop") == "failing"
    });
}

/// Number of leader changes. Set `WEFT_LEADERS=100` for a measurement.
fn changes() -> usize {
    let output = std::env::var("WEFT_LEADERS").ok();
    output.map_or(10, |output| output.parse().unwrap())
}

/// A leader answers `/ready` with 200 and a replica with 503, like Patroni's `/primary`.
#[test]
fn no_connection_for_the_leader_reaches_a_replica() {
    let lab = Lab::profiled("leader");
    let hosts = lab.pair();
    let [h1, h2] = &hosts;
    let start = |n: usize, is_replica| Web::start(&hosts[n % 2], &format!("db-{n}"), is_replica);
    let mut leader = start(0, false);
    let mut replica = start(1, true);
    let create = ["service", "create", "web", "--port", "80", "--json"];
    let check = ["--health", "http:/ready", "--health-interval", "200ms"];
    let refuse = ["--when-unready", "refuse"];
    let row = h1
        .weft(&[&create[..], &check[..], &refuse[..]].concat())
        .json();
    let leads = |name: &str| {
        lab.wait(&format!("{name} leads"), 20, || {
            hosts.iter().all(|host| state(host, name) == "ready")
        });
    };
    leads("db-0");
    let client = h2.serve("client", &[]);
    let ask = "while :; do curl -s -o /dev/null -m 2 -w '%{http_code}\n' $0; done";
    let url = format!("http://{}/ready", row["vip"].as_str().unwrap());
    let writes = client.spawn(h2, "writes", &["sh", "-c", ask, &url]);
    let count = |code: &str| writes.stdout().lines().filter(|line| *line == code).count();
    for n in 2..changes() + 2 {
        let before = count("200");
        let host = &hosts[n % 2];
        host.weft(&["stop", leader.container.name(), "--limit", "500ms"])
            .ok();
        replica.heal();
        leader = std::mem::replace(&mut replica, start(n, true));
        leads(leader.container.name());
        lab.wait("the new leader gets writes", 10, || count("200") > before);
    }
    assert_eq!(count("503"), 0, "of {} writes", count("200"));

    // Without a leader connections are refused, and the reason is visible.
    leader.sicken();
    lab.wait("nobody leads", 10, || {
        state(h1, leader.container.name()) == "failing"
    });
    lab.wait("connections are refused", 5, || {
        // "Failed to connect", not "Operation timed out".
        let out = client.run(&["curl", "-sS", "--max-time", "2", &url]);
        out.code == 7
    });
    let warnings = h1.status()["warnings"].to_string();
    assert!(
        warnings.contains("so connections are refused"),
        "{warnings}"
    );
    let why = h1.weft(&["why", "client", "web", "--json"]).stdout;
    assert!(why.contains("no-backend-ready"), "{why}");
}

/// MySQL blocks a host after 100 connections that end without a login.
#[test]
fn a_check_by_tcp_makes_no_connections() {
    let lab = Lab::profiled("quiet");
    let [h1, _h2] = lab.pair();
    let idle = ["sh", "-c", "echo ready; exec sleep 600"];
    let server = Container::start(&h1, "a", &["--name", "web"], &idle);
    let check = ["--health", "tcp", "--health-interval", "200ms"];
    let create = ["service", "create", "web", "--port", "80"];
    h1.weft(&[&create[..], &check[..]].concat()).ok();
    lab.wait("nobody listens", 10, || state(&h1, "a") == "failing");
    let mut listens = server.spawn_tool(&h1, "listens", &["web", "a", "80", "/nowhere"]);
    listens.wait_for("ready", std::time::Duration::from_secs(10));
    lab.wait("it is ready", 10, || state(&h1, "a") == "ready");
    // An unprivileged host can't read them from inside the container.
    let counts = std::fs::read_to_string(format!("/proc/{}/net/snmp", server.pid())).unwrap();
    let tcp = counts
        .lines()
        .filter(|line| line.starts_with("Tcp:"))
        .nth(1);
    let opened = tcp.and_then(|tcp| tcp.split(' ').nth(6));
    assert_eq!(opened, Some("0"), "PassiveOpens");
    listens.terminate(std::time::Duration::from_secs(10));
    lab.wait("it fails again", 10, || state(&h1, "a") == "failing");
}
