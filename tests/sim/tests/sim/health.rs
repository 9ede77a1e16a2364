//! Once all hosts have confirmed a drain, none of them chooses the drained backend. The drain waits
//! exactly for that.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_core::node::{Command, CommandError, Reply};
use weft_model::objects::{
    Check, CheckResult, Condition, EndpointKind, HealthCheck, ServicePort, ServiceSpec,
};
use weft_model::{EndpointId, Label, Proto};
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;

fn web() -> Label {
    Label::parse("web").expect("letters")
}

fn ask(cluster: &mut Cluster, host: usize, command: Command) -> Result<Reply, CommandError> {
    cluster.ask(host, command).expect("an answer")
}

/// A cluster with a backend of a checked service on each host.
fn serving(seed: u64, hosts: usize) -> (Cluster, Vec<EndpointId>) {
    let mut cluster = Cluster::settled(seed, hosts).expect("they join and agree");
    let ports = vec![ServicePort::new(Proto::Tcp, 80)];
    let spec = ServiceSpec {
        health: Some(HealthCheck::new(Check::Tcp)),
        ..ServiceSpec::new(web(), ports)
    };
    ask(&mut cluster, 0, Command::CreateService(spec)).expect("a service");
    let attach = Command::Attach {
        kind: EndpointKind::Container,
        names: vec![web()],
        network: Label::parse("default").expect("letters"),
        ip: None,
        labels: BTreeMap::new(),
    };
    let mut ids = Vec::new();
    for host in 0..hosts {
        let Ok(Reply::Attached(endpoint)) = ask(&mut cluster, host, attach.clone()) else {
            panic!("no endpoint");
        };
        ids.push(endpoint.id);
    }
    (cluster, ids)
}

fn judge(cluster: &mut Cluster, host: usize, id: EndpointId, condition: Condition) {
    let result = CheckResult {
        condition,
        why: None,
        has_declined: false,
    };
    let found = BTreeMap::from([(web(), result)]);
    ask(cluster, host, Command::SetHealth { id, found }).expect("it is written");
}

/// Backend chosen by each running host, according to its current knowledge.
fn chosen(cluster: &mut Cluster) -> Vec<Vec<EndpointId>> {
    let machines = cluster.world.hosts.iter_mut();
    let views = machines.filter_map(|host| host.machine.as_mut()?.view());
    let backends = views.map(|view| {
        let backends = view.backends(&view.services[0]);
        backends.iter().map(|endpoint| endpoint.id).collect()
    });
    backends.collect()
}

#[test]
fn confirmed_changes_are_in_force_on_all_hosts() {
    for seed in 0..20 {
        let (mut cluster, ids) = serving(seed, 5);
        for (host, id) in ids.iter().enumerate() {
            judge(&mut cluster, host, *id, Condition::Ready);
        }
        ask(&mut cluster, 4, Command::Confirm).expect("all confirm the last one");
        assert!(
            chosen(&mut cluster)
                .iter()
                .all(|ids_there| ids_there.contains(&ids[4]))
        );

        let drain = |id, begins| Command::Drain { id, begins };
        ask(&mut cluster, 2, drain(ids[2], true)).expect("it is written");
        ask(&mut cluster, 2, Command::Confirm).expect("all confirm");
        for there in chosen(&mut cluster) {
            assert!(
                !there.contains(&ids[2]),
                "seed {seed}: somebody still chooses it"
            );
        }
        ask(&mut cluster, 2, drain(ids[2], false)).expect("it is written");
        ask(&mut cluster, 2, Command::Confirm).expect("all confirm");
        assert!(
            chosen(&mut cluster)
                .iter()
                .all(|there| there.contains(&ids[2]))
        );
    }
}

#[test]
fn unresponsive_hosts_are_named_until_declared_dead() {
    let (mut cluster, ids) = serving(7, 4);
    judge(&mut cluster, 0, ids[0], Condition::Ready);
    cluster.world.act(Action::Crash(3));
    let error = ask(&mut cluster, 0, Command::Confirm).expect_err("one is dead");
    assert!(error.text.contains("did not confirm"), "{}", error.text);
    cluster.world.run_for(Duration::from_secs(15));
    ask(&mut cluster, 0, Command::Confirm).expect("those who live confirm");
}

#[test]
fn renaming_a_container_keeps_its_health() {
    let (mut cluster, ids) = serving(9, 2);
    judge(&mut cluster, 0, ids[0], Condition::Ready);
    let describe = Command::Describe {
        id: ids[0],
        names: vec![web()],
        labels: BTreeMap::from([("tier".to_owned(), "front".to_owned())]),
    };
    ask(&mut cluster, 0, describe).expect("it is written");
    assert_eq!(chosen(&mut cluster)[0], [ids[0]]);
}
