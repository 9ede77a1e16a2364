//! Projects of `weft compose` beside a host with 0.4.0, and on a host that goes back to it.

use weft_lab::{Engine, Lab, Release};

use crate::engines::projects::vips::{is_virtual, resolve};
use crate::engines::projects::{Project, add_server_image, server_at};

fn file(prefix: &str) -> String {
    format!(
        "services:
          db: {{ image: server, command: {prefix}db }}
          web: {{ image: server, command: {prefix}web, ports: ['8080:80'], depends_on: [db] }}"
    )
}

#[test]
fn older_hosts_keep_their_bridges_and_a_project_survives_going_back() {
    let lab = Lab::new("older-compose");
    let hosts = lab.two();
    let [new, old] = &hosts;
    old.install(Release::Fourth);
    let engines = [new, old].map(|host| Engine::docker(host, &[]));
    lab.cluster(&hosts);
    add_server_image(&engines.each_ref());

    let project = Project::new(new, "shop", &file(""));
    project.run("weft compose up -d").ok();
    lab.wait("the older host serves the port", 20, || {
        server_at(old, "127.0.0.1", 8080) == "web"
    });
    lab.wait("its engine lists the network", 20, || {
        engines[1]
            .run(&["network", "ls"])
            .ok()
            .contains("shop-default-")
    });
    let namesake = Project::new(old, "shop", &file("old-").replace("8080", "8081"));
    namesake.run("docker compose up -d").ok();
    assert_eq!(namesake.driver("default"), "bridge");
    lab.wait("it has its own database", 20, || {
        namesake.finds("web", "db") == "old-db"
    });

    // A contested port, so that the host has a reservation too.
    let rival = Project::new(
        old,
        "rival",
        &format!(
            "{}\nnetworks: {{ default: {{ name: weft, external: true }} }}",
            file("rival-")
        ),
    );
    rival.run("docker compose up -d").ok();
    lab.wait("the port is reserved", 20, || {
        new.weft(&["status"]).ok().contains("reserved")
    });

    for release in [Release::Fourth, Release::Current] {
        new.install(release);
        new.weft(&["restart"]).ok();
        project.run("docker compose up -d --force-recreate").ok();
        assert_eq!(project.driver("default"), "weft");
        lab.wait("the project works", 20, || {
            project.finds("web", "db") == "db" && server_at(new, "127.0.0.1", 8080) == "web"
        });
    }
    project
        .run("docker compose down; docker compose up -d")
        .ok();
    assert_eq!(
        [project.driver("default"), project.services()],
        ["weft", "db web"]
    );
}

#[test]
fn upgrade_neither_closes_nor_widens_the_ports_of_existing_containers() {
    let lab = Lab::new("older-scopes");
    let hosts = lab.two();
    let [own, other] = &hosts;
    own.install(Release::Fifth);
    let engine = Engine::docker(own, &["--ip=127.0.0.1"]);
    lab.cluster(&hosts);
    add_server_image(&[&engine]);

    let agent = "services: { agent: { image: server, command: agent, ports: [
        { target: 80, published: '9100', mode: host } ] } }";
    Project::new(own, "shop", agent)
        .run("weft compose up -d")
        .ok();
    // With another file, 0.5.0 forgets the agent's mode.
    let project = Project::new(own, "shop", &file(""));
    project.run("weft compose up -d").ok();

    own.install(Release::Current);
    own.weft(&["restart"]).ok();
    lab.wait("the open port is reported", 20, || {
        own.weft(&["status"]).ok().contains("shop-web-1")
    });
    project
        .run("docker restart shop-agent-1; docker restart shop-web-1")
        .ok();
    let servers = |port| [own, other].map(|host| server_at(other, &host.v4().to_string(), port));
    lab.wait("the port stays open", 20, || {
        servers(8080) == ["web", "web"]
    });
    assert_eq!(servers(9100), ["agent", ""]);

    project
        .run("docker compose up -d --force-recreate web")
        .ok();
    for release in [Release::Fifth, Release::Current] {
        own.install(release);
        own.weft(&["restart"]).ok();
        lab.wait("the new container has the default address", 20, || {
            server_at(own, "127.0.0.1", 8080) == "web" && servers(8080) == ["", ""]
        });
    }
}

#[test]
fn container_from_the_time_of_a_downgrade_keeps_its_port() {
    let lab = Lab::new("older-between");
    let hosts = lab.two();
    let [own, other] = &hosts;
    let engine = Engine::docker(own, &["--ip=127.0.0.1"]);
    lab.cluster(&hosts);
    add_server_image(&[&engine]);
    let project = Project::new(own, "shop", &file(""));
    project.run("weft compose up -d").ok();

    own.install(Release::Fifth);
    own.weft(&["restart"]).ok();
    project.run("weft compose release").ok();
    project.run("weft compose up -d --force-recreate").ok();
    lab.wait("the old daemon names the container", 20, || {
        own.weft(&["ps"]).ok().contains("shop-web-1")
    });

    own.install(Release::Current);
    own.weft(&["restart"]).ok();
    lab.wait("the open port is reported", 20, || {
        own.weft(&["status"]).ok().contains("shop-web-1")
    });
    project.run("docker restart shop-web-1").ok();
    lab.wait("the port stays open", 20, || {
        server_at(other, &own.v4().to_string(), 8080) == "web"
    });
}

