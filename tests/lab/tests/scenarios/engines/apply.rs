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
