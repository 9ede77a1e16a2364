//! Engine and daemon start in any order and stop at any time; afterwards containers find each other
//! again.

use std::os::unix::net::UnixListener;
use std::time::Duration;

use weft_lab::{Engine, Host, Lab, Spawned, wait_for_answers};

use super::docker::{Engines, address, is_published, reaches};
use super::projects::Project;
use crate::config::advice;
use crate::labels::words;

const ALWAYS: [&str; 4] = ["--network", "weft", "--restart", "always"];

/// `web` on `h1` with a published port, and `db` on `h2`, both restarted with their engine.
fn with_containers(name: &str, flags: &[&str]) -> Engines {
    let engines = Engines::new(name, flags);
    let with_port = [&ALWAYS[..], &["-p", "8080:80"]].concat();
    engines.on_h1.serve("web", &with_port);
    engines.on_h2.serve("db", &ALWAYS);
    all_is_well(&engines);
    engines
}

fn all_is_well(engines: &Engines) {
    let lab = &engines.scene.lab;
    reaches(lab, (&engines.on_h1, "web", "weft"), "db", "db");
    reaches(lab, (&engines.on_h2, "db", "weft"), "web", "web");
    is_published(&engines.scene, 8080, "web");
}

#[test]
fn containers_come_back_with_their_engine() {
    let mut engines = with_containers("docker-engine", &[]);
    engines.on_h1.restart();
    all_is_well(&engines);
    engines.on_h1.kill9();
    engines.on_h1.start();
    all_is_well(&engines);
    engines.on_h1.run(&["restart", "-t", "0", "web"]).ok();
    all_is_well(&engines);
    engines.on_h1.run(&["kill", "web"]).ok();
    engines.on_h1.run(&["start", "web"]).ok();
    all_is_well(&engines);
    let listed = engines.scene.h2.weft(&["ps", "--json"]).json();
    // Two containers, and the hosts themselves.
    assert_eq!(listed.as_array().map(Vec::len), Some(4), "{listed}");
}

#[test]
fn containers_come_back_whichever_starts_first() {
    let mut engines = with_containers("docker-order", &[]);
    let h1 = engines.scene.h1.clone();
    let on_failure = ["--network", "weft", "--restart", "on-failure"];
    engines.on_h1.serve("job", &on_failure);
    // The host reboots: once weft starts first, once the engine.
    engines.on_h1.stop();
    h1.weft(&["down"]).ok();
    h1.up(&[]);
    engines.on_h1.start();
    all_is_well(&engines);
    engines.on_h1.stop();
    h1.weft(&["down"]).ok();
    engines.on_h1.start();
    engines.on_h1.run(&["start", "job"]).fails_with(1);
    h1.up(&[]);
    all_is_well(&engines);
    let on_h2 = (&engines.on_h2, "db", "weft");
    reaches(&engines.scene.lab, on_h2, "job", "job");
}

#[test]
fn a_container_with_its_former_process_id_gets_its_name_and_address() {
    let lab = Lab::new("docker-pid");
    let h1 = lab.host("h1", &lab.subnet("a"));
    let runtime = h1.dir().join("runtime").display().to_string();
    // As after a boot, the ids of this host's processes begin at the same number each time.
    let script = r#"#!/bin/sh
        case " $* " in *" create "*) ;; *) exec runc "$@" ;; esac
        echo 20000 >/proc/sys/kernel/ns_last_pid
        GOMAXPROCS=1 runc "$@" && echo 1000 >/proc/sys/kernel/ns_last_pid"#;
    h1.run_with(&["install", "/dev/stdin", &runtime], script.as_bytes())
        .ok();
    let engine = Engine::docker(&h1, &[&format!("--add-runtime=boot={runtime}")]);
    h1.up(&[]);
    lab.wait("Docker has weft's network", 30, || {
        engine.run(&["network", "inspect", "weft"]).is_ok()
    });

    // Beside a stopped container, weft can't tell which one starts, and adds the old address later.
    engine
        .run(&["create", "--network=weft", "lab", "true"])
        .ok();
    engine.serve("client", &["--network=weft"]);
    engine.serve("web", &["--network=weft", "--runtime=boot"]);
    let client = (&engine, "client", "weft");
    let first_address = address(&engine, "web", "weft");
    reaches(&lab, client, "web", "web");

    // Threads of other programs take a varying number of ids.
    let mut previous = String::new();
    let has_repeated = (0..500).any(|_| {
        engine.run(&["restart", "-t", "0", "web"]).ok();
        reaches(&lab, client, &first_address, "web");
        reaches(&lab, client, "web", "web");
        let pid = engine
            .run(&["inspect", "--format={{.State.Pid}}", "web"])
            .ok();
        std::mem::replace(&mut previous, pid.clone()) == pid
    });
    assert!(has_repeated, "each start had another process id");
}

