//! The host's rules for incoming traffic decide about outside clients of published ports.

use std::net::{IpAddr, SocketAddr};

use weft_lab::{Container, Firewall, Host, Lab, Snapshot, Spawned, wait_for_answers};

use crate::labels::words;
use crate::ports::also_at;

/// The reference: a server on the host itself.
const PLAIN: u16 = 8080;
/// Published ports, with a backend on the host with the firewall and on the other one.
const NEAR: u16 = 8081;
const FAR: u16 = 8082;

/// Drops all incoming packets except those of open connections and of weft's tunnels.
pub(crate) const DENY: &str = "for t in iptables ip6tables; do
    $t -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT; $t -A INPUT -i lo -j ACCEPT
    $t -A INPUT -p 58 -j ACCEPT; $t -A INPUT -p udp --dport 6783 -j ACCEPT; $t -P INPUT DROP
done";

/// A host for firewalls with the three ports, and two outside clients.
pub(crate) struct Stage {
    near: Container,
    far: Container,
    _plain: Spawned,
    pub(crate) h1: Host,
    h2: Host,
    friend: Host,
    stranger: Host,
    lab: Lab,
}

impl Stage {
    pub(crate) fn with(name: &str, first: impl FnOnce(&Lab) -> Host) -> Self {
        let lab = Lab::new(name);
        let h1 = first(&lab);
        let h2 = lab.host("h2", &lab.subnet("b"));
        lab.cluster(&[h1.clone(), h2.clone()]);

        let outside = lab.subnet("o");
        Self {
            near: h1.serve_with("near", &words("-p 8081:80 -p 8081:80/udp")),
            far: h2.serve_with("far", &words("-p 8082:80 -p 8082:80/udp")),
            _plain: h1.spawn_tool("plain", &words("serve --name plain --port 8080")),
            h1,
            h2,
            friend: lab.client("friend", &outside),
            stranger: lab.client("stranger", &outside),
            lab,
        }
    }

    fn new(name: &str) -> Self {
        Self::with(name, |lab| lab.host("h1", &lab.subnet("a")))
    }

    fn sh(&self, script: &str) {
        self.h1.run(&["sh", "-ec", script]).ok();
    }

    /// Runs a script for `iptables` and `ip6tables` as `$t`, with the friend's address in `$friend`.
    fn for_both(&self, script: &str) {
        let (v4, v6) = (self.friend.v4(), self.friend.v6());
        self.sh(&format!(
            "t=iptables friend={v4} family=inet; {script}
            t=ip6tables friend={v6} family=inet6; {script}"
        ));
    }

    pub(crate) fn admit_friend(&self) {
        self.sh(DENY);
        self.for_both("$t -A INPUT -s $friend -j ACCEPT");
    }

    fn admit_by_ipset(&self) {
        self.sh(DENY);
        self.for_both(
            "ipset create $family hash:ip family $family; ipset add $family $friend
            $t -A INPUT -m set --match-set $family src -j ACCEPT",
        );
    }

    /// Returns the probes with another result than `is_served`. A server must see the client's address.
    fn unexpected(&self, client: &Host, all: &[SocketAddr], is_served: bool) -> Vec<String> {
        let probe = |proto: &str, to: SocketAddr| {
            let answer = client.tool(&["ask", proto, &to.to_string(), "--wait", "1"]);
            let own = client.addrs()[usize::from(to.is_ipv6())];
            let is_right = match is_served {
                true => answer.stdout.contains(&format!(" {own} ")),
                false => !answer.is_ok(),
            };
            (!is_right).then(|| format!("{} at {to}/{proto}: {:?}", client.name(), answer.stdout))
        };
        std::thread::scope(|scope| {
            let probes = all.iter().flat_map(|to| [("tcp", *to), ("udp", *to)]);
            let probes = probes.map(|(proto, to)| scope.spawn(move || probe(proto, to)));
            let probes = Vec::from_iter(probes).into_iter();
            probes.filter_map(|probe| probe.join().unwrap()).collect()
        })
    }

    fn expect(&self, client: &Host, at: &[IpAddr], ports: &[u16], is_served: bool) {
        let all = at
            .iter()
            .flat_map(|ip| ports.iter().map(|port| (*ip, *port)));
        let all = Vec::from_iter(all.map(SocketAddr::from));
        let mut wrong = Vec::new();
        // A port may open later, but must close at once.
        let is_right = self.lab.becomes_true(20, || {
            wrong = self.unexpected(client, &all, is_served);
            wrong.is_empty() || !is_served
        });
        assert!(
            is_right && wrong.is_empty(),
            "{wrong:#?}\n{}",
            self.h1.paste("nft -t list ruleset")
        );
    }

