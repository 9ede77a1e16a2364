//! Kubernetes' NetworkPolicy, with a simulated API server. `stacks/kubernetes` has a real one.

mod api;
mod datagrams;
mod detours;
pub(crate) mod generated;
mod measurements;
pub(crate) mod model;
pub(crate) mod nodes;
mod outages;
pub(crate) mod probes;
mod queries;
mod sites;

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use weft_lab::{answers, assert_no_warning, wait_for_answers};

use crate::labels::warns;
use generated::{Kubernetes, Testbed};
use model::Model;
use nodes::Nodes;
use probes::{Protocol, Site};

/// Returns the spec of a policy that admits only the pods with the label `pod=CLIENT` to those with
/// `pod=SERVER`.
pub(crate) fn only_from(server: &str, client: &str) -> Value {
    json!({
        "podSelector": {"matchLabels": {"pod": server}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"pod": client}}}]}],
    })
}

/// Returns the spec of a policy that lets the pods with the label `pod=CLIENT` reach these peers.
fn only_to(client: &str, peers: &Value) -> Value {
    json!({
        "podSelector": {"matchLabels": {"pod": client}},
        "policyTypes": ["Egress"],
        "egress": [{"to": peers}],
    })
}

#[test]
fn packets_and_why_agree_with_a_model_of_generated_policies() {
    let nodes = Nodes::new("netpol-model");
    let machine = nodes.lab.client("outside", &nodes.lab.subnet("c"));
    let outside = Site::open(&machine.netns().path());

    let mut model = Model::default();
    let mut pods = Vec::new();
    for (number, name) in ["x/a", "x/b", "x/c", "y/a", "y/b", "z/c"]
        .iter()
        .enumerate()
    {
        let pod = nodes.pod(number % 2, name);
        model
            .pods
            .push(nodes.service(&pod, &format!("10.96.0.{}", 20 + number)));
        pods.push(pod);
    }
    for name in ["x", "y", "z"] {
        let labels = json!({"kubernetes.io/metadata.name": name});
        model.namespaces.insert(name.to_owned(), labels);
    }

    let mut testbed = Testbed {
        model,
        sites: pods.iter().map(|pod| &pod.site).chain([&outside]).collect(),
        outside: machine.v4().into(),
    };
    testbed.compare(&nodes.lab, &nodes, 12);
    for host in &nodes.hosts {
        assert_no_warning(&host.status());
    }
}

#[test]
fn a_pod_waits_for_a_policy_that_was_created_before_it() {
    let nodes = Nodes::new("netpol-first");
    let client = nodes.pod(0, "x/b");
    nodes.api.with(|api| api.stalled = Some("networkpolicies"));
    nodes.policy("x/closed", only_from("a", "nobody"));
    nodes.api.with(|api| api.requests.clear());

    let sandbox = nodes.schedule(0, "x/a");
    let netns = sandbox.netns.clone();
    let server = std::thread::scope(|scope| {
        let starting = scope.spawn(|| sandbox.start(&json!({})));
        nodes.lab.wait("the daemon asks for the policies", 20, || {
            nodes.api.with(|api| !api.requests.is_empty())
        });
        // Another pod, which needs no new policy, starts in the meantime.
        nodes.pod(0, "y/a");
        assert!(!netns.ip(&["link", "show", "eth0"]).is_ok());

        nodes.api.with(|api| api.stalled = None);
        starting.join().unwrap()
    });
    assert!(
        !client
            .site
            .reaches(&server.site, server.port(80), Protocol::Tcp, true)
    );
    nodes.admits(&server.site, &client.site, client.port(80));
}

