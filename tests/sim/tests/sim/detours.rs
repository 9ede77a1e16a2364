//! Hosts 0 and 1 exchange packets over generated networks. Their paths are compared with the best
//! ones that the simulator knows.

use std::time::Duration;

use weft_core::node::Input;
use weft_model::path::{Drawback, PathState};
use weft_model::view::PeerView;
use weft_sim::figures::cluster::Cluster;
use weft_sim::net::Impairment;

const STEP: Duration = Duration::from_millis(250);
const PAIR: [(usize, usize); 2] = [(0, 1), (1, 0)];
const HOUR: u64 = 3600;
/// Traffic in bytes per second.
const REQUESTS: u64 = 20_000;
const TRANSFER: u64 = 10_000_000;
const CLEAN: Impairment = link(0, 0);

const fn link(loss_per_mille: u64, millis: u64) -> Impairment {
    Impairment {
        loss_per_mille,
        delay: Duration::from_millis(millis),
    }
}

struct Scene {
    cluster: Cluster,
    rate: u64,
    /// The relay of each direction, and the number of its changes.
    relays: [Option<usize>; 2],
    changes: [u32; 2],
}

impl Scene {
    fn new(seed: u64) -> Self {
        Self::with_hosts(seed, 3 + seed as usize % 2)
    }

    fn with_hosts(seed: u64, hosts: usize) -> Self {
        println!("seed {seed}");
        let mut cluster = Cluster::settled(seed, hosts).unwrap();
        let latency = [300, 4_000, 25_000][seed as usize % 3];
        cluster
            .world
            .net
            .set_latency(Duration::from_micros(latency));
        cluster.world.net.weather.jitter = latency / 20;

        let mut scene = Self {
            cluster,
            rate: REQUESTS,
            relays: [None; 2],
            changes: [0; 2],
        };
        scene.run(30);
        scene
    }

    fn hosts(&self) -> std::ops::Range<usize> {
        0..self.cluster.world.hosts.len()
    }

    fn impair(&mut self, one: usize, other: usize, impairment: Impairment) {
        self.cluster.world.net.impair(one, other, impairment);
        self.cluster.world.net.impair(other, one, impairment);
    }

    fn impair_uplink(&mut self, impairment: Impairment) {
        self.hosts()
            .for_each(|other| self.impair(0, other, impairment));
    }

    fn peer(&self, from: usize, to: usize) -> PeerView {
        let world = &self.cluster.world;
        let peers = world.hosts[from]
            .machine
            .as_ref()
            .unwrap()
            .node()
            .peers(world.now);
        peers
            .into_iter()
            .find(|peer| Some(peer.id) == self.cluster.id_of(to))
            .unwrap()
    }

    fn step(&mut self) {
        for (from, to) in PAIR.into_iter().filter(|_| self.rate > 0) {
            let peer = self.cluster.id_of(to).unwrap();
            let input = Input::KernelTraffic {
                peer,
                packets: 5,
                bytes: self.rate / 4,
            };
            self.cluster.send_packets(from, to).unwrap();
            self.cluster
                .world
                .with(from, |shell, now, fx| shell.input(now, input, fx));
        }
        self.cluster.world.run_for(STEP);

        for (from, to) in PAIR {
            let relay = self.peer(from, to).path.unwrap().relay();
            let relay = self.hosts().find(|host| self.cluster.id_of(*host) == relay);
            self.changes[from] += u32::from(relay != self.relays[from]);
            self.relays[from] = relay;
        }
    }

    /// Returns the datagrams per second of all hosts.
    fn run(&mut self, seconds: u64) -> u64 {
        self.run_with(seconds, |_, _| ())
    }

    /// Calls `weather` with the second before each step.
    fn run_with(&mut self, seconds: u64, weather: impl Fn(&mut Self, u64)) -> u64 {
        let before = self.cluster.world.datagrams;
        for step in 0..seconds * 4 {
            weather(self, step / 4);
            self.step();
        }
        (self.cluster.world.datagrams - before) / seconds
    }

    /// Returns the seconds until the condition holds.
    #[track_caller]
    fn until(&mut self, limit: u64, holds: impl Fn(&Self) -> bool) -> u64 {
        for second in 0..=limit {
            if holds(self) {
                return second;
            }
            self.run(1);
        }
        panic!("{:#?}", PAIR.map(|(from, to)| self.peer(from, to).paths));
    }

