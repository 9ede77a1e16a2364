//! `deploy.update_config.order: start-first`, and the drain before Compose ends a container.

use std::time::Duration;

use nix::sys::signal::Signal;
use weft_lab::Spawned;

use super::placement::{on_both, says};
use super::{Engines, Project, server_at, two_hosts};
use crate::retry::Tally;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The only replica runs `$BEFORE`, and then answers with its version.
fn file(settings: &str) -> String {
    format!(
        "services:
          web:
            image: server
            entrypoint: [sh, -c, '${{BEFORE:-:}}; exec serve ${{VERSION:-v1}}']
            ports: ['8080:80']
            deploy: {{ update_config: {{ order: start-first, monitor: 1s }} }}
            {settings}"
    )
}

fn start(engines: &Engines, settings: &str) -> Project {
    let project = Project::new(&engines.scene.h1, "shop", &file(settings));
    project.run("weft compose up -d").ok();
    is_served_by(engines, "v1");
    project
}

fn is_served_by(engines: &Engines, version: &str) {
    let scene = &engines.scene;
    scene.lab.wait(version, 30, || {
        server_at(&scene.outside, &scene.h2.v4().to_string(), 8080) == version
    });
}

/// Runs clients at the published port of both hosts during `action`. No request may fail.
pub(super) fn unnoticed(engines: &Engines, action: impl FnOnce()) {
    let scene = &engines.scene;
    let [h1, h2] = [&scene.h1, &scene.h2].map(|host| format!("{}={}:8080", host.name(), host.v4()));
    let mut clients = scene.outside.spawn_tool("knock", &["knock", &h1, &h2]);
    clients.wait_for("ready", TIMEOUT);
    action();

    let tallies = Tally::of(clients);
    assert_eq!(tallies.len(), 2);
    for tally in tallies {
        println!("{tally:?}");
        let is_served = tally.refused.is_empty() && tally.broken.is_empty();
        assert!(is_served && tally.requests > 0, "{tally:?}");
    }
}

/// Whether the host's Compose accepts a file. Debian's lacks the newer keys.
pub(super) fn is_accepted(engines: &Engines, file: &str) -> bool {
    let project = Project::new(&engines.scene.h1, "trial", file);
    project.run("docker compose config").is_ok()
}

pub(super) fn spawn(project: &Project, line: &str) -> Spawned {
    let shell = project.shell(line);
    project
        .host
        .spawn("compose", &shell.each_ref().map(String::as_str))
}

#[test]
fn single_replica_is_replaced_only_by_one_that_serves() {
    let engines = two_hosts("updates-first");
    let project = start(&engines, "");

    unnoticed(&engines, || {
        project
            .run("BEFORE='sleep 2' VERSION=v2 weft compose up -d")
            .ok();
        assert_eq!(project.services(), "web");
        is_served_by(&engines, "v2");

        let broken = project.run("BEFORE='echo no database; exit 3' weft compose up -d");
        let why = broken.fails_with(1);
        assert!(
            why.contains("no database") && why.contains("status 3"),
            "{why}"
        );
        let mute = "BEFORE='sleep 600' weft compose --dependency-timeout 3s up -d";
        let why = project.run(mute).fails_with(1);
        assert!(why.contains("does not listen on port 80"), "{why}");
        assert_eq!(project.services(), "web");
        is_served_by(&engines, "v2");
    });

    let ids = || project.run("docker ps -q").ok();
    let before = ids();
    project
        .run("BEFORE='sleep 2' VERSION=v2 weft compose up -d")
        .ok();
    assert_eq!(ids(), before);
    unnoticed(&engines, || {
        project.run("weft compose up -d --force-recreate").ok();
    });
    assert_eq!(project.services(), "web");
}

#[test]
fn client_that_resolves_the_name_once_reaches_the_new_container() {
    let engines = two_hosts("updates-resolved");
    let project = start(
        &engines,
        "\n          proxy: { image: server, command: proxy }",
    );
    let address = super::vips::resolve(&project, "proxy", "web");
    project.run("VERSION=v2 weft compose up -d").ok();
    assert_eq!(project.finds("proxy", &address), "v2");
}

