//! Keys, flags and override files.

use super::{Project, two_hosts};

#[test]
fn no_key_flag_or_override_is_lost_in_silence() {
    let engines = two_hosts("project-files");
    let file = "services:
      db: { image: server, command: db }
      git:
        image: server
        command: git
        ports: ['22:80']
        networks: { default: { link_local_ips: [169.254.7.7] } }
networks: { default: { driver: overlay, attachable: true } }";
    let [one, two] = &Project::on_both(&engines, "forge", file);
    let existing = one.dir.join("docker-compose.override.yml");
    std::fs::write(&existing, "networks: { default: { labels: { a: b } } }\n").unwrap();

    for (project, command, advice) in [
        (
            one,
            "mkdir sub; cd sub; weft compose",
            format!("merge it into {}", existing.display()),
        ),
        (
            two,
            "weft compose",
            "forge/compose.override.yaml".to_owned(),
        ),
        (two, "weft compose -f compose.yaml", "a last -f".to_owned()),
        (
            two,
            "echo COMPOSE_FILE=compose.yaml >.env; weft compose",
            "to COMPOSE_FILE".to_owned(),
        ),
    ] {
        let error = project.run(&format!("{command} up -d")).fails_with(1);
        assert!(error.contains(&advice), "{error}");
        assert!(error.contains("check it for passwords"), "{error}");
    }

    one.run("weft compose up -d >>docker-compose.override.yml")
        .fails_with(1);
    let started = one.run("cd ..; weft compose --workdir forge up -d git");
    let notes = Vec::from_iter(
        started
            .stderr
            .lines()
            .filter(|line| line.starts_with("weft: note")),
    );
    assert!(
        matches!(notes[..], [key, overlay, port]
            if port.contains("2222/tcp") && overlay.contains("not in Swarm") && key.contains("link_local_ips")),
        "{started}"
    );
    started.ok();
    assert_eq!(one.driver("default"), "weft");

    two.run("weft compose --accept other-file up -d db; docker compose down; docker compose up -d db; weft compose up -d db").ok();
    engines
        .scene
        .lab
        .wait("git finds db", 20, || one.finds("git", "db") == "db");
}
