//! weft's network namespace: interfaces, routes, filter, adoption and removal.

use std::fs;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use crate::lab::{Container, Lab, eventually, fake_peer, member, on_a_host, sh, snapshot};
use weft_kernel::{
    KernelError, KernelEvent, Origin, Refusal, WeftNetns, inside, open_netns, plan_netns,
    preflight, veth_name, watch,
};
use weft_model::host::LocalVeth;
use weft_model::layout::{peer_nexthop, peer_table};
use weft_model::objects::{Liveness, Target};
use weft_model::{EndpointId, PeerNumber};

#[test]
fn this_machine_meets_all_requirements() {
    assert_eq!(preflight(), vec![]);
}

#[test]
fn containers_and_host_reach_each_other_with_both_ip_versions() {
    on_a_host(|lab| {
        let (a, b) = (lab.container([10, 32, 0, 2]), lab.container([10, 32, 0, 3]));
        let attached = lab.attach(&a).unwrap();
        assert_eq!(attached.ip6, Some(lab.view.plan.v6(a.ip)));
        lab.attach(&b).unwrap();
        lab.bring_up();
        assert!(a.pings(b.ip), "IPv4");
        assert!(b.pings(lab.view.plan.v6(a.ip)), "IPv6");
        assert!(a.pings("10.32.0.1"), "the host's own address");
        assert!(a.pings(lab.view.plan.v6([10, 32, 0, 1].into())));
        assert!(a.pings("10.47.0.1"), "the DNS address");
        sh(&format!("ping -n -c1 -W2 {}", a.ip));
        sh(&format!("ping -n -c1 -W2 {}", lab.view.plan.v6(b.ip)));
        lab.weft_netns().check(&lab.spec(&a)).unwrap();
    });
}

#[test]
fn a_busy_interface_gets_a_gro_thread() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        let attached = lab.attach(&a).unwrap();
        lab.bring_up();
        // On a busy machine, the usual priority gives too few packets per second. The flood, the
        // thread that counts it, and all commands inherit this one.
        sh(&format!(
            "renice --priority -20 -p {}",
            nix::unistd::gettid()
        ));
        let gro_thread = lab.weft_netns().start_gro_thread().unwrap();
        for veth in [attached.veth.as_str(), "wh0"] {
            let wanted = ["generic-receive-offload", "rx-udp-gro-forwarding"];
            eventually(&format!("{veth} joins datagrams"), || {
                let features = lab.in_weft_netns(&format!("ethtool -k {veth}"));
                wanted
                    .iter()
                    .all(|f| features.contains(&format!("{f}: on")))
            });
            assert!(!has_thread(lab, veth));
        }
        let has_timer = || is_set(lab, &attached.veth, "gro_flush_timeout");
        let busy = AtomicBool::new(true);
        std::thread::scope(|scope| {
            scope.spawn(|| floods(&a, &busy));
            eventually("a busy leg gets a thread", || {
                has_thread(lab, &attached.veth)
            });
            assert!(!has_timer());

            // A veth drops packets that are too long for its peer, and counts them as a full TAP does.
            lab.in_weft_netns("ip link add wu0 up mtu 9000 type veth peer name sink mtu 1280");
            lab.in_weft_netns("ip link set sink up");
            eventually("it gets a timer when the carrier drops packets", || {
                lab.in_weft_netns("ping -b -c1 -W0.01 -s4000 -I wu0 255.255.255.255 || true");
                has_timer()
            });
            busy.store(false, Ordering::Relaxed);
        });
        assert!(!has_thread(lab, "wh0"));
        eventually("a quiet leg loses it", || {
            !has_thread(lab, &attached.veth) && !has_timer()
        });
        drop(gro_thread);
    });
}

fn floods(container: &Container, busy: &AtomicBool) {
    let socket = inside(container.fd.as_fd(), || UdpSocket::bind("0.0.0.0:0")).unwrap();
    let socket = socket.unwrap();

    // The limit ends the flood if the test fails before it clears the flag.
    let begun = std::time::Instant::now();
    while busy.load(Ordering::Relaxed) && begun.elapsed().as_secs() < 30 {
        // Nothing listens there, so the host's kernel refuses the datagrams.
        for _ in 0..128 {
            let _ = socket.send_to(&[0; 64], "10.32.0.1:9");
        }
        // The kernel's thread has the usual priority. If it starves, the interface seems quiet.
        std::thread::sleep(std::time::Duration::from_micros(300));
    }
}