#[test]
fn a_pod_is_found_by_name_if_the_runtime_passes_no_uid() {
    let nodes = Nodes::new("netpol-no-uid");
    nodes.policy("x/p", only_from("a", "b"));
    let [server, friend, stranger] = ["x/a", "x/b", "y/b"].map(|name| {
        let mut sandbox = nodes.schedule(0, name);
        sandbox.has_uid = false;
        sandbox.start(&json!({}))
    });
    nodes.admits(&friend.site, &server.site, server.port(80));
    nodes.refuses(&stranger.site, &server.site, server.port(80));

    let requests = nodes.api.with(|api| api.requests.clone());
    let of_all_pods = requests.iter().filter(|path| *path == "/api/v1/pods");
    assert_eq!(of_all_pods.count(), 2, "each node lists once");
}

#[test]
fn an_open_connection_lasts_as_long_as_a_policy_allows_it() {
    let nodes = Nodes::new("netpol-open");
    let server = nodes.pod(0, "x/a");
    let client = nodes.pod(1, "x/b");
    let other = nodes.pod(1, "x/c");
    let mut serving = server.spawn_tool(&["serve", "--port", "90"]);
    serving.wait_for("ready", Duration::from_secs(10));
    nodes.admits(&client.site, &server.site, server.port(80));
    let hold = client.spawn_tool(&["hold", &server.port(90).to_string()]);
    wait_for_answers(&nodes.lab, &hold);

    nodes.policy("x/p", only_from("a", "b"));
    nodes.refuses(&other.site, &server.site, server.port(80));
    wait_for_answers(&nodes.lab, &hold);

    nodes.policy("x/p", only_from("a", "c"));
    nodes.admits(&other.site, &server.site, server.port(80));
    nodes.refuses(&client.site, &server.site, server.port(80));
    let before = answers(&hold);
    nodes.refuses(&client.site, &server.site, server.port(80));
    assert_eq!(answers(&hold), before);
}

#[test]
fn why_follows_a_service_and_names_the_policy() {
    let nodes = Nodes::new("netpol-why");
    let server = nodes.pod(0, "x/a");
    let client = nodes.pod(1, "x/b");
    nodes.pod(1, "y/b");
    nodes.service(&server, "10.96.0.20");
    nodes.policy("x/front", only_from("a", "b"));
    nodes.admits(&client.site, &server.site, server.port(80));

    for node in 0..2 {
        nodes.lab.wait("the policy refuses", 20, || {
            nodes.why(node, "y/b", "a.x.svc:80")["fault"] == "network-policy"
        });
        let refused = nodes.why(node, "y/b", "a.x.svc.cluster.local:80");
        let text = refused["text"].as_str().unwrap();
        assert!(
            text.contains("x/a is isolated by NetworkPolicy x/front"),
            "{refused}"
        );
        assert_eq!(
            refused["repair"],
            "kubectl -n x describe networkpolicy front"
        );

        for to in ["a.x.svc", "x/a:80", "10.96.0.20:81"] {
            let allowed = nodes.why(node, "x/b", to);
            assert_eq!(allowed["works"], true, "{allowed}");
            assert!(allowed.to_string().contains("x/front allows"), "{allowed}");
            assert!(
                !allowed["text"].to_string().contains("besides"),
                "{allowed}"
            );
        }
    }

    let fault = |to| nodes.why(0, "x/b", to)["fault"].clone();
    assert_eq!(fault("a.x.svc:82"), "no-service-port");
    assert_eq!(fault("a.y.svc:80"), "name-unknown");
    nodes.api.delete_all("endpointslices");
    assert_eq!(fault("a.x.svc:80"), "no-endpoints");
    nodes.api.with(|api| api.is_down = true);
    assert_eq!(fault("a.x.svc:80"), "services-unknown");
}

