//! `weft attach --wireguard`, with wg-quick. It uses wireguard-go where the kernel has no
//! WireGuard.

use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use weft_lab::{Container, Host, Lab, Out};

use super::{Client, IPERF, attach, prints, reboot, serve, text, throughput, weft};

/// An interface of wg-quick.
pub(crate) struct Tunnel {
    machine: Host,
    /// Unique on this machine, because all wireguard-go share one directory for their sockets.
    name: String,
}

impl Tunnel {
    pub(crate) fn up(machine: &Host, configuration: &str) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!(
            "wg{}-{}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        std::fs::write(
            machine.dir().join(format!("{name}.conf")),
            format!("{configuration}\n"),
        )
        .unwrap();
        // Debian's would keep its state outside of the lab's machine.
        let resolvconf = machine.dir().join("resolvconf");
        std::fs::write(
            &resolvconf,
            "#!/bin/sh\n[ \"$1\" != -a ] || cat >/etc/resolv.conf\n",
        )
        .unwrap();
        std::fs::set_permissions(resolvconf, std::fs::Permissions::from_mode(0o755)).unwrap();
        let tunnel = Self {
            machine: machine.clone(),
            name,
        };
        tunnel.quick("up").ok();
        tunnel
    }

    fn quick(&self, verb: &str) -> Out {
        let dir = self.machine.dir().display();
        self.machine.command(&format!(
            "env PATH={dir}:/usr/sbin:/usr/bin:/sbin:/bin wg-quick {verb} {dir}/{}.conf",
            self.name
        ))
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.quick("down");
    }
}

fn key_pair(machine: &Host) -> (String, String) {
    let private = machine.command("wg genkey").ok();
    (
        machine.run_with(&["wg", "pubkey"], private.as_bytes()).ok(),
        private,
    )
}

fn setting<'a>(configuration: &'a str, key: &str) -> &'a str {
    configuration
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))
        .unwrap()
}

#[test]
fn a_phone_behind_nat_uses_the_cluster_until_it_is_detached() {
    let lab = Lab::new("wireguard");
    let subnet = lab.subnet("a");
    let [h1, h2] = lab.pair_with(&subnet, [&[], &[]]);
    let mobile = lab.random_nat("mobile", &subnet);
    let (phone, nas) = (lab.client("phone", &mobile), lab.client("nas", &subnet));
    let _servers = [&phone, &nas].map(serve);
    let (web, _near) = (h2.serve("web", &[]), h1.serve("near", &[]));
    weft(&h2, "service create web --port 80").ok();
    attach(&h2, &format!("--outside {} --name nas", nas.v4()));
    attach(&h1, &format!("--outside {} --name nas6", nas.v6()));
    let is_open = || h1.command("ss -uln").ok().contains(":6786");
    assert!(!is_open());

    let start = Instant::now();
    let attached = attach(
        &h1,
        &format!("--wireguard --name phone --gateway {}", h1.v4()),
    );
    let [configuration, ip, ip6] = ["configuration", "ip", "ip6"].map(|key| text(&attached[key]));
    let tunnel = Tunnel::up(&phone, configuration);
    let works = |cause: &str, start: Instant| {
        phone.reaches(&lab, "-4 --connect-timeout 0.5 web", "web", ip);
        println!("{cause}: a page after {:?}", start.elapsed());
    };
    works("attached", start);
    for name in ["web", "near"] {
        phone.reaches(&lab, format!("-6 {name}"), name, ip6);
        phone
            .command(&format!("curl -sf -m 20 -o /dev/null {name}/bytes/3000000"))
            .ok();
    }
    phone.reaches(&lab, "nas", "nas", h2.v4());
    phone.reaches(&lab, "-6 nas6", "nas", h1.v6());
    web.command("curl -sf -m 20 -o /dev/null phone/bytes/3000000")
        .ok();
    prints(&lab, &h2, "why phone nas:80", "phone reaches nas:80");
    let search = [
        "grep",
        "-rqF",
        "-D",
        "skip",
        setting(configuration, "PrivateKey"),
        h1.dir().to_str().unwrap(),
    ];
    h1.run(&search).fails_with(1);

    phone
        .command(&format!(
            "ip address add 10.32.99.99/32 dev {}",
            tunnel.name
        ))
        .ok();
    let capture = |source: &str| {
        phone.tool(&[
            "ask",
            "udp",
            &format!("{}:80", web.ip()),
            "--from",
            &format!("{source}:4000"),
            "--wait",
            "1",
        ])
    };
    assert!(!capture("10.32.99.99").is_ok());
    lab.wait("its own address passes", 20, || capture(ip).is_ok());
    assert!(!web.server_log().contains("10.32.99.99"));
    phone
        .command(&format!(
            "wg set {} peer {} allowed-ips 0.0.0.0/0,::/0",
            tunnel.name,
            text(&attached["gateway_key"])
        ))
        .ok();
    assert_eq!(
        phone.get(format!("--interface {} {}", tunnel.name, nas.v4())),
        None
    );

    mobile.forget_mappings();
    works("new address", Instant::now());
    let start = Instant::now();
    weft(&h1, "restart").ok();
    works("restart", start);
    weft(&h1, "policy enforce default").ok();
    phone.loses(&lab, "nas");
    weft(&h1, "policy allow phone nas:80").ok();
    reboot(&h1);
    phone.reaches(&lab, "nas", "nas", h2.v4());
    assert_eq!(phone.get("web"), None);

    weft(&h1, "detach phone").ok();
    assert_eq!(phone.get("nas"), None);
    assert!(!is_open());
}

