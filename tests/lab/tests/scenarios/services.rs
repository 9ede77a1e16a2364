//! Virtual IPs and published ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde_json::Value;
use weft_lab::{Container, Host, Lab};

use crate::config::advice;
use crate::disks::warning;

const PROTOS: [&str; 2] = ["tcp", "udp"];

/// Three hosts, with `x` on h1 and `y` on h2 behind the service `web` (TCP and UDP port 80,
/// published as 8080), and a client outside.
struct Scene {
    lab: Lab,
    hosts: [Host; 3],
    outside: Host,
    boxes: Vec<Container>,
    vip: String,
    vip6: String,
}

fn scene(name: &str) -> Scene {
    scene_in(Lab::profiled(name))
}

fn scene_in(lab: Lab) -> Scene {
    let hosts = lab.trio();
    let outside = lab.client("outside", &lab.subnet("o"));
    let boxes = vec![hosts[0].serve("x", &["web"]), hosts[1].serve("y", &["web"])];
    let created = hosts[2].weft(&[
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--port",
        "80/udp",
        "--publish",
        "8080:80",
        "--publish",
        "8080:80/udp",
        "--json",
    ]);
    let row = created.json();
    let vip = row["vip"].as_str().unwrap().to_owned();
    let vip6 = row["vip6"].as_str().unwrap().to_owned();
    let scene = Scene {
        lab,
        hosts,
        outside,
        boxes,
        vip,
        vip6,
    };
    scene.lab.wait("two backends on every host", 20, || {
        scene.hosts.iter().all(|h| backends(h) == 2)
    });
    scene
}

fn backends(host: &Host) -> usize {
    let rows = host.weft(&["service", "ls", "--json"]).json();
    rows[0]["backends"].as_array().map_or(0, Vec::len)
}

fn word(answer: &str, nth: usize) -> String {
    answer.split(' ').nth(nth).unwrap_or_default().to_owned()
}

/// Sends requests until both backends have answered. Every answer must contain the address of
/// `client`.
fn both_answer(
    lab: &Lab,
    what: &str,
    client: Option<&str>,
    mut ask: impl FnMut() -> weft_lab::Out,
) {
    let mut seen = BTreeSet::new();
    lab.wait(&format!("both backends answer {what}"), 30, || {
        let out = ask();
        if !out.is_ok() {
            return false;
        }
        let answer = out.ok();
        if let Some(client) = client {
            assert_eq!(
                word(&answer, 1),
                client,
                "{what}: the server saw somebody else: {answer}"
            );
        }
        seen.insert(word(&answer, 0));
        seen.len() == 2
    });
}

#[test]
fn the_vip_is_balanced_over_hosts_and_the_server_sees_the_container() {
    let s = scene("vip");
    let client = s.hosts[2].serve("client", &[]);
    let (ip, ip6) = (client.ip().to_string(), client.ip6().to_string());
    for proto in PROTOS {
        both_answer(&s.lab, &format!("{proto} v4"), Some(&ip), || {
            client.ask(proto, &format!("{}:80", s.vip))
        });
        both_answer(&s.lab, &format!("{proto} v6"), Some(&ip6), || {
            client.ask(proto, &format!("[{}]:80", s.vip6))
        });
    }
    let name = client.run(&["dig", "+short", "web.weft.internal"]).ok();
    assert_eq!(name, s.vip);
    // Twenty in a row, without a failure.
    for _ in 0..20 {
        client.ask("tcp", &format!("{}:80", s.vip)).ok();
    }
    // The host's own processes reach it, too.
    s.hosts[2]
        .tool(&["ask", "tcp", &format!("{}:80", s.vip)])
        .ok();
    s.hosts[2]
        .tool(&["ask", "udp", &format!("[{}]:80", s.vip6)])
        .ok();
}

#[test]
fn a_backend_reaches_itself_through_its_own_vip() {
    let s = scene("hairpin");
    for backend in &s.boxes {
        for to in [format!("{}:80", s.vip), format!("[{}]:80", s.vip6)] {
            let ask = || backend.ask("tcp", &to);
            s.lab.wait("the first answer", 5, || ask().is_ok());
            let mut seen = BTreeSet::new();
            s.lab.wait("answers of both, itself included", 30, || {
                seen.insert(word(&ask().ok(), 0));
                seen.len() == 2
            });
        }
    }
}

