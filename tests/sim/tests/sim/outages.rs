//! A host returns after an outage. Others send it connections as soon as their view shows it alive,
//! so it must be able to answer them by then.

use std::time::Duration;

use weft_model::objects::Liveness;
use weft_sim::figures::cluster::Cluster;

const HOSTS: usize = 3;
const RETURNING: usize = 1;
const STEP: Duration = Duration::from_millis(10);

/// Liveness of a host in the view of another, and whether that one has a session with it.
fn seen_by(cluster: &mut Cluster, by: usize, host: usize) -> (Liveness, bool) {
    let (id, now) = (cluster.id_of(host).unwrap(), cluster.world.now);
    let shell = cluster.world.hosts[by].machine.as_mut().unwrap();
    let mut peers = shell.node().peers(now).into_iter();
    let has_session = peers.any(|peer| peer.id == id && peer.carrier.is_some());
    let view = shell.view().unwrap();
    (view.member(&id).unwrap().liveness, has_session)
}

/// Whether the client's host selects backends of a host that can't answer.
fn is_unanswered(cluster: &mut Cluster, client: usize, backend: usize) -> bool {
    let (there, can_send) = seen_by(cluster, client, backend);
    let (back, can_answer) = seen_by(cluster, backend, client);
    there == Liveness::Alive && !(can_send && can_answer && back != Liveness::Down)
}

/// Returns for how long connections between the returning host and another one get no answer.
fn unanswered_after(cluster: &mut Cluster, outage: Duration) -> Duration {
    let others = (0..HOSTS).filter(|host| *host != RETURNING);
    let pairs = others.flat_map(|other| [(other, RETURNING), (RETURNING, other)]);
    let pairs: Vec<(usize, usize)> = pairs.collect();
    for (from, to) in &pairs {
        cluster.world.net.block(*from, *to);
    }
    cluster.world.run_for(outage);
    for (from, to) in &pairs {
        cluster.world.net.unblock(*from, *to);
    }
    let mut unanswered = Duration::ZERO;
    for _ in 0..1000 {
        cluster.world.run_for(STEP);
        let mut all = pairs.iter();
        if all.any(|(client, backend)| is_unanswered(cluster, *client, *backend)) {
            unanswered += STEP;
        }
    }
    for (by, host) in pairs {
        assert_eq!(seen_by(cluster, by, host), (Liveness::Alive, true));
    }
    unanswered
}

#[test]
fn a_returning_host_gets_connections_only_when_it_can_answer() {
    let mut long = Vec::new();
    for seed in 0..5 {
        let mut cluster = Cluster::settled(seed, HOSTS).unwrap();
        cluster.fill(HOSTS).unwrap();
        for seconds in [6, 12, 40, 70] {
            let outage = Duration::from_secs(seconds) + STEP * 13 * seed as u32;
            let unanswered = unanswered_after(&mut cluster, outage);
            if !unanswered.is_zero() {
                long.push(format!("seed {seed}, after {outage:?}: {unanswered:?}"));
            }
        }
    }
    assert!(long.is_empty(), "{long:#?}");
}
