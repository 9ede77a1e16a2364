//! A host returns after an outage while others serve: this must not cause a failed connection.

use std::time::Duration;

use weft_lab::{Container, Host, Lab, Spawned};

fn backends(host: &Host) -> usize {
    let rows = host.weft(&["service", "ls", "--json"]).json();
    rows[0]["backends"].as_array().map_or(0, Vec::len)
}

fn has_route(host: &Host, to: &Container) -> bool {
    let route = ["exec", "--", "ip", "route", "get", &to.ip().to_string()];
    host.weft(&route).is_ok()
}

/// Last output of `lab-tool surf`: number of requests and of failed ones.
fn counted(surf: &Spawned) -> [u64; 2] {
    let output = surf.stdout();
    let last = output.lines().rfind(|line| line.starts_with("asked "));
    let mut words = last.unwrap_or_default().split(' ').skip(1).step_by(2);
    [(); 2].map(|()| words.next().and_then(|word| word.parse().ok()).unwrap_or(0))
}

/// Number of answers by this backend from now on.
fn hears_more(lab: &Lab, backend: &Container) {
    let before = backend.server_log().lines().count();
    lab.wait("it gets connections", 30, || {
        backend.server_log().lines().count() > before + 50
    });
}

#[test]
fn no_connection_fails_when_a_host_comes_back() {
    let lab = Lab::new("returns");
    let [h1, h2, h3] = lab.trio();
    let outside = lab.host("outside", &lab.subnet("o"));
    let (_x, y) = (h1.serve("x", &["web"]), h2.serve("y", &["web"]));
    let client = h3.serve("client", &[]);
    let create = [
        "service",
        "create",
        "web",
        "--port",
        "80",
        "--publish",
        "8080:80",
        "--json",
    ];
    let vip = h1.weft(&create).json()["vip"].as_str().unwrap().to_owned();
    let both = || [&h1, &h3].iter().all(|host| backends(host) == 2);
    lab.wait("two backends", 20, both);
    let mut surfs = Vec::new();
    for round in 0..3 {
        // Connections of the last round stay half open there, and later clients reuse their ports.
        h2.isolate();
        surfs.clear();
        lab.wait("the others serve alone", 40, || {
            [&h1, &h3]
                .iter()
                .all(|host| backends(host) == 1 && host.alive() == 2)
        });
        let (inside, published) = (format!("{vip}:80"), format!("{}:8080", h3.v4()));
        let surf = |to| ["surf", to, "10", "5"];
        surfs = vec![
            client.spawn_tool(&h3, &format!("inside-{round}"), &surf(&inside)),
            outside.spawn_tool(&format!("outside-{round}"), &surf(&published)),
        ];
        for surf in &mut surfs {
            surf.wait_for("asked ", Duration::from_secs(10));
        }
        // In the first round, the host restores its routes long after the others know that it is
        // back.
        let stalled = (round == 0).then(|| {
            lab.wait("it has no routes", 40, || !has_route(&h2, &client));
            h2.stall("weft-kernel")
        });
        h2.reconnect();
        if stalled.is_some() {
            lab.wait("the others have routes", 40, || has_route(&h3, &y));
            // Short outages make it silent, so that a question about its routes times out then.
            for _ in 0..3 {
                h2.isolate();
                std::thread::sleep(Duration::from_millis(1700));
                h2.reconnect();
                std::thread::sleep(Duration::from_millis(1000));
            }
            for surf in &surfs {
                let [before, _] = counted(surf);
                lab.wait("clients go on", 30, || counted(surf)[0] > before + 500);
            }
            // While h1 is silent too, both backends count.
            lab.wait("it still has no clients", 5, || backends(&h3) == 1);
        }
        drop(stalled);
        lab.wait("it is back", 40, || {
            both() && h1.alive() == 3 && h3.alive() == 3
        });
        hears_more(&lab, &y);
        for surf in &surfs {
            lab.wait("clients ask often", 30, || counted(surf)[0] > 100);
            assert_eq!(counted(surf)[1], 0, "{}", surf.stderr());
        }
    }
}
