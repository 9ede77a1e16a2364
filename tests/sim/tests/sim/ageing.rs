//! What time and people leave behind: removed objects, forgotten hosts, restored backups.

use std::time::Duration;

use weft_core::mutation;
use weft_core::mutation::Mutation;
use weft_core::node::{Command, Reply};
use weft_model::control::TokenRequest;
use weft_model::objects::Level;
use weft_model::objects::Liveness;
use weft_model::view::View;
use weft_sim::ageing::{self, Options, attach, create, network, remove};
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;

pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
const THREE_SERVERS: Options = Options {
    days: 24,
    permanent: 3,
    workers: 3,
    forgotten: 40,
};
const ONE_SERVER: Options = Options {
    days: 20,
    permanent: 1,
    workers: 2,
    forgotten: 60,
};

pub(crate) fn done(cluster: &mut Cluster, host: usize, command: Command) -> Reply {
    cluster.ask(host, command).unwrap().unwrap()
}

pub(crate) fn refused(cluster: &mut Cluster, host: usize, command: Command) -> String {
    cluster.ask(host, command).unwrap().unwrap_err().text
}

pub(crate) fn view(cluster: &mut Cluster, host: usize) -> View {
    cluster.world.hosts[host]
        .machine
        .as_mut()
        .unwrap()
        .view()
        .unwrap()
}

pub(crate) fn rm(host: usize, force: bool) -> Command {
    let node = format!("host-{host}");
    Command::RemoveNode { node, force }
}

pub(crate) fn restart(cluster: &mut Cluster, host: usize) {
    cluster.world.act(Action::Crash(host));
    cluster.world.act(Action::Boot(host));
    cluster.world.run_for(10 * SECOND);
}

/// Creates and removes three objects per round, with those of 33 rounds existing at a time.
fn churn(cluster: &mut Cluster, rounds: std::ops::Range<usize>) {
    for round in rounds {
        let old = round
            .checked_sub(33)
            .map(|old| remove(&format!("app-{old}")));
        for command in old
            .into_iter()
            .flatten()
            .chain(create(&format!("app-{round}")))
        {
            done(cluster, 0, command);
        }
    }
}

fn assert_all_show(cluster: &mut Cluster, hosts: &[usize], count: usize) {
    assert!(cluster.until(4 * MINUTE, Cluster::agrees).is_some());
    for host in hosts {
        let view = view(cluster, *host);
        assert_eq!(
            [view.services.len(), view.rules.len(), view.names.len()],
            [count; 3]
        );
    }
}

fn assert_healthy(seed: u64, options: Options) {
    let report = ageing::run(seed, options);
    assert!(
        report.violations.is_empty(),
        "seed {seed}: {:#?}",
        &report.violations[..report.violations.len().min(5)]
    );
    let disk = Vec::from_iter(report.disk.iter().step_by(options.days / 4));
    let slowest = report.joins.iter().max().unwrap();
    println!(
        "seed {seed}: {} joins, the slowest in {slowest:?}; bytes on disk: {disk:?}",
        report.joins.len()
    );
}

#[test]
fn a_cluster_keeps_its_promises_for_weeks() {
    assert_healthy(1, THREE_SERVERS);
    assert_healthy(1, ONE_SERVER);
}

fn for_a_year(options: Options) -> Options {
    Options {
        days: 365,
        forgotten: 10,
        ..options
    }
}

#[test]
#[ignore = "takes minutes"]
fn three_servers_keep_their_promises_for_a_year() {
    assert_healthy(2, for_a_year(THREE_SERVERS));
}

#[test]
#[ignore = "takes minutes"]
fn one_server_keeps_its_promises_for_a_year() {
    assert_healthy(3, for_a_year(ONE_SERVER));
}

#[test]
fn planted_mistakes_break_a_promise() {
    for mutation in Mutation::OF_AGEING {
        mutation::select(Some(mutation));
        // Not every seed's story needs the spare addresses.
        let violation =
            (1..6).find_map(|seed| ageing::run(seed, ONE_SERVER).violations.into_iter().next());
        mutation::select(None);
        println!("{mutation:?}: {violation:?}");
        assert!(violation.is_some(), "nobody sees {mutation:?}");
    }
}

#[test]
#[ignore = "takes minutes"]
fn remaining_records_of_removed_hosts_break_a_promise() {
    mutation::select(Some(Mutation::KeepFormer));
    let violations = ageing::run(
        1,
        Options {
            days: 50,
            ..THREE_SERVERS
        },
    )
    .violations;
    assert!(
        violations.concat().contains("removed hosts have left"),
        "{violations:?}"
    );
}

