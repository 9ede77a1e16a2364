//! The compose example from `examples`, unchanged.

use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_lab::Engine;

use super::docker::{Engines, is_published, reaches};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/compose");

/// An image of that name with a server in it, since there is no registry here.
fn stands_in(engine: &Engine, image: &str, name: &str, port: &str) {
    let serve =
        format!("CMD [\"lab-tool\", \"serve\", \"--name\", \"{name}\", \"--port\", \"{port}\"]");
    let made = engine.run(&["create", "lab", "true"]).ok();
    engine
        .run(&["commit", "--change", &serve, &made, image])
        .ok();
    engine.run(&["rm", &made]).ok();
}

/// A copy on the host, next to its settings.
fn up(engine: &Engine, project: &str, settings: &str) {
    let dir = engine.host().dir().join(project);
    std::fs::create_dir_all(&dir).unwrap();
    let example = Path::new(EXAMPLE).join(project).join("compose.yaml");
    std::fs::copy(example, dir.join("compose.yaml")).unwrap();
    std::fs::write(dir.join(".env"), settings).unwrap();
    engine.compose(&dir, &["up", "-d"]).ok();
}

#[test]
fn the_example_s_web_page_finds_its_database_on_the_other_host() {
    let engines = Engines::new("compose", &[]);
    let Engines {
        scene,
        on_h1,
        on_h2,
    } = &engines;
    stands_in(on_h1, "adminer", "web", "8080");
    stands_in(on_h2, "postgres:17", "database", "5432");
    up(on_h1, "web", "");
    up(on_h2, "database", "POSTGRES_PASSWORD=secret\n");
    is_published(scene, 8080, "web");
    let web = on_h1.run(&["ps", "-q"]).ok();
    reaches(
        &scene.lab,
        (on_h1, &web, "weft"),
        "database:5432",
        "database",
    );
    let dir = on_h1.host().dir().join("web");
    on_h1.compose(&dir, &["restart", "-t", "0"]).ok();
    reaches(
        &scene.lab,
        (on_h1, &web, "weft"),
        "database:5432",
        "database",
    );
    is_published(scene, 8080, "web");
    on_h1.compose(&dir, &["down"]).ok();
    let networks = on_h1.run(&["network", "ls"]).ok();
    assert!(networks.contains("weft"), "{networks}");
}

/// Starts a compose project whose services answer as `PROJECT-SERVICE`.
pub(super) fn project(engine: &Engine, name: &str, services: &[(&str, &str)]) -> PathBuf {
    let dir = write_project(engine, name, services);
    engine.compose(&dir, &["up", "-d"]).ok();
    dir
}

/// Writes the file of a [`project`], and returns its directory.
pub(super) fn write_project(engine: &Engine, name: &str, services: &[(&str, &str)]) -> PathBuf {
    let dir = engine.host().dir().join(name);
    std::fs::create_dir_all(&dir).unwrap();
    let services = services.iter().map(|(service, networks)| {
        format!(
            "  {service}: {{ image: lab, command: [lab-tool, serve, --name, {name}-{service}], networks: [{networks}] }}\n"
        )
    });
    let services: String = services.collect();
    let text = format!(
        "version: \"3.5\"\nservices:\n{services}networks: {{ default: {{}}, weft: {{ name: weft, external: true }} }}\n"
    );
    std::fs::write(dir.join("compose.yaml"), text).unwrap();
    dir
}

/// Name of the container of a project's service.
fn container(engine: &Engine, project: &str, service: &str) -> String {
    let dir = engine.host().dir().join(project);
    engine.compose(&dir, &["ps", "-q", service]).ok()
}

/// From the first request on, the same server answers every time.
fn always_finds(engine: &Engine, from: &str, to: &str, name: &str) {
    for _ in 0..10 {
        let answer = engine.fetch(from, to);
        let is_it = answer.stdout.split(' ').next() == Some(name);
        assert!(is_it, "{from} asks for {to}: {answer}");
    }
}