    /// The true loss per thousand and the round trip of a path, for both directions together.
    fn truth(&self, relay: Option<usize>) -> (u64, Duration) {
        let hops = relay.map_or(PAIR.to_vec(), |by| vec![(0, by), (by, 1), (1, by), (by, 0)]);
        let hops = hops
            .iter()
            .map(|(from, to)| self.cluster.world.net.link(*from, *to));
        (
            hops.clone().map(|hop| hop.loss_per_mille).sum(),
            hops.map(|hop| hop.delay).sum(),
        )
    }

    /// Average time of a request, if each lost packet costs TCP's timeout.
    fn request_time(&self, relay: Option<usize>) -> Duration {
        let (loss, rtt) = self.truth(relay);
        rtt + (rtt + Duration::from_millis(200)) * loss.min(1000) as u32 / 1000
    }

    /// Whether a request takes much longer than `time`.
    fn is_slower_than(&self, relay: Option<usize>, time: Duration) -> bool {
        self.request_time(relay) > time * 5 / 4 + Duration::from_millis(2)
    }

    fn is_clean(&self) -> bool {
        self.relays.iter().all(|relay| self.truth(*relay).0 < 10)
    }

    fn has_path(&self, state: PathState) -> bool {
        self.peer(0, 1).paths.iter().any(|path| path.state == state)
    }

    fn is_direct(&self) -> bool {
        self.relays == [None; 2]
    }

    #[track_caller]
    fn assert_changes(&self, limit: u32) {
        assert!(
            self.changes.iter().all(|count| *count <= limit),
            "{:?}",
            self.changes
        );
    }
}

fn loss_is_avoided(seeds: u64) {
    for (there, back, goal) in [(100, 100, 10), (100, 0, 10), (30, 30, 60), (30, 0, 60)] {
        let mut times = Vec::from_iter((0..seeds).map(|seed| {
            // At these losses, only a near relay pays.
            let mut scene = Scene::new(seed * 3);
            scene.cluster.world.net.impair(0, 1, link(there, 0));
            scene.cluster.world.net.impair(1, 0, link(back, 0));
            let left = scene.until(goal * 4, |scene| {
                scene.relays[0].is_some() && (back == 0 || scene.is_clean())
            });

            scene.run(30);
            scene.impair(0, 1, CLEAN);
            scene.until(120, Scene::is_direct);
            scene.assert_changes(2);
            left
        }));

        // Chance can hide a loss from any number of probes.
        times.sort_unstable();
        let late = times.iter().filter(|time| **time > goal).count();
        let median = times[times.len() / 2];
        println!("{there} and {back} per mille: median {median} s, {late} of {seeds} late");
        assert!(late <= 1 + times.len() / 10, "{times:?}");
    }
}

#[test]
fn a_lossy_path_is_left_until_it_has_recovered() {
    loss_is_avoided(6);
}

fn best_path_is_found(seed: u64) {
    let mut scene = Scene::with_hosts(seed, 3 + seed as usize % 5);
    for from in scene.hosts() {
        for to in scene.hosts() {
            let odds = if from + to == 1 { 4 } else { 16 };
            let random = scene.cluster.world.random();
            let impairment = match random.range(odds) {
                0 => link(40 + random.range(120), 0),
                1 => link(0, 30 + random.range(200)),
                _ => CLEAN,
            };
            scene.cluster.world.net.impair(from, to, impairment);
        }
    }
    scene.run(300);

    let all = scene.hosts().skip(2).map(Some).chain([None]);
    let clean = all
        .map(|relay| scene.truth(relay))
        .filter(|(loss, _)| *loss == 0);
    let Some((_, best)) = clean.min() else { return };
    let much_slower = (best * 2).max(best + Duration::from_millis(20));
    for relay in scene.relays {
        let (loss, rtt) = scene.truth(relay);
        // A lossy path stays if requests would take longer on the clean one.
        let is_good = if loss == 0 {
            rtt < much_slower * 11 / 10
        } else {
            scene.request_time(relay) < best * 2
        };
        assert!(is_good, "{loss}, {rtt:?} against {best:?}");
        assert!(!scene.is_slower_than(relay, scene.request_time(None)));
    }
    assert!(scene.is_direct() || scene.truth(None) >= (0, much_slower * 9 / 10));

    scene.changes = [0; 2];
    scene.run(200);
    scene.assert_changes(0);
}

