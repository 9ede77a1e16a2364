//! Projects with equal names and ports never get each other's clients.

use std::collections::BTreeSet;

use weft_lab::Spawned;

use super::{Dice, Project, probes, server_at, server_in, two_hosts};
use crate::labels::words;

const SHARED: &str = "networks: { default: { name: weft, external: true } }";

/// Returns a file whose servers answer as `PROJECT-SERVICE`.
fn file(project: &str, port: u16, networks: &str) -> String {
    format!(
        "services:
          db: {{ image: server, command: {project}-db, ports: ['{port}:80'] }}
          api: {{ image: server, command: {project}-api }}
          web: {{ image: server, command: {project}-web }}\n{networks}"
    )
}

#[test]
fn names_and_ports_of_a_stopped_project_lead_nowhere() {
    let mut engines = two_hosts("project-neighbours");
    let (h1, h2) = (engines.scene.h1.clone(), engines.scene.h2.clone());
    let labelled = file("prod", 5432, SHARED).replace(
        "prod-api",
        "prod-api, labels: { weft.service: api, weft.ports: '80' }",
    );
    let prod = Project::new(&h1, "prod", &labelled);
    let stage = Project::new(&h2, "stage", &file("stage", 5432, SHARED));
    prod.run("docker compose up -d").ok();
    stage.run("docker compose up -d").ok();

    let lab = &engines.scene.lab;
    let port = || server_at(&h2, "127.0.0.1", 5432);
    lab.wait("stage has its own", 20, || {
        stage.finds("web", "db") == "stage-db" && port() == "stage-db"
    });
    lab.wait("prod has the service", 20, || {
        stage.finds("web", "api.weft.internal") == "prod-api"
    });
    assert_eq!(stage.finds("web", "api"), "stage-api");
    let why = |host: &weft_lab::Host, to: &str| host.weft(&["why", "stage-web-1", to, "--json"]);
    for host in [&h1, &h2] {
        lab.wait("the host knows both containers", 20, || {
            let listed = host.weft(&words("ps --json")).ok();
            listed.contains("stage-web-1") && listed.contains("stage-api-1")
        });
        let own = why(host, "api:80").ok();
        assert!(own.contains("to container stage-api-1"), "{own}");
        let shared = why(host, "api.weft.internal:80").ok();
        assert!(shared.contains("to service api"), "{shared}");
    }

    for (command, explanation) in [
        ("stop db", "stopped, and no other container of stage/db"),
        ("rm -f db", "connect to db.weft.internal"),
    ] {
        stage.run(&format!("docker compose {command}")).ok();
        lab.wait("the cluster's db is prod's", 20, || {
            stage.finds("web", "db.weft.internal") == "prod-db"
        });
        assert_eq!([stage.finds("web", "db"), port()], ["", ""], "{command}");
        let is_explained = lab.becomes_true(20, || why(&h2, "db:80").stdout.contains(explanation));
        assert!(is_explained, "{}", why(&h2, "db:80"));
    }
    h2.weft(&["restart"]).ok();
    assert_eq!([stage.finds("web", "db"), port()], ["", ""]);

    stage.run("docker compose down").ok();
    h2.kill9();
    engines.on_h2.stop();
    h2.weft(&words("down --yes")).ok();
    h2.up(&[]);
    engines.on_h2.start();
    lab.wait("status says how to release the port", 30, || {
        h2.weft(&["status"]).ok().contains("weft port release 5432")
    });
    assert_eq!(port(), "");

    // The same application serves the port from any host.
    let moved = Project::new(&h1, "stage", &file("stage", 5432, SHARED));
    prod.run("docker compose stop db").ok();
    moved.run("docker compose up -d db").ok();
    lab.wait("stage answers from the other host", 20, || {
        port() == "stage-db"
    });
    moved.run("docker compose down").ok();
    prod.run("docker compose start db").ok();

    lab.wait("prod is kept away", 20, || {
        h2.weft(&["status"]).ok().contains("it is reserved")
    });
    assert_eq!(port(), "");
    h2.weft(&words("port release 5432")).ok();
    lab.wait("prod has the port", 20, || port() == "prod-db");
}

