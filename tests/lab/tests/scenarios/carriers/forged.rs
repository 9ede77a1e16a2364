//! Unsolicited VXLAN packets: from outside, from a neighbour, in fragments, and from users of the
//! host itself.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use nix::sys::signal::Signal;
use weft_lab::{
    Container, Forged, Host, Lab, Spawned, TIMES, forged_file as file, hold, signal,
    vxlan_mac as mac, wait_for_answers,
};

use crate::upgrade::hang_a_successor;

use super::{TRUSTED, VXLAN, ipv6, trusting, wait_carrier};

/// Port that forged datagrams are sent to.
const PORT: u16 = 80;
/// A thousand forged packets of each kind are sent.
const ROUNDS: usize = 1000 / TIMES;

/// Two hosts on VXLAN with a container each, and a perfect forgery of a packet from the first
/// container to `b`.
struct Scene {
    lab: Lab,
    hosts: [Host; 2],
    a: Container,
    b: Container,
    neighbour: Host,
    outside: Host,
    /// Address of a host, in the IP version that the carrier uses.
    address: fn(&Host) -> IpAddr,
}

fn scene(name: &str) -> Scene {
    scene_by(name, trusting, |host| host.v4().into())
}

fn scene6(name: &str) -> Scene {
    scene_by(name, ipv6::trusting, |host| host.v6().into())
}

fn scene_by(name: &str, trusting: fn(&Lab) -> [Host; 2], address: fn(&Host) -> IpAddr) -> Scene {
    let lab = Lab::new(name);
    let hosts = trusting(&lab);
    let (a, b) = (hosts[0].serve("a", &[]), hosts[1].serve("b", &[]));
    let neighbour = lab.host("h3", hosts[0].subnet());
    let outside = lab.host("outside", &lab.subnet("o"));
    // Neighbours have each other's MAC addresses, so that forged packets are not lost for lack of a
    // reply.
    for host in [&neighbour, &outside] {
        let ping = ["ping", "-c1", "-w3", &address(&hosts[1]).to_string()];
        host.run(&ping).ok();
    }
    Scene {
        lab,
        hosts,
        a,
        b,
        neighbour,
        outside,
        address,
    }
}

impl Scene {
    fn perfect<'a>(&self, text: &'a str) -> Forged<'a> {
        Forged {
            from: (self.address)(&self.hosts[0]),
            to: (self.address)(&self.hosts[1]),
            macs: (mac(&self.hosts[0]), mac(&self.hosts[1])),
            inner: (self.a.ip(), self.b.ip()),
            text,
        }
    }

    /// Sends from the host as root, including the IP header.
    fn send(&self, from: &Host, name: &str, packets: &[Vec<u8>]) {
        let file = file(&self.lab, name, &vec![packets.to_vec(); ROUNDS].concat());
        let sent = from.tool(&["replay", &file, "--exact"]).ok();
        assert_eq!(sent, (1000 * packets.len()).to_string());
    }

    /// The neighbour sends a thousand forged packets a second from its own address, until this is
    /// dropped.
    fn forges_all_the_time(&self, text: &str) -> Spawned {
        let own = Forged {
            from: (self.address)(&self.neighbour),
            ..self.perfect(text)
        };
        let path = self.lab.dir().join("forged-stream");
        std::fs::write(&path, own.payload()).unwrap();
        let to = self.carrier_of_the_second();
        let stream = ["payload", &path.to_string_lossy(), &to, "1000000"];
        self.neighbour.spawn_tool("stream", &stream)
    }

    fn carrier_of_the_second(&self) -> String {
        SocketAddr::new((self.address)(&self.hosts[1]), VXLAN).to_string()
    }

    /// Sends from the router, which can use any source address.
    fn send_as_anybody(&self, name: &str, packets: &[Vec<u8>]) {
        let file = file(&self.lab, name, packets);
        let tool = Host::binary("lab-tool");
        let replay = [tool.as_str(), "replay", &file, "--exact"];
        self.lab.router().run(&replay).ok();
    }

    /// Number of copies that the container on the second host has received.
    fn received(&self, text: &str) -> usize {
        let received = self.b.server_log();
        received.lines().filter(|line| line.contains(text)).count()
    }

    /// Waits until all packets sent before have been processed: packets on one path do not overtake
    /// each other.
    fn settle(&self) {
        for host in [&self.neighbour, &self.outside, &self.hosts[0]] {
            let to = (self.address)(&self.hosts[1]).to_string();
            let ping = ["ping", "-c2", "-w5", &to];
            host.run(&ping).ok();
        }
        let to = format!("{}:{PORT}", self.b.ip());
        self.a.ask("udp", &to).ok();
    }
}

