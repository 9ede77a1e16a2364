//! External endpoints beside a host with 0.4.0, and on a gateway that goes back to it.

use weft_lab::{Host, Lab, Release};

use crate::external::wireguard::Tunnel;
use crate::external::{Client, attach, weft};
use crate::labels::warns;

fn change_to(host: &Host, release: Release) {
    host.install(release);
    weft(host, "restart").ok();
}

#[test]
fn an_older_gateway_is_not_trusted_with_a_revocation() {
    let lab = Lab::new("older-revoke");
    let hosts = lab.two();
    let [new, old] = &hosts;
    old.install(Release::Fourth);
    lab.cluster(&hosts);
    let web = new.serve("web", &[]);
    let [phone, laptop] = ["phone", "laptop"].map(|name| lab.client(name, new.subnet()));
    let _tunnels = [&phone, &laptop].map(|machine| {
        let device = attach(old, &format!("--wireguard --name {}", machine.name()));
        Tunnel::up(machine, device["configuration"].as_str().unwrap())
    });
    let works = |machine: &Host| lab.wait("it works", 20, || machine.get(web.ip()).is_some());
    works(&phone);

    lab.wait("the state is unknown", 20, || {
        weft(new, "ps").ok().contains("unknown")
    });
    assert!(
        weft(new, "detach --revoke phone")
            .fails_with(1)
            .contains("older than 0.5.0")
    );
    assert!(
        weft(new, "attach --outside nas.home.arpa")
            .fails_with(1)
            .contains("0.5.0")
    );

    change_to(old, Release::Current);
    lab.wait("it is revoked", 20, || {
        weft(new, "detach --revoke phone").is_ok()
    });
    phone.loses(&lab, web.ip());

    // Both versions keep the record, and agree on all others.
    change_to(old, Release::Fourth);
    change_to(new, Release::Fourth);
    works(&laptop);
    weft(new, "service create web --port 80").ok();
    lab.wait("records arrive", 20, || {
        weft(old, "service ls").ok().contains("web")
    });
    assert_eq!(phone.get(web.ip()), None);
}

#[test]
fn a_lan_in_the_range_stays_out_after_going_back() {
    let lab = Lab::new("older-lan");
    let hosts = lab.two();
    let [gateway, old] = &hosts;
    old.install(Release::Fourth);
    lab.cluster(&hosts);
    let web = old.serve("web", &[]);
    let pc = lab.client("pc", gateway.subnet());
    gateway.command("ip address add 10.40.0.2/24 dev eth0").ok();
    pc.command("ip address add 10.40.0.130/24 dev eth0").ok();
    pc.command("ip route add 10.32.0.0/12 via 10.40.0.2").ok();

    let lan = attach(gateway, "--lan 10.40.0.0/24 --name office");
    pc.reaches(&lab, web.ip(), "web", lan["ip"].as_str().unwrap());

    change_to(gateway, Release::Fourth);
    gateway.reaches(&lab, web.ip(), "web", gateway.overlay_ip());
    assert_eq!(pc.get(web.ip()), None);

    change_to(gateway, Release::Current);
    pc.reaches(&lab, web.ip(), "web", lan["ip"].as_str().unwrap());
}

#[test]
fn older_hosts_are_named_if_they_would_merge_two_servers() {
    let lab = Lab::new("older-namesakes");
    let hosts = lab.two();
    let [new, old] = &hosts;
    old.install(Release::Fourth);
    let nas = lab.client("nas", new.subnet());
    let record = format!("--host-record=nas.example,{}", nas.v4());
    let _dns = crate::external::name_server(&lab, &nas, &record);
    for host in &hosts {
        host.use_name_server(nas.v4().into());
    }
    lab.cluster(&hosts);

    attach(old, "--outside nas.example --name nas-paris");
    attach(new, "--outside nas.example --name nas-berlin");
    warns(&lab, new, "wrong server; upgrade: h2");
}