#[test]
fn client_that_starts_before_its_db_gets_no_other_project_s() {
    let engines = two_hosts("project-unstarted");
    let (lab, h1, h2) = (&engines.scene.lab, &engines.scene.h1, &engines.scene.h2);
    Project::new(h1, "blog", &file("blog", 5432, ""))
        .run("weft compose up -d db")
        .ok();
    let shop = Project::new(h2, "shop", &file("shop", 5433, ""));
    shop.run("weft compose up -d web").ok();
    let is_explained = || {
        [h1, h2].iter().all(|host| {
            let output = host.weft(&words("why shop/web db:80 --json"));
            output.stdout.contains("connect to db.weft.internal")
        })
    };
    lab.wait("why advises no rule for the other db", 20, is_explained);
    lab.wait("explain advises none either", 20, || {
        let output = h2.weft(&words("policy explain shop/web db:80"));
        output.stdout.contains("allow shop/web shop/db:80")
    });

    // This file has no db, so the rule is meant for another project's.
    h1.weft(&words("policy allow */web */db:80")).ok();
    let stats = Project::new(
        h2,
        "stats",
        "services: { web: { image: server, command: web } }",
    );
    stats.run("weft compose up -d").ok();
    lab.wait("the rule keeps its meaning", 20, || {
        stats.finds("web", "db") == "blog-db" && shop.finds("web", "db.weft.internal") == "blog-db"
    });
    assert_eq!(shop.finds("web", "db"), "");

    for (service, expected) in [
        ("db: { profiles: [dev]", "blog-db"),
        ("sql: { hostname: db", ""),
        ("db: { deploy: { replicas: 0 }", "blog-db"),
        ("sql: { container_name: db", ""),
        ("sql: { networks: { default: { aliases: [db] } }", ""),
    ] {
        let web = "web: { image: server, command: web }";
        let file = format!("services: {{ {web}, {service}, image: server }} }}");
        stats
            .run(&format!(
                "echo '{file}' > other.yaml; weft compose -f other.yaml up -d web"
            ))
            .ok();
        lab.wait(service, 20, || stats.finds("web", "db") == expected);
    }

    let job = Project::new(h2, "job", &file("job", 5435, ""));
    job.run("weft compose run -d --use-aliases --name job-web-1 web")
        .ok();
    lab.wait("the rule applies to the job", 20, || {
        job.finds("web", "db.weft.internal") == "blog-db"
    });
    assert_eq!(job.finds("web", "db"), "");

    // Plain Compose names the dependency in a label.
    let dependent = file("plain", 5434, SHARED).replace("plain-web", "plain-web, depends_on: [db]");
    let plain = Project::new(h2, "plain", &dependent);
    plain
        .run("docker compose create; docker rm plain-db-1; docker start plain-web-1")
        .ok();
    lab.wait("the rule applies", 20, || {
        plain.finds("web", "db.weft.internal") == "blog-db"
    });
    assert_eq!(plain.finds("web", "db"), "");

    shop.run("weft compose up -d db").ok();
    lab.wait("shop has its own", 20, || {
        shop.finds("web", "db") == "shop-db"
    });
}

