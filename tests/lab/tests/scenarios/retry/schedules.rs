//! Generated schedules of misbehaviour on the kernel, beside HAProxy and each replica alone.

use std::cell::RefCell;
use std::ops::Range;

use super::rig::{Event, NAMES, Rig};
use crate::engines::projects::Dice;
use crate::labels::words;

/// weft's schedulers, and the nearest ones of HAProxy.
const SCHEDULERS: [(&str, &str); 4] = [
    ("hash", "random"),
    ("round-robin", "roundrobin"),
    ("least-connections", "leastconn"),
    ("source", "source"),
];
const FAULTS: [&str; 10] = [
    "closed", "closed", "closed", "frozen", "full", "slow", "sick", "paused", "lossy", "picky",
];
const LENGTHS: [u64; 6] = [10, 50, 200, 1000, 3000, 10_000];

/// Begins or ends a fault. `moods` has the present ones of the replica's program.
fn change(rig: &Rig, replica: usize, fault: &'static str, begins: bool, moods: &mut Vec<&str>) {
    let container = &rig.replicas[replica];
    match (fault, begins) {
        ("paused", _) => {
            let signal = if begins { "-STOP" } else { "-CONT" };
            rig.hosts[0]
                .run(&["kill", signal, &container.pid().to_string()])
                .ok();
        }
        ("lossy", _) => rig.hosts[1].drop_percent(if begins { 40 } else { 0 }),
        ("picky", true) => {
            let refuse = format!(
                "add table inet picky; add chain inet picky in {{ type filter hook input priority 0; }}; \
                 add rule inet picky in ip saddr {} tcp flags syn reject with tcp reset",
                rig.client.ip()
            );
            container.run(&["nft", &refuse]).ok();
        }
        ("picky", false) => drop(container.run(&words("nft flush ruleset")).ok()),
        _ => {
            moods.retain(|mood| *mood != fault);
            moods.extend(begins.then_some(fault));
            rig.set(NAMES[replica], &moods.join(" "));
        }
    }
}

/// Returns the failures with weft and with HAProxy.
fn run(rig: &Rig, seed: u64) -> [usize; 2] {
    let mut dice = Dice(seed);
    let (scheduler, balance) = SCHEDULERS[seed as usize % SCHEDULERS.len()];
    let (check, options) = [
        ("--no-health", ""),
        (
            "--health http:/ready --when-unready use",
            "option httpchk /ready",
        ),
    ][dice.below(2)];
    let affinity = ["--no-affinity", "--no-affinity", "--affinity 30m"][dice.below(3)];
    let balance = if affinity == "--no-affinity" {
        balance
    } else {
        "source"
    };
    rig.update(&format!("--scheduler {scheduler} {check} {affinity}"));
    rig.shows(["ready"; 3]);
    println!("seed {seed}: {scheduler} {check} {affinity}");

    let moods = NAMES.map(|_| RefCell::new(Vec::new()));
    let mut events: Vec<Event<'_>> = Vec::new();
    for _ in 0..=dice.below(4) {
        let replica = dice.below(NAMES.len());
        let fault = FAULTS[dice.below(FAULTS.len())];
        let start = 100 * dice.below(20) as u64 + 200;
        let end = start + LENGTHS[dice.below(LENGTHS.len())];
        println!("{} is {fault} from {start} to {end}", NAMES[replica]);
        let moods = &moods[replica];
        for (millis, begins) in [(start, true), (end, false)] {
            let happen = move || change(rig, replica, fault, begins, &mut moods.borrow_mut());
            events.push((millis, Box::new(happen)));
        }
        events.push((end + 1000, Box::new(|| {})));
    }

    let scan = format!(
        "seq 9000 9040 | xargs -P8 -I@ curl -s -m 3 {}:@",
        rig.vips[0].replace(":80", "")
    );
    let _scan = rig
        .client
        .spawn(&rig.hosts[0], "scan", &["sh", "-c", &scan]);
    let results = rig.run(balance, options, events);
    let best = NAMES
        .map(|name| results.failures(name))
        .into_iter()
        .min()
        .unwrap();
    for tally in results.of_weft() {
        // The clients don't connect at the same moments.
        let allowed = if best == 0 { 0 } else { best + 2 };
        assert!(
            tally.refused.len() <= allowed,
            "seed {seed}, {best} alone: {tally:?}"
        );
    }
    ["vip", "haproxy"].map(|client| results.failures(client))
}

fn run_all(seeds: Range<u64>) {
    let rig = Rig::new(&format!("schedules-{}", seeds.start));
    rig.update("--port 80 --port 9000-9040 --publish 8080:80");
    let failures = Vec::from_iter(seeds.map(|seed| run(&rig, seed)));
    let [weft, haproxy] = [0, 1].map(|side| failures.iter().map(|both| both[side]).sum::<usize>());
    println!("failures with weft: {weft}, with HAProxy: {haproxy}");
    assert!(weft <= haproxy, "{failures:?}");
}

#[test]
#[ignore = "takes minutes"]
fn forty_schedules_fail_no_more_than_the_best_replica_or_haproxy() {
    run_all(0..40);
}
