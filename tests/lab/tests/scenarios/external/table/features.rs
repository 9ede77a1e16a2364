//! Sets up the feature of a cell, and checks it with real packets and with `weft why`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_lab::{Host, Out};

use super::cells::{Cell, Exception, Feature, Kind, Site};
use super::world::{Actor, World};
use crate::external::outside::NAME;
use crate::external::weft;

type Verdict = Result<(), String>;
type Check = fn(&Test<'_>) -> Verdict;

/// The limit allows 2 MB per second, after a short burst.
const MIN_LIMITED_DOWNLOAD: Duration = Duration::from_millis(300);
/// A port that no rule names.
const REFUSED_PORT: u16 = 83;

struct Test<'a> {
    world: &'a World,
    cell: &'a Cell,
    client: Actor,
    server: Actor,
}

/// Repeats a check until it passes. Returns its last failure otherwise.
pub(super) fn eventually(world: &World, mut check: impl FnMut() -> Verdict) -> Verdict {
    let mut last = Ok(());
    world.lab.becomes_true(4, || {
        last = check();
        last.is_ok()
    });
    last
}

fn expect(is_true: bool, found: impl ToString) -> Verdict {
    if is_true {
        Ok(())
    } else {
        Err(found.to_string())
    }
}

fn says(output: &Out, text: &str) -> Verdict {
    let is_said = output.stdout.contains(text) || output.stderr.contains(text);
    expect(is_said, format!("no {text:?} in: {output}"))
}

pub(super) fn prepare(world: &World, cell: &Cell) {
    let test = Test::new(world, cell);
    let name = test.server.name();
    let service = test.service();
    let create =
        |flags: String| weft(&world.hub, &format!("service create {flags} --port 80")).ok();

    let check = "--health tcp --health-interval 1s --when-unready refuse";
    match cell.feature {
        Feature::Service => create(format!("{service} --select party={name}")),
        Feature::RuleByService => {
            let line = format!(
                "service create {service}-public --select party={name} --port {REFUSED_PORT} \
                 --publish {}:{REFUSED_PORT}",
                test.published_port()
            );
            weft(&world.hub, &line).ok();
            create(format!("{service} --select party={name}"))
        }
        Feature::Published6 => create(format!(
            "{service} --select party={name} --publish {}:80",
            test.published_port()
        )),
        Feature::HealthCheck => {
            create(format!("{service} --select party={name} {check}"));
            create(format!(
                "{service}-pool --select {name}=pool {check} --health-port 81"
            ))
        }
        Feature::Drain => create(format!("{service} --select {name}=pool")),
        _ => String::new(),
    };

    drain(world, cell);
    if let Some(rule) = test.rule() {
        weft(&world.hub, &format!("policy allow {rule}")).ok();
    }
}

pub(super) fn drain(world: &World, cell: &Cell) {
    if cell.feature != Feature::Drain || cell.exception().is_some() {
        return;
    }

    let test = Test::new(world, cell);
    let sites = match cell.server.kind {
        Kind::TargetByName => vec![Site::Berlin, Site::Paris],
        _ => vec![cell.server.site],
    };
    for site in sites {
        let mut server = test.server;
        server.0.site = site;
        let backend = world.address(server);
        let line = format!(
            "service drain {} --backend {backend} --limit 1s",
            test.service()
        );
        world
            .lab
            .wait(&line, 20, || weft(world.gateway(site), &line).is_ok());
    }
}

