//! Runs a project on bridges, on weft with one host, and split over two, and compares what programs
//! observe. `docs/compose.md` has the table of permitted differences.

use std::collections::BTreeSet;

use super::observe::{
    BROADCAST, DOCKER_PORTS, IPV6, OWN_UDP, Observation, PORT_53, REVERSE, observe,
};
use super::{Engines, Project, list, two_hosts};

const MANUAL: &str = include_str!("../../../../../../docs/compose.md");

pub(super) struct Layout<'a> {
    pub(super) name: &'a str,
    pub(super) file: &'a str,
    /// The services of each host when the project is split. The first one is stopped for a while.
    pub(super) services: [&'a str; 2],
    /// Further flags of `up` on the second host, or on the only one.
    pub(super) flags: &'a str,
    pub(super) needs_override: bool,
}

fn documented_differences() -> BTreeSet<&'static str> {
    let (_, section) = MANUAL.split_once("## Differences from a bridge").unwrap();
    let lines = section
        .lines()
        .skip_while(|line| !line.starts_with("|---"))
        .skip(1);
    lines
        .map_while(|row| Some(row.split('|').nth(1)?.trim()))
        .collect()
}

#[test]
fn each_documented_difference_is_observed() {
    assert_eq!(
        documented_differences(),
        [BROADCAST, DOCKER_PORTS, IPV6, OWN_UDP, PORT_53, REVERSE].into()
    );
}

fn differences(bridge: &Observation, weft: &Observation) -> Vec<String> {
    let permitted = documented_differences();
    let subjects: BTreeSet<_> = bridge.keys().chain(weft.keys()).collect();
    let differing = subjects
        .into_iter()
        .filter(|s| !permitted.contains(s.topic) && bridge.get(s) != weft.get(s));
    differing
        .map(|s| {
            format!(
                "{}, {} asks for {}: bridge {:?}, weft {:?}",
                s.topic,
                s.client,
                s.what,
                bridge.get(s),
                weft.get(s)
            )
        })
        .collect()
}

struct Comparison<'a> {
    engines: Engines,
    layout: &'a Layout<'a>,
    parts: [Project; 2],
    /// Observations on bridges: with all services, and without the first.
    running: Observation,
    stopped: Observation,
}

pub(super) fn compare(layout: &Layout) {
    let engines = two_hosts(layout.name);
    engines.scene.h1.up(&["--docker-api"]);
    let mut comparison = Comparison {
        parts: Project::on_both(&engines, layout.name, layout.file),
        engines,
        layout,
        running: Observation::new(),
        stopped: Observation::new(),
    };
    comparison.on_bridges();
    comparison.on_one_host();
    comparison.on_two_hosts();
}

impl Comparison<'_> {
    fn first_service(&self) -> &str {
        self.layout.services[0].split(' ').next().unwrap()
    }

    fn on_bridges(&mut self) {
        let project = self.parts[0].clone();
        project
            .run(&format!("docker compose up -d {}", self.layout.flags))
            .ok();
        self.running = self.settled();
        let answered = self
            .running
            .iter()
            .filter(|(subject, answer)| subject.topic == "names" && answer.contains('@'));
        assert!(answered.count() >= 4, "{:#?}", self.running);
        list::assert_agrees(&self.engines);

        project
            .run(&format!("docker compose stop {}", self.first_service()))
            .ok();
        self.stopped = self.settled();
        assert_ne!(self.running, self.stopped);
        project
            .run(&format!("docker compose start {}", self.first_service()))
            .ok();
    }

    /// Observes the bridges until nothing changes any more.
    fn settled(&self) -> Observation {
        let mut last = Observation::new();
        self.engines
            .scene
            .lab
            .wait("the bridges give the same answers twice", 60, || {
                let next = observe(&self.parts[..1], "docker", &self.engines.scene.outside);
                std::mem::replace(&mut last, next) == last
            });
        last
    }

    fn on_one_host(&mut self) {
        let up = format!("weft compose up -d {}", self.layout.flags);
        if self.layout.needs_override {
            let refused = self.parts[0].run(&up);
            let file = refused.stdout.clone();
            assert!(refused.fails_with(1).contains("nothing was started"));
            for part in &self.parts {
                std::fs::write(part.dir.join("compose.override.yaml"), &file).unwrap();
            }
        }
        self.parts[0].run(&up).ok();

        let all = format!("{} {}", self.layout.flags, self.layout.services.join(" "));
        self.go_through_events("one host", &[all]);
        self.parts[0].run("docker compose down").ok();
    }

    fn on_two_hosts(&mut self) {
        let [first, second] = self.layout.services;
        let arguments = [first.to_owned(), format!("{} {second}", self.layout.flags)];
        for (part, arguments) in self.parts.iter().zip(&arguments) {
            part.run(&format!("weft compose up -d {arguments}")).ok();
        }
        for (part, services) in self.parts.iter().zip(self.layout.services) {
            assert_eq!(
                BTreeSet::from_iter(part.services().split(' ')),
                services.split(' ').collect()
            );
        }
        self.go_through_events("two hosts", &arguments);
    }

    /// `arguments` are those of `up` on each host. All commands are plain Compose's.
    fn go_through_events(&mut self, place: &str, arguments: &[String]) {
        let parts = self.parts[..arguments.len()].to_vec();
        let up = |flags: &str| {
            for (part, arguments) in parts.iter().zip(arguments) {
                part.run(&format!(
                    "docker compose up -d --no-deps {flags} {arguments}"
                ))
                .ok();
            }
        };
        self.check(place, "the start", &parts);

        parts[0]
            .run(&format!("docker compose stop {}", self.first_service()))
            .ok();
        self.check(place, "a stop", &parts);

        for part in &parts {
            part.run("docker compose restart").ok();
        }
        self.check(place, "a restart", &parts);

        up("--force-recreate");
        self.check(place, "a recreation", &parts);

        self.reboot_first_host();
        up("");
        self.check(place, "a reboot", &parts);
    }

    fn reboot_first_host(&mut self) {
        let host = &self.engines.scene.h1;
        host.kill9();
        self.engines.on_h1.stop();
        host.weft(&["down", "--yes"]).ok();
        host.up(&["--docker-api"]);
        self.engines.on_h1.start();
    }

    fn check(&self, place: &str, event: &str, parts: &[Project]) {
        let bridge = if event == "a stop" {
            &self.stopped
        } else {
            &self.running
        };
        let scene = &self.engines.scene;
        let mut found = Vec::new();
        scene.lab.becomes_true(10, || {
            found = differences(bridge, &observe(parts, "weft", &scene.outside));
            found.extend(list::differences(&self.engines));
            found.is_empty()
        });
        assert!(
            found.is_empty(),
            "{place}, after {event}:\n{}",
            found.join("\n")
        );
    }
}
