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
