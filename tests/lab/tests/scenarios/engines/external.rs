//! Docker's containers and machines that run no weft.

use super::docker::Engines;
use crate::external::table::{self, Event};
use crate::external::wireguard::Tunnel;
use crate::external::{Client, attach, serve, weft};

#[test]
fn containers_reach_a_target_and_answer_a_device_and_a_lan() {
    let engines = Engines::new("docker-external", &[]);
    let (lab, h1) = (&engines.scene.lab, &engines.scene.h1);
    let [nas, laptop, pc] = ["nas", "laptop", "pc"].map(|name| lab.client(name, h1.subnet()));
    let _server = serve(&nas);
    attach(h1, &format!("--outside {} --name nas", nas.v4()));
    let device = attach(
        h1,
        &format!("--wireguard --name laptop --gateway {}", h1.v4()),
    );
    let _tunnel = Tunnel::up(&laptop, device["configuration"].as_str().unwrap());
    let advice = weft(h1, &format!("attach --lan {}/32 --name office", pc.v4())).ok();
    pc.command(
        advice
            .lines()
            .find(|line| line.contains("ip route"))
            .unwrap(),
    )
    .ok();
    pc.write_resolv_conf(&format!(
        "nameserver {}\n",
        h1.status()["dns"].as_str().unwrap()
    ));
    for (engine, name) in [(&engines.on_h1, "near"), (&engines.on_h2, "far")] {
        engine.serve(name, &["--network", "weft"]);
        lab.wait("the target answers", 20, || {
            engine.fetch(name, "nas").stdout.starts_with("nas")
        });
        laptop.reaches(
            lab,
            format!("-4 {name}"),
            name,
            device["ip"].as_str().unwrap(),
        );
        pc.reaches(lab, format!("-4 {name}.weft.internal"), name, pc.v4());
    }
}

#[test]
fn table_after_restart() {
    table::check(Event::Restart, true);
}

#[test]
fn table_after_kill() {
    table::check(Event::Kill, true);
}

#[test]
fn table_after_reboot() {
    table::check(Event::Reboot, true);
}

#[test]
fn table_after_policy_change() {
    table::check(Event::PolicyChange, true);
}

#[test]
fn table_after_death() {
    table::check(Event::Death, true);
}

#[test]
fn table_after_removal() {
    table::check(Event::Removal, true);
}

#[test]
fn table_after_partial_outage() {
    table::check(Event::PartialOutage, true);
}
