//! Sites with the same names or addresses as other sites, or as the cluster.

use weft_lab::{Host, Lab};

use super::{Client, add_address, attach, name_server, prints, row, serve, text, weft};
use crate::labels::warns;

#[test]
fn two_offices_keep_their_own_server_of_one_dns_name() {
    let lab = Lab::new("outside-namesakes");
    let subnets = ["a", "b", "c"].map(|name| lab.subnet(name));
    let hosts = [0, 1, 2].map(|at| lab.host(["berlin", "paris", "hub"][at], &subnets[at]));
    let machines = [0, 1].map(|at| lab.client(["nas-b", "nas-p"][at], &subnets[at]));
    let mut processes = Vec::new();
    for (host, machine) in hosts.iter().zip(&machines) {
        let record = format!("--host-record=nas.home.arpa,{}", machine.v4());
        processes.extend([serve(machine), name_server(&lab, machine, &record)]);
        host.use_name_server(machine.v4().into());
    }
    lab.cluster(&hosts);

    let [berlin, paris, hub] = &hosts;
    let app = hub.serve("app", &[]);
    let local = paris.serve("local", &[]);
    attach(berlin, "--outside nas.home.arpa --name nas-berlin");
    prints(&lab, paris, "ps", "nas-berlin");
    let second = attach(
        paris,
        "--outside nas.home.arpa --name a-nas --name nas-paris",
    );
    assert!(second["warnings"].to_string().contains("another server"));
    warns(&lab, berlin, "another server");

    app.reaches(&lab, "nas-berlin", "nas-b", berlin.v4());
    app.reaches(&lab, "nas-paris", "nas-p", paris.v4());
    app.reaches(&lab, "nas.home.arpa", "nas-b", berlin.v4());
    local.reaches(&lab, "nas.home.arpa", "nas-p", paris.v4());
    prints(&lab, paris, "why local nas.home.arpa:80", "a-nas");

    berlin.isolate();
    prints(&lab, hub, "why app nas.home.arpa:80 --json", "host-down");
    for name in ["nas-berlin", "nas.home.arpa"] {
        assert_eq!(app.get(name), None, "{name}");
    }
    let removal = weft(hub, "node rm berlin");
    assert!(removal.stderr.contains("now means a-nas"), "{removal}");
}

#[test]
fn a_member_at_another_site_may_have_the_address_of_a_target() {
    let lab = Lab::new("outside-shadow");
    let [office, home] = ["a", "b"].map(|name| lab.subnet(name));
    let hosts = [
        lab.host("h1", &office),
        lab.host("far", &home),
        lab.host("near", &office),
    ];
    let nas = lab.client("nas", &office);
    let _server = serve(&nas);
    for (machine, last) in hosts.iter().chain([&nas]).zip([2, 5, 6, 5]) {
        add_address(machine, &format!("192.168.77.{last}"));
    }
    let records = "--host-record=nas.example,192.168.77.5 --host-record=near.example,192.168.77.6";
    let _dns = name_server(&lab, &nas, records);
    hosts[0].use_name_server(nas.v4().into());
    lab.cluster(&hosts);

    let gateway = &hosts[0];
    let app = hosts[1].serve("app", &[]);
    prints(&lab, gateway, "node ls", "192.168.77.5");
    attach(gateway, "--outside 192.168.77.5 --name nas");
    app.reaches(&lab, "nas", "nas", "192.168.77.2");
    prints(&lab, gateway, "why app nas:80", "app reaches nas:80");

    lab.wait("the neighbour answers there", 20, || {
        gateway.peer("near")["path"] == "192.168.77.6:6783"
    });
    for target in ["192.168.77.6", "near.example"] {
        let refusal = weft(gateway, &format!("attach --outside {target} --name x")).fails_with(1);
        assert!(refusal.contains("a member's own address"), "{refusal}");
    }

    lab.wait("the other one is known to be elsewhere", 20, || {
        weft(gateway, "attach --outside nas.example").is_ok()
    });
    app.reaches(&lab, "nas.example", "nas", "192.168.77.2");
}

