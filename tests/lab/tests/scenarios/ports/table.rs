//! Who gets a port that several applications publish, and what `weft port ls` says about it.

use weft_lab::{Host, Lab};

use super::{also_at, leads_to, server};
use crate::labels::{warns, words};

/// Waits until a line of `weft port ls` has these words.
pub(crate) fn lists(lab: &Lab, host: &Host, line: &str) {
    let mut text = String::new();
    let is_listed = lab.becomes_true(20, || {
        text = host.weft(&words("port ls")).ok();
        Vec::from_iter(text.split_whitespace())
            .join(" ")
            .contains(line)
    });
    assert!(is_listed, "{line:?} is not in:\n{text}");
}

#[test]
fn each_host_serves_its_own_application_beside_a_declared_service() {
    let lab = Lab::new("port-declared");
    let [h1, h2] = lab.pair();
    let _shop = h1.serve_with(
        "shop",
        &words("--label weft.service=shop --label weft.ports=8080:80"),
    );
    leads_to(&lab, &h2, "127.0.0.1:8080", "shop");

    let blog = h2.serve_with("blog", &words("-p 8080:80"));
    let at_h2 = format!("{}:8080", h2.v4());
    assert_eq!(server(&h1, "tcp", &at_h2), "blog");
    assert_eq!(server(&h2, "tcp", &format!("{}:8080", h1.v4())), "shop");
    lists(&lab, &h1, "not on h2: leads to blog");

    blog.stop();
    assert_eq!(server(&h1, "tcp", &at_h2), "");
    warns(&lab, &h1, "reserved for container blog");
    let why = h1.weft(&words("why 192.0.2.99 h2:8080")).stdout;
    assert!(why.contains("reserved for"), "{why}");

    h2.weft(&words("port release 8080")).ok();
    assert_eq!(server(&h1, "tcp", &at_h2), "shop");
    let why = h1.weft(&words("why 192.0.2.99 h2:8080 --json")).stdout;
    assert!(
        why.contains("how firewalls treat 192.0.2.99 is unknown"),
        "{why}"
    );
}

#[test]
fn floating_address_leads_to_its_service_from_the_first_packet() {
    for (name, flags) in [
        ("port-float", &[][..]),
        ("port-float-bypass", &["--no-respect-firewall"]),
    ] {
        let lab = Lab::new(name);
        let [h1, h2] = lab.pair_with(&lab.subnet("a"), [flags, &[]]);
        let outside = lab.client("outside", &lab.subnet("o"));
        let [a, b, c, _] = h1.v4().octets();
        let floating = format!("{a}.{b}.{c}.200");

        let _shop = h2.serve("shop", &[]);
        let ports = format!("--publish {floating}:8080:80 --publish {floating}:8080:80/udp");
        h1.weft(&words(&format!(
            "service create shop --port 80 --port 80/udp {ports}"
        )))
        .ok();
        let blog = h1.serve_with("blog", &words("-p 8080:80 -p 8080:80/udp"));
        lab.wait("h1 has the backend", 20, || {
            blog.run(&words("curl -sm2 http://shop/")).is_ok()
        });
        lists(&lab, &h2, "no answering host has this address");

        h1.run(&words(&format!("ip addr add {floating}/24 dev eth0")))
            .ok();
        for (client, proto) in [
            (&outside, "tcp"),
            (&h1, "tcp"),
            (&outside, "udp"),
            (&h1, "udp"),
        ] {
            assert_eq!(
                server(client, proto, &format!("{floating}:8080")),
                "shop",
                "{proto}"
            );
            assert_eq!(
                server(client, proto, &format!("{}:8080", h1.v4())),
                "blog",
                "{proto}"
            );
        }
        assert!(
            !h1.status().to_string().contains("\"port-"),
            "{}",
            h1.status()
        );

        blog.stop();
        lab.wait("the service keeps its address", 20, || {
            ["tcp", "udp"].map(|proto| server(&h1, proto, &format!("{floating}:8080")))
                == ["shop"; 2]
        });
    }
}

#[test]
fn local_start_at_all_addresses_ends_a_reservation_at_one() {
    let lab = Lab::new("port-widened");
    let [h1, h2] = lab.pair();
    let at = format!("{}:16001", h1.v4());
    let range = words("-p 16000-16299:16000-16299");
    let one = h1.serve_with("one", &["-p", &format!("{at}:80")]);
    let far = h2.serve_with("far", &range);
    let servers = also_at(&far, &h2, &[16001, 16002]);
    leads_to(&lab, &h2, &format!("{}:16002", h1.v4()), "far");

    one.stop();
    warns(&lab, &h1, "reserved for container one");
    assert_eq!(server(&h2, "tcp", &at), "");
    drop(servers);
    far.stop();

    let near = h1.serve_with("near", &range);
    let _servers = also_at(&near, &h1, &[16001]);
    leads_to(&lab, &h2, &at, "near");
}

