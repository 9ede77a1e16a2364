//! Clients keep their database, whatever people type out of habit.

use weft_lab::Out;

use super::commands::has_warning;
use super::{Engines, Project, server_at, two_hosts};

/// Without `depends_on`. The database answers with the name of its host.
const SHOP: &str = "services:
  db: { image: server, command: 'db-${HOST}', volumes: ['data:/data'], ports: ['5432:80'] }
  cron: { image: server, command: cron, volumes: ['/bin/busybox:/crontab'] }
  web: { image: server, command: web }
volumes: { data: {} }";

pub(super) fn on_both(engines: &Engines, name: &str, file: &str) -> [Project; 2] {
    let both = Project::on_both(engines, name, file);
    for part in &both {
        std::fs::write(part.dir.join(".env"), format!("HOST={}", part.host.name())).unwrap();
    }
    both
}

/// Starts db and cron on h1, and web on h2.
fn shop(engines: &Engines) -> [Project; 2] {
    let [one, two] = on_both(engines, "shop", SHOP);
    one.run("weft compose up -d db cron").ok();
    two.run("weft compose up -d web").ok();
    uses_only(engines, &two, "db-h1");
    [one, two]
}

/// Waits until a host's web and its published port get this server, and checks that they keep it.
#[track_caller]
fn uses_only(engines: &Engines, client: &Project, server: &str) {
    let answers = || {
        let port = server_at(&engines.scene.outside, &client.host.v4().to_string(), 5432);
        [
            client.finds("web", "db"),
            client.finds("web", "shop-db-1"),
            port,
        ]
    };
    engines
        .scene
        .lab
        .becomes_true(30, || answers() == [server; 3]);
    for _ in 0..4 {
        assert_eq!(answers(), [server; 3]);
    }
}

pub(super) fn wait_for_status(engines: &Engines, part: &Project, text: &str) {
    engines.scene.lab.wait(text, 30, || {
        part.host.status()["warnings"].to_string().contains(text)
    });
}

/// Waits until `weft compose ps` has these words in a row.
pub(super) fn wait_for_row(engines: &Engines, part: &Project, words: &str) {
    engines.scene.lab.wait(words, 30, || {
        let listed = part.run("weft compose ps").ok();
        Vec::from_iter(listed.split_whitespace())
            .join(" ")
            .contains(words)
    });
}

#[track_caller]
pub(super) fn says(out: Out, text: &str) {
    assert!(out.is_ok() && out.stderr.contains(text), "{out}");
}

#[test]
fn habitual_up_never_leads_to_an_empty_database() {
    let engines = two_hosts("homes-habit");
    let [one, two] = &shop(&engines);

    let plan = two.run("weft compose --dry-run up -d").ok();
    assert!(
        plan.contains("use on h1") && plan.contains("this host is its home"),
        "{plan}"
    );
    two.run("docker compose down; weft compose up -d").ok();
    assert_eq!(two.services(), "web");

    two.run("docker compose up -d").ok();
    wait_for_status(&engines, one, "a spare copy on h2");
    uses_only(&engines, two, "db-h1");
    assert_eq!(two.run("weft compose ps").ok().matches("spare").count(), 1);

    one.run("docker compose down").ok();
    uses_only(&engines, two, "");
    two.run("docker compose down -v").ok();
    engines.scene.lab.wait("the spare is forgotten", 20, || {
        !two.run("weft compose ps").ok().contains("h2")
    });
    two.run("weft compose up -d web").ok();
    says(two.run("weft compose up -d"), "the data of db is on h1");
    assert_eq!(two.services(), "web");

    one.run("weft compose down -v").ok();
    two.run("weft compose up -d").ok();
    assert_eq!(two.services(), "cron db web");
    uses_only(&engines, two, "db-h2");
}

