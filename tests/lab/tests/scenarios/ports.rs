//! Ports of services: port ranges, ports at one address, and ports that programs on the hosts use.

mod loopback;
mod stories;
pub(crate) mod table;

use std::time::Duration;

use weft_lab::{Container, Host, Lab, Spawned};

/// Starts further servers in a container that serves port 80.
pub(crate) fn also_at(container: &Container, host: &Host, ports: &[u16]) -> Vec<Spawned> {
    let serve = |port: &u16| {
        let port = port.to_string();
        let words = ["serve", "--name", container.name(), "--port", &port];
        let mut server =
            container.spawn_tool(host, &format!("{}-{port}", container.name()), &words);
        server.wait_for("ready", Duration::from_secs(10));
        server
    };
    ports.iter().map(serve).collect()
}

fn answers(lab: &Lab, what: &str, wanted: &str, mut ask: impl FnMut() -> weft_lab::Out) {
    lab.wait(&format!("{wanted} answers {what}"), 20, || {
        let out = ask();
        out.is_ok() && out.ok().starts_with(&format!("{wanted} "))
    });
}

/// Returns the name of the server that answers, or an empty text.
pub(crate) fn server(client: &Host, proto: &str, to: &str) -> String {
    let answer = client.tool(&["ask", proto, to, "--wait", "2"]).stdout;
    answer.split(' ').next().unwrap_or_default().to_owned()
}

/// Waits until this server answers.
pub(crate) fn leads_to(lab: &Lab, client: &Host, to: &str, name: &str) {
    answers(lab, to, name, || {
        client.tool(&["ask", "tcp", to, "--wait", "2"])
    });
}

fn elements(host: &Host) -> usize {
    let inside = host.weft(&["exec", "--", "nft", "list", "table", "inet", "weft"]);
    let outside = host.run(&["nft", "list", "table", "inet", "weft"]);
    inside.ok().len() + outside.ok().len()
}

#[test]
fn a_published_range_leaves_ports_in_use_alone() {
    let lab = Lab::new("ranges");
    let hosts = lab.trio();
    let outside = lab.client("outside", &lab.subnet("o"));
    let sip = hosts[1].serve("sip", &[]);
    let _servers = also_at(&sip, &hosts[1], &[10_000, 10_077, 20_000, 30_050]);
    // A program on one host uses a port within the range before the range is published.
    let mut own = hosts[0].spawn_tool("own", &["serve", "--name", "own", "--port", "10077"]);
    own.wait_for("ready", Duration::from_secs(10));
    let before = hosts[2]
        .run(&["sh", "-c", "cat /proc/net/udp /proc/net/udp6 | wc -l"])
        .ok();
    let made = hosts[2].weft(&[
        "service",
        "create",
        "sip",
        "--port",
        "10000-20000/udp",
        "--port",
        "30000-30100",
        "--publish",
        "10000-20000:10000-20000/udp",
        "--publish",
        "30000-30100:30000-30100",
        "--json",
    ]);
    let made = made.json();
    assert_eq!(made["ports"][0]["count"], 10_001);
    let vip = made["vip"].as_str().unwrap();
    let (v4, v6) = (outside.v4().to_string(), outside.v6().to_string());
    for host in &hosts {
        for port in [10_000, 20_000] {
            for (to, client) in [
                (format!("{}:{port}", host.v4()), &v4),
                (format!("[{}]:{port}", host.v6()), &v6),
            ] {
                answers(&lab, &to, &format!("sip {client}"), || {
                    outside.tool(&["ask", "udp", &to])
                });
            }
        }
        let to = format!("{}:30050", host.v4());
        answers(&lab, &to, &format!("sip {v4}"), || {
            outside.tool(&["ask", "tcp", &to])
        });
        // Also for the host's own processes.
        for to in ["127.0.0.1:30050", "[::1]:30050", &to] {
            answers(&lab, to, "sip", || host.tool(&["ask", "tcp", to]));
        }
    }
    // Ports next to the range have no listener.
    let beyond = format!("{}:20001", hosts[2].v4());
    assert!(
        !outside
            .tool(&["ask", "udp", &beyond, "--wait", "1"])
            .is_ok()
    );
    // Containers reach it by the virtual IP, and by the address of their own host.
    let client = hosts[2].serve("client", &[]);
    for to in [format!("{vip}:10077"), format!("{}:10077", hosts[2].v4())] {
        answers(&lab, &to, &format!("sip {}", client.ip()), || {
            client.ask("udp", &to)
        });
    }
    // The program keeps its port, and the conflict is visible.
    let to = format!("{}:10077", hosts[0].v4());
    answers(&lab, &to, "own", || outside.tool(&["ask", "udp", &to]));
    let mut rows = String::new();
    lab.wait("the service says who has the port", 20, || {
        rows = hosts[2].weft(&["service", "inspect", "sip"]).ok();
        rows.contains("10077/udp") && rows.contains("lab-tool")
    });
    let elsewhere = format!("{}:10077", hosts[1].v4());
    answers(&lab, &elsewhere, "sip", || {
        outside.tool(&["ask", "udp", &elsewhere])
    });
    // When the program ends, the port belongs to the cluster.
    drop(own);
    answers(&lab, &to, "sip", || outside.tool(&["ask", "udp", &to]));
    // There is neither a socket nor a table element for each port.
    let after = hosts[2]
        .run(&["sh", "-c", "cat /proc/net/udp /proc/net/udp6 | wc -l"])
        .ok();
    let count = |text: &str| text.trim().parse::<usize>().unwrap();
    assert!(
        count(&after) < count(&before) + 20,
        "{before} sockets, now {after}"
    );
    assert!(elements(&hosts[2]) < 100_000);
    // First a part of the range, then nothing.
    hosts[0]
        .weft(&[
            "service",
            "update",
            "sip",
            "--publish",
            "10000-10010:10000-10010/udp",
        ])
        .ok();
    let inside = format!("{}:10000", hosts[0].v4());
    answers(&lab, &inside, "sip", || {
        outside.tool(&["ask", "udp", &inside])
    });
    lab.wait("the rest is withdrawn", 20, || {
        let to = format!("{}:20000", hosts[0].v4());
        !outside.tool(&["ask", "udp", &to, "--wait", "1"]).is_ok()
    });
    hosts[0].weft(&["service", "rm", "sip"]).ok();
}