#[test]
fn a_laptop_brings_its_own_key_and_is_detached_alone() {
    let lab = Lab::new("wireguard-key");
    let subnet = lab.subnet("a");
    let (host, laptop, phone) = (
        lab.host("h1", &subnet),
        lab.client("laptop", &subnet),
        lab.client("phone", &subnet),
    );
    host.up(&["--wireguard-port", "443"]);
    let web = host.serve("web", &[]);
    let (public, private) = key_pair(&laptop);
    let attached = attach(
        &host,
        &format!(
            "--wireguard --name laptop --public-key {public} --limit-ingress 10mbit --gateway {}",
            host.v6()
        ),
    );
    prints(&lab, &host, "why laptop web:80", "not connected");
    let configuration = text(&attached["configuration"]).replace(
        "[Interface]",
        &format!("[Interface]\nPrivateKey = {private}"),
    );
    let _laptop = Tunnel::up(&laptop, &configuration);
    laptop.reaches(&lab, web.ip(), "web", text(&attached["ip"]));
    assert!(weft(&host, "exec -- tc qdisc").ok().contains("10Mbit"));

    let command = format!("{} attach --wireguard --name phone", host.program("weft"));
    let terminal = host.run(&["script", "-qec", &command, "/dev/null"]).ok();
    let _phone = Tunnel::up(&phone, &scan(&phone, &terminal));
    weft(&host, "detach laptop").ok();
    assert_eq!(laptop.get(web.ip()), None);
    lab.wait("the phone works", 20, || phone.get("web").is_some());
}

/// Reads the QR code in a terminal's output with zbar.
fn scan(machine: &Host, terminal: &str) -> String {
    let lines = terminal
        .lines()
        .filter_map(|line| line.strip_prefix("\x1b[30;107m")?.split('\x1b').next());
    let rows = Vec::from_iter(lines.flat_map(|line| {
        ["█▀", "█▀", "█▀", "█▄", "█▄", "█▄"].map(|dark| {
            String::from_iter(
                line.chars()
                    .map(|c| if dark.contains(c) { "1 1 1 " } else { "0 0 0 " }),
            )
        })
    }));
    let image = machine.dir().join("code.pbm");
    std::fs::write(
        &image,
        format!(
            "P1 {} {}\n{}\n",
            rows[0].len() / 2,
            rows.len(),
            rows.join("\n")
        ),
    )
    .unwrap();
    machine
        .command(&format!(
            "zbarimg --quiet --raw --nodbus {}",
            image.display()
        ))
        .ok()
}

/// After nine minutes, both ends have erased all keys of their session (WireGuard whitepaper, 6.3).
/// Nothing changes later.
#[test]
#[ignore = "takes ten minutes"]
fn a_phone_wakes_up_after_its_session_has_expired() {
    let lab = Lab::new("wireguard-sleep");
    let subnet = lab.subnet("a");
    let mobile = lab.random_nat("mobile", &subnet);
    let (host, phone) = (lab.host("h1", &subnet), lab.client("phone", &mobile));
    host.up(&[]);
    let _web = host.serve("web", &[]);
    let attached = attach(
        &host,
        &format!("--wireguard --name phone --gateway {}", host.v4()),
    );
    let _tunnel = Tunnel::up(&phone, text(&attached["configuration"]));
    phone.reaches(&lab, "-4 web", "web", text(&attached["ip"]));
    phone.isolate();
    std::thread::sleep(Duration::from_secs(570));
    prints(&lab, &host, "why phone web:80", "not connected");
    mobile.forget_mappings();
    phone.reconnect();
    phone.reaches(&lab, "-4 web", "web", text(&attached["ip"]));
}

#[test]
#[ignore = "a measurement"]
fn measure_throughput_beside_wireguard_go() {
    let lab = Lab::new("wireguard-speed");
    let subnet = lab.subnet("a");
    let (host, peer, laptop) = (
        lab.host("h1", &subnet),
        lab.client("peer", &subnet),
        lab.client("laptop", &subnet),
    );
    host.up(&[]);
    let (web, _server) = (
        Container::start(&host, "web", &[], &IPERF),
        peer.spawn("iperf3", &["iperf3", "-s"]),
    );
    let _weft = Tunnel::up(
        &laptop,
        &weft(
            &host,
            &format!("attach --wireguard --name laptop --gateway {}", host.v4()),
        )
        .ok(),
    );
    let (ends, keys) = ([&laptop, &peer], [key_pair(&laptop), key_pair(&peer)]);
    let _plain = [0, 1].map(|end| Tunnel::up(ends[end], &format!(
        "[Interface]\nPrivateKey = {}\nAddress = 192.168.200.{}/24\nListenPort = 51820\nMTU = 1280\n\
         [Peer]\nPublicKey = {}\nEndpoint = {}:51820\nAllowedIPs = 192.168.200.0/24",
        keys[end].1, end + 1, keys[1 - end].0, ends[1 - end].v4()
    )));
    for direction in ["", "--reverse"] {
        for _ in 0..5 {
            let [weft, go] = [&web.ip().to_string(), "192.168.200.2"]
                .map(|to| throughput(&laptop, &format!("{to} {direction}")));
            println!(
                "{direction} weft {weft:.2} Gbit/s, wireguard-go {go:.2}, ratio {:.2}",
                weft / go
            );
        }
    }
}