#[test]
fn rules_apply_to_all_packets_of_a_container_with_a_second_address() {
    let lab = Lab::new("docker-identity");
    let h1 = lab.host("h1", &lab.subnet("a"));
    let outside = lab.client("outside", &lab.subnet("o"));
    let _server = outside.spawn_tool("server", &["serve", "--name", "outside", "--port", "80"]);
    let mut engine = Engine::docker(&h1, &[]);
    h1.up(&[]);
    lab.wait("Docker has weft's network", 30, || {
        engine.run(&["network", "inspect", "weft"]).is_ok()
    });
    let names = ["web", "job"];
    for name in names {
        engine.serve(name, &[&ALWAYS[..], &["--stop-timeout", "0"]].concat());
    }
    let first = address(&engine, "web", "weft");
    let db = h1.serve("db", &[]);
    let far = format!("{}:80", outside.v4());
    h1.paste(&format!(
        "weft service create db --port 80 && weft policy allow web db:80 &&
         weft policy allow web {far} && weft policy allow db web:80 && weft policy enforce default"
    ))
    .ok();

    engine.restart();
    let ask = |from: &str, to: &str, flags: &[&str]| {
        let ask = ["lab-tool", "ask", "tcp", to, "--wait", "1"];
        engine.exec(from, &[&ask[..], flags].concat()).stdout
    };
    // Servers see the address that the container's name has.
    let service = h1.weft(&["service", "inspect", "db", "--json"]).json();
    let vip = service["vip"].as_str().unwrap();
    for to in [format!("{vip}:80"), format!("{}:80", db.ip())] {
        lab.wait(&format!("web reaches {to} from {first}"), 30, || {
            ask("web", &to, &[]).starts_with(&format!("db {first} "))
        });
    }
    lab.wait("web reaches the outside", 20, || {
        ask("web", &far, &[]).starts_with("outside ")
    });

    // Before Docker 29, this is another address. A program may bind it, and a proxy may use it.
    let second = address(&engine, "web", "weft");
    let direct = format!("{}:80", db.ip());
    let bound = ask("web", &direct, &["--from", &format!("{second}:2000")]);
    assert!(bound.starts_with(&format!("db {second} ")), "{bound}");
    assert!(db.ask("tcp", &format!("{second}:80")).is_ok());

    lab.wait("job runs", 20, || {
        ask("job", "127.0.0.1:80", &[]).starts_with("job ")
    });
    for to in [&direct, &far, &format!("{second}:80")] {
        assert_eq!(ask("job", to, &[]), "", "{to}");
    }
    let rules = h1.weft(&["policy", "ls", "--json"]).json();
    let mut rules = rules["rules"].as_array().unwrap().iter();
    assert!(rules.all(|rule| rule["clients"] == 1));
}

/// A connection between the containers.
fn hold(lab: &Lab, from: &Engine, to: &str) -> Spawned {
    let to = format!("{to}:80");
    let hold = ["docker", "exec", "db", "lab-tool", "hold", &to];
    let connection = from.host().spawn("hold", &hold);
    wait_for_answers(lab, &connection);
    connection
}

#[test]
fn running_containers_notice_no_restart_of_engine_or_weft() {
    let mut engines = with_containers("docker-live", &["--live-restore"]);
    let (h1, h2) = (engines.scene.h1.clone(), engines.scene.h2.clone());
    let web = address(&engines.on_h1, "web", "weft");
    let connection = hold(&engines.scene.lab, &engines.on_h2, &web);
    engines.on_h1.restart();
    wait_for_answers(&engines.scene.lab, &connection);
    all_is_well(&engines);
    engines.on_h1.kill9();
    engines.on_h1.start();
    all_is_well(&engines);
    h1.weft(&["restart"]).ok();
    all_is_well(&engines);
    h1.kill9();
    h1.up(&[]);
    engines.scene.lab.wait_members(&[h1.clone(), h2]);
    all_is_well(&engines);
    wait_for_answers(&engines.scene.lab, &connection);
    assert_eq!(address(&engines.on_h1, "web", "weft"), web);
    // Running containers are reattached.
    h1.weft(&["down"]).ok();
    h1.up(&[]);
    all_is_well(&engines);
}

#[test]
fn a_host_that_leaves_its_cluster_takes_the_networks_from_docker() {
    let engines = Engines::new("docker-leave", &[]);
    let (lab, h1, h2) = (&engines.scene.lab, &engines.scene.h1, &engines.scene.h2);
    h1.weft(&["network", "create", "blue"]).ok();
    engines.have("blue");
    engines.on_h1.serve("web", &["--network", "weft"]);
    engines.on_h2.serve("db", &["--network", "weft"]);
    let output = h1.weft(&["reset", "--yes"]);
    assert!(output.stderr.contains("docker network rm weft"), "{output}");
    let left = engines.on_h1.run(&["network", "ls"]).ok();
    assert!(left.contains("weft") && !left.contains("blue"), "{left}");
    // The container belongs to the new cluster.
    h1.join(h2);
    engines.have("blue");
    engines.on_h1.run(&["restart", "-t", "0", "web"]).ok();
    reaches(lab, (&engines.on_h1, "web", "weft"), "db", "db");
    reaches(lab, (&engines.on_h2, "db", "weft"), "web", "web");

    // The package runs these commands when it is removed.
    let removed = h1.paste("weft down --yes; weft docker-forget");
    h1.up(&[]);
    engines.have("weft");
    lab.wait("weft notices that Docker has disconnected it", 40, || {
        !h1.weft(&["ps", "--local"]).ok().contains("web")
    });
    h1.paste(advice(&removed, "disconnected web")).ok();
    reaches(lab, (&engines.on_h2, "db", "weft"), "web", "web");
}

