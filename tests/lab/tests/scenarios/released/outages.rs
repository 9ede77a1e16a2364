//! Both ends of a connection learn of its end, also if one of their hosts runs 0.4.0.

use weft_lab::{Lab, Release};

use crate::outages::Scene;

#[test]
fn a_server_on_an_older_host_is_reset() {
    let lab = Lab::new("older-server");
    let hosts = lab.two();
    let [near, far] = &hosts;
    far.install(Release::Fourth);
    lab.cluster(&hosts);
    let mut scene = Scene::start(&lab, near, far, &[]);
    scene.connect_to_port(8080);

    scene.lose_far_host();
    scene.assert_kept();
    let _second = near.serve("second", &["web"]);
    scene.wait_for_resets(5);
    scene.return_far_host();
}

#[test]
fn a_server_learns_that_an_older_host_has_reset_its_client() {
    let lab = Lab::new("older-client");
    let hosts = lab.two();
    let [near, far] = &hosts;
    near.install(Release::Fourth);
    lab.cluster(&hosts);
    let mut scene = Scene::start(&lab, near, far, &[]);

    scene.lose_far_host();
    scene.wait_for_resets(5);
    lab.wait("the far host notices the outage", 10, || far.alive() == 1);
    scene.return_far_host();
}
