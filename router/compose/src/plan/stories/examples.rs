//! The habits that have led to an empty database, and layouts from the file.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::file::{Mount, model};
use super::world::World;
use crate::arguments::StartKind;
use crate::model::Model;
use crate::plan::tests::up;
use crate::plan::{Concern, Refusal, Request};
use crate::warning;

pub(super) fn volume() -> Value {
    json!([{"type": "volume", "source": "data"}])
}

pub(super) fn on(constraint: &str) -> Value {
    json!({"placement": {"constraints": [format!("node.hostname {constraint}")]}})
}

/// Returns a project with db and cron on h0, and web on h1.
fn shop() -> (World, Model) {
    let model = model(json!({"db": {"volumes": volume()}, "web": {}, "cron": {}}));
    let mut world = World::new();
    world.up(0, &model, "db cron");
    world.up(1, &model, "web");
    (world, model)
}

fn status(world: &World) -> String {
    warning::of_view(&world.view(1))
        .iter()
        .map(ToString::to_string)
        .collect()
}

#[test]
fn each_host_keeps_its_services_through_down_and_restarts() {
    let (mut world, model) = shop();
    assert_eq!(world.up(1, &model, ""), ("web".to_owned(), String::new()));

    for host in [0, 1] {
        world.down(host);
        world.hosts[host].restart_daemon();
    }
    world.settle();
    let (started, warned) = world.up(1, &model, "");
    assert_eq!(started, "web");
    assert!(warned.contains("the data of db is on h0"), "{warned}");
    assert_eq!(world.up(0, &model, "").0, "cron db");
    assert_eq!(world.up(2, &model, "").0, "cron web");
}

#[test]
fn deleting_the_volumes_ends_the_homes() {
    let (mut world, model) = shop();
    world.hosts[0].data = None;
    world.down(0);
    world.settle();
    assert_eq!(world.up(1, &model, "").0, "cron db web");
}

#[test]
fn data_of_a_removed_host_is_replaced_only_by_name() {
    let (mut world, model) = shop();
    world.hosts[0].is_off = true;
    world.hosts[0].is_removed = true;
    world.settle();
    for host in [1, 2] {
        assert_eq!(
            world.plan(host, &model, "").unwrap_err(),
            Refusal::Lost("db".to_owned())
        );
    }
    assert!(status(&world).contains("removed from the cluster"));

    world.up(2, &model, "db");
    assert_eq!(world.used_by(1), world.hosts[2].data.into_iter().collect());
    assert_eq!(status(&world), "");
}

#[test]
fn home_without_data_does_not_hide_the_loss_of_data() {
    let model = model(json!({"db": {}, "web": {}}));
    let mut world = World::new();
    world.mount = Mount::None;
    world.up(1, &model, "db");
    world.up(2, &model, "db");
    world.mount = Mount::OfImage;
    world.up(1, &model, "");

    world.hosts[1].is_off = true;
    world.hosts[1].is_removed = true;
    world.settle();
    world.down(2);
    world.vacate(2, None);
    world.settle();
    for host in [0, 2] {
        let refusal = world.plan(host, &model, "").unwrap_err();
        assert_eq!(refusal, Refusal::Lost("db".to_owned()));
    }
}

#[test]
fn copies_from_before_the_upgrade_stay_in_use() {
    let (_, model) = shop();
    let mut world = World::new();
    world.inherit(0, &["db"]);
    world.inherit(1, &["db", "web"]);
    world.settle_with(|world, host| assert_eq!(world.servers_among(host, |_| true).len(), 2));

    world.down(0);
    world.pass_time();
    world.settle();
    assert_eq!(world.up(0, &model, "").0, "cron db");
    assert_eq!(world.used_by(2).len(), 2);
}

#[test]
fn same_command_gives_the_layout_of_the_file_in_any_order() {
    let model = model(json!({
        "db": {"volumes": volume(), "deploy": on("== h0")},
        "web": {"depends_on": {"db": {}}, "deploy": on("!= h0")},
        "agent": {"deploy": {"mode": "global"}},
        "tunnel": {},
        "app": {"depends_on": {"tunnel": {}}, "network_mode": "service:tunnel", "deploy": on("== h2")},
    }));
    for order in [[0, 1, 2], [1, 2, 0], [1, 0, 2]] {
        let mut world = World::new();
        for host in order.repeat(2) {
            let wanted = ["agent db", "agent web", "agent app tunnel"][host];
            assert_eq!(
                world.up(host, &model, ""),
                (wanted.to_owned(), String::new())
            );
        }
        assert_eq!(world.up(0, &model, "web").0, "db web");
    }
}

