//! Servers with systemd, Docker and weft's package are rebooted, and weft is restarted, stopped and
//! removed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use weft_lab::{Host, Lab, Server};

use crate::packages;

/// Two servers in one cluster with a container each: `web` on `h1`, `db` on `h2`.
struct Pair {
    h1: Server,
    h2: Server,
    lab: Lab,
}

impl Pair {
    fn new(name: &str) -> Self {
        let lab = Lab::new(name);
        let subnet = lab.subnet("a");
        let programs = packages::programs(&lab);
        let package = packages::made("deb", &programs, "package", &[]);
        let [h1, h2] = [("h1", "web"), ("h2", "db")].map(|(host, container)| {
            let server = Server::with_docker(&lab.host(host, &subnet));
            packages::install(&server, &package);
            server.has_image("lab", container, 80);
            server
        });
        h1.run(&["weft", "up", "--esp", "never"]).ok();
        let token = h1.run(&["weft", "token"]).ok();
        let join = ["weft", "up", "--esp", "never", "--join", "-"];
        h2.run_with(&join, token.as_bytes()).ok();
        for (server, container) in [(&h1, "web"), (&h2, "db")] {
            lab.wait("its Docker has the network", 60, || {
                server.sh("docker network inspect weft").is_ok()
            });
            let run = format!(
                "docker run -d --init --restart always --network weft --name {container} lab"
            );
            server.sh(&run).ok();
        }
        let pair = Self { h1, h2, lab };
        pair.all_is_well();
        pair
    }

    fn all_is_well(&self) {
        for (server, from, to) in [(&self.h1, "web", "db"), (&self.h2, "db", "web")] {
            let get = format!("docker exec {from} curl -sS --max-time 3 http://{to}/");
            self.lab.wait(&format!("{from} reaches {to}"), 60, || {
                server.sh(&get).stdout.starts_with(&format!("{to} "))
            });
        }
    }
}

/// The lab's own report does not look into servers.
impl Drop for Pair {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let report = "weft status; weft ps; docker inspect --format '{{.Name}} {{json .State}}' $(docker ps -aq)
                          journalctl --unit weft --unit docker --no-pager | tail -n 200";
            for server in [&self.h1, &self.h2] {
                // A server that has failed to boot causes a second panic, which would end all tests.
                let _ = catch_unwind(AssertUnwindSafe(|| println!("{}", server.sh(report))));
            }
        }
    }
}

/// Docker retries a network driver that does not answer for a quarter of a minute each time.
fn docker_did_not_wait(server: &Server) {
    let log = server.sh("journalctl --unit docker --no-pager").ok();
    assert!(log.contains("API listen on"), "{log}");
    assert!(!log.contains("retrying in"), "{log}");
}

#[test]
fn docker_waits_for_weft_neither_at_boot_nor_while_it_is_down_nor_when_it_is_gone() {
    let mut pair = Pair::new("boots");
    pair.h1.reboot();
    docker_did_not_wait(&pair.h1);
    pair.all_is_well();

    pair.h1.run(&["weft", "down", "--yes"]).ok();
    pair.h1.reboot();
    docker_did_not_wait(&pair.h1);
    assert_eq!(pair.h1.status(), serde_json::Value::Null, "weft is back");
    pair.h1.run(&["weft", "up"]).ok();
    pair.all_is_well();

    pair.h1.run(&["dpkg", "--purge", "weft"]).ok();
    let networks = pair.h1.run(&["docker", "network", "ls"]).ok();
    assert!(!networks.contains("weft"), "{networks}");
    pair.h1.reboot();
    docker_did_not_wait(&pair.h1);
}

#[test]
fn restarts_of_weft_interrupt_no_start_of_a_waiting_container() {
    let lab = Lab::new("waiting");
    let mut server = Server::with_docker(&lab.host("h1", &lab.subnet("a")));
    server.has_image("lab", "web", 80);
    server.run(&[&Host::binary("weft"), "install"]).ok();
    server.sh("weft up --esp never").ok();
    lab.wait("Docker has the network", 60, || {
        server.sh("docker network inspect weft").is_ok()
    });
    for _ in 0..8 {
        server
            .sh("docker run -d --restart always --network weft lab")
            .ok();
    }
    server.sh("weft down --yes").ok();
    server.reboot();

    // The first daemon hands over to the unit's, and that one gets a signal.
    server.sh("weft up && weft restart").ok();
    lab.wait("all containers run", 60, || {
        server.sh("docker ps --quiet").ok().lines().count() == 8
    });
    docker_did_not_wait(&server);
    let log = server.sh("journalctl --unit docker --no-pager").ok();
    assert!(!log.contains("/start returned error"), "{log}");
}

