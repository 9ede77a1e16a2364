//! `weft attach --outside`.

use std::fmt::Display;
use std::time::{Duration, Instant};

use weft_lab::{Container, Host, Lab, Spawned};

use super::{Client, IPERF, attach, prints, reboot, serve, text, throughput, weft};
use crate::labels::warns;

pub(super) const NAME: &str = "db.shop.example";

/// Starts a name server that knows [`NAME`].
pub(super) fn name_server(lab: &Lab, machine: &Host, address: impl Display) -> Spawned {
    super::name_server(lab, machine, &format!("--host-record={NAME},{address}"))
}

#[test]
fn a_target_is_an_endpoint_like_a_container() {
    let lab = Lab::new("outside");
    let (subnet, [h1, h2]) = (lab.subnet("office"), lab.pair());
    let (nas, visitor) = (lab.client("nas", &subnet), lab.client("visitor", &subnet));
    let _server = serve(&nas);
    let (far, near) = (h1.serve("far", &[]), h2.serve("near", &[]));
    let flags = format!("--outside {} --name nas --label tier=files", nas.v4());
    let attached = attach(&h2, &flags);
    assert_eq!(attach(&h2, &flags), attached);
    let ip = text(&attached["ip"]);
    weft(
        &h2,
        "service create files --port 80 --publish 8080:80 --select tier=files --health tcp",
    )
    .ok();
    for client in [&far, &near] {
        client.reaches(&lab, "nas", "nas", h2.v4());
        client.reaches(&lab, "files", "nas", h2.v4());
        assert!(client.pings("nas") && client.ask("udp", &format!("{ip}:80")).is_ok());
        client
            .command("curl -sf -m 20 -o /dev/null nas/bytes/3000000")
            .ok();
    }
    for host in [&h1, &h2] {
        host.reaches(&lab, ip, "nas", h2.v4());
        visitor.reaches(&lab, format!("{}:8080", host.v4()), "nas", h2.v4());
    }
    assert_eq!(far.command("dig +short AAAA nas.weft.internal").ok(), "");
    prints(&lab, &h1, "ps", &format!("weft.outside={}", nas.v4()));
    prints(&lab, &h1, "why far nas:80", "far reaches nas:80");
    prints(
        &lab,
        &h1,
        "why far nas:81",
        &format!("{}:81 refuses", nas.v4()),
    );
    prints(&lab, &h1, "why nas far:80", "only answers");

    let mut hold = far.spawn_tool(&h1, "hold", &["hold", &format!("{ip}:80")]);
    prints(&lab, &h2, "flows nas", "tcp");
    weft(&h2, "restart").ok();
    weft_lab::wait_for_answers(&lab, &hold);
    hold.terminate(Duration::from_secs(5));
    assert!(
        !weft(&h1, "why far nas:80 --json")
            .ok()
            .contains("another program")
    );
    reboot(&h2);
    far.reaches(&lab, ip, "nas", h2.v4());
    weft(&h2, "detach nas").ok();
    assert_eq!(far.get(ip), None);
    assert!(!h2.command("nft list ruleset").ok().contains("base_target"));
}

#[test]
fn a_name_is_resolved_again_and_keeps_its_rules() {
    let lab = Lab::new("outside-name");
    let (subnet, hosts) = (lab.subnet("cloud"), lab.two());
    let [old, new] = ["old", "new"].map(|name| lab.client(name, &subnet));
    let _servers = [&old, &new].map(serve);
    let mut dns = name_server(&lab, &old, format!("{},{}", old.v4(), old.v6()));
    hosts
        .iter()
        .for_each(|host| host.use_name_server(old.v4().into()));
    lab.cluster(&hosts);
    let [h1, h2] = &hosts;
    weft(h1, "network create inner --internal").ok();
    let (app, inner) = (h1.serve("app", &[]), h1.serve_in("inner", "job"));
    weft(h1, &format!("policy allow app {NAME}:80")).ok();
    weft(h1, "policy enforce default").ok();
    app.reaches(&lab, format!("-4 {NAME}"), "old", h1.v4());

    let attached = attach(h2, &format!("--outside {NAME}"));
    app.reaches(&lab, format!("-4 {NAME}"), "old", h2.v4());
    app.reaches(&lab, format!("-6 {NAME}"), "old", h2.v6());
    for client in [&inner, &h2.serve("other", &[])] {
        assert_eq!(
            (client.get(NAME), client.get(text(&attached["ip"]))),
            (None, None)
        );
    }
    prints(
        &lab,
        h1,
        &format!("why job {NAME}:80"),
        "weft policy allow job",
    );
    weft(h1, "policy allow job *.shop.example:80").ok();
    inner.reaches(&lab, format!("-4 {NAME}"), "old", h2.v4());

    dns.terminate(Duration::from_secs(5));
    warns(&lab, h2, "keeps its last address");
    app.reaches(&lab, format!("-4 {NAME}"), "old", h2.v4());
    let (mut dns, start) = (name_server(&lab, &old, new.v4()), Instant::now());
    app.reaches(&lab, NAME, "new", h2.v4());
    println!("new address after {:?}", start.elapsed());

    dns.terminate(Duration::from_secs(5));
    let (_own, _dns) = (serve(h1), name_server(&lab, &old, h1.v4()));
    warns(&lab, h2, "a member's own address");
    app.loses(&lab, NAME);
    prints(
        &lab,
        h1,
        &format!("why app {NAME}:80"),
        "a member's own address",
    );
}