    fn serves_all(&self) {
        self.expect(&self.stranger, &self.h1.addrs(), &[PLAIN, NEAR, FAR], true);
    }

    fn serves_only_the_friend_at(&self, at: &[IpAddr], ports: &[u16]) {
        // The daemon has read the rules when it answers.
        self.h1.weft(&words("port ls"));
        self.expect(&self.friend, at, ports, true);
        self.expect(&self.stranger, at, ports, false);
    }

    pub(crate) fn serves_only_the_friend(&self) {
        self.serves_only_the_friend_at(&self.h1.addrs(), &[PLAIN, NEAR, FAR]);
    }

    fn hold(&self) -> Vec<Spawned> {
        let all = self.h1.addrs().into_iter().map(|ip| {
            let to = SocketAddr::new(ip, FAR).to_string();
            let name = format!("hold-{}", ip.is_ipv6());
            let connection = self.friend.spawn_tool(&name, &["hold", &to]);
            wait_for_answers(&self.lab, &connection);
            connection
        });
        all.collect()
    }
}

#[test]
fn ufw_decides_as_for_a_plain_server_also_with_its_default_for_outgoing_traffic() {
    let stage = Stage::new("incoming-ufw");
    let Stage { h1, friend, .. } = &stage;
    stage.serves_all();

    let ufw = Firewall::ufw(h1);
    ufw.run("ufw allow 6783/udp");
    h1.weft(&words("port ls")).ok();
    stage.expect(friend, &h1.addrs(), &[PLAIN, NEAR, FAR], false);
    // The other host has no firewall, and containers and hosts are no outside clients.
    stage.expect(friend, &stage.h2.addrs(), &[NEAR, FAR], true);
    for port in [NEAR, FAR] {
        let to = format!("{}:{port}", h1.v4());
        h1.tool(&["ask", "tcp", &to]).ok();
        stage.near.ask("tcp", &to).ok();
        stage.h2.tool(&["ask", "tcp", &to]).ok();
        stage.far.ask("tcp", &to).ok();
    }

    for client in friend.addrs() {
        ufw.run(&format!("ufw allow from {client}"));
    }
    stage.serves_only_the_friend();
    ufw.run("ufw allow out 6783/udp; ufw default deny outgoing; ufw reload");
    stage.serves_only_the_friend();

    ufw.run("ufw allow 8080:8082/tcp; ufw allow 8080:8082/udp");
    stage.serves_all();
}

#[test]
fn an_ipset_decides_and_connections_outlast_the_daemon() {
    let stage = Stage::new("incoming-ipset");
    let Stage { lab, h1, .. } = &stage;
    stage.admit_by_ipset();
    stage.serves_only_the_friend();

    let connections = stage.hold();
    h1.paste("iptables-save | iptables-restore; ip6tables-save | ip6tables-restore; weft restart")
        .ok();
    stage.serves_only_the_friend();
    for connection in &connections {
        wait_for_answers(lab, connection);
    }

    h1.kill9();
    stage.serves_only_the_friend_at(&h1.addrs(), &[PLAIN, NEAR]);
    h1.up(&[]);
    for connection in &connections {
        wait_for_answers(lab, connection);
    }
}

#[test]
fn a_firewall_that_starts_while_no_daemon_runs_decides() {
    let stage = Stage::new("incoming-late");
    stage.serves_all();
    stage.h1.kill9();
    stage.admit_friend();
    stage.serves_only_the_friend_at(&stage.h1.addrs(), &[PLAIN, NEAR]);
}

#[test]
fn rules_for_forwarded_traffic_that_name_the_uplink_still_apply() {
    let stage = Stage::new("incoming-forward");
    stage.for_both("$t -A INPUT -p tcp --dport 1 -j DROP");
    for chain in ["FORWARD", "DOCKER-USER"] {
        stage.for_both(&format!(
            "$t -F FORWARD; $t -N {chain} 2>/dev/null && $t -A FORWARD -j {chain}
            $t -A {chain} -i eth0 ! -s $friend -m conntrack --ctstate NEW -j DROP"
        ));
        stage.serves_only_the_friend_at(&stage.h1.addrs(), &[NEAR, FAR]);
    }
}

