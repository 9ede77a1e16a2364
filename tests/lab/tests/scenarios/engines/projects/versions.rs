//! Hosts and jobs that have an earlier version than another host.

use std::time::Duration;

use super::commands::has_warning;
use super::faults::MIGRATED;
use super::placement::{on_both, says, wait_for_row, wait_for_status};
use super::updates::spawn;
use super::{Engines, Project, two_hosts};

/// Gives the first host a new image `app`.
fn build(part: &Project) {
    let id = "$(docker run -d lab sh -c 'cat /proc/sys/kernel/random/uuid >/id')";
    let command = r#"CMD ["lab-tool", "serve", "--name", "app"]"#;
    part.run(&format!(
        "id={id}; docker wait $id; docker commit -c '{command}' $id app"
    ))
    .ok();
}

fn copy_image(from: &Project, to: &Project) {
    from.run("docker save -o app.tar app").ok();
    to.run(&format!("docker load -i {}/app.tar", from.dir.display()))
        .ok();
}

fn has_one_version(engines: &Engines, parts: [&Project; 2]) {
    // The warning comes only after some seconds, but the table shows it at once.
    let is_outdated = |part: &Project| {
        has_warning(&part.host, "replica-outdated")
            || part.run("weft compose ps").ok().contains("outdated")
    };
    engines.scene.lab.wait("no host is outdated", 30, || {
        parts.map(is_outdated) == [false; 2]
    });
}

#[test]
fn host_that_misses_a_change_or_an_image_is_named_until_it_follows() {
    let engines = two_hosts("versions-missed");
    let file = "services:
      web:
        image: app
        environment: [PASSWORD]
        stop_signal: KILL
        deploy: { mode: global }";
    let [one, two] = &on_both(&engines, "shop", file);
    build(one);
    copy_image(one, two);
    std::thread::scope(|scope| {
        for part in [one, two] {
            scope.spawn(|| part.run("PASSWORD=a weft compose up -d").ok());
        }
    });
    has_one_version(&engines, [one, two]);

    let missed = "runs an earlier version on h1 than on h2";
    says(two.run("PASSWORD=b weft compose up -d"), missed);
    wait_for_status(&engines, one, missed);
    wait_for_row(&engines, two, "web h1 running, outdated");
    says(one.run("PASSWORD=a weft compose up -d"), missed);

    // Only `weft compose` knows the version of a new container.
    one.run("PASSWORD=b docker compose up -d").ok();
    has_one_version(&engines, [one, two]);

    build(two);
    two.run("PASSWORD=b weft compose up -d").ok();
    let older = "runs an older image on h1 than on h2";
    says(one.run("PASSWORD=b weft compose up -d"), older);
    copy_image(two, one);
    one.run("PASSWORD=b weft compose up -d").ok();
    one.host.weft(&["restart"]).ok();
    has_one_version(&engines, [one, two]);
}

#[test]
fn new_code_waits_until_another_host_has_run_the_job_with_its_version() {
    let engines = two_hosts("versions-job");
    let file = MIGRATED.replace("image: server", "image: app").replace(
        "command: ${VERSION:-v1}",
        "environment: [VERSION]\n    stop_signal: KILL",
    );
    let [one, two] = &on_both(&engines, "shop", &file);
    build(one);
    copy_image(one, two);
    two.run("weft compose up -d migrate").ok();
    one.run("weft compose up -d web").ok();
    let web = || one.run("docker compose ps -q web").ok();
    let is_kept = |variables: &str| {
        let before = web();
        let line = format!("{variables} weft compose --dependency-timeout 1s up -d");
        let error = one.run(&line).fails_with(1);
        assert!(error.contains("migrate on h2 to run with"), "{error}");
        assert_eq!(web(), before);
    };

    is_kept("VERSION=v2");
    let before = web();
    std::thread::scope(|scope| {
        for part in [one, two] {
            scope.spawn(|| part.run("VERSION=v2 weft compose up -d").ok());
        }
    });
    assert_ne!(web(), before);

    // A host that is merely behind can still start its containers.
    two.run("VERSION=v3 weft compose up -d").ok();
    one.run("VERSION=v2 weft compose up -d --force-recreate")
        .ok();

    build(one);
    is_kept("VERSION=v3");
    copy_image(one, two);
    for part in [two, one] {
        part.run("VERSION=v3 weft compose up -d").ok();
    }

    one.run("VERSION=own weft compose --accept other-file up -d")
        .ok();
    one.run("VERSION=next weft compose up -d").ok();

    let failing = Project::new(&two.host, "shop", &file.replace("[echo,", "['false',"));
    let error = failing.run("weft compose up -d").fails_with(1);
    assert!(error.contains("status 1"), "{error}");
    wait_for_row(&engines, one, "migrate h2 exited (1)");
    let error = one.run("weft compose up -d").fails_with(1);
    assert!(error.contains("weft compose logs migrate"), "{error}");
}

#[test]
fn new_code_waits_for_a_job_that_it_needs_through_another_service() {
    let engines = two_hosts("versions-indirect");
    let worker = "worker: { image: server, command: '${VERSION:-v1}', depends_on: [web] }";
    let [one, two] = &on_both(&engines, "shop", &format!("{MIGRATED}\n  {worker}"));
    one.run("weft compose up -d web").ok();
    two.run("weft compose up -d worker").ok();

    let error = two
        .run("VERSION=v2 weft compose --dependency-timeout 1s up -d")
        .fails_with(1);
    assert!(error.contains("migrate on h1 to run with"), "{error}");
    assert_eq!(two.finds("worker", "localhost"), "v1");
    std::thread::scope(|scope| {
        for part in [one, two] {
            scope.spawn(|| part.run("VERSION=v2 weft compose up -d").ok());
        }
    });

    one.run("docker compose rm -f migrate").ok();
    two.run("VERSION=v2 weft compose up -d --force-recreate")
        .ok();
}

