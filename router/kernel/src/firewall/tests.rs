use weft_model::Proto;
use weft_model::objects::Span;

use super::advice::BootFiles;
use super::diagnosis::{Diagnosis, FirewallReport};
use super::evaluate::Checks;
use super::needs::{Device, Forwarded, Needs};
use super::openings::Openings;
use super::published::Protection;
use super::table::{Table, TableFamily};
use super::*;

/// Parses iptables rules that are separated by semicolons. `policy` is that of `FORWARD`.
fn table(policy: &str, rules: &str) -> Table {
    let chains = format!(":FORWARD {policy}\n:INPUT ACCEPT\n:DOCKER-USER -\n:DOCKER -\n:mine -");
    let text = format!("{chains}\n-A {}", rules.replace("; ", "\n-A "));
    Table {
        is_legacy: false,
        ..saved::parse(TableFamily::Ip, &text)
    }
}

fn uplink() -> [Device; 1] {
    [Device {
        name: "eth0".to_owned(),
        index: 2,
        is_uplink: true,
        addresses: vec!["2001:db8::1/64".parse().unwrap()],
    }]
}

/// Returns weft's rules, each with its chain and the number of the next rule, or 0 at the end.
fn wanted(table: &Table) -> String {
    let rules = Openings::of(table, &[], &uplink()).wanted.into_iter();
    let rules = rules.map(|(at, kind)| format!("{kind:?} {} {}", at.chain, at.rule.unwrap_or(0)));
    rules.collect::<Vec<_>>().join(", ")
}

const AT_POLICY: &str = "Outgoing FORWARD 0, Incoming FORWARD 0";

#[test]
fn incoming_connections_pass_only_the_drop_that_docker_bypasses() {
    assert_eq!(wanted(&table("ACCEPT", "")), "");
    assert_eq!(wanted(&table("DROP", "")), AT_POLICY);
    for (rules, expected) in [
        (
            "FORWARD -j DOCKER; FORWARD -j REJECT",
            "Outgoing FORWARD 2, Incoming FORWARD 2",
        ),
        (
            "FORWARD -j REJECT; FORWARD -j DOCKER",
            "Outgoing FORWARD 1, Replies FORWARD 1",
        ),
        (
            "FORWARD -j mine; mine -j DROP",
            "Outgoing mine 1, Replies mine 1",
        ),
        ("FORWARD -i eth+ -j DROP", "Replies FORWARD 1"),
        ("FORWARD -i eth1 -j DROP", ""),
        (
            "FORWARD -j DOCKER-USER; DOCKER-USER -i eth0 -j DROP",
            "Replies DOCKER-USER 1",
        ),
        (
            "DOCKER-USER -s 192.0.2.7/32 -j DROP",
            "DockerUser FORWARD 0",
        ),
    ] {
        assert_eq!(wanted(&table("ACCEPT", rules)), expected, "{rules}");
    }

    let other = Table {
        family: TableFamily::Inet,
        ..table("DROP", "")
    };
    assert_eq!(wanted(&other), "Outgoing FORWARD 0, Replies FORWARD 0");
}

#[test]
fn rules_that_drop_only_some_packets_are_left_alone() {
    for rules in [
        "FORWARD -s 192.0.2.0/24 -j DROP; FORWARD -p tcp -j ACCEPT",
        "FORWARD -m mark --mark 1 -j mine; mine -j DROP",
        "FORWARD --ctstate INVALID -j DROP",
        "FORWARD --ctstate NEW -j mine; mine --mark 1 -j RETURN; mine -j DROP",
    ] {
        assert_eq!(wanted(&table("ACCEPT", rules)), "", "{rules}");
        assert_eq!(wanted(&table("DROP", rules)), AT_POLICY, "{rules}");
    }
}

