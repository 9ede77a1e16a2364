//! A port of a host that forwards to a container there, requested from another machine: weft's
//! published ports beside alternatives.

use std::any::Any;
use weft_lab::{Container, Host, Lab, Spawned};

use crate::contest::{Candidate, Contest};
use crate::measure::{CONNECTIONS, TCP};
use crate::pair::{End, NEAR, Pair, VISITED, container};
use crate::report::Rank;

const ABOUT: &str = "\
Measured from another machine to a port of a host, which forwards it to a container on the same host.

| column | |
|---|---|
| `published` | a port published by weft |
| `dnat-rule` | a single hand-written nftables rule |
| `docker-proxy`, `haproxy` | programs that accept each connection and open a new one |";

/// weft, a manual nftables rule, and two proxies.
pub(crate) const PUBLISHED: Contest = Contest {
    candidates: &[
        Candidate {
            name: "published",
            rank: Rank::Ours,
            make: weft,
        },
        Candidate {
            name: "dnat-rule",
            rank: Rank::Peer,
            make: by_rule,
        },
        Candidate {
            name: "docker-proxy",
            rank: Rank::Peer,
            make: by_docker_proxy,
        },
        Candidate {
            name: "haproxy",
            rank: Rank::Peer,
            make: by_haproxy,
        },
    ],
    metrics: &[TCP, CONNECTIONS],
    beside: &[["published", "docker-proxy"], ["published", "haproxy"]],
    about: ABOUT,
    versions: &[],
};

/// Ports of iperf3.
const STREAMED: &str = "5201";
/// Ports that forward to the container.
const PORTS: [&str; 2] = [VISITED, STREAMED];
/// Address of the container where weft does not choose it.
const INSIDE: &str = "10.99.1.2";

/// A host, another machine, and their lab.
pub(crate) fn testbed(name: &str) -> (Lab, [Host; 2]) {
    let lab = Lab::new(name);
    let wire = lab.subnet("a");
    let hosts = ["server", "client"].map(|name| lab.host(name, &wire));
    (lab, hosts)
}

pub(crate) fn finish(
    lab: Lab,
    hosts: [Host; 2],
    far: End,
    parts: Vec<Box<dyn Any + Send + Sync>>,
) -> Pair {
    let [server, client] = &hosts;
    let (near, address) = (End::of_netns(client.netns()), server.v4().to_string());
    Pair::new(lab, hosts, [near, far], address, parts)
}

fn weft() -> Pair {
    let (lab, hosts) = testbed("published");
    let server = &hosts[0];
    server.up(&[]);
    let idle = ["sh", "-c", "echo ready; exec sleep infinity"];
    let far = Container::start(server, "far", &["--label", "end=far"], &idle);
    let mut create = vec!["service", "create", "web", "--select", "end=far"];
    let published = PORTS.map(|port| format!("{port}:{port}"));
    for (port, published) in PORTS.iter().zip(&published) {
        create.extend(["--port", port, "--publish", published]);
    }
    server.weft(&create).ok();
    let end = End::of_process(far.pid());
    finish(lab, hosts, end, vec![Box::new(far)])
}

fn by_rule() -> Pair {
    let (lab, hosts) = testbed("dnat-rule");
    let far = container(&lab, &hosts[0], NEAR);
    let ports = PORTS.join(", ");
    hosts[0].netns().nft(&format!(
        "table ip by_hand {{ chain in {{ type nat hook prerouting priority dstnat; tcp dport {{ {ports} }} dnat to \
         {INSIDE}; }}; }}\n"
    ));
    finish(lab, hosts, far, Vec::new())
}

/// As Docker starts it: one proxy per port.
fn by_docker_proxy() -> Pair {
    let (lab, hosts) = testbed("docker-proxy");
    let far = container(&lab, &hosts[0], NEAR);
    let proxies = PORTS.map(|port| -> Box<dyn Any + Send + Sync> {
        let inner = ["-container-ip", INSIDE, "-container-port", port];
        // It reports to its parent through descriptor 3, and closes it.
        let outer = [
            "sh",
            "-c",
            "exec \"$0\" \"$@\" 3>/dev/null",
            "bookworm-docker-proxy",
            "-proto",
            "tcp",
            "-host-ip",
            "0.0.0.0",
            "-host-port",
            port,
        ];
        Box::new(hosts[0].spawn(&format!("proxy-{port}"), &[&outer[..], &inner[..]].concat()))
    });
    finish(lab, hosts, far, proxies.into())
}

pub(crate) fn by_haproxy() -> Pair {
    let (lab, hosts) = testbed("haproxy");
    let far = container(&lab, &hosts[0], NEAR);
    let listen = PORTS.map(|port| {
        format!("listen p{port}\n    bind 0.0.0.0:{port}\n    server far {INSIDE}:{port}\n")
    });
    let config = format!(
        "defaults\n    mode tcp\n    timeout connect 5s\n    timeout client 60s\n    timeout server 60s\n{}",
        listen.concat()
    );
    let path = hosts[0].dir().join("haproxy.cfg");
    std::fs::write(&path, config).expect("the host's directory can be written");
    let proxy: Spawned = hosts[0].spawn(
        "haproxy",
        &["haproxy", "-db", "-f", &path.display().to_string()],
    );
    finish(lab, hosts, far, vec![Box::new(proxy)])
}
