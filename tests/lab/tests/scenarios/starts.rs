//! A starting host serves everything it already knows at once. Only new assignments wait for the
//! other hosts.

use std::os::unix::fs::symlink;
use std::time::Duration;

use serde_json::Value;
use weft_lab::{Container, Host, Lab};

/// Output of `weft up`, and what still waits afterwards.
fn up(host: &Host) -> Value {
    host.up_with(&["--json"], &[]).json()["starting"].clone()
}

/// Names on this host and on others, a virtual IP and a published port.
fn serves(host: &Host, a: &Container, elsewhere: &str, when: &str) {
    let look_up = |name: &str| {
        let name = format!("{name}.weft.internal");
        let found = a.run(&["dig", "+short", "+tries=1", &name]).ok();
        assert!(!found.is_empty(), "{name} {when}");
        found
    };
    look_up("a");
    look_up(elsewhere);
    let answer = a.ask("tcp", &format!("{}:80", look_up("web"))).ok();
    assert!(answer.starts_with("a "), "{when}: {answer}");
    let answer = host.tool(&["ask", "tcp", "127.0.0.1:8080"]).ok();
    assert!(answer.starts_with("a "), "{when}: {answer}");
}

#[test]
fn a_host_that_starts_alone_serves_existing_containers() {
    // On most hosts the run directory is in memory, so it does not return with a backup.
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let lab = Lab::new("alone");
    let [h1, h2] = lab.two();
    symlink(memory.path(), h1.run_dir()).unwrap();
    lab.cluster(&[h1.clone(), h2.clone()]);
    let a = h1.serve("a", &["web"]);
    h1.publish_web();
    h1.weft(&["dns", "add", "printer", "192.0.2.9"]).ok();
    h2.kill9();

    // Only the daemon had stopped, and its disk is unchanged: it does not wait long for an answer.
    h1.kill9();
    let waits = up(&h1);
    assert!(waits["at_most_secs"].as_u64() <= Some(3), "{waits}");
    serves(&h1, &a, "printer", "after kill -9");
    drop(h1.serve("new", &[]));
    h1.weft(&["restart"]).ok();
    serves(&h1, &a, "printer", "after weft restart");
    drop(h1.serve("newer", &[]));

    // After a reboot, the disk could be an older copy.
    h1.kill9();
    std::fs::remove_file(memory.path().join("witness")).unwrap();
    let waits = up(&h1);
    assert_eq!(waits["waits_for"], serde_json::json!(["h2"]), "{waits}");
    serves(&h1, &a, "printer", "while it waits");
    let output = h1.weft(&["status"]).ok();
    assert!(
        output.contains("starting") && output.contains("once h2 answers"),
        "{output}"
    );
    let weft = Host::binary("weft");
    let mut later = h1.spawn(
        "later",
        &[&weft, "run", "--name", "later", "--", "echo", "attached"],
    );
    later.wait_for("once h2 answers", Duration::from_secs(20));
    assert_eq!(later.stdout(), "");
    h2.up(&[]);
    assert_eq!(later.wait(Duration::from_secs(40)), 0, "{}", later.stderr());
    assert_eq!(later.stdout(), "attached\n");
    assert_eq!(h1.status()["starting"], Value::Null);
}
