//! Labels, health checks and options that stacks declare for their containers.

use weft_lab::{Engine, Lab};

use super::docker::{Engines, reaches};
use crate::docker_api::{lists, socket};
use crate::labels::{flags, many_labels, servers_at, warns, words};

#[test]
fn replicas_follow_their_health_check_and_return_after_a_stop() {
    let Engines {
        scene,
        on_h1,
        on_h2,
    } = &Engines::new("docker-declared", &[]);
    let (lab, h1, h2) = (&scene.lab, &scene.h1, &scene.h2);
    h1.up(&["--docker-api"]);
    let mut first = many_labels();
    let clients = Vec::from_iter((0..11).map(|n| format!("a-client-with-a-long-name-{n}:5432")));
    first.extend([
        format!("--label=weft.allow-from={}", clients.join(",")),
        "--health-cmd=test ! -e /sick".to_owned(),
    ]);
    let replica = flags(
        &first,
        "--network weft --network-alias web -p 8080:80 --health-interval 2s --health-retries 1 --stop-timeout 0",
    );
    on_h1.serve("one", &replica);
    on_h2.serve("two", &replica);
    let serve = |names: &str| {
        lab.wait(&format!("{names} answer"), 40, || {
            servers_at(&scene.outside, &format!("{}:8080", h1.v4())) == names
        });
    };
    serve("one two");
    assert!(h1.weft(&words("policy ls")).ok().contains(&clients[10]));
    let cluster = format!("unix://{}", socket(h1));
    lists(
        lab,
        h1,
        &["one Up on h1 (healthy)", "two Up on h2 (healthy)"],
    );
    let ps = on_h1
        .run(&[
            "-H",
            &cluster,
            "ps",
            "--no-trunc",
            "--filter",
            "label=weft.node=h2",
        ])
        .ok();
    let id = on_h2.run(&words("inspect -f {{.Id}} two")).ok();
    assert!(
        ps.lines().count() == 2 && ps.contains(&id) && ps.contains("0.0.0.0:8080->80/tcp"),
        "{ps}"
    );

    on_h2.exec("two", &["touch", "/sick"]).ok();
    serve("one");
    lists(
        lab,
        h1,
        &["one Up on h1 (healthy)", "two Up on h2 (unhealthy)"],
    );
    on_h2.exec("two", &["rm", "/sick"]).ok();
    h2.weft(&["stop", "two"]).ok();
    lists(lab, h1, &["one Up on h1 (healthy)"]);
    on_h2.run(&["start", "two"]).ok();
    serve("one two");
    reaches(lab, (on_h1, "one", "weft"), "two.weft", "two");

    on_h2.serve("lost", &words("--label weft.weight=2 --label tier=late"));
    warns(lab, h2, "none of weft's networks");
    h2.weft(&words("attach --container lost")).ok();
    h1.weft(&words("service create late --port 80 --select tier=late"))
        .ok();
    reaches(lab, (on_h1, "one", "weft"), "late", "lost");
    assert!(!h2.status().to_string().contains("label-ignored"));

    let aliases: Vec<String> = (1..=16).map(|n| format!("--network-alias a{n}")).collect();
    on_h2.serve(
        "many",
        &words(&format!("--network weft {}", aliases.join(" "))),
    );
    warns(lab, h2, "a16 and later ones are left out");
    reaches(lab, (on_h1, "one", "weft"), "a15", "many");
}

#[test]
fn the_highest_priority_provides_the_gateway_since_docker_28() {
    let lab = Lab::new("docker-gateway");
    let host = lab.host("h1", &lab.subnet("a"));
    let docker = Engine::docker(&host, &[]);
    host.up(&[]);
    lab.wait("Docker has the network", 20, || {
        docker.run(&words("network inspect weft")).is_ok()
    });
    docker.run(&words("network create side")).ok();
    let is_through_weft = |name: &str| {
        docker
            .exec(name, &["ip", "route"])
            .ok()
            .contains("default via 169.254.1.1")
    };
    docker.serve(
        "one",
        &words("--network side --network name=weft,gw-priority=1"),
    );
    docker.serve(
        "two",
        &words("--network weft --network name=side,gw-priority=1"),
    );
    docker.run(&words("network create zzz")).ok();
    docker.serve("early", &words("--network side"));
    docker.serve("late", &words("--network zzz --stop-timeout 0"));
    assert_eq!(["one", "two"].map(is_through_weft), [true, false]);
    for name in ["early", "late"] {
        let connect = format!("network connect --gw-priority 1 weft {name}");
        docker.run(&words(&connect)).ok();
    }
    assert!(is_through_weft("early"));
    warns(&lab, &host, "gw-priority of container late");
    docker.run(&["restart", "late"]).ok();
    assert!(is_through_weft("late"));
}

/// Engines before 29.7 refuse the key, so the test adds it after the engine has read its file.
#[test]
fn drains_use_the_engine_s_default_stop_timeout() {
    let lab = Lab::new("docker-stop-timeout");
    let host = lab.host("h1", &lab.subnet("a"));
    let file = host.dir().join("daemon.json");
    std::fs::write(&file, "{}").unwrap();
    let docker = Engine::docker(&host, &[&format!("--config-file={}", file.display())]);
    std::fs::write(&file, r#"{"default-stop-timeout": 42}"#).unwrap();
    host.up(&[]);
    lab.wait("Docker has the network", 20, || {
        docker.run(&words("network inspect weft")).is_ok()
    });

    let socket = host.socket().display().to_string();
    for (name, flag, seconds) in [("web", "--init=false", 42), ("db", "--stop-timeout=3", 3)] {
        let project =
            format!("-l com.docker.compose.project={name} -l com.docker.compose.service=a");
        docker.serve(name, &words(&format!("--network weft {project} {flag}")));
        let url = format!("http://weft/v1/compose/projects/{name}/replicas");
        lab.wait(&format!("{name} has {seconds} s"), 20, || {
            let replicas = host
                .run(&["curl", "-sS", "--unix-socket", &socket, &url])
                .json();
            replicas[0]["stop_timeout_secs"] == seconds
        });
    }
}
