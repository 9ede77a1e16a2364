//! A policy that is made of suggestions alone.

use std::time::Duration;

use weft_lab::{Container, Lab};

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
