//! Hosts with several addresses and uplinks: replies leave from the address that was asked, and a
//! provider may fail.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use weft_lab::{Host, Lab, Loses, Subnet, Uplink, answers, hold, wait_for_answers};

/// Gives a host a second uplink.
type SecondUplink = fn(&Lab, &Host, &Subnet) -> [Uplink; 2];

/// A host with two uplinks and another host, each on its own subnet.
fn multihomed(lab: &Lab, second_uplink: SecondUplink) -> (Host, [Uplink; 2], Host) {
    let [first, second, far] = ["a", "b", "c"].map(|name| lab.subnet(name));
    let host = lab.host("h1", &first);
    let uplinks = second_uplink(lab, &host, &second);
    (host, uplinks, lab.host("h2", &far))
}

fn is_joined_by_second_uplink(name: &str, second_uplink: SecondUplink) {
    let lab = Lab::new(name);
    let (h1, uplinks, h2) = multihomed(&lab, second_uplink);
    h1.up(&[]);
    uplinks[0].fail(Loses::All);
    h2.join(&h1);
    lab.wait_members(&[h1.clone(), h2.clone()]);
}

#[test]
fn a_host_is_joined_by_its_second_uplink() {
    is_joined_by_second_uplink("second", Lab::two_uplinks);
}

#[test]
fn a_host_is_joined_by_its_second_default_route() {
    is_joined_by_second_uplink("metric", Lab::two_default_routes);
}

/// Makes `host` accept tunnels from only one address of this subnet, as behind a firewall.
fn hear_only(host: &Host, address: IpAddr) {
    let (version, prefix) = match address {
        IpAddr::V4(_) => ("ip", 24),
        IpAddr::V6(_) => ("ip6", 64),
    };
    let net = ipnet::IpNet::new(address, prefix).unwrap().trunc();
    host.netns().nft(&format!(
        "table inet hears {{
            chain in {{
                type filter hook input priority 0;
                {version} saddr {net} {version} saddr != {address} udp sport 6783 drop
            }}
        }}
        "
    ));
}

fn is_joined_by_floating_address(name: &str, of_version: fn(&IpAddr) -> bool, alone: fn(&Host)) {
    let lab = Lab::new(name);
    let [h1, h2] = lab.two();
    let (v4, v6) = h1.add_floating_address();
    let both = [Some(IpAddr::V4(v4)), v6.map(IpAddr::V6)];
    let address = both.into_iter().flatten().find(of_version).unwrap();
    alone(&h2);
    hear_only(&h2, address);
    h1.up(&["--advertise", &address.to_string()]);
    h2.join(&h1);
    lab.wait_members(&[h1.clone(), h2.clone()]);
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    lab.wait("they talk", 20, || b.pings(&a.ip().to_string()));
}

#[test]
fn a_host_is_joined_by_its_floating_address() {
    is_joined_by_floating_address("floating4", IpAddr::is_ipv4, Host::use_ipv4_alone);
}

#[test]
fn a_host_is_joined_by_its_floating_ipv6_address() {
    is_joined_by_floating_address("floating6", IpAddr::is_ipv6, Host::use_ipv6_alone);
}

/// The first provider fails while containers communicate, and both hosts keep their session.
fn connections_outlive_the_first_provider(name: &str, second_uplink: SecondUplink, loses: Loses) {
    let lab = Lab::new(name);
    let (h1, uplinks, h2) = multihomed(&lab, second_uplink);
    lab.cluster(&[h1.clone(), h2.clone()]);
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let connection = [hold(&h1, [&a, &b], 20, 20), hold(&h2, [&b, &a], 20, 20)];
    uplinks[0].fail(loses);
    let (before, failed) = (connection.each_ref().map(answers), Instant::now());
    lab.wait("both connections continue", 5, || {
        // Answers from before the failure may be counted only now.
        let after = connection.each_ref().map(answers);
        after
            .iter()
            .zip(before)
            .all(|(after, before)| *after >= before + 5)
    });
    println!("{loses:?}: continued after {:?}", failed.elapsed());
    connection
        .iter()
        .for_each(|connection| wait_for_answers(&lab, connection));
    assert_eq!((h1.alive(), h2.alive()), (2, 2));
    let warns = || h1.status()["warning_details"][0]["code"] == "uplink-failed";
    lab.wait("the host warns", 20, warns);
    uplinks[0].recover();
    lab.wait("the warning ends", 60, || !warns());
}

#[test]
fn connections_continue_when_the_first_provider_fails() {
    connections_outlive_the_first_provider("failover", Lab::two_uplinks, Loses::All);
}

#[test]
fn connections_continue_when_the_first_provider_loses_what_the_host_sends() {
    connections_outlive_the_first_provider("mute", Lab::two_uplinks, Loses::Outgoing);
}

#[test]
fn connections_continue_when_the_first_provider_loses_what_is_for_the_host() {
    connections_outlive_the_first_provider("deaf", Lab::two_uplinks, Loses::Incoming);
}

#[test]
fn connections_continue_by_a_second_default_route() {
    connections_outlive_the_first_provider("spare", Lab::two_default_routes, Loses::All);
}

#[test]
fn published_ports_answer_by_the_uplink_that_was_asked() {
    let lab = Lab::new("asked");
    let (h1, uplinks, h2) = multihomed(&lab, Lab::two_uplinks);
    lab.cluster(&[h1.clone(), h2.clone()]);
    let client = lab.host("client", h2.subnet());
    h1.publish_web();
    let response: Vec<SocketAddr> = uplinks
        .iter()
        .flat_map(|uplink| [Some(uplink.v4().into()), uplink.v6().map(IpAddr::V6)])
        .flatten()
        .map(|ip| SocketAddr::new(ip, 8080))
        .collect();
    // The container is first on the host that is asked, then on the other one.
    for host in [&h1, &h2] {
        let web = host.serve("web", &[]);
        for to in &response {
            lab.wait(&format!("an answer from {to}"), 20, || {
                client.tool(&["ask", "tcp", &to.to_string()]).is_ok()
            });
        }
        web.stop();
    }
}
