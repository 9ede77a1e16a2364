//! Containers with many connections: short ones never reach the limit of open connections, and
//! beyond it only new ones are refused.

use std::time::Duration;

use weft_lab::{Host, Lab, assert_no_warning};

/// Minimum value of `container-connections`.
const LIMIT: usize = 1024;
/// Rounds of `lab-tool busy` per name server. Set `WEFT_ROUNDS` for a measurement.
const ROUNDS: &str = "400";
/// Resolvers of the host that containers never reach: weft's name server answers instead.
const RESOLVERS: [&str; 2] = ["192.0.2.153", "2001:db8:1::153"];

fn up(host: &Host) {
    let file = host.dir().join("weft.toml");
    std::fs::write(&file, format!("container-connections = {LIMIT}\n")).unwrap();
    host.up(&["--config", file.to_str().unwrap()]);
}

#[test]
fn short_connections_and_lookups_never_reach_the_limit() {
    let rounds = std::env::var("WEFT_ROUNDS").unwrap_or_else(|_| ROUNDS.to_owned());
    let lab = Lab::new("busy");
    let [h1, h2] = lab.two();
    h1.write_resolv_conf(&RESOLVERS.map(|ip| format!("nameserver {ip}\n")).concat());
    up(&h1);
    h2.join(&h1);
    lab.wait_members(&[h1.clone(), h2.clone()]);
    let (_web, client) = (h2.serve("web", &[]), h1.serve("client", &[]));
    // With the default port range there are ports for 470 connections a second to one address: the
    // kernel blocks each for a minute.
    let ports = "net.ipv4.ip_local_port_range=1024 65535";
    client.run(&["sysctl", "-w", ports]).ok();
    h1.weft(&["service", "create", "web", "--port", "80"]).ok();
    let status = h1.status();
    let dns4 = status["dns"].as_str().unwrap().to_owned();
    let dns6 = client
        .run(&["dig", "+short", "AAAA", "dns.weft.internal"])
        .ok();
    lab.wait("the service answers", 20, || {
        client
            .run(&["curl", "-sSf", "--max-time", "2", "http://web/"])
            .is_ok()
    });
    for server in [&dns4, &dns6, RESOLVERS[0], RESOLVERS[1]] {
        let to = match server.contains(':') {
            true => format!("[{server}]:53"),
            false => format!("{server}:53"),
        };
        let busy = ["busy", "web.weft.internal", &to, "500", &rounds];
        let mut busy = client.spawn_tool(&h1, &format!("busy-{}", server.len()), &busy);
        busy.wait_for("rounds", Duration::from_secs(900));
        let output = busy.stdout();
        assert!(output.contains(" failed 0 "), "{to}: {output}");
    }
}

#[test]
fn above_the_limit_only_the_excess_is_refused() {
    let lab = Lab::new("excess");
    let wire = lab.subnet("a");
    let [host, outside] = ["h1", "outside"].map(|name| lab.host(name, &wire));
    up(&host);
    let client = host.serve("client", &[]);
    let mut keeper = outside.spawn_tool("keep", &["keep", "81"]);
    let mut server = outside.spawn_tool("web", &["serve", "--name", "web", "--port", "80"]);
    for server in [&mut keeper, &mut server] {
        server.wait_for("ready", Duration::from_secs(10));
    }
    let keep = format!("{}:81", outside.v4());
    let crowd = |count: usize| {
        let name = format!("crowd-{count}");
        client.spawn_tool(&host, &name, &["crowd", &keep, &count.to_string()])
    };
    let mut max = crowd(LIMIT * 9 / 10);
    max.wait_for("connected", Duration::from_secs(30));
    let more = crowd(LIMIT);
    let web = format!("{}:80", outside.v4());
    let ask = |secs| client.tool(&["ask", "tcp", &web, "--wait", secs]);
    lab.wait("it has as many as it may", 30, || !ask("1").is_ok());
    // Open connections stay, and each one that ends allows a new one.
    assert_eq!(max.ended(), None);
    // A connection ends once both ends have closed it.
    drop((max, more, keeper));
    lab.wait("it has room again", 30, || ask("1").is_ok());
}

#[test]
fn queries_to_another_name_server_have_a_limit_of_their_own() {
    let lab = Lab::new("queries");
    let [host, outside] = lab.two();
    up(&host);
    let client = host.serve("client", &[]);
    let mut server = outside.spawn_tool("web", &["serve", "--port", "80"]);
    server.wait_for("ready", Duration::from_secs(10));

    let to = outside.v4();
    let flood = format!("for n in {{1..6000}}; do echo >/dev/udp/{to}/53; done 2>/dev/null; true");
    client.run(&["bash", "-c", &flood]).ok();

    let count = ["cat", "/proc/sys/net/netfilter/nf_conntrack_count"];
    let tracked: usize = host.run(&count).ok().trim().parse().unwrap();
    assert!((LIMIT / 2..LIMIT * 2).contains(&tracked), "{tracked}");
    client.ask("tcp", &format!("{to}:80")).ok();
}

#[test]
fn default_limit_follows_the_size_of_the_connection_table() {
    let lab = Lab::new("ingress");
    let [host, outside] = lab.two();
    host.up(&[]);
    let client = host.serve("client", &[]);
    let mut keeper = outside.spawn_tool("keep", &["keep", "81"]);
    keeper.wait_for("ready", Duration::from_secs(10));

    let size = host.run(&["cat", "/proc/sys/net/netfilter/nf_conntrack_max"]);
    let size: usize = size.ok().trim().parse().unwrap();
    let count = (size / 10).min(10_000).to_string();
    let keep = format!("{}:81", outside.v4());
    let mut crowd = client.spawn_tool(&host, "crowd", &["crowd", &keep, &count]);
    crowd.wait_for("connected", Duration::from_secs(120));
    assert_no_warning(&host.status());
}