#[test]
fn same_command_completes_an_interrupted_update() {
    let engines = two_hosts("updates-again");
    let project = start(&engines, "");

    for (version, signal) in [("v2", Signal::SIGINT), ("v3", Signal::SIGKILL)] {
        // A background job of a script inherits that SIGINT has no effect.
        let up = "env --default-signal=INT weft compose up -d";
        let line = format!("echo $$ >pid; BEFORE='sleep 4' VERSION={version} exec {up}");
        unnoticed(&engines, || {
            let mut command = spawn(&project, &line);
            engines.scene.lab.wait("the new one has started", 60, || {
                command.stderr().contains("weft: waiting")
            });
            // The spawned process is only nsenter.
            project
                .run(&format!("kill -{} $(cat pid)", signal as i32))
                .ok();
            command.wait(TIMEOUT);
            assert_eq!(project.services(), "web web");

            project.run(&line).ok();
            assert_eq!(project.services(), "web");
        });
        is_served_by(&engines, version);
    }
}

#[test]
fn two_containers_share_a_directory_only_with_the_label() {
    let engines = two_hosts("updates-mount");
    let mount = "volumes: ['./data:/data']";
    let project = start(&engines, mount);
    says(
        project.run("VERSION=v2 weft compose up -d"),
        "weft.share-mounts",
    );
    assert_eq!(
        project.run("docker ps --format '{{.Names}}'").ok(),
        "shop-web-1"
    );
    is_served_by(&engines, "v2");

    let settings = format!("{mount}\n            labels: {{ weft.share-mounts: 'true' }}");
    let project = Project::new(&engines.scene.h1, "shop", &file(&settings));
    unnoticed(&engines, || {
        project
            .run("BEFORE='sleep 1' VERSION=v3 weft compose up -d")
            .ok();
    });
    is_served_by(&engines, "v3");
    assert_eq!(
        project.host.status()["warnings"]
            .to_string()
            .matches("share-mounts")
            .count(),
        0
    );
}

#[test]
fn commands_wait_for_connections_only_if_another_replica_remains() {
    let engines = two_hosts("updates-drain");
    let scene = &engines.scene;
    let file = "services: { web: { image: server, command: '${HOST}', ports: ['8080:80'],
        stop_grace_period: 10m, deploy: { mode: global } } }";
    let [one, two] = &on_both(&engines, "shop", file);
    let port = format!("{}:8080", scene.h2.v4());
    let connect = |host: &str| {
        let mut found = None;
        scene.lab.wait(host, 30, || {
            let mut connection = scene.outside.spawn_tool("hold", &["hold", &port]);
            scene.lab.wait("an answer", 30, || {
                !connection.stdout().is_empty() || connection.ended().is_some()
            });
            found = Some(connection).filter(|one| one.stdout().contains(host));
            found.is_some()
        });
        found.unwrap()
    };

    two.run("weft compose up -d").ok();
    for verb in ["stop", "restart", "down"] {
        one.run("weft compose up -d").ok();
        drop(connect(" h2@"));
        let mut connection = connect(" h1@");
        let mut command = spawn(one, &format!("weft compose {verb}"));
        // Longer than the wait for cached names.
        connection.wait_for("ok 80 ", TIMEOUT);
        assert_eq!(command.ended(), None, "{}", command.stderr());
        drop(connection);
        assert_eq!(command.wait(TIMEOUT), 0, "{}", command.stderr());
    }

    one.run("weft compose up -d").ok();
    let _idle = [connect(" h1@"), connect(" h2@")];
    says(one.run("weft compose stop -t 1"), "draining shop-web-1");
    let last = two.run("weft compose stop");
    assert!(last.is_ok() && !last.stderr.contains("draining"), "{last}");
}

#[test]
fn port_of_the_updated_host_leads_to_the_other_replica() {
    let engines = two_hosts("updates-own");
    let file = "services: { web: { image: server, ports: ['8080:80'], deploy: { mode: global },
        entrypoint: [sh, -c, 'sleep 2; exec serve v1'] } }";
    let both = on_both(&engines, "shop", file);
    for part in &both {
        part.run("weft compose up -d").ok();
        wait_until_it_listens(&engines, part);
    }

    unnoticed(&engines, || {
        for part in both.iter().cycle().take(4) {
            part.run("weft compose up -d --force-recreate").ok();
            wait_until_it_listens(&engines, part);
        }
    });
}

