//! An upgrade from 0.7.0 while VXLAN carries the traffic over IPv6.

use weft_lab::{Lab, Release, hold, wait_for_answers};

use super::PREVIOUS;

#[test]
fn a_connection_over_vxlan_and_ipv6_survives_an_upgrade_and_going_back() {
    let lab = Lab::new("older-vxlan6");
    let trusted = ["--trusted-subnet", "2001:db8:1::/64"];
    let hosts = lab.pair_by(
        &lab.subnet("a"),
        |host| host.install(PREVIOUS),
        [&trusted; 2],
    );
    let [h1, h2] = &hosts;
    let uses_vxlan = || {
        hosts
            .iter()
            .all(|host| host.only_peer()["carrier"] == "vxlan")
    };
    let [a, b] = [h1.serve("a", &[]), h2.serve("b", &[])];
    lab.wait("both use VXLAN", 30, uses_vxlan);
    let connection = hold(h1, [&a, &b], 10, 30);

    for release in [Release::Current, PREVIOUS] {
        h2.install(release);
        h2.weft(&["restart"]).ok();
        lab.wait("both use VXLAN again", 30, uses_vxlan);
        wait_for_answers(&lab, &connection);
    }
}
