//! Hosts of the first release beside today's: they agree on everything, including objects that only
//! some of them understand.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_core::catalog::SHARED;
use weft_core::node::{Command, Reply};
use weft_model::objects::older::FIRST_RELEASE;
use weft_model::objects::{EndpointKind, ServicePort, ServiceSpec};
use weft_model::view::View;
use weft_model::{Label, Proto};
use weft_sim::clusters::{self, Options};
use weft_sim::faults::Action;
use weft_sim::figures::cluster::Cluster;
use weft_sim::figures::store::per_node_at_rest;

/// Under every kind of fault. Each start of a host is an upgrade or a downgrade.
#[test]
fn clusters_of_both_keep_every_promise() {
    keep_every_promise(0..5);
}

#[test]
fn clusters_of_both_keep_every_promise_with_more_seeds() {
    keep_every_promise(5..12);
}

fn keep_every_promise(seeds: std::ops::Range<u64>) {
    let mut violations = Vec::new();
    for seed in seeds {
        let options = Options {
            mixed: true,
            ..Options::new(3 + seed as usize % 5)
        };
        let lines = clusters::run_with(seed, &options).0.violations;
        violations.extend(lines.into_iter().map(|line| format!("seed {seed}: {line}")));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

fn name(text: &str) -> Label {
    Label::parse(text).expect("letters")
}

fn service(called: &str, target: u16, description: Option<&str>) -> ServiceSpec {
    let ports = vec![ServicePort::new(Proto::Tcp, 80).to(target)];
    ServiceSpec {
        description: description.map(str::to_owned),
        ..ServiceSpec::new(name(called), ports)
    }
}

fn attach() -> Command {
    Command::Attach {
        kind: EndpointKind::Container,
        names: Vec::new(),
        network: name("default"),
        ip: None,
        labels: BTreeMap::new(),
    }
}

fn done(cluster: &mut Cluster, host: usize, command: Command) -> Reply {
    let reply = cluster.ask(host, command).expect("an answer");
    reply.unwrap_or_else(|error| panic!("{host}: {error:?}"))
}

fn agree(cluster: &mut Cluster) {
    // Each owner of a record writes the consequences of a change a moment later.
    cluster.world.run_for(Duration::from_secs(5));
    let agreed = cluster.until(Duration::from_secs(30), Cluster::agrees);
    assert!(agreed.is_some(), "the hosts know different things");
}

/// Port and description of a service, as shown by each host.
fn shown(cluster: &mut Cluster, called: &str) -> Vec<Option<(u16, Option<String>)>> {
    let machines = cluster.world.hosts.iter_mut().map(|host| &mut host.machine);
    let views = machines.map(|machine| machine.as_mut()?.view());
    let of = |view: View| {
        let mut services = view.services.into_iter();
        let found = services.find(|service| service.spec.name == name(called))?;
        Some((found.spec.ports[0].target, found.spec.description.clone()))
    };
    views.map(|view| of(view?)).collect()
}

/// Hosts 0 and 2 run the first release, two others today's.
#[test]
fn descriptions_survive_edits_by_older_hosts() {
    let versions =
        |host: usize, boots: u64| (host.is_multiple_of(2) && boots == 0).then_some(FIRST_RELEASE);
    let mut cluster = Cluster::mixed(3, 4, Box::new(versions)).expect("they join and agree");
    let text = |text: &str| Some(text.to_owned());
    for called in ["shop", "kept"] {
        let described = service(called, 8000, Some(called));
        done(&mut cluster, 1, Command::CreateService(described));
    }
    agree(&mut cluster);
    let plain = Some((8000, None));
    let reported = Some((8000, text("shop")));
    assert_eq!(
        shown(&mut cluster, "shop"),
        [plain.clone(), reported.clone(), plain, reported]
    );

    done(
        &mut cluster,
        0,
        Command::UpdateService(service("shop", 9000, None)),
    );
    agree(&mut cluster);
    let (plain, reported) = (Some((9000, None)), Some((9000, text("shop"))));
    assert_eq!(
        shown(&mut cluster, "shop"),
        [plain.clone(), reported.clone(), plain, reported]
    );

    done(&mut cluster, 2, Command::RemoveService(name("shop")));
    agree(&mut cluster);
    done(
        &mut cluster,
        0,
        Command::CreateService(service("shop", 7000, None)),
    );
    agree(&mut cluster);
    assert_eq!(shown(&mut cluster, "shop"), vec![Some((7000, None)); 4]);

    // So many objects are created and removed on the host that described it, that it compacts its
    // log with a checkpoint.
    for _ in 0..600 {
        let Reply::Attached(endpoint) = done(&mut cluster, 1, attach()) else {
            panic!("no endpoint");
        };
        done(&mut cluster, 1, Command::Release(endpoint.id));
    }
    agree(&mut cluster);

    // After an hour all hosts have deleted the tombstones of cluster-wide objects.
    done(&mut cluster, 3, Command::RemoveService(name("shop")));
    for host in 0..4 {
        // The last record of each log stays, whatever it contains.
        done(&mut cluster, host, attach());
    }
    agree(&mut cluster);
    for host in 0..4 {
        cluster.world.act(Action::Clock(host, 3_700_000_000));
    }
    cluster.world.run_for(Duration::from_secs(180));
    agree(&mut cluster);
    for (host, shell) in cluster.world.running() {
        let catalog = shell.node().catalog().expect("a member");
        let left = catalog.records_that_count(&SHARED);
        assert_eq!(left.len(), 1, "{host} keeps more than one service");
    }
    let rest = per_node_at_rest(&mut cluster, Duration::from_secs(60));
    assert!(rest <= 1_000.0, "{rest} bytes/s a node at rest");

    for host in [0, 2] {
        cluster.world.act(Action::Crash(host));
        cluster.world.act(Action::Boot(host));
    }
    agree(&mut cluster);
    assert_eq!(
        shown(&mut cluster, "kept"),
        vec![Some((8000, text("kept"))); 4]
    );
}

/// Hosts 0 and 2 run the first release, two others today's.
#[test]
fn sessions_with_older_hosts_work_without_ml_kem() {
    let is_older = |host: usize| host.is_multiple_of(2);
    let versions = move |host: usize, _: u64| is_older(host).then_some(FIRST_RELEASE);
    let mut cluster = Cluster::mixed(5, 4, Box::new(versions)).expect("they join and agree");
    // Sends a message to every host.
    done(&mut cluster, 1, attach());
    agree(&mut cluster);
    let world = &cluster.world;
    let ids: Vec<_> = world.running().map(|(_, shell)| shell.id()).collect();
    let mut seen = [0, 0];
    for (host, shell) in world.running() {
        for peer in shell.node().peers(world.now) {
            let other = ids.iter().position(|id| *id == peer.id).expect("a host");
            let expected = !is_older(host) && !is_older(other);
            if let Some(post_quantum) = peer.post_quantum {
                assert_eq!(post_quantum, expected, "{host} and {other}");
                seen[usize::from(expected)] += 1;
            }
        }
    }
    assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
}