#[test]
fn a_list_of_clients_for_weft0_stays_and_lets_replies_pass() {
    for (policy, rules, expected) in [
        ("DROP", "FORWARD -o weft0 -j ACCEPT", "Outgoing FORWARD 0"),
        (
            "DROP",
            "FORWARD -i eth0 -o weft0 -s 192.0.2.0/24 -j ACCEPT",
            "Outgoing FORWARD 0, Replies FORWARD 0",
        ),
        (
            "DROP",
            "FORWARD -o weft0 -j mine; mine -p tcp -j ACCEPT; mine -j DROP",
            "Outgoing FORWARD 0, Replies mine 2",
        ),
        (
            "ACCEPT",
            "FORWARD -j mine; mine -i eth0 -o weft0 ! -s 192.0.2.0/24 -j DROP",
            "Replies mine 1",
        ),
        (
            "ACCEPT",
            "FORWARD -s 192.0.2.0/24 -j ACCEPT; FORWARD -o weft0 -j DROP",
            "Replies FORWARD 2",
        ),
    ] {
        let table = table(policy, rules);
        assert_eq!(wanted(&table), expected, "{rules}");
        assert!(Openings::of(&table, &[], &uplink()).deliberate.is_empty());
    }
}

#[test]
fn a_drop_of_all_packets_to_weft0_is_deliberate() {
    let found = Openings::of(&table("ACCEPT", "FORWARD -o weft0 -j DROP"), &[], &uplink());
    assert!(found.wanted.is_empty());
    assert_eq!(found.deliberate.first().unwrap().rule, Some(1));
}

#[test]
fn weft_s_rules_stay_only_directly_before_their_drop() {
    let is_complete = |policy, rules: &str| {
        let mut table = table(policy, rules);
        for rule in table.rules.chains.values_mut().flatten() {
            rule.comment = Some(RULE_COMMENT.to_owned());
        }
        Openings::of(&table, &[], &uplink()).are_in(&table)
    };

    let pair = "FORWARD -i weft0 -j ACCEPT; FORWARD -o weft0 -j ACCEPT";
    assert!(is_complete("DROP", pair));
    assert!(!is_complete("ACCEPT", pair));
    assert!(!is_complete("DROP", "FORWARD -i weft0 -j ACCEPT"));
    assert!(!is_complete("DROP", &format!("{pair}; {pair}")));
    assert!(!is_complete(
        "DROP",
        &format!("{pair}; FORWARD -s 192.0.2.7/32 -j DROP")
    ));
}

#[test]
fn loops_of_chains_end_the_evaluation() {
    assert_eq!(wanted(&table("DROP", "FORWARD -j FORWARD")), AT_POLICY);
}

/// Whether a rule that looks the port up in these elements accepts it.
fn is_accepted(elements: &[(u16, bool)], is_verdict_map: bool, port: u16) -> bool {
    let mut table = table("DROP", "FORWARD -j ACCEPT");
    let elements = elements.iter().map(|(port, is_end)| Element {
        key: port.to_be_bytes().to_vec(),
        is_end: *is_end,
        verdict: is_verdict_map.then_some(Verdict::Accept),
    });
    table
        .rules
        .sets
        .insert("ports".to_owned(), elements.collect());

    let look_up = [
        Expression::Load {
            to: REGISTER,
            field: Field::Port,
        },
        Expression::LookUp {
            register: REGISTER,
            set: "ports".to_owned(),
            is_negated: false,
            is_verdict_map,
        },
    ];
    let rule = &mut table.rules.chains.get_mut("FORWARD").unwrap()[0];
    rule.expressions
        .splice(..usize::from(is_verdict_map), look_up);

    let packet = Packet {
        port: Some((17, port)),
        ..Packet::default()
    };
    !table
        .rules
        .fate(&table.bases[0], &packet, Checks::Applied)
        .is_closed()
}

#[test]
fn ports_are_matched_in_sets_ranges_and_maps() {
    let single = [(80, false), (6783, false)];
    let range = [(0, true), (6000, false), (7000, true)];
    for is_map in [false, true] {
        assert!(is_accepted(&single, is_map, 6783));
        assert!(!is_accepted(&single, is_map, 6784));
        assert!(is_accepted(&range, is_map, 6999));
        assert!(!is_accepted(&range, is_map, 7000));
        assert!(!is_accepted(&range, is_map, 80));
    }
}

