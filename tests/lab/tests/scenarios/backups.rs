//! The procedures for backups and recovery in docs/backups.md.

use std::fs;
use std::os::unix::fs::MetadataExt;

use weft_lab::{Host, Lab};

use crate::disks::warning;

fn backup(host: &Host) -> String {
    let file = host.dir().join("weft.tar").display().to_string();
    host.weft(&["backup", &file]).ok();
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    file
}

fn has_service(host: &Host, name: &str) -> bool {
    host.weft(&["service", "inspect", name]).is_ok()
}

#[test]
fn a_damaged_database_is_replaced_by_a_backup() {
    let lab = Lab::new("backup");
    let [h1, h2] = lab.two();
    let h3 = lab.host("h3", h2.subnet());
    h1.up(&[]);
    let (node, token) = (h1.status()["node"].clone(), h1.token(&[]));
    h1.weft(&["service", "create", "old", "--port", "80"]).ok();
    let file = backup(&h1);
    h2.join_with(&token).ok();
    lab.wait_members(&[h1.clone(), h2.clone()]);
    h1.weft(&["service", "rm", "old"]).ok();
    h1.weft(&["service", "create", "new", "--port", "80"]).ok();
    lab.wait("the other host knows", 20, || has_service(&h2, "new"));
    assert!(
        h1.weft(&["restore", &file])
            .fails_with(1)
            .contains("weft down")
    );
    h1.weft(&["down"]).ok();

    let database = h1.state_dir().join("weft.redb");
    let mut bytes = fs::read(&database).unwrap();
    let names = bytes
        .windows(3)
        .enumerate()
        .filter(|(_, name)| name == b"new");
    Vec::from_iter(names.map(|(at, _)| at))
        .into_iter()
        .for_each(|at| bytes[at] ^= 1);
    fs::write(&database, &bytes).unwrap();
    for text in [h1.weft(&["up"]).fails_with(1), h1.weft(&["doctor"]).stdout] {
        assert!(
            text.contains("weft.redb") && text.contains("weft restore FILE"),
            "{text}"
        );
    }

    let (whole, half) = (fs::read(&file).unwrap(), format!("{file}.half"));
    fs::write(&half, &whole[..whole.len() / 2]).unwrap();
    for unusable in [half.as_str(), "/etc/passwd"] {
        assert!(
            h1.weft(&["restore", unusable])
                .fails_with(1)
                .contains("nothing was changed")
        );
    }
    h1.weft_with(&["restore", "-"], &whole).ok();
    h1.up(&[]);
    lab.wait("it has its records again", 30, || {
        has_service(&h1, "new") && !has_service(&h1, "old")
    });
    assert_eq!(h1.status()["node"], node);
    lab.wait("it accepts commands", 30, || {
        h1.status()["starting"].is_null()
    });
    assert!(h3.join_with(&token).fails_with(1).contains("no uses left"));
    h2.weft(&["down"]).ok();
    assert!(
        h2.weft(&["restore", &file])
            .fails_with(1)
            .contains("belongs to node")
    );
}

#[test]
fn without_a_backup_a_host_joins_again() {
    let lab = Lab::new("damaged");
    let [h1, h2] = lab.pair();
    h1.weft(&["service", "create", "web", "--port", "80"]).ok();
    h2.weft(&["down"]).ok();
    let database = h2.state_dir().join("weft.redb");
    let mut bytes = fs::read(&database).unwrap();
    bytes[4096..].fill(0);
    fs::write(&database, &bytes).unwrap();
    let text = h2.weft(&["up"]).fails_with(1);
    let (_, command) = text.split_once("join the cluster again: ").unwrap();
    h2.paste(
        &command
            .split_once("TOKEN")
            .unwrap()
            .0
            .replace("--join ", &format!("--join {}", h1.token(&[]))),
    )
    .ok();
    lab.wait("it has all records", 30, || has_service(&h2, "web"));
    assert_eq!(h1.status()["nodes"], 2);
}

