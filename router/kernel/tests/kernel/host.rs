//! The host's namespace: outgoing traffic, the forwarding guard, other firewalls, sysctls.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use weft_kernel::inside;

use crate::lab::{on_a_host, read, run, sh, snapshot};

const FORWARD4: &str = "/proc/sys/net/ipv4/ip_forward";

#[test]
fn containers_reach_the_lan_with_the_host_s_address() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        assert!(a.pings("192.0.2.2"), "IPv4");
        assert!(a.pings("2001:db8::2"), "IPv6");
    });
}

#[test]
fn the_lan_reaches_no_container_and_nothing_else_is_forwarded() {
    on_a_host(|lab| {
        let lan = lab.lan();
        let other = lab.namespace();
        sh(&format!(
            "ip link add dn0 type veth peer name dn1 netns {other}"
        ));
        sh("ip addr add 198.51.100.1/24 dev dn0 && ip link set dn0 up");
        sh(&format!(
            "ip -n {other} addr add 198.51.100.2/24 dev dn1 && ip -n {other} link set dn1 up && ip -n {other} route add default via 198.51.100.1"
        ));
        sh(&format!("ip -n {lan} route add default via 192.0.2.1"));
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        let (_, report) = lab.bring_up();
        assert_eq!(read(FORWARD4).unwrap(), "0\n", "{report:?}");
        let ping = |to: &str| run(&format!("ip netns exec {lan} ping -n -c2 -i0.1 -W1 {to}"));
        assert!(!ping("10.32.0.2").status.success(), "a container");
        assert!(!ping("10.32.0.1").status.success(), "the host's leg");
        assert!(!ping("198.51.100.2").status.success(), "through the host");
        assert!(ping("192.0.2.1").status.success(), "the host itself");
        // When another program enables forwarding, the guard is removed.
        sh("sysctl -qw net.ipv4.ip_forward=1");
        lab.bring_up();
        assert!(
            ping("198.51.100.2").status.success(),
            "their forwarding works"
        );
        assert!(!ping("10.32.0.2").status.success(), "still no container");
    });
}

#[test]
fn the_overlay_can_only_ping_the_host() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        let listener = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        for ip in ["10.32.0.1", "192.0.2.1"] {
            let connect = format!("timeout 2 bash -c 'exec 3<>/dev/tcp/{ip}/{port}'");
            assert!(!a.run(&connect).status.success(), "{ip}");
            assert!(a.pings(ip));
        }
    });
}

/// Firewalls that drop unknown traffic, with the chains that do it.
const FIREWALLS: [(&str, &[&str]); 4] = [
    (
        "table ip filter {
  chain DOCKER-USER { }
  chain FORWARD { type filter hook forward priority filter; policy drop; jump DOCKER-USER; }
}",
        &["ip filter FORWARD"],
    ),
    (
        "table inet fw {
  chain any-name { type filter hook forward priority filter; policy drop;
    ct state vmap { established : accept, related : accept, invalid : drop }
    iifname \"lan*\" accept
  }
}",
        &["inet fw any-name"],
    ),
    // Each base chain decides on its own. One of them jumps to another chain.
    (
        "table inet one {
  chain end { ct state established accept; ip saddr 198.51.100.0/24 drop; counter reject; }
  chain forward { type filter hook forward priority filter; jump end; accept; }
}
table inet two {
  chain forward { type filter hook forward priority 10; policy drop; ct state established accept; }
}",
        &["inet one end", "inet two forward"],
    ),
    (
        "table ip filter { chain FORWARD { type filter hook forward priority filter; policy accept;
    iifname \"lan0\" counter accept; drop; }
}",
        &["ip filter FORWARD"],
    ),
];

#[test]
fn outgoing_connections_pass_any_firewall() {
    for (rules, chains) in FIREWALLS {
        on_a_host(|lab| {
            let _lan = lab.lan();
            let load = format!("nft -f - <<'E'\n{rules}\nE");
            sh(&load);
            let before = snapshot();
            let (a, b) = (lab.container([10, 32, 0, 2]), lab.container([10, 32, 0, 3]));
            lab.attach(&a).unwrap();
            lab.attach(&b).unwrap();
            let (_, report) = lab.bring_up();
            assert_eq!(report.warnings, [], "{rules}");
            let are_opened = || {
                chains.iter().all(|chain| {
                    let listed = sh(&format!("nft list chain {chain}"));
                    listed.matches("iifname \"weft0\"").count() == 1
                })
            };
            assert!(are_opened(), "{}", sh("nft list ruleset"));
            let output =
                |chain: &&str| report.host_changes.iter().any(|line| line.contains(*chain));
            assert!(chains.iter().all(output), "{report:?}");
            assert!(a.pings(b.ip), "never in doubt");
            assert!(a.pings("192.0.2.2"), "out through the host: {rules}");
            // The firewall reloads.
            for table in ["ip filter", "inet fw", "inet one", "inet two"] {
                run(&format!("nft delete table {table}"));
            }
            sh(&load);
            lab.bring_up();
            lab.bring_up();
            assert!(are_opened(), "{}", sh("nft list ruleset"));
            assert!(a.pings("192.0.2.2"), "after a reload");
            assert!(lab.teardown().is_empty());
            assert_eq!(snapshot(), before);
        });
    }
}

