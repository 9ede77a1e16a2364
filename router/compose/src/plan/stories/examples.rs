//! Stories with one point each.

use std::collections::BTreeSet;

use serde_json::json;
use weft_model::objects::CopyRole::{First, Replica, Requested, Spare};
use weft_model::objects::CopyState::{Running, Stopped};
use weft_model::objects::{
    CopyRole, CopyState, HomeEntry, HostPrefix, ProjectHomes, ServiceCopy, UsedGroup,
};

use super::world::{PROJECT, World, file, shop};
use crate::arguments::StartKind;
use crate::leaving::Departure;
use crate::plan::Request;
use crate::plan::Risk::{
    self, EmptyData, Failover, FreshStart, OldData, OtherFile, SecondCopy, SplitVolume,
};
use crate::warning::ProjectWarning;

fn refused<const N: usize>(risks: [Risk; N]) -> Result<(), BTreeSet<Risk>> {
    Err(risks.into())
}

/// The database is on the first host, and web on the first two.
fn started() -> World {
    let mut world = World::new(shop(), 3);
    world
        .up_with(0, "", |request| request.later_hosts = 1)
        .unwrap();
    world.up(1, "", &[]).unwrap();
    world.settle();
    world
}

fn clients(world: &mut World, service: &str) -> Vec<Vec<usize>> {
    world.settle();
    let all = (0..world.hosts.len()).filter(|host| !world.hosts[*host].is_removed);
    all.map(|host| Vec::from_iter(world.listed(host, service)))
        .collect()
}

#[test]
fn run_on_a_further_host_needs_the_file_of_the_project() {
    let mut world = started();
    let run = |request: &mut Request<'_>| request.kind = StartKind::Run;
    world.up_with(2, "web", run).unwrap();
    world.hosts[2].environment = 1;
    assert_eq!(world.up_with(2, "web", run), refused([OtherFile]));
}

#[test]
fn run_gets_only_the_data_that_is_in_use() {
    let mut world = started();
    let run = |request: &mut Request<'_>| request.kind = StartKind::Run;
    world.up_with(0, "db", run).unwrap();
    assert_eq!(world.up_with(1, "db", run), refused([EmptyData]));
    world.hosts[1].data.insert("db".to_owned());
    assert_eq!(world.up_with(1, "db", run), refused([OldData]));
}

#[test]
fn a_service_that_has_given_up_its_volume_can_get_a_second_host() {
    let mut world = started();
    world.model = file(&json!({"db": {}}));
    assert_eq!(world.up(1, "db", &[]), refused([SecondCopy]));
    world.up(0, "", &[]).unwrap();
    world.hosts[0].data.clear();
    world.up(1, "db", &[]).unwrap();
    assert_eq!(clients(&mut world, "db"), [[0, 1]; 3]);
}

#[test]
fn a_second_copy_whose_volume_was_deleted_does_not_return_empty() {
    let mut world = started();
    world.up(1, "db", &[SecondCopy]).unwrap();
    world.hosts[0].containers.clear();
    world.up(0, "", &[]).unwrap();

    world.hosts[0].containers.clear();
    world.hosts[0].data.clear();
    assert_eq!(world.up(0, "", &[]), refused([EmptyData]));
    world.up(0, "", &[EmptyData]).unwrap();
}

#[test]
fn a_replaced_copy_stays_replaced_when_its_host_returns() {
    let mut world = started();
    world.hosts[0].side = 1;
    assert_eq!(world.up(1, "db", &[]), refused([EmptyData, Failover]));
    world.up(1, "db", &[EmptyData, Failover]).unwrap();
    assert_eq!(clients(&mut world, "db"), [[0], [1], [1]]);

    world.hosts[0].side = 0;
    world.up(0, "", &[]).unwrap();
    assert_eq!(clients(&mut world, "db"), [[1]; 3]);

    // Also after the new copy and its host are gone.
    world.hosts[1].is_removed = true;
    assert_eq!(clients(&mut world, "db"), [[0_usize; 0]; 2]);
    assert_eq!(world.up(0, "", &[]), refused([]));
    assert_eq!(world.up(0, "db", &[]), refused([OldData]));
}

#[test]
fn the_manual_s_move_needs_no_consent_and_a_repeated_command_does() {
    let mut world = started();
    assert_eq!(world.up(1, "db", &[]), refused([SecondCopy]));
    world.set_running(0, "db", false);
    assert_eq!(world.up(2, "db", &[]), refused([EmptyData]));

    let mut world = World::new(shop(), 2);
    world.up(0, "", &[]).unwrap();
    world.set_running(0, "db", false);
    world.hosts[1].data.insert("db".to_owned());
    world.up(1, "db", &[]).unwrap();
    assert_eq!(clients(&mut world, "db"), [[1]; 2]);
}

