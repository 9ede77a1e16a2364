//! Published ports with a backend on the same host are forwarded directly to it, past the network
//! stack of weft's namespace, whatever else changes.

use std::time::Duration;

use weft_lab::{Container, Host, Lab, Spawned, wait_for_answers};

const FROM: &str = "40404";

/// Two hosts, of which the first has the only backend of `web`, and a client on another network.
fn scene(name: &str) -> (Lab, [Host; 2], Host, Container) {
    let lab = Lab::new(name);
    let hosts = lab.pair();
    let outside = lab.client("outside", &lab.subnet("o"));
    let x = hosts[0].serve("x", &["web"]);
    hosts[0].publish_web();
    lab.wait("the host leads straight there", 20, || {
        leads_to(&hosts[0], &x.ip().to_string())
    });
    (lab, hosts, outside, x)
}

/// Does the host forward connections directly to this address?
fn leads_to(host: &Host, ip: &str) -> bool {
    let rules = host.netns().run(&["nft", "list", "table", "inet", "weft"]);
    rules.stdout.contains(&format!("dnat ip to {ip}:80"))
}

/// Conntrack entries of the client's connection on the host, and in weft's namespace there.
fn tracked(host: &Host) -> [bool; 2] {
    let list = ["conntrack", "-L", "-p", "tcp", "--orig-port-src", FROM];
    let inside = [&["exec", "--"][..], &list].concat();
    [host.netns().run(&list), host.weft(&inside)].map(|out| out.stdout.contains("ESTABLISHED"))
}

/// Removes the programs from all devices of weft's namespace. They are attached again with the next
/// change.
fn take_programs_away(host: &Host) {
    let tool = Host::binary("lab-tool");
    let links = host.weft(&["exec", "--", "ip", "-json", "link"]).json();
    for link in links.as_array().unwrap() {
        let device = link["ifname"].as_str().unwrap();
        let clear = ["exec", "--", &tool, "ingress", device, "clear"];
        host.weft(&clear).ok();
    }
}

fn hold(outside: &Host, to: &str) -> Spawned {
    let ours = match to.starts_with('[') {
        true => format!("[{}]:{FROM}", outside.v6()),
        false => format!("{}:{FROM}", outside.v4()),
    };
    let mut hold = outside.spawn_tool(&format!("hold {to}"), &["hold", to, "--from", &ours]);
    hold.wait_for("ok 5 ", Duration::from_secs(15));
    hold
}

#[test]
fn direct_connections_survive_changes_of_containers_and_services() {
    let (lab, [h1, h2], outside, x) = scene("straight");
    let connection = [format!("{}:8080", h1.v4()), format!("[{}]:8080", h1.v6())];
    let connection = connection.map(|to| hold(&outside, &to));
    for one in &connection {
        let client = one.stdout();
        let client = client.lines().next().unwrap().split(' ').nth(3).unwrap();
        assert!([outside.v4().to_string(), outside.v6().to_string()].contains(&client.to_owned()));
    }
    assert_eq!(
        tracked(&h1),
        [true, false],
        "weft's namespace has nothing to do"
    );

    let z = h1.serve("z", &[]);
    connection
        .iter()
        .for_each(|one| wait_for_answers(&lab, one));
    h1.weft(&["restart"]).ok();
    connection
        .iter()
        .for_each(|one| wait_for_answers(&lab, one));
    h1.kill9();
    connection
        .iter()
        .for_each(|one| wait_for_answers(&lab, one));
    h1.up(&[]);
    lab.wait_members(&[h1.clone(), h2.clone()]);
    connection
        .iter()
        .for_each(|one| wait_for_answers(&lab, one));
    assert_eq!(tracked(&h1), [true, false], "and nothing has to do with it");
    z.stop();

    // As if the programs had forgotten the connection.
    take_programs_away(&h1);
    connection
        .iter()
        .for_each(|one| wait_for_answers(&lab, one));
    assert_eq!(tracked(&h1), [true, true], "it goes the long way");

    // The next connection uses the other host.
    let y = h2.serve("y", &["web"]);
    x.stop();
    for mut one in connection {
        lab.wait("the client learns that its server is gone", 30, || {
            one.ended().is_some()
        });
    }
    let to = format!("{}:8080", h1.v4());
    lab.wait("the other one answers by the same port", 20, || {
        let output = outside.tool(&["ask", "tcp", &to]);
        output.stdout.starts_with(y.name())
    });
}

#[test]
fn replies_fit_a_narrow_path_to_the_client() {
    let (_lab, [h1, _], outside, _x) = scene("narrow");
    outside.reject_longer_than(1300);
    for host in [h1.v4().to_string(), format!("[{}]", h1.v6())] {
        let url = format!("http://{host}:8080/bytes/3000000");
        let size = ["-o", "/dev/null", "-w", "%{size_download}", &url];
        let curl = ["curl", "-sS", "--max-time", "20"];
        let out = outside.run(&[&curl[..], &size].concat());
        assert_eq!(out.ok(), "3000000", "{host}");
    }
}