#[test]
fn copy_that_the_user_has_replaced_does_not_come_back() {
    let engines = two_hosts("homes-stale");
    let [one, two] = &shop(&engines);
    two.run("weft compose create db").ok();
    one.run("docker compose stop db; weft compose up -d").ok();
    uses_only(&engines, two, "db-h1");

    says(two.run("weft compose up -d db"), "clients use both");
    wait_for_row(&engines, one, "db h2 running");
    says(
        one.run("weft compose rm --force --stop db"),
        "db here is retired",
    );

    one.host.weft(&["restart"]).ok();
    says(one.run("weft compose up -d"), "data of db that is not used");
    assert_eq!(one.run("docker compose ps -q db").ok(), "");
    one.run("docker compose up -d").ok();
    uses_only(&engines, one, "db-h2");

    two.run("docker compose stop db").ok();
    wait_for_row(&engines, one, "db h2 exited");
    says(
        one.run("weft compose up -d db"),
        "it replaces the copy on h2",
    );
    uses_only(&engines, two, "db-h1");
}

#[test]
fn spare_is_adopted_while_the_home_is_away_and_each_side_keeps_its_copy() {
    let engines = two_hosts("homes-split");
    let lab = &engines.scene.lab;
    let [one, two] = &shop(&engines);
    one.run("weft compose up -d web").ok();

    one.host.cut(&two.host);
    lab.wait("h1 is down", 60, || {
        two.run("weft compose ps").ok().contains("unknown")
    });
    two.run("docker compose up -d").ok();
    wait_for_status(&engines, two, "a spare copy on h2");
    assert_eq!(two.finds("web", "db"), "");
    says(
        two.run("weft compose up -d db"),
        "clients change to the copy here",
    );
    uses_only(&engines, two, "db-h2");

    one.host.heal(&two.host);
    wait_for_status(&engines, one, "choose one");
    uses_only(&engines, one, "db-h1");
    uses_only(&engines, two, "db-h2");
    let listed = one.run("weft compose ps").ok();
    assert!(listed.contains("running, for other clients"), "{listed}");

    one.run("docker compose down; weft compose up -d").ok();
    uses_only(&engines, one, "db-h1");

    two.run("docker compose rm -f --stop db").ok();
    lab.wait("h1 knows it", 20, || {
        one.run("weft compose ps").ok().contains("data kept")
    });
    one.run("weft compose up -d db").ok();
    uses_only(&engines, two, "db-h1");
    lab.wait("the warning ends", 20, || {
        !has_warning(&one.host, "second-copy")
    });
}

#[test]
fn removed_host_leaves_no_empty_database_behind() {
    let engines = two_hosts("homes-lost");
    let [one, two] = &shop(&engines);
    one.run("docker compose down; weft reset --yes").ok();
    wait_for_status(&engines, two, "the data of service db");

    let error = two.run("weft compose up -d").fails_with(1);
    assert!(error.contains("weft compose up -d db"), "{error}");
    two.run("docker compose up -d").ok();
    uses_only(&engines, two, "");
    two.run("weft compose up -d db").ok();
    uses_only(&engines, two, "db-h2");
}

