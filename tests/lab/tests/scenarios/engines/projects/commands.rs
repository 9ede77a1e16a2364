//! The commands of `weft compose`, beside plain Compose's.

use std::time::{Duration, Instant};

use weft_lab::{Engine, Host, Lab, assert_no_warning};

use super::placement::wait_for_row;
use super::{Project, items, server_at, text, two_hosts};
use crate::labels::words;

const README: &str = include_str!("../../../../../../README.md");

const SHOP: &str = "services:
  db:
    image: server
    command: db
    volumes: ['data:/data', /anonymous]
    healthcheck: { test: test -e /data/ready, interval: 1s, retries: 1000 }
  web:
    image: server
    command: web
    ports: ['8080:80']
    depends_on: { db: { condition: service_healthy } }
volumes: { data: {} }";

/// Adds an image of this name that runs a shell command.
fn add_image(engine: &Engine, name: &str, command: &str) {
    let made = engine.run(&["create", "server"]).ok();
    let entry = format!("ENTRYPOINT {command}");
    engine
        .run(&["commit", "--change", &entry, &made, name])
        .ok();
    engine.run(&["rm", &made]).ok();
}

pub(super) fn has_warning(host: &Host, code: &str) -> bool {
    host.status().to_string().contains(&format!("\"{code}\""))
}

pub(super) fn cluster_networks(host: &Host) -> usize {
    items(&host.weft(&words("network ls --json")).json()).count()
}

#[test]
fn readme_example_runs_and_stays_on_weft_until_its_release() {
    let engines = two_hosts("project-readme");
    let scene = &engines.scene;
    for engine in [&engines.on_h1, &engines.on_h2] {
        add_image(
            engine,
            "postgres:17",
            "test -n \"$POSTGRES_PASSWORD\" && exec serve postgres 5432",
        );
        add_image(engine, "adminer", "exec serve adminer 8080");
    }
    let (_, example) = README.split_once("```yaml\n").unwrap();
    let blocks = Vec::from_iter(example.split("```"));
    let [one, two] = &Project::on_both(&engines, "shop", blocks[0]);
    for (prompt, command) in blocks[2].lines().filter_map(|line| line.split_once("# ")) {
        let part = [one, two][usize::from(prompt == "host2")];
        part.run(command).ok();
    }

    let works = || {
        scene.lab.wait("the page and its database answer", 20, || {
            two.finds_at("web", "db", 5432) == "postgres"
                && [&scene.h1, &scene.h2].iter().all(|host| {
                    server_at(&scene.outside, &host.v4().to_string(), 8080) == "adminer"
                })
        });
        assert_eq!([one.services(), two.services()], ["db", "web"]);
    };
    works();
    let unknown = one.run("weft compose ps nothing").fails_with(1);
    assert!(unknown.contains("no such service: nothing"), "{unknown}");
    let rows = one.run("weft compose ps --json").json();
    let rows = items(&rows).map(|row| {
        format!(
            "{} {} {}",
            text(&row["service"]),
            text(&row["node"]),
            row["containers"][0]["ports"]
        )
    });
    assert_eq!(Vec::from_iter(rows), ["db h1 []", "web h2 [\"8080:8080\"]"]);
    assert_eq!(one.run("weft compose port web 8080").ok(), "0.0.0.0:8080");

    one.run("docker compose down; docker compose up -d db").ok();
    two.run("docker compose down; docker system prune -f; docker compose up -d --no-deps web")
        .ok();
    works();

    two.run("docker compose up -d web").ok();
    scene.lab.wait("the second database is reported", 20, || {
        has_warning(&scene.h1, "second-copy")
    });
    two.run("docker compose rm -f --stop db").ok();
    scene.lab.wait("the warning ends", 20, || {
        !has_warning(&scene.h1, "second-copy")
    });

    assert!(
        two.run("weft compose release")
            .ok()
            .contains("stays in the cluster")
    );
    assert_eq!(
        [one.driver("default"), two.driver("default")],
        ["weft", "bridge"]
    );
    scene.lab.wait("the first host knows it", 20, || {
        !one.run("weft compose ps").ok().contains("web")
    });
    assert!(
        one.run("weft compose release")
            .ok()
            .contains("removed network")
    );
    assert_eq!(cluster_networks(&scene.h1), 1);
    assert_eq!(one.run("ls -A").ok(), "compose.yaml");
}

