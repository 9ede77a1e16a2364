//! Compatibility with the previous release, which `tests/released` builds: mixed clusters, commands
//! and plugins of one version with the daemon of the other, and hosts that are upgraded and
//! downgraded under load.

mod applications;
mod compose;
mod firewalls;
mod levels;
mod state;
mod traffic;
mod upgrade;
mod vxlan6;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use weft_lab::{Container, Host, Lab, Release, converse, hold, wait_for_answers};

use crate::cni::Runtime;

const PREVIOUS: Release = Release::Seventh;

/// Output of the first release's `weft WORDS --json` with any daemon. Fields added by later
/// releases are left out.
fn reported(host: &Host, words: &[&str]) -> Value {
    let weft = Release::First.binary("weft");
    let mut output = host
        .run(&[&[weft.as_str()], words, &["--json"]].concat())
        .json();
    // Older daemons show this label of an upgraded host's containers.
    for row in output.as_array_mut().into_iter().flatten() {
        if let Some(Value::Object(labels)) = row.get_mut("labels") {
            labels.remove("weft.details");
        }
    }
    output
}

/// Row with this name.
fn row(host: &Host, what: &str, name: &str) -> Value {
    let rows = reported(host, &[what, "ls"]);
    let mut rows = rows.as_array().into_iter().flatten();
    rows.find(|row| row["name"] == name)
        .cloned()
        .unwrap_or_default()
}

/// Field names of the output. Values change all the time.
fn fields(value: &Value, at: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => object
            .iter()
            .for_each(|(key, value)| fields(value, &format!("{at}.{key}"), found)),
        Value::Array(list) => list.iter().for_each(|value| fields(value, at, found)),
        Value::Null => {}
        _ => drop(found.insert(at.to_owned())),
    }
}

/// Commands of both releases work with the host's daemon, and today's output has every JSON field
/// of the previous release's.
fn commands_of_both_work(lab: &Lab, host: &Host) {
    let output = |release: Release, words: &[&str]| {
        let weft = release.binary("weft");
        host.run(&[&[weft.as_str()], words].concat()).ok();
        let value = host
            .run(&[&[weft.as_str()], words, &["--json"]].concat())
            .json();
        let mut found = BTreeSet::new();
        fields(&value, "", &mut found);
        found
    };
    let all: [&[&str]; 10] = [
        &["status"],
        &["peers"],
        &["ps"],
        &["node", "ls"],
        &["service", "ls"],
        &["service", "inspect", "web"],
        &["network", "ls"],
        &["dns", "ls"],
        &["dns", "lookup", "web"],
        &["token"],
    ];
    for words in all {
        let mut missing = Vec::new();
        let complete = lab.becomes_true(10, || {
            let (before, today) = (output(PREVIOUS, words), output(Release::Current, words));
            missing = before.difference(&today).cloned().collect();
            missing.is_empty() && !before.is_empty()
        });
        let name = host.name();
        assert!(complete, "weft {words:?} at {name}: {missing:?} is missing");
    }
}

/// Requests by other programs of the other release to a host's daemon: the CNI plugin and
/// `weft run`.
fn attaches_by_the_other(lab: &Lab, host: &Host, to: &Container) {
    let runtime = Runtime::new(host, "1.0.0", "other");
    let result = runtime.call("ADD", json!({})).json();
    let ping = ["ping", "-c1", "-w3", &to.ip().to_string()];
    lab.wait("what the plugin attached talks", 10, || {
        runtime.inside(&ping).is_ok()
    });
    let previous = json!({"prevResult": result});
    runtime.call("CHECK", previous.clone()).ok();
    runtime.call("DEL", previous).ok();
    runtime.remove();
    let late = host.serve("late", &[]);
    lab.wait("what `weft run` attached talks", 10, || {
        late.pings(&to.ip().to_string())
    });
    assert_eq!(late.stop(), 143, "ended by a signal");
    assert!(!reported(host, &["ps"]).to_string().contains("\"late\""));
}