/// Returns the faults. The network enforces its policy at first.
pub(super) fn check_all(world: &World, cells: &[Cell]) -> Vec<String> {
    let tests = Vec::from_iter(cells.iter().map(|cell| Test::new(world, cell)));
    let (exceptions, tests): (Vec<_>, Vec<_>) = tests
        .iter()
        .partition(|test| test.cell.exception().is_some());
    let with = |is_meant: fn(Feature) -> bool| {
        Vec::from_iter(
            tests
                .iter()
                .copied()
                .filter(|test| is_meant(test.cell.feature)),
        )
    };
    let mut faults = Vec::new();
    let mut run = |tests: &[&Test<'_>], check: Check| {
        for test in tests {
            let failure = eventually(world, || check(test)).err();
            faults.extend(failure.map(|why| format!("{:?}: {why}", test.cell)));
        }
    };

    let ruled = with(Feature::is_rule);
    run(&ruled, |test| test.connects(true));
    for rule in BTreeSet::from_iter(ruled.iter().filter_map(|test| test.rule())) {
        weft(&world.hub, &format!("policy rm {rule}")).ok();
    }
    run(&ruled, |test| test.connects(test.needs_no_rule()));
    run(&with(|feature| feature == Feature::RuleByService), |test| {
        test.refusal_is_suggested()
    });

    world.set_policy("watch");
    run(&with(|feature| feature == Feature::Watch), |test| {
        test.is_suggested()
    });

    world.set_policy("off");
    run(&exceptions, |test| test.exception_is_explained());
    run(&with(|feature| feature < Feature::RuleByName), |test| {
        test.reaches_right_server()
    });
    run(&with(|feature| feature == Feature::Why), |test| {
        test.closed_port_is_named()
    });
    run(&with(|feature| feature == Feature::Flows), |test| {
        test.flow_is_shown()
    });
    run(&with(|feature| feature == Feature::Limit), |test| {
        test.download_is_limited()
    });

    let narrow = with(|feature| feature == Feature::NarrowPath);
    for actor in narrow.iter().flat_map(|test| [test.client, test.server]) {
        world.machine(actor).reject_longer_than(1300);
    }
    run(&narrow, |test| test.download().and(test.connects(true)));
    faults
}

impl<'a> Test<'a> {
    fn new(world: &'a World, cell: &'a Cell) -> Self {
        let [client, server] = cell.ends();
        Self {
            world,
            cell,
            client,
            server,
        }
    }

    fn service(&self) -> String {
        format!("s{}", self.cell.number)
    }

    fn published_port(&self) -> u16 {
        match self.cell.feature {
            Feature::Published4 => self.server.published_port(),
            _ => 9000 + self.cell.number,
        }
    }

    /// The host that answers questions about the client.
    fn host(&self) -> &Host {
        self.world.gateway(self.cell.client.site)
    }

    /// The server in a rule, if only its name or address selects it.
    fn server_in_rules(&self) -> String {
        match self.server.kind() {
            Kind::Host => format!("@host/{}", self.server.name()),
            Kind::Outsider => self.world.address(self.server),
            _ => self.server.name(),
        }
    }

    fn rule(&self) -> Option<String> {
        if self.cell.exception().is_some() {
            return None;
        }

        let client = self.client.name();
        let server = self.server_in_rules();
        let [from, to] = match (self.cell.feature, self.server.kind().is_workload()) {
            (Feature::RuleByName, _) if self.server.kind() == Kind::TargetByName => {
                [client, NAME.to_owned()]
            }
            (Feature::RuleByPattern, _) if self.server.kind() == Kind::TargetByName => {
                [client, "*.shop.example".to_owned()]
            }
            (Feature::RuleByPattern, _) if self.server.kind() == Kind::Outsider => [
                client,
                format!("{}.0/24", server.rsplit_once('.').unwrap().0),
            ],
            (Feature::RuleForInternet, _) if self.server.kind() == Kind::Outsider => {
                [client, "@internet".to_owned()]
            }
            (Feature::RuleOfServer, true) => return None,
            (
                Feature::RuleByName
                | Feature::RuleByPattern
                | Feature::RuleForInternet
                | Feature::RuleOfServer,
                _,
            ) => [client, server],
            (Feature::RuleByLabel, true) => [client, server].map(|name| format!("party={name}")),
            (Feature::RuleByLabel, false) => [format!("party={client}"), server],
            (Feature::RuleByNetwork, true) => {
                [client, server].map(|name| format!("{name},network=default"))
            }
            (Feature::RuleByNetwork, false) => [format!("{client},network=default"), server],
            (Feature::RuleByService, _) => [client, self.service()],
            _ => return None,
        };
        Some(format!("{from} {to}:80"))
    }