fn levels_off(rounds: usize) {
    let mut cluster = Cluster::settled(1, 3).unwrap();
    let sizes = [0, 1, 2].map(|third| {
        churn(&mut cluster, rounds / 3 * third..rounds / 3 * (third + 1));
        cluster.world.run_for(3 * MINUTE);
        [0, 1].map(|host| cluster.disk_size(host))
    });
    println!("bytes on the disks: {sizes:?}");
    assert!(
        sizes[2]
            .iter()
            .zip(sizes[0])
            .all(|(last, first)| *last < first * 11 / 10),
        "{sizes:?}"
    );
    assert_all_show(&mut cluster, &[0, 1, 2], 33);
}

#[test]
fn removed_objects_free_their_room() {
    levels_off(900);
}

#[test]
#[ignore = "takes minutes"]
fn a_hundred_thousand_objects_free_their_room() {
    levels_off(33_336);
}

#[test]
fn a_backup_brings_no_removed_object_back() {
    let mut cluster = Cluster::settled(2, 3).unwrap();
    churn(&mut cluster, 0..33);
    cluster.world.run_for(5 * SECOND);
    (0..2).for_each(|host| cluster.world.act(Action::Backup(host)));
    for command in (0..30).flat_map(|round| remove(&format!("app-{round}"))) {
        done(&mut cluster, 2, command);
    }
    for host in 0..2 {
        cluster.world.run_for(4 * MINUTE);
        cluster.world.act(Action::Restore(host));
        cluster.world.act(Action::Boot(host));
        assert_all_show(&mut cluster, &[0, 1, 2], 3);
    }
}

#[test]
fn a_host_that_missed_a_sweep_agrees_again() {
    let mut cluster = Cluster::settled(4, 3).unwrap();
    churn(&mut cluster, 0..40);
    cluster.world.run_for(5 * SECOND);
    cluster.world.act(Action::Crash(2));
    let before = cluster.disk_size(1);
    cluster.world.run_for(2 * MINUTE);
    assert!(cluster.disk_size(1) < before, "nothing was swept");
    cluster.world.act(Action::Boot(2));
    assert_all_show(&mut cluster, &[0, 1, 2], 33);
}

#[test]
fn hosts_join_although_the_voters_are_dead() {
    let mut cluster = Cluster::settled(5, 2).unwrap();
    for _ in 0..12 {
        cluster.world.act(Action::Wipe(1));
        cluster.join(1, 0, 30 * SECOND).unwrap();
        done(&mut cluster, 1, attach("default"));
        cluster.world.run_for(20 * SECOND);
    }
    cluster.world.run_for(12 * MINUTE);
    let waits = view(&mut cluster, 0).waits;
    let dead = waits[0].hosts_to_remove()[0].to_string();
    assert!(
        waits[0]
            .to_string()
            .contains(&format!("weft node rm {dead} --force"))
    );
    done(
        &mut cluster,
        0,
        Command::RemoveNode {
            node: dead,
            force: true,
        },
    );
}

#[test]
fn a_pending_removal_is_shown_and_can_be_cancelled() {
    let mut cluster = Cluster::settled(6, 5).unwrap();
    done(&mut cluster, 1, rm(2, false));
    let text = refused(&mut cluster, 1, rm(3, false));
    assert!(
        text.ends_with("run on host-1: weft node rm host-3 --cancel"),
        "{text}"
    );
    for host in [0, 1, 3] {
        assert_eq!(view(&mut cluster, host).waits[0].to_string(), text);
    }
    done(&mut cluster, 1, Command::CancelRemoval("host-3".to_owned()));
    done(&mut cluster, 0, rm(4, false));
    cluster.world.run_for(MINUTE);
    let view = view(&mut cluster, 0);
    assert_eq!((view.members.len(), view.waits), (3, Vec::new()));
}

#[test]
fn a_host_that_is_joining_does_not_make_a_pending_removal_final() {
    let mut cluster = Cluster::settled(6, 5).unwrap();
    done(&mut cluster, 1, rm(2, false));
    cluster.world.act(Action::Wipe(2));
    cluster.join(2, 1, Duration::ZERO);
    while view(&mut cluster, 1).members.len() < 5 {
        cluster.world.run_for(Duration::from_micros(100));
    }
    cluster.world.act(Action::Crash(2));
    refused(&mut cluster, 1, rm(3, false));
    done(&mut cluster, 1, Command::CancelRemoval("host-3".to_owned()));
}

#[test]
fn cancelling_a_removal_ends_its_command() {
    let mut cluster = Cluster::settled(6, 5).unwrap();
    done(&mut cluster, 1, rm(2, false));
    let waiting = cluster.tell(1, rm(3, false));
    done(&mut cluster, 1, Command::CancelRemoval("host-3".to_owned()));
    let text = cluster.take_reply(1, waiting).unwrap().unwrap_err().text;
    assert_eq!(text, "host-3 is not removed: its removal was cancelled");
}

