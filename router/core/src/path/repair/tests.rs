//! Runs the repair against a model of a link and its senders.

use proptest::prelude::*;

use super::*;
use crate::crypto::Random;

const RTT: Duration = Duration::from_millis(40);
/// Datagrams per round.
const REQUESTS: u32 = 12;
const SLOW_STREAM: u32 = 70;
const FAST_STREAM: u32 = 4000;

#[derive(Clone, Copy)]
struct Weather {
    /// Chance per 10,000 that a series of losses begins, and its length.
    chance: u64,
    burst: u32,
    /// Datagrams per round without a repair, and with one.
    rates: [u32; 2],
    /// Datagrams per round that a policer lets pass.
    policer: u32,
    queue: Queue,
    parity_arrives: bool,
}

const LOSSY: Weather = Weather {
    chance: 100,
    burst: 1,
    rates: [SLOW_STREAM, FAST_STREAM],
    policer: u32::MAX,
    queue: Queue::Absent,
    parity_arrives: true,
};
const CLEAN: Weather = Weather {
    chance: 0,
    rates: [FAST_STREAM; 2],
    ..LOSSY
};

struct Scene {
    repair: Repair,
    now: Now,
    random: Random,
}

impl Scene {
    fn new(seed: u8) -> Self {
        Self {
            repair: Repair::default(),
            now: Now::default(),
            random: Random::from_seed([seed; 32]),
        }
    }

    fn allowance(&self) -> u8 {
        let protection = self.repair.protection();
        protection.map_or(0, |protection| protection.allowance_percent)
    }

    /// Returns the share of the time with parity.
    fn run(&mut self, seconds: u32, weather: Weather) -> f64 {
        let mut protected = 0;
        for _ in 0..seconds * 4 {
            let has_parity = self.allowance() > 0;
            protected += u32::from(has_parity);
            let is_enough = has_parity && self.planned_loss() * 15_000.0 > weather.chance as f64;
            let sent = weather.rates[usize::from(is_enough)];
            let begun = (0..sent).filter(|_| self.random.range(10_000) < weather.chance);
            let runs = begun.count() as u32 + sent.saturating_sub(weather.policer);
            let lost = (runs * weather.burst).min(sent);
            let rebuilt = lost * u32::from(has_parity && weather.parity_arrives);
            let sample = Sample {
                sent,
                lost,
                runs,
                packets: sent,
                rebuilt,
                remaining: lost - rebuilt,
            };

            self.now = self.now.plus(ROUND);
            self.repair.on_sent(u64::from(sent) * 1400);
            self.repair.on_sample(self.now, sample);
            let queue = weather.queue;
            self.repair
                .advance(self.now, Conditions { rtt: RTT, queue }, None);
        }
        f64::from(protected) / f64::from(seconds * 4)
    }

    fn planned_loss(&self) -> f64 {
        f64::from(self.repair.protection().unwrap().loss_ppm) / MILLION
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn repair_begins_follows_the_loss_and_ends(seed: u8) {
        let mut scene = Scene::new(seed);
        prop_assert_eq!(scene.run(30, CLEAN), 0.0);
        for chance in [100, 400, 20] {
            let weather = Weather { chance, ..LOSSY };
            scene.run(25, weather);
            prop_assert_eq!(scene.run(30, weather), 1.0);
            let factor = scene.planned_loss() / (chance as f64 / 10_000.0);
            prop_assert!((0.65..1.7).contains(&factor), "{} {}", chance, factor);
        }

        scene.run(3, CLEAN);
        prop_assert_eq!(scene.run(30, CLEAN), 0.0);
        prop_assert!(!scene.repair.needs_udp());
    }

    #[test]
    fn requests_alone_are_repaired(seed: u8) {
        let mut scene = Scene::new(seed);
        let requests = Weather { rates: [REQUESTS; 2], ..LOSSY };
        scene.run(40, requests);
        prop_assert!(scene.run(200, requests) > 0.95);
    }

    #[test]
    fn loss_that_parity_would_not_help_with_gets_none(seed: u8) {
        for (weather, state) in [
            (Weather { chance: 30, burst: 10, ..LOSSY }, RepairState::Bursts),
            (Weather { rates: [FAST_STREAM; 2], ..LOSSY }, RepairState::NoGain),
            (Weather { queue: Queue::Standing, ..LOSSY }, RepairState::Congested),
        ] {
            let mut scene = Scene::new(seed);
            scene.run(5, Weather { chance: 0, ..weather });
            prop_assert_eq!(scene.run(60, weather), 0.0);
            prop_assert_eq!(scene.repair.state(), state);
        }
    }

    #[test]
    fn the_loss_of_a_fast_transfer_starts_no_repair_after_its_end(seed: u8) {
        let mut scene = Scene::new(seed);
        scene.run(20, Weather { policer: FAST_STREAM - 100, ..CLEAN });
        prop_assert_eq!(scene.run(60, Weather { rates: [REQUESTS; 2], ..CLEAN }), 0.0);
    }

    #[test]
    fn single_outages_start_no_repair(seed: u8) {
        let mut scene = Scene::new(seed);
        for _ in 0..10 {
            prop_assert_eq!(scene.run(1, Weather { chance: 3000, rates: [SLOW_STREAM; 2], ..LOSSY }), 0.0);
            prop_assert_eq!(scene.run(5, CLEAN), 0.0);
        }
    }

    #[test]
    fn a_short_outage_does_not_pause_the_repair(seed: u8) {
        let mut scene = Scene::new(seed);
        scene.run(25, LOSSY);
        let outage = Sample { sent: 1000, lost: 900, runs: 1, packets: 1000, rebuilt: 0, remaining: 900 };
        scene.repair.on_sample(scene.now, outage);
        scene.run(3, LOSSY);
        prop_assert_eq!(scene.run(20, LOSSY), 1.0);
    }

    #[test]
    fn tcp_sees_the_loss_within_a_second_of_congestion(seed: u8) {
        for congested in [
            Weather { queue: Queue::Standing, ..LOSSY },
            Weather { policer: FAST_STREAM * 3 / 4, ..LOSSY },
        ] {
            let mut scene = Scene::new(seed);
            scene.run(25, LOSSY);
            prop_assert_eq!(scene.allowance(), FULL_ALLOWANCE);
            scene.run(1, congested);
            prop_assert_eq!(scene.allowance(), 0);
            scene.run(25, LOSSY);
            prop_assert_eq!(scene.allowance(), FULL_ALLOWANCE);
        }
    }

    #[test]
    fn a_repair_that_does_not_help_is_tried_ever_more_rarely(seed: u8) {
        for weather in [
            Weather { parity_arrives: false, ..LOSSY },
            Weather { chance: 0, rates: [505, 560], policer: 500, ..LOSSY },
        ] {
            let mut scene = Scene::new(seed);
            scene.run(120, weather);
            prop_assert!(scene.run(400, weather) < 0.03);
        }
    }
}
