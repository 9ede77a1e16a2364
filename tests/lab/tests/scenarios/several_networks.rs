//! Containers in several networks, attached by hand.

use serde_json::Value;
use weft_lab::{Host, Lab, Out};

/// A namespace that weft did not create.
struct Bare<'a> {
    host: &'a Host,
    netns: String,
}

impl<'a> Bare<'a> {
    fn new(host: &'a Host, name: &str) -> Self {
        let netns = format!("{}-{name}", host.netns().name());
        host.run(&["ip", "netns", "add", &netns]).ok();
        Self { host, netns }
    }

    fn run(&self, args: &[&str]) -> Out {
        let enter = ["ip", "netns", "exec", &self.netns];
        self.host.run(&[&enter[..], args].concat())
    }

    /// Its address in this network.
    fn attach(&self, ifname: &str, network: &str, name: &str) -> String {
        let target = ["attach", "--netns", &self.netns, "--ifname", ifname];
        let wishes = ["--network", network, "--name", name, "--json"];
        let got: Value = self.host.weft(&[&target[..], &wishes].concat()).json();
        got["ip"].as_str().unwrap().to_owned()
    }

    fn pings(&self, to: &str) -> bool {
        self.run(&["ping", "-c1", "-w3", to]).is_ok()
    }

    fn resolves(&self, name: &str) -> String {
        let name = format!("{name}.weft.internal");
        self.run(&["dig", "+short", "+time=20", "@10.47.0.1", &name])
            .ok()
    }
}

#[test]
fn a_container_in_several_networks_is_reached_in_each() {
    let lab = Lab::new("several");
    let [h1, h2] = lab.pair();
    for network in ["blue", "green"] {
        h1.weft(&["network", "create", network]).ok();
    }
    lab.wait("the other host knows the networks", 20, || {
        let known = h2.weft(&["network", "ls", "--json"]).json().to_string();
        known.contains("blue") && known.contains("green")
    });
    let plain = h2.serve("plain", &[]);
    let blue = h2.serve_in("blue", "blue");
    let sea = h2.serve_in("blue", "sea");
    h1.weft(&["service", "create", "blue", "--port", "80"]).ok();

    let container = Bare::new(&h1, "both");
    let first = container.attach("eth0", "default", "both");
    let second = container.attach("eth1", "blue", "both");
    let third = container.attach("eth2", "green", "both");
    lab.wait("each network reaches it by its own address", 20, || {
        plain.pings(&first)
            && blue.pings(&second)
            && h2.run(&["ping", "-c1", "-w3", &third]).is_ok()
    });
    assert!(!plain.pings(&second), "another network's address");
    assert!(container.pings(&plain.ip().to_string()));
    assert!(container.pings(&blue.ip().to_string()));
    for other in [&plain, &sea] {
        let found = container.resolves(other.name());
        assert_eq!(found, other.ip().to_string(), "names of all its networks");
    }
    let service = container.resolves("blue");
    assert!(service.starts_with("10.47."), "{service}");
    let url = format!("http://{service}/");
    container
        .run(&["curl", "-sS", "--max-time", "5", "-o", "/dev/null", &url])
        .ok();

    // The network used for names and services is removed: another one takes its place.
    h1.weft(&["detach", "--netns", &container.netns]).ok();
    assert_eq!(container.resolves("blue"), service);
    assert!(container.pings(&blue.ip().to_string()));
    assert!(blue.pings(&second));
}

#[test]
fn containers_keep_their_bridge_s_default_route() {
    let lab = Lab::new("beside");
    let [h1, h2] = lab.pair();
    h1.weft(&["network", "create", "blue"]).ok();
    let plain = h2.serve("plain", &[]);
    let container = Bare::new(&h1, "beside");
    // As an engine does it.
    let bridge = format!(
        "ip link add br9 type bridge && ip addr add 172.29.0.1/24 dev br9 && ip link set br9 up &&
         ip link add ve9 master br9 up type veth peer name eth0 netns {0} &&
         ip -n {0} addr add 172.29.0.2/24 dev eth0 && ip -n {0} link set eth0 up &&
         ip -n {0} route add default via 172.29.0.1",
        container.netns
    );
    h1.run(&["sh", "-c", &bridge]).ok();
    let first = container.attach("eth1", "default", "beside");
    let second = container.attach("eth2", "blue", "beside");
    lab.wait("both addresses answer the other host", 20, || {
        [&first, &second]
            .iter()
            .all(|ip| h2.run(&["ping", "-c1", "-w3", ip]).is_ok())
    });
    assert!(container.pings(&plain.ip().to_string()));
    assert_eq!(container.resolves("plain"), plain.ip().to_string());
    assert!(container.pings("172.29.0.1"));
    let out = container.run(&["ip", "route", "get", "192.0.2.1"]).ok();
    assert!(out.contains("via 172.29.0.1 dev eth0"), "{out}");
}

#[test]
fn an_address_moves_to_another_host_at_once() {
    let lab = Lab::new("moves");
    let [h1, h2] = lab.pair();
    let client = h2.serve("client", &[]);
    let ip = "10.32.0.77";
    for (host, other) in [(&h1, &h2), (&h2, &h1), (&h1, &h2)] {
        let container = host.serve_with("moving", &["--ip", ip]);
        assert_eq!(container.ip().to_string(), ip);
        lab.wait("it is reached there", 20, || {
            client.pings(ip) && other.run(&["ping", "-c1", "-w3", ip]).is_ok()
        });
        container.stop();
    }
}