#[test]
fn no_path_is_clearly_better_than_the_chosen_one() {
    // With the last seed, all near paths lose packets, and the direct one the most.
    (0..15).chain([177]).for_each(best_path_is_found);
}

#[test]
fn a_slow_path_is_left_only_for_a_much_faster_one() {
    let mut scene = Scene::new(0);
    scene.impair(0, 1, link(0, 9));
    scene.run(200);
    scene.assert_changes(0);

    scene.impair(0, 1, link(0, 100));
    scene.until(60, |scene| scene.relays == [Some(2); 2]);
    scene.run(300);
    scene.impair(0, 1, CLEAN);
    scene.until(120, Scene::is_direct);
    scene.assert_changes(2);
}

#[test]
fn a_longer_route_is_found_under_heavy_traffic() {
    let mut scene = Scene::new(0);
    scene.rate = TRANSFER;
    scene.impair(0, 1, link(0, 100));
    scene.until(180, |scene| scene.relays == [Some(2); 2]);
}

#[test]
fn a_fast_relay_that_fails_under_traffic_is_not_tried_again_at_once() {
    for bad in [link(50, 0), link(1000, 0)] {
        let mut scene = Scene::new(0);
        scene.impair(0, 1, link(0, 100));
        scene.run_with(600, |scene, _| {
            scene.impair(0, 2, if scene.is_direct() { CLEAN } else { bad })
        });
        assert_eq!(scene.changes, [2; 2]);
    }
}

#[test]
fn slight_loss_on_all_paths_prevents_neither_detour_nor_return() {
    let mut scene = Scene::new(0);
    scene.impair_uplink(link(6, 0));
    scene.run(600);
    scene.impair(0, 1, link(100, 0));
    scene.until(20, |scene| scene.relays == [Some(2); 2]);
    scene.impair_uplink(link(6, 0));
    scene.until(300, Scene::is_direct);
}

fn steady_links(seed: u64) {
    for (loss, limit) in [(5, 0), (10, 2), (15, 2)] {
        let mut scene = Scene::new(seed);
        scene.impair(0, 1, link(loss, 0));
        println!("{loss} per mille: {} datagrams/s", scene.run(HOUR));
        scene.assert_changes(limit);
    }
}

#[test]
fn loss_near_the_limit_causes_no_wandering() {
    steady_links(0);
}

fn equally_bad_links(seed: u64) {
    let mut scene = Scene::new(seed);
    let usual = scene.run(30);
    scene.impair_uplink(link([100, 30][seed as usize % 2], 0));
    let datagrams = scene.run(HOUR);
    scene.assert_changes(2);
    assert!(datagrams < usual * 2, "{datagrams} against {usual}");
    assert!(scene.peer(0, 1).lasting_loss.is_some());
    // A relay that is too far gets no probes for its loss.
    let is_far = scene.truth(Some(2)).1 > scene.request_time(None);
    let is_named_slower = is_far && scene.has_path(PathState::Worse(Drawback::Slower));
    assert!(is_named_slower || scene.has_path(PathState::AlsoLossy));

    scene.impair_uplink(CLEAN);
    scene.until(60, |scene| scene.peer(0, 1).lasting_loss.is_none());
}

#[test]
fn loss_on_all_paths_is_only_reported() {
    (0..2).for_each(equally_bad_links);
}

fn full_links(seed: u64) {
    // TCP in a long and a short queue, a flood, and a policer. Each affects only the path that has
    // the transfer.
    for (loss, delays, limit) in [
        (2, [30, 45, 60], 0),
        (40, [2, 6, 10], 0),
        (50, [60; 3], 2),
        (50, [0; 3], 2),
    ] {
        let mut scene = Scene::new(seed);
        let usual = scene.run(30);
        let datagrams = scene.run_with(HOUR, |scene, second| {
            scene.impair_uplink(CLEAN);
            scene.rate = REQUESTS;
            if second % 900 < 700 {
                scene.rate = TRANSFER;
                let full = link(loss, delays[second as usize % 3]);
                scene.impair(0, scene.relays[0].unwrap_or(1), full);
            }
        });
        scene.assert_changes(limit);
        assert!(datagrams < usual * 3 / 2, "{datagrams} against {usual}");
    }
}

