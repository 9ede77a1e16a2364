//! Shared networks, subnets, the container's own host, and which network publishes ports.

use std::time::Duration;

use super::{Project, items, probes, run_on_machine, server_at, text, two_hosts};
use crate::labels::words;

/// Creates and starts a project's containers while the daemon is suspended. Docker answers no
/// inspection of a container that it is starting.
const START_UNSEEN: &str = r#"
    kill -STOP $daemon
    trap 'kill -CONT $daemon' EXIT
    docker compose up --no-start
    all=$(docker ps --quiet --filter status=created)
    for one in $all; do docker start $one & done
    for one in $all; do
        while timeout 1 docker inspect $one >/dev/null; do :; done
    done
    kill -CONT $daemon
    wait"#;

/// Runs a command that moves both projects. Some versions of Compose create containers that can't
/// move. They must keep running then, and the advice must work.
fn move_all(project: &Project, neighbour: &Project, command: &str) {
    let line = format!("weft compose --move-all {command}");
    let moved = project.run(&line);
    if moved.is_ok() {
        return;
    }

    assert!(moved.stderr.contains("by id"), "{moved}");
    for project in [project, neighbour] {
        assert_ne!(project.run("docker compose ps -q").ok(), "");
        project.run("docker compose stop -t 1").ok();
    }
    project.run(&line).ok();
    for project in [project, neighbour] {
        project.run("docker compose up -d --force-recreate").ok();
    }
}

#[test]
fn proxy_reaches_other_projects_through_an_external_network() {
    let engines = two_hosts("project-proxy");
    let (h1, h2) = (&engines.scene.h1, &engines.scene.h2);
    let external = "networks: { t2_proxy: { external: true }, default: {} }";
    let proxy = format!(
        "services: {{ proxy: {{ image: server, command: proxy, networks: [t2_proxy] }} }}\n{external}"
    );
    let app = format!(
        "services:
          app: {{ image: server, command: app, networks: [default, t2_proxy] }}
          db: {{ image: server, command: db }}\n{external}"
    );
    let [proxy, neighbour] = ["proxy", "neighbour"].map(|name| Project::new(h1, name, &proxy));
    let app = Project::new(h2, "blog", &app);
    proxy
        .run("docker network create --subnet 172.28.0.0/24 --label a=b t2_proxy; docker compose up -d")
        .ok();
    neighbour.run("docker compose up -d").ok();

    assert!(
        proxy
            .run("weft compose up -d")
            .fails_with(1)
            .contains("--move-all")
    );
    move_all(&proxy, &neighbour, "up -d --force-recreate");
    app.run("weft compose up -d").ok();
    for client in [&proxy, &neighbour] {
        for name in ["app", "blog-app-1", "app.t2_proxy"] {
            engines
                .scene
                .lab
                .wait(name, 20, || client.finds("proxy", name) == "app");
        }
        assert_eq!(client.finds("proxy", "db"), "");
    }

    let kept = proxy.run("weft compose release").ok();
    assert!(kept.contains("neighbour-proxy-1"), "{kept}");
    assert_eq!(neighbour.finds("proxy", "app"), "app");
    move_all(&proxy, &neighbour, "release");
    let inspect = "docker network inspect -f '{{.Driver}} {{.Labels.a}} {{(index .IPAM.Config 0).Subnet}}' t2_proxy";
    assert_eq!(proxy.run(inspect).ok(), "bridge b 172.28.0.0/24");
    assert_eq!(neighbour.finds("proxy", "proxy-proxy-1"), "proxy");
}

#[test]
fn small_subnet_claims_its_block_and_looks_local() {
    let engines = two_hosts("project-subnet");
    let lab = &engines.scene.lab;
    let files = probes(&engines.scene.h1).display().to_string();
    let copy = r#"cp /usr/sbin/dnsmasq $(ldd /usr/sbin/dnsmasq | grep -o '/lib[^ ]*') "$0"; cp "$0"/ld-linux* "$0/loader""#;
    run_on_machine(&["sh", "-ec", copy, &files]);
    let file = format!(
        "services:
          resolver:
            image: server
            entrypoint: /x/loader --library-path /x /x/dnsmasq -d --user= --local-service --no-resolv --address=/pi.example/192.0.2.7
            volumes: ['{files}:/x:ro']
            ports: ['53:53/udp']
            networks: {{ default: {{ ipv4_address: 10.40.3.53 }} }}
          client: {{ image: server, command: client, dns: [10.40.3.53] }}
networks: {{ default: {{ ipam: {{ config: [{{ subnet: 10.40.3.0/24 }}] }} }} }}"
    );
    let [one, two] = &Project::on_both(&engines, "home", &file);
    one.run("weft compose up -d resolver").ok();
    two.run("weft compose up -d client").ok();

    lab.wait("dnsmasq answers the other host's container", 20, || {
        two.run("docker compose exec client nslookup -type=a pi.example")
            .stdout
            .contains("192.0.2.7")
    });
    let published = format!(
        "docker compose exec client nslookup -type=a pi.example {}",
        two.host.v4()
    );
    lab.wait("it answers at its published port", 20, || {
        two.run(&published).stdout.contains("192.0.2.7")
    });
    let networks = one.host.weft(&words("network ls --json")).json();
    assert!(
        items(&networks).any(|row| row.to_string().contains("10.40.0.0/20")),
        "{networks}"
    );
    let address = &two.containers()[0]["NetworkSettings"]["Networks"]["home_default"]["IPAddress"];
    assert!(text(address).starts_with("10.40.3."), "{address}");

    let rival = Project::new(&two.host, "rival", &file);
    assert!(
        rival
            .run("weft compose up -d")
            .fails_with(1)
            .contains("not free")
    );
    assert_eq!(rival.services(), "");
}