fn has_thread(lab: &Lab, veth: &str) -> bool {
    is_set(lab, veth, "threaded")
}

/// Reads sysfs, which shows the devices of the namespace in which it was mounted.
fn is_set(lab: &Lab, veth: &str, setting: &str) -> bool {
    let show = format!("mount -t sysfs own /sys && cat /sys/class/net/{veth}/{setting}");
    let own = format!("unshare --mount --propagation slave sh -c '{show}'");
    lab.in_weft_netns(&own).trim() != "0"
}

#[test]
fn a_route_through_the_udp_carrier_lasts_until_it_is_dropped() {
    on_a_host(|lab| {
        fake_carrier(lab);
        lab.bring_up();
        let netns = std::sync::Arc::new(WeftNetns::open(&lab.name).unwrap());
        let (to, peer) = ([10, 32, 128, 9].into(), weft_model::PeerNumber(1));
        let route = weft_kernel::UdpRoute::add(netns, to, peer, Some(1300)).unwrap();
        lab.bring_up();
        let shown = || lab.in_weft_netns("ip route show 10.32.128.9");
        for part in ["via ", "dev wu0", "proto 120", "onlink", "mtu 1300"] {
            assert!(shown().contains(part), "{}", shown());
        }
        drop(route);
        assert_eq!(shown(), "");
    });
}

#[test]
fn a_second_reconciliation_changes_nothing() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        fake_carrier(lab);
        let (weft_netns, _) = lab.bring_up();
        assert!(weft_netns.changes > 0, "{weft_netns:?}");
        let (weft_netns, host) = lab.bring_up();
        assert_eq!(
            (weft_netns.changes, host.report.changes),
            (0, 0),
            "{weft_netns:?}"
        );
    });
}

#[test]
fn changes_by_other_programs_are_counted_also_when_the_plan_changes() {
    on_a_host(|lab| {
        fake_carrier(lab);
        lab.bring_up();
        let mut repairs_after = |command: &str, mtu: u16| {
            let before = plan_netns(&lab.view, &lab.local).kernel;
            lab.in_weft_netns(command);
            lab.view.members[1].mtu = Some(mtu);
            let wanted = plan_netns(&lab.view, &lab.local).kernel;
            assert_ne!(before, wanted);
            lab.bring_up().0.repairs(&before, &wanted)
        };
        assert_eq!(repairs_after("true", 1300), 0);
        let strict = "sysctl -w net.ipv4.conf.all.rp_filter=1";
        assert_eq!(repairs_after(strict, 1310), 1);
        assert_eq!(repairs_after("ip rule del priority 10000", 1320), 1);
    });
}

#[test]
fn an_existing_namespace_is_adopted_without_interruption() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        lab.weft_netns = None;
        let (weft_netns, origin) = WeftNetns::open_or_create(&lab.name).unwrap();
        assert_eq!(origin, Origin::Adopted);
        lab.weft_netns = Some(weft_netns);
        assert_eq!(lab.weft_netns().veths().unwrap().len(), 1);
        assert!(!lab.weft_netns().ensure_host_veth(&lab.host).unwrap());
        assert!(a.pings("10.32.0.1"));
        let (weft_netns, host) = lab.bring_up();
        assert_eq!((weft_netns.changes, host.report.changes), (0, 0));
    });
}

#[test]
fn a_plain_file_left_by_a_crash_is_replaced_by_a_namespace() {
    on_a_host(|lab| {
        lab.teardown();
        fs::write(format!("/run/netns/{}", lab.name), "").unwrap();
        let (weft_netns, origin) = WeftNetns::open_or_create(&lab.name).unwrap();
        assert_eq!(origin, Origin::Fresh);
        lab.weft_netns = Some(weft_netns);
    });
}

