//! Generated stories with real engines. Clients never change to data that no user asked for.

use std::collections::BTreeSet;

use super::{Dice, Engines, Project, server_at, two_hosts};

/// The database answers with a number that it has written into its volume at its first start.
const FILE: &str = r#"services:
  db:
    image: server
    entrypoint: [sh, -c, 'test -s /data/id || cat /proc/sys/kernel/random/uuid >/data/id; exec serve $$(cat /data/id)']
    volumes: ['data:/data']
    ports: ['5432:80']
  web: { image: server, command: web }
volumes: { data: {} }"#;

const UP: &str = "weft compose up -d";
const NAMED: &str = "weft compose up -d db";
const RACE: &str = "up on both hosts";
const SPLIT: &str = "cut or heal the network";
const ACTS: [&str; 12] = [
    UP,
    UP,
    NAMED,
    RACE,
    SPLIT,
    "docker compose up -d",
    "docker compose up -d",
    "docker compose stop db",
    "docker compose down",
    "docker compose down -v",
    "weft compose down -v",
    "weft restart",
];

struct Story<'a> {
    engines: &'a Engines,
    parts: [Project; 2],
    is_split: bool,
    /// The content of each host's volume.
    data: [Option<String>; 2],
    asked: BTreeSet<String>,
    /// The data that the clients of each host have last got.
    last: [Option<String>; 2],
    answers: usize,
}

impl Story<'_> {
    fn set_split(&mut self, is_split: bool) {
        let [one, two] = self.parts.each_ref().map(|part| &part.host);
        if is_split {
            one.cut(two)
        } else {
            one.heal(two)
        }
        let wanted = if is_split { 1 } else { 2 };
        self.engines.scene.lab.wait("both hosts notice", 90, || {
            [one.alive(), two.alive()] == [wanted; 2]
        });
        self.is_split = is_split;
    }

    fn up(part: &Project) {
        let out = part.run(UP);
        assert!(out.is_ok() || out.stderr.contains("is a spare"), "{out}");
    }

    fn act(&mut self, at: usize, act: &str) {
        println!("{} on h{}: {act}", self.parts[at].name, at + 1);
        match act {
            SPLIT => self.set_split(!self.is_split),
            UP => Self::up(&self.parts[at]),
            RACE => std::thread::scope(|scope| {
                for part in &self.parts {
                    scope.spawn(|| Self::up(part));
                }
            }),
            _ => drop(self.parts[at].run(act).ok()),
        }

        let read = "until test -s /data/id; do :; done; cat /data/id";
        for (host, part) in self.parts.iter().enumerate() {
            let out = part.run(&format!("docker exec {}-db-1 sh -c '{read}'", part.name));
            if out.is_ok() {
                self.data[host] = Some(out.ok());
                if act == NAMED && (host == at || !self.is_split) {
                    self.asked.extend(self.data[host].clone());
                }
            }
        }
        if act.ends_with("-v")
            && let Some(deleted) = self.data[at].take()
        {
            for last in &mut self.last {
                last.take_if(|last| *last == deleted || self.asked.contains(&deleted));
            }
        }
    }

    fn check(&mut self) {
        for (part, last) in self.parts.iter().zip(&mut self.last) {
            let by_name = part.run(&format!(
                "docker exec {}-web-1 probe-musl tcp:80:db",
                part.name
            ));
            let answers = [
                super::server_in(&by_name.stdout),
                server_at(&part.host, "127.0.0.1", 5432),
            ];
            for answer in answers.into_iter().filter(|answer| !answer.is_empty()) {
                let before = last.replace(answer.clone());
                let is_kept = before.as_ref().is_none_or(|before| *before == answer);
                assert!(
                    is_kept || self.asked.contains(&answer),
                    "{} changed from {before:?} to {answer:?}",
                    part.host.name()
                );
                self.answers += 1;
            }
        }
    }
}

fn run_stories(seeds: std::ops::Range<u64>) {
    let engines = two_hosts(&format!("stories-{}", seeds.start));
    let mut answers = 0;
    for seed in seeds.clone() {
        let mut dice = Dice(seed);
        let mut story = Story {
            engines: &engines,
            parts: Project::on_both(&engines, &format!("story{seed}"), FILE),
            is_split: false,
            data: Default::default(),
            asked: BTreeSet::new(),
            last: Default::default(),
            answers: 0,
        };

        story.act(0, RACE);
        assert_eq!(story.data.iter().flatten().count(), 1);
        for _ in 0..7 {
            story.check();
            story.act(dice.below(2), ACTS[dice.below(ACTS.len())]);
        }
        story.set_split(false);
        story.check();

        answers += story.answers;
        for part in &story.parts {
            part.run("docker compose down -v; weft compose release")
                .ok();
        }
    }
    assert!(answers > 10 * seeds.count(), "only {answers} answers");
}

#[test]
#[ignore = "takes minutes"]
fn clients_keep_their_data_in_stories_0_to_14() {
    run_stories(0..15);
}

#[test]
#[ignore = "takes minutes"]
fn clients_keep_their_data_in_stories_15_to_29() {
    run_stories(15..30);
}