#[test]
fn each_uplink_and_floating_address_has_its_own_verdict_behind_strict_path_filters() {
    let mut uplinks = None;
    let stage = Stage::with("incoming-uplinks", |lab| {
        let h1 = lab.host("h1", &lab.subnet("a"));
        uplinks = Some(lab.two_uplinks(&h1, &lab.subnet("c")));
        h1.netns().sysctl("net.ipv4.conf.all.rp_filter", "1");
        // As with Docker, the strict check of a translated packet ignores rules for sources.
        h1.netns().sysctl("net.ipv4.conf.eth1.rp_filter", "2");
        h1
    });
    let Stage { h1, stranger, .. } = &stage;
    let [first, second] = uplinks.unwrap().map(|uplink| {
        let all: [IpAddr; 2] = [uplink.v4().into(), uplink.v6().unwrap().into()];
        all
    });
    stage.sh(DENY);
    stage.for_both("$t -A INPUT -i eth0 -s $friend -j ACCEPT; $t -A INPUT -i eth1 -j ACCEPT");
    stage.serves_only_the_friend_at(&first, &[PLAIN, NEAR, FAR]);
    stage.expect(stranger, &second, &[NEAR, FAR], true);

    let (v4, v6) = h1.add_floating_address();
    stage.sh(&format!("iptables -A INPUT -d {v4} -j ACCEPT"));
    stage.expect(stranger, &[v4.into()], &[NEAR, FAR], true);
    stage.serves_only_the_friend_at(&[v6.unwrap().into()], &[NEAR, FAR]);
    stage.serves_only_the_friend_at(&first, &[NEAR, FAR]);
}

#[test]
fn an_uplink_in_a_bridge_and_an_unprivileged_host_behave_alike() {
    let bridged = |lab: &Lab| {
        let h1 = lab.host("h1", &lab.subnet("a"));
        let subnet = h1.subnet();
        let script = format!(
            "ip link add br0 up type bridge; ip addr flush dev eth0; ip link set eth0 master br0
            ip addr add {}/24 dev br0; ip addr add {}/64 dev br0 nodad
            ip route add default via {}; ip -6 route replace default via {} dev br0",
            h1.v4(),
            h1.v6(),
            subnet.gateway4(),
            subnet.gateway6().unwrap()
        );
        h1.run(&["sh", "-ec", &script]).ok();
        h1
    };
    let unprivileged = |lab: &Lab| lab.unprivileged("h1", &lab.subnet("a"));

    for stage in [
        Stage::with("incoming-bridge", bridged),
        Stage::with("incoming-limited", unprivileged),
    ] {
        let [v4, v6] = [0, 1].map(|nth| stage.stranger.addrs()[nth]);
        stage.h1.run(&["nft", &format!(
            "table inet mine {{ chain in {{ type filter hook input priority 0; ip saddr {v4} drop; ip6 saddr {v6} drop; }}; }}"
        )]).ok();
        stage.serves_only_the_friend();
    }
}

#[test]
fn a_first_datagram_may_be_large_and_a_refused_connection_is_repeated() {
    let stage = Stage::new("incoming-large");
    let Stage {
        lab, h1, friend, ..
    } = &stage;
    stage.admit_friend();
    stage.serves_only_the_friend();
    for length in [1440, 5000] {
        let text = "x".repeat(length);
        for ip in h1.addrs() {
            for to in [PLAIN, NEAR, FAR].map(|port| SocketAddr::new(ip, port).to_string()) {
                // The first one may only teach the client the path's MTU.
                let ask = || friend.tool(&["ask", "udp", &to, "--text", &text, "--wait", "3"]);
                let is_served = ask().is_ok() || (ip.is_ipv6() && ask().is_ok());
                assert!(is_served, "{length} bytes to {to}");
            }
        }
    }

    // Only one of the two backends has a server at this port.
    let flags = words("--label tier=web");
    let [open, _closed] = ["open", "closed"].map(|name| h1.serve_with(name, &flags));
    let _server = also_at(&open, h1, &[81]);
    h1.paste("weft service create pair --select tier=web --port 81 --publish 8083:81")
        .ok();
    for ip in h1.addrs() {
        let to = SocketAddr::new(ip, 8083).to_string();
        crate::ports::leads_to(lab, friend, &to, "open");
        for _ in 0..10 {
            friend.tool(&["ask", "tcp", &to, "--wait", "5"]).ok();
        }
    }
}

