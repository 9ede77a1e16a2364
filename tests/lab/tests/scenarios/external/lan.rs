//! `weft attach --lan`.

use ipnet::IpNet;
use weft_lab::{Container, Host, Lab, Spawned};

use super::{Client, attach, prints, reboot, serve, text, weft};
use crate::labels::words;

fn subnets(machine: &Host) -> String {
    let subnets = machine
        .addrs()
        .into_iter()
        .map(|ip| IpNet::new_assert(ip, if ip.is_ipv4() { 24 } else { 64 }));
    let subnets: Vec<_> = subnets.map(|subnet| subnet.trunc().to_string()).collect();
    subnets.join(",")
}

#[test]
fn machines_enter_with_their_own_addresses_and_under_the_policy() {
    let lab = Lab::new("lan");
    let cloud = lab.subnet("cloud");
    let office = lab.subnet("office");
    let hosts = [lab.host("h1", &cloud), lab.host("h2", &office)];
    let pc = lab.client("pc", &office);
    let db = lab.client("db", &cloud);
    let _servers = [&pc, &db].map(serve);
    lab.cluster(&hosts);

    let [h1, h2] = &hosts;
    weft(h1, "network create blue").ok();
    let web = h1.serve("web", &[]);
    let near = h2.serve("near", &[]);
    let blue = h1.serve_in("blue", "blue");
    weft(h1, "service create near --port 80 --publish 8080:80").ok();
    weft(
        h1,
        "service create web --port 80 --publish 8081:80 --publish-from 203.0.113.0/24",
    )
    .ok();
    weft(h1, "service create blue --port 80").ok();
    attach(h1, &format!("--outside {} --name db", db.v4()));

    let office = Office {
        lab: &lab,
        h1,
        h2,
        pc: &pc,
        web: &web,
        near: &near,
        blue: &blue,
    };
    office.attach_as_advised();
    office.machines_enter_with_their_own_addresses();
    office.other_networks_stay_hidden();
    office.other_traffic_is_unchanged();
    office.why_explains_both_directions();
    office.watching_suggests_a_rule();
    office.enforcing_leaves_only_published_ports();
    office.a_rule_admits_the_lan();
    office.the_lan_survives_a_reboot();
    office.detaching_ends_its_connections();
}

/// A LAN with the machine `pc` and the gateway `h2`. Each step builds on the earlier ones.
struct Office<'a> {
    lab: &'a Lab,
    h1: &'a Host,
    h2: &'a Host,
    pc: &'a Host,
    /// On `h1`.
    web: &'a Container,
    /// On the gateway.
    near: &'a Container,
    /// On `h1`, in another network.
    blue: &'a Container,
}

impl Office<'_> {
    fn attach_as_advised(&self) {
        let Self { h2, pc, .. } = *self;
        let advice = weft(h2, &format!("attach --lan {} --name office", subnets(pc))).ok();
        println!("{advice}");

        for line in advice.lines().filter(|line| line.contains("ip route")) {
            pc.command(line).ok();
        }
        pc.write_resolv_conf(&format!(
            "search weft.internal\nnameserver {}\n",
            text(&h2.status()["dns"])
        ));
    }

    fn machines_enter_with_their_own_addresses(&self) {
        let Self { lab, h1, pc, .. } = *self;
        for server in [self.web, self.near] {
            pc.reaches(lab, server.ip(), server.name(), pc.v4());
            pc.reaches(lab, format!("[{}]", server.ip6()), server.name(), pc.v6());
            pc.reaches(lab, format!("-4 {}", server.name()), server.name(), pc.v4());
        }
        pc.reaches(lab, "-6 blue", "blue", pc.v6());
        pc.reaches(lab, "db", "db", h1.v4());
        pc.command("curl -sf -m 20 -o /dev/null web/bytes/3000000")
            .ok();
    }

    fn other_networks_stay_hidden(&self) {
        let Self { pc, blue, .. } = *self;
        assert_eq!(pc.get(blue.ip()), None);
        assert_eq!(pc.command("dig +short blue.blue.weft.internal").ok(), "");
    }

    fn other_traffic_is_unchanged(&self) {
        let Self { h2, pc, near, .. } = *self;
        self.web.reaches(self.lab, pc.v4(), "pc", self.h1.v4());

        pc.command("ip address add 192.168.99.9/32 dev eth0").ok();
        h2.command("ip route add 192.168.99.9 dev eth0").ok();
        assert_eq!(
            pc.get(format!("--interface 192.168.99.9 {}", near.ip())),
            None
        );
    }

    fn why_explains_both_directions(&self) {
        let Self { lab, h1, pc, .. } = *self;
        prints(
            lab,
            h1,
            &format!("why {} web:80", pc.v4()),
            "reaches web:80",
        );
        prints(lab, h1, "why web office:80", "only replies");
    }

    fn watching_suggests_a_rule(&self) {
        let Self { lab, h1, pc, .. } = *self;
        weft(self.h2, "policy watch default").ok();
        pc.reaches(lab, self.web.ip(), "web", pc.v4());
        prints(lab, h1, "policy suggest default", "office web:80");
    }

    fn enforcing_leaves_only_published_ports(&self) {
        let Self { lab, h2, pc, .. } = *self;
        let mut open = self.hold_connection();
        prints(lab, self.h1, "flows", "office");

        weft(h2, "policy enforce default").ok();
        lab.wait("the open connection ends", 30, || open.ended().is_some());
        for to in [
            &self.web.ip().to_string(),
            &self.near.ip().to_string(),
            "web",
            "near",
            "blue",
            "db",
        ] {
            assert_eq!(pc.get(to), None, "{to}");
        }
        pc.reaches(lab, format!("{}:8080", h2.v4()), "near", pc.v4());
    }

    fn a_rule_admits_the_lan(&self) {
        let Self { lab, h1, pc, .. } = *self;
        prints(
            lab,
            h1,
            "why office web:80",
            "weft policy allow office web:80",
        );
        weft(self.h2, "policy allow office web:80").ok();
        pc.reaches(lab, "-4 web", "web", pc.v4());
    }

    fn the_lan_survives_a_reboot(&self) {
        let Self { lab, h2, pc, .. } = *self;
        reboot(h2);
        pc.reaches(lab, self.web.ip(), "web", pc.v4());
    }

    fn detaching_ends_its_connections(&self) {
        let Self { h2, pc, web, .. } = *self;
        let _open = self.hold_connection();

        weft(h2, "detach office").ok();
        assert_eq!(pc.get(web.ip()), None);
        let list = format!("conntrack -L -p tcp -s {} -d {}", pc.v4(), web.ip());
        assert_eq!(h2.command(&list).ok(), "");
    }

    fn hold_connection(&self) -> Spawned {
        let server = format!("{}:80", self.web.ip());
        let hold = self.pc.spawn_tool("hold", &["hold", &server]);
        weft_lab::wait_for_answers(self.lab, &hold);
        hold
    }
}

