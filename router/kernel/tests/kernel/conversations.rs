//! Connections of the host from before weft was started continue while weft runs and after it has
//! stopped.

use std::net::Ipv4Addr;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use crate::lab::{Container, Lab, on_a_host, run, sh};

/// A client behind the first network's router, with an address in the cluster's range.
const FAR: &str = "10.40.9.9";

/// A change on the host.
#[derive(Clone, Debug)]
enum Event {
    /// A new network with two machines and, in most cases, the host.
    Network {
        kind: Kind,
        addresses: Addresses,
        has_host: bool,
    },
    /// The administrator enables forwarding.
    Forward,
    /// Another program adds an ip rule.
    Rule,
    Up,
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A network card with a switch behind it.
    Card,
    /// A bridge on the host.
    Bridge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Addresses {
    /// Addresses outside the cluster's range.
    Elsewhere,
    /// Addresses in an unclaimed part of the range.
    Unclaimed,
    /// Addresses of one of the cluster's networks.
    Claimed,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let kind = prop_oneof![Just(Kind::Card), Just(Kind::Bridge)];
    let addresses = prop_oneof![
        Just(Addresses::Elsewhere),
        Just(Addresses::Unclaimed),
        Just(Addresses::Claimed)
    ];
    let network = (kind, addresses, prop::bool::weighted(0.8));
    let network = network.prop_map(|(kind, addresses, has_host)| Event::Network {
        kind,
        addresses,
        has_host,
    });
    let event = prop_oneof![
        4 => network,
        1 => Just(Event::Forward),
        1 => Just(Event::Rule),
        3 => Just(Event::Up),
        1 => Just(Event::Down),
    ];
    vec(event, 5..9)
}

struct Network {
    machines: [String; 2],
    addresses: Addresses,
    has_host: bool,
    number: u8,
}

impl Network {
    fn ip(&self, last: u8) -> Ipv4Addr {
        match self.addresses {
            Addresses::Elsewhere => [198, 18, self.number, last].into(),
            Addresses::Unclaimed => [10, 42, self.number, last].into(),
            Addresses::Claimed => [10, 32, 200 + self.number, last].into(),
        }
    }

    fn make(lab: &mut Lab, number: u8, kind: Kind, addresses: Addresses, has_host: bool) -> Self {
        let machines = [lab.namespace(), lab.namespace()];
        let network = Self {
            machines,
            addresses,
            has_host,
            number,
        };
        // The switch is a network namespace with a bridge in it.
        let switch = match kind {
            Kind::Card => lab.namespace(),
            Kind::Bridge => String::new(),
        };
        let at = |rest: &str| match kind {
            Kind::Card => sh(&format!("ip -n {switch} {rest}")),
            Kind::Bridge => sh(&format!("ip {rest}")),
        };
        let bridge = format!("br{number}");
        at(&format!("link add {bridge} type bridge"));
        at(&format!("link set {bridge} up"));
        for (machine, last) in network.machines.iter().zip([2, 3]) {
            let port = format!("p{number}x{last}");
            at(&format!(
                "link add {port} master {bridge} type veth peer name eth0 netns {machine}"
            ));
            at(&format!("link set {port} up"));
            sh(&format!(
                "ip -n {machine} addr add {}/24 dev eth0 && ip -n {machine} link set eth0 up \
                 && ip -n {machine} route add default via {}",
                network.ip(last),
                network.ip(1)
            ));
        }
        let device = match kind {
            Kind::Card => {
                let card = format!("card{number}");
                sh(&format!(
                    "ip link add {card} type veth peer name far netns {switch} && ip link set {card} up"
                ));
                at(&format!("link set far master {bridge} up"));
                card
            }
            Kind::Bridge => bridge,
        };
        if has_host {
            sh(&format!("ip addr add {}/24 dev {device}", network.ip(1)));
        }
        network
    }
}

/// Returns a command that sends requests until a reply arrives. The first ones on a new link may be
/// lost, because the kernel only sends packets a moment after the link is up.
fn ask(to: &str, seconds: u8) -> String {
    format!("ping -n -i0.2 -c1 -w{seconds} {to}")
}

fn speaks(from: &str, to: &str) -> bool {
    let ask = ask(to, 5);
    run(&format!("ip netns exec {from} {ask}")).status.success()
}

/// The host, with the state to preserve.
struct World<'a> {
    lab: &'a mut Lab,
    container: Container,
    networks: Vec<Network>,
    /// Whether the administrator has enabled forwarding.
    forwards: bool,
    is_up: bool,
}