/// A service that one host creates, the other edits and the first removes, with containers of both
/// as backends.
fn serve_together(lab: &Lab, [maker, editor]: [&Host; 2], boxes: [&Container; 2], port: u16) {
    let hosts = [maker, editor];
    let published = |port: u16| format!("{port}:80");
    let create = ["service", "create", "web", "--port", "80", "--publish"];
    maker
        .weft(&[&create[..], &[&published(port)]].concat())
        .ok();
    let shown = |wanted: &dyn Fn(&Value) -> bool| {
        lab.wait("both show the service alike", 20, || {
            let rows = hosts.map(|host| row(host, "service", "web"));
            rows[0] == rows[1] && wanted(&rows[0])
        });
        row(maker, "service", "web")
    };
    let service = shown(&|row| row["backends"].as_array().is_some_and(|b| b.len() == 2));
    let vip = service["vip"].as_str().unwrap();
    for from in boxes {
        let mut answered = BTreeSet::new();
        lab.wait("both containers answer at the virtual address", 20, || {
            let answer = from.ask("tcp", &format!("{vip}:80"));
            answered.extend(answer.stdout.split(' ').next().map(str::to_owned));
            answered.len() == 2
        });
        lab.wait("its name is known", 10, || {
            from.run(&["dig", "+short", "web.weft.internal"])
                .stdout
                .trim()
                == vip
        });
    }
    let tool = Host::binary("lab-tool");
    let serves = |host: &Host, port: u16| {
        let to = format!("{}:{port}", host.v4());
        lab.router().run(&[&tool, "ask", "tcp", &to]).is_ok()
    };
    lab.wait("both serve the published port", 20, || {
        hosts.iter().all(|host| serves(host, port))
    });
    let update = ["service", "update", "web", "--publish"];
    editor
        .weft(&[&update[..], &[&published(port + 1)]].concat())
        .ok();
    let edited = shown(&|row| row["ports"] != service["ports"]);
    assert_eq!(edited["vip"], service["vip"]);
    lab.wait("both serve the other port", 20, || {
        hosts.iter().all(|host| serves(host, port + 1))
    });
    for host in hosts {
        commands_of_both_work(lab, host);
    }
    maker.weft(&["service", "rm", "web"]).ok();
    lab.wait("it is gone on both", 20, || {
        hosts
            .iter()
            .all(|host| row(host, "service", "web").is_null())
    });
}

/// A network that one host creates, with containers of both, and that the other removes.
fn share_a_network(lab: &Lab, [maker, other]: [&Host; 2]) {
    maker.weft(&["network", "create", "blue"]).ok();
    lab.wait("both know the network", 20, || {
        row(other, "network", "blue")["net"] == row(maker, "network", "blue")["net"]
    });
    let blue = ["--network", "blue"];
    let (x, y) = (maker.serve_with("x", &blue), other.serve_with("y", &blue));
    lab.wait("it talks across both", 20, || {
        x.pings(&y.ip().to_string()) && y.pings(&x.ip().to_string())
    });
    assert_eq!([x.stop(), y.stop()], [143, 143], "ended by a signal");
    lab.wait("it is empty, and removed", 20, || {
        other.weft(&["network", "rm", "blue"]).is_ok()
    });
    lab.wait("it is gone", 20, || row(maker, "network", "blue").is_null());
}

/// A policy that one host enforces and the other adds a rule to.
fn share_a_policy(lab: &Lab, [h1, h2]: [&Host; 2], [a, b]: [&Container; 2]) {
    let connects =
        |from: &Container, to: &Container| from.ask("tcp", &format!("{}:80", to.ip())).is_ok();
    let server = format!("{}:80", b.name());
    h2.weft(&["policy", "allow", a.name(), &server]).ok();
    h1.weft(&["policy", "enforce", "default"]).ok();
    lab.wait("only the rule's client connects", 20, || {
        connects(a, b) && !connects(b, a)
    });
    h2.weft(&["policy", "off", "default"]).ok();
    lab.wait("both connect", 20, || connects(a, b) && connects(b, a));
    h2.weft(&["policy", "rm", a.name(), &server]).ok();
}