#[test]
fn constraint_moves_a_service_but_not_its_data() {
    let (mut world, _) = shop();
    let model = model(json!({
        "db": {"volumes": volume(), "deploy": on("== h1")},
        "cron": {"deploy": on("== h1")},
        "web": {},
    }));
    let (started, warned) = world.up(1, &model, "");
    assert_eq!(started, "cron web");
    assert!(warned.contains("db stays with its data on h0"), "{warned}");

    assert!(
        world
            .up(0, &model, "")
            .1
            .contains("weft compose rm --stop cron")
    );
    world.down(0);
    assert_eq!(world.up(0, &model, "").0, "db");
}

#[test]
fn user_is_asked_before_a_merge_but_only_told_of_a_new_version() {
    let file =
        |app: &str, image: &str| model(json!({"db": {"image": "postgres"}, app: {"image": image}}));
    let mut world = World::new();
    world.up(0, &file("app", "shop:1"), "");

    for (app, image, asks) in [
        ("app", "shop:1", &[][..]),
        ("app", "mirror.example:5000/shop:2", &[false]),
        ("app", "blog:1", &[true]),
        ("blog", "blog:1", &[true]),
    ] {
        let model = file(app, image);
        let concerns = world.plan(1, &model, "").unwrap().concerns;
        assert_eq!(
            Vec::from_iter(concerns.iter().map(Concern::needs_consent)),
            asks,
            "{image}"
        );
    }
}

#[test]
fn split_of_a_volume_is_asked_once_and_stays_in_the_status() {
    let bind = |path: &str, read_only: bool| json!([{"type": "bind", "source": path, "read_only": read_only}]);
    for (of_db, of_backup) in [
        (volume(), volume()),
        (bind("/srv/shop/db", false), bind("/srv/shop", true)),
    ] {
        let model = model(json!({"db": {"volumes": of_db}, "backup": {"volumes": of_backup}}));
        let mut world = World::new();
        assert_eq!(world.up(0, &model, "db").1, "");

        for asks in [true, false] {
            assert_eq!(
                world.plan(1, &model, "backup").unwrap().concerns[0].needs_consent(),
                asks
            );
            world.up(1, &model, "backup");
            assert!(status(&world).contains("backup on h1 and db on h0 share volume"));
        }
    }
}

#[test]
fn divided_copies_keep_their_clients_until_the_user_chooses() {
    let (mut world, model) = shop();
    world.hosts[1].side = 1;
    world.up(1, &model, "db");
    world.hosts[1].side = 0;
    world.settle();
    let data = [0, 1].map(|host| BTreeSet::from_iter(world.hosts[host].data));

    for (host, named) in [(0, ""), (1, "db"), (0, "db"), (1, "")] {
        world.down(host);
        world.settle();
        world.up(host, &model, named);
        assert_eq!([world.used_by(0), world.used_by(1)], data);
        assert_eq!(world.used_by(2), data[0]);
    }

    // The volume keeps this host's clients from the other copy.
    let mut request = up(&model, "db");
    request.scaled_to_zero.extend(request.selected.clone());
    let plan = world.plan_of(1, &model, &request).unwrap();
    assert!(plan.concerns[0].to_string().contains("keeps its clients"));

    world.down(0);
    world.settle();
    world.up(1, &model, "db");
    world.start(0, "db");
    world.settle();
    assert!((0..3).all(|host| world.used_by(host) == data[1]));
}

#[test]
fn copy_that_was_removed_before_the_upgrade_stays_unused() {
    let mut world = World::new();
    world.inherit(0, &["db"]);
    world.hosts[1].data = Some(7);
    world.inherit(1, &["web"]);
    world.settle();

    world.start(1, "db");
    world.settle();
    assert_eq!(world.used_by(1), BTreeSet::from_iter(world.hosts[0].data));
}

#[test]
fn service_without_containers_causes_no_warning_about_data() {
    let (world, _) = shop();
    let with_data = || json!({"volumes": volume()});
    for (services, named) in [
        (json!({"db": with_data()}), "db"),
        (json!({"pg": with_data()}), "pg"),
        (json!({"db": with_data(), "backup": with_data()}), "backup"),
    ] {
        let model = model(services);
        let warns = |kind, is_zero| {
            let mut request = Request {
                kind,
                ..up(&model, named)
            };
            if is_zero {
                request.scaled_to_zero.extend(request.selected.clone());
            }
            let mut concerns = world.plan_of(1, &model, &request).unwrap().concerns;
            concerns.retain(|concern| !matches!(concern, Concern::FilesDiffer { .. }));
            !concerns.is_empty()
        };

        assert!(warns(StartKind::Up, false), "{named}");
        assert!(!warns(StartKind::Up, true), "{named}");
        assert!(warns(StartKind::Run, true), "{named}");
    }
}

