//! Servers learn that Docker has ended their clients.

use super::docker::{Engines, reaches};
use crate::ends::established;

#[test]
fn a_server_learns_that_a_client_was_removed_or_disconnected() {
    let engines = Engines::new("docker-ends", &[]);
    let lab = &engines.scene.lab;
    let docker = &engines.on_h1;
    let server = engines.scene.h2.serve("server", &[]);
    let to = format!("{}:80", server.ip());
    for name in ["removed", "disconnected"] {
        docker.serve(name, &["--network", "weft"]);
        reaches(lab, (docker, name, "weft"), &to, "server");
        docker
            .run(&["exec", "-d", name, "lab-tool", "linger", &to])
            .ok();
    }
    let has = |count: usize| {
        lab.wait(&format!("the server has {count} clients"), 10, || {
            established(&server) == count
        });
    };
    has(2);

    docker.run(&["rm", "-f", "removed"]).ok();
    has(1);
    docker
        .run(&["network", "disconnect", "weft", "disconnected"])
        .ok();
    has(0);
}
