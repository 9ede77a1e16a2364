//! Nodes that come and go, administered with `kubectl` alone.

use serde_json::json;
use weft_lab::{Release, Server};

use super::cluster::Cluster;
use super::{fetch, gets};
use crate::packages::made;
use crate::stacks::example;

const BAN: &str = "node-restriction.kubernetes.io/weft-banned";

#[test]
fn a_late_control_plane_joins_and_so_does_a_removed_node_with_a_leftover() {
    let mut cluster = Cluster::with_services("kubernetes-late", "10.96");
    cluster.add_node(&[]);
    let home = cluster.lab.nat("home", &cluster.subnet);
    cluster.add_node_in(&home, &[]);
    let hidden = &cluster.nodes[1];

    cluster.kubectl(&format!("label node n0 {BAN}=true")).ok();
    cluster.apply(&example("kubernetes/weft.yaml"));
    cluster.wait("n1 waits", || {
        hidden
            .sh("grep 'cluster: n0;' /run/weft/pods-refused")
            .is_ok()
    });
    assert!(!cluster.lab.becomes_true(30, || !hidden.status().is_null()));
    cluster.kubectl(&format!("label node n0 {BAN}-")).ok();
    wait_for_members(&cluster, 2);

    let key = hidden.status()["node"].clone();
    hidden
        .sh("ip netns add left; weft attach --netns /run/netns/left --name left")
        .ok();
    cluster.nodes[0].sh("weft node rm n1 --force").ok();
    wait_for_members(&cluster, 2);
    assert_ne!(hidden.status()["node"], key);
}

#[test]
fn members_follow_the_nodes() {
    let manifest = example("kubernetes/weft.yaml");
    let mut cluster = Cluster::with_services("kubernetes-nodes", "10.43");
    cluster.add_node(&[]);
    cluster.add_node(&[]);
    cluster.configure("port = 6790");
    cluster.apply(&manifest);
    cluster.wait_for_rollout();

    let status = cluster.nodes[0].status();
    assert_eq!(status["range"], "10.48.0.0/12", "it avoids the services");
    assert_eq!(status["port"], 6790, "the ConfigMap has the options");
    start_pod(&cluster, "server", "n0");

    check_deleted_plugin(&cluster);
    check_network_unavailable(&cluster);
    check_reinstall(&mut cluster, &manifest);
    check_removed_node(&cluster);
    check_theft(&cluster);
    check_damaged_state(&cluster);
    check_split(&cluster);
    check_deleted_node(&mut cluster);
    check_uninstall(&cluster, &manifest);

    // Without access to the Nodes, both create a cluster, and one of them moves.
    cluster.apply(&old_manifest());
    cluster.wait_for_rollout();
    let statuses = [0, 1].map(|n| cluster.nodes[n].status());
    assert_eq!(statuses[0]["cluster"], statuses[1]["cluster"]);
    assert_eq!(statuses[0]["range"], "10.48.0.0/12");
}

/// The manifest of 0.4.0 with the present image.
fn old_manifest() -> String {
    let image = format!("weft:{}", env!("CARGO_PKG_VERSION"));
    include_str!("weft-0.4.0.yaml").replace("weft:0.4.0", &image)
}

fn start_pod(cluster: &Cluster, name: &str, node: &str) {
    cluster.wait("the namespace has its account", || {
        cluster.kubectl("get serviceaccount default").is_ok()
    });
    let spec = json!({"nodeName": node, "terminationGracePeriodSeconds": 1});
    cluster.pod(name, 80, spec, &json!({}));
    cluster.address(name);
}

/// Runs a command in weft's pod on a node.
fn in_weft_pod(cluster: &Cluster, node: &str, command: &str) -> String {
    let get = format!("-n kube-system get pods -o name --field-selector spec.nodeName={node}");
    let pod = cluster.kubectl(&get).ok();
    let exec = format!("-n kube-system exec {} -- {command}", pod.trim());
    cluster.kubectl(&exec).stdout
}

