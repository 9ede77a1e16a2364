//! Three replicas that misbehave on demand. weft, HAProxy and direct clients use them at the same
//! time, each at its own port.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use weft_lab::{Container, Host, Lab, Release, Spawned};

use super::{Tally, create};
use crate::labels::words;

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];
/// A client gives up after so many seconds, and so sends its SYN at least three times.
const WAIT: &str = "4";

pub(super) struct Rig {
    /// `b` is on the second host.
    pub(super) replicas: [Container; 3],
    pub(super) client: Container,
    proxy: Container,
    pub(super) outside: Host,
    pub(super) hosts: [Host; 2],
    pub(super) vips: [String; 2],
    pub(super) lab: Lab,
}

/// Something that happens so many milliseconds after the clients have started.
pub(super) type Event<'a> = (u64, Box<dyn Fn() + 'a>);

/// The results by client: `vip` and `vip6` in a container, `port` and `port6` from outside,
/// `haproxy`, and each replica's name for its direct client.
pub(super) struct Results(pub(super) BTreeMap<String, Tally>);

impl Results {
    pub(super) fn failures(&self, client: &str) -> usize {
        self.0[client].refused.len() + self.0[client].broken.len()
    }

    pub(super) fn of_weft(&self) -> [&Tally; 4] {
        ["vip", "vip6", "port", "port6"].map(|client| &self.0[client])
    }
}

impl Rig {
    /// `WEFT_LAB_RETRY_RELEASED` runs the scenario with 0.7.0, to show that it finds the faults.
    pub(super) fn new(name: &str) -> Self {
        let lab = Lab::new(&format!("retry-{name}"));
        let hosts = lab.two();
        if std::env::var_os("WEFT_LAB_RETRY_RELEASED").is_some() {
            hosts.iter().for_each(|host| host.install(Release::Seventh));
        }
        lab.cluster(&hosts);

        let tool = Host::binary("lab-tool");
        let replicas = NAMES.map(|name| {
            let file = lab.dir().join(name).display().to_string();
            let command = [&tool, "moody", name, &file, "80", "81", "82"];
            Container::start(
                &hosts[usize::from(name == "b")],
                name,
                &["--name", "web"],
                &command,
            )
        });
        Self {
            replicas,
            client: hosts[0].serve("client", &[]),
            proxy: hosts[0].serve("proxy", &[]),
            outside: lab.host("outside", &lab.subnet("o")),
            vips: create(&hosts[0], "--port 80 --publish 8080:80"),
            hosts,
            lab,
        }
    }

    pub(super) fn set(&self, replica: &str, moods: &str) {
        let next = self.lab.dir().join("next-moods");
        std::fs::write(&next, moods).unwrap();
        std::fs::rename(next, self.lab.dir().join(replica)).unwrap();
    }

    pub(super) fn event<'a>(&'a self, millis: u64, replica: &'a str, moods: &'a str) -> Event<'a> {
        (millis, Box::new(move || self.set(replica, moods)))
    }

    pub(super) fn update(&self, flags: &str) {
        self.hosts[0]
            .weft(&words(&format!("service update web {flags}")))
            .ok();
    }

    /// Waits until the first host shows the replicas in these states.
    #[track_caller]
    pub(super) fn shows(&self, states: [&str; 3]) {
        self.lab
            .wait(&format!("the replicas are {states:?}"), 60, || {
                let row = self.hosts[0]
                    .weft(&words("service inspect web --json"))
                    .json();
                let backends = row["states"].as_array().unwrap();
                self.replicas.iter().zip(states).all(|(replica, state)| {
                    let ip = replica.ip().to_string();
                    backends
                        .iter()
                        .any(|one| one["ip"] == ip.as_str() && one["state"] == state)
                })
            });
    }

    fn haproxy(&self, balance: &str, options: &str) -> Spawned {
        let servers = self.replicas.each_ref().map(|one| {
            format!(
                "  server {} {}:81 check observe layer4\n",
                one.name(),
                one.ip()
            )
        });
        let config = format!(
            "defaults\n  mode tcp\n  timeout connect 1s\n  timeout client 10s\n  timeout server 10s\n  \
             retries 3\n  option redispatch 1\nlisten web\n  bind :90\n  balance {balance}\n  {options}\n{}",
            servers.concat()
        );
        let file = self.lab.dir().join("haproxy.cfg").display().to_string();
        std::fs::write(&file, config).unwrap();
        let haproxy = self
            .proxy
            .spawn(&self.hosts[0], "haproxy", &["haproxy", "-db", "-f", &file]);
        self.lab.wait("HAProxy listens", 30, || {
            self.proxy
                .run(&words("ss -Hltn sport = :90"))
                .ok()
                .contains(":90")
        });
        haproxy
    }

    /// Runs all clients until the last event. `balance` and `options` are for HAProxy.
    pub(super) fn run(&self, balance: &str, options: &str, mut events: Vec<Event<'_>>) -> Results {
        let _haproxy = self.haproxy(balance, options);
        let [h1, _] = &self.hosts;
        let [vip, vip6] = &self.vips;
        let direct = self
            .replicas
            .each_ref()
            .map(|one| format!("{}={}:82", one.name(), one.ip()));
        let inside = format!(
            "knock --wait {WAIT} vip={vip} vip6={vip6} haproxy={}:90 {}",
            self.proxy.ip(),
            direct.join(" ")
        );
        let outside = format!(
            "knock --wait {WAIT} port={}:8080 port6=[{}]:8080",
            h1.v4(),
            h1.v6()
        );
        let mut clients = [
            self.client.spawn_tool(h1, "knock", &words(&inside)),
            self.outside.spawn_tool("knock", &words(&outside)),
        ];
        for one in &mut clients {
            one.wait_for("ready", Duration::from_secs(30));
        }

        let start = Instant::now();
        events.sort_by_key(|(millis, _)| *millis);
        for (millis, happen) in events {
            std::thread::sleep(Duration::from_millis(millis).saturating_sub(start.elapsed()));
            happen();
        }

        clients.iter().for_each(|one| one.signal(Signal::SIGTERM));
        let tallies = clients.into_iter().flat_map(|mut one| {
            assert_eq!(one.wait(Duration::from_secs(30)), 0);
            Tally::read(&one.stdout())
        });
        let results = Results(tallies.map(|tally| (tally.label.clone(), tally)).collect());
        for (label, tally) in &results.0 {
            let Tally {
                requests,
                refused,
                broken,
                slowest_ms,
                servers,
                ..
            } = tally;
            let [refused, broken] = [refused, broken].map(Vec::len);
            println!(
                "{label}: {requests} requests, {refused} not accepted, {broken} broken, slowest {slowest_ms} ms, by {servers:?}"
            );
        }
        results
    }
}
