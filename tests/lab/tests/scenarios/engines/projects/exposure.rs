//! A project's ports on another host with a public address.

use super::{Project, server_at, two_hosts};
use crate::firewalls::incoming::DENY;
use crate::ports::table::lists;

#[test]
fn up_and_the_list_name_a_port_on_a_public_host() {
    let engines = two_hosts("project-exposed");
    let scene = &engines.scene;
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

    let again = shop.run("weft compose up -d");
    assert!(!again.stderr.contains("also opens"), "{again}");
}

#[test]
fn a_move_from_a_bridge_refuses_to_close_a_port() {
    let engines = two_hosts("project-closing");
    let scene = &engines.scene;
    scene.h1.paste(DENY).ok();
    let file = "services: { web: { image: server, command: web, ports: ['8080:80'] } }";
    let shop = Project::new(&scene.h1, "shop", file);
    let is_open = || server_at(&scene.outside, &scene.h1.v4().to_string(), 8080) == "web";
    shop.run("docker compose up -d").ok();
    scene.lab.wait("the bridge's port is open", 20, is_open);

    let refusal = shop.run("weft compose up -d").fails_with(1);
    assert!(
        refusal.contains("8080") && refusal.contains("--close-ports"),
        "{refusal}"
    );
    assert!(shop.driver("default") == "bridge" && is_open());

    let moved = shop.run("weft compose --close-ports up -d");
    assert!(
        moved.is_ok() && moved.stderr.contains("8080/tcp is closed"),
        "{moved}"
    );
    assert!(!is_open());
}