#[test]
fn published_ports_answer_on_every_host_and_the_server_sees_the_client() {
    let s = scene("publish");
    let (v4, v6) = (s.outside.v4().to_string(), s.outside.v6().to_string());
    for host in &s.hosts {
        for proto in PROTOS {
            let to = format!("{}:8080", host.v4());
            both_answer(&s.lab, &format!("{proto} {to}"), Some(&v4), || {
                s.outside.tool(&["ask", proto, &to])
            });
            let to = format!("[{}]:8080", host.v6());
            both_answer(&s.lab, &format!("{proto} {to}"), Some(&v6), || {
                s.outside.tool(&["ask", proto, &to])
            });
        }
    }
}

#[test]
fn one_client_port_through_two_hosts_to_one_backend() {
    let mut s = scene("ingress");
    // Only one backend, y on h2, which is reached through all three hosts: two indirect paths and a
    // direct one.
    drop(s.boxes.remove(0));
    s.lab.wait("one backend left", 20, || {
        s.hosts.iter().all(|h| backends(h) == 1)
    });
    // The backend's own host forwards clients to it directly. Either kind of path may be used
    // first.
    for (v, first) in [(4, 0), (4, 1), (6, 0), (6, 1)] {
        let (ip, port) = match v {
            4 => (s.outside.v4().to_string(), 40404 + first),
            _ => (format!("[{}]", s.outside.v6()), 40404 + first),
        };
        let to = |h: &Host| match v {
            4 => format!("{}:8080", h.v4()),
            _ => format!("[{}]:8080", h.v6()),
        };
        let from = format!("{ip}:{port}");
        // A host learns of a lost backend before its rules follow.
        for host in &s.hosts {
            s.lab.wait("the remaining backend answers", 20, || {
                (0..5).all(|_| s.outside.tool(&["ask", "tcp", &to(host)]).is_ok())
            });
        }
        let mut connection = Vec::new();
        for n in 0..s.hosts.len() {
            let n = (n + first) % s.hosts.len();
            let hold = ["hold", &to(&s.hosts[n]), "--from", &from];
            let name = format!("hold-{v}-{first}-{n}");
            let mut one = s.outside.spawn_tool(&name, &hold);
            one.wait_for("ok 1 ", Duration::from_secs(15));
            connection.push(one);
        }
        for one in &mut connection {
            one.wait_for("ok 10 ", Duration::from_secs(15));
            let output = one.stdout();
            let client = word(output.lines().next().unwrap(), 3);
            assert_eq!(client, ip.trim_matches(['[', ']']));
        }
        for host in s.hosts.iter().chain(&s.hosts) {
            let from = format!("{ip}:{}", port + 100);
            s.outside
                .tool(&["ask", "udp", &to(host), "--from", &from])
                .ok();
        }
    }
}

#[test]
fn the_host_itself_reaches_published_ports_by_loopback_and_its_own_address() {
    let s = scene("loopback");
    for host in &s.hosts {
        for to in [
            "127.0.0.1:8080".to_owned(),
            "[::1]:8080".to_owned(),
            format!("{}:8080", host.v4()),
            format!("[{}]:8080", host.v6()),
        ] {
            for proto in PROTOS {
                let what = format!("{proto} {to} on {}", host.name());
                both_answer(&s.lab, &what, None, || host.tool(&["ask", proto, &to]));
            }
        }
    }
}

#[test]
fn a_container_reaches_a_published_port_of_its_own_host_and_of_others() {
    let s = scene("inside");
    let client = s.hosts[0].serve("client", &[]);
    for host in &s.hosts {
        for proto in PROTOS {
            let to = format!("{}:8080", host.v4());
            s.lab
                .wait(&format!("{proto} {to} from a container of h1"), 20, || {
                    client.ask(proto, &to).is_ok()
                });
        }
    }
}

