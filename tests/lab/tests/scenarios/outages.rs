//! Open connections to a host that is down end when another backend is ready, or after a minute.
//! Both ends learn of it.

use std::fs;
use std::time::{Duration, Instant};

use weft_lab::{Container, Host, Lab, Spawned};

/// A service `web` with one backend on the far host, and idle clients of each kind on the near one.
pub(crate) struct Scene<'a> {
    lab: &'a Lab,
    near: &'a Host,
    far: &'a Host,
    server: Container,
    client: Container,
    connections: Vec<Spawned>,
}

impl<'a> Scene<'a> {
    /// Connects a container to the virtual IPs. `flags` are for the service.
    pub(crate) fn start(lab: &'a Lab, near: &'a Host, far: &'a Host, flags: &[&str]) -> Self {
        let mut scene = Self {
            lab,
            near,
            far,
            server: far.serve_with("first", &["--name", "web", "-p", "8081:80"]),
            client: near.serve("client", &[]),
            connections: Vec::new(),
        };
        let create = [
            "service",
            "create",
            "web",
            "--port=80",
            "--publish=8080:80",
            "--json",
        ];
        let service = near.weft(&[&create, flags].concat()).json();

        let vip = format!("{}:80", service["vip"].as_str().unwrap());
        let vip6 = format!("[{}]:80", service["vip6"].as_str().unwrap());
        for to in [vip, vip6] {
            lab.wait("the service answers", 20, || {
                scene.client.ask("tcp", &to).is_ok()
            });
            scene.add(
                scene
                    .client
                    .spawn_tool(near, &scene.next_log(), &["linger", &to]),
            );
        }
        scene
    }

    /// Connects a machine outside the cluster, and a program of the near host, to a published port.
    pub(crate) fn connect_to_port(&mut self, port: u16) {
        let outside = self.lab.client(&format!("o{port}"), self.near.subnet());
        for (from, to) in [
            (&outside, format!("{}:{port}", self.near.v4())),
            (&outside, format!("[{}]:{port}", self.near.v6())),
            (self.near, format!("127.0.0.1:{port}")),
        ] {
            self.lab.wait("the port answers", 20, || {
                from.tool(&["ask", "tcp", &to]).is_ok()
            });
            self.add(from.spawn_tool(&self.next_log(), &["linger", &to]));
        }
    }

    fn next_log(&self) -> String {
        format!("idle-{}", self.connections.len())
    }

    fn add(&mut self, mut connection: Spawned) {
        connection.wait_for("first ", Duration::from_secs(10));
        self.connections.push(connection);
    }

    pub(crate) fn lose_far_host(&self) {
        self.far.isolate();
        self.wait_until_unrouted();
    }

    /// The routes change after the connections were checked.
    fn wait_until_unrouted(&self) {
        let route = [
            "exec",
            "--",
            "ip",
            "route",
            "get",
            &self.server.ip().to_string(),
        ];
        self.lab.wait("the far host is down", 10, || {
            !self.near.weft(&route).is_ok()
        });
    }

    fn resolves(&self) -> bool {
        let answer = self
            .client
            .run(&["dig", "+short", "first.weft.internal"])
            .ok();
        answer == self.server.ip().to_string()
    }

    pub(crate) fn assert_kept(&mut self) {
        assert!(self.resolves());
        for connection in &mut self.connections {
            assert_eq!(connection.ended(), None, "{}", connection.stderr());
        }
    }

    pub(crate) fn wait_for_resets(&mut self, seconds: u64) {
        for (index, connection) in self.connections.iter_mut().enumerate() {
            let what = format!("client {index} learns of the end");
            self.lab
                .wait(&what, seconds, || connection.ended().is_some());
        }
    }

    pub(crate) fn return_far_host(&self) {
        assert!(self.server.connections() >= self.connections.len());
        self.far.reconnect();
        self.lab.wait("the server has no connections", 10, || {
            self.server.connections() == 0
        });
    }
}

