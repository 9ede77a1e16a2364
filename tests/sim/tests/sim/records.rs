//! The cleanup deletes nothing that no user deleted, and forced removals lose no container.

use std::ops::Range;

use weft_core::mutation::{self, Mutation};
use weft_core::node::{Command, Reply};
use weft_core::thresholds::Thresholds;
use weft_model::Proto;
use weft_model::objects::Level;
use weft_model::objects::{Endpoint, PolicyChange, Rule, ServicePort, ServiceSpec};
use weft_model::waits::Wait;
use weft_sim::ageing::{attach, create, network, remove};
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;

use crate::ageing::{MINUTE, SECOND, done, restart, rm, view};

fn rules(numbers: Range<usize>, change: fn(Rule) -> PolicyChange) -> Command {
    let rules = numbers.map(|number| Rule {
        from: format!("app-{number}").parse().unwrap(),
        to: "db:5432".parse().unwrap(),
    });
    Command::ChangePolicy(rules.map(change).collect())
}

fn run_all(cluster: &mut Cluster, host: usize, commands: impl IntoIterator<Item = Command>) {
    for command in commands {
        done(cluster, host, command);
    }
    cluster.world.run_for(5 * SECOND);
}

fn set_links(cluster: &mut Cluster, host: usize, action: fn(usize, usize) -> Action) {
    for other in (0..cluster.world.hosts.len()).filter(|other| *other != host) {
        cluster.world.act(action(host, other));
        cluster.world.act(action(other, host));
    }
}

/// Returns three hosts, of which the first has 300 rules and a backup.
fn backed_up() -> Cluster {
    let mut cluster = Cluster::settled(1, 3).unwrap();
    run_all(&mut cluster, 0, [rules(0..300, PolicyChange::Allow)]);
    cluster.world.act(Action::Backup(0));
    cluster
}

fn restore(cluster: &mut Cluster) {
    cluster.world.act(Action::Restore(0));
    cluster.world.act(Action::Boot(0));
    cluster.world.run_for(35 * SECOND);
}

/// Removes 100 rules on the first host, which must sweep them without the hosts that are down.
fn sweep(cluster: &mut Cluster) {
    run_all(cluster, 0, [rules(0..100, PolicyChange::Remove)]);
    let before = cluster.disk_size(0);
    cluster.world.run_for(75 * SECOND);
    assert!(cluster.disk_size(0) + 10_000 < before, "nothing was swept");
}

fn cut_off(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster)) {
    set_links(cluster, 0, Action::Block);
    restore(cluster);
    work(cluster);
    set_links(cluster, 0, Action::Unblock);
}

/// Returns the numbers of services, names and rules on which all hosts agree after their sweeps.
fn agreed(cluster: &mut Cluster) -> [usize; 3] {
    cluster.world.run_for(3 * MINUTE);
    cluster.until(MINUTE, Cluster::agrees).unwrap();
    let view = view(cluster, 0);
    [view.services.len(), view.names.len(), view.rules.len()]
}

#[test]
fn a_restored_host_that_is_cut_off_sweeps_only_what_it_has_seen() {
    for (mistake, kept) in [(Some(Mutation::SweepUnseen), 0), (None, 1)] {
        mutation::select(mistake);
        let mut cluster = backed_up();
        run_all(&mut cluster, 0, create("shop"));
        run_all(&mut cluster, 0, [network("blue", 20)]);
        cut_off(&mut cluster, sweep);
        assert_eq!(agreed(&mut cluster), [kept, kept, 200 + kept]);
        assert_eq!(view(&mut cluster, 0).networks.len(), 1 + kept);
    }
}

#[test]
fn lost_records_survive_restarts_and_a_second_restore() {
    let mut cluster = backed_up();
    run_all(&mut cluster, 0, create("shop"));
    cut_off(&mut cluster, |cluster| run_all(cluster, 0, create("blog")));
    assert_eq!(agreed(&mut cluster), [2, 2, 302]);

    cut_off(&mut cluster, |cluster| {
        // One of two starts knows that its disk is unchanged.
        for _ in 0..2 {
            restart(cluster, 0);
            cluster.world.run_for(30 * SECOND);
        }
        sweep(cluster);
    });
    assert_eq!(agreed(&mut cluster), [2, 2, 202]);
}

#[test]
fn lost_records_survive_on_a_host_that_is_down() {
    let mut cluster = backed_up();
    cluster.world.act(Action::Crash(1));
    run_all(&mut cluster, 0, create("shop"));
    cluster.world.act(Action::Crash(2));
    cluster.world.act(Action::Boot(1));
    restore(&mut cluster);
    sweep(&mut cluster);
    cluster.world.act(Action::Boot(2));
    assert_eq!(agreed(&mut cluster), [1, 1, 201]);
}

#[test]
fn a_copy_of_a_host_does_not_sweep_the_records_of_the_original() {
    let mut cluster = Cluster::founded(1, 3).unwrap();
    cluster.join(1, 0, MINUTE).unwrap();
    run_all(&mut cluster, 0, [rules(0..300, PolicyChange::Allow)]);
    cluster.world.act(Action::Clone(0, 2));
    cluster.world.run_for(MINUTE);

    run_all(&mut cluster, 0, create("shop"));
    run_all(&mut cluster, 2, [rules(0..100, PolicyChange::Remove)]);
    cluster.world.run_for(2 * MINUTE);
    cluster.world.act(Action::Unclone(0, 2));
    assert_eq!(agreed(&mut cluster), [1, 1, 201]);
}