#[test]
fn last_serving_replica_waits_for_one_that_starts_on_another_host() {
    let engines = two_hosts("updates-hasty");
    let file = "services: { web: { image: server, ports: ['8080:80'], deploy: { mode: global },
        entrypoint: [sh, -c, 'until ${READY:-rm /go}; do sleep 0.2; done; exec serve v1'] } }";
    let both = on_both(&engines, "shop", file);
    for part in &both {
        part.run("READY=true weft compose up -d").ok();
        wait_until_it_listens(&engines, part);
    }

    let [one, two] = &both;
    let sees_start = |part: &Project| {
        engines.scene.lab.wait("the other replica starts", 30, || {
            let rows = part.run("weft ps").ok();
            rows.lines()
                .any(|row| row.contains("shop-web-1") && row.contains("starting"))
        });
    };
    unnoticed(&engines, || {
        one.run("weft compose up -d").ok();
        for (serving, starting, verb) in [(two, one, "up -d"), (one, two, "restart")] {
            sees_start(serving);
            let mut command = spawn(serving, &format!("weft compose {verb}"));
            let notice = format!("until web on {} serves", starting.host.name());
            engines
                .scene
                .lab
                .wait(&notice, 60, || command.stderr().contains(&notice));
            starting.run("docker exec shop-web-1 touch /go").ok();
            assert_eq!(command.wait(TIMEOUT), 0, "{}", command.stderr());
        }
    });

    sees_start(two);
    says(
        two.run("weft compose stop -t 1"),
        "no other replica of web serves",
    );
    assert_eq!(two.run("docker ps -q").ok(), "");
}

#[test]
fn stopped_container_is_not_said_to_lose_its_network() {
    let engines = two_hosts("updates-stopped");
    let file = "services: { web: { image: server, command: v1, deploy: { mode: global } } }";
    let [one, two] = &on_both(&engines, "shop", file);
    one.run("weft compose up -d").ok();
    two.run("weft compose up -d && docker compose kill").ok();

    engines.scene.lab.wait("weft notices the stop", 30, || {
        two.run("weft ps").ok().contains("stopped")
    });
    let loses_network = |part: &Project| part.run("weft down").stderr.contains("lose their");
    assert_eq!([one, two].map(loses_network), [true, false]);
}

pub(super) fn wait_until_it_listens(engines: &Engines, part: &Project) {
    engines.scene.lab.wait("all hosts use it", 30, || {
        let hosts = [&engines.scene.h1, &engines.scene.h2];
        part.finds("web", "localhost") == "v1"
            && hosts.iter().all(|host| {
                !host
                    .weft(&["compose", "-p", "shop", "ps"])
                    .ok()
                    .contains("starting")
            })
    });
}

#[test]
fn jobs_run_once_and_dependents_follow_only_a_good_update() {
    let engines = two_hosts("updates-others");
    let others = "depends_on: { migrate: { condition: service_completed_successfully } }
          migrate: { image: server, entrypoint: [sh, -c, 'echo ran'] }
          proxy: { image: server, command: proxy, depends_on: { web: { condition: service_started, restart: true } } }
          other: { image: server, command: '${VERSION:-v1}' }
          front: { image: server, command: front, depends_on: [web] }";
    let project = start(&engines, others);
    let runs = || {
        project
            .run("docker compose logs migrate")
            .ok()
            .lines()
            .count()
    };
    let since = |service: &str| {
        let inspect = format!("docker inspect -f '{{{{.State.StartedAt}}}}' shop-{service}-1");
        project.run(&inspect).ok()
    };
    let before = ["proxy", "other"].map(since);
    let front = since("front");

    project
        .run("BEFORE='exit 1' VERSION=v2 weft compose up -d")
        .fails_with(1);
    assert_eq!((["proxy", "other"].map(since), runs()), (before.clone(), 2));

    unnoticed(&engines, || {
        let line = "BEFORE='sleep 1' VERSION=v2 weft compose up -d migrate web proxy other front";
        let update = project.run(line);
        assert!(
            update.is_ok() && !update.stderr.contains("no effect"),
            "{update}"
        );
    });
    assert_eq!(runs(), 3);
    assert_ne!(since("proxy"), before[0]);
    project
        .run("BEFORE='sleep 1' VERSION=v2 weft compose up -d")
        .ok();
    assert_eq!(since("front"), front);
    engines.scene.lab.wait("all are up to date", 30, || {
        ["web", "other"].map(|name| project.finds("proxy", name)) == ["v2", "v2"]
    });
}

