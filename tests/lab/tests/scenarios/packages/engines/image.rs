//! weft in a container of its own image, for hosts on which nothing else may be installed.

use weft_lab::{Engine, Host, Lab, Out};

use super::super::{made_twice, programs};

/// The command in docs/install.md.
const RIGHTS: &str =
    "--privileged --network host --pid host -v /run:/run:rshared -v weft:/var/lib/weft weft";

fn run(engine: &Engine, flags: &str, command: &str) -> Out {
    let all = ["run", flags, RIGHTS, command].join(" ");
    engine.run(&all.split_whitespace().collect::<Vec<_>>())
}

fn start(engine: &Engine) {
    let flags = "-d --name weft --restart unless-stopped";
    run(engine, flags, "up --foreground --esp never").ok();
}

/// Runs `weft` in that container.
fn weft(engine: &Engine, args: &[&str]) -> Out {
    engine.exec("weft", &[&["weft"], args].concat())
}

/// Answer of a server, requested by its name from a container on another host.
fn is_reached(lab: &Lab, from: &Host, name: &str) {
    let ask = [
        "run",
        "--",
        "curl",
        "-sS",
        "--max-time",
        "3",
        &format!("http://{name}/"),
    ];
    lab.wait(&format!("{name} answers"), 30, || {
        from.weft(&ask).stdout.starts_with(&format!("{name} "))
    });
}

#[test]
fn weft_runs_on_a_host_by_its_image_and_has_its_containers() {
    let lab = Lab::new("image");
    let [h1, h2] = lab.two();
    let image = made_twice("image", &programs(&lab), &[]);
    let mut engine = Engine::privileged_docker(&h1);
    engine.run(&["load", "--input", &image]).ok();
    start(&engine);
    lab.wait("it is up", 60, || weft(&engine, &["status"]).is_ok());
    let cluster = weft(&engine, &["status", "--json"]).json()["cluster"].clone();
    h2.join_with(&weft(&engine, &["token"]).ok()).ok();

    // By the network driver, and by hand: the host's own docker reports the process id.
    lab.wait("docker lists the network", 30, || {
        engine.run(&["network", "inspect", "weft"]).is_ok()
    });
    engine.serve("driven", &["--network", "weft"]);
    engine.serve("attached", &[]);
    weft(&engine, &["attach", "--container", "attached"]).ok();
    for name in ["driven", "attached"] {
        is_reached(&lab, &h2, name);
    }
    // The daemon finds Docker's directory, although its container has no mount of it.
    let hosts = engine.exec("driven", &["cat", "/etc/hosts"]).ok();
    assert!(!hosts.contains("::ffff:"), "{hosts}");

    // Another container of the image takes over the state: an upgrade.
    engine.run(&["rm", "--force", "weft"]).ok();
    start(&engine);
    lab.wait("it is up", 60, || weft(&engine, &["status"]).is_ok());
    for name in ["driven", "attached"] {
        is_reached(&lab, &h2, name);
    }
    // It restarts with the engine.
    engine.restart();
    lab.wait("it is up", 60, || {
        let status = weft(&engine, &["status", "--json"]);
        status.is_ok() && status.json()["cluster"] == cluster
    });

    engine.run(&["rm", "--force", "weft"]).ok();
    run(&engine, "--rm", "reset --yes").ok();
    let left =
        "ip -o link show weft0 2>/dev/null || true; ls -d /run/netns/weft-* 2>/dev/null || true";
    assert_eq!(h1.run(&["sh", "-c", left]).ok(), "");

    h1.run(&["podman", "load", "--input", &image]).ok();
    let version = "podman run --rm --network none weft --version";
    let version = h1.run(&version.split(' ').collect::<Vec<_>>()).ok();
    assert!(version.starts_with("weft "), "{version}");
}