#[test]
fn forged_vxlan_gets_nothing_through() {
    gets_nothing_through(&scene("vxforged"));
}

#[test]
fn forged_vxlan_gets_nothing_through_by_ipv6_either() {
    gets_nothing_through(&scene6("vx6forged"));
}

fn gets_nothing_through(s: &Scene) {
    // A packet with the peer's address and MAC gets in, which is the limit of a trusted network. It
    // shows that the following packets are forged well enough, including the fragments.
    s.send_as_anybody("perfect", &[s.perfect("perfect").packet()]);
    s.send_as_anybody("pieces", &s.perfect("pieces").fragments(32));
    s.lab
        .wait("a perfect forgery gets in, whole and in pieces", 10, || {
            ["perfect", "pieces"].map(|text| s.received(text)) == [TIMES; 2]
        });
    for (sender, name) in [(&s.neighbour, "neighbour"), (&s.outside, "outside")] {
        let own = Forged {
            from: (s.address)(sender),
            ..s.perfect(name)
        };
        s.send(sender, name, &[own.packet()]);
        let mut all: Vec<_> = [8, 16, 24, 32, 48].map(|first| own.fragments(first)).into();
        all.extend(own.to.is_ipv6().then(|| own.behind_options()));
        for (at, pieces) in all.into_iter().enumerate() {
            s.send(sender, &format!("{name}-{at}"), &pieces);
            let turned: Vec<_> = pieces.into_iter().rev().collect();
            s.send(sender, &format!("{name}-{at}-turned"), &turned);
        }
    }
    // From the peer's own address with another node's MAC, or an unknown one.
    for (name, from_mac) in [("own", mac(&s.hosts[1])), ("any", [2, 0, 0, 0, 0, 9])] {
        let text = format!("mac-{name}");
        let other = Forged {
            macs: (from_mac, mac(&s.hosts[1])),
            ..s.perfect(&text)
        };
        s.send_as_anybody(&text, &vec![other.packet(); ROUNDS]);
    }
    s.settle();
    for text in ["neighbour", "outside", "mac-"] {
        assert_eq!(s.received(text), 0, "{text}: {}", s.b.server_log());
    }
}

#[test]
fn a_peer_can_only_send_from_its_own_containers_addresses() {
    let s = scene("vxspoof");
    let c = s.hosts[1].serve("c", &[]);
    // As if the peer were compromised: its address and MAC, but other inner sources.
    for (name, source) in [
        ("of-the-other", c.ip()),
        ("of-nobody", Ipv4Addr::from(u32::from(c.ip()) + 100)),
        ("outside", Ipv4Addr::new(203, 0, 113, 9)),
        ("loopback", Ipv4Addr::new(127, 0, 0, 1)),
        ("link-local", Ipv4Addr::new(169, 254, 1, 1)),
    ] {
        let text = format!("spoofed-{name}");
        let forged = Forged {
            inner: (source, s.b.ip()),
            ..s.perfect(&text)
        };
        s.send_as_anybody(&text, &vec![forged.packet(); ROUNDS]);
    }
    s.settle();
    assert_eq!(s.received("spoofed"), 0, "{}", s.b.server_log());
}

#[test]
fn host_users_can_t_forge_vxlan() {
    users_can_t_speak_as_the_carrier(&scene("vxuser"));
}

#[test]
fn host_users_can_t_forge_vxlan_by_ipv6() {
    users_can_t_speak_as_the_carrier(&scene6("vx6user"));
}

