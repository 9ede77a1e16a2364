//! Installations and upgrades that end halfway, and are repeated.

use serde_json::json;
use weft_lab::{Lab, Server};

use super::operation::{break_next_daemon, laptop_and_server};
use super::{Laptop, done};
use crate::config::setting_in;

/// Runs ssh, and kills its caller after a command that matches `$LAST`.
const INTERRUPTING_SSH: &str = r#"#!/bin/sh
/usr/bin/ssh "$@" || exit
case "$*" in *$LAST*) kill -9 $PPID ;; esac
"#;

fn interrupt(laptop: &Laptop, command: &str, last: &str) {
    laptop
        .0
        .write("/usr/local/interrupting/ssh", INTERRUPTING_SSH);
    let line = format!(
        "chmod +x /usr/local/interrupting/ssh
        PATH=/usr/local/interrupting:$PATH LAST='{last}' {command} >/dev/null 2>&1 || echo $?"
    );
    assert_eq!(laptop.0.sh(&line).ok(), "137", "{command} ran no {last}");
}

/// Returns the sizes of the running program, the installed one, and its copies.
fn programs(server: &Server) -> Vec<u64> {
    let pid = &server.status()["pid"];
    let sizes = server
        .sh(&format!("stat -Lc %s /proc/{pid}/exe /usr/local/bin/weft*"))
        .ok();
    sizes.lines().map(|size| size.parse().unwrap()).collect()
}

/// Asserts that the daemon still has the flag of its first start.
fn assert_keeps_flag(server: &Server) {
    let settings = server.sh("weft config --json").json();
    assert_eq!(setting_in(&settings, "esp"), json!(["never", "flag"]));
}

#[test]
fn repeated_commands_complete_their_work_and_keep_the_way_back() {
    let lab = Lab::new("interruptions");
    let (laptop, server) = laptop_and_server(&lab);
    let sh = |line: &str| laptop.0.sh(line);

    // The first installation can write the program, but not its units.
    server
        .sh("mkdir -p /usr/local/lib; : >/usr/local/lib/systemd")
        .ok();
    sh("weft up --on h1 --esp never").fails_with(1);
    server.sh("rm /usr/local/lib/systemd").ok();
    sh("weft up --on h1 --esp never").ok();
    server.sh("systemctl is-active weft").ok();

    let first = programs(&server)[0];
    let (second, third) = (first + 1, first + 2);
    let next = laptop.next_release();
    let upgrade = format!("weft upgrade --on h1 --json --program {next}");
    let back = "weft upgrade --on h1 --back";
    interrupt(&laptop, &upgrade, "weft restart");
    assert_eq!(done(&sh(&upgrade).json()), ["upgraded"]);
    assert_eq!(programs(&server), [second, second, first]);

    sh(&format!("echo >>{next}")).ok();
    for last in ["--version", "install --prefix", "weft restart", "ln -f"] {
        break_next_daemon(&server);
        interrupt(&laptop, &upgrade, last);
        let error = sh(&upgrade).fails_with(1);
        assert!(error.contains("metrics-refused"), "{last}: {error}");
        assert_eq!(programs(&server), [second, second, first], "{last}");
        server.sh("rm /etc/weft/weft.toml; weft restart").ok();
    }

    server.write("/etc/weft/weft.toml", "port = nonsense\n");
    interrupt(&laptop, back, "install --prefix");
    sh(back).fails_with(1);
    server.sh("rm /etc/weft/weft.toml").ok();
    assert_eq!(programs(&server), [second, second, first]);

    interrupt(&laptop, &upgrade, "weft restart");
    assert_eq!(programs(&server)[0], third);
    sh(back).ok();
    assert_eq!(programs(&server), [second; 3]);

    interrupt(&laptop, &upgrade, "weft restart");
    server.sh("systemctl stop weft").ok();
    let error = sh(&upgrade).fails_with(1);
    let (_, advice) = error.split_once("on that host: ").unwrap();
    server.sh(advice).ok();
    assert_eq!(programs(&server)[..2], [second; 2]);
    assert_keeps_flag(&server);

    // A host that can't compare programs has a way back too.
    server.sh("ln -s /bin/false /usr/local/bin/sha256sum").ok();
    sh(&upgrade).ok();
    assert_eq!(programs(&server), [third, third, second]);
}