#[test]
fn moved_scheduler_stays_single_and_its_sidecar_follows() {
    let engines = two_hosts("homes-single");
    let file = "services:
      cron: { image: server, command: cron, deploy: { replicas: 1 } }
      tunnel: { image: server, entrypoint: [sleep, '600'], stop_signal: KILL, network_mode: 'service:cron' }
      web: { image: server, command: web }";
    let [one, two] = &on_both(&engines, "jobs", file);
    let running = |part: &Project| {
        part.run("docker compose ps --services --status running | sort | xargs")
            .ok()
    };

    one.run("weft compose up -d && weft compose stop cron").ok();
    wait_for_row(&engines, two, "cron h1 exited");
    let moved = two.run("weft compose up -d cron");
    assert!(
        moved.is_ok() && !moved.stderr.contains("restart"),
        "{moved}"
    );
    wait_for_row(&engines, one, "cron h2 running");

    two.run("weft compose up -d").ok();
    wait_for_row(&engines, one, "tunnel h2 running");
    says(one.run("weft compose up -d"), "tunnel still runs here");
    one.run("weft compose stop tunnel && weft compose up -d")
        .ok();
    assert_eq!([one, two].map(running), ["web", "cron tunnel"]);

    for command in ["down", "up -d"] {
        for part in [one, two] {
            part.run(&format!("weft compose {command}")).ok();
        }
    }
    assert_eq!([one, two].map(running), ["web", "cron tunnel"]);

    // These commands start all containers that a host has.
    wait_for_row(&engines, one, "cron h2 running");
    one.run("docker compose create cron").ok();
    wait_for_row(&engines, two, "cron h1 created");
    for command in ["start", "restart"] {
        let started = one.run(&format!("weft compose {command}"));
        says(started, "cron starts here again, and also runs on h2");
        one.run("weft compose stop cron").ok();
        wait_for_row(&engines, two, "cron h1 exited");
    }

    let scaled = one.run("weft compose scale cron=0");
    assert!(
        scaled.is_ok() && !scaled.stderr.contains("starts here"),
        "{scaled}"
    );
}

#[test]
fn project_from_a_bridge_keeps_its_own_database() {
    let engines = two_hosts("homes-bridge");
    let [one, two] = &on_both(&engines, "shop", SHOP);
    two.run("docker compose up -d").ok();
    one.run("weft compose up -d db web").ok();
    says(two.run("weft compose up -d"), "each copy keeps its clients");
    uses_only(&engines, one, "db-h1");
    uses_only(&engines, two, "db-h2");
}

#[test]
fn first_up_on_two_hosts_at_once_gives_one_database_and_the_layout_of_the_file() {
    let engines = two_hosts("homes-race");
    let file = "services:
      db: { image: server, command: db, volumes: [/data] }
      front: { image: server, command: front, deploy: { placement: { constraints: [node.hostname != h1] } } }
      probe: { image: server, command: probe, deploy: { mode: global, placement: { constraints: [node.role == x] } } }";
    for round in 0..4 {
        let [one, two] = &on_both(&engines, &format!("race{round}"), file);
        std::thread::scope(|scope| {
            scope.spawn(|| one.run("weft compose up -d").ok());
            says(
                two.run("weft compose up -d"),
                "\"node.role == x\" of service probe has no effect",
            );
        });

        let layout = [one.services(), two.services()];
        assert!(
            layout == ["db probe", "front probe"] || layout == ["probe", "db front probe"],
            "{layout:?}"
        );
    }
    assert!(!has_warning(&engines.scene.h1, "second-copy"));
}

#[test]
fn terminal_is_asked_before_a_volume_is_split_or_projects_merge() {
    let engines = two_hosts("homes-consent");
    let file = "services:
      db: { image: server, command: db, volumes: ['data:/data'] }
      backup: { image: server, command: backup, volumes: ['data:/data:ro'] }\nvolumes: { data: {} }";
    let [one, two] = &on_both(&engines, "shop", file);
    one.run("weft compose up -d db").ok();

    let unrelated = "services: { db: { image: server }, blog: { image: server } }";
    for (file, service, warning) in [
        (unrelated, "blog", "only there: backup"),
        (file, "backup", "share volume data"),
    ] {
        Project::new(&two.host, "shop", file);
        let asked = two.run(&format!(
            "echo n | script -qec 'weft compose up -d {service}' /dev/null"
        ));
        assert!(
            asked.stdout.contains(warning) && asked.stdout.contains("[y/N]"),
            "{asked}"
        );
        assert_eq!(two.services(), "");
    }

    says(two.run("weft compose up -d backup"), "share volume data");
    wait_for_status(&engines, one, "backup on h2 and db on h1 share volume data");
}