#[test]
fn why_follows_the_ports_of_nodes() {
    let nodes = Nodes::new("netpol-why-ports");
    let host_port = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
    let server = nodes.schedule(0, "x/a").start(&host_port);
    let near = nodes.pod(0, "x/b");
    let far = nodes.pod(1, "x/c");
    let machine = nodes.lab.client("outside", nodes.hosts[0].subnet());
    let outside = Site::open(&machine.netns().path());
    let outsider = machine.v4().to_string();
    nodes.service(&server, "10.96.0.20");
    nodes.api.change("services", "x", "a", |service| {
        service["spec"]["ports"][0]["nodePort"] = json!(30080);
    });
    nodes.node_port(30080, &server);

    let clients = [
        ("x/b", &near.site),
        ("x/c", &far.site),
        (&outsider, &outside),
    ];
    let [first, second] = nodes.hosts.each_ref().map(|host| host.v4());
    let ports = [(first, 8080), (first, 30080), (second, 30080)].map(SocketAddr::from);
    let peers = [
        json!({"podSelector": {}}),
        json!({"ipBlock": {"cidr": format!("{outsider}/32")}}),
        json!({"ipBlock": {"cidr": format!("{second}/32")}}),
    ];
    // For each peer and client, the ports that are refused.
    let refused = [
        [[false, false, true], [true, true, false], [true; 3]],
        [[true; 3], [true; 3], [false, false, true]],
        [
            [true, true, false],
            [false, false, true],
            [true, true, false],
        ],
    ];

    for (peer, refused) in peers.iter().zip(refused) {
        let mut spec = only_from("a", "");
        spec["ingress"][0]["from"] = json!([peer]);
        nodes.policy("x/p", spec);
        for ((name, site), refused) in clients.into_iter().zip(refused) {
            for (to, is_refused) in ports.into_iter().zip(refused) {
                let what = format!("{peer}: {name} to {to} is refused: {is_refused}");
                nodes.lab.wait(&what, 20, || {
                    let why = |node| nodes.why(node, name, &to.to_string());
                    site.reaches(&server.site, to, Protocol::Tcp, !is_refused) != is_refused
                        && (0..2).all(|n| (why(n)["fault"] == "network-policy") == is_refused)
                });
            }
        }
    }
}

#[test]
fn why_follows_an_outside_client_through_a_load_balancer() {
    let nodes = Nodes::new("netpol-why-balancer");
    let server = nodes.pod(0, "x/a");
    nodes.service(&server, "10.96.0.20");
    nodes.api.change("services", "x", "a", |service| {
        service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.9"}]}});
    });
    let why = |to| nodes.why(0, "198.51.100.7", to);

    let open = why("203.0.113.9:80");
    assert!(open["fault"].is_null(), "{open}");
    assert!(open.to_string().contains("x/a forwards to"), "{open}");
    for closed in ["203.0.113.9:82", "10.96.0.20:80"] {
        assert_eq!(why(closed)["fault"], "not-published", "{closed}");
    }

    // The other node replaces the client's address, unless it forwards nothing.
    let mut spec = only_from("a", "");
    spec["ingress"][0]["from"] = json!([{"ipBlock": {"cidr": "198.51.100.7/32"}}]);
    nodes.policy("x/p", spec);
    nodes.lab.wait("the policy refuses", 20, || {
        why("203.0.113.9:80")["fault"] == "network-policy"
    });
    nodes.api.change("services", "x", "a", |service| {
        service["spec"]["externalTrafficPolicy"] = json!("Local");
    });
    let local = why("203.0.113.9:80");
    assert!(local["fault"].is_null(), "{local}");
    assert!(local.to_string().contains("x/p allows"), "{local}");
}

#[test]
fn a_node_warns_of_kube_proxy_in_ipvs_mode() {
    let nodes = Nodes::new("netpol-ipvs");
    let [with, without] = &nodes.hosts;
    let add = ["link", "add", "kube-ipvs0", "type", "bridge"];
    with.netns().ip(&add).ok();
    crate::labels::warns(&nodes.lab, with, "kube-proxy uses IPVS");
    assert!(!without.status()["warnings"].to_string().contains("IPVS"));
}