#[test]
fn a_taken_port_is_refused_with_its_owner_s_name() {
    let lab = Lab::profiled("taken");
    let [h1, h2] = lab.pair();
    let mut here = h1.spawn_tool("here", &["serve", "--name", "here", "--port", "9001"]);
    let mut there = h2.spawn_tool("there", &["serve", "--name", "there", "--port", "9002"]);
    here.wait_for("ready", Duration::from_secs(5));
    there.wait_for("ready", Duration::from_secs(5));
    for (port, node) in [("9001", "on this host"), ("9002", "h2")] {
        let create = format!("weft service create web --port 80 --publish {port}:80");
        // A host that does not answer in time can't object.
        let error = lab.wait_for("the port is refused", 10, || {
            let out = h1.paste(&format!("{create}; weft service rm web"));
            (!out.is_ok()).then(|| out.fails_with(1))
        });
        assert!(
            error.contains(port) && error.contains("lab-tool") && error.contains(node),
            "{error}"
        );
        let left = h1.weft(&["service", "ls", "--json"]).json();
        assert_eq!(
            left.as_array().map(Vec::len),
            Some(0),
            "nothing of it may stay: {left}"
        );
    }
    for port in ["22", "6783", "6784"] {
        let publish = format!("{port}:80/udp");
        let error = h1
            .weft(&[
                "service",
                "create",
                "web",
                "--port",
                "80/udp",
                "--publish",
                &publish,
            ])
            .fails_with(1);
        assert!(error.contains(port), "{error}");
    }
    // The service is removed: the port is free.
    drop(here);
    lab.wait("the port can be published now", 10, || {
        h1.weft(&[
            "service",
            "create",
            "web",
            "--port",
            "80",
            "--publish",
            "9001:80",
        ])
        .is_ok()
    });
    // No other program can take the port while it is published.
    let late = h2.spawn_tool("late", &["serve", "--name", "late", "--port", "9001"]);
    lab.wait("the late one is refused by the kernel", 10, || {
        late.stderr().contains("in use")
    });
}

#[test]
fn a_port_conflict_after_publishing_is_shown() {
    let lab = Lab::profiled("conflict");
    let a = lab.subnet("a");
    let [h1, h2] = ["h1", "h2"].map(|n| lab.host(n, &a));
    h1.up(&[]);
    h1.weft(&[
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--publish",
        "9001:80",
    ])
    .ok();
    let mut owner = h2.spawn_tool("owner", &["serve", "--name", "owner", "--port", "9001"]);
    owner.wait_for("ready", Duration::from_secs(5));
    h2.join(&h1);
    lab.wait("every node's `service ls` names the conflict", 20, || {
        [&h1, &h2].iter().all(|h| {
            let text = h.weft(&["service", "ls", "--json"]).json()[0]["conflicts"].to_string();
            text.contains("h2") && text.contains("9001") && text.contains("lab-tool")
        })
    });
}

#[test]
fn services_are_updated_and_removed_everywhere() {
    let s = scene("update");
    let replaced = s.hosts[0].paste("weft service update web --publish 8081:80");
    let (old, new) = (
        format!("{}:8080", s.hosts[1].v4()),
        format!("{}:8081", s.hosts[1].v4()),
    );
    s.lab.wait("the new port answers", 20, || {
        s.outside.tool(&["ask", "tcp", &new, "--wait", "2"]).is_ok()
    });
    s.lab.wait("the old one is closed", 20, || {
        !s.outside.tool(&["ask", "tcp", &old, "--wait", "1"]).is_ok()
    });

    let answers = |at: &str| s.outside.tool(&["ask", "tcp", at, "--wait", "1"]).is_ok();
    s.hosts[0].paste(advice(&replaced, "replaces all")).ok();
    s.lab
        .wait("both answer", 20, || answers(&old) && answers(&new));
    s.hosts[0]
        .paste("weft service update web --publish-rm 8080")
        .ok();
    s.lab.wait("only the new one answers", 20, || {
        !answers(&old) && answers(&new)
    });

    s.hosts[1].weft(&["service", "rm", "web"]).ok();
    s.lab.wait("no host has it", 20, || {
        s.hosts.iter().all(|h| {
            h.weft(&["service", "ls", "--json"])
                .json()
                .as_array()
                .is_some_and(Vec::is_empty)
        })
    });
    s.lab.wait("the new one is closed too", 20, || {
        !s.outside.tool(&["ask", "tcp", &new, "--wait", "1"]).is_ok()
    });
}

