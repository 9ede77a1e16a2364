//! `weft up --on` with hosts that are in a cluster already.

use weft_lab::{Lab, Out, Server};

use super::{Laptop, done};

/// Three servers that a laptop reaches as `h1`, `h2` and `h3`.
fn laptop_and_servers(lab: &Lab) -> (Laptop, [Server; 3]) {
    let subnet = lab.subnet("a");
    let laptop = Laptop::boot(&lab.host("laptop", &subnet));
    let servers = ["h1", "h2", "h3"].map(|name| {
        let server = Server::boot(&lab.host(name, &subnet));
        laptop.may_enter(&server, "root");
        let entry = format!("Host {name}\nHostName {}", server.host().v4());
        laptop
            .0
            .sh(&format!("echo '{entry}' >>~root/.ssh/config"))
            .ok();
        server
    });
    (laptop, servers)
}

fn up(laptop: &Laptop, hosts: &str, flags: &[&str]) -> Out {
    laptop.weft(&[&["up", "--json", "--esp", "never", "--on", hosts], flags].concat())
}

#[test]
fn broken_member_neither_stops_a_join_nor_causes_a_second_cluster() {
    let lab = Lab::new("broken-member");
    let (laptop, [healthy, broken, new]) = laptop_and_servers(&lab);
    up(&laptop, "h1,h2", &[]).ok();
    broken.sh("weft down").ok();
    broken.write("/etc/weft/weft.toml", "port = nonsense\n");

    let error = up(&laptop, "h2,h3", &[]).fails_with(1);
    assert!(error.contains("nothing was changed"), "{error}");
    new.sh("test ! -e /var/lib/weft").ok();

    let error = up(&laptop, "h2,h1,h3", &[]).fails_with(1);
    assert!(error.contains("weft.toml"), "{error}");
    let cluster = healthy.status()["cluster"].clone();
    assert_eq!(new.status()["cluster"], cluster);

    // The only listed member has lost its program.
    new.sh("weft reset").ok();
    healthy.sh("weft down; rm /usr/local/bin/weft").ok();
    let rows = up(&laptop, "h3,h1", &[]).json();
    assert_eq!(done(&rows), ["joined", "was up"]);
    assert_eq!(new.status()["cluster"], cluster);

    broken
        .sh("rm /etc/weft/weft.toml; weft up --esp never")
        .ok();
    lab.wait("all see all", 60, || healthy.status()["nodes_alive"] == 3);
    let node = broken.status()["node"].clone();
    healthy.sh(&format!("weft node rm {node} --yes")).ok();
    lab.wait("it knows of its removal", 60, || {
        !broken.sh("weft up").is_ok()
    });
    let error = up(&laptop, "h1,h2", &[]).fails_with(1);
    assert!(
        error.contains("h2: ") && error.contains("removed"),
        "{error}"
    );

    broken.sh("weft down; rm /usr/local/bin/weft").ok();
    let error = up(&laptop, "h2", &[]).fails_with(1);
    assert!(error.lines().last().unwrap().contains("removed"), "{error}");
}

#[test]
fn invitation_sets_the_cluster_and_the_rights_of_all_hosts() {
    let lab = Lab::new("given-invitation");
    let (laptop, [administrator, alone, new]) = laptop_and_servers(&lab);
    up(&laptop, "h1", &[]).ok();
    up(&laptop, "h2", &[]).ok();
    let foreign = alone.sh("weft token").ok();
    let invitation = administrator.sh("weft token --worker").ok();
    let cluster = administrator.status()["cluster"].clone();

    let rows = up(&laptop, "h2", &["--join", &invitation]).json();
    assert_eq!(done(&rows), ["joined"]);

    // The invitation is used up, and the first member can't create another one.
    let rows = up(&laptop, "h2,h1,h3", &["--join", &invitation]).json();
    assert_eq!(done(&rows), ["was up", "was up", "joined"]);
    for worker in [&alone, &new] {
        assert_eq!(worker.status()["cluster"], cluster);
        worker.sh("weft token").fails_with(1);
    }

    up(&laptop, "h1", &["--join", &foreign]).fails_with(1);
    assert_eq!(administrator.status()["cluster"], cluster);
}