fn are_one_cluster(name: &str, releases: [Release; 2]) {
    let lab = Lab::new(name);
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    // Both releases can use a token of the previous one.
    h1.install(PREVIOUS);
    h1.up(&[]);
    let token = h1.token(&[]);
    for (host, release) in hosts.iter().zip(releases) {
        host.install(release);
    }
    h1.weft(&["restart"]).ok();
    h2.join_with(&token).ok();
    lab.wait_members(&hosts);
    let (a, b) = (h1.serve("a", &["web"]), h2.serve("b", &["web"]));
    lab.wait("containers talk both ways", 20, || {
        a.pings(&b.ip().to_string()) && b.pings(&a.ip().to_string())
    });
    converse([&a, &b]);
    for (maker, other, asker) in [(h1, h2, &b), (h2, h1, &a)] {
        let ip = maker.v4().to_string();
        maker.weft(&["dns", "add", "outside", &ip]).ok();
        let lookup = ["dig", "+short", "outside.weft.internal"];
        lab.wait("the name is known", 20, || {
            asker.run(&lookup).stdout.trim() == ip
        });
        other.weft(&["dns", "rm", "outside"]).ok();
        lab.wait("and forgotten", 20, || {
            reported(maker, &["dns", "ls"]) == json!([])
        });
    }
    h1.weft(&["dns", "add", "kept", "198.51.100.7"]).ok();
    share_a_network(&lab, [h2, h1]);
    h1.weft(&["network", "create", "back", "--internal"]).ok();
    share_a_policy(&lab, [h1, h2], [&a, &b]);
    share_a_policy(&lab, [h2, h1], [&b, &a]);
    serve_together(&lab, [h1, h2], [&a, &b], 8080);
    serve_together(&lab, [h2, h1], [&a, &b], 8090);
    // From here on each host's commands and plugin are of a different release than its daemon.
    for ((host, release), to) in hosts.iter().zip(releases.into_iter().rev()).zip([&b, &a]) {
        host.install(release);
        attaches_by_the_other(&lab, host, to);
    }
    for host in &hosts {
        let netns = reported(host, &["status"])["netns"].clone();
        host.weft(&["down"]).ok();
        let left = std::path::Path::new("/run/netns").join(netns.as_str().unwrap());
        assert!(!left.exists(), "{netns} is left");
    }
}

#[test]
fn a_host_of_today_joins_one_of_0_7_0() {
    are_one_cluster("new-joins-7", [PREVIOUS, Release::Current]);
}

#[test]
fn a_host_of_0_7_0_joins_one_of_today() {
    are_one_cluster("7-joins-new", [Release::Current, PREVIOUS]);
}

#[test]
fn a_host_of_0_7_0_learns_that_it_is_too_old_for_a_token_of_today() {
    let lab = Lab::new("7-new-token");
    let [h1, h2] = lab.two();
    h1.up(&[]);
    h2.install(PREVIOUS);
    let error = h2.join_with(&h1.token(&[])).fails_with(1);
    assert!(error.contains("install weft 0.8.0"), "{error}");
}

/// Everything a host reports that stays the same without changes.
fn state_of(host: &Host) -> Vec<Value> {
    let status = reported(host, &["status"]);
    let keys = [
        "node", "name", "cluster", "host_ip", "range", "dns", "netns",
    ];
    let identity = keys.map(|key| status[key].clone());
    let lists: [&[&str]; 7] = [
        &["ps"],
        &["node", "ls"],
        &["service", "ls"],
        &["network", "ls"],
        &["dns", "ls"],
        &["dns", "lookup", "web"],
        &["dns", "lookup", "outside"],
    ];
    let lists = lists.map(|words| reported(host, words));
    identity.into_iter().chain(lists).collect()
}

/// Path of the program that the host's daemon runs.
fn runs(host: &Host) -> String {
    let exe = std::fs::read_link(format!("/proc/{}/exe", host.daemon_pid()));
    exe.unwrap().display().to_string()
}