#[test]
fn a_failed_attachment_leaves_nothing_behind() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        a.run("ip link add eth0 type veth peer name other");
        let error = lab.attach(&a).unwrap_err();
        assert!(matches!(error, KernelError::InterfaceExists(_)), "{error}");
        assert_eq!(lab.weft_netns().veths().unwrap().len(), 0);
        a.run("ip link del eth0");
        let veth = lab.attach(&a).unwrap().veth;
        assert_eq!(veth, veth_name(&a.id));
        let again = lab.weft_netns().attach(&lab.spec(&a)).unwrap_err();
        assert!(matches!(again, KernelError::InterfaceExists(_)), "{again}");
        lab.weft_netns().detach(&a.id).unwrap();
        lab.weft_netns().detach(&a.id).unwrap();
        assert_eq!(lab.weft_netns().veths().unwrap().len(), 0);
        for bad in ["", "lo", "a/b", "../x", "sixteen-letters-", "a b"] {
            let mut spec = lab.spec(&a);
            spec.ifname = bad;
            let error = lab.weft_netns().attach(&spec).unwrap_err();
            assert!(
                matches!(error, KernelError::InterfaceName(_)),
                "{bad}: {error}"
            );
        }
    });
}

#[test]
fn a_container_keeps_its_default_route_and_gets_a_route_to_the_range() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        a.run(
            "ip link add net0 type veth peer name net1; ip link set net0 up; ip link set net1 up",
        );
        a.run("ip addr add 198.51.100.2/24 dev net0; ip route add default via 198.51.100.1");
        lab.attach(&a).unwrap();
        let routes = String::from_utf8(a.run("ip route").stdout).unwrap();
        assert!(routes.contains("default via 198.51.100.1"), "{routes}");
        assert!(routes.contains("10.32.0.0/12 via 169.254.1.1"), "{routes}");
        assert!(a.pings("10.32.0.1"));
    });
}

/// Creates a stand-in for the TAP: a veth whose other end determines the carrier state.
fn fake_carrier(lab: &crate::lab::Lab) {
    lab.in_weft_netns(
        "ip link add wu0 type veth peer name wuf && ip link set wu0 up && ip link set wuf up",
    );
}

#[test]
fn routes_to_peers_follow_the_carrier_state_and_fallback_routes_stay() {
    on_a_host(|lab| {
        let floor = |lab: &crate::lab::Lab| {
            let v4 = lab.in_weft_netns("ip -4 route show type blackhole");
            let v6 = lab.in_weft_netns("ip -6 route show type blackhole");
            assert!(v4.contains("10.32.0.0/16"), "{v4}");
            assert!(v6.contains(&lab.view.plan.range6().to_string()), "{v6}");
        };
        let (report, _) = lab.bring_up();
        assert!(report.absent.contains("wu0"));
        floor(lab);
        fake_carrier(lab);
        lab.bring_up();
        let id = peer_nexthop(PeerNumber(1));
        let routes = lab.in_weft_netns("ip -4 route show 10.32.128.0/17");
        assert!(routes.contains(&format!("nhid {id}")), "{routes}");
        assert!(routes.contains("mtu 1400"), "{routes}");
        let routes = lab.in_weft_netns("ip -6 route show table all");
        assert!(routes.contains(&format!("nhid {id}")), "{routes}");
        let table = peer_table(PeerNumber(1));
        let replies = lab.in_weft_netns(&format!("ip -4 route show table {table}"));
        assert!(replies.contains("default nhid"), "{replies}");
        lab.in_weft_netns("ip link set wuf down");
        eventually("carrier lost", || {
            lab.in_weft_netns("ip -br link show wu0")
                .contains("LOWERLAYERDOWN")
        });
        lab.bring_up();
        floor(lab);
        assert!(!lab.in_weft_netns("ip -4 route").contains("nhid"));
        lab.in_weft_netns("ip link set wuf up");
        eventually("carrier back", || {
            lab.bring_up();
            lab.in_weft_netns("ip -4 route").contains("nhid")
        });
    });
}

