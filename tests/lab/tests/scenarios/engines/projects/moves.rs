//! Moves between bridges and weft lose no work, and are complete or undone.

use super::commands::cluster_networks;
use super::{Project, two_hosts};

#[test]
fn worker_reaches_its_database_while_it_stops() {
    let engines = two_hosts("project-order");
    // The worker takes a second to finish its work.
    let file = r#"services:
      db: { image: server, command: db }
      migrate: { image: server, entrypoint: 'true', depends_on: [db] }
      worker:
        image: server
        stop_signal: SIGTERM
        entrypoint: [sh, -c, 'trap "sleep 1; probe-glibc tcp:80:db >>/last; exit" TERM; sleep 999 & wait']
        depends_on: { migrate: { condition: service_completed_successfully } }"#;
    let project = Project::new(&engines.scene.h1, "shop", file);
    project
        .run("docker compose up -d migrate; docker compose up -d --no-deps worker")
        .ok();

    let commands = [
        "docker compose stop; docker compose start",
        "weft compose up -d --no-recreate",
        "weft compose release",
    ];
    for (command, count) in commands.into_iter().zip(1..) {
        engines.scene.lab.wait("the worker finds db", 20, || {
            project.finds("worker", "db") == "db"
        });
        project.run(command).ok();
        let answers = project.run("docker exec shop-worker-1 cat /last").ok();
        assert_eq!(
            answers.matches("db@").count(),
            count,
            "{command}: {answers}"
        );
    }
}

#[test]
fn move_that_fails_is_undone() {
    let engines = two_hosts("project-undone");
    let file = "services:
      db: { image: server, command: db }
      web: { image: server, command: web, ports: ['22:80'], depends_on: [db] }";
    let project = Project::new(&engines.scene.h1, "shop", file);
    let works_on = |driver: &str| {
        assert_eq!(project.driver("default"), driver);
        engines
            .scene
            .lab
            .wait("web finds db", 20, || project.finds("web", "db") == "db");
    };

    // Only a bridge accepts the guest's address, and web's port.
    project
        .run(
            "docker network create --subnet 172.28.0.0/24 --label com.docker.compose.project=shop \
         --label com.docker.compose.network=default shop_default; docker compose up -d
         docker run -d --name guest --network shop_default --ip 172.28.0.77 \
         server guest; sed -i s/22:80/2222:80/ compose.yaml",
        )
        .ok();
    let error = project
        .run("weft compose --move-all up -d --no-recreate")
        .fails_with(1);
    assert!(
        error.contains("can't start shop-web-1") && error.contains("previous networks"),
        "{error}"
    );
    works_on("bridge");
    assert_eq!(project.finds("web", "172.28.0.77"), "guest");
    assert_eq!(cluster_networks(&project.host), 1);

    // The old web still can't start on weft, but now Compose replaces it.
    project.run("docker rm -f guest; weft compose up -d").ok();
    works_on("weft");

    // The bridge has room for one container.
    let small = "networks: { default: { ipam: { config: [{ subnet: 172.28.0.0/30 }] } } }";
    std::fs::write(project.dir.join("small.yaml"), small).unwrap();
    let error = project
        .run("weft compose -f compose.yaml -f small.yaml release")
        .fails_with(1);
    assert!(error.contains("previous networks"), "{error}");
    works_on("weft");
    assert_eq!(project.run("docker compose ps -q").ok().lines().count(), 2);
    project
        .run("docker compose down; docker compose up -d")
        .ok();
    works_on("weft");
}

#[test]
fn release_restarts_nothing_if_a_bridge_could_not_have_a_port() {
    let engines = two_hosts("project-release-ports");
    let file = "services: { web: { image: server, command: web, ports: ['8080:80', '81'] } }";
    let [one, two] = &Project::on_both(&engines, "shop", file);
    let is_refused = |cause: &str| {
        let started = "docker inspect -f '{{.State.StartedAt}}' shop-web-1";
        let before = one.run(started).ok();
        let error = one.run("weft compose release").fails_with(1);
        assert!(error.contains(cause), "{error}");
        assert_eq!(one.run(started).ok(), before);
    };
    let wait_for_ports = |count: usize| {
        engines.scene.lab.wait("h1 knows the ports", 20, || {
            one.run("weft compose ps").ok().matches("8080").count() == count
        });
    };

    one.run("weft compose up -d --scale web=2").ok();
    wait_for_ports(2);
    is_refused("both publish 8080/tcp");

    one.run("docker rm -f shop-web-2").ok();
    wait_for_ports(1);
    two.run("weft compose up -d web").ok();
    wait_for_ports(2);
    is_refused("also publishes it for shop-web-1 on h2");

    two.run("weft compose down").ok();
    wait_for_ports(1);
    one.run("weft compose release").ok();
    assert_eq!(one.driver("default"), "bridge");
}

#[test]
fn undo_restores_a_network_of_any_driver_with_its_settings() {
    let engines = two_hosts("project-macvlan");
    let file = "services: { web: { image: server, command: web, ports: ['22:80'] } }";
    let project = Project::new(&engines.scene.h1, "shop", file);
    project
        .run(
            "ip link add lan0 up type veth peer name lan1; ip link set lan1 up
             docker network create -d macvlan -o parent=lan0 --subnet 172.28.0.0/24 \
             --aux-address printer=172.28.0.9 --label com.docker.compose.project=shop \
             --label com.docker.compose.network=default shop_default
             docker compose up -d; sed -i s/22:80/2222:80/ compose.yaml",
        )
        .ok();

    // `run` does not recreate the outdated container.
    let error = project
        .run("weft compose run --rm --entrypoint true web")
        .fails_with(1);
    assert!(error.contains("previous networks"), "{error}");
    assert_eq!(project.driver("default"), "macvlan");
    let settings = project.run("docker network inspect shop_default").ok();
    assert!(
        settings.contains("printer") && settings.contains("shop-web-1"),
        "{settings}"
    );
}

#[test]
fn move_waits_for_the_health_of_a_dependency() {
    let engines = two_hosts("project-health");
    let file = "services:
      db: { image: server, command: db, healthcheck: { test: 'true', interval: 3s } }
      web: { image: server, command: web, depends_on: { db: { condition: service_healthy } } }";
    let project = Project::new(&engines.scene.h1, "shop", file);
    project.run("weft compose up -d; weft compose release").ok();

    let listed = project.run("docker ps").ok();
    assert!(listed.contains("(healthy)"), "{listed}");
}