#[test]
fn a_port_published_at_one_address_opens_on_that_host_only() {
    let lab = Lab::profiled("one-address");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let _web = h2.serve("web", &[]);
    let create = |at: &str| {
        h2.weft(&[
            "service",
            "create",
            "web",
            "--port",
            "80",
            "--port",
            "80/udp",
            "--publish",
            &format!("{at}:8080:80"),
        ])
    };
    let nowhere = create("192.0.2.77");
    assert!(
        nowhere.is_ok() && nowhere.stderr.contains("192.0.2.77"),
        "{nowhere:?}"
    );
    h2.weft(&["service", "rm", "web"]).ok();
    create(&h1.v4().to_string()).ok();
    let to = format!("{}:8080", h1.v4());
    answers(&lab, &to, "web", || outside.tool(&["ask", "tcp", &to]));
    let other = format!("{}:8080", h2.v4());
    assert!(!outside.tool(&["ask", "tcp", &other, "--wait", "1"]).is_ok());
    let row = h1.weft(&["service", "inspect", "web", "--json"]).json();
    assert_eq!(row["conflicts"].as_array().map(Vec::len), Some(0), "{row}");
}

#[test]
fn containers_can_publish_port_ranges_and_single_ports() {
    let lab = Lab::profiled("rows");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let flags = ["-p", "12000-14000:12000-14000/udp", "-p", "9000-9002:80-82"];
    let rtp = h2.serve_with("rtp", &flags);
    let _servers = also_at(&rtp, &h2, &[82, 13_999]);
    for host in [&h1, &h2] {
        for (proto, port) in [("udp", 13_999), ("tcp", 9000), ("tcp", 9002)] {
            let to = format!("{}:{port}", host.v4());
            answers(&lab, &to, "rtp", || outside.tool(&["ask", proto, &to]));
        }
    }
    let rival = h2.weft(&["run", "--name", "rival", "-p", "13000:80/udp", "--", "true"]);
    assert!(!rival.is_ok() && rival.stderr.contains("rtp"), "{rival:?}");
}

/// A host's limits on published ports apply only to that host; the others serve all ports.
#[test]
fn a_host_publishes_only_allowed_ports_and_addresses() {
    let lab = Lab::profiled("allowed");
    let hosts = lab.two();
    let outside = lab.client("outside", &lab.subnet("o"));
    let [h1, h2] = &hosts;
    let [a, b, c, _] = h1.v4().octets();
    let second = format!("{a}.{b}.{c}.200");
    h1.run(&["ip", "addr", "add", &format!("{second}/24"), "dev", "eth0"])
        .ok();
    let file = h1.dir().join("weft.toml");
    let text = format!("[publish]\nallow-ports = [\"8080\"]\nallow-addresses = \"{second}\"\n");
    std::fs::write(&file, text).unwrap();
    h1.up(&["--config", file.to_str().unwrap()]);
    h2.join(h1);
    lab.wait_members(&hosts);
    let _web = h2.serve("web", &[]);
    let create = ["service", "create", "web", "--port", "80", "--publish"];
    h2.weft(&[&create[..], &["8080:80", "--publish", "9090:80"]].concat())
        .ok();
    let ask = |to: &str| outside.tool(&["ask", "tcp", to, "--wait", "2"]);
    let (first, other) = (h1.v4(), h2.v4());
    for to in [
        format!("{second}:8080"),
        format!("{other}:8080"),
        format!("{other}:9090"),
    ] {
        answers(&lab, &to, "web", || ask(&to));
    }
    for to in [
        format!("{first}:8080"),
        format!("{first}:9090"),
        format!("{second}:9090"),
    ] {
        assert!(!ask(&to).is_ok(), "{to}");
    }
    answers(&lab, "its own host", "web", || {
        h1.tool(&["ask", "tcp", "127.0.0.1:8080"])
    });
    lab.wait("the service says where it is not published", 20, || {
        let row = h2.weft(&["service", "inspect", "web"]).ok();
        row.contains("9090/tcp")
            && row.contains("weft.toml")
            && !row.contains("port 8080/tcp is in use")
    });
}

