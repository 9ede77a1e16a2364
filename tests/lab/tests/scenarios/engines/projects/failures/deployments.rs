//! A healthy application raises no warning, however often it is deployed.

use std::time::{Duration, Instant};

use super::Shop;

const COMMANDS: [&str; 5] = [
    "weft compose up -d",
    "weft compose restart",
    "weft compose up -d --force-recreate",
    "docker compose restart",
    "weft restart",
];

/// Time between two rounds of deployments.
const OPERATION: Duration = Duration::from_secs(300);

fn deploy_for(time: Duration) {
    let shop = Shop::start("failures-none");
    let end = Instant::now() + time;
    for release in 1.. {
        for command in COMMANDS {
            for part in &shop.parts {
                part.run(&format!("RELEASE={release} {command}")).ok();
            }
        }
        shop.lab().wait("all is ready", 30, || {
            let ps = shop.view("ps", "", None);
            ps.matches(" 1/1 ").count() == 4 && ps.matches(" 2/2 ").count() == 2
        });

        // Each warning is an event, also one that has ended.
        let events = shop.parts[1].run("weft events --cluster --json").ok();
        let codes = [
            "service-down",
            "service-stopped",
            "service-degraded",
            "service-unknown",
        ];
        let codes = [
            &codes[..],
            &[
                "crash-loop",
                "replica-outdated",
                "slow-start",
                "stopped-on-purpose",
            ],
        ]
        .concat();
        let alarms = events
            .lines()
            .filter(|event| codes.iter().any(|code| event.contains(code)));
        assert_eq!(Vec::from_iter(alarms), [""; 0]);
        if Instant::now() >= end {
            println!("{release} rounds without a warning");
            return;
        }
        std::thread::sleep(OPERATION.min(end - Instant::now()));
    }
}

#[test]
fn deployments_raise_no_warning() {
    deploy_for(Duration::ZERO);
}

#[test]
#[ignore = "a measurement"]
fn measure_an_hour_of_deployments() {
    deploy_for(Duration::from_secs(3600));
}
