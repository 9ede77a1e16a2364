//! Detours beside 0.6.0, and their cost at rest.

use std::time::Duration;

use weft_lab::{Host, Lab, Release};

use crate::detours::Triangle;

#[test]
fn a_detour_needs_nothing_from_older_hosts() {
    let scene = Triangle::new("older-detour", [""; 3], |_, hosts| {
        hosts[1..]
            .iter()
            .for_each(|host| host.install(Release::Sixth));
    });
    let [h1, h2, _] = &scene.hosts;
    scene.lose(15);
    scene.lab.wait("h1 takes a detour", 120, || {
        h1.peer("h2")["detour"].is_string()
    });
    scene.assert_no_loss();
    assert!(h2.weft(&["path"]).ok().contains("h1 reaches h2 through h3"));

    scene.lose(0);
    h1.up(&["--no-detours"]);
    h1.install(Release::Sixth);
    h1.weft(&["restart"]).ok();
    scene.assert_no_loss();
}

fn sent_bytes(host: &Host) -> f64 {
    let links = host
        .run(&["ip", "-json", "-stats", "link", "show", "eth0"])
        .json();
    links[0]["stats64"]["tx"]["bytes"].as_f64().unwrap()
}

#[test]
fn traffic_at_rest_is_within_a_tenth_of_0_6_0() {
    let lab = Lab::new("older-rest");
    let clusters = ["old", "new"].map(|name| {
        let subnet = lab.subnet(name);
        let hosts = [1, 2, 3].map(|n| lab.host(&format!("{name}{n}"), &subnet));
        if name == "old" {
            hosts.iter().for_each(|host| host.install(Release::Sixth));
        }
        hosts[0].up(&[]);
        for host in &hosts[1..] {
            host.join(&hosts[0]);
        }
        lab.wait_members(&hosts);
        hosts
    });

    let sent = || {
        clusters
            .each_ref()
            .map(|hosts| hosts.iter().map(sent_bytes).sum::<f64>())
    };
    let mut ratios = [(); 5].map(|()| {
        let before = sent();
        std::thread::sleep(Duration::from_secs(60));
        let after = sent();
        (after[1] - before[1]) / (after[0] - before[0])
    });
    ratios.sort_by(f64::total_cmp);
    println!("traffic at rest, relative to 0.6.0: {ratios:.3?}");
    assert!(ratios[2] <= 1.1, "{ratios:?}");
}