#[test]
fn failed_job_is_awaited_while_its_host_runs_it_again() {
    let engines = two_hosts("versions-retry");
    let file = MIGRATED.replace("[echo, '${VERSION:-v1}']", "[sh, -c, '${JOB:-true}']");
    let [one, two] = &on_both(&engines, "shop", &file);
    one.run("weft compose up -d migrate").ok();
    two.run("weft compose up -d web").ok();
    one.run("JOB=false weft compose up -d").fails_with(1);
    let error = two.run("JOB=false weft compose up -d").fails_with(1);
    assert!(error.contains("has failed"), "{error}");

    // The first host's command has begun, but has not reached the job.
    let slow = r#"mkdir bin; echo '#!/bin/sh' >bin/docker; cat >>bin/docker <<END
case " \$* " in *" up "*) touch waits; until test -e go; do sleep 0.1; done ;; esac
exec $(command -v docker) "\$@"
END
chmod +x bin/docker"#;
    one.run(slow).ok();
    let lab = &engines.scene.lab;
    let mut first = spawn(one, "PATH=$PWD/bin:$PATH weft compose up -d");
    lab.wait("the command has begun", 30, || {
        one.run("test -e waits").is_ok()
    });
    let mut second = spawn(two, "weft compose up -d");
    lab.wait("the other one waits", 30, || {
        second.stderr().contains("waiting for migrate")
    });
    one.run("touch go").ok();
    for command in [&mut first, &mut second] {
        assert_eq!(
            command.wait(Duration::from_secs(60)),
            0,
            "{}",
            command.stderr()
        );
    }
}

#[test]
fn failed_job_ends_the_commands_of_two_hosts_that_wait_for_each_other() {
    let engines = two_hosts("versions-mutual");
    let job = MIGRATED.replace("[echo, '${VERSION:-v1}']", "[sh, -c, '${JOB:-true}']");
    let file = format!("{job}\n  proxy: {{ image: server, command: proxy, depends_on: [web] }}");
    let [one, two] = &on_both(&engines, "shop", &file);
    one.run("weft compose up -d migrate").ok();
    two.run("weft compose up -d web").ok();
    one.run("weft compose up -d proxy").ok();

    for (job, status) in [("false", 1), ("true", 0)] {
        for part in [one, two] {
            part.run("weft compose down").ok();
        }
        engines.scene.lab.wait("nothing runs", 30, || {
            !one.run("weft compose ps").ok().contains("running")
        });
        let line = format!("JOB={job} weft compose up -d");
        for mut command in [one, two].map(|part| spawn(part, &line)) {
            let ended = command.wait(Duration::from_secs(90));
            let text = command.stderr();
            assert!(
                ended == status && text.contains("has failed") == (status == 1),
                "{text}"
            );
        }
    }
}

#[test]
fn hosts_that_build_their_own_images_update_with_the_job_s_host_first() {
    let engines = two_hosts("versions-built");
    let file = "services:
      migrate: { image: app, command: 'true' }
      web:
        image: app
        stop_signal: KILL
        depends_on: { migrate: { condition: service_completed_successfully } }";
    let [one, two] = &on_both(&engines, "shop", file);
    let up = "weft compose --dependency-timeout 5s up -d";
    for part in [two, one] {
        build(part);
        part.run(&format!("{up} web")).ok();
    }
    has_one_version(&engines, [one, two]);

    build(one);
    let error = one.run(up).fails_with(1);
    assert!(error.contains("migrate on h2 to run with"), "{error}");
    for part in [two, one] {
        build(part);
        part.run(up).ok();
    }
    has_one_version(&engines, [one, two]);
}

#[test]
fn job_of_plain_compose_counts_only_with_the_image_of_the_new_code() {
    let engines = two_hosts("versions-plain");
    let file = "services:
      migrate: { image: app, command: 'true' }
      seed: { image: 'lab${TAG:+:$TAG}', command: 'true' }
      web:
        image: app
        environment: [TAG]
        stop_signal: KILL
        depends_on:
          migrate: { condition: service_completed_successfully }
          seed: { condition: service_completed_successfully }";
    let [one, two] = &on_both(&engines, "shop", file);
    let up = |variables: &str| {
        one.run(&format!(
            "{variables} weft compose --dependency-timeout 5s up -d web"
        ))
    };
    let run_jobs = |variables: &str| {
        copy_image(one, two);
        two.run(&format!("{variables} docker compose up migrate seed"))
            .ok();
    };
    let is_kept = |variables: &str, job: &str| {
        let web = one.run("docker compose ps -q web").ok();
        let error = up(variables).fails_with(1);
        assert!(
            error.contains(&format!("{job} on h2 to run with")),
            "{error}"
        );
        assert_eq!(one.run("docker compose ps -q web").ok(), web);
    };
    build(one);
    copy_image(one, two);
    two.run("docker tag lab lab:2; weft compose up -d migrate seed")
        .ok();
    up("").ok();

    build(one);
    run_jobs("TAG=latest");
    up("").ok();

    build(one);
    is_kept("", "migrate");
    run_jobs("TAG=latest");
    up("").ok();

    is_kept("TAG=2", "seed");
    run_jobs("TAG=2");
    // A host that is merely behind can still start its containers.
    up("").ok();
    up("TAG=2").ok();
}