#[test]
fn unchanged_dependent_stays_and_old_code_serves_until_the_job_has_ended() {
    let engines = two_hosts("updates-steps");
    let file = "services:
  db: { image: server, command: db, healthcheck: { test: 'true', interval: 1s } }
  migrate:
    image: server
    entrypoint: [sh, -c, 'echo ran; exit ${STATUS:-0}']
    depends_on: { db: { condition: service_healthy } }
  web:
    image: server
    command: ${VERSION:-v1}
    depends_on: { migrate: { condition: service_completed_successfully } }
  proxy: { image: server, command: proxy, depends_on: [web] }
  cache: { image: server, command: cache, depends_on: { web: { condition: service_started, restart: true } } }";
    let project = Project::new(&engines.scene.h1, "shop", file);
    let since = |service: &str| {
        let inspect = format!("docker inspect -f '{{{{.State.StartedAt}}}}' shop-{service}-1");
        project.run(&inspect).ok()
    };
    project.run("weft compose up -d").ok();
    let before = ["db", "proxy", "web", "cache"].map(since);

    let failed = project.run("STATUS=3 VERSION=v2 weft compose up -d");
    assert!(failed.fails_with(1).contains("status 3"));
    assert_eq!(project.finds("proxy", "web"), "v1");

    project.run("VERSION=v2 weft compose up -d").ok();
    let after = ["db", "proxy", "web", "cache"].map(since);
    let stays = Vec::from_iter(before.iter().zip(&after).map(|(old, new)| old == new));
    assert_eq!(stays, [true, true, false, false]);
    assert_eq!(project.run("docker logs shop-migrate-1").ok(), "ran");
    let lab = &engines.scene.lab;
    lab.wait("v2", 30, || project.finds("proxy", "web") == "v2");
}

#[test]
fn container_is_recreated_only_if_the_file_of_its_secret_has_changed() {
    let engines = two_hosts("updates-secret");
    let file = "services:
  db: { image: server, command: db }
  web: { image: server, command: web, secrets: [key], depends_on: [db] }
secrets: { key: { file: ./key } }";
    let project = Project::new(&engines.scene.h1, "shop", file);
    let id = || project.run("docker compose ps -q web").ok();
    project.run("echo a >key; weft compose up -d").ok();

    for (change, is_recreated, content) in [
        ("echo b >new; mv new key", true, "b"),
        ("echo c >key", true, "c"),
        ("echo c >new; mv new key", false, "c"),
    ] {
        let before = id();
        project.run(&format!("{change}; weft compose up -d")).ok();
        let read = project
            .run("docker exec shop-web-1 cat /run/secrets/key")
            .ok();
        assert_eq!(
            (id() != before, &*read),
            (is_recreated, content),
            "{change}"
        );
    }
}

/// Offers the image `server` with the entrypoint `$ENTRYPOINT` as `app:v.json`, in the directory of
/// a static registry. The server derives the media type from the name `v.json`.
const PUBLISH: &str = r#"id=$(docker create --entrypoint "$ENTRYPOINT" server v1); docker commit $id next; docker rm $id
    rm -rf saved; mkdir -p saved v2/app/blobs v2/app/manifests; docker save next | tar -xC saved; docker rmi next
    blob() {
        sum=sha256:$(sha256sum <saved/$2 | cut -c -64); cp saved/$2 v2/app/blobs/$sum
        echo "{\"mediaType\": \"$type.$1\", \"digest\": \"$sum\", \"size\": $(wc -c <saved/$2)}"
    }
    type=application/vnd.docker; manifest=$type.distribution.manifest.v2+json
    config=$(blob container.image.v1+json $(cut -d '"' -f 4 saved/manifest.json))
    layers=$(for layer in $(sed 's/.*"Layers":.//; s/].*//; s/[",]/ /g' saved/manifest.json); do
        blob image.rootfs.diff.tar.gzip $layer; done | paste -sd ,)
    echo "{\"schemaVersion\": 2, \"mediaType\": \"$manifest\", \"config\": $config, \"layers\": [$layers]}" \
        >v2/app/manifests/v.json
    by_digest=v2/app/manifests/sha256:$(sha256sum <v2/app/manifests/v.json | cut -c -64)
    mkdir $by_digest; cp v2/app/manifests/v.json $by_digest
    echo {} >v2/v.json; printf 'I:v.json\n.json:%s\n' $manifest >httpd.conf"#;

