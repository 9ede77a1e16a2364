//! `weft --on HOSTS compose`, from a laptop.

use weft_lab::{Lab, Server};

use crate::servers::Laptop;

/// Each host needs a service of the other one, and the chain to proxy changes its host twice.
const FILE: &str = "
x-one: &one { image: app, stop_signal: SIGKILL, deploy: { placement: { constraints: [node.hostname == h1] } } }
x-two: &two { image: app, stop_signal: SIGKILL, deploy: { placement: { constraints: [node.hostname == h2] } } }
services:
  db: { <<: *one }
  cache: { <<: *two }
  api: { <<: *one, depends_on: [cache] }
  web: { <<: *two, depends_on: [db] }
  proxy: { <<: *one, depends_on: [web] }
";

#[test]
fn order_of_the_hosts_does_not_matter() {
    let lab = Lab::new("compose-on");
    let subnet = lab.subnet("a");
    let laptop = Laptop::boot(&lab.host("laptop", &subnet));
    let servers = ["h1", "h2"].map(|name| {
        let server = Server::with_docker(&lab.host(name, &subnet));
        laptop.may_enter(&server, "root");
        server.has_image("app", name, 80);
        server.write("/srv/shop/compose.yaml", FILE);
        server
    });
    let [h1, h2] = servers
        .each_ref()
        .map(|server| format!("root@{}", server.host().v4()));
    let orders = [format!("{h2},{h1}"), format!("{h1},{h2}")];
    laptop.weft(&["up", "--on", &orders[0]]).ok();

    let compose = |hosts: &str, words: &[&str]| {
        let first = ["--on", hosts, "compose", "-f", "/srv/shop/compose.yaml"];
        laptop.weft(&[&first, words].concat()).ok();
    };
    let list = "docker ps --format '{{.Names}}' | cut -d - -f 2 | sort | xargs";
    for (hosts, words) in [(&orders[0], &["up", "-d"][..]), (&orders[1], &["start"])] {
        compose(hosts, words);
        let layout = servers.each_ref().map(|server| server.sh(list).ok());
        assert_eq!(layout, ["api db proxy", "cache web"]);
        compose(hosts, &["stop"]);
    }
}