fn wait_for_state(cluster: &Cluster, node: &str, wanted: &str) {
    cluster.wait(&format!("{node} reports {wanted:?}"), || {
        in_weft_pod(cluster, node, "busybox cat /tmp/weft-state").contains(wanted)
    });
}

fn wait_for_members(cluster: &Cluster, count: usize) {
    cluster.wait(&format!("the cluster has {count} live members"), || {
        let mut all = cluster.nodes.iter().map(Server::status);
        all.all(|status| status["nodes"] == count && status["nodes_alive"] == count)
    });
}

fn wait_until_no_weft_pod(cluster: &Cluster) {
    cluster.wait("weft's pods are gone", || {
        cluster
            .kubectl("-n kube-system get pods -o name")
            .ok()
            .is_empty()
    });
}

fn check_deleted_plugin(cluster: &Cluster) {
    let files = "/opt/cni/bin/weft-cni /etc/cni/net.d/10-weft.conflist";
    cluster.nodes[1].sh(&format!("rm {files}")).ok();
    cluster.wait("the plugin is back", || {
        cluster.nodes[1].sh(&format!("ls {files}")).is_ok()
    });
}

fn check_network_unavailable(cluster: &Cluster) {
    let condition = r#"{"type": "NetworkUnavailable", "status": "True", "reason": "CalicoIsDown"}"#;
    let patch = format!(r#"'{{"status": {{"conditions": [{condition}]}}}}'"#);
    cluster
        .kubectl(&format!("patch node n1 --subresource status -p {patch}"))
        .ok();
    cluster.wait("the condition is cleared", || {
        let wait = "wait node n1 --for condition=NetworkUnavailable=False --timeout 5s";
        cluster.kubectl(wait).is_ok()
    });
}

/// The Secret is lost, and a new node starts before all members.
fn check_reinstall(cluster: &mut Cluster, manifest: &str) {
    let id = cluster.nodes[0].status()["cluster"].clone();
    cluster.nodes[0].write("/manifest", manifest);
    cluster.kubectl("delete -f /manifest").ok();
    wait_until_no_weft_pod(cluster);
    // containerd 2 asks the plugin for its status.
    if cluster.nodes[0]
        .sh("containerd --version")
        .ok()
        .contains("/v2 ")
    {
        let wait = "wait --for condition=Ready=false nodes --all --timeout 90s";
        cluster.kubectl(wait).ok();
    }

    cluster.add_node(&[]);
    cluster
        .kubectl(&format!("label nodes n0 n1 {BAN}=true"))
        .ok();
    cluster.apply(manifest);
    cluster.wait("the new node has a pod", || {
        !cluster
            .kubectl("-n kube-system get pods -o name")
            .ok()
            .is_empty()
    });
    wait_for_state(cluster, "n2", "an invitation from the members n0, n1");

    cluster.kubectl(&format!("label nodes n0 n1 {BAN}-")).ok();
    wait_for_members(cluster, 3);
    assert_eq!(cluster.nodes[2].status()["cluster"], id);
    cluster.wait_for_rollout();
}

/// A node that was removed joins with a new key, but not before its pods are gone.
fn check_removed_node(cluster: &Cluster) {
    start_pod(cluster, "old", "n2");
    let key = cluster.nodes[2].status()["node"].clone();
    in_weft_pod(cluster, "n0", "weft node rm n2");
    wait_for_state(cluster, "n2", "delete them: default/old");

    let delete = "-n kube-system delete pods --field-selector spec.nodeName=n2";
    cluster.kubectl(delete).ok();
    wait_for_state(cluster, "n2", "delete them: default/old");

    cluster.kubectl("delete pod old").ok();
    wait_for_members(cluster, 3);
    assert_ne!(cluster.nodes[2].status()["node"], key);
    start_pod(cluster, "new", "n2");
    gets(cluster, "new", &cluster.address("server"), "server ");
    cluster.kubectl("delete pod new").ok();
}

/// Runs `change` while weft's pod is kept off n2.
fn while_banned(cluster: &Cluster, change: impl FnOnce()) {
    cluster.kubectl(&format!("label node n2 {BAN}=true")).ok();
    let pods = "-n kube-system get pods -o name --field-selector spec.nodeName=n2";
    cluster.wait("it is down", || {
        let mut others = cluster.nodes[..2].iter();
        cluster.kubectl(pods).ok().is_empty()
            && others.all(|node| node.sh("weft node ls").ok().contains(" down "))
    });

    change();
    cluster.kubectl(&format!("label node n2 {BAN}-")).ok();
    cluster.wait("it has a pod again", || {
        !cluster.kubectl(pods).ok().is_empty()
    });
}

/// After a change of the cluster's secret, no member tells a node of its removal.
fn check_theft(cluster: &Cluster) {
    let key = cluster.nodes[2].status()["node"].clone();
    cluster.wait("the Node has its member", || {
        let node = cluster.kubectl("get node n2 -o json").json();
        node["metadata"]["annotations"]["weft.internal/member"] == key
    });

    while_banned(cluster, || {
        // A member that was removed before has the same name.
        let remove = format!("weft node rm {} --stolen", key.as_str().unwrap());
        let report = cluster.nodes[0].sh(&remove).ok();
        assert!(report.contains(&format!("{BAN}=true")), "{report}");
        let empty = "-n kube-system patch secret weft --type merge -p '{\"data\": null}'";
        cluster.kubectl(empty).ok();
        let entry = format!(
            "-n kube-system get secret weft -o go-template='{{{{index .data \"member.{}\" | \
             base64decode}}}}'",
            key.as_str().unwrap()
        );
        cluster.wait("the Secret has the removal", || {
            cluster.kubectl(&entry).stdout.contains("removed")
        });
    });

    wait_for_members(cluster, 3);
    assert_ne!(cluster.nodes[2].status()["node"], key);
}

/// The pod stays, so that the daemon's advice can be followed in it.
fn check_damaged_state(cluster: &Cluster) {
    let key = cluster.nodes[2].status()["node"].clone();
    start_pod(cluster, "left", "n2");
    while_banned(cluster, || {
        cluster.nodes[2].write("/var/lib/weft/identity.key", "damaged");
    });
    wait_for_state(cluster, "n2", "the daemon has ended");

    let remove = format!("weft node rm {}", key.as_str().unwrap());
    cluster.nodes[0].sh(&remove).ok();
    in_weft_pod(cluster, "n2", "weft reset --yes");
    wait_for_members(cluster, 3);
    wait_for_state(cluster, "n2", "delete them: default/left");
    cluster.kubectl("delete pod left").ok();
    cluster.wait_for_rollout();
}

/// A node creates a second cluster, because the administrator has declared the members dead.
fn check_split(cluster: &Cluster) {
    let before = cluster.nodes[2].status();
    let id = before["cluster"].clone();
    cluster
        .kubectl(&format!("label nodes n0 n1 {BAN}=true"))
        .ok();
    cluster.wait("the members have stopped", || {
        cluster
            .kubectl("-n kube-system get pods -o name")
            .ok()
            .lines()
            .count()
            == 1
    });
    cluster
        .kubectl("annotate nodes --all weft.internal/member-")
        .ok();
    let empty = "-n kube-system patch secret weft --type merge -p '{\"data\": null}'";
    cluster.kubectl(&format!("label node n2 {BAN}=true")).ok();
    wait_until_no_weft_pod(cluster);
    cluster.nodes[2].sh("weft reset").ok();
    cluster.kubectl(empty).ok();
    cluster.kubectl(&format!("label node n2 {BAN}-")).ok();
    cluster.wait_for_rollout();
    start_pod(cluster, "stray", "n2");
    let address = cluster.address("stray");
    assert_ne!(cluster.nodes[2].status()["cluster"], id);

    cluster.kubectl(&format!("label nodes n0 n1 {BAN}-")).ok();
    wait_for_state(cluster, "n2", "delete them: default/stray");
    let wait =
        "-n kube-system wait --for condition=Ready=false pods --field-selector spec.nodeName=n2";
    cluster.kubectl(&format!("{wait} --timeout 60s")).ok();
    gets(cluster, "stray", &address, "stray ");

    let spec = json!({"nodeName": "n2", "terminationGracePeriodSeconds": 1});
    cluster.pod("refused", 80, spec, &json!({}));
    cluster.wait("the new pod is refused", || {
        let events = cluster.kubectl("get events --field-selector involvedObject.name=refused");
        events.stdout.contains("the Secret invites to another one")
    });

    cluster.kubectl("delete pod stray").ok();
    cluster.wait("the node joins the members", || {
        cluster.nodes[2].status()["cluster"] == id
    });
    gets(cluster, "refused", &cluster.address("server"), "server ");

    // The node has lost its first key, but kept its Node.
    let remove = format!("weft node rm {}", before["node"].as_str().unwrap());
    in_weft_pod(cluster, "n1", &remove);
    wait_for_members(cluster, 3);
}

/// Only a member that is down and has no Node is removed.
fn check_deleted_node(cluster: &mut Cluster) {
    let members = |cluster: &Cluster| cluster.nodes[0].sh("weft node ls --json").ok();
    let status = cluster.nodes[2].status();
    let member = status["node"].as_str().unwrap();
    // With the spare host, most hosts are up.
    let [plain, spare] = ["plain", "spare"].map(|name| cluster.lab.host(name, &cluster.subnet));
    for host in [&plain, &spare] {
        host.join_with(&in_weft_pod(cluster, "n0", "weft token"))
            .ok();
    }
    plain.weft(&["down"]).ok();
    cluster.wait("the node is annotated", || {
        let node = cluster.kubectl("get node n2 -o json").json();
        node["metadata"]["annotations"]["weft.internal/member"] == member
    });

    cluster.nodes[2].switch_off();
    cluster.kubectl("delete node n2").ok();
    cluster.wait("its member is removed", || {
        !members(cluster).contains(member)
    });
    assert!(members(cluster).contains("plain"));

    let delete = "delete pods -A --force --field-selector spec.nodeName=n2";
    cluster.kubectl(delete).ok();
}

fn check_uninstall(cluster: &Cluster, manifest: &str) {
    cluster.kubectl("delete pod server").ok();
    let uninstall = "-n kube-system set env daemonset/weft WEFT_UNINSTALL=true";
    cluster.kubectl(uninstall).ok();
    cluster.wait_for_rollout();
    cluster.nodes[0].write("/manifest", manifest);
    cluster.kubectl("delete -f /manifest").ok();
    wait_until_no_weft_pod(cluster);

    let remains = "{ ip -o link; ip rule; ip route show table all; ls /run/netns /opt/cni/bin \
                   /etc/cni/net.d; nft list tables; } | grep weft || true; ls /var/lib/weft";
    for node in &cluster.nodes[..2] {
        assert_eq!(node.sh(remains).ok(), "");
    }
    assert!(
        !cluster
            .kubectl("get nodes -o json")
            .ok()
            .contains("weft.internal")
    );
}

/// The nodes join a cluster whose range surrounds the services, with a restricted invitation.
#[test]
fn manifest_of_0_4_0_works_and_is_upgraded() {
    let mut cluster = Cluster::with_services("kubernetes-old", "10.43");
    cluster.add_node(&[]);
    let plain = cluster.lab.host("plain", &cluster.subnet);
    plain.up(&[]);
    let store = |flag: &str| {
        let token = plain.weft(&["token", "--reusable", flag]);
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret",
            "metadata": {"name": "weft", "namespace": "kube-system"},
            "stringData": {"invitation": token.ok()},
        });
        secret.to_string()
    };
    cluster.nodes[0].write("/secret", &store("--no-invite"));
    cluster.kubectl("create -f /secret").ok();

    cluster.apply(&old_manifest());
    cluster.wait_for_rollout();
    assert_eq!(cluster.nodes[0].status()["range"], "10.32.0.0/12");
    start_pod(&cluster, "server", "n0");
    start_pod(&cluster, "client", "n0");
    let spec = json!({"clusterIP": "10.43.0.20", "ports": [{"port": 80}]});
    cluster.service("server", "server", spec);
    gets(&cluster, "client", "10.43.0.20", "server ");
    let warns = |cluster: &Cluster| {
        let warnings = cluster.nodes[0].status()["warnings"].to_string();
        warnings.contains("NetworkPolicy")
    };
    assert!(warns(&cluster));

    for line in [
        "allow network=default 10.43.0.0/16",
        "allow client server:80",
        "enforce default",
    ] {
        let words: Vec<&str> = ["policy"].into_iter().chain(line.split(' ')).collect();
        plain.weft(&words).ok();
    }
    cluster.wait("the policy is in force", || {
        !fetch(&cluster, "server", &cluster.address("client")).is_ok()
    });
    gets(&cluster, "client", "10.43.0.20", "server ");

    cluster.apply(&example("kubernetes/weft.yaml"));
    cluster.wait_for_rollout();
    gets(&cluster, "client", "10.43.0.20", "server ");
    assert!(!warns(&cluster));

    // The second node renews the invitation, because its issuer is down.
    cluster.nodes[0].write("/secret", &store("--ephemeral"));
    cluster.kubectl("replace -f /secret").ok();
    let get = "-n kube-system get secret weft -o go-template='{{.data.invitation | base64decode}}'";
    let first = cluster.kubectl(get).ok();
    cluster.add_node(&[]);
    wait_for_members(&cluster, 3);
    plain.weft(&["down"]).ok();
    cluster.wait("the invitation is renewed", || {
        cluster.kubectl(get).ok() != first
    });

    let late = cluster.lab.host("late", &cluster.subnet);
    late.join_with(&cluster.kubectl(get).ok()).ok();
    let members = late.weft(&["node", "ls", "--json"]).json();
    let mut members = members.as_array().unwrap().iter();
    assert!(members.any(|member| member["me"] == true && member["ephemeral"] == true));
}

