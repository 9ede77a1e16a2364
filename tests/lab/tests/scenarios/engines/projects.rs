//! Compose projects that span hosts, and projects beside each other.

mod addresses;
mod commands;
mod comparison;
mod dependencies;
mod exposure;
pub(crate) mod failures;
pub(crate) mod faults;
mod files;
mod generated;
mod hooks;
mod last_replica;
mod layouts;
mod list;
mod moves;
mod neighbours;
mod networks;
mod observe;
mod placement;
mod remote;
mod repairs;
mod replicas;
mod scopes;
mod spreading;
mod stories;
mod updates;
mod versions;
pub(crate) mod vips;

use std::path::PathBuf;

use serde_json::Value;
use weft_lab::{Engine, Host, Out, run_command};

use super::docker::Engines;
use crate::labels::words;

/// The command of the image `server`. It takes a name and ports, and always serves port 80 unless
/// another container of its namespace does. It answers as `NAME@HOSTNAME`, with the name of its host
/// for `THISHOST`.
const SERVE: &str = r#"#!/bin/sh
name=$(echo "$1" | sed "s/THISHOST/$LAB_HOST/"); shift
for port in ${PORTS-80} "$@"; do lab-tool serve --name "$name@$(hostname)" --port "$port" >/dev/null & done
wait
"#;

/// Returns two hosts whose engines have the image `server`.
fn two_hosts(name: &str) -> Engines {
    let engines = Engines::new(name, &[]);
    add_server_image(&[&engines.on_h1, &engines.on_h2]);
    engines
}

/// Adds the image `server`, which also has `probe-glibc` and `probe-musl`. Replaces Compose by the
/// program in `WEFT_LAB_COMPOSE`.
pub(crate) fn add_server_image(engines: &[&Engine]) {
    let files = probes(engines[0].host());
    std::fs::create_dir_all(&files).unwrap();
    std::fs::write(files.join("serve"), SERVE).unwrap();
    let build =
        r#"cd "$0"; chmod +x serve; cc -o probe-glibc "$1"; musl-gcc -static -o probe-musl "$1""#;
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/c/probe.c");
    let files = files.display().to_string();
    run_on_machine(&["sh", "-ec", build, &files, source]);

    let commit = r#"id=$(docker create --stop-signal SIGKILL lab true); docker cp "$0/." "$id:/bin"
        docker commit --change 'ENTRYPOINT ["serve"]' --change 'CMD []' --change "ENV LAB_HOST=$1" "$id" server
        docker rm "$id""#;
    for engine in engines {
        if let Ok(program) = std::env::var("WEFT_LAB_COMPOSE") {
            let replace = r#"mount --bind "$0" /usr/libexec/docker/cli-plugins/docker-compose
                docker compose version | grep -F "$("$0" version --short)""#;
            engine.host().run(&["sh", "-ec", replace, &program]).ok();
        }
        engine
            .host()
            .run(&["sh", "-ec", commit, &files, engine.host().name()])
            .ok();
    }
}

/// Runs a command with this machine's own programs.
fn run_on_machine(args: &[&str]) {
    let args = Vec::from_iter(args.iter().map(|arg| (*arg).to_owned()));
    run_command(&args, &[], &[], std::time::Duration::from_secs(60)).ok();
}

/// Returns the directory of the probes, which all hosts of the lab see.
fn probes(host: &Host) -> PathBuf {
    host.dir().parent().unwrap().join("probes")
}

/// Returns the name of the server that a host gets at this port; empty if there is none.
pub(crate) fn server_at(client: &Host, address: &str, port: u16) -> String {
    let probe = probes(client).join("probe-musl").display().to_string();
    server_in(
        &client
            .run(&["env", "PATIENT=1", &probe, &format!("tcp:{port}:{address}")])
            .ok(),
    )
}

/// Returns the first server's name in a line of the probe.
fn server_in(line: &str) -> String {
    let answer = line.split_once('\t').unwrap_or_default().1;
    answer.split(['@', ' ', '\n']).next().unwrap().to_owned()
}

/// The directory of a project on one host.
#[derive(Clone)]
pub(crate) struct Project {
    host: Host,
    name: String,
    dir: PathBuf,
}

impl Project {
    pub(crate) fn new(host: &Host, name: &str, file: &str) -> Self {
        let dir = host.dir().join(name);
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("compose.yaml"), file).unwrap();
        Self {
            host: host.clone(),
            name: name.to_owned(),
            dir,
        }
    }

    fn on_both(engines: &Engines, name: &str, file: &str) -> [Self; 2] {
        [&engines.scene.h1, &engines.scene.h2].map(|host| Self::new(host, name, file))
    }

    /// Returns the arguments that run a shell command in the project's directory.
    fn shell(&self, line: &str) -> [String; 3] {
        let weft = PathBuf::from(self.host.program("weft"));
        let programs = weft.parent().unwrap().display();
        let script = format!("PATH={programs}:$PATH; cd {}; {line}", self.dir.display());
        ["sh".to_owned(), "-ec".to_owned(), script]
    }

    /// Runs a shell command in the project's directory.
    pub(crate) fn run(&self, line: &str) -> Out {
        self.host
            .run(&self.shell(line).each_ref().map(String::as_str))
    }

    /// Returns the inspections of its containers, running or not.
    fn containers(&self) -> Vec<Value> {
        let filter = format!("label=com.docker.compose.project={}", self.name);
        let ids = self
            .host
            .run(&["docker", "ps", "-aq", "--filter", &filter])
            .ok();
        if ids.is_empty() {
            return Vec::new();
        }
        let ids = ids.replace('\n', " ");
        let all = self
            .host
            .run(&words(&format!("docker inspect {ids}")))
            .json();
        all.as_array().unwrap().clone()
    }

    /// Returns the services that have containers on this host, in order.
    pub(crate) fn services(&self) -> String {
        let containers = self.containers();
        let mut services = Vec::from_iter(containers.iter().map(service_of));
        services.sort_unstable();
        services.join(" ")
    }

    /// Returns the driver of the project's network with this key.
    pub(crate) fn driver(&self, key: &str) -> String {
        let name = &self.name;
        self.run(&format!(
            "docker network inspect -f '{{{{.Driver}}}}' {name}_{key}"
        ))
        .ok()
    }

    /// Returns the server that a service's first container gets at `to`; empty if there is none.
    pub(crate) fn finds(&self, service: &str, to: &str) -> String {
        self.finds_at(service, to, 80)
    }

    fn finds_at(&self, service: &str, to: &str, port: u16) -> String {
        let container = format!("{}-{service}-1", self.name);
        let question = format!("tcp:{port}:{to}");
        server_in(
            &self
                .host
                .run(&[
                    "docker",
                    "exec",
                    "-e",
                    "PATIENT=1",
                    &container,
                    "probe-glibc",
                    &question,
                ])
                .ok(),
        )
    }
}

fn service_of(container: &Value) -> &str {
    text(&container["Config"]["Labels"]["com.docker.compose.service"])
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the entries of an object; none for `null`.
fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns the items of a list; none for `null`.
fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// A seeded source of choices (SplitMix64).
pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed >> 33) as usize % limit
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}
