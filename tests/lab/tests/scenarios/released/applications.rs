//! The upgrade of a cluster with a firewall, a policy and two Compose projects, under load.

use std::time::Duration;

use weft_lab::{Engine, Firewall, Host, Lab, Release, Spawned};

use super::PREVIOUS;
use crate::engines::projects::{Project, add_server_image, server_at};
use crate::retry::Tally;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Each project with its published port. ufw allows only the first, so the second needs an exception.
const PROJECTS: [(&str, u16); 2] = [("shop", 8080), ("blog", 8081)];

fn file(name: &str, port: u16) -> String {
    format!(
        "services:
          db: {{ image: server, command: {name}-db, volumes: ['data:/data'] }}
          web: {{ image: server, command: {name}, ports: ['{port}:80'] }}
          admin: {{ image: server, command: admin }}
volumes: {{ data: {{}} }}"
    )
}

/// Starts a client of the database in a project's web, and returns it with the command that ends it.
fn query_database(host: &Host, name: &str) -> (Spawned, String) {
    let exec = ["docker", "exec", &format!("{name}-web-1"), "sh", "-c"];
    let knock = format!("echo $$ >/tmp/pid; exec lab-tool knock {name}-db=db:80");
    let mut client = host.spawn(name, &[&exec[..], &[&knock]].concat());
    client.wait_for("ready", TIMEOUT);
    (client, format!("{} 'kill $(cat /tmp/pid)'", exec.join(" ")))
}

#[test]
fn firewall_policy_and_two_projects_are_upgraded_without_a_failed_request() {
    let lab = Lab::new("older-applications");
    let hosts = lab.two();
    let stranger = lab.client("stranger", &lab.subnet("o"));
    hosts.iter().for_each(|host| host.install(PREVIOUS));
    let engines = hosts.each_ref().map(|host| Engine::docker(host, &[]));
    let _firewalls = hosts.each_ref().map(|host| {
        let ufw = Firewall::ufw(host);
        ufw.run("ufw allow 6783/udp; ufw allow 8080/tcp");
        ufw
    });
    lab.cluster(&hosts);
    add_server_image(&engines.each_ref());

    let mut clients = Vec::new();
    let mut targets = vec!["knock".to_owned()];
    let fronts = [0, 1].map(|at| {
        let (name, port) = PROJECTS[at];
        let [back, front] =
            [at, 1 - at].map(|at| Project::new(&hosts[at], name, &file(name, port)));
        back.run("weft compose up -d db").ok();
        front.run("weft compose up -d web admin").ok();
        let network = format!("$(weft network ls | grep -o '{name}-default-[0-9a-f]*' | head -1)");
        let policy =
            format!("weft policy allow {name}/web {name}/db:80; weft policy enforce {network}");
        front.run(&policy).ok();

        for host in &hosts {
            let address = host.v4().to_string();
            lab.wait(name, 30, || server_at(&stranger, &address, port) == name);
            targets.push(format!("{name}={address}:{port}"));
        }
        lab.wait("the policy is in force", 30, || {
            front.finds("web", "db") == format!("{name}-db")
                && front.finds("admin", "db").is_empty()
        });
        clients.push(query_database(&hosts[1 - at], name));
        front
    });
    let mut outside =
        stranger.spawn_tool("knock", &Vec::from_iter(targets.iter().map(String::as_str)));
    outside.wait_for("ready", TIMEOUT);

    for host in &hosts {
        host.install(Release::Current);
        host.weft(&["restart"]).ok();
        lab.wait_members(&hosts);
    }
    // The first new layout converts the records of both projects.
    let third = Project::new(&hosts[0], "third", "services: { app: { image: server } }");
    third.run("weft compose up -d").ok();
    for front in &fronts {
        front.run("weft compose up -d").ok();
        assert_eq!(front.services(), "admin web");
        assert_eq!(front.finds("admin", "db"), "");
    }

    let mut tallies = Tally::of(outside);
    for ((mut client, end), front) in clients.into_iter().zip(&fronts) {
        front.run(&end).ok();
        assert_eq!(client.wait(TIMEOUT), 0);
        tallies.extend(Tally::read(&client.stdout()));
    }
    assert_eq!(tallies.len(), 6);
    for tally in tallies {
        println!("{tally:?}");
        let names = Vec::from_iter(tally.servers.iter().filter_map(|one| one.split('@').next()));
        assert_eq!(names, [&tally.label], "{tally:?}");
        assert!(
            tally.refused.is_empty() && tally.broken.is_empty(),
            "{tally:?}"
        );
    }
}