/// Returns two hosts, and two machines beside the second one in an unclaimed part of the range.
fn site_in_the_range(lab: &Lab) -> ([Host; 2], [Host; 2]) {
    let [cloud, office] = ["a", "b"].map(|name| lab.subnet(name));
    let hosts = [lab.host("h1", &cloud), lab.host("h2", &office)];
    let machines = ["nas", "pc"].map(|name| lab.client(name, &office));
    lab.cluster(&hosts);
    for (machine, last) in [(&hosts[1], 2), (&machines[0], 5), (&machines[1], 130)] {
        add_address(machine, &format!("10.40.0.{last}"));
    }
    (hosts, machines)
}

#[test]
fn unclaimed_addresses_of_the_range_can_be_targets_and_be_named_in_rules() {
    let lab = Lab::new("outside-unclaimed");
    let ([h1, h2], [nas, _pc]) = site_in_the_range(&lab);
    let _server = serve(&nas);
    let far = h1.serve("far", &[]);
    let near = h2.serve("near", &[]);

    attach(&h2, "--outside 10.40.0.5 --name nas");
    far.reaches(&lab, "nas", "nas", "10.40.0.2");
    let refusal = weft(&h1, "network create blue --subnet 10.40.0.0/20").fails_with(1);
    assert!(refusal.contains("outside target nas"), "{refusal}");

    weft(&h2, "policy enforce default").ok();
    near.loses(&lab, "10.40.0.5");
    prints(
        &lab,
        &h2,
        "why near 10.40.0.5:80",
        "policy allow near 10.40.0.5:80",
    );
    weft(&h2, "policy allow near 10.40.0.0/24:80").ok();
    near.reaches(&lab, "10.40.0.5", "nas", "10.40.0.2");
    prints(&lab, &h2, "why near 10.40.0.5:80", "near reaches");
    prints(&lab, &h1, "why near 10.40.0.5:80", "not tested");
}

#[test]
fn a_pod_reaches_its_node_at_an_unclaimed_address() {
    let lab = Lab::new("pod-unclaimed");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&["--kube-proxy"]);
    add_address(&host, "10.40.0.2");
    let _kubelet = serve(&host);

    let pod = host.serve_with("pod", &["--label", "weft.pod=true"]);
    pod.reaches(&lab, "10.40.0.2", "h1", pod.ip());
    assert_eq!(host.serve("other", &[]).get("10.40.0.2"), None);
}

#[test]
fn a_lan_in_the_range_enters_with_its_endpoint_s_address_and_under_the_policy() {
    let lab = Lab::new("lan-unclaimed");
    let ([h1, h2], [nas, pc]) = site_in_the_range(&lab);
    let servers = [h1.serve("far", &[]), h2.serve("near", &[])];
    weft(&h1, "network create blue").ok();
    let blue = h1.serve_in("blue", "blue");

    let lan = attach(&h2, "--lan 10.40.0.128/25 --name office");
    for machine in [&nas, &pc] {
        machine
            .command("ip route add 10.32.0.0/12 via 10.40.0.2")
            .ok();
        machine.write_resolv_conf("search weft.internal\nnameserver 10.47.0.1\n");
    }
    for server in &servers {
        pc.reaches(
            &lab,
            format!("-4 {}", server.name()),
            server.name(),
            text(&lan["ip"]),
        );
        assert_eq!(nas.get(server.ip()), None);
    }
    assert_eq!(pc.get(blue.ip()), None);

    weft(&h2, "policy enforce default").ok();
    pc.loses(&lab, servers[0].ip());
    prints(
        &lab,
        &h1,
        "why 10.40.0.130 far:80",
        "policy allow office far:80",
    );
    weft(&h2, "policy allow office far:80").ok();
    pc.reaches(&lab, servers[0].ip(), "far", text(&lan["ip"]));
    assert_eq!(pc.get(servers[1].ip()), None);
}