/// The replica fails its health check until it is promoted.
fn promote(lab: &Lab, hosts: &[Host], after: Duration) {
    let [far, near, ..] = hosts else {
        panic!("two hosts are needed");
    };
    let check = ["--health=http:/ready", "--health-interval=1s"];
    let mut scene = Scene::start(lab, near, far, &check);
    scene.connect_to_port(8080);

    let last = hosts.last().unwrap();
    let standby = last.dir().join("standby");
    fs::write(&standby, "").unwrap();
    let web = [
        &Host::binary("lab-tool"),
        "web",
        "replica",
        "80",
        standby.to_str().unwrap(),
    ];
    let _replica = Container::start(last, "replica", &["--name", "web"], &web);

    scene.lose_far_host();
    std::thread::sleep(after);
    scene.assert_kept();

    fs::remove_file(standby).unwrap();
    scene.wait_for_resets(5);
    assert!(
        scene.resolves(),
        "the connections ended only with the minute"
    );
    scene.return_far_host();
}

#[test]
fn both_ends_are_reset_when_a_replica_is_promoted() {
    let lab = Lab::new("promoted");
    promote(&lab, &lab.trio(), Duration::ZERO);
}

#[test]
#[ignore = "takes minutes"]
fn a_replica_takes_over_after_30_s() {
    let lab = Lab::new("promoted-late");
    promote(&lab, &lab.trio(), Duration::from_secs(30));
}

#[test]
#[ignore = "takes minutes"]
fn a_replica_on_the_last_host_takes_over_after_30_s() {
    let lab = Lab::new("promoted-last");
    promote(&lab, &lab.pair(), Duration::from_secs(30));
}

#[test]
fn the_server_is_reset_although_its_client_is_gone() {
    let lab = Lab::new("client-gone");
    let trusted = ["--trusted-subnet", "192.0.2.0/24"];
    let [near, far] = lab.pair_with(&lab.subnet("a"), [&trusted, &trusted]);
    near.weft(&["policy", "allow", "client", "web"]).ok();
    near.weft(&["policy", "enforce", "default"]).ok();
    lab.wait("the hosts use VXLAN", 30, || {
        far.only_peer()["carrier"] == "vxlan"
    });
    let mut scene = Scene::start(&lab, &near, &far, &[]);
    scene.connect_to_port(8081);

    scene.lose_far_host();
    scene.assert_kept();
    let _second = near.serve_with("first", &["--name", "web", "-p", "8081:80"]);
    scene.wait_for_resets(5);

    std::mem::replace(&mut scene.client, near.serve("other", &[])).stop();
    scene.return_far_host();
}

#[test]
fn a_restart_keeps_waiting_connections_and_a_removal_ends_them() {
    let lab = Lab::new("outage-removed");
    let [near, _, far] = lab.trio();
    let mut scene = Scene::start(&lab, &near, &far, &[]);
    scene.connect_to_port(8080);

    scene.lose_far_host();
    near.weft(&["restart"]).ok();
    scene.wait_until_unrouted();
    scene.assert_kept();

    near.weft(&["node", "rm", far.name()]).ok();
    scene.wait_for_resets(5);
    assert!(!scene.resolves());
}

#[test]
#[ignore = "takes minutes"]
fn a_host_that_was_cut_off_keeps_its_connections_to_all_backends() {
    let lab = Lab::new("outage-near");
    let [near, far, third] = lab.trio();
    let mut scene = Scene::start(&lab, &near, &far, &[]);
    let _second = third.serve("second", &["web"]);

    // The order in which it loses and finds the others varies.
    for _ in 0..4 {
        near.isolate();
        scene.wait_until_unrouted();
        near.reconnect();
        lab.wait("the backend is back", 30, || {
            scene.client.pings(&scene.server.ip().to_string())
        });
        lab.wait("all hosts are back", 30, || near.alive() == 3);
        scene.assert_kept();
    }

    scene
        .server
        .weft_run()
        .signal(nix::sys::signal::Signal::SIGKILL);
    scene.wait_for_resets(5);
}

#[test]
#[ignore = "takes minutes"]
fn connections_and_names_end_after_a_minute() {
    let lab = Lab::new("outage-long");
    let [near, far] = lab.pair();
    let mut scene = Scene::start(&lab, &near, &far, &[]);
    scene.connect_to_port(8080);
    scene.connect_to_port(8081);

    let start = Instant::now();
    scene.lose_far_host();
    std::thread::sleep(Duration::from_secs(45));
    scene.assert_kept();

    scene.wait_for_resets(15);
    println!("reset after {:.1?}", start.elapsed());
    assert!(!scene.resolves());
    scene.return_far_host();
}
