//! A policy that is made of suggestions alone.

use std::time::Duration;

use weft_lab::{Container, Lab, wait_for_answers};

/// Requests of each kind after the policy is enforced.
const REQUESTS: u32 = 5000;

#[test]
#[ignore = "takes minutes"]
fn twenty_kinds_of_traffic_continue_under_the_twenty_suggested_rules() {
    let lab = Lab::new("policy-kinds");
    // Each request uses another port.
    let config = lab.dir().join("weft.toml");
    std::fs::write(&config, "container-connections = 100000\n").unwrap();
    let many = &["--config", config.to_str().unwrap()][..];
    let hosts = lab.pair_with(&lab.subnet("a"), [many; 2]);
    let start = |name: &str, number: usize| hosts[number % 2].serve(name, &[]);
    let servers = ["db", "cache"].map(|name| (name, start(name, name.len())));
    let clients = ["a", "b", "c", "d", "e"].iter().enumerate();
    let clients: Vec<(&str, Container)> = clients
        .map(|(number, name)| (*name, start(name, number)))
        .collect();
    hosts[0].weft(&["policy", "watch", "default"]).ok();
    lab.wait("both hosts watch", 20, || {
        let ls = hosts[1].weft(&["policy", "ls"]).ok();
        ls.contains("watch: default")
    });
    let mut kinds = Vec::new();
    for (name, client) in &clients {
        for (server, container) in &servers {
            for (proto, port) in [("tcp", "80"), ("udp", "80/udp")] {
                kinds.push((
                    format!("allow {name} {server}:{port}"),
                    proto,
                    client,
                    container,
                ));
            }
        }
    }
    for (kind, proto, client, server) in &kinds {
        // The later requests use all ephemeral ports.
        let [from, to] =
            [(client, 2000), (server, 80)].map(|(at, port)| format!("{}:{port}", at.ip()));
        let response = client.tool(&["ask", proto, &to, "--from", &from]);
        assert!(response.is_ok(), "{kind}: {response}");
    }
    let mut wanted: Vec<&str> = kinds.iter().map(|(kind, ..)| kind.as_str()).collect();
    wanted.sort_unstable();
    let suggest = || hosts[0].weft(&["policy", "suggest", "default"]).ok();
    lab.wait("exactly these rules are suggested", 30, || {
        let output = suggest();
        let mut rules = super::suggested_rules(&output);
        rules.sort_unstable();
        rules == wanted
    });
    let file = hosts[0].dir().join("policy");
    std::fs::write(&file, format!("{}\nenforce default\n", suggest())).unwrap();
    let file = file.to_str().unwrap();
    hosts[0].weft(&["policy", "apply", file]).ok();
    let to = servers
        .each_ref()
        .map(|(_, server)| format!("{}:80", server.ip()));
    let count = (2 * REQUESTS).to_string();
    let mut senders = Vec::new();
    for (name, client) in &clients {
        for proto in ["tcp", "udp"] {
            let kind = format!("{name}-{proto}");
            let from = client.ip().to_string();
            let reuse = ["reuse", proto, &from, &count, &to[0], &to[1]];
            senders.push((client.spawn_tool(&hosts[0], &kind, &reuse), kind));
        }
    }
    // Beside other scenarios, this takes longer than a single command may.
    for (sender, kind) in &mut senders {
        let code = sender.wait(Duration::from_secs(150));
        let output = sender.stdout();
        assert_eq!(code, 0, "{kind}: {}", sender.stderr());
        let all = format!("answered {count} failed 0 ");
        assert!(output.contains(&all), "{kind}: {output}");
    }
}

#[test]
fn connections_that_are_older_than_the_watching_are_suggested_and_continue() {
    let lab = Lab::new("policy-old");
    let [h1, h2] = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let _server = outside.spawn_tool("server", &["serve", "--name", "outside", "--port", "80"]);
    let app = h1.serve("app", &[]);
    let near = h1.serve("near", &[]);
    let [db, _cache, allowed] = ["db", "cache", "allowed"].map(|name| h2.serve(name, &[]));
    let _blog = h2.serve_with("blog", &["-p", "8080:80"]);
    h1.weft(&["service", "create", "cache", "--port", "80"])
        .ok();
    h1.weft(&["policy", "allow", "app", "allowed:80"]).ok();

    let services = h1.weft(&["service", "ls", "--json"]).json();
    let vip = services[0]["vip"].as_str().unwrap();
    let far = format!("{}:80", outside.v4());
    let servers = [
        format!("{}:80", db.ip()),
        format!("[{}]:80", near.ip6()),
        format!("{vip}:80"),
        format!("{}:8080", h2.v4()),
        far.clone(),
        format!("{}:80", allowed.ip()),
        format!("{}:80", app.ip()),
    ];
    let pool = Vec::from_iter(servers.iter().enumerate().map(|(number, to)| {
        lab.wait(&format!("{to} answers"), 20, || super::reaches(&app, to));
        let connection = app.spawn_tool(&h1, &format!("pool-{number}"), &["hold", to]);
        wait_for_answers(&lab, &connection);
        connection
    }));

    h2.weft(&["policy", "watch", "default"]).ok();
    let suggest = || h2.weft(&["policy", "suggest", "default"]).ok();
    let suggests = |servers: &[&str]| {
        let mut wanted = Vec::from_iter(servers.iter().map(|to| format!("allow app {to}")));
        wanted.sort_unstable();
        let is_exact = lab.becomes_true(20, || {
            let output = suggest();
            let mut rules = super::suggested_rules(&output);
            rules.sort_unstable();
            rules == wanted
        });
        assert!(is_exact, "{}", suggest());
    };
    suggests(&["db:80", "near:80", "cache:80", "blog:80", &far]);
    // A connection can also lose its rule.
    h1.weft(&["policy", "rm", "app", "allowed:80"]).ok();
    suggests(&[
        "db:80",
        "near:80",
        "cache:80",
        "blog:80",
        &far,
        "allowed:80",
    ]);

    let policy = format!("{}\nenforce default\n", suggest());
    h2.weft_with(&["policy", "apply", "-"], policy.as_bytes())
        .ok();
    lab.wait("other connections are refused", 20, || {
        !super::reaches(&near, &format!("{}:80", app.ip()))
    });
    for connection in &pool {
        wait_for_answers(&lab, connection);
    }
}