/// Requests removals of host 3 that must wait, and lets another host complete them. Host 5 is down,
/// so only `--force` frees all addresses.
fn assert_force_is_kept(mut cluster: Cluster, requests: &[bool]) {
    done(&mut cluster, 1, rm(2, false));
    cluster.world.act(Action::Crash(5));
    for force in requests {
        refused(&mut cluster, 1, rm(3, *force));
    }
    cluster.ask(0, rm(3, false));
    let view = view(&mut cluster, 0);
    assert_eq!((view.members.len(), view.blocked), (4, Vec::new()));
}

#[test]
fn a_repeated_removal_stays_forced() {
    assert_force_is_kept(Cluster::settled(6, 6).unwrap(), &[true, false]);
    assert_force_is_kept(Cluster::settled(6, 6).unwrap(), &[false, true]);
}

#[test]
fn hosts_that_joined_during_a_pending_removal_stay() {
    let mut cluster = Cluster::settled(7, 5).unwrap();
    done(&mut cluster, 1, rm(2, false));
    refused(&mut cluster, 1, rm(3, false));
    cluster.world.act(Action::Wipe(2));
    cluster.join(2, 3, 30 * SECOND).unwrap();
    cluster.world.run_for(5 * SECOND);
    done(&mut cluster, 2, rm(3, false));
    cluster.world.run_for(MINUTE);
    for host in [0, 1, 2, 4] {
        let view = view(&mut cluster, host);
        assert_eq!((view.members.len(), view.waits), (4, Vec::new()));
    }
}

/// The generated stories can't show this mistake, because their operator goes on with `--force`.
#[test]
fn forgotten_hosts_do_not_outnumber_live_ones() {
    let remaining = [None, Some(Mutation::CountTheDead)].map(|mutation| {
        mutation::select(mutation);
        let mut cluster = Cluster::settled(8, 9).unwrap();
        (3..9).for_each(|host| cluster.world.act(Action::Crash(host)));
        cluster.world.run_for(12 * MINUTE);

        for host in 3..9 {
            cluster.ask(1, rm(host, false));
        }
        cluster.world.run_for(MINUTE);
        view(&mut cluster, 0).members.len()
    });
    mutation::select(None);
    assert_eq!(remaining, [3, 8]);
}

#[test]
fn two_survivors_remove_a_destroyed_majority() {
    let mut cluster = Cluster::settled(8, 7).unwrap();
    (2..7).for_each(|host| cluster.world.act(Action::Crash(host)));
    cluster.world.run_for(MINUTE);
    for host in 2..7 {
        done(&mut cluster, 0, rm(host, true));
    }
    let view = view(&mut cluster, 0);
    assert_eq!((view.members.len(), view.blocked.len()), (2, 0));
}

/// Seven hosts, of which the first two survive. Each of these removes one without `--force`, before
/// or after the others die.
fn survivors_with_earlier_removals(dead_by_then: std::ops::Range<usize>) -> Cluster {
    let mut cluster = Cluster::settled(8, 7).unwrap();
    dead_by_then
        .clone()
        .for_each(|host| cluster.world.act(Action::Crash(host)));
    cluster.world.run_for(MINUTE);
    for host in 0..2 {
        cluster.ask(host, rm(host + 2, false));
    }
    (dead_by_then.end..7).for_each(|host| cluster.world.act(Action::Crash(host)));
    cluster.world.run_for(MINUTE);
    cluster
}

#[test]
fn removals_without_a_majority_do_not_block_forced_ones() {
    let mut cluster = survivors_with_earlier_removals(2..7);
    assert!(refused(&mut cluster, 1, rm(4, false)).contains("a majority must approve"));
    for host in 4..7 {
        done(&mut cluster, 0, rm(host, true));
    }
    assert_eq!(view(&mut cluster, 0).members.len(), 2);
}

#[test]
fn approvals_of_dead_hosts_are_not_needed() {
    let mut cluster = survivors_with_earlier_removals(2..4);
    for host in 4..7 {
        done(&mut cluster, 1, rm(host, true));
    }
    cluster.world.run_for(SECOND);
    assert_eq!(view(&mut cluster, 0).members.len(), 2);
}

#[test]
fn a_host_that_only_sends_or_only_receives_is_avoided_within_two_seconds() {
    for (seed, is_deaf) in (0..6).zip([true, false].into_iter().cycle()) {
        let mut cluster = Cluster::settled(seed, 3).unwrap();
        let backend = cluster.id_of(1).unwrap();
        let links = [0, 2].map(|other| if is_deaf { (other, 1) } else { (1, other) });
        let seen_after = |cluster: &mut Cluster, time: Duration| {
            for _ in 0..time.as_millis() / 100 {
                cluster.send_packets(0, 1);
                cluster.send_packets(1, 0);
                cluster.world.run_for(SECOND / 10);
            }
            view(cluster, 0).member(&backend).unwrap().liveness
        };
        assert_eq!(
            seen_after(&mut cluster, 3 * SECOND + SECOND / 10 * seed as u32),
            Liveness::Alive
        );
        links
            .iter()
            .for_each(|(from, to)| cluster.world.net.block(*from, *to));
        for _ in 0..10 {
            assert_ne!(
                seen_after(&mut cluster, 2 * SECOND),
                Liveness::Alive,
                "seed {seed}"
            );
        }
        links
            .iter()
            .for_each(|(from, to)| cluster.world.net.unblock(*from, *to));
        assert_eq!(
            seen_after(&mut cluster, 15 * SECOND),
            Liveness::Alive,
            "seed {seed}"
        );
    }
}