#[test]
fn copies_from_0_5_0_stay_in_use_and_homes_survive_going_back() {
    let lab = Lab::new("older-homes");
    let hosts = lab.two();
    hosts.iter().for_each(|host| host.install(Release::Fifth));
    let engines = hosts.each_ref().map(|host| Engine::docker(host, &[]));
    lab.cluster(&hosts);
    add_server_image(&engines.each_ref());
    let [one, two] = &hosts.each_ref().map(|host| {
        let name = host.name();
        let file = format!(
            "services:
              db: {{ image: server, command: db-{name}, volumes: [/data] }}
              files: {{ image: server, command: files-{name}, volumes: [/data] }}
              web: {{ image: server, command: web }}"
        );
        Project::new(host, "shop", &file)
    });
    one.run("weft compose up -d db files").ok();
    two.run("weft compose up -d files web").ok();

    let change = |at: usize, release| {
        hosts[at].install(release);
        hosts[at].weft(&["restart"]).ok();
    };
    change(1, Release::Current);
    two.run("weft compose up -d").ok();
    assert_eq!(two.services(), "files web");
    two.run("docker compose up -d").ok();

    for release in [Release::Current, Release::Fifth, Release::Current] {
        change(0, release);
        lab.wait("only the new copy is spare", 20, || {
            let rows = two.run("weft compose ps").ok();
            let spares = Vec::from_iter(rows.lines().filter(|row| row.contains("spare")));
            matches!(spares[..], [row] if row.starts_with("db") && row.contains("h2"))
                && two.finds("web", "db") == "db-h1"
        });
    }

    change(1, Release::Fifth);
    lab.wait("0.5.0 runs the project", 20, || {
        two.finds("web", "files").starts_with("files")
    });
    change(1, Release::Current);
    lab.wait("the spare is one again", 20, || {
        two.finds("web", "db") == "db-h1"
    });
}

#[test]
fn global_copies_and_spares_of_0_6_0_keep_their_roles_and_survive_going_back() {
    let lab = Lab::new("older-global");
    let hosts = lab.two();
    hosts.iter().for_each(|host| host.install(Release::Sixth));
    let engines = hosts.each_ref().map(|host| Engine::docker(host, &[]));
    lab.cluster(&hosts);
    add_server_image(&engines.each_ref());
    let project = |at: usize, volumes: &str| {
        let name = hosts[at].name();
        let file = format!(
            "services:
              db: {{ image: server, command: db-{name}, volumes: ['./data:/data'] }}
              web: {{ image: server, command: {name}, ports: ['8080:80'], volumes: [{volumes}],
                deploy: {{ mode: global }} }}"
        );
        Project::new(&hosts[at], "shop", &file)
    };
    let change = |at: usize, release| {
        hosts[at].install(release);
        hosts[at].weft(&["restart"]).ok();
    };
    project(0, "").run("weft compose up -d").ok();
    let two = project(1, "");
    two.run("weft compose up -d; docker compose up -d").ok();

    hosts[1].install(Release::Current);
    let error = two.run("weft compose up -d").fails_with(1);
    assert!(
        error.contains("0.6.0, so first run: weft restart"),
        "{error}"
    );
    change(0, Release::Current);
    change(1, Release::Current);
    project(0, "/cache").run("weft compose up -d").ok();

    for (at, release) in [
        (1, Release::Current),
        (1, Release::Sixth),
        (0, Release::Sixth),
        (1, Release::Current),
    ] {
        change(at, release);
        for (client, server) in [(0, "h2"), (1, "h1")] {
            lab.wait("both global copies serve", 30, || {
                server_at(&hosts[client], "127.0.0.1", 8080) == server
            });
        }
        lab.wait("the second database stays spare", 20, || {
            let rows = two.run("weft compose ps").ok();
            rows.matches("spare").count() == 1 && two.finds("web", "db") == "db-h1"
        });
    }
}

#[test]
fn virtual_ip_of_a_project_is_inert_for_0_6_0_and_survives_going_back() {
    let lab = Lab::new("older-vips");
    let hosts = lab.two();
    let [new, old] = &hosts;
    old.install(Release::Sixth);
    let engines = [new, old].map(|host| Engine::docker(host, &[]));
    lab.cluster(&hosts);
    add_server_image(&engines.each_ref());

    let file = "services:
      api: { image: server, command: api, deploy: { endpoint_mode: vip } }
      web: { image: server, command: web }";
    let [here, there] = [new, old].map(|host| Project::new(host, "shop", file));
    let started = here.run("weft compose up -d");
    assert!(
        started.is_ok() && started.stderr.contains("too old"),
        "{started}"
    );
    there.run("weft compose up -d web").ok();
    let finds_api = |project: &Project, by_vip: bool| {
        lab.wait("the name works", 20, || {
            is_virtual(&resolve(project, "web", "api")) == by_vip
                && project.finds("web", "api") == "api"
        });
    };
    finds_api(&here, true);
    finds_api(&there, false);

    let vip = format!("{}:80", resolve(&here, "web", "api"));
    let stranger = old.serve("stranger", &[]);
    assert!(!stranger.tool(&["ask", "tcp", &vip, "--wait", "1"]).is_ok());

    for release in [Release::Sixth, Release::Current] {
        new.install(release);
        new.weft(&["restart"]).ok();
        here.run("weft compose up -d --force-recreate").ok();
        finds_api(&here, release == Release::Current);
        finds_api(&there, false);
    }
    assert_eq!(format!("{}:80", resolve(&here, "web", "api")), vip);
}
