//! The life of a small application, run by its owner from a laptop, with ssh and compose files.

use weft_lab::{Host, Lab, Server};

use crate::servers::{Laptop, TRACES, done};

const WEB: &str = include_str!(concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../examples/compose/web/compose.yaml"
));
const DATABASE: &str = include_str!(concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../examples/compose/database/compose.yaml"
));

/// A server with the images used by the examples.
fn rent(laptop: &Laptop, host: &Host) -> Server {
    let server = Server::with_docker(host);
    laptop.may_enter(&server, "root");
    server.has_image("adminer", "web", 8080);
    server.has_image("postgres:17", "database", 5432);
    server
}

/// As an ssh destination.
fn login(server: &Server) -> String {
    format!("root@{}", server.host().v4())
}

fn logins<'a>(servers: impl IntoIterator<Item = &'a Server>) -> String {
    let all: Vec<String> = servers.into_iter().map(login).collect();
    all.join(",")
}

fn compose(server: &Server, project: &str, command: &str) {
    server
        .sh(&format!("cd /srv/{project} && docker-compose {command}"))
        .ok();
}

fn start(server: &Server, project: &str, text: &str) {
    server.write(&format!("/srv/{project}/compose.yaml"), text);
    server.write(
        &format!("/srv/{project}/.env"),
        "POSTGRES_PASSWORD=secret\n",
    );
    compose(server, project, "up -d");
}

/// As seen by a visitor.
struct Site<'a> {
    lab: &'a Lab,
    visitor: &'a Host,
}

impl Site<'_> {
    /// The page is on port 8080 of all these hosts. It finds its database by name wherever it runs,
    /// and shows the database's answer.
    fn is_up(&self, hosts: &[&Server], pages: &[&Server], database: &Server) {
        let seen = format!("web {} ", self.visitor.v4());
        for server in hosts {
            let host = server.host();
            let to = format!("{}:8080", host.v4());
            self.lab
                .wait(&format!("the page is on {}", host.name()), 60, || {
                    let ask = ["ask", "tcp", &to, "--wait", "1"];
                    self.visitor.tool(&ask).stdout.starts_with(&seen)
                });
        }
        for server in pages {
            self.finds(server, "database:5432", "database");
        }
        self.finds(database, "web:8080", "web");
    }

    /// Waits until the only container of a server gets an answer.
    fn finds(&self, server: &Server, at: &str, name: &str) {
        let what = format!("a container on {} finds {name}", server.host().name());
        let get = format!("docker exec $(docker ps -q) curl -sS --max-time 3 http://{at}/");
        self.lab.wait(&what, 60, || {
            server.sh(&get).stdout.starts_with(&format!("{name} "))
        });
    }
}

#[test]
fn an_application_outlives_hosts_that_come_go_and_are_upgraded() {
    let lab = Lab::new("story");
    let (a, b) = (lab.subnet("a"), lab.subnet("b"));
    let visitor = lab.host("visitor", &lab.subnet("v"));
    let laptop = Laptop::boot(&lab.host("laptop", &a));
    let places = [("h1", &a), ("h2", &b), ("h3", &b), ("h4", &a)];
    let [h1, mut h2, h3, h4] = places.map(|(name, subnet)| rent(&laptop, &lab.host(name, subnet)));
    let site = Site {
        lab: &lab,
        visitor: &visitor,
    };
    let up = |hosts: &str| {
        let rows = laptop.weft(&["up", "--on", hosts, "--json"]).json();
        done(&rows).join(", ")
    };

    assert_eq!(
        up(&logins([&h1, &h2, &h3])),
        "founded the cluster, joined, joined"
    );
    for server in [&h1, &h2, &h3] {
        lab.wait("its Docker has the network", 60, || {
            server
                .run(&["docker", "network", "inspect", "weft"])
                .is_ok()
        });
    }
    start(&h2, "database", DATABASE);
    start(&h1, "web", WEB);
    start(&h3, "web", WEB);
    site.is_up(&[&h1, &h2, &h3], &[&h1, &h3], &h2);

    // One more server.
    assert_eq!(
        up(&logins([&h1, &h2, &h3, &h4])),
        "was up, was up, was up, joined"
    );
    site.is_up(&[&h1, &h2, &h3, &h4], &[&h1, &h3], &h2);

    // The server with the database fails, and another one takes over.
    h2.switch_off();
    h2.host().isolate();
    start(&h4, "database", DATABASE);
    site.is_up(&[&h1, &h3, &h4], &[&h1, &h3], &h4);
    h1.run(&["weft", "node", "rm", "h2"]).ok();

    let next = laptop.next_release();
    let upgrade = ["upgrade", "--on", &login(&h3), "--program", next, "--json"];
    assert_eq!(done(&laptop.weft(&upgrade).json()), ["upgraded"]);
    site.is_up(&[&h1, &h3, &h4], &[&h1, &h3], &h4);

    compose(&h4, "database", "down");
    compose(&h1, "web", "down");
    compose(&h3, "web", "down");
    for server in [&h1, &h3, &h4] {
        server.sh("weft reset --yes && weft install --remove").ok();
        assert_eq!(server.sh(TRACES).ok(), "");
        let networks = server.run(&["docker", "network", "ls"]).ok();
        assert!(!networks.contains("weft"), "{networks}");
    }
}
