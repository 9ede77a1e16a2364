//! Published ports of Docker's containers, beside other users of ports.

use std::collections::BTreeSet;

use weft_lab::{Engine, Host};

use super::compose::{project, write_project};
use super::docker::{Engines, is_published};
use crate::firewalls::incoming::Stage;
use crate::labels::{warns, words};
use crate::ports::{leads_to, server};

/// First word of the answer to the host's own processes on that port.
fn own_answer(host: &Host, to: &str) -> String {
    server(host, "tcp", to)
}

/// Waits until this server answers the host's own processes.
fn answers(engines: &Engines, host: &Host, to: &str, server: &str) {
    leads_to(&engines.scene.lab, host, to, server);
}

/// Waits until Docker has told `h1` the container's name. Until then, any other may be its replica.
fn is_listed(engines: &Engines, name: &str) {
    let scene = &engines.scene;
    scene.lab.wait(&format!("weft knows {name}"), 20, || {
        scene.h1.weft(&["ps"]).ok().contains(name)
    });
}

/// Creates a service for containers with the label `tier=shop`, and waits until both hosts know it.
fn create_shop(engines: &Engines, publish: &str) {
    let scene = &engines.scene;
    let create = format!("service create shop --select tier=shop --port 80 --publish {publish}");
    scene.h1.weft(&words(&create)).ok();
    scene.lab.wait("h2 knows the service", 20, || {
        scene.h2.weft(&words("service inspect shop")).is_ok()
    });
}

fn is_refused(docker: &Engine, publish: &str, holder: &str) {
    let run = format!("run --rm --network weft -p {publish} lab true");
    let refused = docker.run(&words(&run));
    let reason = format!("already published by {holder}");
    assert!(refused.stderr.contains(&reason), "{refused}");
}

#[test]
fn a_loopback_port_is_open_on_the_container_s_host_alone() {
    let engines = Engines::new("docker-loopback", &[]);
    let scene = &engines.scene;
    let flags = [
        "--network",
        "weft",
        "-p",
        "127.0.0.1:8081:80",
        "-p",
        "8080:80",
    ];
    engines.on_h1.serve("web", &flags);
    is_published(scene, 8080, "web");
    scene.lab.wait("its host's loopback has it", 20, || {
        own_answer(&scene.h1, "127.0.0.1:8081") == "web"
    });
    assert_eq!(own_answer(&scene.h2, "127.0.0.1:8081"), "");
}

/// Returns the servers that answer twenty connections to a host's port 8080.
fn servers_at(host: &Host, address: &str) -> BTreeSet<String> {
    let to = format!("{address}:8080");
    (0..20).map(|_| own_answer(host, &to)).collect()
}

#[test]
fn namesakes_with_data_share_a_port_only_if_they_are_replicated() {
    let engines = Engines::new("docker-namesakes", &[]);
    let scene = &engines.scene;
    let start = |engine: &Engine, name: &str, label: &str| {
        let flags =
            format!("--network weft --network-alias db -p 8080:80 -v data:/data --label {label}");
        engine.serve(name, &words(&flags));
    };
    start(&engines.on_h1, "one", "weft.replicated=false");
    start(&engines.on_h2, "two", "weft.replicated=false");
    is_listed(&engines, "one");
    is_listed(&engines, "two");

    for (host, own) in [(&scene.h1, "one"), (&scene.h2, "two")] {
        scene.lab.wait("the host reserves the port", 20, || {
            host.status()["reserved_ports"][0].is_object()
        });
        answers(&engines, host, "127.0.0.1:8080", own);
        for address in ["127.0.0.1".to_owned(), host.v4().to_string()] {
            assert_eq!(servers_at(host, &address), [own.to_owned()].into());
        }
    }

    // The port of a stopped database must not lead to the other one.
    engines.on_h1.run(&words("rm -f one")).ok();
    scene
        .lab
        .wait("h1 closes the port for the other one", 20, || {
            scene.h1.weft(&["status"]).ok().contains("it is reserved")
        });
    assert_eq!(servers_at(&scene.h1, "127.0.0.1"), [String::new()].into());

    engines.on_h2.run(&words("rm -f two")).ok();
    start(&engines.on_h1, "one", "weft.replicated=true");
    start(&engines.on_h2, "two", "weft.replicated=true");
    for host in [&scene.h1, &scene.h2] {
        scene.lab.wait("both get clients", 30, || {
            servers_at(host, "127.0.0.1") == ["one", "two"].map(str::to_owned).into()
        });
    }
}