#[test]
fn a_cluster_of_0_7_0_is_upgraded_host_by_host_and_one_host_goes_back() {
    let lab = Lab::new("released-7");
    let [h1, h2, h3, h4] = ["h1", "h2", "h3", "h4"];
    let subnet = lab.subnet("a");
    let hosts = [h1, h2, h3].map(|name| {
        let host = lab.host(name, &subnet);
        host.install(PREVIOUS);
        host
    });
    lab.cluster(&hosts);
    let [h1, h2, h3] = &hosts;
    let (a, b) = (h1.serve("a", &["web"]), h2.serve("b", &["web"]));
    let c = h3.serve("c", &[]);
    h1.publish_web();
    h2.weft(&["network", "create", "blue"]).ok();
    h3.weft(&["dns", "add", "outside", "198.51.100.7"]).ok();
    let invitation = h1.token(&[]);
    let two = |row: Value| row["backends"].as_array().is_some_and(|b| b.len() == 2);
    lab.wait("all know all", 20, || {
        hosts.iter().all(|host| {
            two(row(host, "service", "web"))
                && !row(host, "network", "blue").is_null()
                && reported(host, &["dns", "ls"]) != json!([])
        })
    });
    let service = row(h1, "service", "web");
    let vip = format!("{}:80", service["vip"].as_str().unwrap());
    let mut direct = hold(h1, [&a, &b], 5, 20);
    let mut balanced = c.spawn_tool(h3, "balanced", &["hold", &vip]);
    balanced.wait_for("ok 5 ", std::time::Duration::from_secs(20));
    let mut all_goes_on = |when: &str| {
        for stream in [&mut direct, &mut balanced] {
            wait_for_answers(&lab, stream);
            assert_eq!(stream.ended(), None, "{when}: {}", stream.stderr());
        }
    };
    // A host without a part of the network would request one after its upgrade.
    let _blue = hosts
        .each_ref()
        .map(|host| host.serve_in("blue", &format!("blue-{}", host.name())));
    lab.wait("all know these containers", 20, || {
        hosts
            .iter()
            .all(|host| host.weft(&["ps"]).ok().matches("blue-").count() == 3)
    });
    let before = hosts.each_ref().map(state_of);
    let is_as_before = |when: &str| {
        lab.wait_members(&hosts);
        for (host, before) in hosts.iter().zip(&before) {
            let mut now = Vec::new();
            let same = lab.becomes_true(20, || {
                now = state_of(host);
                now == *before
            });
            let name = host.name();
            assert!(same, "{when}, {name} says {now:?}, and before: {before:?}");
        }
    };

    // By restart, after a crash, and by restart again: each time the store of the previous version
    // is opened.
    let paths: [&dyn Fn(&Host); 3] = [
        &|host| drop(host.weft(&["restart"]).ok()),
        &|host| {
            host.kill9();
            host.up(&[]);
        },
        &|host| drop(host.weft(&["restart"]).ok()),
    ];
    for (host, replace) in hosts.iter().zip(paths) {
        assert_eq!(runs(host), host.program("weft"));
        host.install(Release::Current);
        replace(host);
        assert_eq!(runs(host), host.program("weft"));
        let when = format!("after the upgrade of {}", host.name());
        is_as_before(&when);
        all_goes_on(&when);
    }
    for host in [h1, h2] {
        host.install(PREVIOUS);
        host.weft(&["restart"]).ok();
        assert_eq!(runs(host), host.program("weft"));
        let when = format!("after {} went back", host.name());
        is_as_before(&when);
        all_goes_on(&when);
        host.install(Release::Current);
    }

    // Settings made before the upgrade still apply after it.
    h1.weft(&["restart"]).ok();
    let late = lab.host(h4, &subnet);
    late.join_with(&invitation).ok();
    lab.wait_members(&[hosts.as_slice(), std::slice::from_ref(&late)].concat());
    let d = late.serve("d", &[]);
    lab.wait("the newcomer reaches all", 20, || {
        [&a, &b, &c]
            .iter()
            .all(|other| d.pings(&other.ip().to_string()))
    });
    let again = lab.host("again", &subnet).join_with(&invitation);
    let refused = again.fails_with(1);
    assert!(refused.contains("no uses left"), "{refused}");
}
