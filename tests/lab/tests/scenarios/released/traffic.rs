//! The traffic of an idle cluster, compared with that of 0.7.0.

use std::time::Duration;

use weft_lab::{Host, Lab};

use super::PREVIOUS;

fn sent_bytes(host: &Host) -> f64 {
    let links = host
        .run(&["ip", "-json", "-stats", "link", "show", "eth0"])
        .json();
    links[0]["stats64"]["tx"]["bytes"].as_f64().unwrap()
}

#[test]
fn traffic_at_rest_is_within_a_tenth_of_0_7_0() {
    let lab = Lab::new("older-rest");
    let clusters = ["old", "new"].map(|name| {
        let subnet = lab.subnet(name);
        let hosts = [1, 2, 3].map(|n| lab.host(&format!("{name}{n}"), &subnet));
        if name == "old" {
            hosts.iter().for_each(|host| host.install(PREVIOUS));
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
    println!("traffic at rest, relative to 0.7.0: {ratios:.3?}");
    assert!(ratios[2] <= 1.1, "{ratios:?}");
}
