//! All hosts of a cluster get new addresses while they are off, like cloud machines that are
//! stopped and started.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use weft_lab::{Host, Lab, Spawned, assert_no_warning};

/// Replaces a host's addresses on its subnet.
fn readdress(host: &Host) -> Ipv4Addr {
    let moved = |last: u8| last + 100;
    let [a, b, c, d] = host.v4().octets();
    let v4 = Ipv4Addr::new(a, b, c, moved(d));
    let gateway = host.subnet_gateway().to_string();
    let ip = |args: &str| {
        let words: Vec<&str> = std::iter::once("ip").chain(args.split(' ')).collect();
        host.run(&words).ok()
    };
    ip("addr flush dev eth0 scope global");
    ip(&format!("addr add {v4}/24 dev eth0"));
    ip(&format!("route replace default via {gateway}"));
    if let Some(IpAddr::V6(old)) = host.addrs().into_iter().find(IpAddr::is_ipv6) {
        let mut parts = old.segments();
        parts[7] += 0x100;
        let net = format!("{:x}:{:x}:{:x}", parts[0], parts[1], parts[2]);
        ip(&format!(
            "addr add {}/64 dev eth0 nodad",
            std::net::Ipv6Addr::from(parts)
        ));
        ip(&format!("route replace ::/0 via {net}::1"));
    }
    v4
}

/// Stops all daemons and replaces the hosts' addresses.
fn move_all(hosts: &[Host]) {
    hosts
        .iter()
        .for_each(|host| drop(host.weft(&["down"]).ok()));
    for host in hosts {
        readdress(host);
    }
}

/// Waits until all hosts see each other. Prints the time, for measurements.
fn is_whole(lab: &Lab, hosts: &[Host], since: Instant) {
    let all = || hosts.iter().all(|host| host.alive() == hosts.len());
    lab.wait("the cluster is whole again", 10, all);
    eprintln!("whole after {:.1} s", since.elapsed().as_secs_f32());
}

/// A resolver on the router that answers every name with this address.
fn resolver(lab: &Lab, at: &str, answer: Ipv4Addr) -> Spawned {
    let (tool, at) = (Host::binary("lab-tool"), format!("{at}:53"));
    let mut resolver = lab.spawn_on_router("dns", &[&tool, "dns", &at, &answer.to_string()]);
    resolver.wait_for("ready", Duration::from_secs(5));
    resolver
}

#[test]
fn hosts_on_one_link_find_each_other() {
    let lab = Lab::new("link");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "h3"].map(|name| lab.host(name, &subnet));
    lab.cluster(&hosts);
    move_all(&hosts);
    let stranger = lab.host("stranger", &subnet);
    let seen = stranger.capture("stranger");
    hosts.iter().for_each(|host| host.up(&[]));
    is_whole(&lab, &hosts, Instant::now());
    let cluster = hosts[0].status()["cluster"].as_str().unwrap().to_owned();
    let calls: Vec<_> = seen.stop().into_iter().filter(|f| f.is_udp(6783)).collect();
    assert!(!calls.is_empty(), "they called everybody on the link");
    assert!(calls.len() < 100, "{} calls", calls.len());
    assert!(!cluster.is_empty());
}

#[test]
fn hosts_on_a_link_with_ipv6_alone_find_each_other() {
    let lab = Lab::new("link6");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &subnet));
    hosts.iter().for_each(Host::use_ipv6_alone);
    lab.cluster(&hosts);
    hosts
        .iter()
        .for_each(|host| drop(host.weft(&["down"]).ok()));
    hosts.iter().for_each(|host| {
        readdress(host);
        host.use_ipv6_alone();
    });
    hosts.iter().for_each(|host| host.up(&[]));
    is_whole(&lab, &hosts, Instant::now());
}

#[test]
fn one_member_s_dns_name_is_enough() {
    let lab = Lab::new("dyndns");
    let hosts = ["a", "b", "c"].map(|subnet| lab.host(&format!("h{subnet}"), &lab.subnet(subnet)));
    let [named, ..] = &hosts;
    let at = named.subnet_gateway();
    hosts
        .iter()
        .for_each(|host| host.use_name_server(at.into()));
    let dns = resolver(&lab, &at.to_string(), named.v4());
    let flags = ["--advertise", "home.example.org"];
    named.up(&flags);
    assert_no_warning(&named.status());
    let token = named.token(&["--reusable"]);
    hosts[1..]
        .iter()
        .for_each(|host| drop(host.join_with(&token).ok()));
    lab.wait_members(&hosts);
    drop(dns);
    move_all(&hosts);

    // The name still has the old address, as in the first minute after a change.
    named.up(&flags);
    hosts[1..].iter().for_each(|host| host.up(&[]));
    let warned = named.status()["warning_details"].to_string();
    assert!(warned.contains("name-unresolved"), "{warned}");
    let [a, b, c, d] = named.v4().octets();
    let _dns = resolver(&lab, &at.to_string(), Ipv4Addr::new(a, b, c, d + 100));
    is_whole(&lab, &hosts, Instant::now());
    lab.wait("the warning goes", 20, || {
        !named.status()["warning_details"]
            .to_string()
            .contains("name-unresolved")
    });
}

#[test]
fn a_token_gives_members_new_addresses_without_being_used_up() {
    let lab = Lab::new("told");
    let hosts = ["a", "b", "c"].map(|subnet| lab.host(&format!("h{subnet}"), &lab.subnet(subnet)));
    lab.cluster(&hosts);
    move_all(&hosts);
    let [first, running, stopped] = &hosts;
    first.up(&[]);
    running.up(&[]);
    let token = first.token(&[]);
    let output = running.join_with(&token).ok();
    assert!(output.contains("already up"), "{output}");
    stopped.join_with(&token).ok();
    is_whole(&lab, &hosts, Instant::now());
    // The invitation was not used up.
    let newcomer = lab.host("new", first.subnet());
    newcomer.join_with(&token).ok();
    let foreign = lab.host("other", first.subnet());
    foreign.up(&[]);
    foreign.publish_web();
    let error = running.join_with(&foreign.token(&[])).fails_with(1);
    assert!(
        error.contains("another") || error.contains("cluster"),
        "{error}"
    );
}
