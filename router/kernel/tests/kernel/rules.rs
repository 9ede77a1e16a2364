//! The table `inet weft` is kept up to date with as few changes as possible.

use std::net::Ipv4Addr;

use weft_kernel::filter::{Guard, host_filter, netns_filter};
use weft_kernel::nft::{self, Where};
use weft_kernel::{KernelError, Rules};
use weft_model::nftables::{Policy, SetKind, Table};
use weft_model::objects::{Endpoint, EndpointKind, Service, ServicePort, ServiceSpec};
use weft_model::view::View;
use weft_model::{EndpointId, Label, Proto, rules};

use crate::lab::{Lab, eventually, on_a_host, sh};

fn chain() -> Table {
    let mut table = Table::default();
    let rules = rules!["ip daddr @test_hosts counter", "counter"];
    let hook = "filter hook input priority filter";
    table.base_chain("test_in", hook, Policy::Accept, rules);
    table
}

fn hosts(elements: &str) -> Table {
    let mut table = Table::default();
    table.set(
        "test_hosts",
        SetKind::Plain,
        "ipv4_addr",
        elements.split(", "),
    );
    table
}

/// Returns the table with the handle of each rule.
fn listed() -> String {
    sh("nft -a list table inet weft")
}

#[test]
fn saved_table_with_counted_connections_loads() {
    on_a_host(|lab| {
        let mut table = Table::default();
        let types = "ipv4_addr . inet_proto . inet_service";
        table.dynamic_set("test_sent", SetKind::Counting(16), types);
        let rules = rules!["update @test_sent {{ ip daddr . meta l4proto . th dport counter }}"];
        table.base_chain(
            "test_out",
            "filter hook output priority filter",
            Policy::Accept,
            rules,
        );
        Rules::default()
            .reconcile(Where::Host(&lab.host), &[&table])
            .unwrap();

        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.send_to(b"x", socket.local_addr().unwrap()).unwrap();
        sh(
            "saved=$(nft list table inet weft); nft delete table inet weft; echo \"$saved\" | nft -f -",
        );
        assert!(listed().contains("counter packets 1 "), "{}", listed());
    });
}

#[test]
fn removed_and_changed_rules_are_restored() {
    on_a_host(|lab| {
        let place = Where::Host(&lab.host);
        let mut rules = Rules::default();
        assert!(!rules.is_intact(place));
        let hosts = hosts("192.0.2.1");
        rules.reconcile(place, &[&hosts, &chain()]).unwrap();
        assert!(rules.is_intact(place));
        let handle = |text: &str| {
            let listed = listed();
            let line = listed.lines().find(|line| line.contains(text)).unwrap();
            line.rsplit(' ').next().unwrap().to_owned()
        };
        let whose = handle("@test_hosts counter");
        for damage in [
            "delete element inet weft test_hosts '{ 192.0.2.1 }'".to_owned(),
            "add element inet weft test_hosts '{ 192.0.2.9 }'".to_owned(),
            "flush ruleset".to_owned(),
            "flush table inet weft".to_owned(),
            format!("delete rule inet weft test_in handle {whose}"),
            "add rule inet weft test_in drop".to_owned(),
            "chain inet weft test_in '{ policy drop; }'".to_owned(),
            format!("replace rule inet weft test_in handle {whose} counter drop"),
            format!("replace rule inet weft test_in handle {whose} ip saddr @test_hosts counter"),
            "add table inet weft '{ flags dormant; }'".to_owned(),
        ] {
            let damage = damage.replace(&whose, &handle("@test_hosts counter"));
            sh(&format!("nft {damage}"));
            assert!(!rules.is_intact(place), "{damage}");
            rules.reconcile(place, &[&hosts, &chain()]).unwrap();
            assert!(rules.is_intact(place), "{damage}");
            let text = listed();
            let whole = text.contains("daddr @test_hosts") && text.contains("{ 192.0.2.1 }");
            assert!(
                whole && !text.contains("drop") && !text.contains("dormant"),
                "{text}"
            );
        }
        // Neither packets nor the tables of others count as changes.
        sh("ping -n -c1 -W2 127.0.0.1; nft add table inet other '{ flags dormant; }'");
        assert!(rules.is_intact(place));
        let mut nonsense = Table::default();
        nonsense.chain("x", rules!["nonsense"]);
        let refused = rules.reconcile(place, &[&nonsense]);
        assert!(matches!(refused, Err(KernelError::Nft(_))), "{refused:?}");
        assert!(listed().contains("@test_hosts"), "what stood stands");
        rules.reconcile(place, &[&hosts, &chain()]).unwrap();
        nft::remove(place).unwrap();
        nft::remove(place).unwrap();
    });
}

