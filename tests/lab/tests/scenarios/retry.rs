//! A connection that one backend refuses or does not answer goes to another one.

mod faults;
mod rig;
mod schedules;

use std::collections::BTreeSet;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::Deserialize;
use weft_lab::{Container, Host, Lab, Spawned};

use crate::labels::words;

/// The results of one client of `lab-tool knock`.
#[derive(Debug, Deserialize)]
pub(crate) struct Tally {
    pub(crate) label: String,
    pub(crate) requests: usize,
    pub(crate) servers: BTreeSet<String>,
    pub(crate) refused: Vec<String>,
    pub(crate) broken: Vec<String>,
    pub(crate) median_ms: u64,
    pub(crate) slowest_ms: u64,
}

impl Tally {
    pub(crate) fn read(output: &str) -> Vec<Self> {
        let lines = output.lines().filter(|line| line.starts_with('{'));
        Vec::from_iter(lines.map(|line| serde_json::from_str(line).unwrap()))
    }

    /// Ends the clients.
    pub(crate) fn of(mut clients: Spawned) -> Vec<Self> {
        clients.signal(Signal::SIGTERM);
        assert_eq!(clients.wait(Duration::from_secs(30)), 0);
        Self::read(&clients.stdout())
    }
}

/// A container named `web` without a server.
fn idle(host: &Host, name: &str) -> Container {
    let command = ["sh", "-c", "echo ready; exec sleep infinity"];
    Container::start(host, name, &["--name", "web"], &command)
}

fn listen(host: &Host, container: &Container) -> Spawned {
    let name = container.name();
    let mut server = container.spawn_tool(host, name, &["serve", "--name", name]);
    server.wait_for("ready", Duration::from_secs(10));
    server
}

/// Creates the service `web`. Returns port 80 of its virtual IPs.
fn create(host: &Host, flags: &str) -> [String; 2] {
    let create = format!("service create web --json {flags}");
    let row = host.weft(&words(&create)).json();
    let [v4, v6] = ["vip", "vip6"].map(|key| row[key].as_str().unwrap());
    [format!("{v4}:80"), format!("[{v6}]:80")]
}

fn server(client: &Container, to: &str) -> String {
    let answer = client.ask("tcp", to).stdout;
    answer.split(' ').next().unwrap().to_owned()
}

/// Waits until exactly these servers answer.
#[track_caller]
fn is_served_by(lab: &Lab, client: &Container, to: &str, servers: &str) {
    lab.wait(&format!("{servers} answer at {to}"), 30, || {
        let answers = BTreeSet::from_iter((0..16).map(|_| server(client, to)));
        Vec::from_iter(answers).join(" ") == servers
    });
}

fn all_are_ready(lab: &Lab, host: &Host) {
    lab.wait("all backends are ready", 30, || {
        let text = host.weft(&["service", "inspect", "web"]).ok();
        !text.contains("nothing listens")
    });
}

#[test]
fn backend_that_does_not_listen_gets_no_connections() {
    let lab = Lab::new("retry-idle");
    let [h1, h2] = lab.pair();
    let a = idle(&h1, "a");
    let b = idle(&h2, "b");
    let _a = listen(&h1, &a);
    let client = h1.serve("client", &[]);
    let [vip, _] = create(&h1, "--port 80");
    is_served_by(&lab, &client, &vip, "a");
    lab.wait("the reason is shown", 10, || {
        let text = h1.weft(&["service", "inspect", "web"]).ok();
        text.contains("nothing listens on port 80")
    });

    let _b = listen(&h2, &b);
    is_served_by(&lab, &client, &vip, "a b");
}

#[test]
fn no_connection_fails_when_a_listener_closes() {
    listener_closes("hash");
}

#[test]
fn no_connection_fails_with_round_robin() {
    listener_closes("rr");
}

#[test]
fn no_connection_fails_with_least_connections() {
    listener_closes("lc");
}

#[test]
fn no_connection_fails_with_source() {
    listener_closes("sh");
}

fn listener_closes(scheduler: &str) {
    let lab = Lab::new(&format!("retry-{scheduler}"));
    let hosts = lab.pair();
    let [h1, h2] = &hosts;
    let outside = lab.host("outside", &lab.subnet("o"));
    let backends = [idle(h1, "a"), idle(h2, "b")];
    let client = h1.serve("client", &[]);
    let [vip, vip6] = create(h1, "--port 80 --publish 8080:80");
    let published = [format!("{}:8080", h1.v4()), format!("[{}]:8080", h1.v6())];

    for closing in 0..2 {
        let mut servers = Vec::from_iter(hosts.iter().zip(&backends).map(|(h, c)| listen(h, c)));
        all_are_ready(&lab, h1);
        // With `source`, one client would never see both.
        h1.weft(&words("service update web --no-scheduler")).ok();
        is_served_by(&lab, &client, &vip, "a b");
        h1.weft(&["service", "update", "web", "--scheduler", scheduler])
            .ok();
        drop(servers.remove(closing));

        // The connections are opened at once, before any host has news of the closed port.
        let ask = |to: &str| format!("{} ask tcp {to}", Host::binary("lab-tool"));
        let many = |to: &[String]| {
            let asks = format!("{} & {} &", ask(&to[0]), ask(&to[1]));
            format!("for _ in 1 2 3 4 5 6 7 8; do {asks} done; wait")
        };
        let mut inside = client.spawn(
            h1,
            "inside",
            &["sh", "-c", &many(&[vip.clone(), vip6.clone()])],
        );
        let from_outside = outside.run(&["sh", "-c", &many(&published)]);
        inside.wait(Duration::from_secs(30));

        let remaining = backends[1 - closing].name();
        let count = |output: &str, clients: [String; 2]| {
            clients.map(|ip| output.matches(&format!("{remaining} {ip} ")).count())
        };
        let addresses = [client.ip().to_string(), client.ip6().to_string()];
        assert_eq!(
            count(&inside.stdout(), addresses),
            [8, 8],
            "{}",
            inside.stderr()
        );
        let addresses = [outside.v4().to_string(), outside.v6().to_string()];
        assert_eq!(
            count(&from_outside.stdout, addresses),
            [8, 8],
            "{from_outside}"
        );
    }
}