#[test]
fn image_of_0_7_0_hands_over_to_the_present_one() {
    let mut cluster = Cluster::with_services("kubernetes-upgrade", "10.96");
    cluster.add_node(&[]);
    cluster.add_node(&[]);
    let programs = cluster.lab.dir().join("released");
    std::fs::create_dir(&programs).unwrap();
    for name in ["weft", "weft-cni"] {
        std::fs::copy(Release::Seventh.binary(name), programs.join(name)).unwrap();
    }
    let image = std::fs::read(made("image", &programs, "released-image", &[])).unwrap();
    for node in &cluster.nodes {
        let import = ["ctr", "-n", "k8s.io", "images", "import", "-"];
        node.run_with(&import, &image).ok();
    }

    let present = format!("weft:{}", env!("CARGO_PKG_VERSION"));
    cluster.apply(&example("kubernetes/weft.yaml").replace(&present, "weft:0.7.0"));
    cluster.wait_for_rollout();
    assert_eq!(cluster.nodes[0].status()["version"], "0.7.0");
    start_pod(&cluster, "pod0", "n0");
    start_pod(&cluster, "pod1", "n1");
    let spec = json!({"clusterIP": "10.96.0.21", "ports": [{"port": 80}]});
    cluster.service("server", "pod1", spec);
    gets(&cluster, "pod0", "10.96.0.21", "pod1 ");

    super::pods::check_rollout(&cluster, || cluster.apply(&example("kubernetes/weft.yaml")));
    for node in &cluster.nodes {
        assert_eq!(node.status()["version"], env!("CARGO_PKG_VERSION"));
    }
}
