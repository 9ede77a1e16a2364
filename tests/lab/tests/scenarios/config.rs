//! `weft config`, and the notes on options that are dropped or have no effect.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use weft_lab::{Host, Lab, Out};

pub(crate) fn with_file(host: &Host, text: &str) -> PathBuf {
    let path = host.dir().join("weft.toml");
    fs::write(&path, text).unwrap();
    host.set_env("WEFT_CONFIG", path.to_str().unwrap());
    path
}

/// Returns the value and the source of a key in the output of `weft config --json`.
pub(crate) fn setting_in(all: &Value, key: &str) -> Value {
    let row = all
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["key"] == key)
        .unwrap();
    json!([row["value"], row["source"]])
}

fn setting(host: &Host, key: &str) -> Value {
    setting_in(&host.paste("weft config --json").json(), key)
}

/// Returns the command at the end of the note with this text.
pub(crate) fn advice<'a>(out: &'a Out, text: &str) -> &'a str {
    let note = out.stderr.lines().find(|line| line.contains(text));
    note.unwrap_or_else(|| panic!("no {text}: {out}"))
        .rsplit(": ")
        .next()
        .unwrap()
}

#[test]
fn set_replaces_a_flag_keeps_connections_and_changes_nothing_if_it_fails() {
    let lab = Lab::new("config");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    let file = with_file(h1, "# ours\r\n");
    h1.set_env("WEFT_DSCP", "copy");
    lab.cluster_with(&hosts, [&["--metrics", "127.0.0.1:9001"], &[]]);
    let web = h1.serve("web", &[]);
    let client = h2.serve("client", &[]);
    lab.wait("a path", 20, || client.pings(&web.ip().to_string()));
    let mut held = client.spawn_tool(h2, "held", &["hold", &format!("{}:80", web.ip())]);
    held.wait_for("ok 3 ", Duration::from_secs(20));
    assert_eq!(setting(h1, "metrics"), json!(["127.0.0.1:9001", "flag"]));
    assert_eq!(setting(h1, "dscp"), json!(["copy", "variable"]));
    assert_eq!(setting(h1, "relay"), json!([true, "default"]));

    let set = "weft config set metrics 127.0.0.1:9002 --json";
    assert_eq!(h1.paste(set).json()["source"], "file");
    lab.wait("metrics", 20, || {
        h1.paste("curl -fm 5 http://127.0.0.1:9002/metrics").is_ok()
    });
    let pid = h1.daemon_pid();
    assert_eq!(
        fs::read_to_string(format!("/proc/{pid}/comm")).unwrap(),
        "weft\n"
    );
    assert_eq!(h1.paste(set).json()["changed"], false);

    let _program = crate::apply::program_on_port_9000(&lab, h1);
    for (change, why) in [
        ("metrics nonsense", "address with port"),
        ("range 10.64.0.0/12", "keeps its range"),
        ("dscp clear", "WEFT_DSCP"),
        ("tcp-port 9000", "are as before"),
    ] {
        let error = h1.paste(&format!("weft config set {change}")).fails_with(1);
        assert!(error.contains(why), "{error}");
        assert_eq!(
            fs::read_to_string(&file).unwrap(),
            "# ours\r\nmetrics = \"127.0.0.1:9002\"\r\n"
        );
        assert_eq!(h1.daemon_pid(), pid);
    }

    h1.paste("weft config unset metrics").ok();
    assert_eq!(setting(h1, "metrics"), json!([null, "default"]));
    let answers = held.stdout().lines().count();
    held.wait_for(&format!("ok {} ", answers + 3), Duration::from_secs(30));
}

#[test]
fn dropped_and_overridden_options_are_named_with_a_command_that_works() {
    let lab = Lab::new("dropped");
    let host = lab.host("h1", &lab.subnet("a"));
    let file = with_file(&host, "");
    host.up(&["--no-respect-firewall", "--allow-host", "81"]);
    let follow = |command, note| host.paste(advice(&host.paste(command), note)).ok();

    follow("weft down && weft up --esp never", "--no-respect-firewall");
    assert_eq!(setting(&host, "respect-firewall"), json!([false, "flag"]));
    follow("weft up --allow-host 82", "earlier --allow-host 81");
    assert_eq!(setting(&host, "allow-host"), json!([["81", "82"], "flag"]));

    fs::write(&file, "respect-firewall = true\nrelay = false\n").unwrap();
    assert_eq!(
        advice(&host.paste("weft up"), "relay has changed"),
        "weft restart"
    );
    follow("weft restart", "overrides respect-firewall");
    assert_eq!(setting(&host, "respect-firewall"), json!([true, "file"]));

    fs::write(&file, "dscp = 'clear'\n").unwrap();
    assert_eq!(
        advice(&host.paste("WEFT_DSCP=copy weft up"), "overrides dscp"),
        "start weft without the variable WEFT_DSCP"
    );
    fs::write(&file, "").unwrap();

    let intended = host.paste("weft up --unset allow-host");
    assert!(
        intended.is_ok() && !intended.stderr.contains("note:"),
        "{intended}"
    );
}