#[test]
fn connections_survive_a_flush_of_the_host_s_rules() {
    on_a_host(|lab| {
        let lan = std::fs::File::open(format!("/run/netns/{}", lab.lan())).unwrap();
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        let listener = inside(lan.as_fd(), || TcpListener::bind("192.0.2.2:80")).unwrap();
        let listener = listener.unwrap();
        let near = inside(a.fd.as_fd(), || TcpStream::connect("192.0.2.2:80")).unwrap();
        let (mut near, (mut far, _)) = (near.unwrap(), listener.accept().unwrap());
        far.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        sh("nft flush ruleset");
        near.write_all(b"on").unwrap();
        let mut receiver = [0; 2];
        far.read_exact(&mut receiver).unwrap();
        assert_eq!(&receiver, b"on");
    });
}

#[test]
fn deliberate_rules_against_weft_are_kept_and_reported() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        sh("nft -f - <<'E'
table inet filter {
  chain input { type filter hook input priority filter; policy drop; tcp dport 22 accept; }
  chain forward { type filter hook forward priority filter; iifname \"weft0\" drop; }
}
E");
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        let reported = |lab: &mut crate::lab::Lab| {
            let warnings = lab.bring_up().1.warnings;
            warnings
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("\n")
        };
        let output = reported(lab);
        assert!(
            output.contains("nft delete rule inet filter forward handle"),
            "{output}"
        );
        let allow = "nft add rule inet filter input udp dport 6783 accept";
        assert!(output.contains(allow), "{output}");
        sh(allow);
        sh("nft flush chain inet filter forward");
        assert_eq!(reported(lab), "");
        assert!(!sh("nft list table inet filter").contains("comment \"weft\""));
    });
}

/// Creates the rules that Docker's iptables leave in nf_tables.
fn docker_like() {
    sh("nft -f - <<'E'
table ip filter {
  chain DOCKER-USER { }
  chain FORWARD { type filter hook forward priority filter; policy drop;
    jump DOCKER-USER
  }
}
table ip nat {
  chain POSTROUTING { type nat hook postrouting priority srcnat; policy accept; }
}
E");
}

#[test]
fn forwarding_stays_on_if_another_program_needs_it() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        assert_eq!(lab.saved.len(), 3, "one before each step that needs it");
        docker_like();
        sh("sysctl -qw net.ipv4.ip_forward=1");
        assert!(lab.teardown().is_empty());
        assert_eq!(read(FORWARD4).unwrap(), "1\n");
        let forward6 = read("/proc/sys/net/ipv6/conf/all/forwarding").unwrap();
        assert_eq!(forward6, "0\n", "nobody relies on IPv6");
    });
}

#[test]
fn only_a_masqueraded_bridge_shows_that_an_engine_needs_ipv6_forwarding() {
    for is_masqueraded in [false, true] {
        on_a_host(|lab| {
            let _lan = lab.lan();
            // Neither a router's own setting nor a strange name exempts a device.
            sh("sysctl -qw net.ipv6.conf.up0.forwarding=1; ip link add 'a\"*' type bridge");
            let a = lab.container([10, 32, 0, 2]);
            lab.attach(&a).unwrap();
            lab.bring_up();

            sh("ip link add br0 up type bridge; ip addr add fd07::1/64 dev br0 nodad");
            sh("nft add table ip6 engine");
            sh("nft 'add chain ip6 engine pass { type filter hook forward priority 0; }'");
            sh("nft 'add chain ip6 engine leaving { type nat hook postrouting priority 100; }'");
            sh("nft add rule ip6 engine leaving ip6 saddr fd07::/64 ip6 daddr fd08::/64 accept");
            if is_masqueraded {
                sh("nft add rule ip6 engine leaving ip6 saddr fd07::/64 masquerade");
            }
            lab.bring_up();

            let rules = sh("nft list chain inet weft base_forward");
            let is_guarded = rules
                .lines()
                .any(|rule| rule.contains("ipv6") && rule.contains("up0"));
            assert_eq!(is_guarded, !is_masqueraded, "{rules}");
            assert!(lab.teardown().is_empty());
            let forwarding = read("/proc/sys/net/ipv6/conf/all/forwarding").unwrap();
            assert_eq!(forwarding == "1\n", is_masqueraded);
        });
    }
}