#[test]
fn a_node_whose_state_directory_was_deleted_can_be_saved() {
    let lab = Lab::new("deleted");
    let [h1, h2] = lab.pair();
    let node = h2.status()["node"].clone();
    fs::remove_dir_all(h2.state_dir()).unwrap();
    h2.weft(&["service", "create", "web", "--port", "80"]).ok();
    assert!(h2.weft(&["doctor"]).stdout.contains("state-deleted"));
    assert!(h2.weft(&["restart"]).fails_with(1).contains("weft backup"));
    h2.paste(
        warning(&h2, "state-deleted").unwrap()["remedy"]
            .as_str()
            .unwrap(),
    )
    .ok();
    assert_eq!(h2.status()["node"], node);
    assert!(has_service(&h2, "web") && warning(&h2, "state-deleted").is_none());
    lab.wait_members(&[h1, h2]);
}

#[test]
fn the_last_host_recovers_from_a_lost_majority() {
    let lab = Lab::new("majority");
    let [h1, h2, h3] = lab.trio();
    [&h1, &h3].into_iter().for_each(Host::kill9);
    lab.wait("both are down", 30, || h2.alive() == 1);
    h2.serve("meanwhile", &[]);
    let new = lab.host("new", h2.subnet());
    new.join(&h2);
    for dead in ["h1", "h3"] {
        h2.weft(&["node", "rm", dead, "--force"]).ok();
    }
    lab.wait("nothing waits", 20, || {
        [&h2, &new]
            .iter()
            .all(|host| host.status()["warnings"] == serde_json::json!([]))
    });
    new.weft(&["network", "create", "blue"]).ok();
    new.serve_in("blue", "first");
}

#[test]
fn a_restored_host_has_the_options_of_its_backup() {
    let lab = Lab::new("options");
    let host = lab.host("h1", &lab.subnet("a"));
    let configuration = crate::config::with_file(&host, "");
    host.up(&["--port", "6790", "--respect-firewall"]);
    let file = backup(&host);
    let saved = host.weft(&["backup", &file]);
    let note = format!("also save {}", configuration.display());
    assert!(saved.stderr.contains(&note), "{saved}");
    let flags = host.weft(&["down"]).ok();
    assert!(flags.contains("--port 6790 --respect-firewall"), "{flags}");

    let restored = host.weft(&["restore", &file]);
    assert!(restored.stderr.contains("restart them"), "{restored}");
    assert!(restored.ok().contains("--port 6790"));
    host.weft(&["up"]).ok();
    assert_eq!(host.status()["port"], 6790);
    assert_eq!(host.status()["name"], "h1");
    assert_eq!(host.weft(&["down"]).ok(), flags);

    host.weft(&["restore", &file]).ok();
    host.up(&["--port", "6791"]);
    assert_eq!(
        host.weft(&["down"]).ok(),
        flags.replace("--port 6790", "--port 6791")
    );

    host.up(&[]);
    assert_eq!(host.status()["port"], 6783, "only the first start has them");
}

#[test]
fn a_deleted_run_directory_returns() {
    let lab = Lab::new("rundir");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&["--docker-api"]);
    let pid = host.daemon_pid();

    // In one step, so that the daemon can't create a file in between.
    let deleted = host.dir().join("deleted");
    fs::rename(host.run_dir(), &deleted).unwrap();
    fs::remove_dir_all(deleted).unwrap();

    let list = host
        .run_dir()
        .join("cluster/docker.sock")
        .display()
        .to_string();
    lab.wait("sockets and log are back", 20, || {
        host.weft(&["status"]).is_ok()
            && host
                .run(&["curl", "-sf", "--unix-socket", &list, "http://weft/_ping"])
                .is_ok()
            && host.log().contains("created it again")
    });
    assert_eq!(host.daemon_pid(), pid);
    assert_eq!(fs::metadata(host.run_dir()).unwrap().mode() & 0o777, 0o700);

    host.weft(&["restart"]).ok();
    assert_ne!(host.daemon_pid(), pid);
    host.weft(&["down"]).ok();
    assert!(!host.socket().exists());
}