    /// The name or address that the client uses, without a port.
    fn destination(&self) -> String {
        let hub = &self.world.hub;
        match (self.cell.feature, self.server.kind()) {
            (Feature::Published4, _) => hub.v4().to_string(),
            (Feature::Published6, _) => format!("[{}]", hub.v6()),
            (feature, _) if feature.needs_backend() => self.service(),
            (_, Kind::Outsider) => self.world.address(self.server),
            (_, Kind::Host) => format!("{}.node", self.server.name()),
            (Feature::Name, Kind::TargetByName) => NAME.to_owned(),
            _ => self.server.name(),
        }
    }

    fn port(&self) -> u16 {
        if self.cell.feature.is_published() {
            self.published_port()
        } else {
            80
        }
    }

    /// Looks a name up for a client that doesn't use the cluster's name server by itself.
    fn resolve(&self, name: &str) -> String {
        if name.starts_with(|c: char| c == '[' || c.is_ascii_digit()) {
            return name.to_owned();
        }
        let zone = if name == NAME { "" } else { ".weft.internal" };
        let line = format!("dig +short +time=1 @10.47.0.1 {name}{zone}");
        let answer = self.host().run(&Vec::from_iter(line.split(' '))).stdout;
        answer.lines().next().unwrap_or("0.0.0.0").to_owned()
    }

    fn curl(&self, to: &str, port: u16, rest: &str) -> Out {
        let to = match self.client.kind() {
            Kind::Run | Kind::Docker | Kind::Lan | Kind::Device => to.to_owned(),
            _ => self.resolve(to),
        };
        let line = format!("curl -gsSf --connect-timeout 1 -m 10 {to}:{port}{rest}");
        self.world.run(self.client, &line)
    }

    /// The name of the server that answers.
    fn get(&self, to: &str) -> Result<String, String> {
        let page = self.curl(to, self.port(), "");
        expect(page.is_ok(), page.stderr.trim())?;
        Ok(page.stdout.split(' ').next().unwrap_or_default().to_owned())
    }

    fn why(&self, to: &str, port: u16) -> Out {
        let machine = self.world.machine(self.client);
        let is_outside = !matches!(self.client.kind(), Kind::Run | Kind::Docker | Kind::Host);
        let from = match self.cell.feature {
            Feature::Published6 if is_outside && port != 80 => machine.v6().to_string(),
            Feature::Published4 if is_outside && port != 80 => machine.v4().to_string(),
            _ if self.client.kind() == Kind::Outsider => machine.v4().to_string(),
            _ => self.client.name(),
        };
        weft(self.host(), &format!("why {from} {to}:{port}"))
    }

    /// Checks that real packets and `weft why` have this result.
    fn connects(&self, works: bool) -> Verdict {
        let to = self.destination();
        let answer = self.get(&to);
        let wanted = match self.cell.feature {
            Feature::Drain => "spare".to_owned(),
            _ => self.server.name(),
        };
        expect(
            answer.as_ref().ok() == works.then_some(&wanted),
            format!("{to}: {answer:?}"),
        )?;

        let why = self.why(&to, self.port());
        let blames_others = why.stdout.contains("restored");
        expect(why.is_ok() == works && !blames_others, why)
    }

    /// Whether the server admits the client by itself, as a host admits its own containers.
    fn needs_no_rule(&self) -> bool {
        let is_near = self.cell.client.site == self.cell.server.site;
        (self.server.kind() == Kind::Host && is_near)
            || self
                .world
                .admitted(self.server)
                .contains(&self.client.name())
    }

    fn reaches_right_server(&self) -> Verdict {
        let pool = match self.cell.feature {
            Feature::HealthCheck => Some(format!("{}-pool", self.service())),
            Feature::Drain => Some(self.service()),
            _ => None,
        };
        for to in pool.iter().flat_map(|pool| [pool; 6]) {
            let server = self.get(to)?;
            expect(server == "spare", format!("{server} answers for {to}"))?;
        }
        self.connects(true)
    }

    fn is_suggested(&self) -> Verdict {
        self.get(&self.destination())?;
        if self.needs_no_rule() {
            return Ok(());
        }

        let rule = format!("{} {}:80", self.client.name(), self.server_in_rules());
        says(&weft(&self.world.hub, "policy suggest default"), &rule)
    }