#[test]
fn a_host_that_already_forwards_gets_no_guard() {
    on_a_host(|lab| {
        sh("sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");
        let before = snapshot();
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        assert!(lab.saved.is_empty());
        let rules = sh("nft list chain inet weft base_forward");
        assert!(!rules.contains("iifname . oifname"), "{rules}");
        assert!(lab.teardown().is_empty());
        assert_eq!(snapshot(), before);
    });
}

#[test]
fn an_idle_host_does_not_forward() {
    on_a_host(|lab| {
        lab.bring_up();
        assert_eq!(read(FORWARD4).unwrap(), "0\n");
        assert!(lab.saved.is_empty());
    });
}

#[test]
fn forwarding_is_not_enabled_if_the_state_can_t_be_saved() {
    on_a_host(|lab| {
        let a = lab.container([10, 32, 0, 2]);
        lab.local
            .veths
            .push(weft_model::host::LocalVeth { id: a.id, ip: a.ip });
        let plan = weft_kernel::plan_host(&lab.view, &lab.local);
        let full = |_: &weft_kernel::HostState| Err(std::io::ErrorKind::StorageFull.into());
        let report = lab
            .host
            .reconcile(&plan, &lab.ports, &mut lab.state, &mut { full })
            .unwrap();
        assert_eq!(report.report.failures.len(), 2, "{report:?}");
        assert_eq!(read(FORWARD4).unwrap(), "0\n");
    });
}

#[test]
fn addresses_in_use_on_a_host_are_found() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        sh("ip route add 10.40.0.0/16 via 192.0.2.2");
        sh("ip route add 10.41.0.0/16 via 192.0.2.2 table 52");
        sh("ip route add blackhole 10.42.0.0/16");
        sh("ip route add default via 192.0.2.2");
        sh("ip neigh add 10.43.0.9 lladdr 02:00:00:00:00:09 dev up0");
        let in_use = lab.host.in_use().unwrap();
        let users = |range: &str| {
            let found = weft_model::in_use::users(&range.parse().unwrap(), &in_use);
            found.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(users("192.0.2.0/24"), ["192.0.2.0/24 (up0)"]);
        let others = [
            "10.40.0.0/16 (a route by up0)",
            "10.41.0.0/16 (a route by up0)",
            "10.43.0.9 (up0)",
        ];
        assert_eq!(users("10.32.0.0/12"), others);
    });
}

/// Whether the kernel would route this address to the cluster.
fn leads_to_the_cluster(ip: &str) -> bool {
    sh(&format!("ip route get {ip}")).contains("dev weft0")
}

#[test]
fn on_a_host_without_ip_rules_weft_adds_none() {
    on_a_host(|lab| {
        let before = [sh("ip rule"), sh("ip -6 rule")];
        lab.bring_up();
        assert_eq!([sh("ip rule"), sh("ip -6 rule")], before);
        assert!(leads_to_the_cluster("10.32.99.9"));
        assert!(
            run("ip route get 10.40.0.9").stdout.is_empty(),
            "nobody has it"
        );
        let (_, again) = lab.bring_up();
        assert_eq!(again.report.changes, 0, "{again:?}");
    });
}

#[test]
fn weft_s_routes_precede_others_rules_and_more_specific_routes() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        lab.bring_up();
        let before = snapshot();
        let rivals = [
            ("rule add pref 7000 lookup 70", "rule del pref 7000"),
            (
                "route add 10.32.64.0/18 via 192.0.2.2",
                "route del 10.32.64.0/18",
            ),
            (
                "route add 10.32.0.0/16 via 192.0.2.2 metric 5",
                "route del 10.32.0.0/16 metric 5",
            ),
        ];
        sh("ip route add default via 192.0.2.2 table 70");
        for (come, go) in rivals {
            sh(&format!("ip {come}"));
            lab.bring_up();
            assert!(leads_to_the_cluster("10.32.99.9"), "{come}");
            assert!(sh("ip rule").contains("to 10.32.0.0/12 lookup 6783"));
            assert!(!sh("ip route").contains("via 169.254.1.1"), "{come}");
            let (_, again) = lab.bring_up();
            assert_eq!(again.report.changes, 0, "{come}: {again:?}");
            sh(&format!("ip {go}"));
            lab.bring_up();
            assert!(leads_to_the_cluster("10.32.99.9"), "{go}");
            assert!(!sh("ip rule").contains("6783"), "{go}");
        }
        sh("ip route del default table 70");
        assert_eq!(snapshot(), before);
    });
}

