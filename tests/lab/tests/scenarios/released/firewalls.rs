//! Published ports behind a firewall, before and after the upgrade.

use std::time::Duration;

use weft_lab::{Container, Engine, Firewall, Host, Lab, Release};

use super::PREVIOUS;
use crate::disks::warning;
use crate::labels::words;
use crate::ports::{leads_to, server};

#[test]
fn the_matrix_finds_the_leaks_of_the_previous_release() {
    let found = crate::engines::matrix::differences(PREVIOUS, 2).join("\n");
    for (client, server) in [
        ("Stranger", "Published"),
        ("Weft(", "Bridge("),
        ("Weft(", "OnLoopback"),
        ("Host(", "Internal"),
    ] {
        let mut lines = found.lines().filter_map(|line| line.split_once(" to "));
        let leak = format!("unasked: {client}");
        let is_found = lines.any(|(from, to)| from.starts_with(&leak) && to.contains(server));
        assert!(is_found, "{client} to {server}:\n{found}");
    }
}

fn upgrade(host: &Host) {
    host.install(Release::Current);
    host.weft(&["restart"]).ok();
}

#[test]
fn ports_that_were_open_past_a_default_stay_open_for_their_application() {
    let lab = Lab::new("exceptions");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    let stranger = lab.client("stranger", &lab.subnet("o"));
    let docker = Engine::docker(h2, &[]);
    let ufw = Firewall::ufw(h1);
    ufw.run("ufw allow 6783/udp; ufw deny 8082/tcp");
    for host in &hosts {
        host.install(PREVIOUS);
    }
    lab.cluster(&hosts);
    lab.wait("Docker has the network", 30, || {
        docker.run(&words("network inspect weft")).is_ok()
    });

    let at = |port: u16| format!("{}:{port}", h1.v4());
    let serve = |name: &str, port: u16| {
        let flags = format!("--network weft --stop-timeout 0 -p {port}:80");
        docker.serve(name, &words(&flags));
    };
    for (name, port) in [("web", 8080), ("stopped", 8081), ("denied", 8082)] {
        serve(name, port);
        leads_to(&lab, &stranger, &at(port), name);
    }
    docker.run(&words("stop stopped")).ok();

    let mut client = stranger.spawn_tool("knock", &["knock", &format!("web={}", at(8080))]);
    hosts.iter().for_each(upgrade);
    lab.wait_members(&hosts);
    client.terminate(Duration::from_secs(20));
    let report = client.stdout();
    assert!(
        report.contains(r#""broken":[]"#) && report.contains(r#""refused":[]"#),
        "{report}"
    );

    docker.run(&words("start stopped")).ok();
    serve("new", 8083);
    leads_to(&lab, &stranger, &at(8081), "stopped");
    leads_to(&lab, h1, &at(8083), "new");
    for to in [at(8082), at(8083), format!("[{}]:8080", h1.v6())] {
        assert_eq!(server(&stranger, "tcp", &to), "", "{to}");
    }
    assert_eq!(h2.weft(&words("port exception ls --json")).ok(), "[]");

    // Another application gets the port, but not its exception.
    docker.run(&words("rm -f web")).ok();
    lab.wait("the port is free", 30, || {
        h2.weft(&words("port release 8080"));
        h1.weft(&words("port release 8080"));
        !h1.weft(&words("port ls")).ok().contains("8080")
    });
    serve("other", 8080);
    leads_to(&lab, h1, &at(8080), "other");
    assert_eq!(server(&stranger, "tcp", &at(8080)), "");

    h1.paste("weft port exception rm 8080; weft port exception keep 8081; weft restart")
        .ok();
    // A short return to the previous release opens nothing.
    h1.install(PREVIOUS);
    h1.weft(&["restart"]).ok();
    upgrade(h1);
    assert_eq!(server(&stranger, "tcp", &at(8083)), "");
    assert_eq!(warning(h1, "port-exception"), None);
    leads_to(&lab, &stranger, &at(8081), "stopped");
}

/// Returns a function that counts the connections and the bytes of a stream in two seconds each.
fn speeds(release: Release, lab: &Lab, name: &str) -> impl Fn() -> [f64; 2] + use<> {
    let subnet = lab.subnet(name);
    let host = lab.host(name, &subnet);
    let client = lab.client(&format!("{name}-client"), &subnet);
    Firewall::ufw(&host).run("ufw allow 8080:8081/tcp");
    host.install(release);
    host.up(&[]);

    let tool = Host::binary("lab-tool");
    let servers = [("host", 8080), ("gulp", 8081)].map(|(kind, port)| {
        let flags = ["-p", &format!("{port}:80")];
        Container::start(&host, kind, &flags, &[&tool, kind, "80"])
    });
    move || {
        let visits = client
            .tool(&["visit", &format!("{}:8080", host.v4()), "2000"])
            .ok();
        let bytes = || {
            let log = servers[1].server_log();
            let last = log.split_whitespace().last().unwrap_or_default();
            last.parse::<f64>().unwrap_or(0.0)
        };
        let before = bytes();
        let to = format!("{}:8081", host.v4());
        client.tool(&["gush", &to, "2000"]).ok();
        [visits.parse().unwrap(), bytes() - before]
    }
}

#[test]
#[ignore = "a measurement"]
fn measure_published_ports_behind_ufw() {
    let lab = Lab::new("ufw-speed");
    let [before, now] = [(PREVIOUS, "before"), (Release::Current, "now")]
        .map(|(release, name)| speeds(release, &lab, name));

    let rounds = Vec::from_iter((0..7).map(|_| (before(), now())));
    for (nth, what) in ["connections", "one stream"].into_iter().enumerate() {
        let mut ratios = Vec::from_iter(rounds.iter().map(|(old, new)| new[nth] / old[nth]));
        ratios.sort_by(f64::total_cmp);
        println!(
            "{what}: {:.2} of the previous release, from {ratios:.2?}",
            ratios[3]
        );
    }
}
