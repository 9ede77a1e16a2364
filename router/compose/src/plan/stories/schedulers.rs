//! Services with `replicas: 1` and their sidecars, which move without running twice.

use serde_json::json;

use super::examples::{on, volume};
use super::file::{PROJECT, model};
use super::world::World;
use crate::model::Model;

#[test]
fn moved_scheduler_does_not_start_again_on_its_former_host() {
    let model = model(json!({"cron": {"deploy": {"replicas": 1}}, "web": {}}));
    let mut world = World::new();
    world.up(0, &model, "");
    world.hosts[0].stop();
    world.settle();

    world.up(1, &model, "cron");
    assert_eq!(world.up(0, &model, "").0, "web");

    world.down(0);
    world.down(1);
    world.settle();
    let (started, warned) = world.up(0, &model, "");
    assert_eq!(started, "web");
    assert!(warned.contains("cron has moved to h1"), "{warned}");
    assert_eq!(world.up(1, &model, "").0, "cron");

    world.down(1);
    world.settle();
    world.up(0, &model, "cron");
    assert_eq!(world.up(1, &model, "").0, "");

    world.hosts[0].is_off = true;
    let (started, warned) = world.up(1, &model, "");
    assert_eq!(started, "cron");
    assert!(warned.contains("last ran on h0"), "{warned}");
}

#[test]
fn job_still_runs_at_home_after_a_run_on_another_host() {
    let model = model(json!({
        "migrate": {"deploy": {"replicas": 1}},
        "web": {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}},
    }));
    let mut world = World::new();
    for (host, named) in [(0, ""), (1, "migrate")] {
        world.up(host, &model, named);
        world.hosts[host].stop();
        world.settle();
    }
    assert_eq!(world.up(0, &model, "").0, "migrate web");
}

#[test]
fn sidecar_follows_a_moved_scheduler() {
    let model = model(json!({
        "cron": {"deploy": {"replicas": 1}},
        "tunnel": {"depends_on": {"cron": {}}, "network_mode": "service:cron"},
        "db": {"volumes": volume()},
    }));
    let mut world = World::new();
    assert_eq!(world.up(0, &model, "").0, "cron db tunnel");
    world.hosts[0].stop();
    // `stop cron` leaves it running.
    world.resume(0, "tunnel");
    world.settle();

    world.up(1, &model, "cron");
    for _ in 0..2 {
        let (started, warned) = world.up(0, &model, "");
        assert_eq!(started, "db");
        assert!(warned.contains("tunnel still runs here"), "{warned}");
        assert_eq!(world.up(1, &model, "").0, "cron tunnel");
    }
}

#[test]
fn sidecar_follows_a_scheduler_away_from_a_dead_host() {
    let model = model(json!({
        "cron": {"deploy": {"replicas": 1}},
        "tunnel": {"depends_on": {"cron": {}}, "network_mode": "service:cron"},
    }));
    let mut world = World::new();
    world.up(0, &model, "");
    world.hosts[0].is_off = true;
    world.settle();

    world.up(1, &model, "cron");
    assert_eq!(world.up(1, &model, "").0, "cron tunnel");
}

#[test]
fn sidecar_follows_a_changed_constraint() {
    let with_app_on = |host: &str| {
        model(json!({
            "app": {"deploy": on(host)},
            "tunnel": {"depends_on": {"app": {}}, "network_mode": "service:app"},
            "web": {"deploy": on("== h1")},
        }))
    };
    let mut world = World::new();
    assert_eq!(world.up(0, &with_app_on("== h0"), "").0, "app tunnel");
    assert_eq!(world.up(1, &with_app_on("== h0"), "").0, "web");
    world.down(0);
    world.settle();

    for _ in 0..2 {
        assert_eq!(world.up(0, &with_app_on("== h1"), "").0, "");
        assert_eq!(world.up(1, &with_app_on("== h1"), "").0, "app tunnel web");
    }
}

