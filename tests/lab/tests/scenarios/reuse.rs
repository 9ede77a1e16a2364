//! Clients that use one source port for the published ports of several hosts, one right after the
//! other.

use std::time::Duration;

use weft_lab::{Host, Lab};

/// Number of requests per kind. Set `WEFT_REUSES` for a measurement.
const QUESTIONS: &str = "3000";
/// More would not be chance: about one datagram in 50,000 collides.
const MAX_COLLISIONS: u64 = 3;

/// Number of packets that the kernel dropped because two processors chose the same source port at
/// the same moment.
fn port_collisions(host: &Host) -> u64 {
    let statistics = host.weft(&["exec", "--", "conntrack", "-S"]).ok();
    let words = statistics.split_whitespace();
    let counts = words.filter_map(|word| word.strip_prefix("insert_failed="));
    counts.map(|count| count.parse::<u64>().unwrap()).sum()
}

/// The backends' hosts see one client port through three hosts, while they still remember its last
/// connection.
#[test]
fn a_client_port_reused_for_another_host_is_answered() {
    let count = std::env::var("WEFT_REUSES").unwrap_or_else(|_| QUESTIONS.to_owned());
    let lab = Lab::new("reuse");
    let hosts = lab.trio();
    let outside = lab.host("outside", &lab.subnet("o"));
    // Ports that `lab-tool reuse` does not use.
    let others = "net.ipv4.ip_local_port_range=61000 65535";
    outside.run(&["sysctl", "-w", others]).ok();
    let _web = hosts[0].serve("web", &[]);
    let create = [
        "service", "create", "web", "--port", "80", "--port", "80/udp",
    ];
    let publish = ["--publish", "8080:80", "--publish", "8080:80/udp"];
    hosts[1].weft(&[&create[..], &publish].concat()).ok();
    let v4 = hosts.each_ref().map(|host| format!("{}:8080", host.v4()));
    let v6 = hosts.each_ref().map(|host| format!("[{}]:8080", host.v6()));
    for to in v4.iter().chain(&v6) {
        lab.wait(&format!("{to} answers"), 20, || {
            outside.tool(&["ask", "tcp", to]).is_ok() && outside.tool(&["ask", "udp", to]).is_ok()
        });
    }
    for (client, to) in [
        (outside.v4().to_string(), &v4),
        (outside.v6().to_string(), &v6),
    ] {
        for proto in ["tcp", "udp"] {
            let to: Vec<&str> = to.iter().map(String::as_str).collect();
            let ask = [&["reuse", proto, &client, &count], &to[..]].concat();
            let collisions = port_collisions(&hosts[0]);
            let mut asking = outside.spawn_tool(&format!("{proto}-{client}"), &ask);
            asking.wait_for("answered", Duration::from_secs(600));
            let output = asking.stdout();
            // TCP repeats a dropped packet, but UDP does not.
            let excused = match proto {
                "udp" => (port_collisions(&hosts[0]) - collisions).min(MAX_COLLISIONS),
                _ => 0,
            };
            let has_failed = |count| output.contains(&format!(" failed {count} "));
            let is_valid = (0..=excused).any(has_failed);
            assert!(is_valid, "{proto} from {client}: {output}");
        }
    }
}

#[test]
fn a_client_port_is_answered_by_the_next_container_with_the_same_address() {
    let lab = Lab::new("reuse-successor");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let outside = lab.host("outside", &lab.subnet("o"));
    outside
        .run(&["sysctl", "-w", "net.ipv4.tcp_max_tw_buckets=0"])
        .ok();
    let from = format!("{}:4000", outside.v4());
    let to = format!("{}:8080", host.v4());

    for name in ["old", "new"] {
        let web = host.serve_with(name, &["--ip", "10.32.0.9", "-p", "8080:80"]);
        lab.wait(name, 20, || outside.tool(&["ask", "tcp", &to]).is_ok());
        let answer = outside.tool(&["ask", "tcp", &to, "--from", &from]).ok();
        assert!(answer.starts_with(name), "{answer}");
        web.stop();
    }
}

/// If the backend's host forgets through which host a port was used, the kernel replaces it by any
/// other. The fast path then takes the replies, if it knows that port from a direct connection.
#[test]
fn a_client_port_is_answered_through_another_host_after_many_direct_connections() {
    let lab = Lab::new("reuse-later");
    let [h1, h2, h3] = lab.trio();
    let outside = lab.host("outside", &lab.subnet("o"));
    outside
        .netns()
        .sysctl("net.ipv4.ip_local_port_range", "61000 65535");
    let web = h1.serve_with("web", &["-p", "8080:80"]);

    for (host, count) in [(&h2, "1500"), (&h1, "5000"), (&h3, "1500")] {
        let to = format!("{}:8080", host.v4());
        lab.wait("the port answers", 20, || {
            outside.tool(&["ask", "tcp", &to]).is_ok()
        });

        let reuse = ["reuse", "tcp", &outside.v4().to_string(), count, &to];
        let mut asking = outside.spawn_tool(host.name(), &reuse);
        asking.wait(Duration::from_secs(300));
        assert!(
            asking.stdout().contains(" failed 0 "),
            "{}",
            asking.stdout()
        );
    }

    // A slow run outlasts the tracked connections, and then only the ports show the fault.
    let log = web.server_log();
    let ports = log
        .lines()
        .filter_map(|line| line.split(' ').nth(2)?.parse().ok());
    let replaced = ports
        .filter(|port: &u16| (16384..32768).contains(port))
        .count();
    assert!(replaced > 2950, "{replaced} of 3000");
}
