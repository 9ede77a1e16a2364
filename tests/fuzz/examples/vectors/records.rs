//! One record of every kind, alive and deleted, and one of every kind of the roster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU16;

use data_encoding::HEXLOWER;
use weft_core::catalog::{Catalog, Written};
use weft_core::crypto::Random;
use weft_core::record::Record;
use weft_core::roster::{Rights, Roster};
use weft_fuzz::scene::{NOON, address, identity, label};
use weft_fuzz::vectors::{Entry, read};
use weft_model::digest::sha256;
use weft_model::objects::{
    Application, Choice, Endpoint, EndpointKind, Grant, HealthCheck, Kind, Level, ManualName,
    Network, NetworkExtras, NetworkSettings, NodeInfo, Object, PendingRemoval, PolicyMode,
    PortReservation, Prefer, ProjectPart, ProjectService, PublicKey, PublishConflict, Rule,
    Service, ServicePort, ServiceSpec, ServiceState, Span, TokenUse, TokenUses, Vote, Voters,
    compose_network,
};
use weft_model::{AddressPlan, EndpointId, Generation, Proto, Secret};

use crate::disk::Played;

const VIP: Ipv4Addr = Ipv4Addr::new(10, 47, 0, 2);

fn catalog(number: u8, played: &Played) -> Catalog {
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &played.cluster);
    let plan = plan.expect("the default");
    Catalog::new(identity(number).id(), played.cluster, plan, Generation(9))
}

fn endpoint(number: u8, kind: EndpointKind) -> Object {
    let names = match kind {
        EndpointKind::Container => vec![label("web"), label("web-1")],
        EndpointKind::Host => Vec::new(),
    };
    Object::Endpoint(Endpoint {
        id: EndpointId([number; 8]),
        node: identity(1).id(),
        kind,
        names,
        network: label("default"),
        ip: Ipv4Addr::new(10, 32, 0, number),
        labels: [("tier".to_owned(), "front".to_owned())].into(),
        is_spare: false,
    })
}

fn service(target: u16) -> Object {
    Object::Service(shop(target).record())
}

/// The service with all fields that its record does not contain.
pub(crate) fn reported() -> Service {
    let mut reported = shop(8080);
    reported.spec.description = Some("the shop".to_owned());
    let check = "http:/ready=204".parse().expect("a check");
    reported.spec.health = Some(HealthCheck::new(check));
    let rtp = ServicePort::new(Proto::Udp, 10_000).times(10_001);
    reported.spec.ports.push(rtp.published(None, 10_000));
    reported.spec.choice = Some(Choice {
        affinity_secs: 600,
        prefer: Prefer::Near,
        weights: [(label("canary"), 3)].into(),
    });
    reported
}

fn shop(target: u16) -> Service {
    let http = ServicePort::new(Proto::Tcp, 80).to(target);
    let http = http.published(None, 8080);
    let http = http.published(Some(IpAddr::from([192, 0, 2, 1])), 80);
    let spec = ServiceSpec {
        selector: BTreeMap::from([("tier".to_owned(), "front".to_owned())]),
        ..ServiceSpec::new(label("shop"), vec![http, ServicePort::new(Proto::Udp, 53)])
    };
    spec.at(VIP)
}

