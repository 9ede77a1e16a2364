//! A cluster that is too large for sessions between all hosts.

use std::ops::Range;

use weft_lab::{Host, Lab, hold, wait_for_answers};

/// Clusters of up to 32 hosts have sessions between all of them.
const HOSTS: usize = 36;
/// Most hosts that one keeps sessions with.
const NEIGHBOURS: usize = 10;
/// These hosts use VXLAN with each other. They are so many that some are not neighbours.
const TRUSTING: Range<usize> = 2..6;

/// Names of the live peers with which this host has no session.
fn idle_peers(host: &Host) -> Vec<String> {
    let idle = host.peers().into_iter().filter(|row| row["idle"] == true);
    idle.filter_map(|row| Some(row["name"].as_str()?.to_owned()))
        .collect()
}

#[test]
fn sessions_begin_with_the_first_packet_or_command() {
    let lab = Lab::new("large");
    let wire = lab.subnet("a");
    let hosts: Vec<Host> = (0..HOSTS)
        .map(|n| lab.host(&format!("h{n}"), &wire))
        .collect();
    let last = &hosts[HOSTS - 1];
    hosts[0].up(&[]);
    for (number, host) in hosts.iter().enumerate().skip(1) {
        let flags: &[&str] = match TRUSTING.contains(&number) {
            true => &["--join", "-", "--trusted-subnet", "192.0.2.0/24"],
            false => &["--join", "-"],
        };
        host.up_with(flags, hosts[0].token(&[]).as_bytes()).ok();
    }
    lab.wait_members(&hosts);
    let trusting = &hosts[TRUSTING];
    let use_vxlan = || {
        let vxlan = |row: &serde_json::Value| row["carrier"] == "vxlan";
        let count = |host: &Host| host.peers().into_iter().filter(vxlan).count();
        trusting.iter().all(|h| count(h) == trusting.len() - 1)
    };
    lab.wait("the hosts that trust their subnet use VXLAN", 60, use_vxlan);
    let [near, far] = [0, 1].map(|n| trusting[n].serve(&format!("plain{n}"), &[]));
    let connection = hold(&trusting[0], [&near, &far], 3, 30);

    let named = |name: &str| hosts.iter().find(|host| host.name() == name).unwrap();
    lab.wait("sessions that only the joins needed have ended", 60, || {
        idle_peers(last).len() >= HOSTS - 1 - NEIGHBOURS
    });
    // weft can't see VXLAN traffic, so these sessions must stay.
    lab.wait("other sessions of such a host have ended", 60, || {
        idle_peers(&trusting[0]).len() >= HOSTS - 1 - NEIGHBOURS - TRUSTING.len()
    });
    assert!(use_vxlan(), "{:?}", trusting[0].peers());
    wait_for_answers(&lab, &connection);

    let idle = idle_peers(last);
    let peers = last.weft(&["peers"]).ok();
    assert!(
        peers.contains("on demand") && !peers.contains("unreachable"),
        "{peers}"
    );

    let client = last.serve("client", &[]);
    let server = named(&idle[0]).serve("server", &[]);
    lab.wait("it answers", 30, || client.fetches(&server, 1_000_000));
    assert_eq!(last.peer(&idle[0])["carrier"], "udp");
    let _explained = named(&idle[1]).serve("explained", &[]);
    lab.wait("the name is known", 20, || {
        last.weft(&["ps"]).ok().contains("explained")
    });
    let why = last.weft(&["why", "client", "explained:80"]).stdout;
    let reached = format!("{} is reached by udp", idle[1]);
    assert!(why.contains(&reached), "{why}");

    let states = crate::cluster_status::states(last);
    assert_eq!(states.as_array().unwrap().len(), HOSTS, "{states}");

    let dead = named(&idle[2]);
    dead.kill9();
    for host in [named(&idle[0]), last] {
        lab.wait("it is down", 30, || host.alive() == HOSTS - 1);
    }
    dead.up(&[]);
    lab.wait_members(&hosts);
}
