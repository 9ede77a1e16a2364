//! Addresses that are in use on the host before weft starts, or that appear while it runs.

use std::time::Duration;

use weft_lab::{Host, Lab, Netns, Spawned, assert_no_warning, wait_for_answers};

use crate::repairs::repair;

/// A machine that the hosts reach only by their default route.
fn person(lab: &Lab, ip: &str) -> Host {
    let person = lab.host("person", &lab.subnet("office"));
    let address = format!("{ip}/32");
    person
        .netns()
        .ip(&["addr", "add", &address, "dev", "lo"])
        .ok();
    let by = person.v4().to_string();
    lab.router()
        .ip(&["route", "add", &address, "via", &by])
        .ok();
    person
}

/// A bridge as created by K3s, with a pod that has egress access.
fn pod(lab: &Lab, host: &Host) -> Netns {
    let pod = lab.netns("pod");
    let to_pod = [
        "link",
        "add",
        "veth1",
        "type",
        "veth",
        "peer",
        "name",
        "eth0",
        "netns",
        pod.name(),
    ];
    host.netns()
        .ip(&["link", "add", "cni0", "type", "bridge"])
        .ok();
    host.netns()
        .ip(&["addr", "add", "10.42.0.1/24", "dev", "cni0"])
        .ok();
    host.netns().ip(&to_pod).ok();
    host.netns()
        .ip(&["link", "set", "veth1", "master", "cni0", "up"])
        .ok();
    host.netns().ip(&["link", "set", "cni0", "up"]).ok();
    pod.ip(&["addr", "add", "10.42.0.5/24", "dev", "eth0"]).ok();
    pod.ip(&["link", "set", "eth0", "up"]).ok();
    pod.ip(&["route", "add", "default", "via", "10.42.0.1"])
        .ok();
    host.netns().sysctl("net.ipv4.ip_forward", "1");
    host.netns().nft(
        "table ip k3s { chain out { type nat hook postrouting priority srcnat; \
         ip saddr 10.42.0.0/16 oifname != \"cni0\" masquerade\n}\n}\n",
    );
    pod
}

fn serve(host: &Host, port: &str) -> Spawned {
    let mut server = host.spawn_tool("server", &["serve", "--port", port]);
    server.wait_for("ready", Duration::from_secs(10));
    server
}

#[test]
fn existing_connections_survive_the_founding_of_a_cluster() {
    let lab = Lab::new("inuse");
    let host = lab.host("h1", &lab.subnet("a"));
    let person = person(&lab, "10.40.9.9");
    let pod = pod(&lab, &host);
    let _servers = (serve(&host, "2222"), serve(&person, "80"));
    let to = format!("{}:2222", host.v4());
    let mut login = person.spawn_tool("login", &["hold", &to, "--from", "10.40.9.9:0"]);
    let (tool, inside) = (Host::binary("lab-tool"), format!("--net={}", pod.path()));
    let out = ["nsenter", &inside, &tool, "hold", "10.40.9.9:80"];
    let mut way_out = host.spawn("way-out", &out);
    for hold in [&mut login, &mut way_out] {
        hold.wait_for("ok 3 ", Duration::from_secs(10));
    }
    let all_go_on = || [&login, &way_out].map(|hold| wait_for_answers(&lab, hold));

    let refused = host
        .up_with(&["--range", "10.40.0.0/13"], &[])
        .fails_with(1);
    for user in [
        "10.40.9.9",
        "10.42.0.0/24 (cni0)",
        "10.43.0.0/16 (Kubernetes' services)",
    ] {
        assert!(refused.contains(user), "{refused}");
    }
    let summary = host.up_with(&["--json"], &[]).json();
    let range = summary["range"].as_str().unwrap();
    assert!(refused.contains(&format!("--range {range}")), "{refused}");
    let reason = summary["range_reason"].as_str().unwrap();
    assert!(reason.contains("10.40.9.9"), "{reason}");
    assert_no_warning(&host.status());
    all_go_on();
    host.weft(&["network", "create", "blue"]).ok();
    let in_blue = host.serve_in("blue", "web");
    assert!(in_blue.pings("10.42.0.5"), "containers reach pods");
    all_go_on();
    drop(in_blue);
    host.weft(&["down"]).ok();
    all_go_on();
}

