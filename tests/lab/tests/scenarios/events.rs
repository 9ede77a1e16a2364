//! `weft events`: ordered, kept over restarts, and collected from all hosts.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_lab::{Host, Lab};

fn events(host: &Host, flags: &[&str]) -> Vec<Value> {
    let output = host.weft(&[&["events", "--json"], flags].concat()).json();
    output.as_array().unwrap().clone()
}

fn names(events: &[Value]) -> Vec<&str> {
    events.iter().filter_map(|e| e["event"].as_str()).collect()
}

/// Has an event been recorded whose field `peer`, or another one, has this value?
pub(crate) fn has(host: &Host, event: &str, (field, value): (&str, &str)) -> bool {
    let all = events(host, &[]);
    let mut of_it = all.iter().filter(|e| e["event"] == event);
    of_it.any(|e| e["fields"][field] == value)
}

#[test]
fn events_are_ordered_and_kept() {
    let lab = Lab::new("events");
    let [h1, h2] = lab.pair();
    let weft = h1.program("weft");
    let follow = h1.spawn(
        "follow",
        &[&weft, "events", "--follow", "--cluster", "--json"],
    );
    let seen = |event: &str| follow.stdout().contains(&format!("\"event\":\"{event}\""));
    lab.wait("it joined", 10, || has(&h1, "node-joined", ("peer", "h2")));
    let web = h2.serve("web", &[]);
    h1.weft(&["service", "create", "web", "--port", "80"]).ok();
    lab.wait("a container and a service are there", 10, || {
        seen("container-attached") && seen("service-created")
    });
    h2.weft(&["service", "drain", "web"]).ok();
    lab.wait("it is drained", 10, || seen("backend-draining"));

    h1.run(&["nft", "flush", "table", "inet", "weft"]).ok();
    lab.wait("somebody changed weft's rules", 20, || {
        has(&h1, "kernel-restored", ("part", "host-rules"))
    });

    // A client that follows events continues with the next daemon, and so does the numbering.
    h1.weft(&["restart"]).ok();
    h2.isolate();
    lab.wait("a host is gone", 30, || seen("node-down"));
    h2.reconnect();
    // A "heard again" alone is not enough: on a busy machine a host may be suspected and heard
    // again at other times, too.
    lab.wait("and back, and tells what it saw", 30, || {
        let of_all = events(&h1, &["--cluster"]);
        seen("node-up") && of_all.iter().any(|event| event["node"] == "h2")
    });
    drop(web);
    let all = events(&h1, &[]);
    let numbers: Vec<u64> = all.iter().filter_map(|e| e["seq"].as_u64()).collect();
    let expected: Vec<u64> = (1..).take(numbers.len()).collect();
    assert_eq!(numbers, expected);
    let starts = names(&all)
        .iter()
        .filter(|name| **name == "started")
        .count();
    assert_eq!(starts, 2, "{all:#?}");
    // Other events may be recorded in between.
    let last = events(&h1, &["--last", "2"]);
    let after = events(&h1, &[]);
    let mut ends = after[all.len() - 2..].windows(2);
    assert!(ends.any(|two| two == last), "{last:#?}");

    let of_all = events(&h1, &["--cluster"]);
    let hosts: BTreeSet<&str> = of_all.iter().filter_map(|e| e["node"].as_str()).collect();
    assert_eq!(hosts, BTreeSet::from(["h1", "h2"]));
    let of_h2 = of_all.iter().filter(|e| e["node"] == "h2").count();
    assert!(
        of_h2 >= events(&h2, &[]).len() - 2,
        "whole, though it takes several answers"
    );
    let text = h1.weft(&["events"]).ok();
    assert!(text.contains("  h1  node-down  h2 is down"), "{text}");
}

#[test]
fn events_keep_their_order_after_a_clock_was_ahead() {
    let lab = Lab::new("eventclock");
    let [h1, h2] = lab.two();
    h1.own_clock();
    lab.cluster(&[h1.clone(), h2.clone()]);

    for (name, ahead) in [("first", 10 * 365 * 86_400), ("second", 0), ("third", 0)] {
        h1.set_clock(ahead);
        h2.weft(&["service", "create", name, "--port", "80"]).ok();
        lab.wait("both have the event", 30, || {
            [&h1, &h2]
                .iter()
                .all(|host| has(host, "service-created", ("service", name)))
        });
    }

    assert!(events(&h1, &[]).is_sorted_by_key(|event| event["seq"].as_u64()));
    lab.wait("both hosts' latest events come last", 30, || {
        let mut all = events(&h2, &["--cluster"]);
        all.retain(|event| event["event"] == "service-created");
        all.len() == 6
            && all[4..]
                .iter()
                .all(|event| event["fields"]["service"] == "third")
    });
}
