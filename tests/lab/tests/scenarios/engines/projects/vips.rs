//! `deploy.endpoint_mode: vip`.

use super::placement::on_both;
use super::{Project, two_hosts};
use crate::labels::words;

fn file(mode: &str) -> String {
    format!(
        "services:
          api: {{ image: server, command: '${{VERSION:-v1}} 9000', networks: [back], deploy: {{ {mode} }} }}
          web: {{ image: server, command: web, networks: [back] }}
          stranger: {{ image: server, command: stranger, networks: [front] }}\n\
        networks: {{ front: {{}}, back: {{ internal: '${{INTERNAL:-false}}' }} }}"
    )
}

/// Returns the first IPv4 address of a name.
pub(crate) fn resolve(project: &Project, service: &str, name: &str) -> String {
    let line = format!("docker compose exec {service} nslookup -type=a {name}");
    let answer = project.run(&line).stdout;
    let mut addresses = answer
        .lines()
        .filter_map(|line| line.strip_prefix("Address: "));
    addresses.next().unwrap_or_default().to_owned()
}

/// The last /16 of the default range has the virtual IPs.
pub(crate) fn is_virtual(address: &str) -> bool {
    address.starts_with("10.47.")
}

#[test]
fn address_survives_updates_and_stays_within_its_network() {
    let engines = two_hosts("vips");
    let lab = &engines.scene.lab;
    let h1 = &engines.scene.h1;
    let [one, two] = &on_both(&engines, "shop", &file("endpoint_mode: vip"));
    one.run("weft compose up -d api").ok();
    two.run("weft compose up -d web stranger").ok();
    lab.wait("the name is virtual", 20, || {
        is_virtual(&resolve(two, "web", "api"))
    });
    let vip = resolve(two, "web", "api");

    let udp = format!("docker compose exec web lab-tool ask udp {vip}:9000");
    for version in ["v1", "v2"] {
        one.run(&format!("VERSION={version} weft compose up -d api"))
            .ok();
        lab.wait(version, 20, || two.finds_at("web", &vip, 9000) == version);
        assert_eq!(two.finds("web", "api"), version);
        assert!(two.run(&udp).ok().starts_with(version));
        assert_eq!(resolve(two, "web", "api"), vip);
    }
    assert!(!is_virtual(&resolve(two, "web", "tasks.api")));

    assert_eq!(two.finds("stranger", &vip), "");
    let neighbour = h1.serve("neighbour", &[]);
    assert!(
        !neighbour
            .tool(&["ask", "tcp", &format!("{vip}:80"), "--wait", "1"])
            .is_ok()
    );

    let networks = h1.weft(&words("network ls --json")).json();
    let names = super::items(&networks).map(|row| super::text(&row["name"]));
    let back = Vec::from_iter(names.filter(|name| name.starts_with("shop-back")))[0];
    h1.weft(&words("policy allow shop/web shop/api:9000")).ok();
    h1.weft(&["policy", "enforce", back]).ok();
    lab.wait("the policy applies", 30, || {
        two.finds("web", "api").is_empty() && two.finds_at("web", "api", 9000) == "v2"
    });

    let [one, _] = &on_both(&engines, "shop", &file(""));
    one.run("weft compose up -d api").ok();
    lab.wait("the name is the container's", 20, || {
        let address = resolve(two, "web", "api");
        !address.is_empty() && !is_virtual(&address)
    });
}

#[test]
fn internal_network_has_one_and_down_removes_it() {
    let engines = two_hosts("vips-internal");
    let lab = &engines.scene.lab;
    let h1 = &engines.scene.h1;
    let project = Project::new(h1, "shop", &file("endpoint_mode: vip"));
    project.run("INTERNAL=true weft compose up -d").ok();
    lab.wait("the name is virtual", 20, || {
        is_virtual(&resolve(&project, "web", "api")) && project.finds("web", "api") == "v1"
    });
    assert_eq!(
        project.finds("stranger", &resolve(&project, "web", "api")),
        ""
    );

    project.run("INTERNAL=true weft compose down").ok();
    assert_eq!(
        h1.weft(&words("service ls --json")).json(),
        serde_json::json!([])
    );
}

#[test]
fn label_gives_the_replicas_turns() {
    let engines = two_hosts("vips-spread");
    let lab = &engines.scene.lab;
    let file = "services:
      api:
        image: server
        command: $NAME
        labels: { weft.scheduler: rr }
        deploy: { endpoint_mode: vip }
      web: { image: server, command: web, depends_on: [api] }";
    let [one, two] = &on_both(&engines, "shop", file);
    one.run("NAME=a weft compose up -d api web").ok();
    two.run("NAME=b weft compose --accept other-file up -d api")
        .ok();
    lab.wait("the replicas take turns", 60, || {
        let answers = String::from_iter((0..8).map(|_| one.finds("web", "api")));
        answers.contains("abababa")
    });
}
