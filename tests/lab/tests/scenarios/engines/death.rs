//! A host fails with its engine and all containers.

use super::docker::{Engines, is_published, reaches};

#[test]
fn another_container_takes_over_from_one_of_a_lost_host() {
    let mut engines = Engines::new("docker-lost", &[]);
    let (lab, lost) = (&engines.scene.lab, engines.scene.h2.clone());
    let on_weft = ["--network", "weft", "--restart", "always"];
    let as_db = [&on_weft[..], &["--network-alias", "db"]].concat();
    engines.on_h1.serve("web", &on_weft);
    engines.on_h2.serve("first", &as_db);
    reaches(lab, (&engines.on_h1, "web", "weft"), "db", "first");
    lost.isolate();
    engines.on_h1.serve("second", &as_db);
    reaches(lab, (&engines.on_h1, "web", "weft"), "db", "second");
    // New containers there need an answer from the other hosts; running ones continue.
    assert!(lost.weft(&["status"]).is_ok());
    lost.reconnect();
    engines.on_h2.kill9();
    engines.on_h2.start();
    lab.wait_members(&[engines.scene.h1.clone(), lost]);
    let lab = &engines.scene.lab;
    for name in ["first", "second"] {
        reaches(lab, (&engines.on_h1, "web", "weft"), name, name);
    }
    engines
        .on_h2
        .serve("page", &["--network", "weft", "-p", "8080:80"]);
    is_published(&engines.scene, 8080, "page");
}

#[test]
fn manually_attached_docker_containers_stay_attached_over_restarts() {
    let engines = Engines::new("docker-by-hand", &[]);
    let (lab, h1) = (&engines.scene.lab, &engines.scene.h1);
    engines.on_h1.serve("old", &[]);
    engines.on_h2.serve("asks", &["--network", "weft"]);
    let attach = ["attach", "--container", "old", "--name", "old", "--json"];
    let ip = h1.weft(&attach).json()["ip"].as_str().unwrap().to_owned();
    let answers = |what: &str| {
        lab.wait(what, 20, || {
            let found = engines.on_h2.fetch("asks", "old");
            found.stdout.starts_with("old ") && engines.on_h2.fetch("asks", &ip).is_ok()
        });
    };
    answers("it is found from the other host");
    lab.wait("it finds the other one", 20, || {
        engines
            .on_h1
            .fetch("old", "asks")
            .stdout
            .starts_with("asks ")
    });
    engines.on_h1.run(&["restart", "-t", "0", "old"]).ok();
    answers("and after its restart, at the same address");
    h1.weft(&["detach", "--container", "old"]).ok();
    lab.wait("it is off the mesh", 20, || {
        !engines.on_h2.fetch("asks", &ip).is_ok()
    });
}
