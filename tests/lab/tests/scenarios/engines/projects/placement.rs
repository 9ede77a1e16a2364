//! Clients keep their database, whatever people type out of habit.

use std::time::Duration;

use weft_lab::Out;

use super::commands::has_warning;
use super::{Engines, Project, server_at, two_hosts};
use crate::labels::words;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Without `depends_on`. The database answers with the name of its host.
const SHOP: &str = "services:
  db: { image: server, command: 'db-${HOST}', volumes: ['data:/data'], ports: ['5432:80'] }
  cron: { image: server, command: cron, volumes: ['/bin/busybox:/crontab'] }
  web: { image: server, command: web }
volumes: { data: {} }";

pub(super) fn on_both(engines: &Engines, name: &str, file: &str) -> [Project; 2] {
    let both = Project::on_both(engines, name, file);
    for part in &both {
        std::fs::write(part.dir.join(".env"), "HOST=THISHOST").unwrap();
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

/// Runs a command that must be refused, and returns the codes that it advises to accept.
#[track_caller]
pub(super) fn refusal(part: &Project, arguments: &str) -> String {
    let before = part.run("docker ps -q").ok();
    let error = part.run(&format!("weft compose {arguments}")).fails_with(1);
    assert_eq!(part.run("docker ps -q").ok(), before);
    let (_, advice) = error.split_once("weft compose --accept ").expect(&error);
    advice.split(' ').next().unwrap().to_owned()
}

/// Puts a file into the database's volume, which may not exist yet.
fn fill_volume(part: &Project) {
    part.run("docker run --rm -v shop_data:/data lab touch /data/rows")
        .ok();
}

#[test]
fn habitual_up_never_leads_to_an_empty_database() {
    let engines = two_hosts("placement-habit");
    let [one, two] = &shop(&engines);

    let plan = two.run("weft compose --dry-run up -d").ok();
    assert!(
        plan.contains("use on h1") && plan.contains("the layout has this host"),
        "{plan}"
    );
    assert_eq!(refusal(two, "up -d --yes db"), "second-copy");
    two.run("docker compose down; weft compose up -d").ok();
    assert_eq!(two.services(), "web");

    two.run("docker compose up -d").ok();
    wait_for_status(&engines, one, "a spare copy on h2");
    uses_only(&engines, two, "db-h1");

    one.run("docker compose down").ok();
    uses_only(&engines, two, "");
    two.run("docker compose down -v; weft compose up -d").ok();
    assert_eq!(two.services(), "web");
    assert_eq!(refusal(two, "up -d db"), "empty-data");

    one.run("weft compose down -v").ok();
    two.run("weft compose up -d").ok();
    assert_eq!(two.services(), "cron db web");
    uses_only(&engines, two, "db-h2");
}

#[test]
fn a_move_with_the_data_needs_no_consent_and_the_way_back_does() {
    let engines = two_hosts("placement-stale");
    let [one, two] = &shop(&engines);
    fill_volume(one);
    one.run("weft compose stop db").ok();
    fill_volume(two);
    wait_for_row(&engines, two, "db h1 stopped");
    says(two.run("weft compose up -d db"), "db moves from h1");

    one.host.weft(&["restart"]).ok();
    one.run("weft compose up -d; docker compose up -d db").ok();
    uses_only(&engines, two, "db-h2");

    two.run("docker compose stop db").ok();
    wait_for_row(&engines, one, "db h2 stopped");
    assert_eq!(refusal(one, "up -d db"), "old-data");
    one.run("weft compose --accept old-data up -d db").ok();
    uses_only(&engines, two, "db-h1");
}

#[test]
fn spare_refuses_the_clients_that_remember_its_address() {
    let engines = two_hosts("placement-address");
    let lab = &engines.scene.lab;
    let file = SHOP.replace("['5432:80']", "['5432:80', '127.0.0.1:5433:80']");
    let [one, two] = &on_both(&engines, "shop", &file);
    one.run("weft compose up -d db web").ok();
    two.run("weft compose up -d web").ok();
    uses_only(&engines, two, "db-h1");
    let addresses = || {
        let all = one.run("docker exec shop-db-1 ip -o address show scope global");
        let all = all.ok();
        let fields = all.lines().filter_map(|line| words(line).get(3).copied());
        Vec::from_iter(fields.map(|net| net.split('/').next().unwrap().to_owned()))
    };
    let answers = |address: &String| [one, two].map(|part| part.finds("web", address));
    for address in addresses() {
        assert_eq!(answers(&address), ["db-h1"; 2]);
    }

    one.run("weft compose stop db").ok();
    wait_for_row(&engines, two, "db h1 stopped");
    fill_volume(two);
    two.run("weft compose up -d db").ok();
    one.run("docker start shop-db-1").ok();
    wait_for_status(&engines, one, "a spare copy on h1");
    let addresses = addresses();
    assert!(addresses.iter().any(|address| address.contains(':')));
    for address in &addresses {
        lab.wait("only its own host reaches the spare", 20, || {
            server_at(&one.host, address, 80) == "db-h1" && answers(address) == [""; 2]
        });
        assert_eq!(server_at(&two.host, address, 80), "");
    }
    let why = two.run(&format!("weft why shop/web {}:80", addresses[0]));
    assert!(why.stdout.contains("a spare copy"), "{why}");

    // Its data can still be saved.
    assert_eq!(server_at(&one.host, "127.0.0.1", 5433), "db-h1");
    assert_eq!(one.finds("db", "db"), "db-h2");
}

#[test]
fn after_a_failover_the_old_host_s_clients_change_to_the_new_copy() {
    let engines = two_hosts("placement-split");
    let lab = &engines.scene.lab;
    let [one, two] = &shop(&engines);
    one.run("weft compose up -d web").ok();
    let pool = "lab-tool linger $(nslookup -type=a db | sed -n \"s/^Address: //p\"):80";
    let pool = one.shell(&format!("docker exec shop-web-1 sh -c '{pool}'"));
    let mut pool = one.host.spawn("pool", &pool.each_ref().map(String::as_str));
    pool.wait_for("db-h1", TIMEOUT);

    one.host.cut(&two.host);
    lab.wait("h1 is down", 60, || {
        two.run("weft compose ps").ok().contains("unknown")
    });
    two.run("weft compose up -d --force-recreate").ok();
    assert_eq!(refusal(two, "up -d db"), "failover,empty-data");
    two.run("weft compose --accept failover,empty-data up -d db")
        .ok();
    uses_only(&engines, two, "db-h2");
    uses_only(&engines, one, "db-h1");
    assert_eq!(pool.ended(), None);

    one.host.heal(&two.host);
    assert_ne!(pool.wait(TIMEOUT), 0);
    assert!(pool.stderr().contains("reset"), "{}", pool.stderr());
    wait_for_status(&engines, one, "a spare copy on h1");
    uses_only(&engines, one, "db-h2");
    one.run("docker compose down; docker compose up -d db web")
        .ok();
    uses_only(&engines, one, "db-h2");
}

#[test]
fn removed_host_leaves_no_empty_database_behind() {
    let engines = two_hosts("placement-lost");
    let [one, two] = &shop(&engines);
    one.run("docker compose down; weft reset --yes").ok();
    wait_for_status(&engines, two, "the data of service db");

    let error = two.run("weft compose up -d").fails_with(1);
    assert!(error.contains("weft compose up -d db"), "{error}");
    two.run("docker compose up -d").ok();
    uses_only(&engines, two, "");
    two.run("weft compose --accept empty-data up -d db").ok();
    uses_only(&engines, two, "db-h2");
}

#[test]
fn replicas_count_for_the_cluster_and_a_moved_scheduler_stays_single() {
    let engines = two_hosts("placement-single");
    let file = "services:
      cron: { image: server, command: cron, deploy: { replicas: 1 } }
      tunnel: { image: server, entrypoint: [sleep, '600'], stop_signal: KILL, network_mode: 'service:cron' }
      once: { image: server, command: once }
      web: { image: server, command: web, deploy: { replicas: 3 } }";
    let [one, two] = &on_both(&engines, "jobs", file);
    let running = |part: &Project| {
        part.run("docker ps --format '{{.Label \"com.docker.compose.service\"}}' | sort | xargs")
            .ok()
    };

    // As with `--on`.
    one.run("WEFT_LATER_HOSTS=1 weft compose up -d").ok();
    two.run("weft compose up -d").ok();
    assert_eq!([one, two].map(running), ["cron once tunnel web web", "web"]);

    one.run("weft compose stop cron tunnel").ok();
    wait_for_row(&engines, two, "cron h1 stopped");
    two.run("weft compose up -d cron").ok();
    for part in [two, one] {
        part.run("weft compose down; weft compose up -d").ok();
    }
    assert_eq!([one, two].map(running), ["once web web", "cron tunnel web"]);
}

#[test]
fn another_environment_and_a_database_on_a_bridge_are_not_mixed_in() {
    let engines = two_hosts("placement-bridge");
    let [one, two] = &on_both(&engines, "shop", SHOP);
    two.run("docker compose up -d db").ok();
    assert_eq!(refusal(one, "up -d"), "fresh-start");

    // A busy Docker takes longer than a single question waits.
    let busy = "pid=$(cat /run/docker.pid); kill -STOP $pid; sleep 6; kill -CONT $pid";
    std::thread::scope(|scope| {
        scope.spawn(|| two.run(busy).ok());
        assert_eq!(refusal(one, "up -d"), "fresh-start");
    });
    two.run("weft compose up -d db").ok();

    let staging = one.run("HOST=staging weft compose up -d").fails_with(1);
    assert!(staging.contains("--accept other-file"), "{staging}");
    one.run("weft compose up -d").ok();
    uses_only(&engines, one, "db-h2");
}

#[test]
fn first_up_on_two_hosts_at_once_gives_one_database_and_the_layout_of_the_file() {
    let engines = two_hosts("placement-race");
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
    let engines = two_hosts("placement-consent");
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

    assert_eq!(refusal(two, "run backup"), "split-volume");
    two.run("weft compose --accept split-volume up -d backup")
        .ok();
    wait_for_status(&engines, one, "backup on h2 and db on h1 share volume data");
}

#[test]
fn directory_of_a_sidecar_is_data_that_outlasts_down_v() {
    let engines = two_hosts("placement-sidecar");
    let file = "services:
      db: { image: server, command: vpn, environment: [PORTS=81], ports: ['5432:80'] }
      app: { image: server, command: 'db-${HOST}', network_mode: 'service:db', volumes: ['./data:/data'] }
      web: { image: server, command: web }";
    let [one, two] = &on_both(&engines, "shop", file);
    one.run("weft compose up -d").ok();
    two.run("weft compose up -d web; docker compose up -d").ok();
    uses_only(&engines, two, "db-h1");

    says(one.run("weft compose down -v"), "app stays on this host");
    uses_only(&engines, two, "");
    let guest = two.run("docker run --rm --network shop_default --entrypoint sh server -c 'nslookup x; probe-musl tcp:80:db'");
    assert!(!guest.ok().contains("db-h2"));
    one.run("weft compose up -d").ok();
    uses_only(&engines, two, "db-h1");
}

#[test]
fn links_follow_the_home_and_never_lead_to_a_spare() {
    let engines = two_hosts("placement-links");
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
    wait_for_row(&engines, two, "db h1 removed");
    two.run("weft compose --accept empty-data up -d db").ok();
    uses_only(&engines, one, "db-h2");
    assert_eq!(one.finds("web", "sql"), "db-h2");
}

#[test]
fn alias_is_not_listed_as_the_service_of_that_name() {
    let engines = two_hosts("placement-alias");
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
    let engines = two_hosts("placement-new-network");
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
fn stopped_leftover_from_a_bridge_is_spare() {
    let engines = two_hosts("placement-leftover");
    let file = SHOP.replace("command: web", "command: web, depends_on: [db]");
    let [one, two] = &on_both(&engines, "shop", &file);
    two.run("docker compose up -d; docker compose stop").ok();
    one.run("weft compose --accept fresh-start up -d db").ok();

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
    let engines = two_hosts("placement-directory");
    let [one, two] = &on_both(&engines, "shop", &SHOP.replace("data:/", "./data:/"));
    two.run("weft compose up -d").ok();

    let fresh = one.run("mkdir data; weft compose --dry-run up -d");
    assert!(!fresh.stderr.contains("not used"), "{fresh}");
    says(
        one.run("touch data/rows; weft compose up -d"),
        "data of db that is not used",
    );
}

#[test]
fn renamed_service_stays_with_its_data_and_leaves_no_orphan() {
    let engines = two_hosts("placement-renamed");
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
fn staging_takes_a_port_only_with_consent_and_gives_it_back_when_it_ends() {
    let engines = two_hosts("placement-ports");
    let file = "services: { web: { image: server, command: '${COMPOSE_PROJECT_NAME}', ports: ['8080:80'] } }";
    let production = &Project::on_both(&engines, "production", file);
    let staging = Project::new(&engines.scene.h2, "staging", file);
    let scene = &engines.scene;
    let leads_to = |server: &str| {
        scene.lab.wait(server, 30, || {
            server_at(&scene.outside, &scene.h2.v4().to_string(), 8080) == server
        });
    };
    production[0].run("weft compose up -d").ok();
    leads_to("production");

    assert_eq!(refusal(&staging, "up -d"), "taken-port");
    staging.run("weft compose --accept taken-port up -d").ok();
    leads_to("staging");
    staging.run("weft compose down").ok();
    leads_to("");
    staging
        .run("weft compose up -d; weft compose rm -sf web")
        .ok();
    leads_to("");
    staging.run("weft compose up -d").ok();
    production[0]
        .run("weft compose up -d --force-recreate")
        .ok();
    leads_to("staging");

    staging.run("weft compose down -v").ok();
    leads_to("production");
    production[1].run("weft compose up -d web").ok();
}

#[test]
fn second_directory_takes_over_a_project_only_with_the_same_variables() {
    let engines = two_hosts("placement-directory");
    let file = "name: shop\nservices: { web: { image: server, command: '${STAGE}' } }";
    let [first, next, staging] =
        ["first", "next", "staging"].map(|name| Project::new(&engines.scene.h1, name, file));
    first.run("echo STAGE=live >.env; weft compose up -d").ok();
    staging.run("echo STAGE=test >.env").ok();
    for command in ["up -d", "run --rm web", "down -v", "rm -sf"] {
        assert_eq!(refusal(&staging, command), "other-directory");
    }
    staging.run("weft compose -p staging up -d").ok();
    staging.run("cd /; weft compose -p staging down").ok();

    first
        .run("echo STAGE=new >.env; mkdir sub; cd sub; weft compose up -d")
        .ok();
    next.run("cp ../first/.env .; weft compose up -d --force-recreate")
        .ok();
    staging
        .run("weft compose --accept other-directory down")
        .ok();
}

#[test]
fn data_belongs_to_its_directory_and_its_host_also_after_down() {
    let engines = two_hosts("placement-down");
    let file = "name: shop
services: { db: { image: server, command: '${STAGE}', volumes: ['data:/data'] } }
volumes: { data: {} }";
    let [live, staging] =
        ["live", "staging"].map(|name| Project::new(&engines.scene.h1, name, file));
    let other = Project::new(&engines.scene.h2, "live", file);
    let run = "run --rm --entrypoint touch db /data/rows";
    live.run(&format!(
        "echo STAGE=live >.env; weft compose up -d; weft compose {run}"
    ))
    .ok();
    other.run("echo STAGE=live >.env").ok();
    wait_for_row(&engines, &other, "db h1 running");
    assert_eq!(refusal(&other, run), "empty-data");

    live.run("weft compose down").ok();
    staging.run("echo STAGE=test >.env").ok();
    for command in ["up -d", "down -v"] {
        assert_eq!(refusal(&staging, command), "other-directory");
    }
    let daemon = engines.scene.h1.daemon_pid();
    let suspended = format!("kill -STOP {daemon}; trap 'kill -CONT {daemon}' EXIT");
    let error = staging.run(&format!("{suspended}; weft compose down -v"));
    assert!(error.fails_with(1).contains("nothing was deleted"));
    live.run("docker volume inspect shop_data").ok();
    let stop = live.run(&format!("{suspended}; weft compose stop"));
    assert!(
        stop.is_ok() && stop.stderr.contains("can't drain"),
        "{stop}"
    );

    live.run("weft compose up -d; weft compose down -v").ok();
    staging.run("weft compose up -d").ok();
}

#[test]
fn staging_on_a_further_host_gets_no_client_into_production() {
    let engines = two_hosts("placement-clients");
    let file = "services: { web: { image: server, environment: [STAGE] } }";
    let [production, staging] = &on_both(&engines, "shop", file);
    production.run("weft compose up -d").ok();
    wait_for_row(&engines, staging, "web h1 running");

    staging.run("echo STAGE=test >.env").ok();
    for command in ["up -d", "run --rm --entrypoint true web"] {
        assert_eq!(refusal(staging, command), "other-file");
    }
    staging
        .run("rm .env; weft compose run --rm --entrypoint true web")
        .ok();
}

#[test]
fn placeholder_of_a_repository_is_no_data() {
    let engines = two_hosts("placement-placeholder");
    let file = "services: { db: { image: server, volumes: ['./data:/data'] } }";
    let [one, two] = &on_both(&engines, "shop", file);
    one.run("weft compose up -d; touch data/rows; weft compose stop")
        .ok();
    wait_for_row(&engines, two, "db h1 stopped");

    two.run("mkdir data; touch data/.gitkeep").ok();
    assert_eq!(refusal(two, "up -d db"), "empty-data");
    two.run("touch data/rows; weft compose up -d db").ok();
}
