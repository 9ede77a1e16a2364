//! Writes that hang: only changes that must be durable wait for them.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;

use weft_lab::{Container, Disk, Host, Lab};

use crate::disks::warning;

/// Returns the address of the service `web` with its port. `kind` is `A` or `AAAA`.
fn service_address(lab: &Lab, client: &Container, kind: &str) -> String {
    let mut ip = None;
    lab.wait("the service has a name", 30, || {
        let answer = client.run(&["dig", "+short", "web.weft.internal", kind]);
        ip = answer.stdout.trim().parse().ok();
        ip.is_some()
    });
    std::net::SocketAddr::new(ip.unwrap(), 80).to_string()
}

fn wait_for_backend(lab: &Lab, client: &Container, service: &str, name: &str) {
    lab.wait("the backend answers", 30, || {
        client.ask("tcp", service).stdout.starts_with(name)
    });
}

fn wait_until_all_succeed(lab: &Lab, client: &Container, service: &str) {
    lab.wait("all connections succeed", 30, || {
        (0..20).all(|_| client.tool(&["ask", "tcp", service, "--wait", "1"]).is_ok())
    });
}

fn wait_for_warning(lab: &Lab, host: &Host, place: &std::path::Path) {
    let text = format!("a write to {}", place.display());
    lab.wait(&text, 30, || host.weft(&["status"]).ok().contains(&text));
}

#[test]
fn services_fail_over_while_state_and_log_are_frozen() {
    let lab = Lab::new("frozen");
    let [h1, h2] = lab.two();
    let disks = [h1.own_disk(), Disk::mount(&h1.run_dir())];
    lab.cluster(&[h1.clone(), h2.clone()]);
    h1.publish_web();
    let client = h1.serve("client", &[]);
    let service = service_address(&lab, &client, "A");
    let _backends = [h1.serve("near", &["web"]), h2.serve("far", &["web"])];
    wait_for_backend(&lab, &client, &service, "far");

    disks.iter().for_each(Disk::freeze);
    // Both change the database, and the first one also the policy's history.
    h2.weft(&["policy", "watch", "default"]).ok();
    h2.weft(&["service", "create", "later", "--port", "80"])
        .ok();
    wait_for_warning(&lab, &h1, &h1.state_dir());

    h2.isolate();
    wait_until_all_succeed(&lab, &client, &service);
    lab.wait("events go on", 30, || {
        h1.weft(&["events"]).ok().contains("node-down")
    });
    lab.wait("the host is ready", 30, || h1.weft(&["ready"]).is_ok());

    disks.iter().for_each(Disk::thaw);
    lab.wait("the warning ends", 30, || {
        warning(&h1, "disk-stalled").is_none()
    });
    h1.weft(&["restart"]).ok();
    assert!(h1.weft(&["events"]).ok().contains("node-down"));
    h1.weft(&["service", "inspect", "later"]).ok();
}

#[test]
fn a_backend_that_ends_on_a_frozen_disk_fails_no_connections() {
    let lab = Lab::new("frozenend");
    let [h1, h2] = lab.two();
    let outsider = lab.client("outsider", h2.subnet());
    let disk = h1.own_disk();
    lab.cluster(&[h1.clone(), h2.clone()]);
    h1.publish_web();
    let local = h1.serve("local", &[]);
    let remote = h2.serve("remote", &[]);
    let services = ["A", "AAAA"].map(|kind| service_address(&lab, &remote, kind));
    let ending = h1.serve("ending", &["web"]);
    let _staying = h1.serve("staying", &["web"]);
    wait_for_backend(&lab, &remote, &services[0], "ending");

    disk.freeze();
    ending.stop();
    for service in &services {
        wait_until_all_succeed(&lab, &remote, service);
        wait_for_backend(&lab, &remote, service, "staying");
    }
    let published = format!("{}:8080", h2.v4());
    lab.wait(
        "clients of the published port get the other backend",
        30,
        || {
            (0..20).all(|_| {
                outsider
                    .tool(&["ask", "tcp", &published, "--wait", "1"])
                    .is_ok()
            })
        },
    );
    wait_until_all_succeed(&lab, &local, &services[0]);
    assert!(
        h2.weft(&["ps"]).ok().contains("ending"),
        "published before it is durable"
    );

    disk.thaw();
    wait_until_all_succeed(&lab, &remote, &services[0]);
    lab.wait("the rules are removed", 30, || {
        !h1.weft(&["exec", "--", "nft", "list", "chains"])
            .ok()
            .contains("base_ended")
    });
}