#[test]
fn weft_does_not_start_a_stopped_engine() {
    let lab = Lab::new("stopped-engine");
    let server = Server::with_docker(&lab.host("h1", &lab.subnet("a")));
    let weft = std::fs::read(Host::binary("weft")).unwrap();
    let install =
        "cat >/root/weft && chmod +x /root/weft && /root/weft install && weft up --esp never";
    server.run_with(&["sh", "-ec", install], &weft).ok();
    lab.wait("Docker has the network", 60, || {
        server.sh("docker network inspect weft").is_ok()
    });
    // An engine that stops reports the end of each container, which weft would inspect.
    server.has_image("lab", "web", 80);
    let run = "docker run -d --init --network weft --name web lab";
    server.sh(run).ok();
    lab.wait("weft has inspected the container", 20, || {
        server.sh("weft ps").ok().contains("web")
    });
    server.sh("systemctl stop docker.service").ok();
    // The daemon looks for an engine as soon as it has started.
    server.sh("systemctl restart weft").ok();
    lab.wait("weft serves the driver", 20, || {
        server.sh("test -S /run/docker/plugins/weft.sock").is_ok()
    });
    let state = server.run(&["systemctl", "is-active", "docker.service"]);
    assert_eq!(state.stdout.trim(), "inactive");
}

/// Priorities and names of the daemon's threads.
fn threads(server: &Server) -> String {
    let pid = server.status()["pid"].to_string();
    server
        .run(&["ps", "-L", "-o", "ni=,comm=", "-p", &pid])
        .ok()
}

#[test]
fn names_are_found_while_weft_restarts() {
    let pair = Pair::new("lookups");
    let h1 = &pair.h1;
    let tool = std::fs::read(Host::binary("lab-tool")).unwrap();
    h1.run_with(
        &["sh", "-c", "cat >/bin/lab-tool; chmod +x /bin/lab-tool"],
        &tool,
    )
    .ok();
    let paths = [
        ("docker-udp", "docker exec -e RES_OPTIONS=timeout:30 web"),
        ("docker-tcp", "docker exec -e RES_OPTIONS=use-vc web"),
        ("run-udp", "weft run --name a -e RES_OPTIONS=timeout:30 --"),
        ("run-tcp", "weft run --name b -e RES_OPTIONS=use-vc --"),
    ];
    for (unit, path) in paths {
        let start = format!("systemd-run --quiet --unit {unit} {path} lab-tool find db web");
        h1.sh(&start).ok();
    }
    let output = |unit: &str| h1.run(&["journalctl", "--no-pager", "--unit", unit]).ok();
    let go_on = || {
        for (unit, _) in paths {
            let before = output(unit).lines().count();
            pair.lab.wait(&format!("{unit} looks names up"), 60, || {
                let state = h1.run(&["systemctl", "is-active", unit]).stdout;
                assert_eq!(state.trim(), "active", "{}", output(unit));
                output(unit).lines().count() > before
            });
        }
    };
    go_on();
    for _ in 0..5 {
        h1.run(&["systemctl", "restart", "weft"]).ok();
        h1.run(&["weft", "restart"]).ok();
        go_on();
    }

    // The unit allows everything the daemon needs for full speed.
    let threads = threads(h1);
    let has = |niceness: &str, name: &str| {
        let is_it = |line: &str| line.split_whitespace().eq([niceness, name]);
        threads.lines().any(is_it)
    };
    assert!(has("-10", "weft-core"), "{threads}");
    let gathers = threads.contains("weft-gather");
    assert!(gathers, "small datagrams are not joined: {threads}");
}

/// Programs look a name up once and go on using its address.
#[test]
fn containers_keep_their_addresses_when_the_power_fails() {
    let mut pair = Pair::new("power");
    let names = ["web", "app", "mail", "shop"];
    for name in &names[1..] {
        let run = "docker run -d --init --restart always --network weft --name";
        let serve = format!("lab lab-tool serve --name {name} --port 80");
        pair.h1.sh(&format!("{run} {name} {serve}")).ok();
    }
    let address = |pair: &Pair, name: &str| {
        let found = pair.h2.run(&["weft", "dns", "lookup", name, "--json"]);
        found.json()["addresses"].to_string()
    };
    let answers = |pair: &Pair, name: &str, to: &str| {
        let get = format!("docker exec db curl -sS --max-time 3 http://{to}/");
        pair.lab.wait(&format!("{name} answers as {to}"), 60, || {
            let answer = pair.h2.sh(&get).stdout;
            answer.starts_with(&format!("{name} "))
        });
    };
    names.iter().for_each(|name| answers(&pair, name, name));
    let before = names.map(|name| address(&pair, name));
    for _ in 0..2 {
        pair.h1.reboot();
        names.iter().for_each(|name| answers(&pair, name, name));
        assert_eq!(names.map(|name| address(&pair, name)), before);
    }
}