/// Returns the needs of `-p 8080:80`.
fn publishing(vip: &str) -> Needs {
    let port = Forwarded {
        published: Span::new(Proto::Tcp, 8080, 1),
        vip: vip.parse().unwrap(),
        vip_port: 8080,
        target: 80,
    };
    Needs {
        forwards: true,
        changes_packets: true,
        published: vec![port],
        ..Needs::default()
    }
}

#[test]
fn ipv6_clients_are_those_that_input_admits() {
    let office = Ranges::of_net("fd01::/64".parse().unwrap());
    for (rules, expected) in [
        ("INPUT -p tcp --dport 8080 -j ACCEPT; INPUT -j DROP", None),
        ("INPUT --match-set bans src -j DROP", None),
        ("INPUT -s fd01::/64 -j DROP", Some(office.complement())),
        (
            "INPUT -j mine; mine -s fd01::/64 -j RETURN; mine -j DROP",
            Some(office.clone()),
        ),
        (
            "INPUT -i eth0 -d 2001:db8::1/128 ! -s fd01::/64 -j DROP",
            Some(office),
        ),
        (
            "INPUT ! --match-set staff src -j DROP",
            Some(Ranges::default()),
        ),
        (
            "INPUT --mark 1 -j ACCEPT; INPUT -j DROP",
            Some(Ranges::default()),
        ),
    ] {
        let table = Table {
            family: TableFamily::Ip6,
            ..table("ACCEPT", rules)
        };
        let protection = Protection::of(&[table], &publishing("fd00::1"), &uplink());
        let clients = protection
            .entrances
            .first()
            .map(|first| first.limits[0].clients.clone());
        assert_eq!(clients, expected, "{rules}");
    }
}

#[test]
fn packets_are_renumbered_only_for_rules_that_need_it() {
    for (rule, expected) in [
        ("--dport 80 -j DROP", true),
        ("--dport 8080 -j ACCEPT", true),
        ("--dport 8080 -j DROP", false),
        ("--dport 443 -j DROP", false),
        ("-o docker0 --dport 80 -j ACCEPT", false),
    ] {
        let table = table("ACCEPT", &format!("FORWARD -p tcp {rule}"));
        let protection = Protection::of(&[table], &publishing("10.47.0.2"), &uplink());
        assert_eq!(!protection.renumbered.is_empty(), expected, "{rule}");
    }
}

fn report(table: Table) -> FirewallReport {
    let tables = [table];
    let devices = uplink();
    let files = BootFiles::default();
    let mut diagnosis = Diagnosis::new(&tables, &devices, &files);
    diagnosis.check(&publishing("10.47.0.2"), &Protection::default());
    diagnosis.report
}

#[test]
fn a_list_of_clients_is_a_note_and_a_closed_host_a_warning() {
    let closed = "FORWARD -i eth0 --ctstate NEW -j DROP";
    let found = report(table("ACCEPT", closed));
    assert_eq!((found.warnings.len(), found.notes.len()), (1, 0));
    assert!(
        found.warnings[0]
            .to_string()
            .contains("add it to the rules that load at boot")
    );

    let found = report(table(
        "ACCEPT",
        &format!("FORWARD -s 192.0.2.0/24 -j ACCEPT; {closed}"),
    ));
    assert_eq!((found.warnings.len(), found.notes.len()), (0, 1));
}

#[test]
fn advice_for_iptables_legacy_keeps_docker_user_in_force() {
    let table = table(
        "DROP",
        "FORWARD -j DOCKER-USER; DOCKER-USER -s 192.0.2.7/32 -j DROP",
    );
    let text = report(Table {
        is_legacy: true,
        ..table
    })
    .warnings[0]
        .to_string();
    assert!(
        text.contains("-A FORWARD -o weft0") && !text.contains("-I"),
        "{text}"
    );
}
