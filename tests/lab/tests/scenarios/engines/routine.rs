//! Routine operations on the tutorial's layout, under load from clients that never retry.
//!
//! nginx runs on h2 and h3, and needs three seconds to start. HAProxy with `option redispatch`
//! before the same replicas is the reference. `WEFT_LAB_ROUNDS` repeats the events, and
//! `WEFT_LAB_EVENTS` selects those whose names it contains.

use std::time::Duration;

use weft_lab::{Host, Lab, Server, Spawned};

use crate::labels::words;
use crate::retry::Tally;
use crate::servers::Laptop;

const FILE: &str = "
services:
  client:
    image: app
    stop_signal: SIGKILL
    deploy: { placement: { constraints: [node.hostname == h1] } }
  web:
    image: nginx
    restart: always
    stop_signal: SIGQUIT # graceful, as in the official image
    environment: { VERSION: '${VERSION:-0}' }
    volumes: ['./nginx.conf:/nginx.conf:ro']
    ports: ['8080:80']
    deploy: { placement: { constraints: [node.hostname != h1] } }
";
const HEALTHCHECK: &str = "    healthcheck:
      test: [CMD, /bin/busybox, wget, -qO-, 'http://127.0.0.1/']
      interval: 1s
      start_period: 30s
";
const NGINX: &str = "daemon off; pid /nginx.pid; user root; events {}
    http { access_log off; server { listen 80; return 200 HOST; } }";
const HAPROXY: &str = "
resolvers weft
    nameserver own DNS:53
    hold valid 1s
defaults
    mode http
    timeout connect 1s
    timeout client 10s
    timeout server 10s
    retries 3
    option redispatch 1
listen web
    bind :8090
    server-template web 6 _80._tcp.all.front.weft.internal resolvers weft resolve-prefer ipv4 init-addr none
";

/// The failures that an event may cause.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Promise {
    /// No request fails.
    Unnoticed,
    /// Only established connections fail, because weft learns of the event too late to drain.
    Connects,
}

