//! Projects whose containers can't reach each other.

use super::commands::has_warning;
use super::placement::{says, wait_for_status};
use super::{Project, two_hosts};

#[test]
fn up_reconnects_containers_after_a_reset_or_an_uninstall() {
    let engines = two_hosts("repairs-reset");
    let lab = &engines.scene.lab;
    let file = "services:
      db: { image: server, command: db }
      web: { image: server, command: web, networks: { default: { aliases: [www] } } }";
    let [one, two] = &Project::on_both(&engines, "shop", file);
    one.run("weft compose up -d db").ok();
    two.run("weft compose up -d web").ok();

    for (uninstall, repair) in [
        ("true", "restarted shop-web-1"),
        ("weft docker-forget", "recreating web"),
    ] {
        says(two.run("weft reset --yes"), "weft compose release");
        two.run(uninstall).ok();
        two.host.join(&one.host);
        wait_for_status(&engines, two, "shop-web-1 runs, but has lost its network");

        says(two.run("weft compose up -d"), repair);
        lab.wait("both find each other", 30, || {
            two.finds("web", "db") == "db" && one.finds("db", "www") == "web"
        });
        assert!(!has_warning(&two.host, "container-disconnected"));
    }

    let again = two.run("weft compose up -d");
    assert!(
        again.is_ok() && !again.stderr.contains("lost its network"),
        "{again}"
    );
}

#[test]
fn service_in_the_host_network_is_warned_of_a_dependency_that_it_cannot_reach() {
    let engines = two_hosts("repairs-host");
    let file = "services:
      db: { image: server, command: db, ports: ['127.0.0.1:5432:80'] }
      cache: { image: server, command: cache, ports: ['6379:80'] }
      web: { image: server, command: web, network_mode: host, depends_on: [db, cache] }";
    let [one, two] = &Project::on_both(&engines, "shop", file);
    one.run("weft compose up -d db cache").ok();

    let out = two.run("weft compose up -d web");
    assert!(!out.stderr.contains("reaches cache"), "{out}");
    says(
        out,
        "web has network_mode: host, so it reaches db on h1 only",
    );
    engines.scene.lab.wait("the published port works", 20, || {
        two.finds_at("web", "127.0.0.1", 6379) == "cache"
    });
}
