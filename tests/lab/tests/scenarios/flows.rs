//! `weft flows` and `weft top`: connections between containers, shown by name on both hosts.

use serde_json::Value;
use weft_lab::{Container, Host, Lab};

fn lines(host: &Host, args: &[&str]) -> Vec<Value> {
    let output = host.weft(&[args, &["--json"]].concat()).json();
    output.as_array().unwrap().clone()
}

#[test]
fn both_hosts_list_a_connection_with_names_and_bytes() {
    let lab = Lab::new("flows");
    let [h1, h2] = lab.pair();
    let tool = Host::binary("lab-tool");
    let db = Container::start(&h2, "db", &[], &[&tool, "follow", "80"]);
    let client = h1.serve("client", &[]);
    let to = format!("{}:80", db.ip());
    let _flow = client.spawn_tool(&h1, "flow", &["flow", &to]);
    for host in [&h1, &h2] {
        lab.wait("it is seen", 10, || {
            lines(host, &["flows", "db"]).iter().any(|line| {
                let is_it = line["from"] == "client" && line["to"] == "db 80/tcp";
                is_it && line["sent_bytes"].as_u64() > Some(1_000_000)
            })
        });
        let now = lab.wait_for("top shows its bytes", 10, || {
            let now = lines(host, &["top", "client", "--count", "1", "--every", "500ms"]);
            (now.first()?["sent_bytes"].as_u64()? > 0).then_some(now)
        });
        assert_eq!(now.len(), 1, "{now:?}");
        assert_eq!(
            (&now[0]["connections"], &now[0]["new"]),
            (&1.into(), &0.into())
        );
    }
    let nodes = lines(&h1, &["flows", "--by", "node"]);
    assert!(
        nodes
            .iter()
            .any(|line| line["from"] == "h1" && line["to"] == "h2")
    );
    let text = h1.weft(&["flows"]).ok();
    assert!(text.starts_with("FROM"), "{text}");
    assert_eq!(lines(&h1, &["flows", "nobody"]), Vec::<Value>::new());
}

/// The connections end before they are listed.
#[test]
fn short_requests_count_and_lookups_are_no_open_connections() {
    let lab = Lab::new("short");
    let [h1, h2] = lab.pair();
    let _web = h2.serve("web", &[]);
    let client = h1.serve("client", &[]);
    let ask = "while :; do curl -s http://web/bytes/2000 >/dev/null; done";
    let _asks = client.spawn(&h1, "asks", &["sh", "-c", ask]);
    for host in [&h1, &h2] {
        let mut now = Vec::new();
        let top = ["top", "client", "--count", "1", "--every", "2s"];
        let requests = lab.becomes_true(20, || {
            now = lines(host, &top);
            let mut found = now.iter().filter(|line| line["to"] == "web 80/tcp");
            let line = found.next().unwrap_or(&Value::Null);
            line["new"].as_u64() > Some(3) && line["received_bytes"].as_u64() > Some(3000)
        });
        assert!(requests, "{now:?}");
        // The kernel does not track lookups.
        let is_lookup = |line: &Value| line["to"].as_str().unwrap().starts_with("dns");
        assert!(!now.iter().any(is_lookup), "{now:?}");
    }
}

#[test]
fn top_counts_connections_that_a_policy_refuses() {
    let lab = Lab::new("refused");
    let [h1, h2] = lab.pair();
    let _db = h2.serve("db", &[]);
    let client = h1.serve("client", &[]);
    h1.weft(&["policy", "watch", "default"]).ok();
    let ask = "while :; do curl -s --max-time 1 http://db/ >/dev/null; sleep 0.1; done";
    let _asks = client.spawn(&h1, "asks", &["sh", "-c", ask]);
    let top = ["top", "--sort", "refused", "--count", "1", "--every", "2s"];
    let refused = || {
        let now = lines(&h1, &top);
        let line = now.iter().find(|line| line["to"] == "db 80/tcp")?;
        assert_eq!(line["from"], "client");
        line["refused"].as_u64()
    };
    lab.wait("a watched network refuses nothing", 20, || {
        refused() == Some(0)
    });
    h1.weft(&["policy", "enforce", "default"]).ok();
    lab.wait("refused connections count", 20, || refused() > Some(0));
    let text = h1.weft(&top).ok();
    assert!(text.contains("REFUSED"), "{text}");
}

#[test]
fn placement_recommends_moves_with_their_gain() {
    let lab = Lab::new("placement");
    let [h1, h2, h3] = lab.trio();
    let tool = Host::binary("lab-tool");
    let db = Container::start(&h2, "db", &[], &[&tool, "follow", "80"]);
    let client = h1.serve("client", &[]);
    let to = format!("{}:80", db.ip());
    let _flow = client.spawn_tool(&h1, "flow", &["flow", &to]);
    // No host here is reliably a millisecond away.
    let placement = ["flows", "--placement", "--least-gain", "0ms"];
    let mut output = Value::Null;
    lab.wait("a third host advises", 20, || {
        output = h3.weft(&[&placement[..], &["--json"]].concat()).json();
        output["hints"]
            .as_array()
            .is_some_and(|hints| hints.len() == 1)
    });
    let hint = &output["hints"][0];
    let ends = [&hint["container"], &hint["with"]].map(|name| name.as_str().unwrap());
    assert!(
        ends == ["client", "db"] || ends == ["db", "client"],
        "{output:#}"
    );
    assert_eq!(
        (&hint["share_percent"], &output["containers"]),
        (&100.into(), &2.into())
    );
    assert_eq!(hint["to_node"], hint["with_node"]);
    assert_eq!(hint["mean_rtt_there_ms"], 0.0);
    lab.wait("the text has the advice", 20, || {
        let text = h3.weft(&placement).ok();
        text.contains("100 % of its traffic is with") && text.contains("since its start")
    });
    lab.wait("no gain is that large", 20, || {
        let text = h3
            .weft(&["flows", "--placement", "--least-gain", "1h"])
            .ok();
        text.starts_with("no container would have much lower latency")
    });
    h3.weft(&["flows", "--placement", "db"]).fails_with(2);
}
