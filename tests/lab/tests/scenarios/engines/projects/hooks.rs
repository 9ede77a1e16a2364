//! Generated files with hooks, secrets, configs, providers, profiles and pull policies. On one host,
//! `weft compose` must run the same hooks as plain Compose, and give the containers the same files.

use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use super::updates::is_accepted;
use super::{Dice, Engines, Project, two_hosts};

const SERVICES: [&str; 3] = ["db", "api", "web"];
const PROVIDER: &str = r#"#!/bin/sh
case " $* " in *" up "*) echo '{"type": "setenv", "message": "URL=provided"}' ;; esac
"#;
/// Each follows the program's name, with the version of all services.
const COMMANDS: [(u8, &str); 8] = [
    (1, "up -d"),
    (1, "up -d"),
    (2, "up -d"),
    (2, "restart"),
    (2, "--profile more up -d"),
    (2, "--profile more down"),
    (3, "create"),
    (3, "start"),
];
/// Prints the hooks that have run, and what each running container has got.
const OBSERVE: &str = r#"sort log/hooks; : >log/hooks
    for id in $(docker compose --profile more ps -q); do
        docker exec $id sh -c 'echo $NAME $VERSION $QUEUE_URL $(grep -rs . /run/secrets /config | sort)'
    done | sort"#;

fn hook(service: &str, kind: &str) -> Value {
    let script = format!("echo {service} {kind} $$VERSION >>/log/hooks");
    json!([{"command": ["sh", "-c", script]}])
}

/// The keys that only newer versions of Compose have.
fn new_keys(engines: &Engines) -> Vec<&'static str> {
    let mut keys = vec![
        "post_start",
        "pre_stop",
        "pre_start",
        "provider",
        "pull_policy",
    ];
    keys.retain(|key| {
        let value = match *key {
            "provider" => json!({"type": "any"}),
            "pull_policy" => json!("daily"),
            _ => hook("any", key),
        };
        let file = json!({"services": {"any": {"image": "lab", *key: value}}});
        is_accepted(engines, &file.to_string())
    });
    println!("of the newer keys, this Compose has: {keys:?}");
    keys
}

fn service(dice: &mut Dice, nth: usize, keys: &[&str]) -> Value {
    let name = SERVICES[nth];
    let mut policies = vec!["never", "missing"];
    policies.extend(keys.contains(&"pull_policy").then_some("daily"));
    let mut service = json!({
        "image": "lab",
        "command": ["sleep", "600"],
        "stop_signal": "KILL",
        "environment": {"NAME": name, "VERSION": "${VERSION}"},
        "volumes": ["./log:/log"],
        "labels": {"weft.share-mounts": "true"},
        "pull_policy": policies[dice.below(policies.len())],
    });

    let secret = ["of_file", "of_variable"][dice.below(2)];
    let config = |source| json!([{"source": source, "target": "/config/main"}]);
    let overlap = json!({"update_config": {"order": "start-first", "monitor": "100ms"}});
    for (key, value) in [
        ("secrets", json!([secret])),
        ("configs", config(["of_file", "inline"][dice.below(2)])),
        ("deploy", overlap),
    ] {
        if !dice.one_in(3) {
            service[key] = value;
        }
    }
    for kind in ["post_start", "pre_stop", "pre_start"] {
        if dice.one_in(2) && keys.contains(&kind) {
            service[kind] = hook(name, kind);
        }
    }

    let earlier = SERVICES[dice.below(nth.max(1))];
    for (needed, condition, is_possible) in [
        (earlier, "service_started", nth > 0),
        ("job", "service_completed_successfully", true),
        ("queue", "service_started", keys.contains(&"provider")),
    ] {
        if dice.one_in(2) && is_possible {
            service["depends_on"][needed] = json!({"condition": condition});
        }
    }
    if name == "web" && dice.one_in(2) {
        service["profiles"] = json!(["more"]);
    }
    service
}

fn file(seed: u64, keys: &[&str], provider: &str) -> Value {
    let mut dice = Dice(seed);
    let mut file = json!({
        "secrets": {"of_file": {"file": "./key"}, "of_variable": {"environment": "TOKEN"}},
        "configs": {"of_file": {"file": "./key"}, "inline": {"content": "inline"}},
        "services": {"job": {"image": "lab", "command": "true", "environment": ["VERSION"]}},
    });
    for (nth, name) in SERVICES.iter().enumerate() {
        file["services"][name] = service(&mut dice, nth, keys);
    }
    if keys.contains(&"provider") {
        file["services"]["queue"] = json!({"provider": {"type": provider}});
    }
    file
}

/// Returns the success and the observations of each command.
fn history(engines: &Engines, program: &str, seed: u64, file: &Value) -> Vec<(bool, String)> {
    let name = format!("{program}{seed}");
    let project = Project::new(&engines.scene.h1, &name, &file.to_string());
    project
        .run("mkdir log; touch log/hooks; echo stored >key")
        .ok();

    let steps = COMMANDS.map(|(version, command)| {
        let variables = format!("export VERSION={version} TOKEN=passed");
        let out = project.run(&format!("{variables}; {program} compose {command}"));
        println!("{out}");
        (
            out.is_ok(),
            project.run(&format!("{variables}; {OBSERVE}")).ok(),
        )
    });
    project
        .run("TOKEN= docker compose --profile more down")
        .ok();
    steps.into()
}

fn compare(seeds: std::ops::Range<u64>) {
    let engines = two_hosts("hooks");
    let keys = new_keys(&engines);
    let provider = engines.scene.h1.dir().join("provider");
    std::fs::write(&provider, PROVIDER).unwrap();
    std::fs::set_permissions(&provider, std::fs::Permissions::from_mode(0o755)).unwrap();

    for seed in seeds {
        let file = file(seed, &keys, provider.to_str().unwrap());
        let [plain, own] = std::thread::scope(|scope| {
            let (engines, file) = (&engines, &file);
            let both = ["docker", "weft"]
                .map(|one| scope.spawn(move || history(engines, one, seed, file)));
            both.map(|one| one.join().unwrap())
        });
        assert!(plain[0].0 && plain[0].1.contains("db 1"), "{plain:?}");
        for ((plain, own), command) in plain.iter().zip(&own).zip(COMMANDS) {
            assert_eq!(own, plain, "seed {seed}, {command:?}: {file}");
        }
    }
}

#[test]
fn six_files_get_the_hooks_and_files_of_plain_compose() {
    compare(0..6);
}