#[test]
fn renamed_database_does_not_start_empty_in_silence() {
    let (world, _) = shop();
    let file = |source| {
        let volumes = json!([{"type": "volume", "source": source}]);
        model(json!({"pg": {"volumes": volumes}, "web": {}, "cron": {}}))
    };
    for (source, host, named, starts, asks) in [
        ("data", 0, "", true, false),
        ("data", 1, "", false, false),
        ("data", 1, "pg", true, true),
        ("other", 1, "", true, true),
    ] {
        let renamed = file(source);
        let plan = world.plan(host, &renamed, named).unwrap();
        assert_eq!(plan.here.iter().any(|name| *name == "pg"), starts);
        assert_eq!(plan.concerns.iter().any(Concern::needs_consent), asks);
    }
}

#[test]
fn returning_host_gets_the_requested_copy_in_any_order_of_records() {
    let model = model(json!({"db": {"volumes": volume()}}));
    for order in [[0, 2, 1, 3], [2, 0, 1, 3], [1, 2, 0, 3]] {
        let mut world = World::new();
        world.hosts[2].side = 1;
        world.up(0, &model, "");
        world.up(2, &model, "");
        world.hosts[3].is_off = true;
        world.down(0);
        world.settle();
        world.up(1, &model, "db");

        world.hosts[2].side = 0;
        world.settle();
        world.hosts[3].is_off = false;
        world.order = order.into();
        let requested = BTreeSet::from_iter(world.hosts[1].data);
        world.settle_with(|world, _| assert!(world.used_by(3).is_subset(&requested)));
        assert_eq!(world.used_by(3), requested);
    }
}

#[test]
fn service_that_has_moved_without_data_keeps_its_clients_when_it_gets_a_volume() {
    for (deploy, is_first_host_off) in [(json!({}), false), (json!({}), true), (on("== h1"), false)]
    {
        let mut world = World::new();
        world.mount = Mount::None;
        world.up(0, &model(json!({"db": {}})), "");
        world.down(0);
        world.settle();
        world.up(1, &model(json!({"db": {"deploy": deploy}})), "");

        world.hosts[0].is_off = is_first_host_off;
        world.mount = Mount::Volume;
        let model = model(json!({"db": {"volumes": volume(), "deploy": deploy}}));
        assert_eq!(world.up(1, &model, ""), ("db".to_owned(), String::new()));
        assert_eq!(status(&world), "");
        let data = BTreeSet::from_iter(world.hosts[1].data);
        assert!((1..3).all(|host| world.used_by(host) == data));

        world.hosts[0].is_off = false;
        world.settle();
        assert_eq!(world.up(0, &model, "").0, "");
        assert_eq!(world.used_by(0), data);
    }
}

#[test]
fn external_volume_of_a_plugin_keeps_its_home_through_down_v() {
    let (mut world, model) = shop();
    world.down(0);
    world.vacate(0, None);
    world.settle();
    assert_eq!(world.up(1, &model, "").0, "cron web");
}

#[test]
fn abandoned_move_brings_no_empty_database_beside_the_only_copy() {
    let (mut world, model) = shop();
    world.hosts[0].stop();
    world.settle();
    world.up(1, &model, "db");
    world.hosts[1].data = None;
    world.down(1);
    world.vacate(1, None);
    world.start(0, "db");
    world.settle();

    let advice = "only a spare copy on h0, which no client uses. To use its data";
    assert!(status(&world).contains(advice), "{}", status(&world));
    for host in 0..3 {
        let refusal = world.plan(host, &model, "").unwrap_err().to_string();
        assert!(refusal.contains("the copy on h0 is a spare"), "{refusal}");
    }

    world.up(0, &model, "db");
    assert_eq!(world.used_by(1), BTreeSet::from_iter(world.hosts[0].data));
}

#[test]
fn silent_home_is_not_reported_as_stopped() {
    let (mut world, model) = shop();
    world.hosts[0].is_off = true;
    let (_, warned) = world.up(1, &model, "");
    assert!(warned.contains("h0, which does not answer"), "{warned}");
}