fn small_cluster(seed: u64, hosts: usize) -> Cluster {
    Cluster::in_range(
        seed,
        hosts,
        "10.9.0.0/18".parse().unwrap(),
        Box::new(|_, _| Level::OURS),
    )
    .unwrap()
}

fn create_network(cluster: &mut Cluster, host: usize, size: u8) {
    done(cluster, host, network("blue", size));
    cluster.world.run_for(3 * SECOND);
}

#[test]
fn containers_start_while_the_creator_of_their_network_is_off() {
    for hosts in [2, 3, 6] {
        let mut cluster = small_cluster(9, hosts);
        create_network(&mut cluster, 0, 24);
        cluster.world.act(Action::Crash(0));
        cluster.world.run_for(30 * SECOND);
        (1..hosts).for_each(|host| drop(done(&mut cluster, host, attach("blue"))));
        let mut replies = std::iter::repeat_with(|| cluster.ask(1, attach("blue")).unwrap());
        let text = replies.find_map(Result::err).unwrap().text;
        assert!(text.contains("belong to host-0, which is down"), "{text}");
    }
}

#[test]
fn a_host_without_addresses_names_the_hosts_that_it_asked() {
    let mut cluster = small_cluster(9, 3);
    create_network(&mut cluster, 0, 26);
    for host in [0, 2] {
        cluster.world.act(Action::Fill(host));
        cluster.ask(host, attach("blue"));
    }
    let mut replies = std::iter::repeat_with(|| cluster.ask(1, attach("blue")).unwrap());
    let text = replies.find_map(Result::err).unwrap().text;
    let names = ["host-0, host-2", "host-2, host-0"];
    let is_named = |names| text.contains(&format!("and {names} can't grant any ("));
    assert!(names.into_iter().any(is_named), "{text}");
}

#[test]
fn the_range_is_inherited_if_the_founder_dies_right_after_two_joins() {
    let mut cluster = Cluster::founded(10, 3).unwrap();
    assert!((1..3).all(|host| cluster.join(host, 0, 30 * SECOND).is_some()));
    cluster.world.run_for(SECOND / 2);
    cluster.world.act(Action::Crash(0));
    cluster.world.run_for(30 * SECOND);
    let text = refused(&mut cluster, 1, network("blue", 20));
    assert!(
        text.ends_with("if it will never return: weft node rm host-0"),
        "{text}"
    );
    done(&mut cluster, 1, rm(0, false));
    create_network(&mut cluster, 1, 20);
}

#[test]
fn released_addresses_are_reused_if_no_other_is_free() {
    let mut cluster = small_cluster(11, 3);
    create_network(&mut cluster, 0, 26);
    let start = cluster.world.now;
    let mut addresses = Vec::new();
    for host in [1; 150].into_iter().chain([0, 2, 1].repeat(20)) {
        let Reply::Attached(endpoint) = done(&mut cluster, host, attach("blue")) else {
            panic!("no endpoint");
        };
        addresses.push(endpoint.ip);
        done(&mut cluster, host, Command::Release(endpoint.id));
    }
    assert!(
        cluster.world.now.since(start) < MINUTE,
        "the addresses had time to rest"
    );
    assert_eq!(
        std::collections::BTreeSet::from_iter(&addresses[..62]).len(),
        62
    );
}

#[test]
fn a_spent_invitation_stays_spent_after_a_restore() {
    let mut cluster = Cluster::founded(12, 3).unwrap();
    let request = TokenRequest {
        ttl_secs: 3600,
        uses: 1,
        ..TokenRequest::default()
    };
    let Reply::Token(token) = done(&mut cluster, 0, Command::MintToken(request)) else {
        panic!("no token");
    };
    cluster.world.act(Action::Backup(0));
    cluster.join_with(1, token.clone(), 30 * SECOND).unwrap();
    cluster.world.run_for(10 * SECOND);
    cluster.world.act(Action::Restore(0));
    cluster.world.act(Action::Boot(0));
    cluster.world.run_for(MINUTE);
    assert_eq!(cluster.join_with(2, token, 30 * SECOND), None);
    assert_eq!(view(&mut cluster, 0).members.len(), 2);
}
