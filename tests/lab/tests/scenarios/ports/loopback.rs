//! Ports that are published at a loopback address.

use weft_lab::Lab;

use super::{also_at, leads_to, server};

#[test]
fn only_the_host_s_own_programs_reach_a_port_on_loopback() {
    let lab = Lab::new("loopback");
    let subnet = lab.subnet("a");
    let host = lab.host("h1", &subnet);
    let pc = lab.client("pc", &subnet);
    host.up(&[]);
    host.weft(&["network", "create", "blue"]).ok();
    let flags = "--network blue -p 127.0.0.1:5432:80 -p 127.0.0.1:5432:80/udp \
                 -p 127.0.0.1:7000-7009:7000-7009 -p 8080:81";
    let db = host.serve_with("db", &Vec::from_iter(flags.split(' ')));
    let _servers = also_at(&db, &host, &[81, 7005]);
    let stranger = host.serve("stranger", &[]);
    let lan = format!("{}/32", pc.v4());
    host.weft(&["attach", "--lan", &lan, "--name", "office"])
        .ok();
    pc.paste(&format!("ip route add 10.32.0.0/12 via {}", host.v4()))
        .ok();

    for port in [5432, 7005] {
        leads_to(&lab, &host, &format!("127.0.0.1:{port}"), "db");
    }
    assert_eq!(server(&host, "udp", "127.0.0.1:5432"), "db");
    leads_to(&lab, &pc, &format!("{}:80", stranger.ip()), "stranger");
    leads_to(&lab, &pc, &format!("{}:8080", host.v4()), "db");
    let asks = |proto: &str, to: &str| stranger.tool(&["ask", proto, to, "--wait", "1"]).is_ok();
    for ip in [host.v4(), host.overlay_ip()] {
        assert!(asks("tcp", &format!("{ip}:8080")), "{ip}");
    }

    let mut shared6 = stranger.ip6().segments();
    (shared6[3], shared6[6], shared6[7]) = (240, 0x0a2f, 0xffff);
    let shared = [
        "10.47.255.255".to_owned(),
        format!("[{}]", std::net::Ipv6Addr::from(shared6)),
    ];
    for (proto, port) in [("tcp", 5432), ("udp", 5432), ("tcp", 7005)] {
        for ip in &shared {
            let to = format!("{ip}:{port}");
            assert_eq!(server(&host, proto, &to), "db", "the port is at {to}");
            assert!(!asks(proto, &to), "{proto} {to}");
        }
        for ip in [host.v4(), host.overlay_ip(), db.ip()] {
            assert!(!asks(proto, &format!("{ip}:{port}")), "{proto} {ip}:{port}");
        }
        for ip in [
            shared[0].clone(),
            host.v4().to_string(),
            db.ip().to_string(),
        ] {
            assert_eq!(
                server(&pc, proto, &format!("{ip}:{port}")),
                "",
                "{proto} {ip}:{port}"
            );
        }
    }
}