fn users_can_t_speak_as_the_carrier(s: &Scene) {
    let to = s.carrier_of_the_second();
    let tool = Host::binary("lab-tool");
    let long = "user".repeat(600);
    for (name, text) in [("short", "user"), ("long", long.as_str())] {
        let path = s.lab.dir().join(name);
        std::fs::write(&path, s.perfect(text).payload()).unwrap();
        let path = path.to_string_lossy().into_owned();
        let nobody = ["--reuid=65534", "--regid=65534", "--clear-groups"];
        let setpriv = [&["setpriv"], &nobody[..]].concat();
        for user in [&setpriv[..], &[]] {
            let args = [user, &[tool.as_str(), "payload", &path, &to, "1000"]].concat();
            assert_eq!(s.hosts[0].run(&args).ok(), "0", "the host let them out");
            // Other ports are allowed.
            let other = to.replace("6784", "6785");
            let args = [user, &[tool.as_str(), "payload", &path, &other, "3"]].concat();
            assert_eq!(s.hosts[0].run(&args).ok(), "3");
        }
    }
    s.settle();
    assert_eq!(s.received("user"), 0, "{}", s.b.server_log());
}

/// A virtual machine or another runtime's container behind a masquerading host would send from the
/// host's own address.
#[test]
fn forwarded_packets_are_not_accepted_as_vxlan() {
    let lab = Lab::new("vxforward");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2"].map(|name| lab.host(name, &subnet));
    // The host forwards for others already, so weft does not block forwarding.
    hosts[0].netns().sysctl("net.ipv4.ip_forward", "1");
    lab.cluster_with(&hosts, [&TRUSTED, &TRUSTED]);
    wait_carrier(&lab, &hosts, "vxlan");
    let [h1, h2] = &hosts;
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let guest = lab.netns("guest");
    let pair = "link add vm0 type veth peer name eth0 netns";
    let pair: Vec<&str> = pair.split(' ').chain([guest.name()]).collect();
    h1.netns().ip(&pair).ok();
    for (netns, command) in [
        (h1.netns(), "addr add 192.168.77.1/24 dev vm0"),
        (h1.netns(), "link set vm0 up"),
        (&guest, "addr add 192.168.77.2/24 dev eth0"),
        (&guest, "link set eth0 up"),
        (&guest, "route add default via 192.168.77.1"),
    ] {
        netns.ip(&command.split(' ').collect::<Vec<_>>()).ok();
    }
    h1.netns().nft(
        "table ip lab {
            chain post { type nat hook postrouting priority 100; oifname \"eth0\" masquerade; }
        }
        ",
    );
    let mut server = h2.spawn_tool("server", &["serve", "--name", "server", "--port", "7000"]);
    server.wait_for("ready", Duration::from_secs(5));
    let forged = Forged {
        from: h1.v4().into(),
        to: h2.v4().into(),
        macs: (mac(h1), mac(h2)),
        inner: (a.ip(), b.ip()),
        text: "forwarded",
    };
    let path = lab.dir().join("forwarded");
    std::fs::write(&path, forged.payload()).unwrap();
    let path = path.to_string_lossy().into_owned();
    let tool = Host::binary("lab-tool");
    let payload = |port: u16| {
        let to = format!("{}:{port}", h2.v4());
        guest.run(&[&tool, "payload", &path, &to, "20"]).ok()
    };
    assert_eq!(payload(VXLAN), "20");
    assert_eq!(payload(7000), "20");
    // Forwarding works, and the guest's packets have the host's own address.
    let from_host = format!("udp {} ", h1.v4());
    lab.wait("the guest is heard", 10, || {
        server.stdout().contains(&from_host)
    });
    a.ask("udp", &format!("{}:80", b.ip())).ok();
    assert!(!b.server_log().contains("forwarded"), "{}", b.server_log());
}