impl World<'_> {
    fn happen(&mut self, event: &Event) {
        match *event {
            Event::Network {
                kind,
                addresses,
                has_host,
            } => self.connect(kind, addresses, has_host),
            Event::Forward => {
                sh("sysctl -qw net.ipv4.ip_forward=1");
                self.forwards = true;
            }
            Event::Rule => drop(run("ip rule add pref 7000 lookup main")),
            Event::Up if !self.is_up => {
                self.lab.come_back();
                self.lab.attach(&self.container).unwrap();
                self.is_up = true;
            }
            Event::Down if self.is_up => {
                assert!(self.lab.teardown().is_empty());
                self.lab.local.veths.clear();
                self.is_up = false;
            }
            Event::Up | Event::Down => {}
        }
        // Reconciles as the daemon does after every change.
        if self.is_up {
            self.lab.bring_up();
        }
    }

    fn connect(&mut self, kind: Kind, addresses: Addresses, has_host: bool) {
        let number = self.networks.len() as u8;
        let network = Network::make(self.lab, number, kind, addresses, has_host || number == 0);
        if number == 0 {
            let router = &network.machines[0];
            sh(&format!(
                "ip -n {router} link set lo up && ip -n {router} addr add {FAR}/32 dev lo \
                 && ip route add default via {}",
                network.ip(2)
            ));
        }
        self.networks.push(network);
    }

    fn reaches(&self, to: &str) -> bool {
        self.container.run(&ask(to, 5)).status.success()
    }

    fn check(&self) {
        for network in &self.networks {
            let [one, other] = &network.machines;
            let (host, there) = (network.ip(1).to_string(), network.ip(3).to_string());
            assert!(speaks(one, &there), "between machines, {there}");
            assert!(
                !network.has_host || speaks(other, &host),
                "with the host, {host}"
            );
            let is_outside = network.has_host && network.addresses != Addresses::Claimed;
            if self.is_up && is_outside {
                assert!(self.reaches(&there), "a container with {there}");
            }
        }
        let Some(first) = self.networks.first() else {
            return;
        };
        let host = first.ip(1).to_string();
        assert!(
            speaks(&first.machines[0], &format!("-I {FAR} {host}")),
            "from afar"
        );
        assert!(!self.is_up || self.reaches(FAR), "a container with {FAR}");
        let last = self.networks[1..].iter().rfind(|network| network.has_host);
        if let Some(last) = last {
            let to = last.ip(3).to_string();
            let (from, ask) = (
                &first.machines[1],
                ask(&to, if self.forwards { 5 } else { 1 }),
            );
            let through = run(&format!("ip netns exec {from} {ask}")).status.success();
            assert_eq!(through, self.forwards, "through the host to {to}");
        }
    }
}

proptest! {
    #![proptest_config(Config {
        cases: 4,
        rng_seed: RngSeed::Fixed(0x7765_6674),
        failure_persistence: None,
        max_shrink_iters: 20,
        ..Config::default()
    })]
    #[test]
    fn a_host_keeps_all_its_connections(events in events()) {
        on_a_host(|lab| {
            let container = lab.container([10, 32, 0, 2]);
            lab.teardown();
            let mut world = World {
                lab,
                container,
                networks: Vec::new(),
                forwards: false,
                is_up: false,
            };
            for event in &events {
                world.happen(event);
                world.check();
            }
        });
    }
}