#[test]
fn a_target_with_only_ipv6_has_no_ipv4_address() {
    let lab = Lab::new("outside-ipv6");
    let [h1, h2] = lab.pair();
    let nas = lab.client("nas", h2.subnet());
    let _server = serve(&nas);
    let app = h1.serve("app", &[]);

    let target = attach(
        &h2,
        &format!("--outside {} --name nas --label tier=files", nas.v6()),
    );
    let check = "--health tcp --when-unready refuse --publish 8080:80";
    weft(
        &h2,
        &format!("service create files --port 80 --select tier=files {check}"),
    )
    .ok();
    for name in ["nas", "files"] {
        app.reaches(&lab, name, "nas", h2.v6());
        assert_eq!(
            app.command(&format!("dig +short A {name}.weft.internal"))
                .ok(),
            ""
        );
        prints(&lab, &h1, &format!("why app {name}:80"), "app reaches");
    }
    prints(
        &lab,
        &h1,
        &format!("why app {}:80", text(&target["ip"])),
        "no IPv4",
    );

    for host in [&h1, &h2] {
        nas.reaches(&lab, format!("[{}]:8080", host.v6()), "nas", h2.v6());
        // The connection is refused, and does not time out.
        nas.command(&format!("curl -m 20 {}:8080", host.v4()))
            .fails_with(7);
    }
}

#[test]
fn commands_warn_of_rules_and_ports_that_miss_their_clients() {
    let lab = Lab::new("outside-useless");
    let subnet = lab.subnet("a");
    let host = lab.host("h1", &subnet);
    let nas = lab.client("nas", &subnet);
    let _server = serve(&nas);
    host.up(&["--allow-host=22"]);
    attach(&host, "--lan 192.168.77.0/24 --name office");
    attach(&host, "--wireguard --name phone");

    let [v4, v6] = [nas.v4().to_string(), nas.v6().to_string()];
    let at_one = format!("{}:8082:80", host.v4());
    for (line, warning) in [
        ("policy allow office @host/h1:22", "has no effect"),
        ("policy allow phone @host/h1:22", ""),
        ("policy allow office api.example:443", "only the cluster's"),
        (
            &format!("attach --outside {v4} --name a -p 8080:80"),
            "a has no IPv6",
        ),
        (
            &format!("attach --outside {v6} --name b -p 8081:80"),
            "b has no IPv4",
        ),
        (&format!("attach --outside {v4} --name a -p {at_one}"), ""),
        (
            "attach --wireguard --name c --no-ipv6 -p 8083:80",
            "c has no IPv6",
        ),
        ("service create a --port 80", ""),
        ("service update a --publish 8084:80", "a has no IPv6"),
    ] {
        let output = weft(&host, line);
        let all = format!("{}{}", output.stdout, output.stderr);
        let has_warning = all.contains("warning: ") || all.contains("note: ");
        assert!(output.is_ok() && all.contains(warning), "{line}: {output}");
        assert_eq!(has_warning, !warning.is_empty(), "{line}: {output}");
    }
}

#[test]
fn attaching_again_replaces_the_labels() {
    let lab = Lab::new("outside-again");
    let subnet = lab.subnet("a");
    let host = lab.host("h1", &subnet);
    let nas = lab.client("nas", &subnet);
    let _server = serve(&nas);
    host.up(&[]);

    let flags = format!("--outside {} --name nas", nas.v4());
    let first = attach(&host, &format!("{flags} --label old=1 -p 8080:80"));
    let warnings = first["warnings"].as_array().unwrap();
    assert_eq!(warnings.len(), 1, "{first}");
    assert!(text(&warnings[0]).contains("no IPv6 address"), "{first}");
    let app = host.serve("app", &[]);
    weft(&host, "policy allow app old=1").ok();
    weft(&host, "policy enforce default").ok();
    let server = format!("{}:80", text(&first["ip"]));
    let mut open = app.spawn_tool(&host, "hold", &["hold", &server]);
    weft_lab::wait_for_answers(&lab, &open);

    let second = attach(&host, &format!("{flags} --label new=1 -p 8081:80"));
    lab.wait("the rule admits the connection no more", 8, || {
        open.ended().is_some()
    });
    assert_eq!(first, second);

    let labels = &row(&host, "nas")["labels"];
    assert!(labels["old"].is_null() && labels["new"] == "1", "{labels}");
    nas.reaches(&lab, format!("{}:8081", host.v4()), "nas", host.v4());
    assert_eq!(nas.get(format!("{}:8080", host.v4())), None);

    let silent = attach(&host, "--outside 192.0.2.99 --name absent");
    assert!(silent["warnings"].to_string().contains("does not answer"));
}