#[test]
fn bird_announces_the_range_from_two_hosts() {
    let lab = Lab::new("lan-bgp");
    let office = lab.subnet("office");
    let hosts = ["h1", "h2", "h3"].map(|name| lab.host(name, &office));
    let router = lab.client("edge", &office);
    lab.cluster(&hosts);
    let [h1, h2, h3] = &hosts;
    let web = h3.serve("web", &[]);
    let bird = |host: &Host, configuration: String| {
        let dir = host.dir().display();
        std::fs::write(host.dir().join("bird.conf"), configuration).unwrap();
        host.spawn(
            "bird",
            &words(&format!("bird -f -c {dir}/bird.conf -s {dir}/bird.ctl")),
        )
    };
    let sessions = [h1, h2].map(|host| {
        format!(
            "protocol bgp {{ local as 65000; neighbor {} as 65001; error wait time 1, 1; \
             ipv4 {{ import all; export none; }}; }}\n",
            host.v4()
        )
    });
    let _router = bird(
        &router,
        "protocol device {}\nprotocol kernel { merge paths; ipv4 { export all; }; }\n".to_owned()
            + &sessions.concat(),
    );
    let _birds = [h1, h2].map(|host| {
        attach(host, &format!("--lan {} --name office", subnets(&router)));
        bird(
            host,
            include_str!("../../../../../examples/bird.conf")
                .replace("192.168.1.1", &router.v4().to_string()),
        )
    });
    let routes_through = |gateways: &[&Host]| {
        lab.wait("the router has the route", 40, || {
            let route = router.command("ip route show 10.32.0.0/12").ok();
            route.matches("via").count() == gateways.len()
                && gateways
                    .iter()
                    .all(|host| route.contains(&format!("{} ", host.v4())))
        });
        router.reaches(&lab, web.ip(), "web", router.v4());
    };
    routes_through(&[h1, h2]);
    let index = || h1.command("ip -o link show weft-lan").ok()[..3].to_owned();
    let before = index();
    weft(h1, "restart").ok();
    assert_eq!(index(), before);

    weft(h1, "down").ok();
    routes_through(&[h2]);
    h1.up(&[]);
    routes_through(&[h1, h2]);
    h2.kill9();
    routes_through(&[h1]);
    h2.up(&[]);
    weft(h1, "detach office").ok();
    routes_through(&[h2]);
    attach(h1, &format!("--lan {} --name office", subnets(&router)));
    h2.isolate();
    routes_through(&[h1]);
}

#[test]
fn machines_get_the_route_if_their_router_drops_invalid_connections() {
    let lab = Lab::new("lan-firewall");
    let office = lab.subnet("office");
    let host = lab.host("h1", &office);
    let pc = lab.client("pc", &office);
    host.up(&[]);
    let web = host.serve("web", &[]);
    let advice = weft(&host, &format!("attach --lan {}/32 --name office", pc.v4())).ok();

    // The router is the default gateway of the machine.
    let router = lab.router();
    router.sysctl("net.ipv4.conf.all.send_redirects", "0");
    router.sysctl("net.ipv4.conf.br-office.send_redirects", "0");
    // It is also the LAN's switch, and must not filter what it only bridges.
    router
        .run(&words("sysctl -e net.bridge.bridge-nf-call-iptables=0"))
        .ok();
    router.nft(
        "table ip strict { chain routed { type filter hook forward priority 0; \
         ct state invalid drop; }; }",
    );
    let route = advice
        .lines()
        .find(|line| line.contains("ip route"))
        .unwrap();
    router.run(&words(route.trim())).ok();
    lab.wait("ping works", 20, || {
        pc.command(&format!("ping -c1 -W1 {}", web.ip())).is_ok()
    });

    // The router sees the end of the handshake, but has not seen its middle.
    assert_eq!(pc.get(web.ip()), None);

    let option = advice
        .lines()
        .find(|line| line.contains("dhcp-option"))
        .unwrap();
    let option = option
        .trim()
        .replace("ROUTER", &office.gateway4().to_string());
    pc.command(&format!("dnsmasq --test --conf-file=/dev/null --{option}"))
        .ok();
    let [range, via] = [1, 2].map(|at| option.split(',').nth(at).unwrap());
    pc.command(&format!("ip route add {range} via {via}")).ok();
    pc.reaches(&lab, web.ip(), "web", pc.v4());
}