#[test]
fn directory_of_a_sidecar_is_data_that_outlasts_down_v() {
    let engines = two_hosts("homes-sidecar");
    let file = "services:
      db: { image: server, command: vpn, environment: [PORTS=81], ports: ['5432:80'] }
      app: { image: server, command: 'db-${HOST}', network_mode: 'service:db', volumes: ['./data:/data'] }
      web: { image: server, command: web }";
    let [one, two] = &on_both(&engines, "shop", file);
    one.run("weft compose up -d").ok();
    two.run("weft compose up -d; docker compose up -d").ok();
    uses_only(&engines, two, "db-h1");

    says(one.run("weft compose down -v"), "app keeps its home");
    uses_only(&engines, two, "");
    let guest = two.run("docker run --rm --network shop_default --entrypoint sh server -c 'nslookup x; probe-musl tcp:80:db'");
    assert!(!guest.ok().contains("db-h2"));
    one.run("weft compose up -d").ok();
    uses_only(&engines, two, "db-h1");
}

#[test]
fn links_follow_the_home_and_never_lead_to_a_spare() {
    let engines = two_hosts("homes-links");
    let file = SHOP.replace("command: web", "command: web, links: [db, 'db:sql']");
    let [one, two] = &on_both(&engines, "shop", &file);
    one.run("weft compose up -d web").ok();
    two.run("weft compose up -d web; docker compose up -d --force-recreate web db")
        .ok();
    uses_only(&engines, two, "db-h1");
    assert_eq!(
        ["sql", "db-1"].map(|name| two.finds("web", name)),
        ["db-h1"; 2]
    );

    one.run("docker rm -f shop-db-1").ok();
    two.run("weft compose up -d db").ok();
    uses_only(&engines, one, "db-h2");
    assert_eq!(one.finds("web", "sql"), "db-h2");
}

#[test]
fn alias_is_not_listed_as_the_service_of_that_name() {
    let engines = two_hosts("homes-alias");
    let file = "services:
  db: { image: server, command: db }
  pg: { image: server, command: pg, networks: { default: { aliases: [db] } } }";
    let project = Project::new(&engines.scene.h1, "shop", file);
    project.run("weft compose up -d").ok();

    let listed = || project.run("weft compose ps").ok();
    engines.scene.lab.wait("both are listed", 20, || {
        listed().contains("shop-db-1") && listed().contains("shop-pg-1")
    });
    assert_eq!(listed().matches("shop-pg-1").count(), 1, "{}", listed());
}

#[test]
fn spare_gets_no_clients_through_the_bridge_of_a_new_network() {
    let engines = two_hosts("homes-new-network");
    let [_, two] = &shop(&engines);
    let file = SHOP.replace(
        "image: server,",
        "image: server, networks: [default, back],",
    );
    // Docker would try to publish the spare's port on the bridge, and not start it.
    let file = file.replace(", ports: ['5432:80']", "");
    let file = format!("{file}\nnetworks: {{ default: {{}}, back: {{}} }}");
    Project::new(&two.host, "shop", &file);

    two.run("docker compose up -d").ok();
    assert_eq!(two.driver("back"), "bridge");
    uses_only(&engines, two, "db-h1");

    two.run("weft compose up -d").ok();
    assert_eq!(two.driver("back"), "weft");
    uses_only(&engines, two, "db-h1");
}

#[test]
fn move_takes_effect_only_when_the_new_copy_has_started() {
    let engines = two_hosts("homes-failed-move");
    let [one, two] = &shop(&engines);
    let stop = || {
        one.run("weft compose stop db").ok();
        wait_for_row(&engines, two, "db h1 exited");
    };

    stop();
    let broken = SHOP.replace("command: 'db-${HOST}'", "entrypoint: /missing");
    Project::new(&two.host, "shop", &broken)
        .run("weft compose up -d db")
        .fails_with(1);
    wait_for_row(&engines, one, "db h2 created");
    one.run("weft compose start db").ok();
    uses_only(&engines, two, "db-h1");
    wait_for_status(&engines, two, "a spare copy on h2");
    Project::new(&two.host, "shop", SHOP)
        .run("docker compose up -d")
        .ok();
    uses_only(&engines, two, "db-h1");

    stop();
    two.run("docker compose rm -f --stop db; weft compose create db")
        .ok();
    two.host.weft(&["restart"]).ok();
    two.run("docker compose start db").ok();
    wait_for_status(&engines, one, "a spare copy on h1");
    one.run("docker compose start db").ok();
    uses_only(&engines, two, "db-h2");
}

