//! The commands that warnings and `weft why` print help when they are pasted.

use std::time::Duration;

use weft_lab::{Host, Lab};

use crate::disks::warning;
use crate::why::ask_why;

/// Waits for a warning, pastes its command with `name` for the placeholder, and waits until the
/// warning has ended.
pub(crate) fn repair(lab: &Lab, host: &Host, code: &str, name: &str) {
    let mut found = None;
    lab.wait(code, 30, || {
        found = warning(host, code);
        found.is_some()
    });
    let remedy = &found.unwrap()["remedy"];
    host.paste(&remedy.as_str().unwrap().replace("NAME", name))
        .ok();
    lab.wait("the warning has ended", 30, || {
        warning(host, code).is_none()
    });
}

/// Waits for a fault, pastes its command on the host that it names, and waits until the connection
/// works.
fn repair_connection(lab: &Lab, [from, on]: [&Host; 2], to: &str, fault: &str) {
    let mut repair = String::new();
    lab.wait(fault, 30, || {
        let answer = ask_why(from, "client", to);
        answer["repair"]
            .as_str()
            .unwrap_or_default()
            .clone_into(&mut repair);
        answer["fault"] == fault
    });
    let command = repair.strip_suffix(&format!(", on {}", on.name()));
    on.paste(command.unwrap_or(&repair)).ok();
    lab.wait("it works", 30, || {
        ask_why(from, "client", to)["works"] == true
    });
}

#[test]
fn commands_of_why_open_ports_and_start_weft() {
    let lab = Lab::new("repair-why");
    let [h1, h2] = lab.pair();
    let _ends = (h1.serve("client", &[]), h2.serve("db", &[]));
    let mut program = h2.spawn_tool("program", &["serve", "--port", "5432"]);
    program.wait_for("ready", Duration::from_secs(10));
    let on_host = format!("{}:5432", h2.overlay_ip());
    repair_connection(&lab, [&h1, &h2], &on_host, "host-closed");
    h2.kill9();
    repair_connection(&lab, [&h1, &h2], "db:80", "weft-not-running");
}

#[test]
fn commands_of_warnings_end_them() {
    let lab = Lab::new("repair-status");
    let [h1, h2] = lab.pair();
    h1.weft(&["node", "drain"]).ok();
    repair(&lab, &h1, "node-drained", "");

    // A host alone is no majority of two.
    h2.isolate();
    lab.wait("h2 is down", 30, || h1.alive() == 1);
    h1.weft(&["node", "rm", "h2"]);
    repair(&lab, &h1, "addresses-blocked", "");

    h2.reconnect();
    lab.wait("h2 learns of it", 60, || warning(&h2, "removed").is_some());
    h2.paste(warning(&h2, "removed").unwrap()["remedy"].as_str().unwrap())
        .ok();
    h2.join(&h1);
    lab.wait_members(&[h1, h2]);
}
