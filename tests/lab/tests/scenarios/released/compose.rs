//! Projects of `weft compose` beside a host with 0.4.0, and on a host that goes back to it.

use weft_lab::{Engine, Lab, Release};

use crate::engines::projects::{Project, add_server_image, server_at};

fn file(prefix: &str) -> String {
    format!(
        "services:
          db: {{ image: server, command: {prefix}db }}
          web: {{ image: server, command: {prefix}web, ports: ['8080:80'], depends_on: [db] }}"
    )
}

#[test]
fn older_hosts_keep_their_bridges_and_a_project_survives_going_back() {
    let lab = Lab::new("older-compose");
    let hosts = lab.two();
    let [new, old] = &hosts;
    old.install(Release::Fourth);
    let engines = [new, old].map(|host| Engine::docker(host, &[]));
    lab.cluster(&hosts);
    add_server_image(&engines.each_ref());

    let project = Project::new(new, "shop", &file(""));
    project.run("weft compose up -d").ok();
    lab.wait("the older host serves the port", 20, || {
        server_at(old, "127.0.0.1", 8080) == "web"
    });
    lab.wait("its engine lists the network", 20, || {
        engines[1]
            .run(&["network", "ls"])
            .ok()
            .contains("shop-default-")
    });
    let namesake = Project::new(old, "shop", &file("old-").replace("8080", "8081"));
    namesake.run("docker compose up -d").ok();
    assert_eq!(namesake.driver("default"), "bridge");
    lab.wait("it has its own database", 20, || {
        namesake.finds("web", "db") == "old-db"
    });

    // A contested port, so that the host has a reservation too.
    let rival = Project::new(
        old,
        "rival",
        &format!(
            "{}\nnetworks: {{ default: {{ name: weft, external: true }} }}",
            file("rival-")
        ),
    );
    rival.run("docker compose up -d").ok();
    lab.wait("the port is reserved", 20, || {
        new.weft(&["status"]).ok().contains("reserved")
    });

    for release in [Release::Fourth, Release::Current] {
        new.install(release);
        new.weft(&["restart"]).ok();
        project.run("docker compose up -d --force-recreate").ok();
        assert_eq!(project.driver("default"), "weft");
        lab.wait("the project works", 20, || {
            project.finds("web", "db") == "db" && server_at(new, "127.0.0.1", 8080) == "web"
        });
    }
    project
        .run("docker compose down; docker compose up -d")
        .ok();
    assert_eq!(
        [project.driver("default"), project.services()],
        ["weft", "db web"]
    );
}
