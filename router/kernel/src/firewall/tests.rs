mod incoming;

use weft_model::Proto;
use weft_model::objects::Span;
use weft_model::warning::Classified;

use super::advice::BootFiles;
use super::diagnosis::{Diagnosis, FirewallReport};
use super::evaluate::Checks;
use super::needs::{Device, Forwarded, Input, Needs};
use super::openings::Openings;
use super::published::Protection;
use super::table::{Table, TableFamily};
use super::*;
use crate::warning::KernelWarning;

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
        is_loopback: false,
        addresses: vec![
            "198.51.100.1/24".parse().unwrap(),
            "2001:db8::1/64".parse().unwrap(),
        ],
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
        address: None,
        vip: vip.parse().unwrap(),
        vip_port: 8080,
        target: 80,
        input: Input::Judged,
    };
    Needs {
        forwards: true,
        changes_packets: true,
        published: vec![port],
        ranges: ["10.32.0.0/12", "fd00::/64"].map(|net| net.parse().unwrap()),
        ..Needs::default()
    }
}

#[test]
fn packets_are_renumbered_only_for_rules_that_need_it() {
    for (rule, expected) in [
        ("--dport 80 -j DROP", true),
        ("--dport 8080 -j ACCEPT", true),
        ("--dport 8080 -j DROP", true),
        ("--dport 443 -j DROP", false),
        ("-o docker0 --dport 80 -j ACCEPT", false),
        ("-i eth0 -d 10.32.0.0/12 -s 192.0.2.7/32 -j DROP", false),
        ("-i eth1 -m set --match-set ports dst -j DROP", true),
        ("-m set ! --match-set ports dst -j DROP", true),
        ("-o docker0 -m set --match-set ports dst -j DROP", false),
        ("--dport 443 -m set --match-set bans src -j DROP", false),
    ] {
        let table = table("ACCEPT", &format!("FORWARD -p tcp {rule}"));
        let protection = Protection::of(&[table], &publishing("10.47.0.2"), &uplink());
        assert_eq!(!protection.renumbered.is_empty(), expected, "{rule}");
    }
}

fn report(table: Table) -> FirewallReport {
    diagnose(table, &publishing("10.47.0.2"), &uplink(), "")
}