#[test]
fn failed_changes_leave_the_working_program_with_its_flags() {
    let lab = Lab::new("rollbacks");
    let (laptop, server) = laptop_and_server(&lab);
    let sh = |line: &str| laptop.0.sh(line);
    sh("weft up --on h1 --esp never").ok();
    let first = programs(&server)[0];
    let second = first + 1;
    let next = laptop.next_release();
    let upgrade = format!("weft upgrade --on h1 --program {next}");
    let back = "weft upgrade --on h1 --back";

    // Only the first program starts, and systemd does not start it by itself.
    let unit = "/etc/systemd/system/weft.service.d/lab.conf";
    let only_first = "ExecStartPre=/usr/bin/cmp /usr/local/bin/weft /usr/local/first";
    server.write(unit, &format!("[Service]\nRestart=no\n{only_first}\n"));
    server
        .sh("cp /usr/local/bin/weft /usr/local/first; systemctl daemon-reload")
        .ok();
    sh(&upgrade).fails_with(1);
    assert_eq!(programs(&server), [first; 2]);
    assert_keeps_flag(&server);
    server
        .sh(&format!("rm {unit}; systemctl daemon-reload"))
        .ok();
    sh(&upgrade).ok();

    break_next_daemon(&server);
    let error = sh(back).fails_with(1);
    assert!(error.contains("--accept metrics-refused"), "{error}");
    assert_eq!(programs(&server), [second, second, first]);
    server.sh("rm /etc/weft/weft.toml; weft restart").ok();

    for last in ["weft restart", "ln -f"] {
        break_next_daemon(&server);
        interrupt(&laptop, back, last);
        let error = sh(back).fails_with(1);
        assert!(error.contains("metrics-refused"), "{last}: {error}");
        assert_eq!(programs(&server), [second, second, first], "{last}");
        server.sh("rm /etc/weft/weft.toml; weft restart").ok();
    }

    sh(&format!("echo >>{next}")).ok();
    break_next_daemon(&server);
    interrupt(&laptop, &upgrade, "ln -f");
    server.sh("rm /etc/weft/weft.toml").ok();
    sh(back).ok();
    assert_eq!(programs(&server), [second; 3]);
}

#[test]
fn upgrade_respects_another_one_and_its_restart() {
    let lab = Lab::new("two-upgrades");
    let (laptop, server) = laptop_and_server(&lab);
    let sh = |line: &str| laptop.0.sh(line);
    sh("weft up --on h1 --esp never").ok();
    let first = programs(&server)[0];
    let upgrade = format!("weft upgrade --on h1 --program {}", laptop.next_release());

    // This upgrade hangs, like one that has lost its connection.
    let stopping_ssh = INTERRUPTING_SSH.replace("kill -9", ": >/run/stopped; kill -STOP");
    laptop.0.write("/usr/local/stopping/ssh", &stopping_ssh);
    sh(&format!(
        "chmod +x /usr/local/stopping/ssh
        PATH=/usr/local/stopping:$PATH LAST='install --prefix' setsid -f {upgrade} >/dev/null 2>&1"
    ))
    .ok();
    lab.wait("the upgrade hangs", 60, || {
        sh("test -e /run/stopped").is_ok()
    });

    let error = sh(&upgrade).fails_with(1);
    assert!(error.contains("another upgrade"), "{error}");
    let (_, advice) = error.split_once("on that host: ").unwrap();
    server.sh(advice).ok();

    server.sh("systemctl stop weft").ok();
    sh(&format!(
        "{upgrade} 2>&1 | {{ grep -m1 'waiting for weft'; ssh -n h1 systemctl start weft; cat; }}"
    ))
    .ok();
    assert_eq!(programs(&server), [first + 1, first + 1, first]);
}
