//! Commands whose services are on other hosts, beside the same commands on one host.

use super::{Project, two_hosts};

const FILE: &str = "services:
  db:
    image: server
    command: db
    healthcheck: { test: test ! -e /broken, interval: 1s, retries: 1 }
  job: { image: server, entrypoint: 'true' }
  debug: { image: server, command: debug, profiles: [debug] }
  web:
    image: server
    command: web
    depends_on:
      db: { condition: service_started, restart: true }
      debug: { condition: service_started, required: false }
  worker: { image: server, command: worker, depends_on: [job] }";

#[test]
fn dependencies_on_another_host_count_as_on_one_host() {
    let engines = two_hosts("project-dependencies");
    let lab = &engines.scene.lab;
    let [one, two] = &Project::on_both(&engines, "shop", FILE);
    let reference = &Project::new(&one.host, "reference", FILE);
    let shows = |state: &str| {
        lab.wait(state, 30, || {
            two.run("weft compose ps").ok().contains(state)
        });
    };
    one.run("weft compose up -d db job").ok();
    shows("exited (0)");

    let both = [(reference, "docker"), (two, "weft")];
    for (project, tool) in both {
        project
            .run(&format!(
                "{tool} compose up -d; {tool} compose up --wait web"
            ))
            .ok();
    }
    assert_eq!(
        [reference.services(), two.services()],
        ["db job web worker", "web worker"]
    );

    for project in [reference, one] {
        project.run("docker compose exec db touch /broken").ok();
        lab.wait("db is unhealthy", 30, || {
            project.run("docker compose ps").ok().contains("unhealthy")
        });
    }
    shows("unhealthy");
    for (project, tool) in both {
        let error = project
            .run(&format!("{tool} compose up --wait web"))
            .fails_with(1);
        assert!(
            error.contains("unhealthy") && !error.contains("up -d db"),
            "{error}"
        );
    }

    let error = two.run("weft compose stop -t 1 worker db").fails_with(1);
    let advice = "db is on h1; run there: weft compose stop -t 1 db\n";
    assert!(error.contains(advice), "{error}");
    for (project, command, note) in [
        (
            two,
            "logs -t db",
            "db is on h1; run there: weft compose logs -t db",
        ),
        (two, "rm -fv db", "db on h1 is not affected\n"),
        (two, "up -d web", "web does not restart with db on h1"),
        (one, "restart db", "web on h2 does not restart with db"),
    ] {
        let output = project.run(&format!("weft compose {command}"));
        assert!(output.is_ok() && output.stderr.contains(note), "{output}");
    }

    two.run("weft compose --profile debug up -d web").ok();
    assert_eq!(two.services(), "debug web worker");

    let piped = "echo COMPOSE_PROJECT_NAME=other | weft compose --env-file /dev/fd/3 down 3<&0";
    for verb in ["up -d", "down -v"] {
        let error = two.run(&piped.replace("down", verb)).fails_with(1);
        assert!(error.contains("is a pipe"), "{error}");
    }
    let plain = piped.replace("weft", "docker");
    let running = |project: &Project, command: &str| {
        project.run(command).ok();
        project.services().contains("web")
    };
    assert_eq!(running(two, piped), running(reference, &plain));
}

#[test]
fn start_beside_another_host_gives_containers_their_files() {
    let engines = two_hosts("project-start");
    let file = "services:
  db: { image: server, command: db }
  web: { image: server, command: web, depends_on: [db], secrets: [key], configs: [greeting] }
secrets: { key: { environment: KEY } }
configs: { greeting: { content: hello } }";
    let [one, two] = &Project::on_both(&engines, "shop", file);
    one.run("KEY=k weft compose up -d db").ok();
    two.run("KEY=k weft compose create --scale web=2 web").ok();
    let ids = two.run("docker ps -aq").ok();

    two.run("KEY=k weft compose start").ok();
    assert_eq!(two.run("docker ps -q").ok(), ids);
    let files = two.run("docker exec shop-web-2 cat /run/secrets/key /greeting");
    assert_eq!(files.ok(), "khello");
}

#[test]
fn dry_run_ends_despite_a_job_and_a_template_of_swarm_is_refused() {
    let engines = two_hosts("project-dry");
    let file = "services:
  job: { image: server, entrypoint: 'true' }
  web:
    image: server
    hostname: ${NAME:-web}
    depends_on: { job: { condition: service_completed_successfully } }";
    let project = Project::new(&engines.scene.h1, "shop", file);
    let plan = project.run("timeout 30 weft compose --dry-run up -d").ok();
    assert!(plan.contains("job") && plan.contains("web"), "{plan}");

    let refused = project.run("NAME='{{.Node.Hostname}}' weft compose up -d");
    assert!(refused.fails_with(1).contains("only Swarm fills in"));
    assert_eq!(project.services(), "");
}

#[test]
fn provider_runs_on_each_host_of_its_dependents() {
    let engines = two_hosts("project-provider");
    let file = "services:
  cloud: { provider: { type: PROVIDER } }
  db: { image: server, command: db, depends_on: [cloud] }
  web: { image: server, command: web, depends_on: [cloud, db] }";
    let provider = engines.scene.h1.dir().join("provider");
    let script = r#"#!/bin/sh
echo '{"type": "setenv", "message": "URL=there"}'"#;
    std::fs::write(&provider, script).unwrap();
    let file = file.replace("PROVIDER", provider.to_str().unwrap());
    let [one, two] = &Project::on_both(&engines, "shop", &file);
    one.run(&format!("chmod +x {}", provider.display())).ok();

    let first = one.run("weft compose up -d db");
    // Debian's Compose has no providers.
    if !one.run("docker compose config").is_ok() {
        assert!(first.stderr.contains("provider"), "{first}");
        return;
    }
    first.ok();
    two.run("weft compose --dependency-timeout 20s up -d web")
        .ok();
    assert_eq!(
        two.run("docker exec shop-web-1 sh -c 'echo $CLOUD_URL'")
            .ok(),
        "there"
    );
}