#[test]
fn after_moves_on_both_sides_of_a_split_all_clients_stay_until_the_user_chooses() {
    let mut world = started();
    world.hosts[0].side = 1;
    world.hosts[2].side = 2;
    for host in [1, 2] {
        world.up(host, "db", &[EmptyData, Failover]).unwrap();
    }
    world.hosts[2].side = 0;
    assert_eq!(clients(&mut world, "db"), [[0], [1], [2]]);
    let is_divided =
        |one: &ProjectWarning| matches!(one, ProjectWarning::SecondCopy { divided: true, .. });
    assert!(world.warnings(1).iter().any(is_divided));

    world.up(2, "db", &[]).unwrap();
    assert_eq!(clients(&mut world, "db"), [[0], [1], [2]]);
    world.set_running(1, "db", false);
    world.up(2, "db", &[]).unwrap();
    world.hosts[0].side = 0;
    assert_eq!(clients(&mut world, "db"), [[2]; 3]);
}

#[test]
fn another_environment_with_the_same_name_is_refused() {
    let mut world = started();
    world.hosts[2].environment = 1;
    assert_eq!(world.up(2, "", &[]), refused([OtherFile]));
    // A present host may get new variables.
    world.hosts[1].environment = 2;
    world.up(1, "", &[]).unwrap();
}

#[test]
fn a_database_on_a_bridge_is_not_replaced_by_an_empty_one() {
    let mut world = World::new(shop(), 2);
    world.hosts[0].on_bridges.insert("db".to_owned());
    world.hosts[0].data.insert("db".to_owned());
    assert_eq!(world.up(1, "web", &[]), refused([FreshStart]));
    world.up(0, "db", &[]).unwrap();
    world.up(1, "web", &[]).unwrap();
    assert_eq!(world.running("db"), [1, 0]);
}

#[test]
fn services_with_one_volume_stay_together() {
    let volumes = json!([{"type": "volume", "source": "data"}]);
    let reading = json!([{"type": "volume", "source": "data", "read_only": true}]);
    let mut world = World::new(
        file(&json!({"db": {"volumes": volumes}, "backup": {"volumes": reading}})),
        2,
    );
    world.up(0, "db", &[]).unwrap();
    assert_eq!(world.up(1, "backup", &[]), refused([SplitVolume]));
    let run = world.up_with(1, "backup", |request| request.kind = StartKind::Run);
    assert_eq!(run, refused([SplitVolume]));
    world.up(0, "backup", &[]).unwrap();
}

#[test]
fn numbers_count_for_the_cluster_and_change_only_with_the_file_or_a_command() {
    let mut world = started();
    for host in [2, 0, 1] {
        world.up(host, "", &[]).unwrap();
    }
    let all = ["web", "cron", "agent"].map(|name| world.running(name));
    assert_eq!(all, [[1, 1, 0], [1, 0, 0], [1, 1, 1]]);
    assert_eq!(clients(&mut world, "agent"), [[0, 1, 2]; 3]);

    for (replicas, expected) in [(6, [3, 3, 0]), (3, [2, 1, 0])] {
        world.model.services.get_mut("web").unwrap().source["deploy"]["replicas"] = json!(replicas);
        for host in 0..3 {
            world.up(host, "", &[]).unwrap();
        }
        assert_eq!(world.running("web"), expected);
    }

    let scale = |request: &mut crate::plan::Request<'_>| {
        let web = request
            .selected
            .iter()
            .find(|name| **name == "web")
            .unwrap();
        request.scales.insert(web, 2);
    };
    world.up_with(2, "", scale).unwrap();
    world.up(2, "", &[]).unwrap();
    assert_eq!(world.running("web"), [2, 1, 2]);
}

#[test]
fn a_renamed_service_keeps_its_host_and_a_new_one_is_not_mistaken_for_it() {
    let mut world = started();
    let with = |source| json!({"volumes": [{"type": "volume", "source": source}]});
    world.model = file(&json!({"pg": with("data"), "search": with("other")}));
    for host in [1, 0] {
        world.up(host, "", &[]).unwrap();
    }
    assert_eq!(
        [world.running("pg"), world.running("search")],
        [[1, 0, 0], [0, 1, 0]]
    );
    assert_eq!(clients(&mut world, "pg"), [[0]; 3]);
}