#[test]
fn each_project_finds_its_own_database() {
    let engines = Engines::new("projects", &[]);
    let (on_h1, on_h2) = (&engines.on_h1, &engines.on_h2);
    // `aaa` and `zzz`: engines also sort a container's networks by name.
    for engine in [on_h1, on_h2] {
        project(engine, "other", &[("db", "default, weft")]);
    }
    for name in ["aaa", "zzz"] {
        let services = [("db", "default"), ("web", "default, weft")];
        project(on_h1, name, &services);
        let web = container(on_h1, name, "web");
        always_finds(on_h1, &web, "db", &format!("{name}-db"));
        // While it is gone for a moment, the name must not resolve to another project's container.
        let db = container(on_h1, name, "db");
        on_h1.run(&["stop", "-t", "0", &db]).ok();
        assert!(!on_h1.fetch(&web, "db").is_ok());
        on_h1.run(&["start", &db]).ok();
        always_finds(on_h1, &web, "db", &format!("{name}-db"));
    }
    on_h1.serve("alone", &["--network", "weft"]);
    reaches(
        &engines.scene.lab,
        (on_h1, "alone", "weft"),
        "db",
        "other-db",
    );
}

/// While a project's database is away, another project's must not get its clients.
#[test]
fn another_project_s_database_never_answers() {
    let engines = Engines::new("own-database", &[]);
    let (on_h1, h1) = (&engines.on_h1, &engines.scene.h1);
    project(&engines.on_h2, "other", &[("db", "default, weft")]);
    let services = [("db", "default"), ("web", "default, weft")];
    let dir = project(on_h1, "shop", &services);
    let web = container(on_h1, "shop", "web");
    let ask = "while :; do curl -sS --max-time 1 http://db/; echo; done 2>&1";
    let asks = h1.spawn("asks", &["docker", "exec", &web, "sh", "-c", ask]);
    let answers = || asks.stdout().lines().count();
    let go_on = || {
        let before = answers();
        engines
            .scene
            .lab
            .wait("web asks", 30, || answers() > before + 2);
    };
    let compose = |args: &[&str]| {
        on_h1.compose(&dir, args).ok();
        go_on();
    };
    go_on();
    compose(&["restart", "-t", "0", "db"]);
    compose(&["stop", "-t", "0", "db"]);
    h1.weft(&["restart"]).ok();
    go_on();
    let why = h1.weft(&["why", "shop-web-1", "db:80", "--json"]);
    assert!(why.stdout.contains("private-name"), "{why}");
    h1.weft(&["why", "shop-web-1", "db.weft.internal:80"]).ok();
    compose(&["start", "db"]);
    compose(&["rm", "-sf", "db"]);
    compose(&["up", "-d"]);
    let own = || {
        let output = asks.stdout();
        let last = output.lines().rfind(|line| !line.is_empty());
        last.is_some_and(|line| line.starts_with("shop-db "))
    };
    engines.scene.lab.wait("its own answers again", 30, own);
    let output = asks.stdout();
    assert!(!output.contains("other-db"), "{output}");
}

/// Containers as compose would create them: each project has a service `web` on weft that looks up
/// `db` at once, and every other project's `db` is on weft, too.
#[test]
#[ignore = "takes minutes on a busy machine: tests/run long"]
fn a_hundred_projects_find_their_own_databases() {
    let pool = "--default-address-pool=base=172.20.0.0/14,size=24";
    let engines = Engines::new("hundred-projects", &[pool]);
    let start = r#"one() {
        docker network create p$1
        docker run -d --name p$1-db --network p$1 --network-alias db lab lab-tool serve --name p$1-db
        test $(($1 % 2)) = 0 || docker network connect --alias db weft p$1-db
        docker create --name p$1-web --network p$1 lab sh -c 'curl -sS --max-time 20 http://db/; sleep 600'
        docker network connect weft p$1-web
        docker start p$1-web
    }
    for first in $(seq 1 10 100); do
        started=
        for n in $(seq $first $((first + 9))); do one $n & started="$started $!"; done
        for job in $started; do wait $job; done
    done"#;
    let mut started = engines
        .on_h1
        .host()
        .spawn("projects", &["sh", "-ec", start]);
    assert_eq!(started.wait(Duration::from_secs(120)), 0, "all start");
    for n in 1..=100 {
        let (web, db) = (format!("p{n}-web"), format!("p{n}-db "));
        let mut output = String::new();
        let is_own = engines.scene.lab.becomes_true(20, || {
            output = engines.on_h1.run(&["logs", &web]).to_string();
            output.contains(&db)
        });
        assert!(is_own, "{web}: {output}");
    }
}
