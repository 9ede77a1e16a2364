//! The manual's steps for a database, with its commands as they are written.

use super::Site;

const MANUAL: &str = include_str!("../../../../../../docs/compose.md");

fn file(hosts: &str, home: &str) -> String {
    let deploy = "update_config: { monitor: 1s }";
    format!(
        "x-weft: {{ hosts: [{hosts}] }}
services:
  db:
    image: base
    stop_signal: SIGKILL
    volumes: ['data:/data']
    deploy: {{ {deploy}, placement: {{ constraints: [node.hostname == {home}] }} }}
  migrate: {{ image: base, command: ['true'], depends_on: [db] }}
  web:
    image: base
    stop_signal: SIGKILL
    depends_on: {{ migrate: {{ condition: service_completed_successfully }} }}
    deploy: {{ {deploy}, mode: global }}
volumes: {{ data: {{}} }}"
    )
}

/// Returns the scripts of a section.
fn steps<const N: usize>(heading: &str) -> [String; N] {
    let (_, rest) = MANUAL.split_once(&format!("\n## {heading}\n")).unwrap();
    let (section, _) = rest.split_once("\n#").unwrap();
    let blocks = section.split("```sh\n").skip(1);
    let scripts = blocks.map(|block| block.split_once("```").unwrap().0.to_owned());
    Vec::from_iter(scripts).try_into().unwrap()
}

fn shop(name: &str) -> Site<3> {
    let site = Site::new(name);
    site.write("compose.yaml", &file("root@h1, root@h2, root@h3", "h1"));
    site.deploy("");
    let write = "docker exec shop-db-1 sh -c 'echo order >/data/rows'";
    site.servers[0].sh(write).ok();
    site
}

/// Checks that the client on `h3` reaches the database on `h2`, which has the data.
fn assert_serves_on_h2(site: &Site<3>) {
    let [_, h2, h3] = &site.servers;
    assert_eq!(h2.sh("docker exec shop-db-1 cat /data/rows").ok(), "order");
    let address = h2.sh(
        "docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' shop-db-1",
    );
    let reached = h3.sh("docker exec shop-web-1 ping -4 -c1 db").ok();
    assert!(
        reached.contains(&format!("({})", address.ok())),
        "{reached}"
    );
    site.lab.wait("no warning remains", 30, || {
        h2.status()["warning_details"]
            .as_array()
            .is_none_or(Vec::is_empty)
    });
}

#[test]
fn database_moves_with_its_data() {
    let site = shop("deploy-move");
    let [stop, copy, place, clean] = steps("Moving a database");
    for server in &site.servers[..2] {
        server.has_image("busybox", "busybox", 80);
    }

    site.sh(&stop).ok();
    site.sh(&copy).ok();
    site.write("compose.yaml", &file("root@h1, root@h2, root@h3", "h2"));
    site.sh(&place).ok();
    site.sh(&clean).ok();
    assert_serves_on_h2(&site);

    site.deploy("");
    assert_serves_on_h2(&site);
}

#[test]
fn dump_replaces_the_database_of_a_lost_host_before_clients_start() {
    let mut site = shop("deploy-lost");
    let [stop, place, restore, remove] = steps("Losing the database's host");
    site.servers[0].switch_off();
    let h2 = &site.servers[1];
    site.lab
        .wait("h1 is down", 60, || h2.status()["nodes_alive"] == 2);

    site.sh(&stop).ok();
    site.write("compose.yaml", &file("root@h2, root@h3", "h2"));
    site.sh(&place).ok();
    assert_eq!(h2.sh("docker ps --format '{{.Names}}'").ok(), "shop-db-1");

    site.write("dump.sql", "order");
    site.sh(&restore.replace("psql -U postgres", "tee /data/rows"))
        .ok();
    site.sh(&remove).ok();
    site.deploy("");
    assert_serves_on_h2(&site);
}
