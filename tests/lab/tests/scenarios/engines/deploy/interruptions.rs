//! Deployments that meet a silent host, Ctrl-C, or each other.

use super::{Site, fails};

fn file(hosts: &str, release: u32) -> String {
    format!(
        "x-weft: {{ hosts: [{hosts}] }}
services:
  web:
    image: base
    stop_signal: SIGKILL
    configs: [release]
    deploy: {{ mode: global, update_config: {{ monitor: 2s }} }}
configs: {{ release: {{ content: '{release}' }} }}"
    )
}

fn releases(site: &Site<2>) -> [String; 2] {
    site.servers
        .each_ref()
        .map(|server| server.sh("docker exec $(docker ps -q) cat /release").ok())
}

#[test]
fn host_is_left_behind_only_on_request() {
    let site = Site::<2>::new("deploy-silent");
    let [h1, h2] = &site.servers;
    site.write("compose.yaml", &file("h1, h2", 1));
    site.deploy("");

    let before = site.starts();
    site.write("compose.yaml", &file("h1", 2));
    fails(
        &site.sh("weft deploy"),
        &["also runs on h2", "--without h2"],
    );
    site.write("compose.yaml", &file("h1, h2", 2));
    fails(&site.sh("weft deploy --without h7"), &["h7 is no host"]);
    h2.sh("systemctl stop ssh").ok();
    fails(
        &site.sh("weft deploy"),
        &["h2: can't connect", "--without h2"],
    );
    assert_eq!(site.starts(), before);

    site.deploy("--without h2");
    assert_eq!(releases(&site), ["2", "1"]);
    let is_outdated = || h1.status().to_string().contains("replica-outdated");
    site.lab.wait("h2 counts as outdated", 30, is_outdated);
    site.write("compose.yaml", &file("h1, h2", 3));
    site.deploy("--on h1");

    // h2 has never had the files of that version.
    h2.sh("systemctl start ssh").ok();
    site.deploy("--back");
    assert_eq!(releases(&site), ["2", "2"]);
    site.lab.wait("no host is outdated", 30, || !is_outdated());

    h2.sh("weft reset --yes").ok();
    fails(&site.sh("weft deploy"), &["weft up --on h1,h2"]);
}

#[test]
fn interrupted_deployment_is_completed_and_two_take_turns() {
    let site = Site::<2>::new("deploy-turns");
    site.write("compose.yaml", &file("h1, h2", 1));
    site.deploy("");

    for (release, line) in [
        (2, "h1: sending"),
        (3, "h1: shop-web-1 Recreate"),
        (4, "h2: shop-web-1 Recreate"),
    ] {
        site.write("compose.yaml", &file("h1, h2", release));
        let interrupt = format!(
            ": >log; weft deploy 2>log & while kill -0 $! && ! grep -q '{line}' log; do sleep 0.02; done; kill -9 $!"
        );
        site.sh(&interrupt).ok();
        site.deploy("");
        assert_eq!(releases(&site), [release.to_string(), release.to_string()]);
    }

    site.write("a.yaml", &file("h1, h2", 5));
    site.write("b.yaml", &file("h2, h1", 6));
    let both =
        site.sh("d() { weft deploy --accept other-file -f $1; }; d a.yaml & d b.yaml; wait $!");
    assert!(
        both.stderr.contains("waiting for another deployment"),
        "{both}"
    );
    both.ok();
    let [one, two] = releases(&site);
    assert!(
        one == two && ["5", "6"].contains(&one.as_str()),
        "{one} {two}"
    );
}