#[test]
fn stack_on_a_bridge_keeps_its_port() {
    let engines = two_hosts("project-bridged");
    let scene = &engines.scene;
    let plain = Project::new(&scene.h2, "plain", &file("plain", 8080, ""));
    plain.run("docker compose up -d db").ok();
    Project::new(&scene.h1, "other", &file("other", 8080, ""))
        .run("weft compose up -d db")
        .ok();
    let port = || server_at(&scene.outside, &scene.h2.v4().to_string(), 8080);
    scene.lab.wait("the port is reserved", 30, || {
        scene.h2.weft(&["status"]).ok().contains("reserved")
    });

    for (end, start) in [("stop", "start"), ("down", "up -d")] {
        plain.run(&format!("docker compose {end}")).ok();
        scene.lab.wait("weft sees that the port is free", 30, || {
            scene.h2.weft(&["status"]).ok().contains("it is reserved")
        });
        assert_eq!(port(), "");
        plain.run(&format!("docker compose {start} db")).ok();
        scene
            .lab
            .wait("the stack answers", 20, || port() == "plain-db");
    }

    plain.run("docker compose down").ok();
    Project::new(&scene.h2, "new", &file("new", 8080, ""))
        .run("weft compose up -d db")
        .ok();
    scene
        .lab
        .wait("a new local publisher has the port", 20, || {
            port() == "new-db"
        });
}

/// Starts a client that repeats its questions for ever.
fn asker(project: &Project, name: &str, probe: &str, questions: &str) -> Spawned {
    let script = format!("while :; do {probe} {questions}; sleep 0.1; done");
    let web = format!("{}-web-1", project.name);
    let place: &[&str] = if name == "names" {
        &["docker", "exec", &web]
    } else {
        &[]
    };
    project.host.spawn(
        &format!("{}-{name}", project.name),
        &[place, &["sh", "-c", &script]].concat(),
    )
}

#[test]
fn thousand_stops_and_starts_give_no_answer_from_another_project() {
    let engines = two_hosts("project-stops");
    let (h1, h2) = (&engines.scene.h1, &engines.scene.h2);
    let settings = [
        (h1, "one", 5432, SHARED),
        (h2, "two", 5432, SHARED),
        (h1, "three", 5433, ""),
        (h2, "four", 5433, ""),
    ];
    let projects = settings.map(|(host, name, port, networks)| {
        let project = Project::new(host, name, &file(name, port, networks));
        let compose = match networks {
            SHARED => "docker compose",
            _ => "weft compose --accept taken-port",
        };
        project.run(&format!("{compose} up -d")).ok();
        (project, port)
    });

    let probe = probes(h1).join("probe-musl").display().to_string();
    let mut askers = Vec::new();
    for (project, port) in &projects {
        let own = format!("{}-db", project.name);
        engines.scene.lab.wait("each has its port", 20, || {
            server_at(&project.host, "127.0.0.1", *port) == own
        });
        askers.push((
            &project.name,
            asker(project, "names", "probe-musl", "tcp:80:db tcp:80:api"),
        ));
        askers.push((
            &project.name,
            asker(project, "port", &probe, &format!("tcp:{port}:127.0.0.1")),
        ));
    }

    std::thread::scope(|scope| {
        for (seed, (project, _)) in projects.iter().enumerate() {
            scope.spawn(move || {
                let mut dice = Dice(seed as u64);
                let mut stopped = BTreeSet::new();
                for _ in 0..250 {
                    let container =
                        format!("{}-{}-1", project.name, ["db", "db", "api"][dice.below(3)]);
                    let verb = if stopped.remove(&container) {
                        "start"
                    } else {
                        "stop"
                    };
                    project.host.run(&["docker", verb, &container]).ok();
                    if verb == "stop" {
                        stopped.insert(container);
                    }
                }
            });
        }
    });

    for (project, asker) in askers {
        let servers = Vec::from_iter(
            asker
                .stdout()
                .lines()
                .map(server_in)
                .filter(|name| !name.is_empty()),
        );
        let wrong = Vec::from_iter(servers.iter().filter(|name| !name.starts_with(project)));
        println!(
            "{project}: {} answers, {} of them wrong",
            servers.len(),
            wrong.len()
        );
        assert!(
            servers.len() > 50 && wrong.is_empty(),
            "{project}: {wrong:?}"
        );
    }
}
