//! WireGuard devices on poor links, across restarts, and after they are lost.

use std::time::{Duration, Instant};

use serde_json::Value;
use weft_lab::{Host, Lab};

use super::wireguard::Tunnel;
use super::{Client, attach, prints, reboot, row, serve, text, weft};
use crate::labels::warns;

/// Attaches a machine by its name, and brings its tunnel up.
fn connect(gateway: &Host, machine: &Host, flags: &str) -> (Value, Tunnel) {
    let name = machine.name();
    let device = attach(gateway, format!("--wireguard --name {name} {flags}").trim());
    let tunnel = Tunnel::up(machine, text(&device["configuration"]));
    (device, tunnel)
}

#[test]
fn downloads_pass_a_narrow_link() {
    let lab = Lab::new("wireguard-narrow");
    let [cloud, mobile] = ["a", "b"].map(|name| lab.subnet(name));
    let host = lab.host("h1", &cloud);
    host.up(&[]);
    let _web = host.serve("web", &[]);

    for (name, gateway) in ["four", "six"].into_iter().zip(host.addrs()) {
        let phone = lab.client(name, &mobile);
        phone.set_mtu(1300);
        let (device, _tunnel) = connect(&host, &phone, &format!("--gateway {gateway}"));
        phone.reaches(&lab, "-4 web", "web", text(&device["ip"]));
        phone
            .command("curl -sf -m 60 -o /dev/null web/bytes/1000000")
            .ok();
    }
}

#[test]
fn a_laptop_without_ipv6_connects_and_returns_after_a_reboot() {
    let lab = Lab::new("wireguard-ipv4");
    let subnet = lab.subnet("a");
    let [h1, h2] = lab.pair_with(&subnet, [&[], &[]]);
    let laptop = lab.client("laptop", &subnet);
    laptop
        .netns()
        .sysctl("net.ipv6.conf.default.disable_ipv6", "1");
    let _server = serve(&laptop);
    let app = h2.serve("app", &[]);

    let (_, _tunnel) = connect(&h1, &laptop, "--no-ipv6");
    app.reaches(&lab, "laptop", "laptop", app.ip());
    assert_eq!(app.command("dig +short AAAA laptop.weft.internal").ok(), "");
    lab.wait("its address is stored", 20, || {
        h1.state_dir().join("wireguard.json").exists()
    });

    // Without keepalives, only the gateway can begin a new session.
    let interface = laptop.command("ip -br link show type tun").ok();
    let interface = interface.split(' ').next().unwrap();
    let peer = laptop.command(&format!("wg show {interface} peers")).ok();
    laptop
        .command(&format!(
            "wg set {interface} peer {peer} persistent-keepalive off"
        ))
        .ok();
    reboot(&h1);
    app.reaches(&lab, "laptop", "laptop", app.ip());
}

#[test]
fn a_restart_keeps_the_interfaces_of_devices() {
    let lab = Lab::new("wireguard-restart");
    let subnet = lab.subnet("a");
    let host = lab.host("h1", &subnet);
    let phone = lab.client("phone", &subnet);
    host.up(&[]);
    let _web = host.serve("web", &[]);
    let (device, _tunnel) = connect(&host, &phone, "");
    phone.reaches(&lab, "-4 web", "web", text(&device["ip"]));

    let interfaces = || weft(&host, "exec -- ip -o link show type tun").ok();
    let indexes = || Vec::from_iter(interfaces().lines().map(|line| line[..3].to_owned()));
    let before = indexes();
    weft(&host, "restart").ok();
    phone.reaches(&lab, "-4 web", "web", text(&device["ip"]));
    assert_eq!(indexes(), before);

    weft(&host, "detach phone").ok();
    assert_eq!(indexes().len(), before.len() - 1);
}

#[test]
#[ignore = "a measurement"]
fn measure_outage_of_a_restart_with_many_devices() {
    let lab = Lab::new("wireguard-many");
    let subnet = lab.subnet("a");
    let host = lab.host("h1", &subnet);
    let phone = lab.client("phone", &subnet);
    host.up(&[]);
    let web = host.serve("web", &[]);
    let (_, _tunnel) = connect(&host, &phone, "");

    let mut count = 1;
    for wanted in [1, 100, 256] {
        for number in count..wanted {
            attach(&host, &format!("--wireguard --name d{number}"));
        }
        count = wanted;

        let mut outages = [Duration::ZERO; 5].map(|_| {
            let start = Instant::now();
            weft(&host, "restart").ok();
            while !phone
                .command(&format!("ping -c1 -W0.05 {}", web.ip()))
                .is_ok()
            {
                assert!(start.elapsed() < Duration::from_secs(120));
            }
            start.elapsed()
        });
        outages.sort();
        println!("{count} devices: {outages:?} from the command to the first reply");
    }
}

#[test]
fn a_published_port_is_named_as_the_conflict() {
    let lab = Lab::new("wireguard-port");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    weft(
        &host,
        "service create game --port 80/udp --publish 6786:80/udp",
    )
    .ok();

    let refusal = weft(&host, "attach --wireguard --name phone").fails_with(1);
    assert!(refusal.contains("published for service game"), "{refusal}");
}

#[test]
fn a_lost_phone_is_cut_off_from_any_host() {
    let lab = Lab::new("wireguard-revoke");
    let subnet = lab.subnet("a");
    let hosts = ["h1", "h2", "h3"].map(|name| lab.host(name, &subnet));
    let [h1, gateway, limited] = &hosts;
    lab.cluster(&hosts[..2]);
    limited.join_with(&h1.token(&["--no-publish"])).ok();
    let [phone, tablet, laptop] = ["phone", "tablet", "laptop"].map(|n| lab.client(n, h1.subnet()));
    let web = h1.serve("web", &[]);
    let devices = [&phone, &tablet, &laptop].map(|machine| connect(gateway, machine, ""));
    attach(gateway, "--wireguard --name unused");

    phone.reaches(&lab, web.ip(), "web", text(&devices[0].0["ip"]));
    lab.wait("it is connected", 20, || {
        row(h1, "phone")["device"]["state"] == "connected"
    });
    prints(&lab, h1, "ps", "handshake");
    assert_eq!(row(gateway, "unused")["device"]["state"], "disconnected");

    prints(&lab, limited, "ps", "phone");
    assert!(
        weft(limited, "detach --revoke phone")
            .fails_with(1)
            .contains("without the right")
    );
    assert!(
        weft(h1, "detach --revoke web")
            .fails_with(1)
            .contains("no WireGuard device")
    );
    assert!(weft(h1, "detach phone").fails_with(1).contains("--revoke"));

    let revoked = weft(h1, "detach --revoke phone --json").json();
    lab.wait("it is detached", 20, || row(h1, "phone").is_null());
    assert_eq!(phone.get(web.ip()), None);
    let again = format!(
        "attach --wireguard --name new --public-key {}",
        text(&revoked["key"])
    );
    assert!(weft(h1, &again).fails_with(1).contains("is revoked"));

    gateway.kill9();
    warns(&lab, h1, "h2");
    let pending = weft(h1, "detach --revoke tablet").ok();
    assert!(pending.contains("pending: h2"), "{pending}");
    assert_eq!(row(h1, "tablet")["device"]["state"], "revoked");
    warns(&lab, h1, "has not detached it yet");

    gateway.up(&[]);
    lab.wait("it is detached", 20, || row(h1, "tablet").is_null());
    laptop.reaches(&lab, web.ip(), "web", text(&devices[2].0["ip"]));
    assert_eq!(tablet.get(web.ip()), None);
}
