//! Full disks, and files that a power failure left empty or truncated: running daemons continue,
//! and starting ones come up.

use std::fs;

use serde_json::Value;
use weft_lab::{Host, Lab};

/// Returns the host's warning with this code.
pub(crate) fn warning(host: &Host, code: &str) -> Option<Value> {
    let status = host.status();
    let all = status["warning_details"].as_array()?.clone();
    all.into_iter().find(|warning| warning["code"] == code)
}

#[test]
fn a_full_disk_blocks_only_changes() {
    let lab = Lab::new("fulldisk");
    let [h1, h2] = lab.two();
    // Too small for the reserve that the store normally keeps.
    h1.small_disks(1024);
    lab.cluster(&[h1.clone(), h2.clone()]);
    let (a, leaving) = (h1.serve("a", &[]), h1.serve("leaving", &[]));
    let pid = h1.daemon_pid();
    h1.fill_disks();

    // Containers on other hosts appear and are found by name, although nothing can be stored here.
    let b = h2.serve("b", &[]);
    lab.wait("a new container of another host answers", 20, || {
        a.ask("tcp", &format!("{}:80", b.ip())).is_ok()
            && a.run(&["dig", "+short", "b.weft.internal"]).stdout.trim() == b.ip().to_string()
    });
    // The store has a few free pages.
    let mut made = 0;
    lab.wait("status says what is wrong", 60, || {
        made += 1;
        let (name, text) = (format!("s{made}"), "d".repeat(200));
        let create = ["service", "create", &name, "--port", "80"];
        h2.weft(&[&create[..], &["--description", &text]].concat())
            .ok();
        warning(&h1, "disk-refuses").is_some()
    });
    let warning_now = warning(&h1, "disk-refuses").unwrap();
    let database = h1.state_dir().join("weft.redb");
    assert_eq!(
        warning_now["fields"]["file"],
        database.display().to_string()
    );
    let text = warning_now["text"].as_str().unwrap();
    assert!(text.contains("No space left"), "{text}");

    // Changes that must be stored are refused with the file's name; removals are not.
    let service = ["service", "create", "web", "--port", "80"];
    for refused in [&service[..], &["run", "--name", "c", "--", "true"]] {
        let error = h1.weft(refused).fails_with(1);
        assert!(error.contains("weft.redb"), "{error}");
    }
    let restart = h1.weft(&["restart"]).fails_with(1);
    assert!(restart.contains("weft.redb"), "{restart}");
    leaving.stop();
    let invited = lab.host("h3", h1.subnet());
    invited.join(&h2);
    assert_eq!(h1.daemon_pid(), pid, "it is the same daemon");

    h1.free_disks();
    lab.wait("it recovers by itself", 20, || {
        warning(&h1, "disk-refuses").is_none()
    });
    h1.weft(&service).ok();
    let c = h1.serve("c", &[]);
    lab.wait("what was attached since is reached", 20, || {
        b.ask("tcp", &format!("{}:80", c.ip())).is_ok()
    });
    lab.wait("what ended meanwhile is gone everywhere", 20, || {
        !h2.weft(&["ps"]).ok().contains("leaving")
    });

    h1.kill9();
    h1.up(&[]);
    lab.wait("what was attached since stays over a crash", 20, || {
        b.ask("tcp", &format!("{}:80", c.ip())).is_ok()
    });
}

#[test]
fn a_start_survives_full_disks_and_truncated_files() {
    let lab = Lab::new("powercut");
    let host = lab.host("h1", &lab.subnet("a"));
    host.small_disks(16 << 10);
    host.up(&[]);
    let _forwarded_for = host.serve("a", &[]);
    let before = host.status();
    host.fill_disks();
    host.kill9();
    host.up(&[]);
    host.free_disks();
    for damage in [
        |_: &[u8]| Vec::new(),
        |whole: &[u8]| whole[..whole.len() / 2].to_vec(),
    ] {
        host.kill9();
        for name in ["host-state.json", "machine", "member"] {
            let path = host.state_dir().join(name);
            let whole = fs::read(&path).unwrap();
            fs::write(&path, damage(&whole)).unwrap();
        }
        let output = host.up_with(&[], &[]).ok();
        assert!(output.contains("host-state.json"), "{output}");
        assert!(output.contains("machine"), "{output}");
        assert_eq!(host.status()["cluster"], before["cluster"]);
        assert_eq!(host.status()["node"], before["node"]);
    }
    host.kill9();
    fs::write(host.state_dir().join("host-state.json"), b"").unwrap();
    let output = host.weft(&["down"]);
    assert!(
        output.stderr.contains("host-state.json"),
        "{}",
        output.stderr
    );
    output.ok();

    // A node's identity can't be guessed: the daemon does not start, and `weft reset` is the way
    // out.
    fs::write(host.state_dir().join("identity.key"), b"").unwrap();
    let refused = host.up_with(&[], &[]).fails_with(1);
    assert!(refused.contains("identity.key"), "{refused}");
    assert!(refused.contains("weft reset"), "{refused}");
    host.weft(&["reset"]).ok();
    host.up(&[]);
    assert_ne!(host.status()["node"], before["node"]);
}