#[derive(Clone, Copy)]
enum Action {
    OnH2(&'static str),
    OnBothInTurn(&'static str),
    RestartWeft,
    Reboot,
    PowerCut,
}

type Event = (&'static str, Promise, Action);

#[rustfmt::skip]
const EVENTS: [Event; 15] = {
    use {Action::*, Promise::*};
    [
        ("update both", Unnoticed, OnBothInTurn("up -d")),
        ("docker restart", Connects, OnH2("docker restart $WEB")),
        ("crash", Connects, OnH2("docker kill $WEB; docker start $WEB")),
        ("restart weft", Unnoticed, RestartWeft),
        ("update one", Unnoticed, OnH2("weft compose up -d --force-recreate")),
        ("restart both", Unnoticed, OnBothInTurn("restart")),
        ("plain update", Connects, OnH2("docker compose up -d --no-deps --force-recreate web")),
        ("plain restart", Connects, OnH2("docker compose restart")),
        ("scale up", Unnoticed, OnH2("weft compose up -d --scale web=2")),
        ("scale down", Unnoticed, OnH2("weft compose up -d --scale web=1")),
        ("weft stop", Unnoticed, OnH2("weft stop $WEB; docker start $WEB")),
        ("node drain", Unnoticed, OnH2("weft node drain; docker restart $WEB; weft node drain --undo")),
        ("restart Docker", Connects, OnH2("systemctl reset-failed docker; systemctl restart docker")),
        ("reboot", Connects, Reboot),
        ("power cut", Connects, PowerCut),
    ]
};

struct Shop {
    _reference: Spawned,
    laptop: Laptop,
    servers: [Server; 3],
    vip: String,
    version: u32,
    lab: Lab,
}

/// Gives a server's Docker Debian's nginx.
fn add_nginx(server: &Server) {
    let archive = server.host().dir().join("nginx.tar").display().to_string();
    let pack = r#"tar -chf "$0" /usr/sbin/nginx /bin/busybox /etc/passwd /etc/group \
        $(ldd /usr/sbin/nginx | grep -o '/[^ ]*')"#;
    server.host().run(&["sh", "-ec", pack, &archive]).ok();

    let start = "/bin/busybox mkdir -p /var/lib/nginx; /bin/busybox sleep 3; \
        exec /usr/sbin/nginx -e stderr -c /nginx.conf";
    let command = format!(r#"CMD ["/bin/busybox", "sh", "-c", "{start}"]"#);
    let import = ["docker", "import", "--change", &command, "-", "nginx"];
    server
        .run_with(&import, &std::fs::read(archive).unwrap())
        .ok();
}

fn targets(servers: &[Server]) -> String {
    let targets = servers
        .iter()
        .map(|one| format!("root@{}", one.host().v4()));
    Vec::from_iter(targets).join(",")
}

impl Shop {
    fn new(name: &str, has_check: bool) -> Self {
        let lab = Lab::new(name);
        let subnet = lab.subnet("a");
        let laptop = Laptop::boot(&lab.host("laptop", &lab.subnet("home")));
        let file = [FILE, if has_check { HEALTHCHECK } else { "" }].concat();
        let servers = ["h1", "h2", "h3"].map(|name| {
            let server = Server::with_docker(&lab.host(name, &subnet));
            laptop.may_enter(&server, "root");
            match name {
                "h1" => server.has_image("app", name, 80),
                _ => add_nginx(&server),
            }
            // As in all scenarios: ESP depends on the kernel and its speed.
            server.write("/etc/weft/weft.toml", "esp = \"never\"\n");
            server.write("/srv/shop/compose.yaml", &file);
            server.write("/srv/shop/nginx.conf", &NGINX.replace("HOST", name));
            server
        });
        laptop.weft(&["up", "--on", &targets(&servers)]).ok();
        for (server, service) in servers.iter().zip(["client", "web", "web"]) {
            server
                .sh(&format!("cd /srv/shop; weft compose up -d {service}"))
                .ok();
        }

        let h1 = &servers[0];
        let row = h1
            .sh("weft service create front --port 80 --select shop/web --json")
            .json();
        let config = h1.host().dir().join("haproxy.cfg");
        std::fs::write(
            &config,
            HAPROXY.replace("DNS", h1.status()["dns"].as_str().unwrap()),
        )
        .unwrap();
        let shop = Self {
            _reference: h1.host().spawn(
                "haproxy",
                &["haproxy", "-db", "-f", config.to_str().unwrap()],
            ),
            vip: row["vip"].as_str().unwrap().to_owned(),
            laptop,
            servers,
            version: 0,
            lab,
        };
        shop.wait_until_all_serve();
        shop
    }

    fn outside(&self) -> &Host {
        self.laptop.0.host()
    }

    fn address(&self, server: usize, port: u16) -> String {
        format!("{}:{port}", self.servers[server].host().v4())
    }

    /// Waits until all replicas answer, and until both balancers use both hosts.
    fn wait_until_all_serve(&self) {
        let all = "for ip in $(nslookup -type=a all.front.weft.internal | sed -n 's/^Address: //p'); \
            do curl -sSm 2 $ip || exit; done";
        let has_both = |text: &str| text.contains("h2") && text.contains("h3");
        self.lab.wait("all replicas answer", 90, || {
            let out = self.in_client(all);
            out.is_ok() && has_both(&out.stdout)
        });
        for address in [
            self.address(0, 8080),
            self.address(2, 8080),
            self.address(0, 8090),
        ] {
            let requests = format!("http://{address}/[1-12]");
            self.lab
                .wait(&format!("both hosts answer at {address}"), 60, || {
                    let curl = ["curl", "-sm2", "-HConnection: close", &requests];
                    has_both(&self.outside().run(&curl).stdout)
                });
        }
    }

    fn in_client(&self, script: &str) -> weft_lab::Out {
        self.servers[0].run(&["docker", "exec", "shop-client-1", "sh", "-c", script])
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::OnH2(script) => {
                let web = "cd /srv/shop; WEB=$(docker ps --format '{{.Names}}')";
                self.servers[1].sh(&format!("{web}; {script}")).ok();
            }
            Action::OnBothInTurn(command) => {
                if command.starts_with("up") {
                    self.version += 1;
                    let version = format!("VERSION={}", self.version);
                    self.servers
                        .iter()
                        .for_each(|one| one.write("/srv/shop/.env", &version));
                }
                let hosts = targets(&self.servers[1..]);
                let line = format!("--on {hosts} compose -f /srv/shop/compose.yaml {command}");
                self.laptop.weft(&words(&line)).ok();
            }
            Action::RestartWeft => {
                self.laptop
                    .weft(&["--on", &targets(&self.servers), "restart"])
                    .ok();
            }
            Action::Reboot => {
                // Units stop in the order of a shutdown.
                self.servers[1]
                    .sh("systemctl stop docker.socket docker weft")
                    .ok();
                self.servers[1].reboot();
            }
            Action::PowerCut => self.servers[1].reboot(),
        }
    }

    /// Returns the results of all clients during an event.
    fn watch(&mut self, action: Action) -> Vec<Tally> {
        let mut ports = vec![("h1", 0, 8080), ("h3", 2, 8080), ("haproxy", 0, 8090)];
        if !matches!(action, Action::Reboot | Action::PowerCut) {
            ports.push(("h2", 1, 8080));
        }
        let client = |(label, server, port)| format!("{label}={}", self.address(server, port));
        let knock = format!(
            "knock {}",
            Vec::from_iter(ports.into_iter().map(client)).join(" ")
        );
        let mut spawned = [
            self.outside().spawn_tool("knock", &words(&knock)),
            self.servers[0]
                .host()
                .spawn_tool("knock", &["knock", "localhost=127.0.0.1:8080"]),
        ];
        let vip = &self.vip;
        self.in_client(&format!(
            "lab-tool knock vip={vip}:80 name=web:80 >/tmp/tally 2>&1 & echo $! >/tmp/pid
            until grep -qs ready /tmp/tally; do usleep 10000; done"
        ))
        .ok();
        spawned
            .iter_mut()
            .for_each(|one| one.wait_for("ready", Duration::from_secs(10)));

        self.act(action);
        self.wait_until_all_serve();

        let inside = self.in_client(
            r#"kill $(cat /tmp/pid); until grep -q '"name"' /tmp/tally; do usleep 10000; done
            cat /tmp/tally; rm /tmp/tally"#,
        );
        let outside = spawned.into_iter().flat_map(Tally::of);
        Vec::from_iter(outside.chain(Tally::read(&inside.ok())))
    }

    /// Whether a client has seen more failures than an event permits.
    fn breaks(promise: Promise, tally: &Tally) -> bool {
        let has_failures = !tally.refused.is_empty() || !tally.broken.is_empty();
        match tally.label.as_str() {
            "haproxy" => false,
            _ if promise == Promise::Unnoticed => has_failures,
            // This client has the address of one container.
            "name" => false,
            _ => !tally.refused.is_empty(),
        }
    }

    fn go_through(mut self, events: &[Event]) {
        let rounds = std::env::var("WEFT_LAB_ROUNDS").map_or(1, |text| text.parse().unwrap());
        let selected = std::env::var("WEFT_LAB_EVENTS").ok();
        let is_selected =
            |event: &&Event| selected.as_ref().is_none_or(|all| all.contains(event.0));
        let events = events.iter().filter(is_selected);

        let mut failures = Vec::new();
        for &(name, promise, action) in (0..rounds).flat_map(|_| events.clone()) {
            let tallies = self.watch(action);
            assert!(tallies.len() >= 6, "{tallies:?}");

            let cells = tallies.iter().map(|one| {
                let failed = format!("{}+{}", one.refused.len(), one.broken.len());
                let times = format!("{}..{} ms", one.median_ms, one.slowest_ms);
                format!("{} {failed}/{} {times}", one.label, one.requests)
            });
            println!("{name:14} | {}", Vec::from_iter(cells).join(" | "));
            let bad = tallies
                .iter()
                .filter(|one| Self::breaks(promise, one) || one.servers.is_empty());
            failures.extend(bad.map(|one| format!("{name}: {one:?}")));
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}

#[test]
fn update_restart_and_crash_fail_no_connection() {
    Shop::new("routine", false).go_through(&EVENTS[..4]);
}

#[test]
#[ignore = "takes five minutes"]
fn all_events_without_a_check() {
    Shop::new("routine-plain", false).go_through(&EVENTS);
}

#[test]
#[ignore = "takes five minutes"]
fn all_events_with_a_healthcheck() {
    Shop::new("routine-checked", true).go_through(&EVENTS);
}