/// Such connections began without connection tracking, which the service needs for its backends.
#[test]
fn idle_connections_from_before_a_service_end_at_both_ends() {
    let lab = Lab::new("idleend");
    let [h1, h2] = lab.pair();
    let client = h1.serve("client", &[]);
    let servers = [h1.serve("near", &["web"]), h2.serve("far", &["web"])];

    let mut idle = Vec::new();
    for server in &servers {
        for (version, ip) in [(4, IpAddr::from(server.ip())), (6, server.ip6().into())] {
            let to = SocketAddr::new(ip, 80).to_string();
            let log = format!("idle-{}-{version}", server.name());
            let mut connection = client.spawn_tool(&h1, &log, &["linger", &to]);
            connection.wait_for(server.name(), Duration::from_secs(20));
            idle.push(connection);
        }
    }

    h1.weft(&["service", "create", "web", "--port", "80"]).ok();
    let rows = h1.weft(&["service", "ls", "--json"]).json();
    let vip = format!("{}:80", rows[0]["vip"].as_str().unwrap());
    for server in &servers {
        lab.wait("the service leads to each server", 20, || {
            client.ask("tcp", &vip).stdout.starts_with(server.name())
        });
    }

    drop(idle);
    for server in &servers {
        lab.wait(&format!("{} sees the end", server.name()), 5, || {
            server.connections() == 0
        });
    }
}

#[test]
fn labels_select_backends() {
    let lab = Lab::profiled("select");
    let [h1, h2] = lab.pair();
    let _blue = h1.serve_with("blue", &["--label", "tier=front"]);
    let _green = h2.serve_with("green", &["--label", "tier=back"]);
    let row = h1
        .weft(&[
            "service",
            "create",
            "front",
            "--port",
            "80",
            "--select",
            "tier=front",
            "--json",
        ])
        .json();
    let vip = format!("{}:80", row["vip"].as_str().unwrap());
    let client = h2.serve("client", &[]);
    lab.wait("the selected one answers", 20, || {
        client.ask("tcp", &vip).is_ok()
    });
    for _ in 0..10 {
        let answer = client.ask("tcp", &vip).ok();
        assert!(answer.starts_with("blue "), "{answer}");
    }
}

#[test]
fn a_published_udp_port_names_its_limit_of_clients() {
    let s = scene_in(Lab::new("clients"));
    let host = &s.hosts[0];
    let at = host.v4();
    // Each client repeats its datagram until the port is full, because some get lost on a busy
    // machine.
    let full = host.dir().join("full");
    let open = format!(
        "ulimit -n 4096; for n in {{1..1100}}; do exec {{fd}}<>/dev/udp/{at}/8080; all+=($fd); done; echo ready; \
         until [[ -e {} ]]; do for fd in ${{all[@]}}; do echo hello >&$fd; done; sleep 1; done; echo idle; exec sleep 600",
        full.display()
    );
    let mut clients = host.spawn("clients", &["bash", "-c", &open]);
    clients.wait_for("ready", Duration::from_secs(30));
    s.lab.wait("weft status names the limit", 20, || {
        let warnings = host.status()["warning_details"].to_string();
        warnings.contains("udp-clients-full") && warnings.contains("published port 8080/udp")
    });
    std::fs::write(full, "").unwrap();
    clients.wait_for("idle", Duration::from_secs(30));
    // The daemon relays only for the host's own programs.
    let to = format!("{at}:8080/udp");
    let why = s.hosts[1].weft(&["why", "h1", &to, "--json"]);
    let why: Value = serde_json::from_str(&why.stdout).unwrap();
    assert_eq!(why["fault"], "udp-clients-full", "{why}");
    s.hosts[1]
        .weft(&["why", &s.outside.v4().to_string(), &to])
        .ok();
    let to = format!("{at}:8080");
    s.lab.wait("a new client replaces an idle one", 10, || {
        host.tool(&["ask", "udp", &to, "--wait", "1"]).is_ok()
    });
    s.lab.wait("the port is no longer full", 20, || {
        s.hosts[1]
            .weft(&["why", "h1", &format!("{to}/udp")])
            .is_ok()
    });
}

#[test]
fn the_host_holds_weft_s_tables_alone_and_a_flushed_one_is_put_back() {
    let s = scene_in(Lab::new("rules"));
    let host = &s.hosts[0];
    let tables = host.run(&["nft", "list", "tables"]).ok();
    // The second table keeps open connections during a flush, and only weft can flush it.
    let ours = ["weft", "weft_nat_", "weft_unfiltered_"];
    let names = tables
        .lines()
        .filter_map(|line| line.split_whitespace().nth(2));
    let mut others = names.filter(|name| !ours.contains(&name.trim_end_matches(char::is_numeric)));
    assert_eq!(others.next(), None, "{tables}");
    // A flushed ruleset is restored, and traffic between containers is not affected.
    let to = format!("{}:80", s.boxes[1].ip());
    host.run(&["nft", "flush", "ruleset"]).ok();
    s.boxes[0].ask("tcp", &to).ok();
    s.lab.wait("the table is back", 10, || {
        host.run(&["nft", "list", "tables"])
            .stdout
            .contains("inet weft")
    });
    let ingress = format!("{}:8080", host.v4());
    s.lab.wait("and the published port", 10, || {
        s.outside
            .tool(&["ask", "tcp", &ingress, "--wait", "2"])
            .is_ok()
    });
}