#[test]
fn broken_image_from_a_pull_policy_leaves_the_old_container() {
    let engines = two_hosts("updates-pull");
    let file = |policy: &str| {
        format!(
            "services: {{ web: {{ image: '127.0.0.1:5000/app:v.json', pull_policy: {policy},
            deploy: {{ update_config: {{ order: start-first, monitor: 1s }} }} }} }}"
        )
    };
    let policy = if is_accepted(&engines, &file("every_1s")) {
        "every_1s"
    } else {
        "always"
    };
    let project = Project::new(&engines.scene.h1, "shop", &file(policy));
    project.run(&format!("ENTRYPOINT=serve; {PUBLISH}")).ok();
    let httpd = "busybox httpd -f -p 5000 -h /srv -c /srv/httpd.conf";
    let registry =
        format!("docker run -d --network host -v $PWD:/srv --entrypoint '' server {httpd}");
    project.run(&registry).ok();
    engines.scene.lab.wait("the registry answers", 30, || {
        project
            .run("docker exec $(docker ps -q) busybox wget -qO- 127.0.0.1:5000/v2/")
            .is_ok()
    });
    project.run("weft compose up -d").ok();

    let id = || project.run("docker compose ps -q").ok();
    let before = id();
    project.run(&format!("ENTRYPOINT=false; {PUBLISH}")).ok();
    engines.scene.lab.wait("the pull is due", 30, || {
        project
            .run("weft compose up -d")
            .stderr
            .contains("keeps the old containers")
    });
    assert_eq!(id(), before);
}

#[test]
fn hook_runs_once_for_each_version_despite_start_first() {
    let engines = two_hosts("updates-hook");
    let hook = "volumes: ['./log:/log']
            labels: { weft.share-mounts: 'true' }
            pre_start: [{ command: [v0], image: hook }]";
    // Compose before 5.3 has no such hooks.
    if !is_accepted(&engines, &file(hook)) {
        return;
    }
    let project = Project::new(&engines.scene.h1, "shop", &file(hook));
    let script = "echo ran >>/log/runs; until [ -e /log/go ]; do sleep 0.2; done";
    let entrypoint = format!(r#"ENTRYPOINT ["sh", "-c", "{script}"]"#);
    let commit = format!("docker commit --change '{entrypoint}' $(docker create server) hook");
    project.run(&commit).ok();

    let mut first = spawn(&project, "weft compose up -d");
    engines.scene.lab.wait("the hook runs", 60, || {
        project.dir.join("log/runs").exists()
            && project.run("weft compose ps").ok().contains("created")
    });
    let endpoints = project.run("weft ps").ok();
    let mut names = endpoints
        .lines()
        .filter_map(|row| row.split_whitespace().nth(1));
    assert!(!names.any(|names| names.contains("web")), "{endpoints}");
    project.run("touch log/go").ok();
    assert_eq!(first.wait(TIMEOUT), 0, "{}", first.stderr());

    project.run("VERSION=v2 weft compose up -d").ok();
    is_served_by(&engines, "v2");
    assert_eq!(project.run("cat log/runs").ok(), "ran\nran");
}

#[test]
fn commands_on_two_hosts_at_once_take_turns() {
    let engines = two_hosts("updates-turns");
    let file = "services:
      web:
        image: server
        entrypoint: [sh, -c, '${BEFORE:-:}; exec serve ${VERSION:-v1}']
        ports: ['8080:80']
        deploy: { mode: global }";
    let parts = on_both(&engines, "shop", file);
    for part in &parts {
        part.run("weft compose up -d").ok();
    }
    is_served_by(&engines, "v1");
    super::placement::wait_for_row(&engines, &parts[0], "web h2 running");

    unnoticed(&engines, || {
        for command in ["up -d", "restart"] {
            let line = format!("BEFORE='sleep 4' VERSION=v2 weft compose {command}");
            std::thread::scope(|scope| {
                for part in &parts {
                    scope.spawn(|| part.run(&line).ok());
                }
            });
            for part in &parts {
                engines.scene.lab.wait("it serves again", 30, || {
                    part.finds("web", "localhost") == "v2"
                });
            }
        }
    });
}

#[test]
fn single_replica_that_keeps_restarting_is_rolled_back_with_its_port() {
    let engines = two_hosts("updates-restarting");
    let file =
        file("restart: unless-stopped").replace("order: start-first", "failure_action: rollback");
    let project = Project::new(&engines.scene.h1, "shop", &file);
    project.run("weft compose up -d").ok();

    let error = project
        .run("BEFORE='exit 3' VERSION=v2 weft compose up -d")
        .fails_with(1);
    assert!(
        error.contains("previous version again") && !error.contains("can't"),
        "{error}"
    );
    is_served_by(&engines, "v1");
}