    /// Uses the virtual IP of a service that also has a published port.
    fn refusal_is_suggested(&self) -> Verdict {
        if self.needs_no_rule() {
            return Ok(());
        }

        let service = format!("{}-public", self.service());
        self.curl(&service, REFUSED_PORT, "");
        let suggested = weft(&self.world.hub, "policy suggest default");
        let client = self.client.name();
        let has_rule = |server| says(&suggested, &format!("{client} {server}:{REFUSED_PORT}"));
        has_rule(service).or(has_rule(self.server.name()))
    }

    fn closed_port_is_named(&self) -> Verdict {
        self.connects(true)?;

        let to = self.destination();
        let page = self.curl(&to, 82, "");
        let why = self.why(&to, 82);
        expect(!page.is_ok() && !why.is_ok(), format!("{page} {why}"))
    }

    fn flow_is_shown(&self) -> Verdict {
        let address = self.world.address(self.server);
        let log = format!("flow-{}", self.cell.number);
        let _open = self.world.hold(self.client, &address, &log);

        let server = match self.server.kind() {
            Kind::Outsider => address,
            _ => self.server.name(),
        };
        let client = self.client.name();
        eventually(self.world, || {
            for command in ["flows", "top --count 1 --every 500ms"] {
                let output = weft(self.host(), command);
                let mut lines = output.stdout.lines();
                let is_shown = lines.any(|line| line.contains(&client) && line.contains(&server));
                expect(is_shown, &output)?;
            }
            Ok(())
        })
    }

    fn download(&self) -> Verdict {
        let page = self.curl(&self.destination(), 80, "/bytes/1500000 -o /dev/null");
        expect(page.is_ok(), page)
    }

    fn download_is_limited(&self) -> Verdict {
        let start = Instant::now();
        self.download()?;
        let took = start.elapsed();
        expect(
            took > MIN_LIMITED_DOWNLOAD,
            format!("it took only {took:?}"),
        )
    }

    fn exception_is_explained(&self) -> Verdict {
        let exception = self.cell.exception().unwrap();
        let address = self.world.address(self.server);
        match exception {
            Exception::TargetAsClient | Exception::OutsiderAsClient => {
                let spare = self.world.spare.ip().to_string();
                self.is_refused(&spare, exception.in_manual())
            }
            Exception::LanAsServer
                if !self.client.kind().is_target() && self.client.kind() != Kind::Outsider =>
            {
                self.is_refused(&address, exception.in_manual())
            }
            Exception::LanAsServer => self.is_refused(&address, "only"),
            Exception::LanToHost => self.is_refused(&address, exception.in_manual()),
            // The machine's own packets don't pass through weft.
            Exception::BeyondCluster => says(&self.why(&address, 80), exception.in_manual()),
            Exception::NoBackend => {
                let name = self.server.name();
                let service = format!("none{}", self.cell.number);
                weft(
                    &self.world.hub,
                    &format!("service create {service} --port 80 --select party={name}"),
                );
                says(
                    &weft(&self.world.hub, &format!("why spare {service}:80 --json")),
                    "no-backend",
                )
            }
            Exception::HostNeedsNoRule => {
                let why = self.why(&self.world.spare.ip().to_string(), 80);
                expect(why.is_ok(), why)
            }
            Exception::NoLimit if self.server.kind().is_target() => {
                let line = "attach --outside 192.168.77.9 --name x --limit-egress 1mbit";
                says(
                    &weft(self.host(), line),
                    "only containers and WireGuard devices have limits",
                )
            }
            // No command sets a limit for them.
            Exception::NoLimit => self.download(),
            Exception::OtherIpVersion => {
                let why = self.why(&self.destination(), self.port());
                expect(self.get(&self.destination()).is_err() && !why.is_ok(), &why)?;
                says(&why, "IPv6")
            }
        }
    }

    fn is_refused(&self, address: &str, reason: &str) -> Verdict {
        let page = self.curl(address, 80, "");
        let why = self.why(address, 80);
        expect(!page.is_ok() && !why.is_ok(), format!("{page} {why}"))?;
        says(&why, reason)
    }
}