/// `saved` is the text of `/etc/iptables/rules.v4`.
fn diagnose(table: Table, needs: &Needs, devices: &[Device], saved: &str) -> FirewallReport {
    let tables = [table];
    let files = BootFiles(vec![("/etc/iptables/rules.v4", saved.to_owned())]);
    let mut diagnosis = Diagnosis::new(&tables, devices, &files);
    diagnosis.check(needs);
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
            .contains("then save the firewall's rules")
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

#[test]
fn advice_for_ufw_names_the_cluster_and_the_container_s_port() {
    let rules = "ufw-user-forward -s 192.0.2.7/32 -j DROP; FORWARD -i eth0 --ctstate NEW -j DROP";
    assert_eq!(
        report(table("ACCEPT", rules)).warnings[0]
            .remedy()
            .unwrap()
            .to_string(),
        "ufw route allow from 192.0.2.0/24 to 10.32.0.0/12 port 80 proto tcp"
    );
}

#[test]
fn advice_follows_the_bans_and_saves_no_rule_number() {
    let table = Table {
        is_legacy: true,
        ..table("ACCEPT", "FORWARD -j mine; FORWARD -i eth+ -j DROP")
    };
    let saved = "*filter\n:FORWARD ACCEPT\n-A FORWARD -i eth+ -j DROP\nCOMMIT\n";
    let found = diagnose(table, &publishing("10.47.0.2"), &uplink(), saved);
    let rule = "-o weft0 -m conntrack --ctdir REPLY -j ACCEPT";
    assert_eq!(
        found.warnings[0].remedy().unwrap().to_string(),
        format!(
            "iptables-legacy -I FORWARD 2 {rule} && sed -i '/^[*]filter/,/^COMMIT/\
             s|^-A FORWARD -i eth. -j DROP$|-A FORWARD {rule}\\n&|' /etc/iptables/rules.v4"
        )
    );
}

#[test]
fn drops_for_both_numbers_of_a_port_apply() {
    let others = Ranges::of_net("192.0.2.7/32".parse().unwrap()).complement();
    let ban = "FORWARD -s 192.0.2.7/32 --dport 8080 -j DROP";
    let accept = "FORWARD --dport 80 -j ACCEPT";
    for (rules, expected) in [
        (format!("{accept}; FORWARD --dport 0:32767 -j DROP"), None),
        (format!("{ban}; {accept}; FORWARD -j DROP"), Some(&others)),
        (
            format!("FORWARD --match-set bans src --dport 80 -j DROP; {ban}"),
            Some(&others),
        ),
        (
            "FORWARD -i eth0 --dport 8080 -j DROP".to_owned(),
            Some(&Ranges::default()),
        ),
    ] {
        let found = Protection::of(
            &[table("ACCEPT", &rules)],
            &publishing("10.47.0.2"),
            &uplink(),
        );
        assert_eq!(found.renumbered.len(), 1, "{rules}");
        let clients = found.forward.first().map(|first| &first.limits[0].clients);
        assert_eq!(clients, expected, "{rules}");
    }
}

#[test]
fn a_ban_that_renumbering_voids_is_a_warning() {
    for (ports, count) in [("8080", 1), ("80,8080", 0), ("80", 0)] {
        let rule = format!("FORWARD --match-set bans src --dports {ports} -j DROP");
        assert_eq!(
            report(table("ACCEPT", &rule)).warnings.len(),
            count,
            "{ports}"
        );
    }
}

fn table6(rules: &str) -> Table {
    Table {
        family: TableFamily::Ip6,
        ..table("ACCEPT", rules)
    }
}

#[test]
fn no_accept_for_containers_is_put_into_a_shared_drop() {
    let callers = "FORWARD -d 192.0.2.7/32 -j mine; FORWARD -j mine";
    for (first, expected) in [
        ("-j LOG", "Outgoing FORWARD 2, Replies FORWARD 2"),
        ("-p tcp -j REJECT", "Outgoing FORWARD 2, Replies FORWARD 2"),
        (
            "-p udp --dport 137:139 -j DROP",
            "Outgoing FORWARD 2, Replies FORWARD 2",
        ),
        (
            "-m addrtype --dst-type BROADCAST -j DROP",
            "Outgoing FORWARD 2, Replies FORWARD 2",
        ),
        // Each of the two places would void one of the rules for an address.
        ("-d 192.0.2.8/32 -j DROP; mine -p tcp -j ACCEPT", ""),
    ] {
        let table = table("ACCEPT", &format!("{callers}; mine {first}; mine -j DROP"));
        assert_eq!(wanted(&table), expected, "{first}");
        let is_opened = Openings::of(&table, &[], &uplink()).shared.is_empty();
        assert_eq!(is_opened, expected.contains("Outgoing"));
    }
}

#[test]
fn neither_advice_nor_replies_void_a_ban_through_a_shared_chain() {
    let rules = "FORWARD -s 192.0.2.7/32 -j mine; FORWARD -i eth0 -j mine; \
                 mine -s 192.0.2.8/32 -j DROP; mine -p udp -j ACCEPT; mine -j DROP";
    let table = table("ACCEPT", rules);
    assert_eq!(wanted(&table), "");

    let report = diagnose(table, &publishing("10.47.0.2"), &uplink(), "");
    let texts: Vec<_> = report.warnings.iter().map(ToString::to_string).collect();
    let report = texts.join("\n");
    assert!(report.contains("-I FORWARD 2"), "{report}");
    assert!(!report.contains("mine"), "{report}");
}

#[test]
fn closed_ipv6_is_a_warning_on_a_host_without_ipv4() {
    let warnings = |devices: &[Device]| {
        diagnose(
            table6("FORWARD --ctstate NEW -i eth0 -j DROP"),
            &publishing("fd00::1"),
            devices,
            "",
        )
        .warnings
    };
    let mut devices = uplink();
    assert_eq!(warnings(&devices), []);
    devices[0].addresses.remove(0);
    assert_eq!(warnings(&devices).len(), 1);
}

#[test]
fn closed_node_ports_are_a_note() {
    let needs = Needs {
        has_node_ports: true,
        published: Vec::new(),
        ..publishing("10.47.0.2")
    };
    let table = Table {
        family: TableFamily::Inet,
        ..table(
            "DROP",
            "FORWARD -i weft0 -j ACCEPT; FORWARD --ctdir REPLY -j ACCEPT",
        )
    };
    let allow = diagnose(table, &needs, &uplink(), "").notes[0]
        .remedy()
        .unwrap()
        .to_string();
    assert!(
        allow.starts_with("nft add rule") && allow.contains("30000-32767"),
        "{allow}"
    );
}

#[test]
fn only_source_nat_makes_a_network_masqueraded() {
    let mut rules = table6("FORWARD -s fd07::/64 -j mine; mine -j ACCEPT").rules;
    assert!(rules.masqueraded("FORWARD").is_empty());
    rules.chains.get_mut("mine").unwrap()[0].expressions =
        vec![Expression::Verdict(Verdict::SourceNat)];
    assert_eq!(
        rules.masqueraded("FORWARD"),
        Ranges::of_net("fd07::/64".parse().unwrap())
    );
}

#[test]
fn weft_applies_docker_user_of_iptables_legacy_until_docker_links_it() {
    let list = "DOCKER-USER -s 192.0.2.0/24 -j RETURN; DOCKER-USER -i eth0 --dport 80 -j DROP";
    let clients = |rules: &str, is_legacy| {
        let tables = [Table {
            is_legacy,
            ..table("ACCEPT", rules)
        }];
        let found = Protection::of(&tables, &publishing("10.47.0.2"), &uplink());
        found
            .docker_user
            .first()
            .map(|first| first.limits[0].clients.clone())
    };

    let office = Ranges::of_net("192.0.2.0/24".parse().unwrap());
    assert_eq!(clients(list, true), Some(office));
    assert_eq!(clients(list, false), None);
    assert_eq!(
        clients(&format!("FORWARD -j DOCKER-USER; {list}"), true),
        None
    );
}

#[test]
fn a_drop_that_names_only_a_bridge_is_a_note() {
    let [uplink] = uplink();
    let bridge = Device {
        name: "br-1f2e3d4c5b6a".to_owned(),
        addresses: vec!["172.18.0.1/16".parse().unwrap()],
        ..Device::default()
    };
    let devices = [uplink, bridge];
    let of_docker = "FORWARD -j DOCKER-USER; FORWARD -j DOCKER; FORWARD -o weft0 -j ACCEPT; \
                     DOCKER ! -i docker0 -o docker0 -j DROP";
    let list = "! -s 192.0.2.0/24 -j DROP";

    for (rules, expected) in [
        (format!("-o docker0 {list}"), "docker0"),
        (format!("-o docker0 --dport 80 {list}"), "docker0"),
        (format!("-o br-+ {list}"), "br-1f2e3d4c5b6a"),
        (format!("-d 172.18.0.0/16 {list}"), "br-1f2e3d4c5b6a"),
        (
            "-o docker0 --match-set bans src -j DROP".to_owned(),
            "docker0",
        ),
        (format!("-o docker0 --dport 443 {list}"), ""),
        (
            format!("-o docker0 {list}; DOCKER-USER -o weft0 {list}"),
            "",
        ),
        (format!("-i eth0 {list}"), ""),
        ("-i docker0 -j DROP".to_owned(), ""),
    ] {
        let table = table("DROP", &format!("{of_docker}; DOCKER-USER {rules}"));
        let notes = diagnose(table, &publishing("10.47.0.2"), &devices, "").notes;
        let bridges = notes.iter().filter_map(|note| match note {
            KernelWarning::BridgeRuleSkipped { bridge, .. } => Some(bridge.as_str()),
            _ => None,
        });
        assert_eq!(bridges.collect::<String>(), expected, "{rules}");
    }
}
