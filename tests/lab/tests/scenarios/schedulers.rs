//! Schedulers and slow start, beside HAProxy.

mod counts;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use serde_json::Value;
use weft_lab::{Container, Host, Lab, Pool, Spawned, shares};

use crate::labels::{warns, words};

const PORTS: &str = "--port 80 --port 80/udp -p 8080:80 -p 8080:80/udp";

pub(crate) fn service(host: &Host, line: &str) -> Value {
    host.weft(&words(&format!("service {line} --json"))).json()
}

pub(crate) fn port(host: &Host) -> String {
    format!("{}:8080", host.v4())
}

fn vips(row: &Value) -> [String; 2] {
    let [v4, v6] = ["vip", "vip6"].map(|key| row[key].as_str().unwrap());
    [format!("{v4}:80"), format!("[{v6}]:80")]
}

/// Waits until the rules of each host have this many backends of `web`.
pub(crate) fn settle(lab: &Lab, hosts: &[Host], count: usize) {
    for host in hosts {
        lab.wait("all backends are ready", 30, || {
            let rows = service(host, "ls");
            let states = rows[0]["states"].as_array();
            states.is_some_and(|all| {
                all.len() == count && all.iter().all(|one| one["state"] == "ready")
            })
        });
        // The command returns when this host's rules are in force.
        service(host, "update web --no-health");
    }
}

/// Gives a machine this many more addresses.
pub(crate) fn clients(machine: &Host, count: u8) -> Vec<IpAddr> {
    let [a, b, c, _] = machine.v4().octets();
    let all =
        Vec::from_iter((100..100 + count).map(|last| IpAddr::from(Ipv4Addr::new(a, b, c, last))));
    let commands = String::from_iter(all.iter().map(|ip| format!("addr add {ip}/24 dev eth0\n")));
    machine
        .run_with(&["ip", "-batch", "-"], commands.as_bytes())
        .ok();
    all
}

fn backends(hosts: &[Host]) -> Vec<Container> {
    Vec::from_iter(
        hosts
            .iter()
            .zip(["a", "b", "c"])
            .map(|(host, name)| host.serve(name, &["web"])),
    )
}

/// Starts HAProxy at port 8090, with these addresses and options of servers.
fn haproxy(
    lab: &Lab,
    host: &Host,
    balance: &str,
    servers: impl Iterator<Item = String>,
) -> Spawned {
    let servers = String::from_iter(
        servers
            .enumerate()
            .map(|(n, one)| format!(" server s{n} {one}\n")),
    );
    let timeouts = " timeout connect 9s\n timeout client 9m\n timeout server 9m";
    let path = host.dir().join("haproxy.cfg");
    std::fs::write(
        &path,
        format!("listen web\n bind :8090\n{timeouts}\n balance {balance}\n{servers}"),
    )
    .unwrap();
    let proxy = host.spawn("haproxy", &["haproxy", "-db", "-f", path.to_str().unwrap()]);
    lab.wait("HAProxy listens", 20, || {
        host.run(&["ss", "-ltn"]).ok().contains(":8090")
    });
    proxy
}

/// Waits until a host prefers this backend for its next connections.
fn catches_up(lab: &Lab, host: &Host, backend: &Container, proto: &str) {
    let chain = format!("_{proto}_80_to_{}", backend.ip()).replace('.', "_");
    lab.wait("the host has counted", 30, || {
        let rules = host.weft(&words("exec -- nft list table inet weft")).ok();
        rules
            .lines()
            .any(|rule| rule.contains("comment \"after") && rule.contains(&chain))
    });
    service(host, "update web --no-health");
}

#[test]
fn round_robin_has_the_exact_shares_of_haproxy_on_every_path() {
    let lab = Lab::new("turns");
    let hosts = lab.trio();
    let h1 = &hosts[0];
    let outside = lab.host("outside", &lab.subnet("o"));
    let backends = backends(&hosts);
    let client = h1.serve("client", &[]);
    let vips = vips(&service(h1, &format!("create web {PORTS} --scheduler wrr")));
    settle(&lab, &hosts[..1], 3);

    for (weights @ [a, b, c], expected) in
        [([1, 1, 1], "a=30 b=30 c=30"), ([1, 2, 3], "a=15 b=30 c=45")]
    {
        service(
            h1,
            &format!("update web --weight a={a} --weight b={b} --weight c={c}"),
        );
        // A UDP flow of the last round would keep its backend if its source port were used again.
        h1.weft(&words("exec -- conntrack -F")).ok();
        let published = [port(h1), format!("[{}]:8080", h1.v6())];
        for (mut pool, addresses) in [
            (Pool::inside(&client), &vips),
            (Pool::on(&outside), &published),
        ] {
            for to in addresses {
                assert_eq!(shares(pool.tcp(to, 90)), expected, "{to}");
                assert_eq!(shares(pool.udp(to, 90)), expected, "{to}");
            }
        }
        assert_eq!(shares(Pool::on(h1).tcp("127.0.0.1:8080", 90)), expected);

        let servers = backends
            .iter()
            .zip(weights)
            .map(|(one, weight)| format!("{}:80 weight {weight}", one.ip()));
        let _proxy = haproxy(&lab, h1, "static-rr", servers);
        assert_eq!(shares(Pool::on(h1).tcp("127.0.0.1:8090", 90)), expected);
    }

    let mut pool = Pool::on(&outside);
    service(h1, "update web --no-weight --prefer local");
    assert_eq!(shares(pool.tcp(&port(h1), 6)), "a=6");

    service(h1, "update web --prefer any --affinity 10m");
    let mut clients = clients(&outside, 6);
    let mut first = pool.tcp_from(&port(h1), &clients);
    assert_eq!(shares(first.clone()), "a=2 b=2 c=2");
    clients.reverse();
    first.reverse();
    assert_eq!(pool.tcp_from(&port(h1), &clients), first);
    assert_eq!(shares(pool.again()), "a=10 b=4 c=4");
}