/// All connections of a host are in one table of the kernel.
#[test]
fn a_container_near_its_connection_limit_is_named() {
    let lab = Lab::new("nearly-crowded");
    let wire = lab.subnet("a");
    let [host, outside] = ["h1", "outside"].map(|name| lab.host(name, &wire));
    let file = host.dir().join("weft.toml");
    std::fs::write(&file, "container-connections = 1024\n").unwrap();
    host.up(&[
        "--config",
        file.to_str().unwrap(),
        "--metrics",
        "127.0.0.1:9783",
    ]);
    let busy = host.serve("busy", &[]);
    let mut server = outside.spawn_tool("web", &["serve", "--port", "80"]);
    server.wait_for("ready", Duration::from_secs(10));
    let open = format!(
        "for n in {{1..900}}; do exec {{fd}}<>/dev/tcp/{}/80; done; exec sleep 600",
        outside.v4()
    );
    let _connections = busy.spawn(&host, "connections", &["bash", "-c", &open]);
    lab.wait("the container is named", 60, || {
        warning(&host, "limit-near").is_some_and(|warning| warning["fields"]["container"] == "busy")
    });
    assert_eq!(warning(&host, "too-many-connections"), None);
    let metrics = host.run(&["curl", "-s", "127.0.0.1:9783/metrics"]).ok();
    let used = metrics
        .lines()
        .find_map(|line| line.strip_prefix("weft_limit_used{limit=\"container-connections\"} "));
    assert!(
        (820.0..=900.0).contains(&used.unwrap().parse::<f64>().unwrap()),
        "{used:?}"
    );
}

#[test]
fn a_container_at_its_connection_limit_is_named_and_blocks_no_other() {
    let lab = Lab::profiled("crowd");
    let wire = lab.subnet("a");
    let [host, outside] = ["h1", "outside"].map(|name| lab.host(name, &wire));
    let file = host.dir().join("weft.toml");
    std::fs::write(&file, "container-connections = 1024\n").unwrap();
    host.up(&["--config", file.to_str().unwrap()]);
    let [greedy, other] = ["greedy", "other"].map(|name| host.serve(name, &[]));
    let mut server = outside.spawn_tool("web", &["serve", "--name", "outside", "--port", "80"]);
    server.wait_for("ready", Duration::from_secs(10));
    let to = format!("{}:80", outside.v4());
    // Each is a separate connection to a port without a listener.
    let flood = format!(
        "for port in {{2001..12000}}; do echo > /dev/udp/{}/$port; done 2> /dev/null; true",
        outside.v4()
    );
    greedy.run(&["bash", "-c", &flood]).ok();
    let count = ["cat", "/proc/sys/net/netfilter/nf_conntrack_count"];
    let tracked: usize = host.run(&count).ok().trim().parse().unwrap();
    assert!((500..2500).contains(&tracked), "{tracked} of 10,000");
    other.ask("tcp", &to).ok();
    lab.wait("weft status names the container", 20, || {
        // Repeated, since a warning ends once a while has passed without a new connection.
        greedy.run(&["bash", "-c", &flood]).ok();
        let warnings = host.status()["warning_details"].clone();
        let mut warnings = warnings.as_array().cloned().unwrap_or_default().into_iter();
        warnings.any(|warning| {
            let fields = &warning["fields"];
            let is_greedy = fields["container"] == "greedy" && fields["most"] == "1024";
            let refused = fields["refused"].as_str().and_then(|n| n.parse().ok());
            warning["code"] == "too-many-connections" && is_greedy && refused > Some(0_u64)
        })
    });
    let why = host.weft(&["why", "greedy", "other", "--json"]).stdout;
    assert!(why.contains("too-many-connections"), "{why}");
    other.ask("tcp", &to).ok();
}
