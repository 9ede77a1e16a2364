//! `weft attach --lan`.

use ipnet::IpNet;
use weft_lab::{Host, Lab};

use super::{Client, attach, prints, reboot, serve, text, weft};
use crate::labels::words;

fn subnets(machine: &Host) -> String {
    let subnets = machine
        .addrs()
        .into_iter()
        .map(|ip| IpNet::new_assert(ip, if ip.is_ipv4() { 24 } else { 64 }));
    Vec::from_iter(subnets.map(|subnet| subnet.trunc().to_string())).join(",")
}

#[test]
fn machines_enter_with_their_own_addresses_and_under_the_policy() {
    let lab = Lab::new("lan");
    let (cloud, office) = (lab.subnet("cloud"), lab.subnet("office"));
    let hosts = [lab.host("h1", &cloud), lab.host("h2", &office)];
    let (pc, db) = (lab.client("pc", &office), lab.client("db", &cloud));
    let _servers = [&pc, &db].map(serve);
    lab.cluster(&hosts);
    let [h1, h2] = &hosts;
    weft(h1, "network create blue").ok();
    let (web, near, blue) = (
        h1.serve("web", &[]),
        h2.serve("near", &[]),
        h1.serve_in("blue", "blue"),
    );
    weft(h1, "service create near --port 80 --publish 8080:80").ok();
    weft(
        h1,
        "service create web --port 80 --publish 8081:80 --publish-from 203.0.113.0/24",
    )
    .ok();
    weft(h1, "service create blue --port 80").ok();
    attach(h1, &format!("--outside {} --name db", db.v4()));
    let advice = weft(h2, &format!("attach --lan {} --name office", subnets(&pc))).ok();
    println!("{advice}");
    advice
        .lines()
        .filter(|line| line.contains("ip route"))
        .for_each(|line| drop(pc.command(line).ok()));
    pc.write_resolv_conf(&format!(
        "search weft.internal\nnameserver {}\n",
        text(&h2.status()["dns"])
    ));

    for server in [&web, &near] {
        pc.reaches(&lab, server.ip(), server.name(), pc.v4());
        pc.reaches(&lab, format!("[{}]", server.ip6()), server.name(), pc.v6());
        pc.reaches(
            &lab,
            format!("-4 {}", server.name()),
            server.name(),
            pc.v4(),
        );
    }
    pc.reaches(&lab, "-6 blue", "blue", pc.v6());
    pc.reaches(&lab, "db", "db", h1.v4());
    pc.command("curl -sf -m 20 -o /dev/null web/bytes/3000000")
        .ok();
    assert_eq!(pc.get(blue.ip()), None);
    assert_eq!(pc.command("dig +short blue.blue.weft.internal").ok(), "");
    // Neither direction of other traffic changes.
    web.reaches(&lab, pc.v4(), "pc", h1.v4());
    pc.command("ip address add 192.168.99.9/32 dev eth0").ok();
    h2.command("ip route add 192.168.99.9 dev eth0").ok();
    assert_eq!(
        pc.get(format!("--interface 192.168.99.9 {}", near.ip())),
        None
    );
    prints(
        &lab,
        h1,
        &format!("why {} web:80", pc.v4()),
        "reaches web:80",
    );
    prints(&lab, h1, "why web office:80", "only replies");

    weft(h2, "policy watch default").ok();
    pc.reaches(&lab, web.ip(), "web", pc.v4());
    prints(&lab, h1, "policy suggest default", "office web:80");
    let hold = || {
        let hold = pc.spawn_tool("hold", &["hold", &format!("{}:80", web.ip())]);
        weft_lab::wait_for_answers(&lab, &hold);
        hold
    };
    let mut open = hold();
    prints(&lab, h1, "flows", "office");
    weft(h2, "policy enforce default").ok();
    lab.wait("the open connection ends", 30, || open.ended().is_some());
    for to in [
        &web.ip().to_string(),
        &near.ip().to_string(),
        "web",
        "near",
        "blue",
        "db",
    ] {
        assert_eq!(pc.get(to), None, "{to}");
    }
    pc.reaches(&lab, format!("{}:8080", h2.v4()), "near", pc.v4());
    prints(
        &lab,
        h1,
        "why office web:80",
        "weft policy allow office web:80",
    );
    weft(h2, "policy allow office web:80").ok();
    pc.reaches(&lab, "-4 web", "web", pc.v4());

    reboot(h2);
    pc.reaches(&lab, web.ip(), "web", pc.v4());
    let _open = hold();
    weft(h2, "detach office").ok();
    assert_eq!(pc.get(web.ip()), None);
    assert_eq!(
        h2.command(&format!(
            "conntrack -L -p tcp -s {} -d {}",
            pc.v4(),
            web.ip()
        ))
        .ok(),
        ""
    );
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
    let sessions = [h1, h2].map(|host| format!("protocol bgp {{ local as 65000; neighbor {} as 65001; error wait time 1, 1; ipv4 {{ import all; export none; }}; }}\n", host.v4()));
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
    weft(h1, "down").ok();
    routes_through(&[h2]);
    h1.up(&[]);
    h2.isolate();
    routes_through(&[h1]);
}