#[test]
fn a_dead_peer_becomes_unreachable_and_a_new_path_mtu_is_applied() {
    on_a_host(|lab| {
        fake_carrier(lab);
        lab.bring_up();
        lab.view.members[1].mtu = Some(1300);
        lab.bring_up();
        assert!(
            lab.in_weft_netns("ip -4 route show 10.47.0.0/16 type unicast")
                .contains("mtu 1300")
        );
        lab.view.members[1].liveness = Liveness::Down;
        lab.bring_up();
        let routes = lab.in_weft_netns("ip -4 route show type unreachable");
        assert!(routes.contains("10.47.0.0/16"), "{routes}");
        assert_eq!(lab.in_weft_netns("ip nexthop"), "");
        lab.view.members.truncate(1);
        lab.bring_up();
        let routes = lab.in_weft_netns("ip -4 route show 10.47.0.0/16");
        assert_eq!(routes.lines().count(), 1, "the floor: {routes}");
        assert!(!lab.in_weft_netns("ip rule").contains("fwmark 0x1/0xfff"));
        lab.view.members.push(member(2, 1, &["10.32.0.0/12"]));
        lab.bring_up();
        let routes = lab.in_weft_netns("ip -4 route show 10.32.0.0/16");
        assert!(
            routes.contains("nhid") && routes.contains("blackhole"),
            "{routes}"
        );
    });
}

#[test]
fn changes_by_other_programs_are_reverted() {
    on_a_host(|lab| {
        fake_carrier(lab);
        lab.bring_up();
        let before =
            lab.in_weft_netns("ip route; ip rule; ip nexthop; ip neigh show nud permanent");
        lab.in_weft_netns("ip nexthop flush; ip rule del pref 10000; ip neigh flush nud permanent; ip route flush proto 119");
        sh("ip route flush proto 119; ip addr flush dev weft0 scope global");
        lab.bring_up();
        let after = lab.in_weft_netns("ip route; ip rule; ip nexthop; ip neigh show nud permanent");
        assert_eq!(sorted(&before), sorted(&after));
        assert!(sh("ip route").contains("10.32.0.0/16 via 169.254.1.1 dev weft0"));
        assert!(sh("ip addr show weft0").contains("10.32.0.1/32"));
    });
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().map(str::trim).collect();
    lines.sort_unstable();
    lines
}

#[test]
fn the_end_of_a_container_and_a_flushed_ruleset_are_reported() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        let (tell, receiver) = mpsc::channel();
        let watching = watch(&lab.host, lab.weft_netns(), move |event| {
            let _ = tell.send(event);
        })
        .unwrap();
        a.run("ip link del eth0");
        let wait_for = |wanted: KernelEvent| {
            let mut seen = vec![];
            while seen.last() != Some(&wanted) {
                let event = receiver.recv_timeout(Duration::from_secs(60));
                seen.push(event.unwrap_or_else(|_| panic!("{wanted:?} not in {seen:?}")));
            }
        };
        wait_for(KernelEvent::VethGone(veth_name(&a.id)));
        sh("nft flush ruleset");
        wait_for(KernelEvent::HostRules);
        sh("ip route flush proto 119");
        wait_for(KernelEvent::Host);
        sh("ip addr add 192.0.2.77/32 dev lo");
        wait_for(KernelEvent::HostAddresses);
        sh("ip addr del 192.0.2.77/32 dev lo");
        wait_for(KernelEvent::HostAddresses);
        drop(watching);
    });
}