#[test]
fn other_restrictions_apply_and_nothing_is_left() {
    let stage = Stage::new("incoming-others");
    let Stage {
        lab, h1, friend, ..
    } = &stage;
    h1.weft(&words("down --yes")).ok();
    stage.for_both("$t -A INPUT -p tcp --dport 1 -j DROP");
    let before = Snapshot::take(h1);
    h1.up(&[]);
    h1.paste(&format!(
        "weft service create far --port 80 --port 80/udp --publish 8083:80 --publish 8083:80/udp \
         --publish-from {}/32 --publish-from {}/128",
        friend.v4(),
        friend.v6()
    ))
    .ok();
    stage.serves_only_the_friend_at(&h1.addrs(), &[8083]);

    // Other programs may delete the parts of the loop.
    for damage in [
        "nft delete table ip weft",
        "nft 'add table ip6 weft { flags dormant; }'",
        "ip link del weft-loop",
        "tc filter del dev weft-loop egress",
    ] {
        h1.paste(damage).ok();
        stage.expect(friend, &h1.addrs(), &[8083], true);
    }

    let tables = "for family in inet ip ip6; do nft list table $family weft; done";
    lab.netns("booting").nft(&h1.paste(tables).ok());
    h1.weft(&words("down --yes")).ok();
    let difference = before.difference(&Snapshot::take(h1));
    assert!(difference.is_empty(), "{difference}");
}

#[test]
fn zones_and_rate_limits_of_firewalld_apply() {
    let stage = Stage::new("incoming-firewalld");
    let firewalld = Firewall::firewalld(&stage.h1);
    let (v4, v6) = (stage.friend.v4(), stage.friend.v6());
    firewalld.run(&format!(
        "firewall-cmd --add-port=6783/udp; firewall-cmd --zone=trusted --add-interface=weft0
        firewall-cmd --zone=trusted --add-source={v4}
        firewall-cmd --add-rich-rule='rule family=ipv6 source address={v6} accept limit value=100/s'"
    ));
    stage.serves_only_the_friend();
}

#[test]
fn the_switch_gives_docker_s_behaviour_until_the_user_ends_it() {
    let stage = Stage::new("incoming-switch");
    let Stage { h1, stranger, .. } = &stage;
    stage.admit_friend();
    h1.up(&["--no-respect-firewall"]);
    stage.expect(stranger, &h1.addrs(), &[NEAR, FAR], true);

    // A restriction outlasts `weft down`, even if the file has the opposite.
    crate::config::with_file(h1, "respect-firewall = false\n");
    h1.up(&["--respect-firewall"]);
    h1.weft(&words("down --yes")).ok();
    h1.up(&[]);
    stage.serves_only_the_friend_at(&h1.addrs(), &[PLAIN, FAR]);
}

#[test]
fn marks_for_outgoing_packets_and_drops_of_syns_alone_work_as_for_a_plain_server() {
    let stage = Stage::new("incoming-odd");
    let Stage { h1, stranger, .. } = &stage;
    stage.for_both(
        "$t -t mangle -A OUTPUT -p tcp --dport 8080:8082 -j MARK --set-mark 2
        $t -A INPUT ! -s $friend -p tcp --syn -j DROP; $t -A INPUT ! -s $friend -p udp --dport 8080:8082 -j DROP",
    );
    stage.serves_only_the_friend();

    // The stranger's segment without SYN must create no translation.
    stranger.netns().nft(
        "table inet mine { chain out { type filter hook output priority 0; tcp dport 8081 tcp flags set ack; }; }",
    );
    stage.sh("nft 'table inet mine { chain routed { type filter hook forward priority 0; tcp flags ack counter; }; }'");
    assert_eq!(
        crate::ports::server(stranger, "tcp", &format!("{}:{NEAR}", h1.v4())),
        ""
    );
    let counted = h1.paste("nft list table inet mine").ok();
    assert!(counted.contains("packets 0 "), "{counted}");
}

#[test]
fn members_on_a_private_network_need_no_rule_but_their_neighbours_do() {
    let lab = Lab::new("incoming-private");
    let private = lab.nat("home", &lab.subnet("a"));
    let [h1, h2] = lab.pair_with(&private, [&[], &[]]);
    let neighbour = lab.client("neighbour", &private);
    let _web = h1.serve_with("web", &words("-p 8080:80"));
    let to = format!("{}:8080", h1.v4());
    crate::ports::leads_to(&lab, &neighbour, &to, "web");

    h1.run(&["sh", "-ec", DENY]).ok();
    h1.weft(&words("port ls")).ok();
    crate::ports::leads_to(&lab, &h2, &to, "web");
    assert_eq!(crate::ports::server(&neighbour, "tcp", &to), "");
}
