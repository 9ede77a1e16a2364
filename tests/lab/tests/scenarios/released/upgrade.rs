//! `weft upgrade` from 0.7.0, its rollback, and `--back`.

use weft_lab::{Host, Lab, Server};

use super::PREVIOUS;
use crate::labels::words;
use crate::servers::Laptop;

#[test]
fn listeners_that_systemd_keeps_survive_an_upgrade_and_going_back() {
    let lab = Lab::new("older-listeners");
    let subnet = lab.subnet("a");
    let laptop = Laptop::boot(&lab.host("laptop", &subnet));
    let server = Server::with_docker(&lab.host("h1", &subnet));
    laptop.may_enter(&server, "root");
    server.has_image("web", "web", 80);
    let on = server.host().v4();
    let older = PREVIOUS.binary("weft");
    laptop
        .0
        .sh(&format!("{older} up --on {on} --esp never"))
        .ok();
    lab.wait("Docker has the network", 30, || {
        server.sh("docker network inspect weft").is_ok()
    });
    server
        .sh("docker run -d --name web --network weft web")
        .ok();
    server.sh("weft service create web --publish 8080:80").ok();

    let ask = || server.host().tool(&["ask", "tcp", "127.0.0.1:8080"]);
    for flag in ["", " --back", ""] {
        laptop
            .weft(&words(&format!("upgrade --on {on}{flag}")))
            .ok();
        ask().ok();
    }

    server.sh("systemctl stop weft").ok();
    assert!(ask().fails_with(1).contains("refused"));

    // The carrier can take a port whose listener was stored.
    server.sh("systemctl start weft").ok();
    server.write("/etc/weft/weft.toml", "tcp-port = 8080\n");
    server.sh("systemctl restart weft").ok();
}

#[test]
fn failed_change_of_version_leaves_the_working_program_and_its_unit() {
    let lab = Lab::new("older-refuses");
    let server = Server::boot(&lab.host("h1", &lab.subnet("a")));
    server.run(&[&PREVIOUS.binary("weft"), "install"]).ok();
    server.sh("weft up --esp never").ok();
    let upgrade = |flags: &str| server.sh(&format!("{} upgrade {flags}", Host::binary("weft")));
    let installed = || server.sh("weft --version && systemctl cat weft").ok();

    let older = installed();
    let foreign_address = "metrics = '192.0.2.77:9100'\n";
    server.write("/etc/weft/weft.toml", foreign_address);
    assert!(upgrade("").fails_with(1).contains("metrics-refused"));
    assert_eq!(installed(), older);

    server.sh("rm /etc/weft/weft.toml; weft restart").ok();
    upgrade("").ok();
    let newer = installed();
    server.write("/etc/weft/weft.toml", foreign_address);
    assert!(upgrade("--back").fails_with(1).contains("metrics-refused"));
    assert_eq!(installed(), newer);
    server.sh("systemctl restart weft && weft status").ok();

    server
        .sh("rm /etc/weft/weft.toml && systemctl stop weft")
        .ok();
    let error = upgrade("--back").fails_with(1);
    let (_, advice) = error.split_once("on that host: ").unwrap();
    server.sh(advice).ok();
    assert_eq!(server.status()["version"], "0.7.0");

    upgrade("").ok();
    upgrade("--back").ok();
    assert_eq!(installed(), older);
}

#[test]
fn upgrade_lists_the_paths_that_end_and_needs_accept() {
    let lab = Lab::new("older-access");
    let subnet = lab.subnet("a");
    let laptop = Laptop::boot(&lab.host("laptop", &subnet));
    let servers = ["h1", "h2"].map(|name| Server::with_docker(&lab.host(name, &subnet)));
    for server in &servers {
        laptop.may_enter(server, "root");
        server.has_image("web", "web", 80);
    }
    let [h1, h2] = &servers;
    let on = format!("{},{}", h1.host().v4(), h2.host().v4());
    let older = PREVIOUS.binary("weft");
    laptop
        .0
        .sh(&format!("{older} up --on {on} --esp never"))
        .ok();

    h1.sh("weft network create back --internal").ok();
    for server in &servers {
        lab.wait("Docker has the networks", 30, || {
            server.sh("docker network inspect weft back").is_ok()
        });
        let run = "docker run -d --network weft";
        server
            .sh(&format!(
                "{run} --name postgres -p 5432:80 -v data:/data web"
            ))
            .ok();
        server
            .sh(&format!("{run} --name front -p 8080:80 web"))
            .ok();
    }
    h1.sh(
        "docker run -d --network back --name inner --network-alias job web
           docker run -d --network weft --network-alias job web
           docker run -d --network back --name db -l weft.allow-from=job:80 web",
    )
    .ok();
    h1.sh("weft policy allow front db:80").ok();
    lab.wait("h1 knows all containers", 30, || {
        let listed = h1.sh("weft ps").ok();
        listed.matches("postgres").count() == 2 && listed.contains("db")
    });

    let upgrade = |flag: &str| laptop.weft(&words(&format!("upgrade --on {on}{flag}")));
    let error = upgrade("").fails_with(1);
    assert!(
        error.contains("postgres no longer share") && error.contains("weft.replicated=true"),
        "{error}"
    );
    assert!(!error.contains("front"), "{error}");
    assert_eq!(h1.status()["version"], "0.7.0");

    // 0.7.0 accepts the advised rules.
    let paths = ["internal network back", "weft.allow-from of db"];
    for path in paths {
        let line = error.lines().find(|line| line.contains(path));
        let (_, rule) = line.expect(&error).split_once("to keep that: ").unwrap();
        h1.sh(rule).ok();
    }
    let error = upgrade("").fails_with(1);
    assert!(!paths.iter().any(|path| error.contains(path)), "{error}");

    upgrade(" --accept").ok();
    let address = h1
        .sh("docker inspect -f '{{.NetworkSettings.Networks.back.IPAddress}}' db")
        .ok();
    let to = format!("{}:80", address.trim());
    lab.wait("the rule keeps the path", 20, || {
        h2.host().tool(&["ask", "tcp", &to]).is_ok()
    });
    assert!(h1.sh("weft policy ls").ok().contains("*/front"));

    h1.sh("weft policy rm '@host/*' network=back").ok();
    lab.wait("status has the list", 20, || {
        let status = h1.sh("weft status").ok();
        status.contains("postgres no longer share") && status.contains("internal network back")
    });
    h1.sh("docker rm -f db inner postgres").ok();
    lab.wait("the list ends with the containers", 20, || {
        !h1.sh("weft status").ok().contains("since the upgrade")
    });
}
