//! Generated clusters and policies: real connections agree with `weft policy explain`, with
//! `weft why`, and with the decision of `reach` that `why` shows as a step.

use std::net::IpAddr;
use std::sync::Mutex;

use serde_json::Value;
use weft_lab::{Container, Host, Lab, Out, Spawned};

use super::lookups::serve;
use crate::names_inside::Boxed;

const NETWORKS: [&str; 4] = ["default", "blue", "green", "back"];
const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
/// The first containers are backends of a service with their name, which is published at 8080 and
/// the following ports.
const SERVICES: usize = 3;
const CASES_PER_POLICY: usize = 20;
const MAX_TRIES: usize = 20;

/// xorshift64* (Vigna, 2016).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % limit
    }

    fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }
}

enum Kind {
    Run(Container),
    /// In one or two networks, with its server.
    Attached(Boxed, #[expect(dead_code)] Spawned),
}

struct Member {
    name: &'static str,
    host: Host,
    kind: Kind,
}

impl Member {
    fn start(random: &mut Random, hosts: &[Host; 3], number: usize) -> Self {
        let (name, at) = (NAMES[number], random.below(hosts.len()));
        let host = hosts[at].clone();
        let mut flags = vec!["--label".to_owned(), format!("tier=t{}", random.below(2))];
        if random.below(4) == 0 {
            let clients = ["a:80", "tier=t0", "network=back:80/udp", "d,e"];
            flags.extend([
                "--allow-from".to_owned(),
                (*random.pick(&clients)).to_owned(),
            ]);
        }
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        let network = random.below(NETWORKS.len());
        let joined = |network: usize| {
            [
                &flags[..],
                &["--network", NETWORKS[network % NETWORKS.len()]],
            ]
            .concat()
        };
        let kind = match random.below(3) {
            0 => Kind::Run(host.serve_with(name, &joined(network))),
            interfaces => {
                let boxed = Boxed::new(&host, name);
                // A service has one backend, so that every connection has the same result.
                for nth in 0..if number < SERVICES { 1 } else { interfaces } {
                    let own = ["--name", name, "--ifname", ["eth0", "eth1"][nth]];
                    boxed.attach(&[&joined(network + nth)[..], &own].concat());
                }
                let tool = Host::binary("lab-tool");
                let server = host.spawn(name, &boxed.enter(&[&tool, "serve", "--name", name]));
                Kind::Attached(boxed, server)
            }
        };
        Self { name, host, kind }
    }

    fn run(&self, args: &[&str]) -> Out {
        match &self.kind {
            Kind::Run(container) => container.run(args),
            Kind::Attached(boxed, _) => self.host.run(&boxed.enter(args)),
        }
    }

    fn connects(&self, to: &str) -> bool {
        match to.strip_suffix("/udp") {
            Some(to) => self.run(&[&Host::binary("lab-tool"), "ask", "udp", to, "--wait", "1"]),
            None => self.run(&["curl", "-sS", "--max-time", "1", &format!("http://{to}/")]),
        }
        .is_ok()
    }
}

struct Scene {
    members: Vec<Member>,
    hosts: [Host; 3],
    outside: Host,
    _servers: Vec<Spawned>,
    lab: Lab,
}

impl Scene {
    fn new(seed: u64, random: &mut Random) -> Self {
        let lab = Lab::new(&format!("generated-{seed}"));
        let [a, b, o] = ["a", "b", "o"].map(|name| lab.subnet(name));
        let hosts =
            [("h1", &a), ("h2", &b), ("h3", &b)].map(|(name, subnet)| lab.host(name, subnet));
        let outside = lab.client("outside", &o);
        let ip = outside.v4().to_string();
        let mut servers = Vec::from_iter(hosts.iter().chain([&outside]).map(serve));
        servers.push(outside.spawn_tool("dns", &["dns", &format!("{ip}:53"), &ip]));
        hosts
            .iter()
            .for_each(|host| host.use_name_server(outside.v4().into()));
        let [h1, h2, h3] = &hosts;
        h1.up(&["--allow-host", "80"]);
        h2.up_with(
            &["--join", "-", "--allow-host", "80,80/udp"],
            h1.token(&[]).as_bytes(),
        )
        .ok();
        h3.join_with(&h1.token(&["--no-publish"])).ok();
        lab.wait_members(&hosts);
        for create in [&["blue"][..], &["green"], &["back", "--internal"]] {
            h1.weft(&[&["network", "create"], create].concat()).ok();
        }
        lab.wait("all have the networks", 20, || {
            hosts.iter().all(|host| host.network("back").is_some())
        });
        let members = (0..NAMES.len())
            .map(|number| Member::start(random, &hosts, number))
            .collect();
        for (name, port) in NAMES[..SERVICES].iter().zip(8080..) {
            let create = format!(
                "service create {name} --port 80 --port 80/udp --publish {port}:80 --publish {port}:80/udp"
            );
            h1.weft(&Vec::from_iter(create.split(' '))).ok();
        }
        let listed = format!("{},{}", h1.v4(), h2.v6());
        h1.weft(&["service", "update", NAMES[0], "--publish-from", &listed])
            .ok();
        Self {
            members,
            hosts,
            outside,
            _servers: servers,
            lab,
        }
    }

