//! Connections from and through the host that existed before weft continue while it runs and after
//! it, also with addresses in the cluster's range.

use std::time::Duration;

use weft_lab::{Host, Lab, Spawned, wait_for_answers};

/// A distant machine that is reached by the host's default route.
const PERSON: &str = "10.40.9.9";

/// A bridge as created by a container engine, with two machines on it. Returns their namespaces.
fn bridge(lab: &Lab, host: &Host) -> [String; 2] {
    host.run(&["ip", "link", "add", "cni0", "type", "bridge"])
        .ok();
    host.run(&["ip", "addr", "add", "10.42.0.1/24", "dev", "cni0"])
        .ok();
    host.run(&["ip", "link", "set", "cni0", "up"]).ok();
    [2, 3].map(|last| {
        let pod = lab.netns(&format!("pod{last}"));
        let (port, name) = (format!("port{last}"), pod.name().to_owned());
        let link = [
            "ip", "link", "add", &port, "master", "cni0", "type", "veth", "peer",
        ];
        host.run(&[&link[..], &["name", "eth0", "netns", &name]].concat())
            .ok();
        host.run(&["ip", "link", "set", &port, "up"]).ok();
        let address = format!("10.42.0.{last}/24");
        pod.ip(&["addr", "add", &address, "dev", "eth0"]).ok();
        pod.ip(&["link", "set", "eth0", "up"]).ok();
        pod.ip(&["route", "add", "default", "via", "10.42.0.1"])
            .ok();
        name
    })
}

/// Runs `lab-tool` in the namespace of one of these machines.
fn within(host: &Host, netns: &str, name: &str, args: &[&str]) -> Spawned {
    let tool = Host::binary("lab-tool");
    host.spawn(
        name,
        &[&["ip", "netns", "exec", netns, &tool], args].concat(),
    )
}

#[test]
fn existing_connections_survive_weft_s_start_and_stop() {
    let lab = Lab::new("others");
    let [near, far] = ["a", "b"].map(|name| lab.subnet(name));
    let (host, person) = (lab.host("h1", &near), lab.host("person", &far));
    let there = format!("{PERSON}/32");
    person
        .run(&["ip", "addr", "add", &there, "dev", "eth0"])
        .ok();
    lab.router()
        .ip(&["route", "add", &there, "via", &person.v4().to_string()])
        .ok();
    let pods = bridge(&lab, &host);
    let ready = |mut server: Spawned| {
        server.wait_for("ready", Duration::from_secs(10));
        server
    };
    let serve = ["serve", "--name", "old", "--port", "80"];
    let _servers = [
        ready(host.spawn_tool("served", &serve)),
        ready(person.spawn_tool("served", &serve)),
        ready(within(&host, &pods[0], "pod-served", &serve)),
    ];
    let from = format!("{PERSON}:0");
    let to_host = format!("{}:80", host.v4());
    let connection = [
        person.spawn_tool("hold", &["hold", &to_host, "--from", &from]),
        within(&host, &pods[1], "pod-hold", &["hold", "10.42.0.2:80"]),
        within(&host, &pods[1], "pod-host", &["hold", "10.42.0.1:80"]),
    ];
    let all_go_on = || {
        connection
            .iter()
            .for_each(|hold| wait_for_answers(&lab, hold))
    };
    all_go_on();
    host.up(&[]);
    let web = host.serve("web", &[]);
    host.publish_web();
    all_go_on();
    // The cluster's containers reach them like any other address.
    for to in [PERSON, "10.42.0.2"] {
        let answer = web.ask("tcp", &format!("{to}:80")).ok();
        assert!(answer.starts_with("old"), "{answer}");
    }
    let published = format!("{}:8080", host.v4());
    lab.wait("the published port answers the person", 20, || {
        let ask = ["ask", "tcp", &published, "--from", &from, "--wait", "2"];
        person.tool(&ask).is_ok()
    });
    // A bridge forwards without the host's forwarding switch, which is still off.
    let switch = || host.run(&["sysctl", "-n", "net.ipv4.ip_forward"]).ok();
    assert_eq!(switch().trim(), "0");
    let out = |to: &str| {
        let ask = ["ask", "tcp", to, "--wait", "1"];
        within(&host, &pods[0], "pod-ask", &ask).wait(Duration::from_secs(10)) == 0
    };
    lab.router()
        .ip(&[
            "route",
            "add",
            "10.42.0.0/24",
            "via",
            &host.v4().to_string(),
        ])
        .ok();
    let outside = format!("{}:80", person.v4());
    assert!(
        !out(&outside),
        "the host forwards for nobody but the cluster"
    );
    host.netns().sysctl("net.ipv4.ip_forward", "1");
    lab.wait("the host forwards for its bridge", 10, || out(&outside));
    host.weft(&["down"]).ok();
    all_go_on();
    lab.wait("forwarding stays on", 10, || out(&outside));
}
