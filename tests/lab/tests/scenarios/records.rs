//! Restores and restarts lose neither objects nor the memory of removals.

use std::ops::Range;

use weft_lab::{Host, Lab};

use crate::disks::warning;

fn apply_rules(host: &Host, numbers: Range<usize>) -> bool {
    let file: String = numbers
        .map(|number| format!("allow app-{number} db:5432\n"))
        .collect();
    host.weft_with(&["policy", "apply", "-"], file.as_bytes())
        .is_ok()
}

fn has_shop(host: &Host) -> bool {
    host.weft(&["service", "ls"]).ok().contains("shop")
}

#[test]
#[ignore = "takes minutes"]
fn a_host_that_is_restored_while_cut_off_deletes_no_newer_service() {
    let lab = Lab::new("restored-sweep");
    let [h1, h2] = lab.pair();
    restore_and_sweep_while_cut_off(&lab, &h1, &h2);
}

pub(crate) fn restore_and_sweep_while_cut_off(lab: &Lab, h1: &Host, h2: &Host) {
    assert!(apply_rules(h1, 0..300));
    let backup = h1.dir().join("weft.tar").display().to_string();
    h1.weft(&["backup", &backup]).ok();
    h1.weft(&["service", "create", "shop", "--port", "80"]).ok();
    lab.wait("the other host has the service", 30, || has_shop(h2));

    h1.weft(&["down"]).ok();
    h1.isolate();
    h1.weft(&["restore", &backup]).ok();
    h1.up(&[]);
    lab.wait("it accepts commands alone", 90, || {
        apply_rules(h1, 100..300)
    });
    assert!(!has_shop(h1));
    // These rules fit only after a sweep.
    lab.wait("it has swept", 120, || apply_rules(h1, 100..430));

    h1.reconnect();
    lab.wait("both have the rules and the service", 120, || {
        [h1, h2].iter().all(|host| {
            host.weft(&["policy", "export"]).ok().lines().count() == 330 && has_shop(host)
        })
    });
}

#[test]
#[ignore = "takes minutes"]
fn one_host_removes_one_running_host_although_the_voters_restart() {
    let lab = Lab::new("restarted-voters");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "h3", "h4", "h5"].map(|name| lab.host(name, &subnet));
    lab.cluster(&hosts);
    let [h1, _, _, h4, h5] = &hosts;
    h1.weft(&["node", "rm", "h2", "--force"]).ok();
    h1.weft(&["node", "rm", "h3"]).fails_with(1);

    for voter in [h4, h5] {
        voter.weft(&["restart"]).ok();
        lab.wait("it has heard the others", 30, || voter.alive() == 4);
    }
    // The command waits ten seconds for approvals.
    let text = h1.weft(&["node", "rm", "h3"]).fails_with(1);
    assert!(text.contains("a majority must approve"), "{text}");
    assert!(warning(h4, "removal-pending").is_some());

    h4.weft(&["node", "rm", "h3", "--force"]).ok();
    lab.wait("a second key removes it", 30, || h1.status()["nodes"] == 3);
}