#[test]
fn only_addresses_that_other_hosts_can_reach_are_returned() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        sh("ip link add br0 type bridge; ip addr add 172.17.0.1/16 dev br0; ip link set br0 up");
        lab.bring_up();
        let found: Vec<String> = lab
            .host
            .addresses()
            .unwrap()
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(found, ["192.0.2.1", "2001:db8::1"]);
        sh("ip route add default via 172.17.0.2");
        assert_eq!(lab.host.addresses().unwrap().len(), 3, "a bridge as uplink");
    });
}

#[test]
fn an_uplink_keeps_its_default_route_from_router_advertisements() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        sh("sysctl -qw net.ipv6.conf.up0.accept_ra=1");
        sh("ip -6 route add default via fe80::99 dev up0 proto ra metric 1024");
        let before = snapshot();
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        assert!(sh("ip -6 route show default").contains("proto ra"));
        // A new network card is in host mode, too, and accepts router advertisements.
        sh("ip link add late0 type veth peer name late1");
        for device in ["up0", "late0"] {
            let switch = |name| read(&format!("/proc/sys/net/ipv6/conf/{device}/{name}")).unwrap();
            assert_eq!([switch("forwarding"), switch("accept_ra")], ["0\n", "1\n"]);
        }
        sh("ip link del late0");
        assert!(lab.teardown().is_empty());
        assert_eq!(snapshot(), before);
    });
}

#[test]
fn after_a_crash_the_saved_state_suffices_to_undo_everything() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        let before = snapshot();
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        // Only the state on disk is left of a killed daemon.
        let text = serde_json::to_string(lab.saved.last().unwrap()).unwrap();
        lab.state = serde_json::from_str(&text).unwrap();
        assert!(lab.teardown().is_empty());
        assert_eq!(snapshot(), before);
    });
}

#[test]
fn a_renamed_device_forwards_nothing_else_and_gets_its_settings_back() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        sh("ip link set up0 down && ip link set up0 name lan0 && ip link set lan0 up");
        lab.bring_up();
        let forwarding = || read("/proc/sys/net/ipv4/conf/lan0/forwarding").unwrap();
        assert_eq!(forwarding(), "1\n");
        let rules = sh("nft list chain inet weft base_forward");
        assert!(rules.contains("lan0"), "{rules}");
        assert!(lab.teardown().is_empty());
        assert_eq!(forwarding(), "0\n");
    });
}

#[test]
fn teardown_restores_a_host_with_ufw_like_tables() {
    on_a_host(|lab| {
        sh(
            "nft 'add table ip6 filter; add chain ip6 filter FORWARD { type filter hook forward priority 0; policy drop; }'",
        );
        let before = snapshot();
        lab.bring_up();
        assert!(
            !sh("nft list table ip6 filter").contains("weft"),
            "nothing is published, nobody goes out"
        );
        assert!(lab.teardown().is_empty());
        assert_eq!(snapshot(), before);
    });
}

#[test]
fn settings_of_the_first_release_are_taken_over_and_restored() {
    on_a_host(|lab| {
        let _lan = lab.lan();
        let before = snapshot();
        // The state as that release left it: everything enabled, with the previous values in its
        // format.
        let boot = read("/proc/sys/kernel/random/boot_id").unwrap();
        let devices = ["default", "lo", "up0"];
        let own = |family: &str| {
            let names = devices.map(|d| format!(r#""net/{family}/conf/{d}/forwarding":"0""#));
            names.join(",")
        };
        let text = format!(
            r#"{{"boot":"{}","v4":{{"before":{{"net/ipv4/conf/all/accept_redirects":"1",{}}},"forwarders":[]}},"v6":{{"before":{{{}}},"forwarders":[]}}}}"#,
            boot.trim_end(),
            own("ipv4"),
            own("ipv6"),
        );
        lab.state = serde_json::from_str(&text).unwrap();
        sh("sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");
        let a = lab.container([10, 32, 0, 2]);
        lab.attach(&a).unwrap();
        lab.bring_up();
        assert_eq!(read(FORWARD4).unwrap(), "0\n");
        assert!(a.pings("192.0.2.2") && a.pings("2001:db8::2"));
        assert!(sh("nft list chain inet weft base_forward").contains("iifname . oifname"));
        assert!(lab.teardown().is_empty());
        assert_eq!(snapshot(), before);
    });
}