#[test]
fn scale_holds_while_a_dependency_is_awaited() {
    let engines = two_hosts("project-scales");
    let file = "services:
      db: { image: server, command: db }
      web: { image: server, command: web, depends_on: [db] }
      cron: { image: server, command: cron, deploy: { replicas: 1 } }
      api: { image: server, command: api, depends_on: [cron] }
      report: { image: server, command: report, depends_on: [api, cron], deploy: { replicas: 1 } }";
    let [one, two] = &Project::on_both(&engines, "jobs", file);
    one.run("weft compose up -d db report && weft compose stop db cron")
        .ok();
    for row in ["db h1 stopped", "cron h1 stopped"] {
        wait_for_row(&engines, two, row);
    }

    // Other hosts need api and cron, so weft starts them before it waits.
    let error = two
        .run("weft compose --dependency-timeout 1s scale api=2 cron=0 web=1")
        .fails_with(1);
    assert!(error.contains("db on h1"), "{error}");
    assert_eq!(two.services(), "api api");
}

#[test]
fn dependency_on_another_host_is_awaited_and_never_doubled() {
    let engines = two_hosts("project-waits");
    let [one, two] = &Project::on_both(&engines, "shop", SHOP);
    one.run("weft compose up -d db; docker compose stop db")
        .ok();

    let error = two
        .run("weft compose --dependency-timeout 1s up -d web")
        .fails_with(1);
    assert!(
        error.contains("db on h1") && error.contains("start it on its own host"),
        "{error}"
    );
    assert_eq!(two.services(), "");

    one.run("docker compose start db").ok();
    let up = two.shell("exec weft compose up -d");
    let mut waiting = two.host.spawn("up", &up.each_ref().map(String::as_str));
    engines.scene.lab.wait("it shows progress", 30, || {
        waiting
            .stderr()
            .contains("waiting for db on h1 (starting) to be healthy")
    });
    assert_eq!(two.services(), "");
    one.run("docker compose exec db touch /data/ready").ok();
    assert_eq!(waiting.wait(Duration::from_secs(60)), 0);
    assert_eq!(two.services(), "web");
    assert_eq!(two.finds("web", "db"), "db");

    two.run("weft compose stop; weft compose start").ok();
    engines
        .scene
        .lab
        .wait("web runs again", 20, || two.finds("web", "db") == "db");

    one.run("docker compose down").ok();
    engines.scene.lab.wait("the data counts", 20, || {
        two.run("weft compose ps")
            .ok()
            .contains("removed, data kept")
    });
    two.run("weft compose --dependency-timeout 1s up -d web")
        .fails_with(1);
    one.run("weft compose up -d").ok();
    assert_eq!(two.services(), "web");

    let echoed =
        two.run("echo typed | weft compose run --rm -T --entrypoint sh web -c 'cat; exit 7'");
    assert_eq!(echoed.stdout.trim(), "typed");
    echoed.fails_with(7);
    assert_eq!(
        two.run("weft compose exec -T web echo -- --help").ok(),
        "-- --help"
    );

    let up = two.shell(
        "exec setsid -w sh -c 'echo $$ >../group; exec weft compose up --force-recreate web'",
    );
    let mut attached = two
        .host
        .spawn("attached", &up.each_ref().map(String::as_str));
    engines.scene.lab.wait("Compose is attached", 30, || {
        (attached.stdout() + &attached.stderr()).contains("Attaching to")
    });
    engines.scene.lab.wait("web runs", 30, || {
        !two.run("docker compose ps -q web").ok().is_empty()
    });
    // A terminal sends ctrl-C to the whole group.
    two.run("kill -s INT -- -$(cat ../group)").ok();
    attached.wait(Duration::from_secs(30));
    assert_eq!(two.run("docker compose ps -q").ok(), "");

    let refused = two.run("weft compose up -d db").fails_with(1);
    assert!(refused.contains("db has its data on h1"), "{refused}");
    two.run("weft compose --accept second-copy up -d db").ok();
    assert_eq!(two.services(), "db web");

    // `weft compose ps` still shows h2, because the layout has it.
    two.run("docker compose down -v").ok();
    let socket = one.host.socket().display().to_string();
    let url = "http://weft/v1/compose/projects/shop";
    engines
        .scene
        .lab
        .wait("deleted data does not count", 20, || {
            let state = one.host.run(&["curl", "--unix-socket", &socket, url]);
            items(&state.json()["services"])
                .map(|row| text(&row["node"]))
                .eq(["h1"])
        });
}