/// A server that stops gracefully closes its listener first.
#[test]
fn an_ipv6_client_s_connection_outlives_the_listener_of_a_server_without_ipv6() {
    let lab = Lab::new("ipv4-closing");
    let host = lab.host("h1", &lab.subnet("a"));
    let outside = lab.client("outside", &lab.subnet("o"));
    host.up(&[]);
    let echo = host.serve("echo", &[]);
    let config = host.dir().join("haproxy.cfg");
    let text = format!(
        "listen relay\n bind 0.0.0.0:80\n server echo {}:80\n",
        echo.ip()
    );
    std::fs::write(&config, text).unwrap();
    let command = format!("echo ready; exec haproxy -q -db -f {}", config.display());
    let old = Container::start(&host, "old", &["-p", "8080:80"], &["sh", "-c", &command]);

    let to = format!("[{}]:8080", host.v6());
    let tables = || old.run(&["nft", "list", "tables"]).ok();
    lab.wait("weft relays IPv6", 20, || tables().contains("weft_proxied"));
    let connection = outside.spawn_tool("hold", &["hold", &to]);
    weft_lab::wait_for_answers(&lab, &connection);

    old.run(&["kill", "-USR1", &old.pid().to_string()]).ok();
    lab.wait("weft has noticed", 30, || {
        !tables().contains("weft_proxied")
    });
    weft_lab::wait_for_answers(&lab, &connection);
}

/// The server can't see an IPv6 address, so it sees a reserved one that it has no reason to trust.
#[test]
fn ipv6_clients_reach_a_published_server_that_listens_on_ipv4_alone() {
    let lab = Lab::profiled("ipv4-only");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let config = h2.dir().join("haproxy.cfg");
    let text = "
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
frontend tells
    bind 0.0.0.0:80
    http-request return status 200 content-type text/plain lf-string \"%[src]\\n\"
";
    std::fs::write(&config, text).unwrap();
    let command = format!("echo ready; exec haproxy -db -f {}", config.display());
    let flags = ["--name", "old", "-p", "8080:80"];
    let old = Container::start(&h2, "old", &flags, &["sh", "-c", &command]);
    let get = |to: String| outside.run(&["curl", "-sS", "--max-time", "5", &to]);
    let stand_in = weft_kernel::pseudo_clients::address_of(outside.v6());
    assert!(stand_in.octets()[0] >= 240, "{stand_in}");
    for host in [&h1, &h2] {
        let mut seen = String::new();
        lab.wait("it answers on IPv6", 20, || {
            let out = get(format!("http://[{}]:8080/", host.v6()));
            seen = out.stdout.trim().to_owned();
            out.is_ok()
        });
        assert_eq!(seen, stand_in.to_string());
        let four = get(format!("http://{}:8080/", host.v4())).ok();
        assert_eq!(four, outside.v4().to_string());
    }
    // Connections from the host itself are still refused, so that health checks see the server's
    // real state.
    let itself = format!("[{}]:80", old.ip6());
    assert!(!h2.tool(&["ask", "tcp", &itself]).is_ok());

    h2.weft(&["restart"]).ok();
    let to = format!("http://[{}]:8080/", h1.v6());
    assert_eq!(get(to).ok(), stand_in.to_string());
    // Some servers trust the subnets of their interfaces.
    assert!(!old.run(&["ip", "-4", "addr"]).ok().contains("inet 246."));
    let tables = || old.run(&["nft", "list", "tables"]).ok();
    assert!(tables().contains("weft_"), "{}", tables());
    h2.weft(&["down", "--yes"]).ok();
    lab.wait("nothing stays in the container", 10, || tables().is_empty());
    let routes = old
        .run(&["ip", "-4", "route", "show", "table", "local"])
        .ok();
    assert!(!routes.contains("246."), "{routes}");
}
