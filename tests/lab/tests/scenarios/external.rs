//! Machines that run no weft: outside targets, LANs and WireGuard devices.

mod devices;
mod gateways;
mod lan;
mod managed;
mod outside;
mod sites;
pub(crate) mod table;
pub(crate) mod wireguard;

use std::fmt::Display;

use serde_json::Value;
use weft_lab::{Container, Host, Lab, Out, Spawned};

use crate::labels::words;

const IPERF: [&str; 3] = ["sh", "-c", "echo ready; exec iperf3 -s"];

/// A container or a machine.
pub(crate) trait Client {
    fn command(&self, line: &str) -> Out;

    /// Returns the server's name and the client's address as it saw it.
    fn get(&self, to: impl Display) -> Option<String> {
        let page = self.command(&format!("curl -gsf -m 2 {to}"));
        page.is_ok()
            .then(|| Vec::from_iter(page.stdout.split_whitespace().take(2)).join(" "))
    }

    fn reaches(&self, lab: &Lab, to: impl Display, server: &str, source: impl Display) {
        let wanted = Some(format!("{server} {source}"));
        let works = lab.becomes_true(20, || self.get(&to) == wanted);
        assert!(works, "{to}: {:?} instead of {wanted:?}", self.get(&to));
    }

    fn loses(&self, lab: &Lab, to: impl Display) {
        lab.wait(&format!("{to} is closed"), 20, || self.get(&to).is_none());
    }
}

impl Client for Host {
    fn command(&self, line: &str) -> Out {
        self.run(&words(line))
    }
}

impl Client for Container {
    fn command(&self, line: &str) -> Out {
        self.run(&words(line))
    }
}

pub(crate) fn weft(host: &Host, line: &str) -> Out {
    host.weft(&words(line))
}

pub(crate) fn attach(host: &Host, flags: &str) -> Value {
    weft(host, &format!("attach --json {flags}")).json()
}

pub(crate) fn serve(machine: &Host) -> Spawned {
    machine.spawn_tool(
        "server",
        &["serve", "--name", machine.name(), "--port", "80"],
    )
}

/// Starts a name server for the domain `example` with these flags, such as
/// `--host-record=a.example,192.0.2.5`. Its records have a TTL of 2 s.
pub(crate) fn name_server(lab: &Lab, machine: &Host, records: &str) -> Spawned {
    let flags = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local-ttl=2";
    let line = format!("dnsmasq {flags} --local=/example/ {records}");
    let server = machine.spawn("dnsmasq", &words(&line));
    lab.wait("the name server answers", 20, || {
        machine.command("dig +time=1 @127.0.0.1 a.example").is_ok()
    });
    server
}

fn add_address(machine: &Host, address: &str) {
    let line = format!("ip address add {address}/24 dev eth0");
    machine.command(&line).ok();
}

