//! Generated stories with real engines. Clients never change to data that no user asked for, and a
//! copy that a user asked for gets clients whenever it runs.

use std::collections::BTreeSet;

use super::placement::on_both;
use super::{Dice, Engines, Project, server_at, two_hosts};

/// The database answers with a number that it has written into its volume at its first start.
const FILE: &str = r#"services:
  db:
    image: server
    entrypoint: [sh, -c, 'test -s /data/id || cat /proc/sys/kernel/random/uuid >/data/id; exec serve $$(cat /data/id)']
    volumes: ['data:/data']
    ports: ['5432:80']
  web: { image: '${COMPOSE_PROJECT_NAME}-web', command: '${HOST}', ports: ['8080:80'], WEB }
  cron: { image: server, command: cron, deploy: { replicas: 1 } }
volumes: { data: {} }"#;

/// The settings of web, and the command that asks for it on each host.
const REPLICAS: [(&str, &str); 2] = [
    (
        "volumes: ['./logs:/logs']",
        "weft compose --accept second-copy up -d web",
    ),
    ("deploy: { mode: global }", UP),
];

const UP: &str = "weft compose up -d";
const NAMED: &str =
    "weft compose --accept second-copy,empty-data,old-data,failover,fresh-start up -d db";
const RACE: &str = "up on both hosts";
const SPLIT: &str = "cut or heal the network";
const NEW_IMAGE: &str = "give the image of web a volume";
const ACTS: [&str; 16] = [
    NEW_IMAGE,
    "weft compose up -d --force-recreate --remove-orphans",
    "docker compose stop; docker compose start || true",
    "docker compose stop db",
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
    /// The hosts whose db, and whose web, must get clients whenever it runs.
    wanted_db: [bool; 2],
    wanted_web: [bool; 2],
    /// A command has named the host's db, which has not started since.
    is_requested: [bool; 2],
    /// The hosts may have different data for their clients.
    is_divided: bool,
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

    fn runs(&self, at: usize, service: &str) -> bool {
        let part = &self.parts[at];
        !part
            .run(&format!("docker ps -qf name={}-{service}-", part.name))
            .ok()
            .is_empty()
    }

    fn up(part: &Project, command: &str) {
        let out = part.run(command);
        assert!(out.is_ok() || out.stderr.contains("nothing was"), "{out}");
    }

    fn act(&mut self, at: usize, act: &str) {
        println!("{} on h{}: {act}", self.parts[at].name, at + 1);
        self.is_divided |= self.is_split && act != SPLIT;
        self.is_requested[at] |= act == NAMED;
        let part = &self.parts[at];
        match act {
            SPLIT => self.set_split(!self.is_split),
            NEW_IMAGE => {
                let change = "docker commit --change 'VOLUME /tmp' $(docker create server)";
                Self::up(part, &format!("{change} {}-web; {UP}", part.name));
            }
            _ if act.starts_with(UP) => Self::up(part, act),
            RACE => std::thread::scope(|scope| {
                for part in &self.parts {
                    scope.spawn(|| Self::up(part, UP));
                }
            }),
            _ => drop(part.run(act).ok()),
        }

        let read = "until test -s /data/id; do :; done; cat /data/id";
        for (host, part) in self.parts.iter().enumerate() {
            let out = part.run(&format!("docker exec {}-db-1 sh -c '{read}'", part.name));
            if out.is_ok() {
                self.data[host] = Some(out.ok());
                if act == NAMED && (host == at || !self.is_split) {
                    self.asked.extend(self.data[host].clone());
                }
                if std::mem::take(&mut self.is_requested[host]) {
                    self.asked.extend(self.data[host].clone());
                    let is_beside = self.wanted_db[host] || self.runs(1 - host, "db");
                    self.wanted_db[1 - host] &= is_beside && !self.is_divided;
                    self.wanted_db[host] |= act == NAMED;
                }
            }
        }
        if act.ends_with("-v") {
            self.wanted_db[at] = false;
            self.wanted_web[at] &= self.parts[at].dir.join("logs").exists();
        }
        if act.ends_with("-v")
            && let Some(deleted) = self.data[at].take()
        {
            for last in &mut self.last {
                last.take_if(|last| *last == deleted || self.asked.contains(&deleted));
            }
        }
    }

    /// Checks that the running copies that were asked for get clients.
    fn check_service(&self) {
        for (at, part) in self.parts.iter().enumerate() {
            let serves = |port, answer: &str, is_apart| {
                let client = &self.parts[if is_apart { at } else { 1 - at }].host;
                let what = format!("port {port} of {} leads to {answer}", client.name());
                self.engines
                    .scene
                    .lab
                    .wait(&what, 30, || server_at(client, "127.0.0.1", port) == answer);
            };
            if self.wanted_web[at] && self.runs(at, "web") {
                serves(8080, part.host.name(), self.is_split);
            }
            if self.wanted_db[at] && self.runs(at, "db") {
                serves(
                    5432,
                    self.data[at].as_ref().unwrap(),
                    self.is_split || self.is_divided,
                );
            }
        }
    }

    fn check(&mut self) {
        self.check_service();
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
        let (web, request) = REPLICAS[dice.below(REPLICAS.len())];
        let parts = on_both(&engines, &format!("story{seed}"), &FILE.replace("WEB", web));
        for part in &parts {
            part.run(&format!("docker tag server {}-web", part.name))
                .ok();
        }
        let mut story = Story {
            engines: &engines,
            parts,
            is_split: false,
            data: Default::default(),
            asked: BTreeSet::new(),
            last: Default::default(),
            answers: 0,
            wanted_db: [false; 2],
            wanted_web: [true; 2],
            is_requested: [false; 2],
            is_divided: false,
        };

        story.act(0, RACE);
        assert_eq!(story.data.iter().flatten().count(), 1);
        assert_ne!(story.runs(0, "cron"), story.runs(1, "cron"));
        story.wanted_db = story.data.each_ref().map(Option::is_some);
        story.parts.iter().for_each(|part| Story::up(part, request));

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
