//! Runs a cluster of a release, and saves the state directory and the listings of one member in
//! `tests/vectors/VERSION`. The README there has the command.

#![allow(clippy::unwrap_used, reason = "test code without test functions")]

use std::fs;
use std::path::Path;

use serde_json::{Map, Value};
use weft_lab::{Host, Lab, Server};

/// Replaces the id of this machine's boot, so that every reader sees a state from before a reboot.
const BOOT_ID: &str = "0b5d7d0e-8f4c-4f3b-9d5e-1c2b3a4d5e6f\n";

const PROJECT: &str = r#"
services:
  db:
    image: database
    volumes: ["data:/data"]
    deploy:
      placement: { constraints: [node.hostname == h1] }
  web:
    image: web
    ports: ["8081:80"]
    deploy:
      mode: global
volumes:
  data:
"#;

const ON_FOUNDER: &str = "
    weft network create blue
    weft network create back --internal --no-multicast --subnet 10.40.0.0/20
    weft service create api --port 80 --publish 8080:80 --publish-from 192.0.2.0/24 \
        --health http:/ --scheduler least-connections --slow-start 30s --description 'the API'
    weft dns add printer 198.51.100.7
    weft dns add printer 2001:db8::7
    weft dns add scanner 198.51.100.8
    weft policy allow api cache:6379
    weft policy enforce blue
    ip netns add api
    weft attach --netns api --name api --label tier=front";

const ON_MEMBER: &str = "
    weft service create sip --port 5060-5070/udp --publish 5060-5070:5060-5070/udp \
        --select tier=front --affinity 30m --prefer local --weight api=3
    weft service create mail --port 25:2525 --publish 2525:25 --proxy-protocol
    weft service create store --port 80 --select shop/web
    weft service create old --port 80
    weft service rm old
    weft service update api --description 'the public API'
    weft dns add wiki 198.51.100.9
    weft dns rm scanner
    weft policy allow shop/web shop/db:5432
    weft policy allow tier=front '*.example.com:443'
    weft policy watch default
    ip netns add cache
    weft attach --netns cache --name cache --network blue --limit-egress 50mbit
    weft attach --outside 198.51.100.5 --name nas
    docker run --detach --network weft --name api web";

const LISTINGS: [&str; 8] = [
    "node ls",
    "network ls",
    "service ls",
    "dns ls",
    "policy ls",
    "port ls",
    "ps",
    "compose -p shop ps",
];

fn main() {
    let version = std::env::args().nth(1).expect("a version, such as 0.7.0");
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../vectors");
    let archive = vectors.join(&version).join("state.tar.gz");
    assert!(!archive.exists(), "{version} is frozen already");
    let built = Host::binary("weft");
    let target = Path::new(&built).ancestors().nth(2).unwrap();
    let weft = target.join("released").join(&version).join("weft");

    let lab = Lab::new("freeze");
    let subnet = lab.subnet("a");
    let servers = ["h1", "h2", "h3", "gone"].map(|name| boot(&lab.host(name, &subnet), &weft));
    let [member, founder, worker, gone] = &servers;
    founder.sh("weft up").ok();
    join(member, founder, "weft token");
    join(worker, member, "weft token --worker --uses 2");
    join(gone, member, "weft token");
    lab.wait("all hosts are up", 60, || {
        let sees_all = |server: &Server| server.status()["nodes_alive"] == 4;
        servers.iter().all(sees_all)
    });
    member.sh("weft node rm gone --yes").ok();

    founder.sh(ON_FOUNDER).ok();
    for server in [member, founder] {
        start_project(&lab, server);
    }
    member.sh(ON_MEMBER).ok();
    lab.wait("both backends are checked", 60, || {
        let api = member.sh("weft service inspect api --json").json();
        let states = api["states"].as_array().unwrap();
        let has = |state| states.iter().any(|backend| backend["state"] == state);
        has("ready") && has("failing")
    });

    let listings = LISTINGS.map(|command| {
        let listing = member.sh(&format!("weft {command} --json")).json();
        (command.to_owned(), listing)
    });
    let listings = Value::Object(Map::from_iter(listings));
    member.sh("systemctl stop weft").ok();
    member
        .sh("tar -C /var/lib/weft --sort=name -c . | gzip -9 >/root/state.tar.gz")
        .ok();

    let packed = member.host().dir().join("server/changed/root/state.tar.gz");
    fs::copy(packed, &archive).unwrap();
    let text = format!("{listings:#}\n");
    fs::write(archive.with_file_name("listings.json"), text).unwrap();
}

fn boot(host: &Host, weft: &Path) -> Server {
    let server = Server::with_docker(host);
    server.write("/run/boot_id", BOOT_ID);
    server
        .sh("mount --bind /run/boot_id /proc/sys/kernel/random/boot_id")
        .ok();
    // ESP depends on the kernel and its speed.
    server.write("/etc/weft/weft.toml", "esp = \"never\"\n");
    server.run(&[weft.to_str().unwrap(), "install"]).ok();
    server
}

fn join(server: &Server, inviter: &Server, command: &str) {
    let token = inviter.sh(command).ok();
    server
        .run_with(&["weft", "up", "--join", "-"], token.as_bytes())
        .ok();
}

fn start_project(lab: &Lab, server: &Server) {
    server.has_image("web", "web", 80);
    server.has_image("database", "database", 5432);
    server.write("/srv/shop/compose.yaml", PROJECT);
    lab.wait("Docker has the network", 60, || {
        server.sh("docker network inspect weft").is_ok()
    });
    server.sh("cd /srv/shop; weft compose up -d").ok();
}