#[test]
fn least_connections_counts_those_of_other_hosts() {
    let lab = Lab::new("least");
    let hosts = lab.trio();
    let [h1, h2, h3] = &hosts;
    let outside = lab.host("outside", &lab.subnet("o"));
    let old = backends(&hosts[..2]);
    service(h1, &format!("create web {PORTS} --scheduler rr"));
    settle(&lab, &hosts, 2);
    let mut pool = Pool::on(&outside);
    assert_eq!(shares(pool.tcp(&port(h1), 60)), "a=30 b=30");

    let new = h3.serve("c", &["web"]);
    service(h3, "update web --scheduler lc");
    for host in [h2, h3] {
        catches_up(&lab, host, &new, "tcp");
        assert_eq!(shares(pool.tcp(&port(host), 6)), "c=6");
    }

    // These flows don't pass the balancer at all.
    let mut flows = Pool::on(h1);
    for backend in &old {
        flows.udp(&format!("{}:80", backend.ip()), 30);
    }
    catches_up(&lab, h2, &new, "udp");
    lab.wait("the new backend gets the flows", 20, || {
        shares(pool.udp(&port(h2), 3)) == "c=3"
    });
}

#[test]
fn stale_counts_end_in_round_robin() {
    let lab = Lab::new("least-stale");
    let hosts = [lab.host("h1", &lab.subnet("a"))];
    let h1 = &hosts[0];
    h1.up(&[]);
    let [a, b] = ["a", "b"].map(|name| h1.serve(name, &["web"]));
    let client = h1.serve("client", &[]);
    // Another client: these connections are older than the service, and so not tracked. A later
    // one from the same address and port would need a second SYN, which takes a turn.
    let earlier = h1.serve("earlier", &[]);
    let mut direct = Pool::inside(&earlier);
    direct.tcp(&format!("{}:80", a.ip()), 20);
    let mut pool = Pool::inside(&client);
    let [vip, _] = vips(&service(
        h1,
        "create web --port 80 --scheduler least-connections",
    ));
    catches_up(&lab, h1, &b, "tcp");

    h1.kill9();
    assert_eq!(shares(pool.tcp(&vip, 10)), "b=10");
    assert_eq!(shares(pool.tcp(&vip, 100)), "a=50 b=50");
}

#[test]
fn source_is_alike_on_all_hosts_and_moves_clients_only_to_a_new_replica() {
    let lab = Lab::new("source");
    let hosts = lab.trio();
    let [h1, h2, h3] = &hosts;
    let outside = lab.host("outside", &lab.subnet("o"));
    let clients = clients(&outside, 150);
    let _backends = backends(&hosts);
    service(h1, &format!("create web {PORTS} --scheduler sh"));
    settle(&lab, &hosts, 3);
    let through = |host| Pool::on(&outside).tcp_from(&port(host), &clients);
    let before = through(h1);
    assert_eq!(through(h2), before);

    let mut pool = Pool::on(&outside);
    let [one, other] = [h1, h2].map(|host| format!("[{}]:8080", host.v6()));
    assert_eq!(pool.tcp(&one, 5), pool.udp(&other, 5));

    let _new = h3.serve("d", &["web"]);
    settle(&lab, &hosts, 4);
    let after = through(h3);
    let moved = Vec::from_iter(before.iter().zip(&after).filter(|(old, new)| old != new));
    assert!(
        moved.iter().all(|(_, new)| *new == "d") && (10..70).contains(&moved.len()),
        "{moved:?}"
    );

    let refused = h3
        .weft(&words("service update web --slow-start 5s"))
        .fails_with(1);
    assert!(refused.contains("source has no slow start"), "{refused}");
    service(h3, "update web --no-scheduler --affinity 1m");
    assert_eq!(through(h3), after);
}

