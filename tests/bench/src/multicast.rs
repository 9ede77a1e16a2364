//! Multicast between containers on three hosts: the time of a join, packet loss, and the effect of
//! a flood.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use weft_lab::{Container, Host, Lab, Spawned};

use crate::contest::Options;
use crate::measure::{Value, number_after};
use crate::pair::thread_in;
use crate::report;

const MEMBERS: usize = 10;
const JOINS: u8 = 100;
const GROUP: &str = "239.1.1.1:5000";
const FLOODED: &str = "239.9.9.9:5001";
/// Datagrams of 100 bytes that each member should get, and their number per second.
const SENT: u32 = 10_000;
const RATE: &str = "5000";
const ABOUT: &str = "\
Ten containers on three hosts receive 5,000 datagrams of 100 bytes per second from another one. With unicast, ten programs in
the sending container do the same work. The flood comes from a neighbour of the sender, as fast as it can send, to a group with
a member on another host.";

/// Returns the section's text.
pub(crate) fn measure(options: &Options) -> String {
    let lab = Lab::new("multicast");
    let hosts = lab.trio();
    let (sender, loud) = (hosts[0].serve("sender", &[]), hosts[0].serve("loud", &[]));
    let members: Vec<Container> = (0..MEMBERS)
        .map(|n| hosts[n % 3].serve(&format!("member-{n}"), &[]))
        .collect();
    let joins: Vec<Value> = (0..JOINS).map(|n| join(&sender, &members[1], n)).collect();
    let log = &hosts[0];
    let to_group = || loss(log, &sender, &members, &[GROUP.to_owned()]);
    let own: Vec<String> = members.iter().map(|m| format!("{}:5000", m.ip())).collect();
    let (mut multicast, mut unicast, mut flooded) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        multicast.push(to_group());
        unicast.push(loss(log, &sender, &members, &own));
        let _member = listen(log, &members[1], FLOODED);
        let flood = ["to-group", FLOODED, "100000000", "0", "1000", "flood"];
        let _flood = loud.spawn_tool(log, "flood", &flood);
        flooded.push(to_group());
    }
    let table = report::medians_and_maxima(&[
        ("from a join to the first packet, 100 joins, ms", joins),
        ("loss with multicast, %", multicast),
        ("loss with unicast, %", unicast),
        ("loss with multicast during a flood, %", flooded),
    ]);
    drop((members, sender, loud));
    drop(options.end_if_interrupted((hosts, lab)));
    report::section_of_rounds(ABOUT, options.rounds, &table)
}

fn socket_in(container: &Container, port: u16) -> UdpSocket {
    let netns = format!("/proc/{}/ns/net", container.pid());
    let bound = thread_in(&netns, move || {
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))
    });
    let bound = bound.join().expect("it only binds");
    bound.expect("the port is free")
}

/// Milliseconds from joining a new group until its first datagram arrives. One is sent every few
/// milliseconds.
fn join(sender: &Container, member: &Container, n: u8) -> Value {
    let (group, port) = (Ipv4Addr::new(239, 2, 2, n), 6000 + u16::from(n));
    let (from, to) = (socket_in(sender, 0), socket_in(member, port));
    let begun = Instant::now();
    let joined = to
        .set_read_timeout(Some(Duration::from_millis(1)))
        .and_then(|()| to.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED));
    joined.expect("a container may join");
    while from.send_to(b"x", (group, port)).is_err() || to.recv(&mut [0]).is_err() {
        assert!(begun.elapsed().as_secs() < 10, "nothing reaches {group}");
    }
    Value(Some(begun.elapsed().as_secs_f64() * 1e3))
}

fn listen(log: &Host, member: &Container, group: &str) -> Spawned {
    let name = format!("count-{}-{}", member.name(), &group[..5]);
    let mut counter = member.spawn_tool(log, &name, &["count-group", group]);
    counter.wait_for("ready", Duration::from_secs(10));
    counter
}

/// Percentage of datagrams that the members lose while the sender sends to each of these addresses.
fn loss(log: &Host, sender: &Container, members: &[Container], to: &[String]) -> Value {
    let counters = members.iter().map(|member| listen(log, member, GROUP));
    let counters: Vec<Spawned> = counters.collect();
    // Longer than any join takes.
    std::thread::sleep(Duration::from_secs(1));
    let count = SENT.to_string();
    let send = |to: &String| {
        let args = ["to-group", to, &count, RATE, "100", "x"];
        sender.spawn_tool(log, &format!("send-{to}"), &args)
    };
    let _senders: Vec<Spawned> = to.iter().map(send).collect();
    let arrived = counters.into_iter().map(|mut counter| {
        counter.wait(Duration::from_secs(60));
        number_after(&counter.stdout(), "came").0
    });
    let all = f64::from(SENT) * MEMBERS as f64;
    let arrived: Option<f64> = arrived.sum();
    Value(arrived.map(|arrived| 100.0 * (all - arrived) / all))
}