#[test]
fn own_host_serves_published_ports_and_mode_host_stays_there() {
    let engines = two_hosts("project-host");
    let scene = &engines.scene;
    let file = "services:
      agent: { image: server, command: agent, ports: [{ target: 80, published: '9100', mode: host }] }
      model: { image: server, command: model, ports: ['11434:80'] }
      ui:
        image: server
        command: ui
        environment: { URL: 'http://host.docker.internal:5000' }
        extra_hosts: ['host.docker.internal:host-gateway']";
    let [one, two] = &Project::on_both(&engines, "chat", file);
    let mut program = scene
        .h2
        .spawn_tool("program", &words("serve --name program --port 5000"));
    program.wait_for("ready", Duration::from_secs(10));
    one.run("weft compose up -d agent model").ok();
    let hint = two.run("weft compose up -d ui").stderr;

    scene.lab.wait("ui reaches the published port", 20, || {
        two.finds_at("ui", "host.docker.internal", 11434) == "model"
    });
    assert_eq!(two.finds_at("ui", "host.docker.internal", 5000), "");
    let command = hint
        .lines()
        .find_map(|line| line.split_once("on this host, run: "))
        .unwrap()
        .1;
    two.run(command).ok();
    scene.lab.wait("ui reaches the program", 20, || {
        two.finds_at("ui", "host.docker.internal", 5000) == "program"
    });

    let agents = || {
        [&scene.h1, &scene.h2].map(|host| server_at(&scene.outside, &host.v4().to_string(), 9100))
    };
    assert_eq!(agents(), ["agent", ""]);
    Project::new(
        &scene.h2,
        "chat",
        &file.replace("command: agent", "command: second"),
    )
    .run("weft compose up -d agent")
    .ok();
    scene
        .lab
        .wait("both agents answer", 20, || agents() == ["agent", "second"]);
    assert!((0..10).all(|_| agents() == ["agent", "second"]));
}

#[test]
fn first_network_publishes_whatever_starts_beside_it() {
    let engines = two_hosts("project-first");
    let scene = &engines.scene;
    let file = "services:
      a: { image: server, command: a, ports: ['8001:80'], networks: { weft: { priority: 2 }, default: {} } }
      b: { image: server, command: b, ports: ['8002:80'], networks: { weft: {}, default: { priority: 2 } } }
      c: { image: server, command: c, ports: ['8003:80'], networks: [weft, default] }
      d: { image: server, command: d, ports: ['8004:80'], networks: [weft] }
networks: { weft: { external: true }, default: {} }";
    let project = Project::new(&scene.h1, "mixed", file);
    let servers = |host: &weft_lab::Host| {
        [8001, 8002, 8003, 8004].map(|port| server_at(&scene.outside, &host.v4().to_string(), port))
    };

    let check = |command: &str| {
        let is_right = scene.lab.becomes_true(20, || {
            servers(&scene.h1) == ["a", "b", "c", "d"] && servers(&scene.h2) == ["a", "", "", "d"]
        });
        assert!(
            is_right,
            "{command}: {:?} {:?}",
            servers(&scene.h1),
            servers(&scene.h2)
        );
    };
    for command in ["up -d", "restart", "up -d --force-recreate"] {
        project.run(&format!("docker compose {command}")).ok();
        check(command);
    }

    // On a busy host, the starts begin before the daemon has inspected the containers.
    project.run("docker compose down").ok();
    let daemon = scene.h1.daemon_pid();
    project
        .run(&format!("daemon={daemon}\n{START_UNSEEN}"))
        .ok();
    check("start");
}

#[test]
fn hundred_projects_of_two_networks_fit() {
    let engines = two_hosts("project-hundred");
    let file = "services:
      web: { image: server, command: web, networks: [default, back] }
      db: { image: server, command: db, networks: [back] }
networks: { default: {}, back: { internal: true } }";
    for nth in 0..99 {
        Project::new(&engines.scene.h1, &format!("project{nth}"), file)
            .run("weft compose create")
            .ok();
    }

    let [one, two] = &Project::on_both(&engines, "last", file);
    one.run("weft compose up -d db").ok();
    two.run("weft compose up -d web").ok();
    engines
        .scene
        .lab
        .wait("web finds db", 60, || two.finds("web", "db") == "db");
    assert_eq!(
        items(&one.host.weft(&words("network ls --json")).json()).count(),
        201
    );
}

#[test]
fn plain_compose_finds_a_network_by_the_name_that_was_typed() {
    let engines = two_hosts("project-typed-name");
    engines
        .scene
        .h1
        .weft(&["network", "create", "t2_Proxy"])
        .ok();
    engines.have("t2_Proxy");
    engines.have("t2-proxy");

    let file =
        "services: { web: { image: server, command: web }, db: { image: server, command: db } }
networks: { default: { name: t2_Proxy, external: true } }";
    let [one, two] = &Project::on_both(&engines, "shop", file);
    one.run("docker compose up -d web").ok();
    two.run("weft compose up -d db").ok();
    engines.scene.lab.wait("web finds db", 20, || {
        one.finds("web", "db.t2_Proxy") == "db"
    });
    assert!(two.run("weft export").ok().contains("[networks.t2_Proxy]"));
}