#[test]
fn file_that_was_edited_by_hand_can_be_corrected_and_keeps_its_comments() {
    let lab = Lab::new("config-edited");
    let host = lab.host("h1", &lab.subnet("a"));
    let file = with_file(&host, "relay = true\n");
    host.up(&[]);

    let list = "allow-host = [ # open\n 22, # ssh\n # shop\n 5432, # db\n]\n";
    fs::write(&file, format!("prot = 1\nnmae = 'x'\n{list}")).unwrap();
    for command in ["weft config", "weft config check"] {
        let out = host.paste(command);
        assert_eq!(out.stderr.matches("unknown key").count(), 1, "{out}");
    }
    host.paste("weft config unset prot && weft config unset nmae")
        .ok();
    host.paste("weft config unset prot").fails_with(1);
    host.paste("weft config set allow-host").fails_with(1);

    host.paste("weft config set allow-host=80 5432").ok();
    assert_eq!(host.paste("weft config get allow-host").ok(), "80,5432");
    assert_eq!(
        fs::read_to_string(&file).unwrap(),
        "allow-host = [ # open\n  \"80\",\n  # shop\n  \"5432\", # db\n]\n# ssh\n"
    );
}

#[test]
fn change_that_loses_a_member_is_taken_back() {
    let lab = Lab::new("config-split");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    let file = with_file(h1, "");
    with_file(h2, "");
    lab.cluster_with(&hosts, [&[], &[]]);
    let before = setting(h1, "port");
    let wait_for_contact = || {
        lab.wait("both hosts answer", 60, || {
            let rows = h1.paste("weft status --cluster --json").json();
            rows[0]["version"].is_string() && rows[1]["version"].is_string()
        });
    };

    let rules = "table inet closed { chain input { type filter hook input priority 0; \
                 udp dport 7300 drop; meta l4proto tcp drop; }; }\n";
    h1.run_with(&["nft", "-f", "-"], rules.as_bytes()).ok();
    wait_for_contact();
    let out = h1.paste("weft config set port 7300");
    assert!(
        !out.is_ok() && out.stderr.contains("are as before: no answer from h2"),
        "{out}"
    );
    assert_eq!(setting(h1, "port"), before);
    assert_eq!(fs::read_to_string(file).unwrap(), "");
    h1.paste("nft delete table inet closed").ok();
    wait_for_contact();

    std::thread::scope(|scope| {
        for host in &hosts {
            scope.spawn(move || {
                let out = host.paste("weft config set port 7400");
                assert!(
                    out.is_ok() || out.stderr.contains("one host at a time"),
                    "{out}"
                );
            });
        }
    });
    wait_for_contact();
}

#[test]
fn set_reports_an_option_that_has_no_effect_yet() {
    let lab = Lab::new("config-waits");
    let hosts = lab.two();
    let [h1, h2] = &hosts;
    with_file(h1, "");
    lab.cluster_with(&hosts, [&[], &[]]);
    h2.kill9();

    let out = h1.paste("weft config set name alpha");
    assert!(out.stdout.contains("the change to alpha waits"), "{out}");
    let out = h1.paste("weft config set metrics 203.0.113.9:9783");
    assert!(out.stderr.contains("warning: can't serve metrics"), "{out}");
}

#[test]
fn advice_for_a_dropped_list_adds_no_items_of_the_file() {
    let lab = Lab::new("dropped-list");
    let host = lab.host("h1", &lab.subnet("a"));
    with_file(&host, "allow-host = [5432, '53/udp']\nrelay = false\n");
    host.up(&["--allow-host", "22", "--no-relay"]);

    let out = host.paste("weft down && weft up --docker off --esp never");
    assert_eq!(advice(&out, "dropped"), "weft up --allow-host 22");
}
