//! Moves between bridges and weft lose no work, and are complete or undone.

use super::{Project, two_hosts};

#[test]
fn worker_reaches_its_database_while_it_stops() {
    let engines = two_hosts("project-order");
    // The worker takes a second to finish its work.
    let file = r#"services:
      db: { image: server, command: db }
      migrate: { image: server, entrypoint: 'true', depends_on: [db] }
      worker:
        image: server
        stop_signal: SIGTERM
        entrypoint: [sh, -c, 'trap "sleep 1; probe-glibc tcp:80:db >>/last; exit" TERM; sleep 999 & wait']
        depends_on: { migrate: { condition: service_completed_successfully } }"#;
    let project = Project::new(&engines.scene.h1, "shop", file);
    project.run("docker compose up -d").ok();

    let commands = [
        "docker compose stop; docker compose start",
        "weft compose up -d",
        "weft compose release",
    ];
    for (command, count) in commands.into_iter().zip(1..) {
        engines.scene.lab.wait("the worker finds db", 20, || {
            project.finds("worker", "db") == "db"
        });
        project.run(command).ok();
        let answers = project.run("docker exec shop-worker-1 cat /last").ok();
        assert_eq!(
            answers.matches("db@").count(),
            count,
            "{command}: {answers}"
        );
    }
}