#[test]
fn global_copy_from_before_the_upgrade_keeps_its_clients_when_another_gets_a_volume() {
    for is_off in [false, true] {
        let mut world = World::new();
        world.mount = Mount::None;
        // 0.6.0 has stored global copies like these.
        for host in [0, 1] {
            world.up(host, &model(json!({"db": {}})), "");
        }

        world.hosts[1].is_off = is_off;
        world.mount = Mount::OfImage;
        world.up(0, &model(json!({"db": {"deploy": {"mode": "global"}}})), "");
        world.hosts[1].is_off = false;
        world.settle();
        assert_eq!(world.servers_of(2), [0, 1].into());
    }
}

#[test]
fn global_mode_gives_no_clients_to_a_copy_that_is_spare_already() {
    let mut world = World::new();
    world.mount = Mount::None;
    let plain = model(json!({"db": {}}));
    world.up(0, &plain, "");
    world.up(1, &plain, "");
    world.mount = Mount::OfImage;
    world.up(0, &plain, "");

    let global = model(json!({"db": {"deploy": {"mode": "global"}}}));
    for host in 0..3 {
        world.up(host, &global, "");
        assert_eq!(world.servers_of(3), [0].into());
    }
    let advice = status(&world);
    assert!(
        advice.contains("up -d db") && advice.contains("weft.replicated"),
        "{advice}"
    );
}

#[test]
fn named_job_replaces_its_home_although_no_pass_sees_it_run() {
    let (mut world, model) = shop();
    world.hosts[0].stop();
    world.settle();

    let plan = world.plan(1, &model, "db").unwrap();
    assert!(world.claim(1, &plan));
    world.start(1, "db");
    world.hosts[1].stop();
    world.settle();
    assert!(status(&world).contains("a spare copy on h0"));
}

#[test]
fn service_that_shares_a_directory_with_a_dropped_one_is_not_its_new_name() {
    let logs = json!({"volumes": [{"type": "bind", "source": "/srv/shop/logs"}]});
    let mut world = World::new();
    world.mount = Mount::LogDirectory;
    world.up(
        0,
        &model(json!({"db": logs, "web": logs, "cron": {}})),
        "db cron",
    );

    let dropped = model(json!({"web": logs, "cron": {}}));
    assert_eq!(world.up(1, &dropped, "").0, "cron web");
    assert_eq!(world.up(0, &dropped, "").0, "cron");
    let added = model(json!({"web": logs, "search": logs}));
    assert_eq!(world.up(1, &added, "").0, "search web");
}

#[test]
fn restarted_copy_does_not_yield_to_one_on_a_dead_host() {
    let model = model(json!({"db": {}}));
    let mut world = World::new();
    world.hosts[1].side = 1;
    for (host, mount) in [(0, Mount::None), (1, Mount::OfImage)] {
        world.mount = mount;
        world.up(host, &model, "");
    }
    world.hosts[1].side = 0;
    world.settle();

    world.hosts[1].is_off = true;
    world.hosts[0].stop();
    world.settle();
    world.resume(0, "db");
    world.settle();
    assert_eq!(world.servers_of(0), [0].into());
}

#[test]
fn first_data_gets_the_clients_of_a_stopped_home_on_a_dead_host() {
    let model = model(json!({"db": {}}));
    // The groups have random numbers, so either can be the higher one.
    for (dead, other) in [(1, 2), (2, 1)] {
        let mut world = World::new();
        world.mount = Mount::None;
        for host in 0..3 {
            world.up(host, &model, "");
        }
        world.hosts[dead].stop();
        world.settle();
        world.down(0);
        world.vacate(0, None);
        world.settle();

        world.hosts[dead].is_off = true;
        world.mount = Mount::OfImage;
        world.up(other, &model, "");
        assert_eq!(world.servers_of(3), [other].into());
    }
}

#[test]
fn retired_copy_starts_again_only_with_the_label() {
    let (mut world, unlabelled) = shop();
    world.up(1, &unlabelled, "db");
    world.down(1);
    world.vacate(1, Some("db"));
    world.settle();
    assert_eq!(world.up(1, &unlabelled, "").0, "web");

    let db = json!({"volumes": volume(), "labels": {"weft.replicated": "true"}});
    assert_eq!(world.up(1, &model(json!({"db": db})), "").0, "db");
}

#[test]
fn naming_a_further_copy_that_is_in_use_replaces_no_stopped_one() {
    let mut world = World::new();
    world.mount = Mount::None;
    let plain = model(json!({"db": {}}));
    world.up(0, &plain, "db");
    world.up(1, &plain, "");
    world.hosts[0].stop();
    world.settle();

    world.mount = Mount::OfImage;
    world.up(1, &plain, "db");
    world.up(0, &plain, "");
    assert_eq!(world.servers_of(2), [0, 1].into());
}