#[test]
fn local_start_leaves_an_address_to_an_application_whose_host_is_down() {
    let lab = Lab::new("port-awaited");
    let [h1, h2] = lab.pair();
    let at = format!("{}:8080", h1.v4());
    let _shop = h2.serve_with("shop", &["-p", &format!("{at}:80")]);
    leads_to(&lab, &h2, &at, "shop");
    let blog = h1.serve_with("blog", &words("-p 8080:80"));

    h2.kill9();
    lab.wait("h1 has lost shop", 90, || {
        h1.status()
            .to_string()
            .contains("reserved for container shop")
    });
    blog.stop();
    let _blog = h1.serve_with("blog", &words("-p 8080:80"));
    leads_to(&lab, &h1, "127.0.0.1:8080", "blog");
    assert_eq!(server(&h2, "tcp", &at), "");
}

#[test]
fn range_loses_only_its_contested_port() {
    for (name, flags, last) in [
        ("port-cut", &[][..], 11_799),
        ("port-cut-short", &[], 11_510),
    ] {
        let lab = Lab::new(name);
        let [h1, h2] = lab.pair_with(&lab.subnet("a"), [flags, &[]]);
        let _one = h1.serve_with("one", &words("-p 11502:80"));
        let wide = h2.serve_with("wide", &["-p", &format!("11500-{last}:11500-{last}")]);
        let _servers = also_at(&wide, &h2, &[11_501, 11_502, 11_503]);

        for (port, name) in [(11_501, "wide"), (11_502, "one"), (11_503, "wide")] {
            leads_to(&lab, &h2, &format!("{}:{port}", h1.v4()), name);
            leads_to(&lab, &h1, &format!("127.0.0.1:{port}"), name);
            leads_to(&lab, &h1, &format!("{}:{port}", h2.v4()), "wide");
        }
        lists(&lab, &h2, &format!("11503-{last}/tcp wide h1"));
    }
}

#[test]
fn list_shows_all_hosts_and_an_excluded_port_is_no_warning() {
    let lab = Lab::new("port-list");
    let public = lab.subnet("a");
    let hosts = [
        lab.host("vps", &public),
        lab.host("home", &lab.nat("n", &public)),
    ];
    let [vps, home] = &hosts;
    let file = vps.dir().join("weft.toml");
    std::fs::write(&file, "[publish]\nallow-ports = [\"443\"]\n").unwrap();
    vps.up(&["--config", file.to_str().unwrap()]);
    home.join(vps);
    lab.wait_members(&hosts);

    let _web = home.serve("web", &[]);
    let create = "service create web --port 80 --publish 443:80 --publish-from 192.0.2.0/24";
    home.weft(&words(create)).ok();
    let _db = home.serve_with("db", &words("-p 5432:80 -p 127.0.0.1:9000:80"));
    for host in &hosts {
        lists(
            &lab,
            host,
            "443/tcp web home (NAT), vps (public) 192.0.2.0/24",
        );
        lists(
            &lab,
            host,
            "5432/tcp db home (NAT) all not on vps: allow-ports",
        );
        lists(&lab, host, "9000/tcp db home 127.0.0.1");
        host.weft(&["doctor"]).ok();
    }
    let row = &vps.weft(&words("port ls --json")).json()["ports"][1];
    assert_eq!(row["first"], 5432);
    assert_eq!(row["closed_on"][0]["code"], "allow-ports");

    vps.kill9();
    lists(&lab, home, "ports of vps are unknown");
}

#[test]
fn doctor_notes_a_list_of_clients_for_a_published_port() {
    let lab = Lab::new("port-input-list");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    host.paste("iptables -A INPUT -i eth0 ! -s 203.0.113.0/24 -p tcp --dport 8080 -j DROP")
        .ok();
    let _web = host.serve_with("web", &words("-p 8080:80 -p 8081:80"));

    let doctor = host.weft(&["doctor"]).stdout;
    assert!(
        doctor.contains("port 8080/tcp is open to some clients for IPv4"),
        "{doctor}"
    );
    assert!(!doctor.contains("8081"), "{doctor}");
}

#[test]
fn reservation_is_released_at_one_address() {
    let lab = Lab::new("port-release-one");
    let [h1, h2] = lab.pair();
    let _far = h2.serve_with("far", &words("-p 8080:80"));
    leads_to(&lab, &h1, "127.0.0.1:8080", "far");
    h1.serve_with("near", &words("-p 127.0.0.1:8080:80 -p [::1]:8080:80"))
        .stop();

    let release = "weft port release '[::1]:8080/tcp'";
    warns(&lab, &h1, release);
    h1.paste(release).ok();
    leads_to(&lab, &h1, "[::1]:8080", "far");
    assert_eq!(server(&h1, "tcp", "127.0.0.1:8080"), "");
}