#[test]
fn a_change_leaves_other_rules_alone() {
    on_a_host(|lab| {
        let place = Where::Host(&lab.host);
        let mut rules = Rules::default();
        rules
            .reconcile(place, &[&hosts("192.0.2.1"), &chain()])
            .unwrap();
        sh("ping -n -c1 -W2 127.0.0.1");
        let before = listed();
        let counting = |text: &str| {
            let chain = text.split("chain test_in").nth(1).unwrap().to_owned();
            chain.split_once('}').unwrap().0.to_owned()
        };
        let all = counting(&before).trim().lines().last().unwrap().to_owned();
        assert!(!all.contains("packets 0"), "{all}");
        let mut more = hosts("192.0.2.2, 192.0.2.3");
        let types = "inet_service : verdict";
        more.set("test_to", SetKind::Map, types, ["80 : goto test_web"]);
        more.chain("test_web", rules!["accept"]);
        rules.reconcile(place, &[&more, &chain()]).unwrap();
        let after = listed();
        assert_eq!(counting(&before), counting(&after), "handles and counters");
        assert!(
            after.contains("192.0.2.3") && !after.contains("192.0.2.1 "),
            "{after}"
        );
        assert!(after.contains("80 : goto test_web"), "{after}");
        // After another program has removed an element, the whole table is replaced.
        sh("nft delete element inet weft test_hosts '{ 192.0.2.2 }'");
        assert!(!rules.is_intact(place));
        rules
            .reconcile(place, &[&hosts("192.0.2.9"), &chain()])
            .unwrap();
        let text = listed();
        assert!(
            text.contains("192.0.2.9") && !text.contains("test_web"),
            "{text}"
        );
        assert_ne!(counting(&before), counting(&text));
    });
}

#[test]
fn own_updates_are_not_taken_for_those_of_other_programs() {
    on_a_host(|lab| {
        let place = Where::Host(&lab.host);
        let mut rules = Rules::default();
        let mut update = |number: u8| {
            let mut part = hosts(&format!("192.0.2.{number}"));
            part.chain(format!("test_{number}"), rules!["accept"]);
            part.chain("test_port", rules!["tcp dport {number} accept"]);
            rules.reconcile(place, &[&part, &chain()]).unwrap();
            (rules.was_changed(), place.foreign_changes().unwrap())
        };
        let (_, first) = update(1);
        assert_eq!([2, 3].map(&mut update), [(false, first); 2]);

        // Now the table is compared with a fingerprint that was read in parts.
        sh("nft add table inet other");
        let (was_changed, foreign) = update(4);
        assert!(!was_changed && foreign != first);
        sh("nft add rule inet weft test_4 drop");
        assert!(update(5).0);
    });
}

fn container(view: &View, last: u8) -> Endpoint {
    Endpoint {
        id: EndpointId([last; 8]),
        node: view.me,
        kind: EndpointKind::Container,
        names: vec![Label::parse("web").unwrap()],
        network: Label::parse("default").unwrap(),
        ip: Ipv4Addr::new(10, 32, 0, last),
        labels: Default::default(),
        is_spare: false,
    }
}

fn service(last: u8) -> Service {
    let ports = vec![ServicePort::new(Proto::Tcp, 80).to(8080)];
    ServiceSpec::new(Label::parse("web").unwrap(), ports).at([10, 47, 0, last].into())
}

