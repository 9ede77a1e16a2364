//! `weft export` and `weft apply` beside Docker.

use weft_lab::{Engine, Lab};

#[test]
fn prune_spares_the_objects_of_containers_and_projects() {
    let lab = Lab::new("prune-project");
    let host = lab.host("h1", &lab.subnet("a"));
    let _docker = Engine::docker(&host, &[]);
    host.up(&[]);
    lab.wait("Docker has the network", 20, || {
        host.paste("docker network inspect weft").is_ok()
    });
    let project = "services: {web: {image: lab, command: sleep 600, \
                   labels: {weft.service: store, weft.ports: '80'}}}";
    std::fs::write(host.dir().join("compose.yaml"), project).unwrap();
    host.paste("weft compose -p shop up -d").ok();
    lab.wait("the service exists", 20, || {
        host.paste("weft service inspect store").is_ok()
    });

    let file = host.paste("weft export").ok();
    assert!(
        !file.contains("[networks.shop") && !file.contains("store"),
        "{file}"
    );
    let pruned = host.weft_with(&["apply", "-", "--prune"], file.as_bytes());
    assert_eq!(pruned.ok(), "nothing to change");
}

#[test]
fn an_export_brings_the_restrictions_of_a_project_to_a_fresh_cluster() {
    let lab = Lab::new("export-project");
    let [old, new] = lab.two();
    let project = "services: {web: {image: lab, command: sleep 600, stop_signal: SIGKILL, networks: [default, vault]}}\n\
                   networks: {vault: {external: true}}";
    let _engines = [&old, &new].map(|host| {
        let docker = Engine::docker(host, &[]);
        host.up(&[]);
        lab.wait("Docker has the network", 20, || {
            host.paste("docker network inspect weft").is_ok()
        });
        std::fs::write(host.dir().join("compose.yaml"), project).unwrap();
        docker
    });
    old.paste("docker network create --internal vault && weft compose -p shop up -d")
        .ok();
    old.weft_with(
        &["policy", "apply", "-"],
        b"enforce shop-default-4aececf0\n",
    )
    .ok();
    let file = old.paste("weft export").ok();
    assert!(
        file.contains("internal = true") && file.contains("enforce = [\"shop-"),
        "{file}"
    );

    new.weft_with(&["apply", "-"], file.as_bytes()).ok();
    new.paste("weft compose -p shop up -d").ok();
    assert_eq!(new.paste("weft export").ok(), file);

    let other_subnet = b"[networks.shop-default-4aececf0]\nsubnet = '10.40.0.0/20'";
    let applied = new.weft_with(&["apply", "-"], other_subnet);
    assert!(applied.stderr.contains("keeps the subnet"), "{applied}");
    assert_eq!(applied.ok(), "nothing to change");

    let nas = lab.host("nas", &lab.subnet("o"));
    old.paste(&format!("weft attach --outside {} --name nas", nas.v4()))
        .ok();
    let export = old.paste("weft export");
    for output in [&export.stdout, &export.stderr] {
        assert!(output.contains("gateways: nas"), "{export}");
    }
}