#[test]
fn a_lost_sweep_stays_in_force() {
    let mut cluster = backed_up();
    run_all(&mut cluster, 0, [rules(290..300, PolicyChange::Remove)]);
    assert_eq!(agreed(&mut cluster), [0, 0, 290]);
    cut_off(&mut cluster, sweep);
    assert_eq!(agreed(&mut cluster), [0, 0, 190]);
}

#[test]
fn a_lost_record_that_returned_can_be_deleted_while_a_host_is_down() {
    let mut cluster = backed_up();
    run_all(&mut cluster, 0, create("shop"));
    cluster.world.act(Action::Crash(2));
    cut_off(&mut cluster, |_| {});
    assert_eq!(agreed(&mut cluster), [1, 1, 301]);

    run_all(&mut cluster, 0, remove("shop"));
    sweep(&mut cluster);
    cluster.world.act(Action::Boot(2));
    assert_eq!(agreed(&mut cluster), [0, 0, 200]);
}

#[test]
fn a_service_survives_the_removal_of_its_last_editor() {
    let mut cluster = backed_up();
    run_all(&mut cluster, 0, create("shop"));
    set_links(&mut cluster, 2, Action::Block);
    cluster.world.run_for(MINUTE);
    let spec = ServiceSpec::new(
        "shop".parse().unwrap(),
        vec![ServicePort::new(Proto::Tcp, 81)],
    );
    run_all(&mut cluster, 1, [Command::UpdateService(spec)]);
    sweep(&mut cluster);

    cluster.world.act(Action::Crash(1));
    done(&mut cluster, 2, rm(1, true));
    set_links(&mut cluster, 2, Action::Unblock);
    assert_eq!(agreed(&mut cluster), [1, 1, 201]);
}

#[test]
fn a_restored_host_that_is_cut_off_postpones_its_checkpoint() {
    Thresholds::LOW.select();
    let mut cluster = backed_up();
    run_all(&mut cluster, 0, [network("blue", 20)]);
    let container = start(&mut cluster, 1, "blue").unwrap();
    cut_off(&mut cluster, |cluster| {
        for _ in 0..10 {
            let endpoint = start(cluster, 0, "default").unwrap();
            done(cluster, 0, Command::Release(endpoint.id));
        }
    });
    agreed(&mut cluster);
    assert_eq!(view(&mut cluster, 0).endpoints, [container]);
}

#[test]
fn hosts_agree_after_a_removal_has_voided_a_checkpoint() {
    Thresholds::LOW.select();
    let mut cluster = Cluster::settled(1, 3).unwrap();
    set_links(&mut cluster, 2, Action::Block);
    for _ in 0..10 {
        let endpoint = start(&mut cluster, 0, "default").unwrap();
        run_all(&mut cluster, 0, [Command::Release(endpoint.id)]);
    }

    cluster.world.act(Action::Crash(0));
    done(&mut cluster, 2, rm(0, true));
    set_links(&mut cluster, 2, Action::Unblock);
    assert!(cluster.until(3 * MINUTE, Cluster::agrees).is_some());
}

fn start(cluster: &mut Cluster, host: usize, network: &str) -> Option<Endpoint> {
    match cluster.ask(host, attach(network))? {
        Ok(Reply::Attached(endpoint)) => Some(endpoint),
        _ => None,
    }
}

fn without_address(cluster: &mut Cluster, host: usize) -> usize {
    let waits = view(cluster, host).waits.into_iter();
    let counts = waits.map(|wait| match wait {
        Wait::AddressesMissing { endpoints, .. } => endpoints,
        _ => 0,
    });
    counts.sum()
}

#[test]
fn containers_of_an_overfull_network_are_reported_and_get_the_next_free_addresses() {
    for name in ["default", "blue"] {
        let range = "10.9.0.0/22".parse().unwrap();
        let mut cluster = Cluster::in_range(1, 3, range, Box::new(|_, _| Level::OURS)).unwrap();
        run_all(&mut cluster, 0, [network("blue", 26)]);
        cluster.world.run_for(MINUTE);

        // Both sides of a split take the third host's addresses, and use all that they have.
        cluster.world.act(Action::Crash(2));
        set_links(&mut cluster, 0, Action::Block);
        cluster.world.run_for(MINUTE);
        let containers: [Vec<Endpoint>; 2] = [0, 1].map(|host| {
            done(&mut cluster, host, rm(2, true));
            cluster.world.run_for(2 * MINUTE);
            std::iter::from_fn(|| start(&mut cluster, host, name)).collect()
        });
        set_links(&mut cluster, 0, Action::Unblock);
        agreed(&mut cluster);

        let surplus = containers[0].len() + containers[1].len() - 62;
        let loser = usize::from(without_address(&mut cluster, 0) == 0);
        let winner = 1 - loser;
        assert!(surplus > 0, "{name}");
        assert_eq!(without_address(&mut cluster, loser), surplus, "{name}");
        assert_eq!(view(&mut cluster, winner).endpoints.len(), 62, "{name}");

        let releases = containers[winner]
            .iter()
            .map(|endpoint| Command::Release(endpoint.id));
        run_all(&mut cluster, winner, releases);
        agreed(&mut cluster);
        assert_eq!(without_address(&mut cluster, loser), 0, "{name}");
        assert_eq!(
            view(&mut cluster, winner).endpoints.len(),
            containers[loser].len()
        );
    }
}
