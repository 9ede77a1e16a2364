//! Sentences of security.md and removing-nodes.md about honest hosts (`tests/promises.txt`).

use weft_core::node::Command;
use weft_model::control::TokenRequest;
use weft_model::objects::Level;
use weft_model::objects::{Announcement, ProjectPart, ProjectService, ServiceState};
use weft_sim::ageing::{attach, create, network};
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;
use weft_sim::liars::stage::{Stage, administrator, worker};

use crate::ageing::{MINUTE, SECOND, done, refused, restart, rm, view};

fn crash(cluster: &mut Cluster, hosts: impl IntoIterator<Item = usize>) {
    for host in hosts {
        cluster.world.act(Action::Crash(host));
    }
    cluster.world.run_for(MINUTE);
}

#[test]
fn each_restriction_refuses_only_its_own_commands() {
    for no_publish in [false, true] {
        let no_invite = !no_publish;
        let invitation = TokenRequest {
            no_publish,
            no_invite,
            ..administrator()
        };
        let mut stage = Stage::with(1, &[invitation, worker()]).unwrap();
        let objects = create("shop").into_iter().chain([network("blue", 20)]);
        let members = [Command::MintToken(worker()), rm(2, true)];

        let commands = objects
            .map(|command| (command, no_publish))
            .chain(members.map(|command| (command, no_invite)));
        for (command, is_refused) in commands {
            let error = stage.ask(1, command.clone()).err();
            let names_right = error
                .as_ref()
                .map(|text| text.contains("without the right"));
            assert_eq!(
                names_right,
                is_refused.then_some(true),
                "{command:?}: {error:?}"
            );
        }
    }
}

#[test]
fn a_stopped_project_keeps_its_network_only_on_a_host_that_may_publish() {
    for no_publish in [false, true] {
        let mut stage = Stage::with(
            1,
            &[TokenRequest {
                no_publish,
                ..administrator()
            }],
        )
        .unwrap();
        stage.ask(0, network("blue", 20)).unwrap();
        let db = ProjectService {
            name: "db".to_owned(),
            aliases: Vec::new(),
            state: ServiceState::Exited(0),
            has_volume: false,
        };
        let part = ProjectPart::split("shop", ["blue".parse().unwrap()], [db]).remove(0);
        stage
            .ask(1, Command::Announce(Announcement::Project(part)))
            .unwrap();
        stage.run(10 * SECOND);

        match stage.ask(0, Command::RemoveNetwork("blue".parse().unwrap())) {
            Ok(_) => assert!(no_publish),
            Err(error) => assert!(!no_publish && error.contains("shop"), "{error}"),
        }
    }
}

#[test]
fn a_removed_host_s_objects_stay_and_its_later_changes_are_void() {
    let stolen = Command::RemoveStolen {
        node: "host-2".to_owned(),
        force: true,
    };
    for removal in [rm(2, true), stolen] {
        let mut stage = Stage::with(1, &[administrator(), administrator()]).unwrap();
        let objects = |stage: &mut Stage, host| {
            let view = stage.view(host).unwrap();
            [
                view.services.len(),
                view.rules.len(),
                view.names.len(),
                view.networks.len() - 1,
            ]
        };
        let deploy = |stage: &mut Stage, name| {
            for command in create(name).into_iter().chain([network(name, 20)]) {
                stage.ask(2, command).unwrap();
            }
            stage.run(10 * SECOND);
        };
        deploy(&mut stage, "early");

        stage.between(&[1], &[0, 2], Action::Block);
        stage.run(MINUTE);
        stage.ask(1, removal).unwrap();
        deploy(&mut stage, "late");
        assert_eq!(objects(&mut stage, 0), [2; 4]);

        stage.between(&[1], &[0, 2], Action::Unblock);
        stage.run(MINUTE);
        for host in [0, 1] {
            assert_eq!(objects(&mut stage, host), [1; 4]);
        }
    }
}

#[test]
fn a_host_that_was_down_for_hours_returns_with_its_addresses() {
    let mut cluster = Cluster::settled(1, 3).unwrap();
    done(&mut cluster, 2, attach("default"));
    cluster.world.run_for(10 * SECOND);
    let before = view(&mut cluster, 0).endpoints;

    crash(&mut cluster, [2]);
    cluster.world.run_for(120 * MINUTE);
    restart(&mut cluster, 2);
    assert_eq!(view(&mut cluster, 0).endpoints, before);
}

#[test]
fn hosts_approve_the_removal_of_a_dead_host_within_seconds() {
    let mut cluster = Cluster::settled(1, 5).unwrap();
    crash(&mut cluster, [4]);
    done(&mut cluster, 0, rm(4, false));
    cluster.tell(0, rm(3, false));
    cluster.world.run_for(5 * SECOND);
    assert_eq!(view(&mut cluster, 1).members.len(), 3);
}

#[test]
fn the_majority_leaves_out_hosts_that_are_down_for_ten_minutes() {
    for (minutes, members) in [(6, 6), (10, 5)] {
        let mut cluster = Cluster::settled(1, 7).unwrap();
        crash(&mut cluster, 2..7);
        cluster.world.run_for(minutes * MINUTE);
        for host in [2, 3] {
            // The command fails in any case, because the addresses stay blocked.
            refused(&mut cluster, 0, rm(host, false));
        }
        assert_eq!(view(&mut cluster, 1).members.len(), members);
    }
}

#[test]
fn hosts_that_missed_a_removal_approve_it_once_the_next_node_is_down() {
    let mut stage = Stage::with(1, &[administrator(), administrator()]).unwrap();
    stage.ask(0, rm(1, false)).unwrap();
    for host in [3, 4] {
        stage.join(host, 0, administrator()).unwrap();
    }
    stage.ask(0, rm(2, false)).unwrap_err();
    assert!(stage.roster(3).is_member(&stage.id(2)));

    crash(&mut stage.cluster, [2]);
    assert!(!stage.roster(3).is_member(&stage.id(2)));
}

#[test]
fn a_host_without_its_voters_assigns_all_of_its_addresses() {
    let range = "10.9.0.0/20".parse().unwrap();
    let mut cluster = Cluster::in_range(1, 3, range, Box::new(|_, _| Level::OURS)).unwrap();
    cluster.world.run_for(MINUTE);
    crash(&mut cluster, [1, 2]);
    while matches!(cluster.ask(0, attach("default")), Some(Ok(_))) {}

    let view = view(&mut cluster, 0);
    let prefixes = &view.member(&view.me).unwrap().prefixes;
    let addresses = view.plan.default_network().hosts();
    let owned = addresses
        .filter(|ip| prefixes.iter().any(|net| net.contains(ip)))
        .count();
    assert!(owned > 0);
    assert_eq!(view.endpoints.len(), owned);
}

#[test]
fn a_host_without_its_voters_has_addresses_for_dozens_of_new_hosts() {
    let mut cluster = Cluster::settled(1, 3).unwrap();
    done(&mut cluster, 0, network("blue", 20));
    cluster.world.run_for(MINUTE);
    crash(&mut cluster, [1, 2]);

    for round in 0..24 {
        cluster.world.act(Action::Wipe(1));
        cluster.join(1, 0, MINUTE).unwrap();
        done(&mut cluster, 1, attach("default"));
        if round < 3 {
            done(&mut cluster, 1, attach("blue"));
        }
        cluster.world.run_for(20 * SECOND);
    }
}
