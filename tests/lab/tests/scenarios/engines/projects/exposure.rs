//! A project's ports on another host with a public address.

use super::{Project, two_hosts};
use crate::ports::table::lists;

#[test]
fn up_doctor_and_the_list_name_a_port_on_a_public_host() {
    let engines = two_hosts("project-exposed");
    let scene = &engines.scene;
    let closed = "table inet own { chain input { type filter hook input priority 0; tcp dport 5432 drop; }; }";
    // An older `nft` of this machine crashes beside the tables of a newer one.
    scene
        .h2
        .run_with(&["nft", "-f", "-"], closed.as_bytes())
        .ok();
    let file = "services:
      db: { image: server, command: db, ports: ['5432:80', '127.0.0.1:9000:80', { target: 81, published: 9001, mode: host }] }";
    let shop = Project::new(&scene.h1, "shop", file);

    let up = shop.run("weft compose up -d");
    let note = format!(
        "service db also opens 5432/tcp on h2 (public address {});",
        scene.h2.v4()
    );
    assert!(up.is_ok() && up.stderr.contains(&note), "{up}");
    lists(
        &scene.lab,
        &scene.h1,
        "5432/tcp shop/db h1 (public), h2 (public) all",
    );
    lists(&scene.lab, &scene.h2, "9001/tcp shop/db h1 (public) all");

    let doctor = scene.h2.weft(&["doctor"]);
    assert!(
        doctor.stdout.contains("5432/tcp of container shop/db"),
        "{doctor}"
    );
    let again = shop.run("weft compose up -d");
    assert!(!again.stderr.contains("also opens"), "{again}");
}