#[test]
fn forwarding_waits_for_the_disk_but_other_changes_of_the_kernel_do_not() {
    let lab = Lab::new("frozenfwd");
    let [h1, h2] = lab.two();
    let disk = h1.own_disk();
    lab.cluster(&[h1.clone(), h2.clone()]);
    let forwards = || {
        h1.run(&["sysctl", "-n", "net.ipv4.conf.eth0.forwarding"])
            .ok()
            .trim()
            == "1"
    };

    disk.freeze();
    h2.publish_web();
    let web = h2.serve("backend", &["web"]);
    let service = service_address(&lab, &web, "A");
    lab.wait("the host reaches the new service", 30, || {
        h1.tool(&["ask", "tcp", &service]).is_ok()
    });
    assert!(!forwards(), "the old setting is not stored yet");

    disk.thaw();
    lab.wait("it forwards", 30, forwards);
    h1.kill9();
    h1.weft(&["down"]).ok();
    assert!(!forwards());
}

#[test]
fn a_restart_is_refused_on_a_frozen_disk() {
    let lab = Lab::new("frozenup");
    let host = lab.host("h1", &lab.subnet("a"));
    let disk = host.own_disk();
    host.up(&[]);
    let pid = host.daemon_pid();

    disk.freeze();
    let error = host.weft(&["restart"]).fails_with(1);
    assert!(error.contains("weft.redb hangs"), "{error}");
    assert_eq!(host.daemon_pid(), pid);
}

#[test]
#[ignore = "takes minutes"]
fn changes_fail_once_the_disk_has_hung_for_long() {
    let lab = Lab::new("frozenlong");
    let host = lab.host("h1", &lab.subnet("a"));
    let disk = host.own_disk();
    host.up(&[]);

    disk.freeze();
    for name in ["queued", "refused"] {
        let error = host
            .weft(&["service", "create", name, "--port", "80"])
            .fails_with(1);
        assert!(error.contains("weft.redb hangs"), "{error}");
    }

    disk.thaw();
    lab.wait("changes work again", 30, || {
        host.weft(&["service", "create", "refused", "--port", "80"])
            .is_ok()
    });
    host.weft(&["service", "inspect", "queued"]).ok();
}

#[test]
fn a_log_that_nobody_reads_stops_nothing() {
    let lab = Lab::new("fullpipe");
    let host = lab.host("h1", &lab.subnet("a"));
    let fifo = host.dir().join("log").display().to_string();
    host.run(&["mkfifo", &fifo]).ok();
    let mut pipe = File::options()
        .read(true)
        .write(true)
        .custom_flags(nix::libc::O_NONBLOCK)
        .open(&fifo)
        .unwrap();
    let script = "exec \"$0\" up --foreground --esp never 2>\"$1\"";
    let _daemon = host.spawn(
        "daemon",
        &["sh", "-c", script, &host.program("weft"), &fifo],
    );
    lab.wait("it is up", 30, || host.alive() == 1);

    while pipe.write(b"\n").is_ok() {}
    let client = host.serve("client", &[]);
    let _web = host.serve("web", &[]);
    client.ask("tcp", &service_address(&lab, &client, "A")).ok();
    wait_for_warning(&lab, &host, "/dev/stderr".as_ref());

    let mut log = Vec::new();
    lab.wait("the lines arrive late", 30, || {
        let _ = pipe.read_to_end(&mut log);
        String::from_utf8_lossy(&log).matches(" attached ").count() == 2
    });
    host.weft(&["down"]).ok();
}
