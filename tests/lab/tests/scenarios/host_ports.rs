//! Access of containers to programs on the hosts.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_lab::{Host, Lab, Spawned};

/// A program on the host that listens at this port, by TCP and UDP.
fn program(host: &Host, port: &str) -> Spawned {
    let serve = ["serve", "--name", "program", "--port", port];
    let mut program = host.spawn_tool(&format!("program-{port}"), &serve);
    program.wait_for("ready", Duration::from_secs(10));
    program
}

#[test]
fn containers_reach_only_allowed_programs_on_hosts() {
    let lab = Lab::new("hostports");
    let [h1, h2] = lab.two();
    h1.up(&["--allow-host", "5432", "--allow-host", "8125/udp"]);
    h2.join(&h1);
    lab.wait_members(&[h1.clone(), h2.clone()]);
    let _programs = ["5432", "5433", "8125"].map(|port| program(&h1, port));
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let host = h1.overlay_ip().to_string();
    for name in ["docker", "containers", "weft"].map(|by| format!("host.{by}.internal")) {
        let found = a.run(&["dig", "+short", &name]).ok();
        assert_eq!(found, host, "{name}");
    }
    let far = b.run(&["dig", "+short", "host.docker.internal"]).ok();
    assert_eq!(far, h2.overlay_ip().to_string(), "each has its own");

    let at = |port: u16| format!("{host}:{port}");
    for (from, proto, port) in [(&a, "tcp", 5432), (&a, "udp", 8125), (&b, "tcp", 5432)] {
        lab.wait("the program answers", 20, || {
            let output = from.ask(proto, &at(port)).stdout;
            output.starts_with(&format!("program {} ", from.ip()))
        });
    }
    for (from, proto, port) in [(&a, "tcp", 5433), (&a, "udp", 5432), (&b, "tcp", 8125)] {
        let no = from.ask(proto, &at(port)).fails_with(1);
        assert!(no.contains("refused"), "{proto} {port}: {no}");
    }
    let no = h2.tool(&["ask", "tcp", &at(5432)]).fails_with(1);
    assert!(no.contains("refused"), "other hosts' programs: {no}");

    h1.up(&["--allow-host", "5433"]);
    lab.wait("another port is open now", 20, || {
        a.ask("tcp", &at(5433)).is_ok()
    });
    a.ask("tcp", &at(5432)).fails_with(1);

    // A firewall on the host that accepts only weft's traffic.
    h1.netns().nft(
        "table inet own {
           chain incoming {
             type filter hook input priority 0; policy drop;
             ct state established,related accept
             udp dport 6783 accept
             iifname lo accept
           }
         }",
    );
    let mut remedy = None;
    lab.wait("status says so", 20, || {
        let status = h1.status();
        let warnings = status["warning_details"].as_array().unwrap().iter();
        let mut reported = warnings.filter(|warning| warning["code"] == "host-port-dropped");
        remedy = reported
            .next()
            .and_then(|warning| warning["remedy"].as_str().map(str::to_owned));
        remedy.is_some()
    });
    h1.run(&["sh", "-c", &remedy.unwrap()]).ok();
    lab.wait("it answers again", 20, || a.ask("tcp", &at(5433)).is_ok());
}

#[test]
fn published_ports_answer_at_the_hosts_name() {
    let lab = Lab::new("hostname");
    let [h1, h2] = lab.pair();
    h1.weft(&["network", "create", "blue"]).ok();
    let _near = h1.serve_with("near", &["-p", "8001:80"]);
    let _far = h2.serve_with("far", &["-p", "8002:80"]);

    // The host's address belongs to the network `default`, whose connections are not tracked.
    for client in [h1.serve("a", &[]), h1.serve_in("blue", "b")] {
        for record in ["A", "AAAA"] {
            let found = client.run(&["dig", "+short", "host.docker.internal", record]);
            let host: IpAddr = found.ok().parse().unwrap();
            for (port, server) in [(8001, "near "), (8002, "far ")] {
                let at = SocketAddr::new(host, port).to_string();
                lab.wait(&format!("{at} answers {}", client.name()), 20, || {
                    client.ask("tcp", &at).stdout.starts_with(server)
                });
            }
        }
    }
}