#[test]
fn replicas_of_a_compose_service_share_its_port() {
    let engines = Engines::new("docker-replicas", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    let dir = project(on_h1, "shop", &[("web", "weft], ports: [\"8080:80\"")]);
    on_h1.compose(&dir, &["up", "-d", "--scale", "web=3"]).ok();
    let all = on_h1.compose(&dir, &["ps", "-q", "web"]).ok();
    assert_eq!(all.lines().count(), 3);
    assert!(!scene.h1.status().to_string().contains("port-lost"));
    // The remaining container answers.
    for one in all.lines() {
        is_published(scene, 8080, "shop-web");
        on_h1.run(&["rm", "-f", one]).ok();
    }
}

#[test]
fn containers_that_start_together_get_different_ports() {
    let engines = Engines::new("docker-together", &[]);
    let scene = &engines.scene;
    let names = ["web1", "web2", "web3", "web4", "web5", "web6"];
    std::thread::scope(|scope| {
        for (name, docker) in names
            .into_iter()
            .zip([&engines.on_h1, &engines.on_h2].repeat(3))
        {
            scope.spawn(move || docker.serve(name, &["--network", "weft", "-p", "80"]));
        }
    });

    let mut servers = Vec::new();
    let is_each_reached = scene.lab.becomes_true(20, || {
        // Each host has its own half of the range.
        let ports = (61_000..61_003).chain(63_268..63_271);
        servers = ports
            .map(|port| own_answer(&scene.h1, &format!("127.0.0.1:{port}")))
            .collect();
        servers.sort();
        servers == names
    });
    assert!(is_each_reached, "{servers:?}");
}

#[test]
fn one_port_for_two_containers_that_start_together_is_refused() {
    let engines = Engines::new("docker-same-port", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    let web = "weft], ports: [\"8080:80\"";
    let dir = write_project(on_h1, "shop", &[("one", web), ("two", web)]);

    let up = on_h1.compose(&dir, &["up", "-d"]);
    assert!(up.stderr.contains("already published by container"), "{up}");

    let mut running = String::new();
    scene.lab.wait("exactly one runs", 20, || {
        running = on_h1.run(&words("ps --format {{.Names}}")).ok();
        running.lines().count() == 1
    });
    on_h1.run(&["restart", "-t", "0", &running]).ok();
    is_published(
        scene,
        8080,
        running.replace('_', "-").trim_end_matches("-1"),
    );
}

#[test]
fn range_around_the_port_of_a_running_container_is_refused() {
    let engines = Engines::new("docker-around", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    engines
        .on_h2
        .serve("far", &words("--network weft -p 8080:80"));
    on_h1.serve("near", &words("--network weft -p 8085:80"));
    is_published(scene, 8080, "far");
    is_published(scene, 8085, "near");
    is_listed(&engines, "near");

    let range = "run -d --name wide --network weft -p 8080-8090:8080-8090 lab true";
    let refused = on_h1.run(&words(range));
    let reason = "8085/tcp: already published by container";
    assert!(refused.stderr.contains(reason), "{refused}");
}

#[test]
fn port_at_one_address_and_at_all_addresses_is_refused_as_on_the_bridge() {
    let engines = Engines::new("docker-addresses", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    on_h1.run(&words("network create plain")).ok();

    for (network, port) in [("plain", 8080), ("weft", 8090)] {
        let all = format!("--network {network} -p {port}:80");
        let one = format!("--network {network} -p 127.0.0.1:{port}:80");
        for (name, first, second) in [("all", &all, &one), ("one", &one, &all)] {
            on_h1.serve(name, &words(first));
            scene.lab.wait("the first container is known", 20, || {
                network == "plain" || scene.h1.weft(&["ps"]).ok().contains(name)
            });

            let refused = on_h1.run(&words(&format!("run --rm {second} lab true")));
            assert!(refused.stderr.contains(&port.to_string()), "{refused}");
            assert!(!refused.is_ok(), "{refused}");
            on_h1.run(&["rm", "-f", name]).ok();
        }
    }
}

#[test]
fn service_at_one_host_s_address_keeps_containers_from_its_port_only_there() {
    let engines = Engines::new("docker-host-address", &[]);
    let scene = &engines.scene;
    create_shop(&engines, &format!("{}:8080:80", scene.h1.v4()));
    is_refused(&engines.on_h1, "8080:80", "service \"shop\"");

    engines
        .on_h2
        .serve("far", &words("--network weft -p 8080:80"));
    answers(&engines, &scene.h2, "127.0.0.1:8080", "far");
    answers(&engines, &scene.h1, "127.0.0.1:8080", "far");
    assert_eq!(
        own_answer(&scene.h2, &format!("{}:8080", scene.h1.v4())),
        ""
    );
    is_refused(&engines.on_h1, "8080:80", "service \"shop\"");
}

#[test]
fn service_gets_its_floating_address_although_a_container_publishes_the_port() {
    let engines = Engines::new("docker-floating", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    let [a, b, c, _] = scene.h1.v4().octets();
    let floating = format!("{a}.{b}.{c}.200");
    let change_address = |verb: &str| {
        let command = format!("ip addr {verb} {floating}/24 dev eth0");
        scene.h1.run(&words(&command)).ok();
    };

    create_shop(&engines, &format!("{floating}:8080:80"));
    on_h1.serve("backend", &words("--network weft -l tier=shop"));
    engines
        .on_h2
        .serve("far", &words("--network weft -p 8080:80"));
    is_published(scene, 8080, "far");

    change_address("add");
    for host in [&scene.h1, &scene.h2] {
        answers(&engines, host, &format!("{floating}:8080"), "backend");
    }
    answers(&engines, &scene.h2, "127.0.0.1:8080", "far");
    is_published(scene, 8080, "far");
    let shop = scene.h1.weft(&words("service inspect shop")).ok();
    assert!(!shop.contains("can't be served"), "{shop}");

    change_address("del");
    is_published(scene, 8080, "far");
}

#[test]
fn backend_keeps_its_own_port_when_its_service_gets_it_at_one_address() {
    let engines = Engines::new("docker-own-service", &[]);
    let scene = &engines.scene;
    let flags = words("--network weft -l tier=shop -p 8080:80");
    engines.on_h1.serve("backend", &flags);
    is_listed(&engines, "backend");
    is_published(scene, 8080, "backend");

    create_shop(&engines, "127.0.0.1:8080:80");
    answers(&engines, &scene.h1, "127.0.0.1:8080", "backend");
    is_published(scene, 8080, "backend");
}

#[test]
fn service_at_all_addresses_keeps_containers_from_another_host_s_address() {
    let engines = Engines::new("docker-other-address", &[]);
    create_shop(&engines, "8080:80");

    let at_h1 = format!("{}:8080:80", engines.scene.h1.v4());
    is_refused(&engines.on_h2, &at_h1, "service \"shop\"");
}

#[test]
fn loopback_port_leads_to_the_host_s_own_container_although_another_host_publishes_it() {
    let engines = Engines::new("docker-own-loopback", &[]);
    let scene = &engines.scene;
    engines
        .on_h2
        .serve("far", &words("--network weft -p 8080:80"));
    is_published(scene, 8080, "far");

    engines
        .on_h1
        .serve("near", &words("--network weft -p 127.0.0.1:8080:80"));
    for (host, server) in [(&scene.h1, "near"), (&scene.h2, "far")] {
        answers(&engines, host, "127.0.0.1:8080", server);
    }

    is_listed(&engines, "near");
    is_refused(&engines.on_h1, "8080:80", "container \"near\"");
}

#[test]
fn port_of_a_declared_service_is_only_for_its_containers_on_their_host() {
    let engines = Engines::new("docker-service-address", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    on_h1.serve(
        "all",
        &words("--network weft -l weft.service=shop -p 8080:80"),
    );
    scene.lab.wait("the service exists", 20, || {
        scene.h1.weft(&words("service inspect shop")).is_ok()
    });
    is_published(scene, 8080, "all");

    is_refused(on_h1, "127.0.0.1:8080:80", "service \"shop\"");
    on_h1.serve(
        "second",
        &words("--network weft -l weft.service=shop -p 8080:80"),
    );

    engines
        .on_h2
        .serve("blog", &words("--network weft -p 8080:80"));
    answers(&engines, &scene.h2, "127.0.0.1:8080", "blog");
}

#[test]
fn second_declared_service_with_a_port_is_reported_until_the_port_is_free() {
    let engines = Engines::new("docker-two-services", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    on_h1.serve(
        "one",
        &words("--network weft -l weft.service=shop -p 8080:80"),
    );
    scene.lab.wait("the service exists", 20, || {
        scene.h1.weft(&words("service inspect shop")).is_ok()
    });

    is_published(scene, 8080, "one");
    engines.on_h2.serve(
        "two",
        &words("--network weft -l weft.service=blog -p 8080:80"),
    );
    let warning = "weft.service of container two has no effect: port 8080/tcp is already published";
    warns(&scene.lab, &scene.h2, warning);
    answers(&engines, &scene.h1, "127.0.0.1:8080", "one");
    scene
        .lab
        .wait("h2 does not lead to the other service", 20, || {
            own_answer(&scene.h2, "127.0.0.1:8080").is_empty()
        });

    on_h1.run(&words("rm -f one")).ok();
    is_published(scene, 8080, "two");
    assert!(!scene.h2.status().to_string().contains("label-ignored"));
}

#[test]
fn ports_from_a_range_avoid_used_ones() {
    let engines = Engines::new("docker-range", &[]);
    let scene = &engines.scene;
    engines.on_h2.serve(
        "first",
        &[
            "--network",
            "weft",
            "-p",
            "8080:80",
            "-p",
            "10000-20000:10000-20000/udp",
        ],
    );
    is_published(scene, 8080, "first");
    let range = ["--network", "weft", "-p", "8080-8081:80"];
    engines.on_h1.serve("second", &range);
    is_published(scene, 8081, "second");
    let third = [
        &["run", "-d", "--name", "third"],
        &range[..],
        &["lab", "true"],
    ]
    .concat();
    let refused = engines.on_h1.run(&third);
    assert!(refused.stderr.contains("by second"), "{refused}");
}

#[test]
fn containers_in_two_networks_answer_host_processes() {
    let engines = Engines::new("docker-both", &[]);
    let (scene, on_h1) = (&engines.scene, &engines.on_h1);
    scene.h1.weft(&["network", "create", "blue"]).ok();
    engines.have("blue");
    on_h1.serve("web", &["--network", "weft", "-p", "8601:80"]);
    on_h1.run(&["network", "connect", "blue", "web"]).ok();
    is_published(scene, 8601, "web");
    for host in [&scene.h1, &scene.h2] {
        scene.lab.wait("loopback leads to it", 10, || {
            own_answer(host, "127.0.0.1:8601") == "web"
        });
    }
    engines.on_h2.serve("app", &["--network", "weft"]);
    let mut output = String::new();
    let is_reported = scene.lab.becomes_true(5, || {
        output = scene.h2.weft(&["why", "app", "web:81"]).to_string();
        output.contains("no program listens on port 81")
    });
    assert!(is_reported, "{output}");
}

/// Installs weft's driver for podman. From then on, weft does not bind the ports of containers.
fn leave_ports_to_podman(host: &Host) {
    let driver = Host::binary("weft-netavark");
    host.run(&["install", "-D", &driver, "/usr/local/libexec/netavark/weft"])
        .ok();
}

#[test]
fn a_bridge_container_has_the_port_that_weft_has_left_to_podman() {
    let lab = weft_lab::Lab::new("docker-vacant");
    let [h1, h2] = lab.two();
    let docker = Engine::docker(&h1, &[]);
    leave_ports_to_podman(&h1);
    lab.cluster(&[h1.clone(), h2.clone()]);
    let at_one = format!("{}:6380", h1.v4());
    let ports = format!("-p 6379:80 -p 6379:80/udp -p {at_one}:80");
    let _far = h2.serve_with("far", &words(&ports));
    leads_to(&lab, &h1, "127.0.0.1:6379", "far");

    let ports = "-p 127.0.0.1:6379:80 -p 127.0.0.1:6379:80/udp -p 127.0.0.1:6380:80";
    docker.serve("near", &words(ports));
    for proto in ["tcp", "udp"] {
        lab.wait("the container has its port", 20, || {
            let name = server(&h1, proto, "127.0.0.1:6379");
            assert_ne!(name, "far", "{proto}");
            name == "near"
        });
    }
    assert_eq!(own_answer(&h1, "127.0.0.1:6380"), "near");
    assert_eq!(own_answer(&h1, &at_one), "far");

    docker.run(&words("rm -f near")).ok();
    warns(&lab, &h1, "reserved for program");
    assert_eq!(own_answer(&h1, "127.0.0.1:6379"), "");
    h1.weft(&words("port release 6379")).ok();
    leads_to(&lab, &h1, "127.0.0.1:6379", "far");
}

#[test]
fn the_firewall_decides_about_a_port_that_is_left_to_podman() {
    let stage = Stage::with("incoming-podman", |lab| {
        let h1 = lab.host("h1", &lab.subnet("a"));
        h1.boot();
        leave_ports_to_podman(&h1);
        h1
    });
    stage.admit_friend();
    stage.serves_only_the_friend();
    stage.h1.weft(&["restart"]).ok();
    stage.serves_only_the_friend();
}