#[test]
fn containers_from_before_the_first_command_keep_their_clients() {
    let mut world = World::new(shop(), 3);
    for host in [0, 1] {
        world.start(host, "cron", 1);
    }
    world.up(1, "cron", &[]).unwrap();
    world.up(2, "cron", &[]).unwrap();
    assert_eq!(clients(&mut world, "cron"), [[0, 1, 2]; 3]);
}

#[test]
fn no_record_outlasts_a_project() {
    let mut world = started();
    for host in [0, 1] {
        for name in ["web", "cron", "agent", "db"] {
            world.remove(host, name, Departure::WithVolumes);
        }
    }
    world.settle();
    assert!(
        world.hosts[0]
            .known
            .iter()
            .all(|records| records.placements.is_empty())
    );
    world.up(2, "", &[]).unwrap();
    assert_eq!(world.running("db"), [0, 0, 1]);
}

/// A host's copy with its role, state, group and rank, and the group of the host's clients.
type Home = (Option<(CopyRole, CopyState, u32, u32)>, u32);
/// Whether the service has data, the homes, and the hosts that each host's clients have.
type Case = (bool, [Home; 3], [&'static [usize]; 3]);

const HOMES: [Case; 6] = [
    (
        true,
        [
            (Some((First, Running, 7, 0)), 7),
            (Some((Spare, Running, 9, 0)), 7),
            (None, 7),
        ],
        [&[0]; 3],
    ),
    (
        true,
        [
            (Some((First, Running, 7, 0)), 7),
            (Some((Requested, Running, 7, 0)), 7),
            (None, 7),
        ],
        [&[0, 1]; 3],
    ),
    (
        true,
        [
            (Some((First, Stopped, 7, 0)), 7),
            (Some((Requested, Running, 9, 1)), 9),
            (None, 9),
        ],
        [&[1]; 3],
    ),
    (
        true,
        [
            (Some((First, Running, 7, 0)), 7),
            (Some((First, Running, 9, 0)), 9),
            (None, 9),
        ],
        [&[0], &[1], &[1]],
    ),
    (
        true,
        [
            (Some((Spare, Stopped, 7, 0)), 9),
            (Some((Requested, Running, 9, 1)), 9),
            (None, 7),
        ],
        [&[1]; 3],
    ),
    (
        false,
        [
            (Some((First, Running, 7, 0)), 0),
            (Some((Replica, Running, 9, 0)), 0),
            (Some((Spare, Running, 3, 0)), 0),
        ],
        [&[0, 1, 2]; 3],
    ),
];

#[test]
fn the_same_copies_have_clients_before_and_after_homes_are_converted() {
    for (has_data, homes, expected) in HOMES {
        let service = if has_data { "db" } else { "web" };
        let mut world = World::new(shop(), 3);
        world.is_converted = false;
        for (host, (copy, used)) in homes.into_iter().enumerate() {
            let entry = HomeEntry {
                service: service.to_owned(),
                copy: copy.map(|(role, state, group, rank)| ServiceCopy {
                    role,
                    state,
                    has_data,
                    group,
                    rank,
                }),
                used: has_data.then_some(UsedGroup {
                    group: used,
                    rank: 0,
                    host: HostPrefix([1; 8]),
                }),
            };
            world.hosts[host].known[host].homes = vec![ProjectHomes {
                project: PROJECT.to_owned(),
                entries: vec![entry],
                ..ProjectHomes::default()
            }];
            world.start(host, service, copy.map_or(0, |_| 1));
        }
        assert_eq!(clients(&mut world, service), expected);

        // An update in place does not end the way back.
        let listed = expected[1][0];
        world
            .up_with(listed, service, |request| request.with_dependencies = false)
            .unwrap();
        assert!(!world.is_converted);

        world.is_converted = true;
        for host in [2, 0, 1] {
            world.follow(host);
            (0..3).for_each(|to| world.deliver(host, to));
            for (client, expected) in expected.iter().enumerate() {
                assert_eq!(Vec::from_iter(world.listed(client, service)), *expected);
            }
        }
    }
}

#[test]
fn neither_a_copy_on_a_bridge_nor_a_directory_of_the_checkout_passes_for_the_data() {
    let mut world = started();
    world.set_running(0, "db", false);
    world.hosts[2].on_bridges.insert("db".to_owned());
    world.hosts[2].data.insert("db".to_owned());
    assert_eq!(world.up(2, "", &[]), refused([OldData]));

    let volumes =
        json!([{"type": "volume", "source": "data"}, {"type": "bind", "source": "/srv/init"}]);
    world.model = file(&json!({"db": {"volumes": volumes}}));
    let moved = world.up_with(1, "db", |request| {
        request.filled = ["/srv/init".to_owned()].into()
    });
    assert_eq!(moved, refused([EmptyData]));
}