/// A container may end at any moment. The changes for the others must still succeed.
#[test]
fn interfaces_that_disappear_during_a_reconciliation_cause_no_failure() {
    on_a_host(|lab| {
        let ips = (10..18).map(|last| [10, 32, 0, last]);
        let ids = ips
            .clone()
            .map(|[_, b, c, d]| EndpointId([b, c, d, 4, 5, 6, 7, 8]));
        let veths = ips
            .zip(ids.clone())
            .map(|(ip, id)| LocalVeth { id, ip: ip.into() });
        lab.local.veths = veths.collect();
        lab.bring_up();
        let plan = plan_netns(&lab.view, &lab.local);
        let batch = |lines: &dyn Fn(&str) -> String| {
            let lines: String = ids.clone().map(|id| lines(&veth_name(&id))).collect();
            format!("printf '{lines}' | ip -batch -")
        };
        let far = |veth: &str| veth.replacen("wv", "far", 1);
        let make = batch(&|veth| {
            let far = far(veth);
            format!("link add {veth} up type veth peer name {far}\\nlink set {far} up\\n")
        });
        let end = batch(&|veth| format!("link del {veth}\\n"));
        for _ in 0..20 {
            lab.in_weft_netns(&make);
            std::thread::scope(|scope| {
                let ending = scope.spawn(|| lab.in_weft_netns(&end));
                while !ending.is_finished() {
                    let report = lab.weft_netns().reconcile(&plan).unwrap();
                    assert!(report.failures.is_empty(), "{:?}", report.failures);
                }
            });
        }
    });
}

#[test]
fn connections_of_removed_addresses_are_deleted() {
    on_a_host(|lab| {
        let (a, b) = (lab.container([10, 32, 0, 2]), lab.container([10, 32, 0, 3]));
        lab.attach(&a).unwrap();
        lab.attach(&b).unwrap();
        lab.bring_up();
        assert!(a.pings(b.ip) && a.pings("10.32.0.1"));
        let forget = || lab.weft_netns().forget_connections(&[b.ip.into()]).unwrap();
        assert_eq!(forget().count, 1);
        assert_eq!(forget().count, 0);
    });
}

fn refusal(target: Target) -> Refusal {
    match open_netns(&target) {
        Err(KernelError::Target { why, .. }) => why,
        other => panic!("{target:?}: {other:?}"),
    }
}

#[test]
fn only_other_programs_network_namespaces_can_be_attached() {
    on_a_host(|lab| {
        let path = |text: &str| Target::Netns(text.to_owned());
        let folder = std::env::temp_dir().join(&lab.name);
        fs::create_dir(&folder).unwrap();
        let file = folder.join("file");
        fs::write(&file, "").unwrap();
        let link = folder.join("link");
        let netns = lab.namespace();
        std::os::unix::fs::symlink(format!("/run/netns/{netns}"), &link).unwrap();

        assert_eq!(refusal(path("../x")), Refusal::Path);
        assert_eq!(refusal(path("/run/netns/../netns/x")), Refusal::Path);
        assert_eq!(refusal(path(file.to_str().unwrap())), Refusal::NotNetns);
        assert_eq!(refusal(path(link.to_str().unwrap())), Refusal::Link);
        assert_eq!(refusal(path("/dev/zero")), Refusal::NotNetns);
        assert_eq!(refusal(path("/proc/self/ns/mnt")), Refusal::NotNetns);
        // Some sandboxes deny access to process 1 even to root.
        let first = [refusal(path("/proc/1/ns/net")), refusal(Target::Pid(1))];
        for why in first {
            assert!(matches!(why, Refusal::Host | Refusal::Open(_)), "{why}");
        }
        let mut here = std::process::Command::new("sleep")
            .arg("30")
            .spawn()
            .unwrap();
        assert_eq!(refusal(Target::Pid(here.id())), Refusal::Host);
        here.kill().unwrap();
        here.wait().unwrap();
        assert_eq!(refusal(path("/proc/thread-self/ns/net")), Refusal::Host);
        assert!(matches!(refusal(path("/nowhere")), Refusal::Open(_)));
        let weft_netns = format!("/run/netns/{}", lab.name);
        assert_eq!(refusal(path(&weft_netns)), Refusal::WeftNetns);
        assert_eq!(refusal(Target::Pid(0)), Refusal::NoProcess);
        assert_eq!(refusal(Target::Pid(u32::MAX)), Refusal::NoProcess);
        open_netns(&path(&format!("/run/netns/{netns}"))).unwrap();
        let mut child = std::process::Command::new("unshare")
            .args(["-n", "sleep", "30"])
            .spawn()
            .unwrap();
        eventually("a process in a namespace of its own", || {
            open_netns(&Target::Pid(child.id())).is_ok()
        });
        open_netns(&path(&format!("/proc/{}/ns/net", child.id()))).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(refusal(Target::Pid(child.id())), Refusal::NoProcess);
        fs::remove_dir_all(folder).unwrap();
    });
}

