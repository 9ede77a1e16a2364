//! An update keeps the last serving replica, whatever has become of the other host's update.

use std::time::Duration;

use super::placement::{on_both, wait_for_row, wait_for_status};
use super::updates::{spawn, unnoticed, wait_until_it_listens};
use super::{Engines, Project, two_hosts};

const TIMEOUT: Duration = Duration::from_secs(90);

/// A container that gets its stop signal goes on until the file `/end` exists.
const FILE: &str = r#"services:
  web:
    image: server
    init: true
    entrypoint: ['${PROGRAM:-sh}', -c, '${BEFORE:-:}; trap "touch /signal" TERM; serve v1 & until test -e /end -a -e /signal; do sleep 0.1; done']
    stop_signal: TERM
    stop_grace_period: 1m
    ports: ['8080:80']
    deploy: { mode: global }"#;

fn start(engines: &Engines, file: &str) -> [Project; 2] {
    let both = on_both(engines, "shop", file);
    for part in &both {
        part.run("weft compose up -d").ok();
        wait_until_it_listens(engines, part);
    }
    wait_for_row(engines, &both[1], "web h1");
    both
}

#[test]
fn release_that_cannot_start_or_dies_by_a_signal_stays_on_one_host() {
    let engines = two_hosts("last-broken");
    let file = FILE
        .replace("init: true", "")
        .replace("stop_signal: TERM", "");
    let [one, two] = &start(&engines, &file);

    unnoticed(&engines, || {
        for (release, cause) in [
            ("PROGRAM=missing", "could not start"),
            ("BEFORE='exit 139'", "status 139"),
        ] {
            let update = format!("{release} weft compose up -d");
            one.run(&update);
            wait_for_status(&engines, two, cause);
            let error = two.run(&update).fails_with(1);
            assert!(error.contains("its last working replica"), "{error}");
        }
    });
    one.run("weft compose rm -f web").ok();
    two.run("BEFORE=true weft compose up -d").ok();
}

#[test]
fn late_command_waits_for_its_turn_and_for_the_replica_of_an_interrupted_one() {
    let engines = two_hosts("last-interrupted");
    let [one, two] = &start(&engines, FILE);
    let lab = &engines.scene.lab;
    let before = two
        .run("docker exec shop-web-1 touch /end; docker ps -q")
        .ok();

    unnoticed(&engines, || {
        let update = "echo $$ >pid; BEFORE=true exec weft compose up -d";
        let _first = spawn(one, &format!("exec setsid -w sh -c '{update}'"));
        lab.wait("the first replica stops", 60, || {
            one.run("docker exec shop-web-1 test -e /signal").is_ok()
        });
        let mut second = spawn(
            two,
            "BEFORE=true weft compose --dependency-timeout 20s up -d",
        );
        lab.wait("the second command waits", 60, || {
            second.stderr().contains("turn")
        });

        one.run("kill -9 -$(cat pid)").ok();
        one.run("docker exec shop-web-1 touch /end");
        assert_eq!(second.wait(TIMEOUT), 1, "{}", second.stderr());
        assert!(second.stderr().contains("its last working replica"));
    });
    assert_eq!(two.run("docker ps -q").ok(), before);
}

#[test]
fn broken_replica_on_a_drained_host_holds_up_no_update() {
    let engines = two_hosts("last-drained");
    let check = "healthcheck: { test: 'test ! -e /sick', interval: 1s, retries: 1 }";
    let [one, two] = &start(&engines, &FILE.replace("stop_signal: TERM", check));
    one.run("docker exec shop-web-1 touch /sick; weft node drain")
        .ok();
    wait_for_row(&engines, two, "web h1 unhealthy");
    two.run("BEFORE=true weft compose --dependency-timeout 1s up -d")
        .ok();
}