#[test]
fn project_moves_with_its_volumes_and_leaves_its_namesake_alone() {
    let engines = two_hosts("project-moves");
    let [one, two] = &Project::on_both(
        &engines,
        "shop",
        &SHOP.replace("test -e /data/ready", "'true'"),
    );
    let namesake = SHOP
        .replace("test -e /data/ready", "'true'")
        .replace("command: ", "command: other-");
    Project::new(&two.host, "shop", &namesake)
        .run("docker compose up -d")
        .ok();
    let files = "/data/file /anonymous/file /tmp/file";
    one.run(&format!(
        "docker compose up -d; echo kept | docker compose exec -T db tee {files}"
    ))
    .ok();

    for (command, driver) in [("up -d", "weft"), ("release", "bridge"), ("up -d", "weft")] {
        one.run(&format!("weft compose {command}")).ok();
        assert_eq!(one.driver("default"), driver);
        assert_eq!(
            one.run(&format!("docker compose exec db cat {files}")).ok(),
            "kept\nkept\nkept"
        );
        engines
            .scene
            .lab
            .wait("web finds db", 20, || one.finds("web", "db") == "db");
    }

    two.run("docker compose down; docker compose up -d").ok();
    assert_eq!(two.driver("default"), "bridge");
    engines.scene.lab.wait("each keeps its own", 20, || {
        [one.finds("web", "db"), two.finds("web", "db")] == ["db", "other-db"]
            && [one, two].map(|part| server_at(&part.host, "127.0.0.1", 8080))
                == ["web", "other-web"]
    });
    assert!(!has_warning(&one.host, "second-copy"));
}

#[test]
fn move_leaves_no_container_stopped() {
    let engines = two_hosts("project-interrupted");
    let host = &engines.scene.h1;
    let file = "services:
      web: { image: server, command: web }
      slow: { image: server, command: slow, stop_signal: SIGUSR1, stop_grace_period: 3s }
      git: { image: server, command: git, ports: ['22:80'] }";
    let project = Project::new(host, "forge", file);
    let running = || project.run("docker compose ps -q").ok().lines().count();
    project.run("docker compose up -d").ok();

    assert!(
        project
            .run("weft compose up -d web")
            .fails_with(1)
            .contains("port 22")
    );
    assert_eq!(running(), 3);

    project.run("docker compose rm -f --stop git").ok();
    let up = project.shell("exec weft compose up -d web");
    let mut moving = host.spawn("up", &up.each_ref().map(String::as_str));
    engines
        .scene
        .lab
        .wait("the move has begun", 20, || running() < 2);
    host.kill9();
    moving.wait(Duration::from_secs(20));
    host.up(&[]);
    engines.scene.lab.wait("both run again", 20, || {
        running() == 2 && project.finds("web", "slow") == "slow"
    });
}

