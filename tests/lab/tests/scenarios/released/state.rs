//! Today's program on the state directories and backups of all releases.

use serde_json::Value;
use weft_lab::{Host, Lab, Release};

use super::{reported, row, state_of};
use crate::labels::words;

const RELEASES: [Release; 7] = [
    Release::First,
    Release::Second,
    Release::Third,
    Release::Fourth,
    Release::Fifth,
    Release::Sixth,
    Release::Seventh,
];
const FIRST_WITH_BACKUPS: Release = Release::Fourth;

/// The part of a host's state that does not depend on running containers.
fn definitions(host: &Host) -> [Value; 5] {
    let service = row(host, "service", "web");
    [
        host.status()["node"].clone(),
        service["vip"].clone(),
        service["ports"].clone(),
        row(host, "network", "blue")["net"].clone(),
        reported(host, &["dns", "ls"]),
    ]
}

fn opens_state_and_backup(release: Release) {
    let lab = Lab::new("released-used");
    let host = lab.host("h1", &lab.subnet("a"));
    let attached = lab.netns("attached");
    host.install(release);
    host.up(&[]);

    let server = host.serve("server", &["web"]);
    host.publish_web();
    host.weft(&words("network create blue")).ok();
    host.weft(&words("dns add outside 198.51.100.7")).ok();
    host.weft(&["attach", "--netns", &attached.path(), "--name", "attached"])
        .ok();
    let ping = ["ping", "-c1", "-w3", &server.ip().to_string()];
    let works = || {
        attached.run(&ping).is_ok()
            && host.tool(&["ask", "tcp", "127.0.0.1:8080"]).is_ok()
            && host.weft(&["ps"]).ok().contains("attached")
    };
    lab.wait(&format!("the {release:?} release works"), 20, works);

    let before = state_of(&host);
    let defined = definitions(&host);
    let backup = host.dir().join("weft.tar").display().to_string();
    if release >= FIRST_WITH_BACKUPS {
        host.weft(&["backup", &backup]).ok();
    }

    host.kill9();
    host.install(Release::Current);
    host.up(&[]);
    let mut now = Vec::new();
    let is_same = lab.becomes_true(20, || {
        now = state_of(&host);
        now == before
    });
    assert!(is_same, "{release:?}: {now:?}, and before: {before:?}");
    lab.wait(&format!("it works after {release:?}"), 20, works);

    if release >= FIRST_WITH_BACKUPS {
        host.weft(&["down"]).ok();
        std::fs::remove_dir_all(host.state_dir()).unwrap();
        host.weft(&["restore", &backup]).ok();
        host.up(&[]);
        assert_eq!(definitions(&host), defined, "{release:?}");
    }
}

#[test]
fn used_state_and_backup_of_each_release_open_whole() {
    RELEASES.into_iter().for_each(opens_state_and_backup);
}
