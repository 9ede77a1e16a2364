//! The table of services in the kernel: it matches the plan, and a change only touches what
//! differs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use weft_kernel::nft::Where;
use weft_kernel::{KernelEvent, ServiceTable, watch};
use weft_lb::{ASKS_HOST, ASKS_VIP, CONNECTION_HASH};
use weft_model::Proto;
use weft_model::objects::ServiceKey;
use weft_model::service_map::{ServiceMap, Slots};

use crate::lab::{Lab, on_a_host, sh};

const SLOTS: usize = 31;

fn slots(last: &[u8]) -> Slots {
    let ips = last.iter().map(|last| Ipv4Addr::new(10, 32, 0, *last));
    (8080, ips.cycle().take(SLOTS).collect::<Arc<[_]>>())
}

/// Port 80 of a service.
fn front(n: u32) -> ServiceKey {
    ServiceKey {
        vip: Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 47, 0, 2)) + n),
        proto: Proto::Tcp,
        port: 80,
    }
}

/// Plans a number of services, each with port 80 of its own VIP.
fn service_map(lab: &Lab, services: u32) -> Arc<ServiceMap> {
    let fronts = (0..services).map(|n| (front(n), slots(&[2, 3, 4])));
    Arc::new(ServiceMap {
        plan: lab.view.plan,
        ipv6: true,
        hash: CONNECTION_HASH,
        asks_vip: ASKS_VIP,
        asks_host: ASKS_HOST,
        fronts: fronts.collect(),
        published: BTreeMap::new(),
    })
}

/// Returns the rules with their handles.
fn rules(lab: &Lab) -> Vec<String> {
    let listed = lab.in_weft_netns("nft -a -t list table inet weft_services");
    let rules = listed.lines().filter(|line| line.contains("# handle"));
    rules.map(str::to_owned).collect()
}

/// Returns the map from services and slots to backends.
fn backends(lab: &Lab) -> BTreeSet<String> {
    let listed = lab.in_weft_netns("nft list map inet weft_services slots");
    let elements = listed.split(['{', ',', '}']).map(str::trim);
    // The output also contains the map's types.
    let elements = elements.filter(|element| element.contains(" . tcp . 80 . "));
    elements.map(str::to_owned).collect()
}

/// Without a size, large maps would take several times as long to fill.
#[test]
fn maps_for_many_services_have_room_for_more() {
    on_a_host(|lab| {
        lab.bring_up();
        let place = Where::Netns(lab.weft_netns());
        let mut table = ServiceTable::default();
        let made_for = |lab: &Lab| {
            let listed = lab.in_weft_netns("nft -t list table inet weft_services");
            let size = listed
                .lines()
                .find_map(|line| line.trim().strip_prefix("size "));
            size.map(|size| size.parse::<usize>().unwrap())
        };
        for (services, room) in [(100, None), (1000, Some(350_000))] {
            table.reconcile(place, &service_map(lab, services)).unwrap();
            assert_eq!(made_for(lab), room, "{services}");
            assert!(!table.was_changed());
        }
    });
}

#[test]
fn the_number_of_rules_is_constant_and_a_change_touches_only_its_service() {
    on_a_host(|lab| {
        lab.bring_up();
        let place = Where::Netns(lab.weft_netns());
        let mut table = ServiceTable::default();
        // Between the two, the maps are replaced by larger ones once.
        for (few, many) in [(1, 800), (900, 2000)] {
            table.reconcile(place, &service_map(lab, few)).unwrap();
            let before = rules(lab);
            assert_eq!(backends(lab).len(), few as usize * SLOTS);
            table.reconcile(place, &service_map(lab, many)).unwrap();
            assert_eq!(rules(lab), before, "the rules have changed");
        }
        let mut many = service_map(lab, 2000);
        let before = backends(lab);
        assert_eq!(before.len(), 2000 * SLOTS);
        let third = front(2);
        Arc::make_mut(&mut many)
            .fronts
            .insert(third, slots(&[2, 3, 9]));
        table.reconcile(place, &many).unwrap();
        let after = backends(lab);
        let gone: Vec<&String> = before.difference(&after).collect();
        assert!(gone.iter().all(|element| element.contains("10.47.0.4 ")));
        assert_eq!(gone.len(), SLOTS / 3, "{gone:?}");
        Arc::make_mut(&mut many).fronts.remove(&third);
        table.reconcile(place, &many).unwrap();
        assert_eq!(backends(lab).len(), 1999 * SLOTS);
        assert!(!table.was_changed());
    });
}

#[test]
fn services_removed_by_other_programs_are_restored() {
    on_a_host(|lab| {
        lab.bring_up();
        let place = Where::Netns(lab.weft_netns());
        let (mut table, wanted) = (ServiceTable::default(), service_map(lab, 3));
        table.reconcile(place, &wanted).unwrap();
        let whole = backends(lab);
        for damage in [
            "delete table inet weft_services",
            "flush table inet weft_services",
            "flush map inet weft_services fronts",
            "flush ruleset",
            "add table inet weft_services '{ flags dormant; }'",
            "chain inet weft_services services '{ policy drop; }'",
            "replace rule inet weft_services services handle HANDLE counter",
        ] {
            let listed = lab.in_weft_netns("nft -a list chain inet weft_services services");
            let last = listed.lines().rfind(|line| line.contains("# handle"));
            let damage = damage.replace("HANDLE", last.unwrap().rsplit(' ').next().unwrap());
            lab.in_weft_netns(&format!("nft {damage}"));
            table.reconcile(place, &wanted).unwrap();
            assert!(table.was_changed(), "{damage}");
            assert_eq!(backends(lab), whole, "{damage}");
            table.reconcile(place, &wanted).unwrap();
            assert!(!table.was_changed(), "{damage}");
        }
    });
}

#[test]
fn notifications_pause_during_a_large_change_and_resume_afterwards() {
    on_a_host(|lab| {
        lab.bring_up();
        let (tell, receiver) = mpsc::channel();
        let watching = watch(&lab.host, lab.weft_netns(), move |event| {
            let _ = tell.send(event);
        })
        .unwrap();
        let until = |last: KernelEvent| {
            let mut seen = vec![];
            while seen.last() != Some(&last) {
                seen.push(receiver.recv_timeout(Duration::from_secs(60)).unwrap());
            }
            seen
        };
        let mut table = ServiceTable::default();
        let place = Where::Netns(lab.weft_netns());
        table.reconcile(place, &service_map(lab, 100)).unwrap();
        // The host's rules are read last. Unlike its addresses, they never change by themselves.
        sh("nft add table inet marker");
        assert!(!until(KernelEvent::HostRules).contains(&KernelEvent::NetnsRules));

        table.reconcile(place, &service_map(lab, 101)).unwrap();
        until(KernelEvent::NetnsRules);
        drop(watching);
    });
}
