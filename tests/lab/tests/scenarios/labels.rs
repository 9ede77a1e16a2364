//! Labels take effect however many a container has, or cause a warning.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use weft_lab::{Container, Host, Lab, wait_for_answers};

pub(crate) const HASH: &str =
    "traefik.http.middlewares.auth.basicauth.users=admin:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/";

/// Flags for 20 KiB of labels.
pub(crate) fn many_labels() -> Vec<String> {
    let plain = (0..40).map(|n| format!("a{n}=1"));
    let long = (0..20).map(|n| format!("note.{n}={}", "\"é\\ ".repeat(200)));
    let labels = plain
        .chain(long)
        .chain([HASH, "version=2024.11"].map(str::to_owned));
    labels.map(|label| format!("--label={label}")).collect()
}

/// Returns these flags, followed by the words of `more`.
pub(crate) fn flags<'a>(first: &'a [String], more: &'a str) -> Vec<&'a str> {
    first
        .iter()
        .map(String::as_str)
        .chain(more.split_whitespace())
        .collect()
}

pub(crate) fn words(line: &str) -> Vec<&str> {
    flags(&[], line)
}

pub(crate) fn warns(lab: &Lab, host: &Host, text: &str) {
    lab.wait(&format!("status says {text:?}"), 30, || {
        host.status()["warnings"].to_string().contains(text)
    });
}

/// Returns the names of the servers that answer 30 connections. A failure counts as the name
/// `failed`.
pub(crate) fn servers_at(client: &Host, to: &str) -> String {
    let script =
        "for _ in $(seq 30); do curl -sf -m 3 http://$0/ || { echo failed; break; }; echo; done";
    let answers = client.run(&["sh", "-c", script, to]).stdout;
    Vec::from_iter(BTreeSet::from_iter(
        answers
            .lines()
            .filter_map(|line| line.split_whitespace().next()),
    ))
    .join(" ")
}

#[test]
fn labels_in_use_reach_all_hosts_and_secrets_do_not() {
    let lab = Lab::new("labels");
    let [h1, h2] = lab.pair();
    let db = h2.serve_with(
        "db",
        &flags(&many_labels(), "--label weft.wieght=2 --label zone=a"),
    );
    let client = h1.serve_with("client", &flags(&many_labels(), "--label zone=b"));
    warns(&lab, &h2, "weft.wieght of container db has no effect");
    h2.weft(&["restart"]).ok();
    h1.weft(&words(
        "service create shop --port 80 --select version=2024.11 --select zone=a",
    ))
    .ok();
    let answer = || client.run(&words("curl -s -m 2 http://shop/")).stdout;
    lab.wait("the service selects it", 20, || answer().starts_with("db "));
    h1.weft(&words("policy enforce default")).ok();
    assert_eq!(answer(), "");
    h2.weft(&words("policy allow zone=b zone=a:80")).ok();
    lab.wait("the rule selects both", 20, || answer().starts_with("db "));

    let labels = |host: &Host| {
        let rows = host.weft(&["ps", "--json"]).json();
        rows.as_array()
            .unwrap()
            .iter()
            .find(|row| row["names"][0] == "db")
            .unwrap()["labels"]
            .clone()
    };
    let (key, hash) = HASH.split_once('=').unwrap();
    assert_eq!(labels(&h2)[key], hash);
    assert!(labels(&h1)[key].is_null());
    let blob = format!("--label=blob={}", "x".repeat(33 << 10));
    assert!(
        h1.weft(&["run", &blob, "--", "true"])
            .stderr
            .contains("at most 32768")
    );
    db.stop();
    lab.wait("the warning ends with the container", 20, || {
        !h2.status().to_string().contains("wieght")
    });
}

#[test]
fn replicas_share_a_port_beside_their_own_while_they_are_healthy() {
    let lab = Lab::new("shared-port");
    let [h1, h2] = lab.pair();
    let start = |host: &Host, name: &str, own: &str| {
        let sick = lab.dir().join(format!("{name}.sick")).display().to_string();
        let flags = format!("--name web -p 8080:80 -p {own} --label weft.check=http:/ready");
        Container::start(
            host,
            name,
            &words(&flags),
            &[&Host::binary("lab-tool"), "web", name, "80", &sick],
        )
    };
    let (a, b) = (start(&h1, "a", "8081:81"), start(&h2, "b", "9002:80"));
    let servers = |port: u16| servers_at(&h2, &format!("{}:{port}", h1.v4()));
    lab.wait("both answer", 20, || servers(8080) == "a b");
    assert_eq!(servers(9002), "b");
    let tasks = a.run(&words("getent ahostsv4 tasks.web")).ok();
    assert!(
        [&a, &b]
            .iter()
            .all(|one| tasks.contains(&format!("{} ", one.ip()))),
        "{tasks}"
    );
    std::fs::write(lab.dir().join("b.sick"), "").unwrap();
    lab.wait("the failing one gets nothing", 30, || servers(8080) == "a");
    lab.wait("it is shown as failing", 20, || {
        h1.weft(&["ps"]).ok().contains("failing")
    });
}