/// Rules with every kind of selector and of ports.
pub(crate) fn rules() -> [(&'static str, Rule); 5] {
    [
        ("rule between names", "web", "db:5432"),
        ("rule between labels", "tier=front", "tier=cache"),
        ("rule of a network", "network=blue", "sip:10000-10100/udp"),
        ("rule for an outside name", "web", "api.example.com:443"),
        ("rule for addresses", "web", "[2001:db8::/32]:53/udp"),
    ]
    .map(|(name, from, to)| {
        let (from, to) = (
            from.parse().expect("a client"),
            to.parse().expect("servers"),
        );
        (name, Rule { from, to })
    })
}

pub(crate) fn qualified_rule() -> Rule {
    Rule {
        from: "shop/web".parse().expect("a client"),
        to: "shop/db:5432".parse().expect("servers"),
    }
}

/// A project with a service in every state.
fn project() -> ProjectPart {
    let states = [
        ServiceState::Unknown,
        ServiceState::Planned,
        ServiceState::Created,
        ServiceState::Running,
        ServiceState::Starting,
        ServiceState::Healthy,
        ServiceState::Unhealthy,
        ServiceState::Paused,
        ServiceState::Exited(137),
        ServiceState::Removed,
    ];
    let service = |(number, state)| ProjectService {
        name: format!("db-{number}"),
        aliases: vec![format!("sql-{number}")],
        state,
        has_volume: true,
    };
    ProjectPart {
        project: "shop".to_owned(),
        index: 0,
        networks: vec![compose_network("shop_default")],
        services: states.into_iter().enumerate().map(service).collect(),
    }
}

/// Reserved ports with every kind of holder.
fn reservations() -> [(&'static str, Object); 4] {
    let reserve = |port, holder| {
        Object::PortReservation(PortReservation {
            ports: Span::new(Proto::Udp, port, 2),
            addr: Some(address(1).ip()),
            holder,
        })
    };
    [
        (
            "ports of a project",
            reserve(50, Application::Project("shop".to_owned())),
        ),
        (
            "ports of containers",
            reserve(60, Application::Containers([label("web")].into())),
        ),
        (
            "ports of a service",
            reserve(70, Application::Service(label("shop"))),
        ),
        (
            "ports of a program",
            reserve(80, Application::Program("nginx".to_owned())),
        ),
    ]
}

/// The records in a version's `values.txt`. The tests that read this file state their fields.
fn added(values: &'static str) -> impl Iterator<Item = (&'static str, Object)> {
    let titles = values.lines().filter_map(|line| line.strip_prefix("# "));
    titles.zip(read(values)).filter_map(|(title, entry)| {
        let name = entry.name.strip_prefix("record ")?;
        let (kind, key) = name.split_once(' ').unwrap_or((name, ""));
        let kind = Kind(kind.parse().expect("a number"));
        let key = HEXLOWER.decode(key.as_bytes()).expect("a key");
        let decoded = Object::decode(kind, &identity(1).id(), &key, &entry.bytes());

        // A cluster has only one record with its secret.
        (kind != Kind::SECRET).then_some((title, decoded.expect("a value").0))
    })
}

fn objects() -> Vec<(&'static str, Object)> {
    let (one, two) = (identity(1).id(), identity(2).id());
    let mut objects = vec![
        (
            "node",
            Object::NodeInfo(NodeInfo {
                name: label("host-1"),
                host_addrs: vec![address(1).ip(), "2001:db8::1".parse().expect("an address")],
                underlay: vec![address(1), "[2001:db8::1]:6783".parse().expect("one")],
                tcp_port: NonZeroU16::new(443),
                caps: Level::OURS.to_bits(),
                started: Level::OURS,
            }),
        ),
        ("endpoint", endpoint(5, EndpointKind::Container)),
        ("endpoint of the host", endpoint(6, EndpointKind::Host)),
        (
            "grant",
            Object::Grant(Grant {
                start: u32::from(Ipv4Addr::new(10, 32, 128, 0)),
                last: u32::from(Ipv4Addr::new(10, 32, 255, 255)),
                to: two,
                version: 1,
                epoch: 0,
            }),
        ),
        ("service", service(8080)),
        (
            "name",
            Object::Name(ManualName {
                name: label("printer").into(),
                ip: IpAddr::from([198, 51, 100, 1]),
            }),
        ),
        (
            "network",
            Object::Network(Network {
                name: label("backend"),
                net: "10.33.0.0/20".parse().expect("a network"),
            }),
        ),
        (
            "conflict of a published port",
            Object::PublishConflict(PublishConflict {
                node: one,
                proto: Proto::Tcp,
                port: 8080,
                owner: "nginx (pid 812)".to_owned(),
            }),
        ),
        (
            "voters",
            Object::Voters(Voters {
                version: 2,
                base: 1,
                voters: vec![one, two],
                locked: vec![(u32::from(VIP), u32::from(VIP) + 255)],
            }),
        ),
        (
            "vote",
            Object::Vote(Vote {
                subject: two,
                seen: 2,
                gone: Some(2),
                upto: 17,
            }),
        ),
        (
            "vote by force",
            Object::Vote(Vote {
                subject: identity(3).id(),
                seen: 0,
                gone: Some(Vote::BY_FORCE),
                upto: 0,
            }),
        ),
        (
            "settings of a network",
            Object::NetworkExtras(NetworkExtras {
                name: label("default"),
                of: None,
                settings: NetworkSettings {
                    internal: false,
                    policy: PolicyMode::Watch,
                    multicast: false,
                    spelling: Default::default(),
                },
            }),
        ),
        ("secret", Object::Secret(Secret::new([5; 32]))),
        ("accepted secret", Object::AcceptedSecret([6; 8])),
        (
            "extended rule",
            Object::Rule(Rule {
                from: "tier=web,network=blue".parse().expect("a client"),
                to: "*.example.com:443".parse().expect("servers"),
            }),
        ),
        (
            "pending removal",
            Object::PendingRemoval(PendingRemoval {
                subject: two,
                is_forced: true,
                is_for_other: false,
            }),
        ),
        (
            "uses of invitations",
            Object::TokenUses(TokenUses {
                group: 1,
                tokens: vec![TokenUse {
                    id: [9; 8],
                    expiry: 1_800_000_000,
                    count: 2,
                }],
            }),
        ),
        ("revoked key", Object::RevokedKey(PublicKey([9; 32]))),
        ("part of a project", Object::ProjectPart(project())),
    ];
    objects.extend(reservations());
    objects.extend(added(include_str!("../../../vectors/0.6.0/values.txt")));
    objects.extend(added(include_str!("../../../vectors/0.7.0/values.txt")));
    objects.extend(rules().map(|(name, rule)| (name, Object::Rule(rule))));
    objects.push(("rule within a project", Object::Rule(qualified_rule())));
    objects
}

pub(crate) fn entries(played: &Played) -> Vec<Entry> {
    let mut own = catalog(1, played);
    let mut entries = Vec::new();
    let mut note = |name: &str, says: &dyn std::fmt::Debug, written: Written| {
        let record = written.records.last().expect("something was written");
        entries.push(Entry::new(name, says, record.bytes()));
        record.clone()
    };
    let (host, objects) = (identity(1), objects());
    let mut first = Vec::new();
    for (name, object) in &objects {
        let written = own.put(object, &host, NOON).expect("it fits");
        first.push(note(name, object, written));
    }
    let mut reported = reported();
    let written = own.put_service(&reported, &host, NOON).expect("it fits");
    note(
        "what else there is to say of the service",
        &reported.spec,
        written,
    );
    reported.spec.proxy_protocol = Some(true);
    let written = own.put_service(&reported, &host, NOON).expect("it fits");
    note(
        "the same of a service with the PROXY protocol",
        &reported.spec,
        written,
    );
    let printer = "printer".parse().expect("a name");
    let ips = [1, 2].map(|last| IpAddr::from([198, 51, 100, last]));
    let written = own.bind(&printer, &ips, &host, NOON).expect("it fits");
    note("further addresses of the name", &ips, written);
    let shop = first
        .into_iter()
        .find(|record| record.kind() == Kind::SERVICE);
    let shop = shop.expect("there is one");
    // Another host changes it: its record names the version it knew.
    let mut other = catalog(2, played);
    let roster = Roster::restore(played.cluster, &played.disk).expect("a member's disk");
    other.insert(&shop, &roster, NOON).expect("of a member");
    let changed = other.put(&service(9090), &identity(2), NOON);
    note(
        "service changed by another host",
        &service(9090),
        changed.expect("it fits"),
    );
    // Two versions of one object have one tombstone.
    let mut removed = BTreeSet::new();
    for (name, object) in &objects {
        let is_first = removed.insert((object.kind(), object.key()));
        if is_first && object.kind() != Kind::GRANT {
            let gone = own.remove(object.kind(), &object.key(), &host, NOON);
            note(
                &format!("{name}, gone"),
                &object.kind(),
                gone.expect("it fits"),
            );
        }
    }
    // Written automatically once there are enough tombstones.
    let checkpoint = (0u16..5000).find_map(|number| {
        let Object::Endpoint(mut endpoint) = endpoint(7, EndpointKind::Container) else {
            return None;
        };
        endpoint.id.0[..2].copy_from_slice(&number.to_be_bytes());
        let object = Object::Endpoint(endpoint);
        own.put(&object, &host, NOON).expect("it fits");
        let gone = own.remove(object.kind(), &object.key(), &host, NOON);
        let gone = gone.expect("it fits");
        let last = gone.records.last().map(Record::kind);
        (last == Some(Kind::CHECKPOINT)).then_some(gone)
    });
    note(
        "checkpoint",
        &"what went before is void",
        checkpoint.expect("it comes"),
    );
    entries
}

pub(crate) fn roster(played: &Played) -> Vec<Entry> {
    let host = |number| identity(number);
    let mut random = Random::from_seed([9; 32]);
    let (mut roster, _) = Roster::found(&host(1), label("one"), &mut random);
    let found = roster.records()[0].to_vec();
    let mut entries = vec![Entry::new(
        "roster found",
        "host 1 founds a cluster",
        &found,
    )];
    let mut note = |name: &str, says: &str, bytes: &[u8]| {
        entries.push(Entry::new(&format!("roster {name}"), says, bytes));
    };
    for number in 2..=4 {
        let (id, noise) = (host(number).id(), host(number).noise_public());
        let name = label(&format!("host-{number}"));
        let issued = roster.admit(&host(1), id, noise, name, Rights::ALL);
        let issued = issued.expect("a founder may");
        if number == 2 {
            note(
                "admit",
                "host 1 lets in host 2 with all rights",
                &issued.bytes,
            );
        }
    }
    let revoked = roster.revoke(&host(1), host(4).id(), 17).expect("it may");
    note(
        "revoke",
        "host 1 removes host 4, whose records up to 17 count",
        &revoked.bytes,
    );
    let revocation = sha256(&revoked.bytes);
    let approved = roster.approve(&host(2), revocation).expect("it may");
    note("approve", "host 2 agrees", &approved.bytes);
    let witnessed = roster.witness(&host(3), revocation).expect("it may");
    note(
        "witness",
        "host 3 heard of it while it counted",
        &witnessed.bytes,
    );
    // Records of the cluster itself, as stored by its members.
    let own = Roster::restore(played.cluster, &played.disk).expect("a member's disk");
    for (number, record) in own.records().into_iter().enumerate() {
        note(&format!("record {number}"), "of the cluster", record);
    }
    entries
}