#[test]
fn a_full_link_is_not_a_bad_path() {
    full_links(0);
}

#[test]
fn congestion_by_others_is_avoided_under_heavy_traffic() {
    let mut scene = Scene::new(0);
    scene.rate = TRANSFER;
    scene.run(150);
    for _ in 0..2 {
        scene.impair(0, 1, link(100, 20));
        scene.until(15, Scene::is_clean);
        scene.impair(0, 1, CLEAN);
        scene.until(120, Scene::is_direct);
        scene.run(70);
    }
}

#[test]
fn short_delays_of_a_busy_host_do_not_hide_loss() {
    let mut scene = Scene::new(0);
    scene.rate = TRANSFER;
    for step in 0..60 {
        scene.impair(0, 1, link(100, if step % 6 == 0 { 20 } else { 0 }));
        scene.step();
    }
    assert!(scene.is_clean());
}

fn flapping_links(seed: u64) {
    for bad in [link(100, 0), link(0, 150), link(1000, 0)] {
        let mut scene = Scene::new(seed);
        scene.run_with(HOUR, |scene, second| {
            scene.impair(0, 1, if second % 20 < 10 { bad } else { CLEAN });
        });
        println!("{bad:?}: {:?} changes", scene.changes);
        scene.assert_changes(12);
    }
}

#[test]
fn a_flapping_link_causes_few_changes() {
    flapping_links(0);
}

#[test]
fn a_starved_host_causes_no_wandering() {
    let mut scene = Scene::new(0);
    let before = scene.cluster.world.hosts[1].cpu.used;
    let usual = scene.run(30);
    let cpu = &mut scene.cluster.world.hosts[1].cpu;
    cpu.budget = Some((cpu.used - before).as_secs_f64() / 30.0 * 0.8);

    assert!(scene.run(900) <= usual);
    scene.assert_changes(2);
}

#[test]
fn a_detour_does_not_cut_the_pairs_that_its_link_relays() {
    let mut scene = Scene::with_hosts(0, 4);
    scene.impair(0, 3, link(1000, 0));
    scene.impair(2, 3, link(1000, 0));
    scene.impair(0, 1, link(50, 0));
    scene.until(60, |scene| scene.relays == [Some(2); 2]);

    scene.run_with(60, |scene, second| {
        for (from, to) in [(0, 3), (3, 0)] {
            scene.cluster.send_packets(from, to).unwrap();
            let paths = scene.peer(from, to).paths;
            let works = paths.iter().any(|path| path.in_use && path.unanswered < 8);
            assert!(works || second < 5, "{paths:#?}");
        }
    });
}

#[test]
fn a_far_relay_loses_against_a_lossy_path() {
    let mut scene = Scene::new(0);
    scene.impair(0, 1, link(20, 0));
    scene.impair(0, 2, link(0, 100));
    scene.run(300);
    scene.assert_changes(0);
    assert!(scene.peer(0, 1).lasting_loss.is_some());
    assert!(scene.has_path(PathState::Worse(Drawback::Slower)));
}

#[test]
fn a_path_with_short_outages_is_left() {
    for seed in 0..3 {
        let mut scene = Scene::new(seed * 3);
        let mut direct = 0;
        for period in 0..60 {
            for (impairment, millis) in [(link(1000, 0), 150), (CLEAN, 100)] {
                scene.impair(0, 1, impairment);
                scene.step();
                scene.cluster.world.run_for(Duration::from_millis(millis));
            }
            scene.run(3);
            direct += u32::from(period >= 10 && !scene.relays.iter().all(Option::is_some));
        }
        assert_eq!(direct, 0);
        scene.assert_changes(5);
    }
}

#[test]
fn a_full_uplink_does_not_hide_the_loss_of_one_path() {
    for seed in 0..3 {
        let mut scene = Scene::new(seed * 3);
        scene.rate = TRANSFER;
        for other in scene.hosts() {
            let loss = if other == 1 { 50 } else { 0 };
            scene.cluster.world.net.impair(0, other, link(loss, 30));
        }
        scene.until(40, |scene| scene.relays[0].is_some());
        scene.run(200);
        scene.assert_changes(1);
    }
}