#[test]
fn a_port_at_a_floating_address_opens_only_on_its_holder() {
    let lab = Lab::new("floating");
    let [h1, h2] = lab.pair();
    for host in [&h1, &h2] {
        host.run(&words("sysctl -qw net.ipv4.ip_nonlocal_bind=1"))
            .ok();
    }
    let _web = h2.serve_with("web", &["-p", "192.0.2.99:8080:80"]);
    warns(&lab, &h2, "no host announces this address");
    h1.netns()
        .ip(&words("addr add 192.0.2.99/32 dev eth0"))
        .ok();
    lab.wait("its holder serves it", 30, || {
        servers_at(&h2, "192.0.2.99:8080") == "web"
    });
    assert_eq!(h2.run(&words("ss -Hltn sport = 8080")).ok(), "");
    lab.wait("the warning ends", 20, || {
        !h2.status().to_string().contains("address-unheld")
    });
}

/// Returns the labels that a host shows for a container, once it knows the container.
fn labels_of(lab: &Lab, host: &Host, name: &str) -> Value {
    let mut labels = Value::Null;
    lab.wait("the host knows the container", 20, || {
        let rows = host.weft(&["ps", "--json"]).json();
        let mut rows = rows.as_array().unwrap().iter();
        let row = rows.find(|row| row["names"][0] == name);
        labels = row.map_or(Value::Null, |row| row["labels"].clone());
        labels.is_object()
    });
    labels
}

#[test]
fn other_hosts_get_only_wefts_own_labels_and_selected_ones() {
    let lab = Lab::new("plain-labels");
    let [h1, h2] = lab.pair();
    let given = "--label homepage.widget.password=hunter2 --label tier=db --label weft.weight=2";
    let _db = h2.serve_with("db", &words(given));
    let _web = h2.serve_with("web", &words("--label tier=web"));
    assert_eq!(labels_of(&lab, &h1, "db"), json!({"weft.weight": "2"}));
    let own = labels_of(&lab, &h2, "db");
    assert_eq!(own["homepage.widget.password"], "hunter2");

    let create = "service create data --port 80 --select tier=db --json";
    let row = h1.weft(&words(create)).json();
    assert_eq!(row["backends"].as_array().unwrap().len(), 1, "{row}");
    let expected = json!({"weft.weight": "2", "tier": "db"});
    assert_eq!(labels_of(&lab, &h1, "db"), expected);
    assert_eq!(labels_of(&lab, &h1, "web"), json!({}));
}

#[test]
fn a_policy_that_selects_new_labels_ends_no_connection_that_it_allows() {
    let lab = Lab::new("new-labels");
    let [h1, h2] = lab.pair();
    let db = h2.serve_with("db", &words("--label tier=db"));
    let web = h2.serve_with("web", &words("--label tier=web"));
    let job = h1.serve_with("job", &words("--label tier=job"));
    lab.wait("the hosts are connected", 20, || job.pings("db"));
    let to = format!("{}:80", db.ip());
    let mut streams = [(&h2, &web), (&h1, &job)].map(|(host, client)| {
        let name = format!("hold-{}", client.name());
        client.spawn_tool(host, &name, &["hold", &to])
    });
    for stream in &mut streams {
        stream.wait_for("ok 5 ", Duration::from_secs(20));
    }

    let policy = "allow tier=web tier=db:80\nallow tier=job tier=db:80\nenforce default\n";
    h1.weft_with(&words("policy apply -"), policy.as_bytes())
        .ok();
    assert_eq!(labels_of(&lab, &h1, "db"), json!({"tier": "db"}));
    let back = format!("curl -s -m 1 http://{}/", web.ip());
    lab.wait("the policy is in force", 20, || {
        !db.run(&words(&back)).is_ok()
    });
    for stream in &mut streams {
        wait_for_answers(&lab, stream);
        assert_eq!(stream.ended(), None, "{}", stream.stderr());
    }
}