#[test]
fn stopped_leftover_from_a_bridge_is_spare() {
    let engines = two_hosts("homes-leftover");
    let file = SHOP.replace("command: web", "command: web, depends_on: [db]");
    let [one, two] = &on_both(&engines, "shop", &file);
    two.run("docker compose up -d; docker compose stop").ok();
    one.run("weft compose up -d db").ok();

    says(
        two.run("weft compose up -d web"),
        "data of db that is not used",
    );
    assert_eq!(two.run("docker compose ps -q db").ok(), "");
    two.run("docker compose start").ok();
    wait_for_status(&engines, one, "a spare copy on h2");
    uses_only(&engines, two, "db-h1");
}

#[test]
fn directory_from_before_weft_is_not_left_unused_in_silence() {
    let engines = two_hosts("homes-directory");
    let [one, two] = &on_both(&engines, "shop", &SHOP.replace("data:/", "./data:/"));
    two.run("weft compose up -d").ok();

    let fresh = one.run("mkdir data; weft compose --dry-run up -d");
    assert!(!fresh.stderr.contains("weft: warning"), "{fresh}");
    says(
        one.run("touch data/rows; weft compose up -d"),
        "data of db that is not used",
    );
}

#[test]
fn renamed_service_stays_with_its_data_and_leaves_no_orphan() {
    let engines = two_hosts("homes-renamed");
    for (project, volumes, layout) in [
        ("volume", "['data:/data']", ["web", "new"]),
        ("directory", "['./data:/data']", ["web", "new"]),
        ("plain", "[]", ["new web", ""]),
    ] {
        let file = |name| {
            format!(
                "services:
                  {name}: {{ image: server, command: {name}, volumes: {volumes} }}
                  web: {{ image: server, command: web }}\nvolumes: {{ data: {{}} }}"
            )
        };
        let [one, two] = &on_both(&engines, project, &file("old"));
        one.run("weft compose up -d web").ok();
        two.run("weft compose up -d old").ok();
        wait_for_row(&engines, one, "old h2 running");

        for part in on_both(&engines, project, &file("new")) {
            part.run("weft compose up -d --remove-orphans").ok();
        }
        assert_eq!([one.services(), two.services()], layout, "{project}");
        engines.scene.lab.wait("the new name works", 20, || {
            one.finds("web", "new") == "new"
        });
    }
}

#[test]
fn first_copy_that_failed_to_start_is_replaced_and_a_failed_sidecar_moves_nothing() {
    let engines = two_hosts("homes-failed-start");
    let file = "services:
      db: { image: server, command: vpn, user: '${DB:-0}', environment: [PORTS=81], ports: ['5432:80'] }
      app: { image: server, command: 'db-${HOST}', user: '${APP:-0}', network_mode: 'service:db', volumes: [/data] }
      web: { image: server, command: web }";
    let [one, two] = &on_both(&engines, "shop", file);
    two.run("weft compose up -d web; DB=unknown weft compose up -d db")
        .fails_with(1);
    engines.scene.lab.wait("h1 would replace it", 20, || {
        one.run("weft compose --dry-run up -d db")
            .stderr
            .contains("replaces the copy on h2")
    });
    one.run("weft compose up -d db app").ok();
    wait_for_status(&engines, two, "a spare copy on h2");

    one.run("docker compose stop").ok();
    wait_for_row(&engines, two, "db h1 exited");
    two.run("APP=unknown weft compose up -d db app")
        .fails_with(1);
    wait_for_row(&engines, one, "db h2 running");
    one.run("docker compose start db app").ok();
    uses_only(&engines, two, "db-h1");
}