/// Such a host can send the kernel only small transactions.
#[test]
fn unprivileged_host_loads_affinity_for_40_replicas() {
    let lab = Lab::new("affinity-40");
    let hosts = [lab.unprivileged("h1", &lab.subnet("a"))];
    let h1 = &hosts[0];
    h1.up(&[]);
    let _backends = Vec::from_iter((0..40).map(|n| h1.serve(&format!("r{n}"), &["web"])));
    let outside = lab.host("outside", &lab.subnet("o"));
    let clients = clients(&outside, 40);
    service(h1, "create web -p 8080:80 --affinity 10m --scheduler rr");
    let before = Pool::on(&outside).tcp_from(&port(h1), &clients);

    service(h1, "update web --no-scheduler");
    h1.weft(&["restart"]).ok();
    assert_eq!(Pool::on(&outside).tcp_from(&port(h1), &clients), before);
}

#[test]
fn labels_start_a_new_backend_slowly() {
    let lab = Lab::new("slow-start");
    let hosts = [lab.host("h1", &lab.subnet("a"))];
    let h1 = &hosts[0];
    h1.up(&[]);
    let labels = words("--name web --label weft.scheduler=rr --label weft.slow-start=1h");
    let _a = h1.serve_with("a", &labels);
    warns(&lab, h1, "only by name");
    let [vip, _] = vips(&service(h1, "create web --port 80"));
    let _b = h1.serve_with("b", &labels);
    settle(&lab, &hosts, 2);
    assert_eq!(
        shares(Pool::on(h1).tcp(&vip, 20)),
        "a=10 b=10",
        "both are new"
    );

    h1.weft(&["restart"]).ok();
    let _c = h1.serve_with("c", &labels);
    settle(&lab, &hosts, 3);
    assert_eq!(shares(Pool::on(h1).tcp(&vip, 42)), "a=20 b=20 c=2");
    let text = h1.weft(&words("service inspect web")).ok();
    assert!(text.contains("round-robin (from a label)"), "{text}");

    service(h1, "update web --slow-start 5s");
    warns(&lab, h1, "another setting");
    lab.wait("all have their full share", 30, || {
        shares(Pool::on(h1).tcp(&vip, 90)) == "a=30 b=30 c=30"
    });
}

#[test]
fn new_scheduler_keeps_connections_and_serves_a_known_source_port() {
    let lab = Lab::new("rescheduled");
    let hosts = [lab.host("h1", &lab.subnet("a"))];
    let h1 = &hosts[0];
    h1.up(&[]);
    let outside = lab.host("outside", &lab.subnet("o"));
    outside
        .run(&words("sysctl -w net.ipv4.tcp_max_tw_buckets=0"))
        .ok();
    let _backend = backends(&hosts);
    service(h1, "create web -p 8080:80");
    settle(&lab, &hosts, 1);

    let mut pool = Pool::on(&outside);
    for flags in [
        "--scheduler hash",
        "--scheduler rr",
        "--scheduler sh",
        "--affinity 1m",
    ] {
        service(h1, &format!("update web {flags}"));
        let v6 = (
            format!("[{}]:8080", h1.v6()),
            format!("[{}]:4000", outside.v6()),
        );
        for (to, from) in [(port(h1), format!("{}:4000", outside.v4())), v6] {
            outside.tool(&["ask", "tcp", &to, "--from", &from]).ok();
            pool.tcp(&to, 1);
        }
        assert!(pool.again().iter().all(|server| server == "a"));
    }
}

/// Prints the shares after 60 long connections, a third replica, and 30 more at five per second.
/// Then a burst of 300 follows.
#[test]
#[ignore = "a measurement"]
fn measure_least_connections() {
    let lab = Lab::new("least-measured");
    let hosts = lab.trio();
    let outside = lab.host("outside", &lab.subnet("o"));
    let mut all = backends(&hosts[..2]);
    let command = ["sh", "-c", "echo ready; exec sleep infinity"];
    all.push(Container::start(
        &hosts[2],
        "c",
        &["--name", "web"],
        &command,
    ));
    service(&hosts[0], "create web -p 8080:80 --scheduler lc");
    let servers = || {
        all.iter()
            .map(|one| format!("{}:80 check inter 200ms", one.ip()))
    };
    let _proxies = hosts
        .each_ref()
        .map(|host| haproxy(&lab, host, "leastconn", servers()));

    for (name, port, count) in [
        ("weft", 8080, 1),
        ("HAProxy", 8090, 1),
        ("weft", 8080, 3),
        ("HAProxy", 8090, 3),
    ] {
        let mut pool = Pool::on(&outside);
        let mut servers = Vec::new();
        let mut open = |connections, pause| {
            // The balancers notice the last change.
            std::thread::sleep(Duration::from_secs(2));
            for host in hosts[..count].iter().cycle().take(connections) {
                servers.extend(pool.tcp(&format!("{}:{port}", host.v4()), 1));
                std::thread::sleep(Duration::from_millis(pause));
            }
            shares(servers.clone())
        };
        open(60, 0);
        let _third = all[2].spawn_tool(&hosts[2], "third", &["serve", "--name", "c"]);
        settle(&lab, &hosts, 3);
        println!(
            "{name} through {count}: {}; after the burst: {}",
            open(30, 200),
            open(300, 0)
        );
    }
}
