//! The addresses of containers that replace others.

use super::{Project, server_at, two_hosts};
use crate::engines::docker::reaches;
use crate::labels::words;

#[test]
fn recreated_replica_keeps_its_address() {
    let engines = two_hosts("project-recreated");
    let scene = &engines.scene;
    let file = "services:
      proxy: { image: server, command: proxy }
      app: { image: server, command: 'app${V-0}', ports: ['8080:80'] }
      api: { image: server, command: 'api${V-0}', depends_on: [app] }";
    let address = |client: &Project, name: &str| {
        let url = format!("-o /dev/null -w '%{{remote_ip}}' http://{name}/");
        client
            .run(&format!(
                "docker exec {}-proxy-1 curl -4s -m 3 {url}",
                client.name
            ))
            .stdout
    };

    let reference = Project::new(&scene.h1, "reference", &file.replace("8080", "8081"));
    reference.run("docker compose up -d").ok();
    scene.lab.wait("app answers", 20, || {
        reference.finds("proxy", "app") == "app0"
    });
    let before = address(&reference, "app");
    reference.run("V=1 docker compose up -d app").ok();
    scene.lab.wait("the bridge reuses the address", 20, || {
        reference.finds("proxy", &before) == "app1"
    });

    let [one, two] = &Project::on_both(&engines, "shop", file);
    one.run("weft compose up -d proxy").ok();
    two.run("weft compose up -d app api").ok();
    let names = ["app", "api"];
    scene.lab.wait("both answer", 20, || {
        names.map(|name| one.finds("proxy", name)) == ["app0", "api0"]
    });
    let before = names.map(|name| address(one, name));

    for (command, servers) in [
        ("V=1 weft compose up -d app", ["app1", "api0"]),
        ("V=2 docker compose up -d app api", ["app2", "api2"]),
        (
            "docker compose down; V=3 docker compose up -d app api",
            ["app3", "api3"],
        ),
        ("V=4 docker compose up -d app", ["app4", "api3"]),
    ] {
        two.run(command).ok();
        scene.lab.wait(command, 30, || {
            before.each_ref().map(|ip| one.finds("proxy", ip)) == servers
                && names.map(|name| address(one, name)) == before
                && server_at(&scene.h1, "127.0.0.1", 8080) == servers[0]
        });
    }

    let interfaces = two.run("docker compose exec app ls /sys/class/net").ok();
    assert!(!interfaces.contains("weft"), "{interfaces}");

    two.run("docker compose down").ok();
    scene.lab.wait("the addresses are free", 20, || {
        let listed = scene.h2.weft(&["ps", "--json"]).ok();
        !before
            .iter()
            .any(|ip| listed.contains(&format!("\"{ip}\"")))
    });
}

#[test]
fn container_with_the_copied_mac_address_of_another_works() {
    let engines = two_hosts("project-copied-mac");
    let engine = &engines.on_h1;
    engines.on_h2.serve("client", &["--network", "weft"]);
    engine.serve("old", &["--network", "weft"]);
    let format = "{{.NetworkSettings.Networks.weft.MacAddress}}";
    let mac = engine.run(&["inspect", "-f", format, "old"]).ok();

    engine.serve("new", &["--network", "weft", "--mac-address", &mac]);
    for name in ["new", "old"] {
        reaches(
            &engines.scene.lab,
            (&engines.on_h2, "client", "weft"),
            name,
            name,
        );
    }
    let chosen = engine.run(&words(
        "run --network weft --mac-address 02:42:00:00:00:01 lab true",
    ));
    assert!(
        chosen.stderr.contains("leave out --mac-address"),
        "{chosen}"
    );
}
