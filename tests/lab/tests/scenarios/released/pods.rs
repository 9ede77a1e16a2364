//! Kubernetes pods in a cluster with hosts of earlier releases.

use weft_lab::{Lab, Release};

#[test]
fn older_hosts_reach_a_pod_and_do_not_open_its_host_port() {
    let lab = Lab::new("older-host-port");
    let subnet = lab.subnet("a");
    let hosts = ["node", "first", "fourth"].map(|name| lab.host(name, &subnet));
    let [node, first, fourth] = &hosts;
    first.install(Release::First);
    fourth.install(Release::Fourth);
    lab.cluster(&hosts);
    let outside = lab.host("outside", &subnet);

    let flags = ["--label", "weft.pod=true", "--publish", "8080:80"];
    let pod = node.serve_with("pod", &flags);
    let answers = |ip| {
        outside
            .tool(&["ask", "tcp", &format!("{ip}:8080"), "--wait", "2"])
            .is_ok()
    };
    lab.wait("the host port answers", 20, || answers(node.v4()));

    for older in [first, fourth] {
        let client = older.serve(&format!("on-{}", older.name()), &[]);
        lab.wait("the older host finds the pod", 20, || {
            client.pings(pod.name())
        });
        assert!(!answers(older.v4()));
    }
}
