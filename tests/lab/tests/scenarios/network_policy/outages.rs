//! The last rules stay while the API server or weft is down.

use serde_json::json;

use super::nodes::Nodes;
use super::only_from;
use super::probes::Protocol;

fn is_warned(nodes: &Nodes) -> bool {
    let warnings = nodes.hosts[0].status()["warnings"].to_string();
    warnings.contains("the last known policies stay in force")
}

#[test]
fn rules_outlast_the_api_server_and_the_daemon() {
    let nodes = Nodes::new("netpol-outage");
    let host = &nodes.hosts[0];
    nodes.policy("x/p", only_from("a", "b"));
    let mut server = nodes.pod(0, "x/a");
    let [friend, stranger] = ["x/b", "x/c"].map(|name| nodes.pod(1, name));
    let neighbour = nodes.pod(0, "y/b");
    let late = nodes.schedule(0, "x/late");
    let saved = host.state_dir().join("network-policy.json");
    nodes.lab.wait("the rules are saved", 20, || {
        let text = std::fs::read(&saved).unwrap_or_default();
        let rules: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
        rules["pods"]
            .as_object()
            .is_some_and(|pods| pods.len() == 2)
    });

    nodes.api.with(|api| api.is_down = true);
    nodes.lab.wait("it warns", 20, || is_warned(&nodes));
    let holds = |server: &super::nodes::Pod| {
        nodes.admits(&friend.site, &server.site, server.port(80));
        for client in [&stranger, &neighbour] {
            assert!(
                !client
                    .site
                    .reaches(&server.site, server.port(80), Protocol::Tcp, false)
            );
        }
    };
    holds(&server);
    host.weft(&["restart"]).ok();
    holds(&server);
    host.kill9();
    assert!(
        !neighbour
            .site
            .reaches(&server.site, server.port(80), Protocol::Tcp, true)
    );
    host.up(&["--kubernetes", &nodes.accounts[0]]);
    holds(&server);

    // A pod that is known can get a new sandbox. A new pod has to wait.
    server.sandbox.call("DEL", &json!({})).ok();
    server.addresses = server.sandbox.attach(&json!({}));
    holds(&server);
    let refusal = late.call("ADD", &json!({}));
    assert!(
        refusal.stdout.contains("before its policies are known"),
        "{refusal}"
    );
    assert!(refusal.stdout.contains("\"code\":11"), "{refusal}");

    nodes.policy("x/p", only_from("a", "c"));
    nodes.api.with(|api| api.is_down = false);
    nodes.admits(&stranger.site, &server.site, server.port(80));
    nodes
        .lab
        .wait("the warning ends", 20, || !is_warned(&nodes));
    late.start(&json!({}));
}

#[test]
fn watches_that_hang_cause_a_warning_and_are_replaced() {
    let nodes = Nodes::new("netpol-hang");
    let [server, client] = ["x/a", "x/b"].map(|name| nodes.pod(0, name));
    nodes.admits(&client.site, &server.site, server.port(80));

    nodes.api.with(|api| api.hang());
    nodes.policy("x/p", only_from("a", "nobody"));
    nodes.lab.wait("it warns", 40, || is_warned(&nodes));
    nodes
        .lab
        .wait("the warning ends", 40, || !is_warned(&nodes));
    nodes.refuses(&client.site, &server.site, server.port(80));
    nodes.pod(0, "x/c");
}

#[test]
fn a_watch_that_withholds_a_policy_causes_a_warning_and_a_list() {
    let nodes = Nodes::new("netpol-withheld");
    let [server, client] = ["x/a", "x/b"].map(|name| nodes.pod(0, name));
    nodes.api.with(|api| api.stalled = Some("networkpolicies"));
    nodes.policy("x/p", only_from("a", "nobody"));

    let late = nodes.schedule(0, "x/late");
    let refusal = late.call("ADD", &json!({}));
    assert!(refusal.stdout.contains("has missed a change"), "{refusal}");
    nodes
        .lab
        .wait("the warning ends", 40, || !is_warned(&nodes));
    nodes.refuses(&client.site, &server.site, server.port(80));
    late.start(&json!({}));
}

#[test]
fn a_watch_that_has_missed_events_lists_again() {
    let nodes = Nodes::new("netpol-gone");
    nodes.policy("x/p", only_from("a", "nobody"));
    let [server, client] = ["x/a", "x/b"].map(|name| nodes.pod(0, name));
    nodes.refuses(&client.site, &server.site, server.port(80));

    nodes.api.with(|api| api.stalled = Some("networkpolicies"));
    nodes.api.delete_all("networkpolicies");
    nodes.api.with(|api| {
        api.compact();
        api.stalled = None;
    });
    nodes.admits(&client.site, &server.site, server.port(80));
    assert!(!is_warned(&nodes));
}

#[test]
fn policies_of_a_restored_api_server_take_effect() {
    let nodes = Nodes::new("netpol-restore");
    let [server, client] = ["x/a", "x/b"].map(|name| nodes.pod(0, name));
    nodes.policy("x/p", only_from("a", "b"));
    nodes.admits(&client.site, &server.site, server.port(80));

    nodes.api.with(|api| api.is_down = true);
    nodes.lab.wait("both nodes try to watch again", 20, || {
        let paths = nodes.api.with(|api| api.unanswered.clone());
        let watches = paths.iter().filter(|path| path.ends_with("policies"));
        watches.count() >= 4
    });
    nodes.api.with(|api| api.rewind());
    nodes.policy("x/p", only_from("a", "nobody"));
    nodes.api.with(|api| api.is_down = false);
    nodes.refuses(&client.site, &server.site, server.port(80));
}

#[test]
fn damaged_rules_isolate_all_pods_until_the_api_server_answers() {
    let nodes = Nodes::new("netpol-damage");
    let host = &nodes.hosts[0];
    let [server, client] = ["x/a", "x/b"].map(|name| nodes.pod(0, name));
    nodes.admits(&client.site, &server.site, server.port(80));

    nodes.api.with(|api| api.is_down = true);
    host.kill9();
    std::fs::write(host.state_dir().join("network-policy.json"), "{\"po").unwrap();
    host.up(&["--kubernetes", &nodes.accounts[0]]);
    nodes.refuses(&client.site, &server.site, server.port(80));
    crate::labels::warns(&nodes.lab, host, "no pod here has connections");
    nodes.api.with(|api| api.is_down = false);
    nodes.admits(&client.site, &server.site, server.port(80));
}
