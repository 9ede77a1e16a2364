//! etcd: three members that know each other by name, and a client that watches a key over one long
//! gRPC stream.

use super::{App, Gaps, Server, Site};

const ETCD: App = App {
    servers: &[Server {
        name: "etcd",
        command: "exec etcd --name etcd-$n --data-dir data \
                  --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://etcd-$n:2380 \
                  --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd-$n:2379 \
                  --initial-cluster etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380",
    }],
    request: "export ETCDCTL_API=3
              etcdctl --endpoints http://etcd-1:2379,http://etcd-2:2379,http://etcd-3:2379 --command-timeout 1s \
                put asked $(date +%s%3N)",
    longest_gaps: Gaps {
        weft_restarts: 2,
        containers_restart: 5,
        split: 8,
        host_dies: 8,
    },
};

#[test]
fn etcd_accepts_writes_while_containers_and_hosts_fail() {
    let mut site = Site::start("etcd", &ETCD);
    let watch = "ETCDCTL_API=3 exec etcdctl --endpoints http://etcd-3:2379 watch asked";
    let mut watch = site
        .client
        .spawn(&site.hosts[0], "watch", &["sh", "-c", watch]);
    let is_reported = |site: &Site, watch: &weft_lab::Spawned| {
        let last = site.answers().last().copied().unwrap_or_default();
        site.lab.wait("the watch sees new values", 30, || {
            let output = watch.stdout();
            let mut values = output.lines().filter_map(|line| line.parse::<u64>().ok());
            values.next_back().is_some_and(|value| value > last)
        });
    };
    is_reported(&site, &watch);
    for host in &site.hosts {
        host.weft(&["restart"]).ok();
    }
    is_reported(&site, &watch);
    assert_eq!(watch.ended(), None, "{}", watch.stderr());
    site.endures();
}