    fn site(&self, host: &Host, zone: &str) -> String {
        format!("at-{}.{zone}", host.v4().to_string().replace('.', "-"))
    }

    fn selector(random: &mut Random) -> String {
        let (name, network, tier) = (random.pick(&NAMES), random.pick(&NETWORKS), random.below(2));
        match random.below(6) {
            0 => format!("tier=t{tier}"),
            1 | 2 => format!("network={network}"),
            3 => format!("tier=t{tier},network={network}"),
            _ => (*name).to_owned(),
        }
    }

    fn policy(&self, random: &mut Random) -> String {
        let mut file = String::new();
        for network in NETWORKS {
            if let Some(mode) =
                random.pick(&[None, Some("watch"), Some("enforce"), Some("enforce")])
            {
                file += &format!("{mode} {network}\n");
            }
        }
        for _ in 0..12 {
            let host = random.pick(&self.hosts);
            let outside = [
                "@internet".to_owned(),
                "*.example.com".to_owned(),
                self.site(&self.outside, "example.org"),
                "0.0.0.0/0".to_owned(),
                format!("[{}]", self.outside.v6()),
                host.v4().to_string(),
                format!("@host/{}", host.name()),
            ];
            let to = match random.below(5) {
                0 | 1 => random.pick(&outside).clone(),
                _ => Self::selector(random),
            };
            let ports = random.pick(&["", "", ":80", ":80", ":80/udp", ":79-81", ":81", ":8081"]);
            file += &format!("allow {} {to}{ports}\n", Self::selector(random));
        }
        file
    }

    /// Returns a destination as all three commands take it.
    fn destination(&self, random: &mut Random, rows: &[Value]) -> String {
        let at = |ip: IpAddr, port: usize| std::net::SocketAddr::new(ip, port as u16).to_string();
        let host = random.pick(&self.hosts);
        let (row, field) = (
            random.pick(rows),
            *random.pick(&[["ip", "vip"], ["ip6", "vip6"]]),
        );
        let inside = field
            .iter()
            .find_map(|field| row[field].as_str()?.parse().ok())
            .unwrap();
        // A server with two interfaces, such as a host, may send its UDP answer from the other
        // address.
        let is_same = |other: &&Value| other["ip"].is_string() && other["names"] == row["names"];
        let has_two = rows.iter().filter(is_same).count() > 1;
        let address = match random.below(10) {
            // In full: the name server outside answers every name that weft's zone lacks.
            0 | 1 => return format!("{}.weft.internal:80", random.pick(&NAMES)),
            2 => {
                let machine = random
                    .pick(&[&self.outside, &self.outside, host])
                    .to_owned();
                return format!(
                    "{}:80",
                    self.site(
                        machine,
                        random.pick::<&str>(&["example.com", "example.org"])
                    )
                );
            }
            3 => at(*random.pick(&self.outside.addrs()), 80),
            4 => return at(*random.pick(&host.addrs()), 80),
            5 | 6 => at(*random.pick(&host.addrs()), 8080 + random.below(SERVICES)),
            _ if has_two => return at(inside, 80),
            _ => at(inside, 80),
        };
        address + *random.pick(&["", "", "/udp"])
    }

