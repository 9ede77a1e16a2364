//! Generates containers with their networks and ports, and the firewalls of two hosts.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

/// Distance from a published port to the plain server that the firewall treats alike.
pub(super) const TO_PLAIN: u16 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Network {
    /// A network of weft with this name.
    Weft(&'static str),
    Internal,
    /// A bridge with this name.
    Bridge(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Unpublished,
    Published,
    OnLoopback,
    /// A service has it.
    OfService,
}

/// A container with servers at ports 80 and 90. Only the first one can be published.
#[derive(Debug)]
pub(super) struct App {
    pub(super) name: String,
    pub(super) host: usize,
    pub(super) network: Network,
    pub(super) kind: Port,
    pub(super) port: u16,
}

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) apps: Vec<App>,
    /// Rules of iptables before each host's default drop. `NEIGHBOUR` stands for that client.
    pub(super) firewalls: [Option<Vec<String>>; 2],
}

impl Network {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Weft(name) | Self::Bridge(name) => name,
            Self::Internal => "back",
        }
    }

    pub(super) fn is_bridge(self) -> bool {
        matches!(self, Self::Bridge(_))
    }
}

impl Layout {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let any_bridge = Network::Bridge(["bridge", "legacy"].choose(&mut rng).unwrap());
        let mut any = || Network::Weft(["shop", "blog"].choose(&mut rng).unwrap());
        let mut roles = vec![
            (any(), Port::Published),
            (any(), Port::OfService),
            (Network::Weft("shop"), Port::OnLoopback),
            (Network::Weft("blog"), Port::Unpublished),
            (Network::Internal, Port::Unpublished),
            (Network::Internal, Port::Unpublished),
            (any_bridge, Port::Unpublished),
            (Network::Bridge("legacy"), Port::Published),
        ];
        roles.shuffle(&mut rng);

        let apps = roles.into_iter().zip(1..).map(|((network, kind), nth)| {
            // A bridge ends at its host, and so does a port on loopback.
            let is_fixed = network.is_bridge()
                || kind == Port::OnLoopback
                || (network, kind) == (Network::Weft("blog"), Port::Unpublished);
            App {
                name: format!("app{nth}"),
                host: if is_fixed { 0 } else { rng.random_range(0..2) },
                network,
                kind,
                port: 8000 + nth,
            }
        });
        let apps = Vec::from_iter(apps);

        let allowed = apps.iter().find(|app| app.kind == Port::OfService).unwrap();
        let ports = format!("{},{}", allowed.port, allowed.port + TO_PLAIN);
        let mut rules = || {
            let all = [
                "-s NEIGHBOUR".to_owned(),
                format!("-p tcp -m multiport --dports {ports}"),
            ];
            Vec::from_iter(all.into_iter().filter(|_| rng.random()))
        };
        let firewalls = [
            Some(rules()).filter(|_| seed.is_multiple_of(2)),
            Some(rules()),
        ];
        Self { apps, firewalls }
    }
}