#[test]
fn advice_for_a_pod_does_not_admit_its_namesakes() {
    let nodes = Nodes::new("netpol-advice");
    let [h1, h2] = &nodes.hosts;
    let nas = h2.serve("nas", &[]);
    let to = (nas.ip(), 80).into();
    let [meant, namesake] = ["x/a", "y/a"].map(|name| nodes.pod(0, name));
    h1.weft(&["policy", "enforce", "default"]).ok();
    nodes.refuses(&meant.site, &meant.site, to);

    let why = nodes.why(0, "x/a", "nas:80");
    assert_eq!(why["repair"], "weft policy allow a.x.pod nas:80");
    h1.paste(why["repair"].as_str().unwrap()).ok();
    nodes.admits(&meant.site, &meant.site, to);
    nodes.refuses(&namesake.site, &namesake.site, to);

    let explained = h1.weft(&["policy", "explain", "a.x.pod", "nas:80"]);
    assert!(
        explained.to_string().contains("NetworkPolicy"),
        "{explained}"
    );
    let wide = h1.weft(&["policy", "allow", "a", "nas:81"]);
    assert!(wide.to_string().contains("in all namespaces"), "{wide}");
}

#[test]
fn rules_of_weft_select_a_pods_labels_and_both_policies_must_allow() {
    let nodes = Nodes::new("netpol-labels");
    let [h1, h2] = &nodes.hosts;
    let nas = h2.serve("nas", &[]);
    let to = (nas.ip(), 80).into();
    let web = nodes.pod(0, "x/a");
    nodes.api.change("pods", "x", "a", |pod| {
        pod["metadata"]["labels"]["weft.allow-from"] = json!("nas");
        pod["metadata"]["labels"]["team"] = json!("red");
    });
    nodes.admits(&web.site, &web.site, to);

    for client in ["kubernetes.label.team=blue", "team=red"] {
        h1.weft(&["policy", "allow", client, "nas:80"]).ok();
    }
    h1.weft(&["policy", "enforce", "default"]).ok();
    nodes.refuses(&web.site, &web.site, to);
    assert!(!nas.ask("tcp", &web.port(80).to_string()).is_ok());

    nodes.set_team("x", Some("a"), "blue");
    nodes.admits(&web.site, &web.site, to);
    nodes.policy("x/p", only_to("a", &json!([{"podSelector": {}}])));
    nodes.refuses(&web.site, &web.site, to);
    nodes.api.delete_all("networkpolicies");
    nodes.admits(&web.site, &web.site, to);

    let mut hold = web.spawn_tool(&["hold", &to.to_string()]);
    wait_for_answers(&nodes.lab, &hold);
    nodes.set_team("x", Some("a"), "green");
    nodes
        .lab
        .wait("the connection ends", 20, || hold.ended().is_some());
}

#[test]
fn a_node_warns_about_policies_without_effect() {
    let nodes = Nodes::stopped("netpol-off");
    let enforcing = ["--kubernetes", &nodes.accounts[1]];
    nodes
        .lab
        .cluster_with(&nodes.hosts, [&["--kube-proxy"], &enforcing]);
    let mut spec = only_from("a", "nobody");
    spec["ingress"][0]["from"] = json!([{"ipBlock": {"cidr": "10.0.0.0/33"}}]);
    nodes.policy("x/p", spec);

    let server = nodes.pod(0, "x/a");
    let client = nodes.pod(1, "x/b");
    nodes.admits(&client.site, &server.site, server.port(80));
    warns(
        &nodes.lab,
        &nodes.hosts[0],
        "NetworkPolicy objects have no effect",
    );
    warns(
        &nodes.lab,
        &nodes.hosts[1],
        "NetworkPolicy x/p allows nothing",
    );
}

#[test]
fn a_host_port_bypasses_the_rules_for_incoming_traffic() {
    let nodes = Nodes::new("netpol-host-port");
    let host = &nodes.hosts[0];
    host.paste("iptables -A INPUT -p tcp --dport 8080 -j DROP")
        .ok();
    let host_port = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
    let server = nodes.schedule(0, "x/a").start(&host_port);

    let machine = nodes.lab.client("outside", host.subnet());
    let outside = Site::open(&machine.netns().path());
    nodes.lab.wait("the pod answers", 20, || {
        outside.reaches(&server.site, (host.v4(), 8080).into(), Protocol::Tcp, true)
    });
}