#[test]
fn sidecar_does_not_follow_to_another_excluded_host() {
    let mut file = json!({
        "app": {},
        "tunnel": {"depends_on": {"app": {}}, "network_mode": "service:app"},
    });
    let mut world = World::new();
    world.up(0, &model(file.clone()), "");
    world.up(1, &model(file.clone()), "app");
    world.hosts[0].stop();
    world.settle();

    file["app"]["deploy"] = on("== h2");
    assert_eq!(world.up(1, &model(file), "").0, "app");
}

#[test]
fn sidecar_does_not_follow_to_the_empty_volume_of_a_spare() {
    let mut file = json!({
        "app": {"deploy": {"mode": "global"}, "volumes": volume()},
        "front": {"depends_on": {"app": {}}, "volumes_from": ["app:ro"]},
        "other": {"deploy": on("== h1")},
    });
    let mut world = World::new();
    assert_eq!(world.up(0, &model(file.clone()), "").0, "app front");
    world.up(1, &model(file.clone()), "other");
    world.hosts[0].stop();
    world.settle();

    file["app"]["deploy"]["placement"] = on("!= h0")["placement"].take();
    assert_eq!(world.up(1, &model(file), "").0, "app other");
}

#[test]
fn service_does_not_follow_a_new_companion_that_starts_on_another_host() {
    let mut world = World::new();
    let before = model(json!({"app": {}, "web": {}}));
    world.up(0, &before, "app");
    world.up(1, &before, "web");

    let after = model(json!({
        "app": {"depends_on": {"gateway": {}}, "network_mode": "service:gateway"},
        "gateway": {},
        "web": {},
    }));
    for _ in 0..2 {
        assert_eq!(world.up(1, &after, "").0, "gateway web");
    }

    world.hosts[0].stop();
    world.settle();
    assert_eq!(world.up(1, &after, "").0, "app gateway web");
}

#[test]
fn sidecar_does_not_follow_if_one_of_its_companions_is_a_spare() {
    let model = model(json!({
        "store": {"deploy": {"mode": "global"}, "volumes": volume()},
        "cron": {"deploy": {"replicas": 1}},
        "front": {
            "depends_on": {"cron": {}, "store": {}},
            "network_mode": "service:cron",
            "volumes_from": ["store:ro"],
        },
    }));
    let mut world = World::new();
    world.up(0, &model, "");
    world.hosts[0].stop();
    world.resume(0, "store");
    world.settle();

    world.up(1, &model, "cron");
    assert_eq!(world.up(1, &model, "").0, "cron store");
}

fn database_with_exporter() -> Model {
    model(json!({
        "db": {"volumes": volume()},
        "exporter": {"depends_on": {"db": {}}, "network_mode": "service:db"},
    }))
}

#[test]
fn running_sidecar_follows_a_move_of_data() {
    let model = database_with_exporter();
    let mut world = World::new();
    world.up(0, &model, "");
    world.hosts[0].stop();
    world.resume(0, "exporter");
    world.settle();

    world.up(1, &model, "db");
    assert_eq!(world.up(1, &model, "").0, "db exporter");
}

#[test]
fn stopped_sidecar_follows_a_move_of_data_although_the_spare_runs() {
    let model = database_with_exporter();
    let mut world = World::new();
    world.up(0, &model, "");
    world.hosts[0].stop();
    world.settle();

    world.up(1, &model, "db");
    world.resume(0, "db");
    world.settle();
    assert_eq!(world.up(1, &model, "").0, "db exporter");
}

#[test]
fn sidecar_of_a_sidecar_follows_too() {
    let model = model(json!({
        "cron": {"deploy": {"replicas": 1}},
        "tunnel": {"depends_on": {"cron": {}}, "network_mode": "service:cron"},
        "metrics": {"depends_on": {"tunnel": {}}, "pid": "service:tunnel"},
    }));
    let mut world = World::new();
    world.up(0, &model, "");
    world.hosts[0].stop();
    world.settle();

    world.up(1, &model, "cron");
    for _ in 0..2 {
        assert_eq!(world.up(1, &model, "").0, "cron metrics tunnel");
        assert_eq!(world.up(0, &model, "").0, "");
    }
}

