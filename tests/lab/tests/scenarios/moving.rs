//! Hosts whose join fails, that join from a cluster of their own, or that are renamed.

use std::time::Duration;

use nix::sys::signal::Signal;
use weft_lab::{Container, Host, Lab};

fn has_key(host: &Host) -> bool {
    host.state_dir().join("identity.key").exists()
}

#[test]
fn a_failed_join_leaves_no_identity() {
    let lab = Lab::new("spent");
    let subnet = lab.subnet("a");
    let [h1, h2, h3] = ["h1", "h2", "h3"].map(|name| lab.host(name, &subnet));
    h1.up(&[]);
    let token = h1.token(&[]);
    h2.join_with(&token).ok();
    let error = h3.join_with(&token).fails_with(1);
    assert!(error.contains("no uses left"), "{error}");
    // The service starts if there is a key, and would found a cluster.
    assert!(!has_key(&h3));
    let weft = Host::binary("weft");
    let token_file = h3.dir().join("token");
    std::fs::write(&token_file, h1.token(&[])).unwrap();
    let from_file = format!("@{}", token_file.display());
    h1.isolate();
    h2.isolate();
    let argv = [
        &weft,
        "up",
        "--foreground",
        "--name",
        "h3",
        "--join",
        &from_file,
    ];
    let mut killed = h3.spawn("killed", &argv);
    killed.wait_for("joining the cluster", Duration::from_secs(30));
    killed.signal(Signal::SIGKILL);
    killed.wait(Duration::from_secs(20));
    assert!(!has_key(&h3));
    h1.reconnect();
    h2.reconnect();
    lab.wait("the members see each other", 30, || h1.alive() == 2);
    h3.join(&h1);
    assert!(has_key(&h3));
    lab.wait_members(&[h1, h2, h3]);
}

fn finds(from: &Container, name: &str) -> Option<String> {
    let name = format!("{name}.weft.internal");
    let found = from
        .run(&["dig", "+short", "+tries=1", "+time=2", &name])
        .stdout;
    let ip = found.trim().to_owned();
    (!ip.is_empty() && from.pings(&ip)).then_some(ip)
}

#[test]
fn a_single_host_joins_with_its_containers() {
    let lab = Lab::new("alone");
    let subnet = lab.subnet("a");
    let [h1, h2, h3, h4] = ["h1", "h2", "h3", "h4"].map(|name| lab.host(name, &subnet));
    [&h1, &h2, &h3].iter().for_each(|host| host.up(&[]));
    let (a, b, c) = (h1.serve("a", &[]), h2.serve("b", &[]), h3.serve("c", &[]));
    let given_out = h2.token(&[]);

    // A host that can't join keeps its own cluster.
    let spent = h1.token(&[]);
    h4.join_with(&spent).ok();
    let error = h2.join_with(&spent).fails_with(1);
    assert!(error.contains("no uses left"), "{error}");
    lab.wait("its containers are still there", 20, || {
        finds(&b, "b").is_some()
    });

    // While it runs, and while it is stopped.
    h2.join(&h1);
    h3.weft(&["down"]).ok();
    h3.join(&h1);
    lab.wait_members(&[h1.clone(), h2.clone(), h3.clone(), h4.clone()]);
    lab.wait("all containers find and reach each other", 30, || {
        let all = [
            (&a, "b"),
            (&a, "c"),
            (&b, "a"),
            (&b, "c"),
            (&c, "a"),
            (&c, "b"),
        ];
        all.iter().all(|(from, to)| finds(from, to).is_some())
    });
    let ips: std::collections::BTreeSet<_> = ["a", "b", "c"].map(|name| finds(&a, name)).into();
    assert_eq!(ips.len(), 3, "{ips:?}");
    let late = lab.host("late", &subnet);
    late.join_with(&given_out).ok();
    assert_eq!(late.status()["cluster"], h1.status()["cluster"]);
    lab.wait_members(&[h1, h2, h3, h4, late]);
}

#[test]
fn a_join_that_would_lose_objects_is_refused() {
    let lab = Lab::new("holds");
    let subnet = lab.subnet("a");
    let (h1, h2) = (lab.host("h1", &subnet), lab.host("h2", &subnet));
    [&h1, &h2].iter().for_each(|host| host.up(&[]));
    let token = h1.token(&["--reusable"]);
    h2.publish_web();
    for holds in ["service web", "network blue", "name printer"] {
        let error = h2.join_with(&token).fails_with(1);
        assert!(
            error.contains(holds) && error.contains("weft reset"),
            "{error}"
        );
        match holds {
            "service web" => {
                h2.weft(&["service", "rm", "web"]).ok();
                h2.weft(&["network", "create", "blue"]).ok();
            }
            "network blue" => {
                h2.weft(&["network", "rm", "blue"]).ok();
                h2.weft(&["dns", "add", "printer", "192.0.2.9"]).ok();
            }
            _ => drop(h2.weft(&["dns", "rm", "printer"]).ok()),
        }
    }
    h2.join_with(&token).ok();
    lab.wait_members(&[h1, h2]);
}

#[test]
fn a_node_follows_its_machine_s_name_unless_named_explicitly() {
    let lab = Lab::new("renamed");
    let host = lab.host("h1", &lab.subnet("a"));
    let weft = Host::binary("weft");
    let up = |machine: &str, flags: &str| {
        let line = format!("hostname {machine} && exec {weft} up --esp never {flags}");
        host.run(&["unshare", "--uts", "sh", "-c", &line]).ok();
    };
    let rename = |name: &str| {
        let pid = host.daemon_pid().to_string();
        host.run(&["nsenter", "--target", &pid, "--uts", "hostname", name])
            .ok();
    };
    let is_called = |name: &str| {
        lab.wait(name, 20, || host.status()["name"] == name);
    };
    up("alpha.example.org", "");
    is_called("alpha");
    rename("beta");
    is_called("beta");
    host.kill9();
    up("gamma", "");
    is_called("gamma");
    host.kill9();
    up("gamma", "--name mine");
    is_called("mine");
    host.kill9();
    up("delta", "");
    is_called("mine");
}

/// Kubernetes would go on using the old address.
#[test]
fn a_running_pod_gets_no_new_address_and_is_named() {
    let lab = Lab::new("pod-moves");
    let [h1, h2] = lab.two();
    h1.up(&["--range", "10.64.0.0/12"]);
    h2.up(&["--kube-proxy"]);
    let labels = [
        "--label",
        "weft.pod=true",
        "--label",
        "kubernetes.namespace=shop",
    ];
    let pod = h2.serve_with("web", &labels);

    h2.join(&h1);
    let warning = crate::disks::warning(&h2, "pod-address-lost").unwrap();
    let text = warning["text"].as_str().unwrap();
    assert!(text.ends_with("kubectl -n shop delete pod web"), "{text}");
    let addresses = pod.run(&["ip", "-4", "address"]).ok();
    assert!(addresses.contains(&pod.ip().to_string()), "{addresses}");

    pod.stop();
    lab.wait("the warning ends", 20, || {
        crate::disks::warning(&h2, "pod-address-lost").is_none()
    });
}