/// Someone flushes the host's rules. weft restores them; until then a table that only weft can
/// change blocks the packets that a neighbour forges at that moment.
#[test]
fn flushing_the_host_s_rules_lets_no_vxlan_in() {
    let s = scene("vxflush");
    let [h1, h2] = &s.hosts;
    let hold = hold(h1, [&s.a, &s.b], 10, 15);
    let _stream = s.forges_all_the_time("meanwhile");
    for damage in [
        "flush ruleset\n",
        "flush chain inet weft base_vxlan_in\n",
        "flush chain inet weft base_raw\n",
        "delete table inet weft\n",
        "insert rule inet weft base_vxlan_in accept\n",
        "flush ruleset\n",
    ] {
        let before = s.received("meanwhile");
        h2.netns().nft(damage);
        s.lab.wait("the filter stands again", 5, || {
            let chain = |name| {
                h2.run(&["nft", "list", "chain", "inet", "weft", name])
                    .stdout
            };
            let rules = chain("base_vxlan_in");
            let leads_there = chain("base_raw").contains("goto base_vxlan_in");
            leads_there && rules.contains("drop") && rules.matches("accept").count() == 4
        });
        wait_for_answers(&s.lab, &hold);
        wait_carrier(&s.lab, &s.hosts, "vxlan");
        let slipped = s.received("meanwhile") - before;
        assert_eq!(slipped, 0, "{damage} forged packets got in");
    }
    // That table can't be removed by others either, and it is gone with the daemon.
    let own = |host: &Host| {
        let tables = host.run(&["nft", "list", "tables"]).stdout;
        let own = tables.lines().find(|line| line.contains("weft_vxlan_"));
        own.map(str::to_owned)
    };
    let table = own(h2).expect("a table of weft's own");
    h2.run(&["nft", "flush", "ruleset"]).ok();
    assert_eq!(own(h2).as_ref(), Some(&table));
    h2.run(&["nft", "list", "ruleset"]).ok();
    h2.weft(&["restart"]).ok();
    s.lab.wait("its successor has one of its own", 10, || {
        own(h2).is_some_and(|next| next != table)
    });
    h2.kill9();
    assert_eq!(own(h2), None);
}

/// While one daemon replaces another, nothing restores the rules: the table is handed over to the
/// successor, and back.
#[test]
fn flushing_the_rules_during_a_restart_lets_no_vxlan_in() {
    let s = scene("vxrestart");
    let [h1, h2] = &s.hosts;
    let hold = hold(h1, [&s.a, &s.b], 10, 15);
    let _stream = s.forges_all_the_time("meanwhile");
    let (successor, restart) = hang_a_successor(h2);
    h2.netns().nft("flush ruleset\n");
    signal(successor, Signal::SIGKILL);
    drop(restart);
    s.lab.wait("the old daemon goes on", 20, || h2.alive() == 2);
    wait_carrier(&s.lab, &s.hosts, "vxlan");
    wait_for_answers(&s.lab, &hold);
    assert_eq!(s.received("meanwhile"), 0, "forged packets got in");
}

/// A service manager keeps that table's socket, so the table survives a killed daemon.
#[test]
fn flushing_the_rules_after_a_crash_lets_no_vxlan_in() {
    let s = scene("vxmanager");
    let [h1, h2] = &s.hosts;
    h2.kill9();
    let path = h2.dir().join("notify");
    let weft = Host::binary("weft");
    let manage = [
        "manage",
        path.to_str().unwrap(),
        &weft,
        "up",
        "--foreground",
    ];
    let service = [&manage[..], &TRUSTED].concat();
    let mut manager = h2.spawn_tool("manager", &service);
    manager.wait_for("stores weft-shield", Duration::from_secs(30));
    wait_carrier(&s.lab, &s.hosts, "vxlan");
    let hold = hold(h1, [&s.a, &s.b], 10, 15);
    let _stream = s.forges_all_the_time("meanwhile");
    let starts = |manager: &Spawned| manager.stdout().matches("ready\n").count();
    let before = starts(&manager);
    h2.kill9();
    h2.netns().nft("flush ruleset\n");
    s.lab
        .wait("it is up again", 30, || starts(&manager) > before);
    wait_carrier(&s.lab, &s.hosts, "vxlan");
    wait_for_answers(&s.lab, &hold);
    assert_eq!(s.received("meanwhile"), 0, "forged packets got in");
    h2.weft(&["down"]).ok();
    manager.wait_for("kept \n", Duration::from_secs(10));
    let tables = h2.run(&["nft", "list", "tables"]).stdout;
    assert!(!tables.contains("weft"), "{tables}");
}