#[test]
fn teardown_leaves_nothing_behind() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        let before = snapshot();
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        fake_carrier(lab);
        let (_, host) = lab.bring_up();
        assert!(host.host_changes.iter().any(|l| l.contains("forwarding")));
        assert_ne!(snapshot(), before);
        let failures = lab.teardown();
        assert!(failures.is_empty(), "{failures:?}");
        assert_eq!(snapshot(), before);
        assert!(!fs::exists(format!("/run/netns/{}", lab.name)).unwrap());
        let links = String::from_utf8(a.run("ip -br link").stdout).unwrap();
        assert!(!links.contains("eth0"), "{links}");
        let failures = lab.teardown();
        assert!(failures.is_empty(), "again: {failures:?}");
    });
}

#[test]
fn another_instance_s_namespace_and_weft0_are_left_alone() {
    on_a_host(|lab| {
        lab.bring_up();
        let other = format!("{}b", lab.name);
        let (second, _) = WeftNetns::open_or_create(&other).unwrap();
        let taken = second.ensure_host_veth(&lab.host).unwrap_err();
        assert!(matches!(taken, KernelError::HostVethTaken(_)), "{taken}");
        drop(second);
        let mut nothing = weft_kernel::HostState::default();
        let failures = lab.host.teardown(&other, &mut nothing);
        assert!(failures.is_empty(), "{failures:?}");
        assert!(sh("ip route").contains("10.32.0.0/16 via 169.254.1.1"));
        sh("ping -n -c1 -W2 10.47.0.1");
    });
}

#[test]
fn the_kernel_s_state_equals_the_plan_for_many_peers() {
    on_a_host(|lab| {
        fake_carrier(lab);
        for number in 2..60u16 {
            let id = u8::try_from(number + 1).unwrap();
            let net = format!("10.32.{}.0/24", 128 + number);
            lab.view.members.push(member(id, number, &[&net]));
        }
        lab.bring_up();
        let plan = plan_netns(&lab.view, &lab.local);
        let again = lab.weft_netns().reconcile(&plan).unwrap();
        assert_eq!((again.changes, again.failures.len()), (0, 0), "{again:?}");
    });
}

#[test]
fn too_large_packets_are_answered_with_the_path_mtu() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        let theirs = lab.view.plan.v6([10, 32, 128, 5].into());
        fake_peer(lab, &["10.32.128.5/32", &format!("{theirs}/128")]);
        lab.bring_up();
        for to in ["10.32.128.5".to_owned(), theirs.to_string()] {
            a.run(&format!("ping -n -c1 -W1 -M do -s 3000 {to}"));
            let route = String::from_utf8(a.run(&format!("ip route get {to}")).stdout).unwrap();
            assert!(route.contains("mtu 1400"), "{route}");
        }
    });
}

#[test]
fn without_ipv6_peers_have_ipv4_next_hops() {
    on_a_host(|lab| {
        lab.local.ipv6 = false;
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        fake_peer(lab, &["10.32.128.5/32"]);
        lab.bring_up();
        let (report, _) = lab.bring_up();
        assert_eq!(report.changes, 0, "{report:?}");
        let hops = lab.in_weft_netns("ip nexthop");
        assert!(
            hops.contains("via 169.254.16.1 dev wu0") && hops.contains("onlink"),
            "{hops}"
        );
        assert!(a.pings("10.32.128.5"));
    });
}

#[test]
fn ipv6_works_even_if_host_and_container_disable_it_by_default() {
    on_a_host(|lab| {
        sh("sysctl -qw net.ipv6.conf.default.disable_ipv6=1");
        let a = lab.container([10, 32, 0, 2]);
        a.run("sysctl -qw net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1");
        lab.attach(&a).unwrap();
        lab.bring_up();
        assert!(a.pings(lab.view.plan.v6([10, 32, 0, 1].into())));
    });
}
