//! Compatibility with earlier releases, which `tests/released` builds: mixed clusters, commands and
//! plugins of one version with the daemon of another, and hosts that are upgraded and downgraded
//! under load.

mod cleanup;
mod compose;
mod detours;
mod external;
mod network_policy;
mod outages;
mod pods;
mod ports;
mod qualified_names;
mod schedulers;
mod status;
mod theft;
mod upgrade;
mod vxlan6;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use weft_lab::{Container, Host, Lab, Release, converse, hold, wait_for_answers};

use crate::cni::Runtime;
use crate::{multicast, why};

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
/// of the earlier release's.
fn commands_of_both_work(lab: &Lab, host: &Host, past: Release) {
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
            let (before, today) = (output(past, words), output(Release::Current, words));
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
fn serve_together(
    lab: &Lab,
    [maker, editor]: [&Host; 2],
    boxes: [&Container; 2],
    port: u16,
    past: Release,
) {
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
        commands_of_both_work(lab, host, past);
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
    h2.weft(&["policy", "allow", "a", "b:80"]).ok();
    h1.weft(&["policy", "enforce", "default"]).ok();
    lab.wait("only the rule's client connects", 20, || {
        connects(a, b) && !connects(b, a)
    });
    h2.weft(&["policy", "off", "default"]).ok();
    lab.wait("both connect", 20, || connects(a, b) && connects(b, a));
}

fn are_one_cluster(name: &str, releases: [Release; 2]) {
    let lab = Lab::new(name);
    let hosts = lab.two();
    for (host, release) in hosts.iter().zip(releases) {
        host.install(release);
    }
    lab.cluster(&hosts);
    let [h1, h2] = &hosts;
    let (a, b) = (h1.serve("a", &["web"]), h2.serve("b", &["web"]));
    lab.wait("containers talk both ways", 20, || {
        a.pings(&b.ip().to_string()) && b.pings(&a.ip().to_string())
    });
    converse([&a, &b]);
    let current = releases.iter().position(|it| *it == Release::Current);
    let [host, peer] = current.map_or([h1, h2], |at| [&hosts[at], &hosts[1 - at]]);
    let past = releases.into_iter().find(|it| *it != Release::Current);
    let past = past.expect("one of the two is an earlier release");
    assert_eq!(
        host.peer(peer.name())["post_quantum"],
        past >= Release::Third
    );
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
    let internal = host.weft(&["network", "create", "back", "--internal"]);
    if past >= Release::Third {
        internal.ok();
        share_a_policy(&lab, [h1, h2], [&a, &b]);
    } else {
        assert!(internal.stderr.contains("can't do this"), "{internal}");
    }
    serve_together(&lab, [h1, h2], [&a, &b], 8080, past);
    serve_together(&lab, [h2, h1], [&a, &b], 8090, past);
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
fn a_host_of_today_joins_one_of_the_first_release() {
    are_one_cluster("new-joins", [Release::First, Release::Current]);
}

#[test]
fn a_host_of_the_first_release_joins_one_of_today() {
    are_one_cluster("old-joins", [Release::Current, Release::First]);
}

#[test]
fn a_host_of_today_joins_one_of_0_2_0() {
    are_one_cluster("new-joins-2", [Release::Second, Release::Current]);
}

#[test]
fn a_host_of_0_2_0_joins_one_of_today() {
    are_one_cluster("2-joins-new", [Release::Current, Release::Second]);
}

#[test]
fn a_host_of_today_joins_one_of_0_3_0() {
    are_one_cluster("new-joins-3", [Release::Third, Release::Current]);
}

#[test]
fn a_host_of_0_3_0_joins_one_of_today() {
    are_one_cluster("3-joins-new", [Release::Current, Release::Third]);
}

#[test]
fn a_host_of_today_joins_one_of_0_4_0() {
    are_one_cluster("new-joins-4", [Release::Fourth, Release::Current]);
}

#[test]
fn a_host_of_0_4_0_joins_one_of_today() {
    are_one_cluster("4-joins-new", [Release::Current, Release::Fourth]);
}

#[test]
fn a_host_of_today_joins_one_of_0_5_0() {
    are_one_cluster("new-joins-5", [Release::Fifth, Release::Current]);
}

#[test]
fn a_host_of_0_5_0_joins_one_of_today() {
    are_one_cluster("5-joins-new", [Release::Current, Release::Fifth]);
}

#[test]
fn a_host_of_today_joins_one_of_0_6_0() {
    are_one_cluster("new-joins-6", [Release::Sixth, Release::Current]);
}

#[test]
fn a_host_of_0_6_0_joins_one_of_today() {
    are_one_cluster("6-joins-new", [Release::Current, Release::Sixth]);
}

#[test]
fn a_host_of_today_joins_one_of_0_7_0() {
    are_one_cluster("new-joins-7", [Release::Seventh, Release::Current]);
}

#[test]
fn a_host_of_0_7_0_joins_one_of_today() {
    are_one_cluster("7-joins-new", [Release::Current, Release::Seventh]);
}

#[test]
fn new_forms_of_rules_wait_for_all_hosts_and_survive_a_downgrade() {
    let lab = Lab::new("released-forms");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    h2.install(Release::Third);
    lab.cluster(&hosts);
    let _web = h2.serve("web", &[]);
    h1.publish_web();
    let wildcard = ["policy", "allow", "web", "*.example.com:443"];
    let restrict = [
        "service",
        "update",
        "web",
        "--publish-from",
        "198.18.0.0/15",
    ];
    for words in [&wildcard[..], &restrict] {
        let error = h1.weft(words).fails_with(1);
        assert!(
            error.contains("h2 runs a version of weft that can't"),
            "{error}"
        );
    }
    // 0.3.0 accepts these.
    h1.weft(&["policy", "allow", "web", "a_b.example.com"]).ok();
    h2.weft(&["policy", "allow", "web", "web.default"]).ok();
    let export = |host: &Host| host.weft(&["policy", "export"]).ok();
    lab.wait("both have both rules", 20, || {
        export(h2) == "allow web a-b.example.com\nallow web web.default"
            && export(h1).lines().count() == 2
    });
    let old_file = export(h2);
    let applied = h1.weft_with(&["policy", "apply", "-"], old_file.as_bytes());
    assert!(applied.is_ok() && applied.stderr.is_empty(), "{applied}");
    assert!(h1.weft(&["policy", "ls"]).ok().contains("never matches"));
    let change_to = |release| {
        h2.install(release);
        h2.weft(&["restart"]).ok();
    };
    change_to(Release::Current);
    lab.wait("all hosts can", 20, || h1.weft(&wildcard).is_ok());
    h1.weft(&restrict).ok();
    lab.wait("h2 has both", 20, || {
        h2.weft(&["service", "inspect", "web"])
            .ok()
            .contains("198.18.")
    });
    change_to(Release::Third);
    assert_eq!(export(h2), old_file);
    h2.weft(&["service", "update", "web", "--description", "edited"])
        .ok();
    lab.wait("h1 names the host, and keeps the restriction", 20, || {
        let (status, service) = (
            h1.weft(&["status"]).ok(),
            h1.weft(&["service", "inspect", "web"]).ok(),
        );
        status.contains("weft on h2 ignores --publish-from")
            && status.contains("weft on h2 ignores rules")
            && service.contains("edited")
            && service.contains("198.18.0.0/15")
    });
    change_to(Release::Current);
    assert!(export(h2).contains("*.example.com"));
}

#[test]
fn older_hosts_are_left_out_of_multicast_and_named() {
    let lab = Lab::new("old-multicast");
    let [h1, h2] = lab.two();
    h2.install(Release::Second);
    let hosts = [h1, h2];
    lab.cluster(&hosts);
    let [h1, h2] = hosts;
    let (a, b, old) = (h1.serve("a", &[]), h1.serve("b", &[]), h2.serve("old", &[]));
    let group = "239.1.2.3:5000";
    let member = multicast::join(&h1, &b, group);
    multicast::reaches(&lab, &a, group, "today", &[&member]);
    lab.wait("the older host is named", 20, || {
        let status = h1.weft(&["status"]).ok();
        status.contains("containers on h2 get no multicast packets")
    });
    assert!(old.ask("tcp", &format!("{}:80", a.ip())).is_ok());
}

#[test]
fn labels_and_the_list_of_containers_survive_an_upgrade_and_a_downgrade() {
    use crate::docker_api::lists;
    use crate::labels::{flags, many_labels, warns, words};

    let lab = Lab::new("old-labels");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    h2.install(Release::Third);
    lab.cluster_with(&hosts, [&["--docker-api"], &[]]);
    let change_to = |host: &Host, release| {
        host.install(release);
        host.weft(&["restart"]).ok();
    };
    let (old, _new) = (
        h2.serve("old", &[]),
        h1.serve_with("new", &flags(&many_labels(), "")),
    );
    warns(&lab, h1, "lacks containers of h2");
    lists(&lab, h1, &["new Up on h1 (healthy)"]);
    h2.weft(&words(
        "service create shop --port 80 --select version=2024.11",
    ))
    .ok();
    let is_selected = || {
        old.run(&words("curl -s -m 2 http://shop/"))
            .stdout
            .starts_with("new ")
    };
    lab.wait("the older host selects it", 20, is_selected);
    change_to(h2, Release::Current);
    let both = ["new Up on h1 (healthy)", "old Up on h2 (healthy)"];
    lists(&lab, h1, &both);
    change_to(h1, Release::Third);
    lab.wait("it stays selected", 20, is_selected);
    change_to(h1, Release::Current);
    h1.up(&["--docker-api"]);
    lists(&lab, h1, &both);
    assert!(h1.weft(&["ps", "--json"]).ok().contains("$apr1$"));
}

#[test]
fn why_reports_missing_features_of_the_first_release() {
    let lab = Lab::new("why-older");
    let [h1, h2] = lab.two();
    h2.install(Release::First);
    lab.cluster(&[h1.clone(), h2.clone()]);
    let (_client, _db) = (h1.serve("client", &[]), h2.serve("db", &[]));
    let older = |output: &Value| output.to_string().contains("an older weft runs");
    lab.wait("it works, as far as h1 sees", 20, || {
        let output = why::ask_why(&h1, "client", "db:80");
        output["works"] == true && older(&output)
    });
    let output = why::ask_why(&h1, "db", "client:80");
    assert_eq!(
        (&output["fault"], &output["where"]),
        (&"not-tried".into(), &"h2".into())
    );
    assert_eq!(output["repair"], "upgrade weft on h2");
    assert!(
        h1.weft(&["events", "--cluster"])
            .stderr
            .contains("no events from h2: an older weft")
    );
}

#[test]
fn bench_names_a_host_with_an_older_weft_at_once() {
    let lab = Lab::new("benchold");
    let [h1, h2] = lab.two();
    h2.install(Release::First);
    h1.up(&[]);
    h2.join(&h1);
    lab.wait_members(&[h1.clone(), h2.clone()]);
    let error = h1.weft(&["bench", "h2"]).fails_with(1);
    assert!(error.contains("an older weft runs on h2"), "{error}");
    let mesh = h1.weft(&["path", "--json"]).json();
    assert!(
        mesh["silent"]["h2"]
            .as_str()
            .unwrap()
            .contains("older weft")
    );
    assert_eq!(mesh["ways"].as_array().unwrap().len(), 1, "{mesh}");
}

/// A connection is closed when a datagram arrives whose type the release does not know.
#[test]
fn a_host_of_the_first_release_is_reached_over_tcp() {
    let lab = Lab::new("old-tcp");
    let [h1, h2] = lab.two();
    h2.install(Release::First);
    h2.only_tcp_to(443);
    h1.block_udp(true);
    h1.up(&["--tcp-port", "443"]);
    h2.join(&h1);
    lab.wait_members(&[h1.clone(), h2.clone()]);
    let (a, b) = (h1.serve("a", &[]), h2.serve("b", &[]));
    let talk = || a.pings(&b.ip().to_string());
    lab.wait("they talk", 20, talk);
    // After a restart, this host starts the handshake.
    h1.weft(&["restart"]).ok();
    lab.wait("they have a session again", 20, || {
        let peer = h1.peer("h2");
        peer["tcp"] == true && peer["post_quantum"] == false && talk()
    });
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
fn a_cluster_is_upgraded_host_by_host_and_one_host_goes_back() {
    is_upgraded("released", Release::First);
}

#[test]
fn a_cluster_of_0_2_0_is_upgraded_host_by_host_and_one_host_goes_back() {
    is_upgraded("released-2", Release::Second);
}

#[test]
fn a_cluster_of_0_3_0_is_upgraded_host_by_host_and_one_host_goes_back() {
    is_upgraded("released-3", Release::Third);
}

#[test]
fn a_cluster_of_0_4_0_is_upgraded_host_by_host_and_one_host_goes_back() {
    is_upgraded("released-4", Release::Fourth);
}

#[test]
fn a_cluster_of_0_5_0_is_upgraded_host_by_host_and_one_host_goes_back() {
    is_upgraded("released-5", Release::Fifth);
}

#[test]
fn a_cluster_of_0_6_0_is_upgraded_host_by_host_and_one_host_goes_back() {
    is_upgraded("released-6", Release::Sixth);
}

#[test]
fn a_cluster_of_0_7_0_is_upgraded_host_by_host_and_one_host_goes_back() {
    is_upgraded("released-7", Release::Seventh);
}

fn is_upgraded(name: &str, from: Release) {
    let lab = Lab::new(name);
    let [h1, h2, h3, h4] = ["h1", "h2", "h3", "h4"];
    let subnet = lab.subnet("a");
    let hosts = [h1, h2, h3].map(|name| {
        let host = lab.host(name, &subnet);
        host.install(from);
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
        host.install(from);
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
    // The daemon of h2 still is of the earlier release.
    let keys = [h1, h2, h3].map(|host| late.peer(host.name())["post_quantum"].clone());
    assert_eq!(keys, [true, from >= Release::Third, true].map(Value::from));
    let again = lab.host("again", &subnet).join_with(&invitation);
    let refused = again.fails_with(1);
    assert!(refused.contains("no uses left"), "{refused}");
}

#[test]
fn older_hosts_treat_external_endpoints_as_containers() {
    use crate::external::wireguard::Tunnel;
    use crate::external::{Client, attach, serve, weft};

    let lab = Lab::new("old-external");
    let (hosts, office) = (lab.two(), lab.subnet("office"));
    let [h1, h2] = &hosts;
    h2.install(Release::Third);
    lab.cluster_with(&hosts, [&["--wireguard-port", "443"], &[]]);
    let [nas, phone] = ["nas", "phone"].map(|name| lab.client(name, &office));
    let (old, _nas) = (h2.serve("old", &[]), serve(&nas));
    attach(h1, &format!("--outside {} --name nas", nas.v4()));
    let device = attach(h1, "--wireguard --name phone");
    let _tunnel = Tunnel::up(&phone, device["configuration"].as_str().unwrap());
    old.reaches(&lab, "nas", "nas", h1.v4());
    phone.reaches(&lab, "-4 old", "old", device["ip"].as_str().unwrap());
    for flags in [
        "--lan 192.168.7.0/24 --name office",
        "--outside db.example.com",
    ] {
        assert!(
            weft(h1, &format!("attach {flags}"))
                .fails_with(1)
                .contains("upgrade: h2")
        );
    }
    let change_to = |host: &Host, release| {
        host.install(release);
        host.weft(&["restart"]).ok();
    };
    change_to(h2, Release::Current);
    lab.wait("the LAN is attached", 20, || {
        weft(h1, "attach --lan 192.168.7.0/24 --name office").is_ok()
    });
    change_to(h2, Release::Third);
    crate::labels::warns(&lab, h1, "upgrade: h2");
    change_to(h1, Release::Third);
    lab.wait("the older gateway detaches all three", 30, || {
        h2.status()["endpoints"] == 1
    });
    assert_eq!((old.get("nas"), phone.get(old.ip())), (None, None));
    h1.reaches(&lab, old.ip(), "old", h1.overlay_ip());
}
