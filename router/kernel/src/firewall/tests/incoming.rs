//! The rules for incoming traffic, and the devices around them.

use weft_model::ports::exceptions::Defaults;
use weft_model::ports::firewall::Access::{Closed, Exception, Limited, Open, Unknown};
use weft_model::ports::firewall::Place;

use super::super::access::Firewall;
use super::super::bridges::{Bridges, named_by_docker};
use super::*;

const ONLY_LOCAL: &str = "INPUT -j mine; mine -m addrtype --dst-type LOCAL -j RETURN; mine -j DROP";

fn firewall(rules: &str) -> Firewall {
    Firewall {
        tables: [table("ACCEPT", rules)].into(),
        devices: uplink().into(),
        needs: publishing("10.47.0.2"),
        ..Firewall::default()
    }
}

fn place(count: u16) -> Place {
    Span::new(Proto::Tcp, 8080, count).at(None).into()
}

#[test]
fn a_verdict_is_certain_or_unknown() {
    for (rules, expected) in [
        ("INPUT --dport 8080 -j ACCEPT; INPUT -j DROP", Open),
        ("INPUT -s 192.0.2.7/32 -j DROP", Open),
        ("INPUT -i eth1 -j DROP", Open),
        (ONLY_LOCAL, Open),
        ("INPUT -i eth0 -j DROP", Closed),
        ("INPUT -d 198.51.100.1/32 --dport 8080 -j REJECT", Closed),
        ("INPUT --match-set bans src -j DROP; INPUT -j DROP", Closed),
        ("FORWARD --dport 80 -j DROP", Closed),
        ("INPUT ! -s 192.0.2.0/24 --dport 8080 -j DROP", Limited),
        (
            "INPUT --match-set staff src -j ACCEPT; INPUT -j DROP",
            Unknown,
        ),
        ("INPUT --match-set bans src -j DROP", Unknown),
        ("INPUT -j NFQUEUE", Unknown),
    ] {
        let found = firewall(rules).of_published(&BootFiles::default(), true);
        let access = found.first().map_or(Open, |one| one.verdict.main());
        assert_eq!(access, expected, "{rules}");
    }
}

#[test]
fn an_exception_always_shows_because_it_also_voids_bans() {
    for rules in ["INPUT -j DROP", ONLY_LOCAL] {
        let mut firewall = firewall(rules);
        firewall.needs.published[0].input = Input::Excepted;
        let found = firewall.of_published(&BootFiles::default(), true);
        assert_eq!(found.first().map(|one| one.verdict.main()), Some(Exception));
    }
}

#[test]
fn advice_covers_the_closed_part_of_a_range() {
    let firewall = firewall("INPUT --dport 8080 -j ACCEPT; INPUT -j DROP");
    let found = firewall.of_new(&[place(10)], &BootFiles::default());
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].verdict.summary(), "closed for IPv4");
    assert_eq!(
        found[0].verdict.allow.as_deref(),
        Some("iptables -I INPUT 2 -p tcp --dport 8081:8089 -j ACCEPT")
    );
}

#[test]
fn only_a_default_leads_to_an_exception_and_only_a_rule_for_the_port_ends_it() {
    let numbers = |all: Vec<Span>| all.iter().map(Span::numbers).collect::<Vec<_>>().join(" ");
    for (rules, by_default, denied) in [
        ("INPUT -j DROP", "8080-8082", ""),
        (
            "INPUT --dport 8081 -j ACCEPT; INPUT -j DROP",
            "8080 8082",
            "",
        ),
        (
            "INPUT --dport 8082 -j DROP; INPUT -j DROP",
            "8080-8081",
            "8082",
        ),
        (
            "INPUT -s 192.0.2.0/24 --dport 8080 -j ACCEPT; INPUT -j DROP",
            "8080-8082",
            "",
        ),
        (
            "INPUT -s 192.0.2.7/32 --dport 8080 -j DROP; INPUT -j DROP",
            "8080-8082",
            "",
        ),
        ("INPUT ! -s 192.0.2.0/24 --dport 8080 -j DROP", "", "8080"),
        ("INPUT --match-set bans src -j DROP", "", ""),
        (ONLY_LOCAL, "", ""),
    ] {
        let firewall = firewall(rules);
        let found = [
            firewall.closed_by_default(place(3)),
            firewall.denied(place(3)),
        ];
        assert_eq!(found.map(numbers), [by_default, denied], "{rules}");
    }
}

#[test]
fn copies_get_a_rule_before_all_others_only_if_one_can_drop_them() {
    for (rules, is_needed) in [
        ("-A OUTPUT -o lo -j ACCEPT\n-A OUTPUT -j DROP", true),
        ("-A OUTPUT -m owner --uid-owner 7 -j DROP", true),
        ("-A OUTPUT --ctstate INVALID -j DROP", false),
        ("-A OUTPUT -o eth0 -j DROP", false),
    ] {
        let table = Table {
            is_legacy: false,
            ..saved::parse(TableFamily::Ip, &format!(":OUTPUT ACCEPT\n{rules}"))
        };
        let mut openings = Openings::default();
        openings.admit_copies(&table);
        let next = openings.wanted.first().map(|(at, _)| at.rule);
        assert_eq!(next, is_needed.then_some(Some(1)), "{rules}");
    }
}

#[test]
fn only_an_engine_s_own_bridges_count_as_containers() {
    let names = "eth0 br-lan br-1f2e3d4c5b6a podman1 shop lxcbr0";
    let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
    let rules = "FORWARD -o shop -j DOCKER; DOCKER ! -i eth0 -o eth0 -j DROP; \
                 DOCKER-USER -o lxcbr0 -j DROP";
    let found = Bridges::of(&names, &named_by_docker(&[table("DROP", rules)]), &uplink());

    let all = [found.of_engines, found.of_docker, found.others];
    assert_eq!(
        all.map(|names| Vec::from_iter(names).join(" ")),
        ["br-1f2e3d4c5b6a docker0 podman1", "docker0 shop", "br-lan"]
    );
}
