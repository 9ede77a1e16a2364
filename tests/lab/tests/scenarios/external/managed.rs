//! Databases that announce several names.

use weft_lab::Lab;

use super::{Client, name_server, weft};
use crate::labels::words;

#[test]
fn a_redis_cluster_is_attached_by_the_commands_for_its_srv_name() {
    let lab = Lab::new("outside-redis");
    let [cloud, private] = ["a", "b"].map(|name| lab.subnet(name));
    let hosts = [lab.host("h1", &cloud), lab.host("h2", &private)];
    let nodes = ["r1", "r2", "r3"].map(|name| lab.client(name, &private));

    let mut records = Vec::new();
    let mut servers = Vec::new();
    for node in &nodes {
        let name = format!("{}.redis.example", node.name());
        records.push(format!("--host-record={name},{}", node.v4()));
        records.push(format!("--srv-host=_redis._tcp.redis.example,{name},6379"));
        records.push(format!(
            "--srv-host=_mongodb._tcp.atlas.example,{name},27017"
        ));

        // Only the gateway may connect, as with a security group.
        node.netns().nft(&format!(
            "table ip group {{ chain in {{ type filter hook input priority 0; ip saddr {} drop; }}; }}",
            hosts[0].v4()
        ));
        let line = format!(
            "redis-server --dir {} --protected-mode no --cluster-enabled yes \
             --cluster-announce-hostname {name} --cluster-preferred-endpoint-type hostname",
            node.dir().display()
        );
        servers.push(node.spawn("redis", &words(&line)));
        lab.wait("Redis runs", 20, || node.command("redis-cli ping").is_ok());
    }
    let addresses = nodes.each_ref().map(|node| format!("{}:6379", node.v4()));
    let create = format!(
        "redis-cli --cluster create {} --cluster-yes",
        addresses.join(" ")
    );
    nodes[0].command(&create).ok();

    let _dns = name_server(&lab, &nodes[0], &records.join(" "));
    hosts[1].use_name_server(nodes[0].v4().into());
    lab.cluster(&hosts);

    let commands = |name: &str| {
        let advice = weft(&hosts[1], &format!("attach --outside {name}"));
        assert!(!advice.is_ok(), "{advice}");
        let lines = advice
            .stdout
            .lines()
            .filter_map(|line| line.trim().strip_prefix("weft "));
        Vec::from_iter(lines.map(str::to_owned))
    };
    let attaching = commands("_redis._tcp.redis.example");
    assert_eq!(attaching.len(), 3, "{attaching:?}");
    assert_eq!(commands("atlas.example"), attaching);
    for command in &attaching {
        weft(&hosts[1], command).ok();
    }

    // These keys belong to three different nodes, so the client follows redirections.
    let app = hosts[0].serve("app", &[]);
    for key in ["a", "b", "c"] {
        let set = format!("timeout 3 redis-cli -c -h r1.redis.example set {key} value");
        lab.wait(&set, 20, || app.command(&set).stdout.trim() == "OK");
    }
    for node in &nodes {
        assert_eq!(node.command("redis-cli dbsize").ok(), "1");
    }
}