#[test]
fn a_container_keeps_its_address_if_its_start_fails() {
    let engines = Engines::new("docker-failed-start", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    on_h1.serve("web", &words("--network weft -p 8080:80"));
    let kept = address(on_h1, "web", "weft");
    is_published(scene, 8080, "web");
    on_h1.run(&words("stop -t 0 web")).ok();

    let mut owner = on_h1.host().spawn_in_network(
        "owner",
        &[&Host::binary("lab-tool"), "serve", "--port", "8080"],
    );
    owner.wait_for("ready", Duration::from_secs(10));
    for _ in 0..2 {
        let out = on_h1.run(&words("start web"));
        assert!(!out.is_ok() && out.stderr.contains("8080"), "{out}");
    }
    drop(owner);

    on_h1.run(&words("start web")).ok();
    assert_eq!(address(on_h1, "web", "weft"), kept);
    is_published(scene, 8080, "web");

    on_h1.run(&words("rm -f web")).ok();
    scene.lab.wait("only the hosts are left", 20, || {
        let listed = scene.h1.weft(&["ps", "--json"]).json();
        listed.as_array().map(Vec::len) == Some(2)
    });
}

/// The web server looks up its backend's name once, when it starts.
#[test]
fn a_container_is_reached_at_its_address_for_as_long_as_it_exists() {
    let engines = Engines::new("docker-address", &[]);
    let (lab, on_h1, on_h2) = (&engines.scene.lab, &engines.on_h1, &engines.on_h2);
    on_h2.serve("proxy", &["--network", "weft"]);
    let names = ["app", "db", "web"];
    for name in names {
        on_h1.serve(name, &["--network", "weft"]);
    }
    on_h1.run(&["rm", "-f", "web"]).ok();
    on_h1.serve("web", &["--network", "weft", "-p", "8080:80"]);
    let before = names.map(|name| address(on_h1, name, "weft"));
    let is_as_before = || {
        for (name, ip) in names.iter().zip(&before) {
            for to in [name, ip.as_str()] {
                lab.wait(&format!("{name} answers as {to}"), 20, || {
                    on_h2
                        .fetch("proxy", to)
                        .stdout
                        .starts_with(&format!("{name} "))
                });
            }
            let lookup = on_h2.exec("proxy", &["nslookup", &format!("{name}.weft.internal")]);
            assert!(lookup.stdout.contains(ip), "{lookup}");
        }
        is_published(&engines.scene, 8080, "web");
    };
    on_h1.run(&["restart", "-t", "0", "app"]).ok();
    assert_eq!(address(on_h1, "app", "weft"), before[0]);
    is_as_before();
    // The two can't be told apart.
    on_h1.run(&["stop", "-t", "0", "app", "db", "web"]).ok();
    on_h1.run(&["start", "web", "app", "db"]).ok();
    is_as_before();
    on_h1.run(&["restart", "-t", "0", "db"]).ok();
    is_as_before();
    // A removed container keeps nothing.
    let all = [&["rm", "-f"], &names[..]].concat();
    on_h1.run(&all).ok();
    lab.wait("only the proxy and the hosts are left", 20, || {
        let listed = engines.scene.h2.weft(&["ps", "--json"]).json();
        listed.as_array().map(Vec::len) == Some(3)
    });
}

#[test]
fn compose_tells_a_docker_that_waits_for_the_driver_from_one_that_is_not_used() {
    let lab = Lab::new("no-driver");
    let host = lab.host("h1", &lab.subnet("a"));
    Engine::docker(&host, &[]).stop();

    // In place of weft's driver, this engine finds one that never answers.
    let plugins = host.dir().join("plugins");
    std::fs::create_dir(&plugins).unwrap();
    let _silent = UnixListener::bind(plugins.join("weft.sock")).unwrap();
    let script = "mount --mkdir --bind \"$0\" /run/docker/plugins && exec dockerd";
    let plugins = plugins.to_str().unwrap();
    let mut engine = host.spawn(
        "cut-off",
        &["unshare", "--mount", "sh", "-c", script, plugins],
    );
    engine.wait_for("API listen on", Duration::from_secs(30));

    let project = Project::new(&host, "shop", "services: {web: {image: web}}");
    for (docker, expected) in [("off", "--docker on"), ("on", "Docker runs, but")] {
        host.up(&["--docker", docker]);
        let refusal = project.run("weft compose up -d").fails_with(1);
        assert!(refusal.contains(expected), "{refusal}");
        host.weft(&["down"]).ok();
    }
}
