//! A host takes a detour also if its peer and the relay run 0.6.0.

use weft_lab::Release;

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