#[test]
fn a_target_fails_over_and_is_never_reached_directly() {
    let lab = Lab::new("outside-failover");
    let (subnet, cloud) = (lab.subnet("a"), lab.subnet("cloud"));
    let hosts = ["h1", "h2", "h3"].map(|name| lab.host(name, &subnet));
    let db = lab.client("db", &cloud);
    let (_server, _dns) = (serve(&db), name_server(&lab, &db, db.v4()));
    hosts
        .iter()
        .for_each(|host| host.use_name_server(db.v4().into()));
    lab.cluster(&hosts);
    let [h1, h2, h3] = &hosts;
    weft(h1, "network create blue").ok();
    let (app, blue) = (h1.serve("app", &[]), h1.serve_in("blue", "blue"));
    let [first, _] = [h2, h3].map(|host| attach(host, &format!("--outside {NAME} --name db")));
    let ip = text(&first["ip"]);
    app.reaches(&lab, ip, "db", h2.v4());
    prints(&lab, h1, "ps --json", r#""weft.outside.probe": "80""#);
    let fails_over = |cause: &str| {
        let start = Instant::now();
        app.reaches(&lab, format!("--connect-timeout 0.3 {ip}"), "db", h3.v4());
        println!("{cause}: failover after {:?}", start.elapsed());
        assert_eq!(blue.get(ip), None);
    };

    // Ping still passes, as with a wrong security group.
    db.netns().nft(&format!("table ip group {{ chain in {{ type filter hook input priority 0; ip saddr {} tcp dport 80 drop; }}; }}", h2.v4()));
    fails_over("path lost");
    warns(&lab, h2, "outside target db");
    prints(&lab, h1, "why app db:80", "app reaches db:80");
    db.netns().nft("delete table ip group");
    app.reaches(&lab, ip, "db", h2.v4());

    h2.isolate();
    fails_over("host lost");
    h3.isolate();
    prints(&lab, h1, &format!("why app {NAME}:80 --json"), "host-down");
    weft(h1, "restart").ok();
    for name in [NAME, "db.weft.internal"] {
        assert!(
            app.command(&format!("dig +short {name}"))
                .ok()
                .lines()
                .any(|line| line == ip)
        );
    }
    assert_eq!((app.get(NAME), blue.get(NAME)), (None, None));
    h3.reconnect();
    app.reaches(&lab, ip, "db", h3.v4());
}

#[test]
fn two_sites_use_the_same_subnet() {
    let lab = Lab::new("outside-twins");
    let subnets = ["a", "b"].map(|name| lab.subnet(name));
    let hosts = [lab.host("h1", &subnets[0]), lab.host("h2", &subnets[1])];
    let machines = [
        lab.client("nas", &subnets[0]),
        lab.client("printer", &subnets[1]),
    ];
    let _servers = machines.each_ref().map(serve);
    lab.cluster(&hosts);
    for (host, machine) in hosts.iter().zip(&machines) {
        host.command("ip address add 192.168.77.2/24 dev eth0").ok();
        machine
            .command("ip address add 192.168.77.5/24 dev eth0")
            .ok();
        machine
            .command("ip route add 10.32.0.0/12 via 192.168.77.2")
            .ok();
        attach(
            host,
            &format!("--outside 192.168.77.5 --name {}", machine.name()),
        );
        attach(
            host,
            &format!("--lan 192.168.77.0/24 --name lan-{}", host.name()),
        );
    }
    let app = hosts[0].serve("app", &[]);
    for machine in &machines {
        app.reaches(&lab, machine.name(), machine.name(), "192.168.77.2");
        machine.reaches(&lab, app.ip(), "app", "192.168.77.5");
    }
}

#[test]
#[ignore = "a measurement"]
fn measure_throughput_beside_a_container() {
    let lab = Lab::new("outside-speed");
    let subnet = lab.subnet("a");
    let ([h1, h2], nas) = (
        lab.pair_with(&subnet, [&[], &[]]),
        lab.client("nas", &subnet),
    );
    let (_nas, _web) = (
        nas.spawn("iperf3", &["iperf3", "-s"]),
        Container::start(&h2, "web", &[], &IPERF),
    );
    attach(&h2, &format!("--outside {} --name nas", nas.v4()));
    let client = h1.serve("client", &[]);
    lab.wait("both answer", 20, || {
        client.pings("nas") && client.pings("web")
    });
    for _ in 0..5 {
        let [target, container] = ["nas", "web"].map(|to| throughput(&client, to));
        println!(
            "target {target:.2} Gbit/s, container {container:.2}, ratio {:.2}",
            target / container
        );
    }
}