#[test]
fn single_sidecar_follows_only_once_it_is_stopped() {
    let model = model(json!({
        "gateway": {},
        "cron": {
            "depends_on": {"gateway": {}},
            "network_mode": "service:gateway",
            "deploy": {"replicas": 1},
        },
    }));
    let mut world = World::new();
    world.up(0, &model, "");
    world.hosts[0].stop();
    world.resume(0, "cron");
    world.settle();

    world.up(1, &model, "gateway");
    assert_eq!(world.up(1, &model, "").0, "gateway");

    world.hosts[0].side = 1;
    world.settle();
    assert_eq!(world.up(1, &model, "").0, "gateway");

    world.hosts[0].side = 0;
    world.hosts[0].stop();
    world.settle();
    assert_eq!(world.up(1, &model, "").0, "cron gateway");
    assert_eq!(world.up(0, &model, "").0, "gateway");

    world.hosts[1].side = 1;
    world.settle();
    let (started, warned) = world.up(0, &model, "");
    assert_eq!(started, "cron gateway");
    assert!(warned.contains("cron starts here again"), "{warned}");
}

#[test]
fn stopped_sidecar_does_not_start_beside_a_further_copy() {
    let model = model(json!({
        "app": {},
        "tunnel": {"depends_on": {"app": {}}, "network_mode": "service:app"},
    }));
    let mut world = World::new();
    world.up(0, &model, "");
    world.up(1, &model, "app");

    world.hosts[0].stop();
    world.settle();
    assert_eq!(world.up(1, &model, "").0, "app");
}

/// Runs the file on both sides of a split that then heals. Returns the host whose copy of cron has
/// stayed the first, and the one whose copy has become a replica.
fn doubled_by_split(model: &Model) -> (World, usize, usize) {
    let mut world = World::new();
    world.hosts[1].side = 1;
    world.up(0, model, "");
    world.up(1, model, "");
    world.hosts[1].side = 0;
    world.settle();

    let copies = world.view(0).copies_of(PROJECT);
    let replica = usize::from(copies["cron"].own().unwrap().copy.is_primary());
    (world, 1 - replica, replica)
}

#[test]
fn second_scheduler_of_a_split_does_not_start_again() {
    let model = model(json!({"cron": {"deploy": {"replicas": 1}}}));
    let (mut world, first, replica) = doubled_by_split(&model);
    world.hosts[replica].stop();
    world.settle();
    assert_eq!(world.up(replica, &model, "").0, "");

    // It is still a copy, which the user can start in place of the other one.
    world.hosts[first].stop();
    world.settle();
    assert_eq!(world.up(replica, &model, "").0, "cron");
    assert_eq!(world.up(first, &model, "").0, "");
}

#[test]
fn sidecar_of_a_second_scheduler_keeps_no_other_service_from_starting() {
    let mut file = json!({
        "cron": {"deploy": {"replicas": 1}},
        "tunnel": {"depends_on": {"cron": {}}, "network_mode": "service:cron"},
    });
    let (mut world, _, replica) = doubled_by_split(&model(file.clone()));
    file["db"] = json!({"volumes": volume()});
    let model = model(file);
    world.up(replica, &model, "db");

    world.hosts[replica].stop();
    world.settle();
    assert_eq!(world.up(replica, &model, "").0, "db");
}

#[test]
fn excluded_scheduler_does_not_replace_the_permitted_one() {
    let (mut world, _, replica) = doubled_by_split(&model(json!({"cron": {}})));
    let mut deploy = on(&format!("== h{replica}"));
    deploy["replicas"] = json!(1);
    let pinned = model(json!({"cron": {"deploy": deploy}}));

    world.hosts[replica].stop();
    world.settle();
    assert_eq!(world.up(replica, &pinned, "").0, "cron");
}