/// The row of an endpoint in `weft ps`.
fn row(host: &Host, name: &str) -> Value {
    let rows = weft(host, "ps --json").json();
    let mut rows = rows.as_array().unwrap().iter();
    let row = rows.find(|row| row["names"][0] == name);
    row.cloned().unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Waits until a command prints this text.
fn prints(lab: &Lab, host: &Host, line: &str, wanted: &str) {
    let found = lab.becomes_true(20, || weft(host, line).stdout.contains(wanted));
    let output = weft(host, line);
    println!("$ weft {line}\n{}{}", output.stdout, output.stderr);
    assert!(found, "weft {line} does not print {wanted:?}");
}

/// Removes everything that a reboot would, and starts weft again.
fn reboot(host: &Host) {
    host.kill9();
    weft(host, "down").ok();
    host.up(&[]);
}

/// Returns the Gbit/s of a TCP stream to an iperf3 server.
fn throughput(client: &impl Client, flags: &str) -> f64 {
    client
        .command(&format!("iperf3 --json --time 2 --client {flags}"))
        .json()["end"]["sum_received"]["bits_per_second"]
        .as_f64()
        .unwrap()
        / 1e9
}

#[test]
fn requests_without_effect_are_refused() {
    let lab = Lab::new("external-refused");
    let [h1, h2] = lab.two();
    h1.up(&[]);
    h2.join_with(&h1.token(&["--no-publish"])).ok();
    attach(&h1, "--lan 192.168.7.0/24 --name office");
    let _taken = h1.spawn_tool("taken", &words("serve --name taken --port 6786"));
    h1.reaches(&lab, "127.0.0.1:6786", "taken", "127.0.0.1");
    let member = format!("--outside {} --name x", h1.v4());
    for (flags, cause) in [
        ("--outside 127.0.0.1 --name x", "--allow-host"),
        ("--outside ::ffff:127.0.0.1 --name x", "loopback"),
        ("--outside 169.254.7.7 --name x", "link-local"),
        ("--outside 10.32.0.9 --name x", "cluster's range"),
        (&member, "member's own"),
        (&member, "--allow-host"),
        ("--outside 192.0.2.5", "--name"),
        ("--outside 192.0.2.5:80 --name x", "without a port"),
        (
            "--outside 192.0.2.5 --name x --limit-egress 1mbit",
            "no effect",
        ),
        (
            "--outside 192.0.2.5 --name x --label weft.lan=10.0.0.0/8",
            "no effect",
        ),
        ("--outside 192.0.2.5 --name x --network none", "none"),
        (
            "--outside 192.0.2.5 --name x --ifname eth1",
            "cannot be used",
        ),
        (
            "--outside 192.0.2.5 --name x --gateway example.com",
            "cannot be used",
        ),
        ("--lan 0.0.0.0/0 --name x", "overlaps"),
        ("--lan 192.168.7.128/25 --name x", "weft detach"),
        ("--lan 192.168.8.0/24 --name x -p 80:80", "no effect"),
        ("--wireguard --name x --public-key short", "44 characters"),
        (
            "--wireguard --name x --public-key AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
            "no usable",
        ),
        ("--wireguard --name x", "--wireguard-port"),
    ] {
        let output = weft(&h1, &format!("attach {flags}"));
        assert!(
            !output.is_ok() && output.stderr.contains(cause),
            "{flags}: {}",
            output.stderr
        );
    }
    assert_eq!(h1.status()["endpoints"], 1);
    assert!(
        weft(&h2, "attach --wireguard --name x")
            .stderr
            .contains("may not publish")
    );
    assert!(
        weft(&h1, "run --label weft.lan=10.0.0.0/8 -- true")
            .stderr
            .contains("can't have the label")
    );
    prints(&lab, &h2, "ps", "office");
    assert!(weft(&h2, "detach office").stderr.contains("run on h1"));
}

#[test]
fn all_kinds_work_on_any_gateway_and_are_shown_by_name() {
    // The providers of two uplinks drop replies to the LAN, for their foreign source address.
    let lab = Lab::profiled_without("external-shown", &["two-uplinks"]);
    let [h1, h2] = lab.pair();
    let [nas, laptop, pc] = ["nas", "laptop", "pc"].map(|name| lab.client(name, h1.subnet()));
    let (_server, web) = (serve(&nas), h2.serve("web", &[]));
    let target = attach(&h1, &format!("--outside {} --name nas", nas.v4()));
    let device = attach(
        &h1,
        &format!("--wireguard --name laptop --gateway {}", h1.v4()),
    );
    if device["warnings"]
        .to_string()
        .contains("--add-port=6786/udp")
    {
        lab.open_port("6786/udp");
    }
    let _tunnel = wireguard::Tunnel::up(&laptop, text(&device["configuration"]));
    attach(&h1, &format!("--lan {}/32 --name office", pc.v4()));
    pc.command(&format!("ip route add {} via {}", web.ip(), h1.v4()))
        .ok();
    lab.wait("the target answers", 20, || web.get("nas").is_some());
    laptop.reaches(&lab, "-4 web", "web", text(&device["ip"]));
    pc.reaches(&lab, web.ip(), "web", pc.v4());

    let _to_web = [&laptop, &pc]
        .map(|machine| machine.spawn_tool("hold", &["hold", &format!("{}:80", web.ip())]));
    let _to_nas = web.spawn_tool(
        &h2,
        "hold",
        &["hold", &format!("{}:80", text(&target["ip"]))],
    );
    for name in ["nas", "laptop", "office"] {
        prints(&lab, &h2, "top --count 1 --every 500ms", name);
        prints(&lab, &h2, "ps", name);
    }
    weft(&h1, "policy enforce default").ok();
    for pair in ["laptop web:80", "office web:80", "web nas:80"] {
        let explain = || weft(&h1, &format!("policy explain {pair}"));
        assert!(!explain().is_ok(), "{}", explain());
        weft(&h1, &format!("policy allow {pair}")).ok();
        explain().ok();
    }
}