#[test]
fn an_outage_leaves_no_loss_behind() {
    let mut scene = Scene::new(0);
    scene.rate = 0;
    scene.run(60);
    scene.impair_uplink(link(1000, 0));
    scene.run(20);
    scene.impair_uplink(CLEAN);
    scene.run(10);
    let paths = scene.peer(0, 1).paths;
    let current = paths.iter().find(|path| path.in_use).unwrap();
    assert!(current.loss_percent <= Some(0), "{current:?}");
}

/// A relay's link to host 0.
#[derive(Clone, Copy, Debug)]
enum Relay {
    Far(u64),
    /// It carries so many bytes per second, and has a queue beyond that.
    Narrow(u64),
    Policed(u64),
    /// It has this flaw in the second half of each minute.
    Flapping(Impairment),
}

fn no_detour_stays_worse(seed: u64) {
    let mut scene = Scene::new(seed);
    let hosts = scene.hosts();
    let random = scene.cluster.world.random();
    let direct = link(20 + random.range(80), 0);
    let demand = [REQUESTS, TRANSFER][random.range(2) as usize];
    let relays = Vec::from_iter(hosts.map(|_| match random.range(5) {
        0 => Relay::Far(random.range(100)),
        1 => Relay::Narrow(TRANSFER / (2 + random.range(20))),
        2 => Relay::Policed(TRANSFER / (2 + random.range(20))),
        3 => Relay::Flapping(link(0, 150)),
        _ => Relay::Flapping(link(200, 0)),
    }));
    scene.impair(0, 1, direct);

    let mut worse_for = 0;
    for second in 0..600 {
        scene.rate = demand;
        for (host, relay) in relays.iter().enumerate().skip(2) {
            let is_used = scene.relays[0] == Some(host);
            let impairment = match *relay {
                Relay::Far(millis) => link(0, millis),
                Relay::Narrow(rate) | Relay::Policed(rate) if is_used && rate < demand => {
                    scene.rate = rate;
                    match relay {
                        Relay::Narrow(_) => link(1, 40),
                        _ => link(30, 0),
                    }
                }
                Relay::Flapping(flaw) if second % 60 >= 30 => flaw,
                _ => CLEAN,
            };
            scene.impair(0, host, impairment);
        }
        scene.run(1);

        let is_slower = scene.is_slower_than(scene.relays[0], scene.request_time(None));
        let is_worse = is_slower || scene.rate < demand * 4 / 5;
        worse_for = if is_worse { worse_for + 1 } else { 0 };
        assert!(
            worse_for <= 20,
            "{second} s: {direct:?} {demand} {relays:?} {:?}",
            scene.relays
        );
    }
}

#[test]
fn far_narrow_and_flapping_relays_are_soon_left() {
    (0..12).for_each(no_detour_stays_worse);
}

#[test]
fn the_probes_end_with_the_traffic() {
    let mut scene = Scene::new(0);
    let at_rest = |scene: &mut Scene| {
        scene.rate = 0;
        scene.run(700);
        assert!(scene.is_direct(), "an idle pair needs no detour");
        scene.impair(0, 1, CLEAN);
        scene.run(100)
    };
    let before = at_rest(&mut scene);

    scene.rate = REQUESTS;
    scene.impair(0, 1, link(50, 0));
    scene.until(60, Scene::is_clean);
    assert!(at_rest(&mut scene) <= before + 1 && scene.is_direct());
}

#[test]
#[ignore = "takes minutes"]
fn loss_is_avoided_in_many_networks() {
    loss_is_avoided(100);
}

#[test]
#[ignore = "takes minutes"]
fn best_path_is_found_in_many_networks() {
    (15..200).for_each(best_path_is_found);
}

#[test]
#[ignore = "takes minutes"]
fn no_detour_stays_worse_in_many_networks() {
    (12..200).for_each(no_detour_stays_worse);
}

#[test]
#[ignore = "takes minutes"]
fn many_hours_on_full_links() {
    (1..7).for_each(full_links);
}

#[test]
#[ignore = "takes minutes"]
fn many_hours_on_lossy_links() {
    for hours in [steady_links, equally_bad_links, flapping_links] {
        (1..7).for_each(hours);
    }
}