/// Applies both tables like the daemon. Returns them with the handle of each rule.
fn reconcile(lab: &Lab, [weft_netns, host]: &mut [Rules; 2]) -> [String; 2] {
    let balance = weft_lb::plan(&lab.view, &lab.local);
    let filter = netns_filter(&lab.view, &lab.local, None);
    let services = weft_lb::netns_fragment(&balance);
    let place = Where::Netns(lab.weft_netns());
    weft_netns.reconcile(place, &[&filter, &services]).unwrap();
    let filter = host_filter(&lab.view, &lab.local, &Guard::default());
    let published = weft_lb::host_fragment(&balance);
    let place = Where::Host(&lab.host);
    host.reconcile(place, &[&filter, &published]).unwrap();
    [lab.in_weft_netns("nft -a list table inet weft"), listed()]
}

/// Returns the rules of the chains with these names, with their handles.
fn rules_of(listed: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let mut wanted = false;
    let mut rules = Vec::new();
    for line in listed.lines().map(str::trim) {
        match line.split_once(' ') {
            Some(("chain", rest)) => wanted = rest.split(' ').next().is_some_and(&is_wanted),
            Some(("set" | "map" | "table", _)) | None => wanted = false,
            Some(_) if wanted => rules.push(line.to_owned()),
            Some(_) => {}
        }
    }
    rules
}

#[test]
fn additional_services_and_backends_leave_other_rules_alone() {
    on_a_host(|lab| {
        let mut rules = [Rules::default(), Rules::default()];
        lab.view.endpoints = vec![container(&lab.view, 10)];
        lab.view.services = vec![service(9).into()];
        let single = reconcile(lab, &mut rules);
        // The first service with two backends adds the rules that catch refusals.
        lab.view.endpoints.push(container(&lab.view, 11));
        let before = reconcile(lab, &mut rules);
        lab.view.endpoints.push(container(&lab.view, 12));
        lab.view.services.push(service(10).into());
        let after = reconcile(lab, &mut rules);
        assert_eq!(before[1], after[1], "nothing of it concerns the host");
        let [old, new] = [&before, &after].map(|listed| rules_of(&listed[0], |_| true));
        assert!(old.len() > 40, "{old:?}");
        assert_eq!(old, new);
        let first = rules_of(&single[0], |_| true);
        assert!(first.iter().all(|rule| old.contains(rule)), "{first:?}");
    });
}

/// The kernel allocates each set for its maximum size: 2 MB for 65,535 addresses.
#[test]
fn empty_dynamic_sets_take_little_memory() {
    // The kernel only reports the sum for all sets, including those of other tests.
    let taken = || -> u64 {
        let text = std::fs::read_to_string("/proc/meminfo").unwrap();
        let line = text.lines().find(|line| line.starts_with("SUnreclaim:"));
        let mut words = line.unwrap().split_whitespace();
        words.nth(1).unwrap().parse().unwrap()
    };
    let sets = |prefix: &str| {
        let mut table = Table::default();
        for number in 0..100_u8 {
            let types = ["ipv4_addr", "ipv6_addr"][usize::from(number.is_multiple_of(2))];
            let name = format!("{prefix}_{number}");
            table.dynamic_set(&name, SetKind::Expiring(65_535, None), types);
        }
        table
    };
    on_a_host(|lab| {
        let place = Where::Host(&lab.host);
        let mut rules = Rules::default();
        let before = taken();
        // Created with the whole table, and one by one.
        let (whole, more) = (sets("whole"), sets("more"));
        rules.reconcile(place, &[&whole]).unwrap();
        rules.reconcile(place, &[&whole, &more]).unwrap();
        assert_eq!(listed().matches("size 65535").count(), 200);
        let max = before + 100 * 1024;
        eventually("they gave back what they do not need", || taken() < max);
    });
}

#[test]
fn changes_of_the_table_that_counts_connections_are_noticed() {
    on_a_host(|lab| {
        lab.bring_up();
        let netns = lab.weft_netns();
        for damage in [
            "replace rule inet weft_flows track handle 2 counter",
            "add table inet weft_flows '{ flags dormant; }'",
            "delete table inet weft_flows",
        ] {
            let mut table = netns.count_connections(&lab.view.plan).unwrap();
            lab.in_weft_netns("nft add table inet other; nft delete table inet other");
            assert!(table.is_intact(netns), "before {damage}");
            lab.in_weft_netns(&format!("nft {damage}"));
            assert!(!table.is_intact(netns), "after {damage}");
        }
    });
}
