//! Projects of `weft compose` beside a host with 0.7.0, and on a host that goes back to it.

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use weft_lab::{Engine, Lab, Release};

use super::PREVIOUS;
use crate::engines::projects::vips::{is_virtual, resolve};
use crate::engines::projects::{Project, add_server_image, faults, server_at};

#[test]
fn global_copies_and_spares_of_0_7_0_keep_their_roles_and_survive_going_back() {
    let lab = Lab::new("older-global");
    let hosts = lab.two();
    hosts.iter().for_each(|host| host.install(PREVIOUS));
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

    change(0, Release::Current);
    change(1, Release::Current);
    project(0, "/cache").run("weft compose up -d").ok();

    for (at, release) in [
        (1, Release::Current),
        (1, PREVIOUS),
        (0, PREVIOUS),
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
fn virtual_ip_of_a_project_works_on_0_7_0_and_survives_going_back() {
    let lab = Lab::new("older-vips");
    let hosts = lab.two();
    let [new, old] = &hosts;
    hosts.iter().for_each(|host| host.install(PREVIOUS));
    let engines = [new, old].map(|host| Engine::docker(host, &[]));
    lab.cluster(&hosts);
    add_server_image(&engines.each_ref());

    let file = "services:
      api: { image: server, command: api, deploy: { endpoint_mode: vip } }
      web: { image: server, command: web }";
    let [here, there] = [new, old].map(|host| Project::new(host, "shop", file));
    here.run("weft compose up -d").ok();
    there.run("weft compose up -d web").ok();
    let both_find_api = || {
        for project in [&here, &there] {
            lab.wait("the name leads to the virtual IP", 20, || {
                is_virtual(&resolve(project, "web", "api")) && project.finds("web", "api") == "api"
            });
        }
    };
    both_find_api();
    let vip = resolve(&here, "web", "api");

    for release in [Release::Current, PREVIOUS, Release::Current] {
        new.install(release);
        new.weft(&["restart"]).ok();
        here.run("weft compose up -d --force-recreate").ok();
        both_find_api();
    }
    assert_eq!(resolve(&here, "web", "api"), vip);

    // A change of the hosts needs the new version everywhere.
    let added = format!("{file}\n      job: {{ image: server, command: job }}");
    let here = Project::new(new, "shop", &added);
    let error = here.run("weft compose up -d").fails_with(1);
    assert!(error.contains("upgrade h2"), "{error}");
    old.install(Release::Current);
    old.weft(&["restart"]).ok();
    lab.wait("the change is possible", 20, || {
        here.run("weft compose up -d").is_ok()
    });
    both_find_api();
}

#[test]
fn the_stories_find_the_faults_of_the_previous_release() {
    let found = faults::found(PREVIOUS);
    assert_eq!(found, ["failover", "repetition", "staging", "migration"]);
}

const STORY_FILE: &str = "services:
  db: { image: server, command: db, volumes: ['data:/data'] }
  web: { image: server, command: web, deploy: { replicas: 2 } }
  probe: { image: server, command: probe, deploy: { mode: global } }
volumes: { data: {} }";
const ACTS: [&str; 8] = [
    "weft compose up -d",
    "weft compose up -d db",
    "weft compose up -d web",
    "docker compose up -d",
    "docker compose stop db",
    "docker compose down",
    "weft compose down -v",
    "weft compose rm --stop --force db",
];

/// Returns the addresses that a host's clients get for db and web.
fn copies(part: &Project) -> String {
    let ask = "for name in db web; do nslookup -type=a $name | grep 'Address: ' | sort; echo; done";
    part.run(&format!(
        "docker compose exec probe sh -c \"{}\"",
        ask.replace('$', "\\$")
    ))
    .ok()
}

#[test]
fn generated_layouts_of_0_7_0_keep_their_clients_through_the_upgrade() {
    let lab = Lab::new("older-stories");
    let hosts = lab.two();
    hosts.iter().for_each(|host| host.install(PREVIOUS));
    let engines = hosts.each_ref().map(|host| Engine::docker(host, &[]));
    lab.cluster(&hosts);
    add_server_image(&engines.each_ref());

    let mut parts = Vec::new();
    for seed in 0..10 {
        let mut rng = StdRng::seed_from_u64(seed);
        let both = hosts
            .each_ref()
            .map(|host| Project::new(host, &format!("s{seed}"), STORY_FILE));
        for part in &both {
            part.run("weft compose up -d probe").ok();
        }
        for _ in 0..6 {
            let (part, act) = (
                both.choose(&mut rng).unwrap(),
                ACTS.choose(&mut rng).unwrap(),
            );
            println!("{}", part.run(act));
        }
        for part in &both {
            part.run("docker compose up -d probe").ok();
        }
        parts.extend(both);
    }

    let observe = || Vec::from_iter(parts.iter().map(copies));
    let mut before = Vec::new();
    lab.wait("the answers stay the same", 60, || {
        std::mem::replace(&mut before, observe()) == before
    });
    assert!(before.concat().matches("Address").count() > parts.len());
    let is_unchanged = |when: &str| {
        lab.becomes_true(30, || observe() == before);
        assert_eq!(observe(), before, "{when}");
    };

    for host in &hosts {
        host.install(Release::Current);
        host.weft(&["restart"]).ok();
        is_unchanged(host.name());
    }
    // The first new layout converts the records of all others.
    let first = Project::new(&hosts[0], "first", STORY_FILE);
    first.run("weft compose up -d").ok();
    is_unchanged("after the conversion");
}