/// Runs `up` for a service, and pauses it for the shell command `meet` once it has read the file.
/// On a busy machine, two hosts would otherwise begin to plan seconds apart.
fn up_after(project: &Project, service: &str, meet: &str) {
    // With a context, weft's last step before the plan is `docker info`.
    let docker = format!("#!/bin/sh -e\n/usr/bin/docker \"$@\"\ntest \"$1\" != info || {meet}\n");
    std::fs::write(project.dir.join("docker"), docker).unwrap();
    let up = "chmod +x docker; PATH=$PWD:$PATH DOCKER_CONTEXT=default weft compose up -d";
    project.run(&format!("{up} {service}")).ok();
}

/// Starts db on one host and web on the other. Returns the longest time that the second host can
/// have waited for the news of db.
fn start_together(lab: &Lab, one: &Project, two: &Project) -> Duration {
    let pipe = one.run("mkfifo pipe; realpath pipe").ok();
    let met = two.dir.join("met");
    let socket = two.host.socket().display().to_string();
    let url = format!("http://weft/v1/compose/projects/{}", two.name);
    let has_news = || {
        let state = two.host.run(&["curl", "--unix-socket", &socket, &url]);
        items(&state.json()["services"]).any(|row| row["local"] == false)
    };

    std::thread::scope(|scope| {
        scope.spawn(|| up_after(one, "db", &format!(": >{pipe}")));
        scope.spawn(|| up_after(two, "web", &format!(": <{pipe} >met")));
        lab.wait("both commands have read the file", 60, || met.exists());
        lab.wait("h2 has heard of db", 60, has_news);
        let began = met.metadata().unwrap().modified().unwrap();
        began.elapsed().unwrap()
    })
}

#[test]
fn hosts_that_start_at_the_same_moment_get_one_network_and_one_database() {
    let engines = two_hosts("project-race");
    let lab = &engines.scene.lab;
    let file = "services:
      db: { image: server, command: db }
      web: { image: server, command: web, depends_on: [db] }";

    let (mut round, mut late_rounds) = (0, 0);
    while round < 5 + late_rounds {
        let [one, two] = &Project::on_both(&engines, &format!("race{round}"), file);
        let delay = start_together(lab, one, two);

        // weft waits that long for another host's command. A busy machine can delay it further.
        if two.services() == "db web" && delay > Duration::from_millis(400) {
            late_rounds += 1;
            assert!(
                late_rounds < 5,
                "the news of db keeps coming late: {delay:?}"
            );
        } else {
            let services = [one.services(), two.services()];
            assert_eq!(services, ["db", "web"], "h2 knew of db after {delay:?}");
        }
        lab.wait("web finds db", 20, || two.finds("web", "db") == "db");
        assert_eq!(cluster_networks(&one.host), round + 2);
        round += 1;
    }
    assert_no_warning(&engines.scene.h1.status());
}

#[test]
#[ignore = "a measurement"]
fn measure_up_of_ten_services() {
    let engines = two_hosts("project-speed");
    let services = (0..10).map(|nth| format!("  s{nth}: {{ image: server, command: s{nth} }}\n"));
    let file = format!("services:\n{}", String::from_iter(services));

    let mut ratios = Vec::from_iter((0..5).map(|round| {
        let [bridge, weft] = ["docker", "weft"].map(|tool| {
            let project = Project::new(&engines.scene.h1, &format!("{tool}{round}"), &file);
            let start = Instant::now();
            project.run(&format!("{tool} compose up -d")).ok();
            let taken = start.elapsed().as_secs_f64();
            project.run("docker compose down").ok();
            taken
        });
        println!("bridge {bridge:.2} s, weft {weft:.2} s");
        weft / bridge
    }));
    ratios.sort_by(f64::total_cmp);
    println!("weft / bridge: {:.2}", ratios[2]);
}