    /// Returns whether the connection works, or what the four verdicts were if they differ.
    fn compare(&self, from: &Member, to: &str) -> Result<bool, String> {
        let explained = from.host.weft(&["policy", "explain", from.name, to]);
        let why = from.host.weft(&["why", from.name, to, "--json"]);
        let answer: Value = serde_json::from_str(&why.stdout).unwrap_or_default();
        let mut steps = answer["steps"].as_array().into_iter().flatten();
        let reach = steps.any(|step| step["step"] == "reach" && step["ok"] == true);
        let real = from.connects(to);
        match [explained.is_ok(), why.is_ok(), reach] == [real; 3] {
            true => Ok(real),
            false => Err(format!(
                "{} to {to}: connects: {real}, reach: {reach}\nexplain: {}{}why: {}\n{}",
                from.name, explained.stdout, explained.stderr, answer["text"], answer["steps"]
            )),
        }
    }

    /// Applies a policy, and returns how many of its cases connect.
    fn check_policy(&self, random: &mut Random) -> usize {
        let (h1, policy) = (&self.hosts[0], self.policy(random));
        h1.weft_with(&["policy", "apply", "-"], policy.as_bytes())
            .ok();
        let state = |host: &Host| {
            let services = host.weft(&["service", "ls", "--json"]).json();
            (
                host.weft(&["policy", "export"]).ok(),
                services.to_string().matches("publish_from").count(),
            )
        };
        self.lab.wait("all hosts have the policy", 20, || {
            self.hosts.iter().all(|host| state(host) == state(h1))
        });
        let rows = [&["ps", "--json"][..], &["service", "ls", "--json"]]
            .map(|words| h1.weft(words).json());
        let rows: Vec<Value> = rows
            .iter()
            .flat_map(|rows| rows.as_array().unwrap().clone())
            .collect();
        let cases = (0..CASES_PER_POLICY)
            .map(|_| (random.pick(&self.members), self.destination(random, &rows)));
        let cases = Mutex::new(Vec::from_iter(cases));
        let next = || cases.lock().unwrap().pop();
        let check = |(from, to): (&Member, String)| {
            // A host applies a policy a moment after it has it, and a busy machine may lose a
            // connection with a short timeout.
            let mut results = (0..MAX_TRIES).map(|_| self.compare(from, &to));
            let result = results
                .find(Result::is_ok)
                .unwrap_or_else(|| self.compare(from, &to));
            let policy = || h1.weft(&["policy", "export"]).stdout;
            usize::from(result.unwrap_or_else(|verdicts| panic!("{verdicts}\n{}", policy())))
        };
        std::thread::scope(|scope| {
            let threads = [(); 4]
                .map(|()| scope.spawn(|| std::iter::from_fn(next).map(check).sum::<usize>()));
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .sum()
        })
    }
}

fn agree(seed: u64, policies: usize) {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let scene = Scene::new(seed, &mut random);
    let open: usize = (0..policies).map(|_| scene.check_policy(&mut random)).sum();
    let all = policies * CASES_PER_POLICY;
    assert!(
        open > all / 10 && open < all - all / 10,
        "{open} of {all} connect"
    );
}

#[test]
fn a_hundred_connections_agree_with_explain_and_why() {
    agree(1, 5);
}

#[test]
#[ignore = "takes minutes"]
fn two_thousand_connections_agree_with_explain_and_why() {
    std::thread::scope(|scope| {
        for first in [2, 4, 6, 8, 10] {
            scope.spawn(move || (first..first + 2).for_each(|seed| agree(seed, 10)));
        }
    });
}