/// A tunnel to an office: the host gets .7 in each network there, and the office has .1.
fn dial_in(lab: &Lab, host: &Host, networks: &[&str]) {
    let office = lab.netns("vpn");
    let tunnel = [
        "link",
        "add",
        "tun0",
        "type",
        "veth",
        "peer",
        "name",
        "tun0",
        "netns",
        office.name(),
    ];
    host.netns().ip(&tunnel).ok();
    for (netns, last) in [(host.netns(), 7), (&office, 1)] {
        netns.ip(&["link", "set", "tun0", "up"]).ok();
        for network in networks {
            let address = format!("{network}.{last}/24");
            netns.ip(&["addr", "add", &address, "dev", "tun0"]).ok();
        }
    }
}

/// Warnings of `weft status` about networks that overlap with the cluster's.
fn hidden(host: &Host) -> Vec<String> {
    let status = host.status();
    let warnings = status["warning_details"].as_array().into_iter().flatten();
    let hidden = warnings.filter(|warning| warning["code"] == "network-hidden");
    hidden.map(|warning| warning["text"].to_string()).collect()
}

#[test]
fn an_overlapping_network_keeps_working_and_is_reported() {
    let lab = Lab::new("later");
    let [h1, h2] = lab.pair();
    let blue = ["network", "create", "blue", "--subnet", "10.40.0.0/20"];
    h2.weft(&blue).ok();
    lab.wait("h1 knows it", 20, || {
        h1.weft(&["network", "ls"]).ok().contains("blue")
    });
    assert_eq!(hidden(&h1), [""; 0]);

    dial_in(&lab, &h1, &["10.40.5", "10.41.5"]);
    lab.wait("status says so", 10, || !hidden(&h1).is_empty());
    let [clash] = &hidden(&h1)[..] else {
        panic!("{:?}", hidden(&h1))
    };
    assert!(clash.contains("10.40.5.0/24 (tun0)"), "{clash}");
    assert!(clash.contains("weft network rm blue"), "{clash}");
    let office = || h1.run(&["ping", "-c1", "-W2", "10.40.5.1"]).is_ok();
    lab.wait("the office answers", 10, office);

    // A new network does not interfere with the tunnel.
    let green = |subnet: &str| h1.weft(&["network", "create", "green", "--subnet", subnet]);
    let refused = green("10.41.0.0/20").fails_with(1);
    assert!(refused.contains("10.41.5.0/24 (tun0)"), "{refused}");
    let (_, free) = refused.split_once("--subnet ").unwrap();
    green(free.trim()).ok();

    h1.kill9();
    let again = h1.up_with(&[], &[]).ok();
    assert!(again.contains("10.40.5.0/24 (tun0)"), "{again}");
    assert!(office(), "after a restart, too");

    h1.netns().ip(&["link", "del", "tun0"]).ok();
    lab.wait("the warning goes with the tunnel", 10, || {
        hidden(&h1).is_empty()
    });
}

#[test]
fn the_advised_commands_move_an_overlapping_network() {
    let lab = Lab::new("moved");
    let h1 = lab.host("h1", &lab.subnet("a"));
    h1.up(&[]);
    h1.weft(&["network", "create", "blue", "--subnet", "10.40.0.0/20"])
        .ok();
    dial_in(&lab, &h1, &["10.40.5"]);
    repair(&lab, &h1, "network-hidden", "");
    h1.serve_in("blue", "web");
}

#[test]
fn a_joining_host_learns_a_working_path_before_admission() {
    let lab = Lab::new("joins");
    let [h1, h2] = lab.two();
    h1.up(&[]);
    let token = h1.token(&[]);
    dial_in(&lab, &h2, &["10.32.5"]);
    let refused = h2.join_with(&token).fails_with(1);
    for word in ["10.32.5.0/24 (tun0)", "weft reset", "--range 10.48.0.0/12"] {
        assert!(refused.contains(word), "{refused}");
    }
    assert_eq!(h1.status()["nodes"], 1, "it is no member");
    // The single-use invitation is still valid.
    h2.netns().ip(&["link", "del", "tun0"]).ok();
    h2.join_with(&token).ok();
    lab.wait_members(&[h1, h2]);
}