#[test]
fn client_is_refused_if_no_backend_listens() {
    let lab = Lab::new("retry-none");
    let h1 = lab.host("h1", &lab.subnet("a"));
    h1.up(&[]);
    let a = idle(&h1, "a");
    let b = idle(&h1, "b");
    let client = h1.serve("client", &[]);
    let [vip, _] = create(&h1, "--port 80");
    let is_refused = || {
        let why = client
            .tool(&["ask", "tcp", &vip, "--wait", "20"])
            .fails_with(1);
        assert!(why.contains("refused"), "{why}");
    };

    let servers = [listen(&h1, &a), listen(&h1, &b)];
    all_are_ready(&lab, &h1);
    is_served_by(&lab, &client, &vip, "a b");
    drop(servers);
    (0..10).for_each(|_| is_refused());

    // Without a daemon, nothing would choose another backend.
    let servers = [listen(&h1, &a), listen(&h1, &b)];
    all_are_ready(&lab, &h1);
    is_served_by(&lab, &client, &vip, "a b");
    h1.kill9();
    drop(servers);
    is_refused();
}

#[test]
fn refusal_concerns_one_port_and_keeps_affinity() {
    let lab = Lab::new("retry-affinity");
    let [h1, h2] = lab.pair();
    let backends = [(&h1, idle(&h1, "a")), (&h2, idle(&h2, "b"))];
    let _at_80 = backends.each_ref().map(|(host, one)| listen(host, one));
    let serve = |(host, one): &(&Host, Container)| {
        let serve = ["serve", "--name", one.name(), "--port", "81"];
        let mut server = one.spawn_tool(host, "second", &serve);
        server.wait_for("ready", Duration::from_secs(10));
        Some(server)
    };
    let mut at_81 = backends.each_ref().map(serve);
    let [vip, _] = create(&h1, "--port 80-81 --affinity 30m");
    let second = vip.replace(":80", ":81");
    let clients = ["c1", "c2", "c3"].map(|name| h1.serve(name, &[]));
    lab.wait("both backends are known", 10, || {
        let row = h1.weft(&["service", "inspect", "web", "--json"]).json();
        row["backends"].as_array().map(Vec::len) == Some(2) && !server(&clients[0], &vip).is_empty()
    });

    let chosen = || clients.each_ref().map(|client| server(client, &vip));
    let before = chosen();
    let closing = usize::from(before[0] == "b");
    at_81[closing] = None;
    assert_eq!(server(&clients[0], &second), ["b", "a"][closing]);
    assert_eq!(chosen(), before);
}

#[test]
fn refused_connection_never_goes_to_an_unready_backend() {
    let lab = Lab::new("retry-refuse");
    let [h1, h2] = lab.pair();
    let leader = idle(&h1, "leader");
    let follower = idle(&h2, "follower");
    let serving = listen(&h1, &leader);
    let _following = listen(&h2, &follower);
    let _check = leader.spawn_tool(&h1, "check", &["serve", "--port", "8008"]);
    let client = h1.serve("client", &[]);
    let flags = "--port 80 --health tcp --health-port 8008 --health-interval 200ms";
    let [vip, _] = create(&h1, &format!("{flags} --when-unready refuse"));
    is_served_by(&lab, &client, &vip, "leader");

    drop(serving);
    for _ in 0..10 {
        let why = client.ask("tcp", &vip).fails_with(1);
        assert!(why.contains("refused"), "{why}");
    }
}

/// The fast path of a host's own backend remembers the source ports of earlier connections.
#[test]
fn repeated_connection_reaches_a_backend_that_knows_its_source_port() {
    let lab = Lab::new("retry-known");
    let hosts = lab.pair();
    let [h1, h2] = &hosts;
    let outside = lab.host("outside", &lab.subnet("o"));
    outside
        .run(&["sysctl", "-w", "net.ipv4.tcp_max_tw_buckets=0"])
        .ok();
    let a = idle(h1, "a");
    let b = idle(h2, "b");
    let _a = listen(h1, &a);
    let client = h1.serve("client", &[]);
    let [vip, _] = create(h1, "--port 80 --publish 8080:80");
    let tool = Host::binary("lab-tool");
    let from = outside.v4();
    let to = h1.v4();
    let all_get_a = || {
        let ask = format!("{tool} ask tcp {to}:8080 --from {from}:$port");
        let script = format!("for port in $(seq 4001 4016); do {ask} & done; wait");
        let out = outside.run(&["sh", "-c", &script]);
        out.stdout
            .lines()
            .filter(|line| line.starts_with("a "))
            .count()
            == 16
    };
    is_served_by(&lab, &client, &vip, "a");
    lab.wait("the port is open", 20, all_get_a);

    let closing = listen(h2, &b);
    all_are_ready(&lab, h1);
    is_served_by(&lab, &client, &vip, "a b");
    drop(closing);
    assert!(all_get_a());
}
