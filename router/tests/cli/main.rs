//! The command line as people meet it: exit status, messages, tables. Where a daemon has to answer,
//! a socket plays its part with prepared answers; the real one is behind these commands in the lab.

// Helpers of tests may fail like tests do; clippy's own exception sees only `#[test]` functions.
#![allow(clippy::unwrap_used)]

mod daemon;
mod host;

use serde_json::{Value, json};

use host::{Host, one_line, succeeds};

#[test]
fn without_a_daemon_every_command_says_what_to_do() {
    let host = Host::new();
    for line in [
        "token",
        "status",
        "peers",
        "ps",
        "attach --pid 1",
        "detach 0011223344556677",
        "service ls",
        "service inspect web",
        "service create web --port 80",
        "service update web --port 81",
        "service rm web",
        "network create blue",
        "network ls",
        "network rm blue",
        "dns add a 10.0.0.1",
        "dns ls",
        "dns rm a",
        "dns lookup a",
        "node ls",
    ] {
        host.misses_its_daemon(line);
    }
}

#[test]
fn wrong_usage_is_status_two_and_help_is_none() {
    let host = Host::new();
    for line in [
        "nonsense",
        "up --port 0",
        "service create web",
        "attach --pid 1 --netns x",
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        let output = host.weft(&args);
        assert_eq!(output.status.code(), Some(2), "{line}");
        assert!(
            output.stdout.is_empty() && !output.stderr.is_empty(),
            "{line}"
        );
    }
    let help = succeeds(&host.weft(&["--help"]));
    for word in [
        "up",
        "token",
        "run",
        "service",
        "completions",
        "Getting started",
    ] {
        assert!(help.contains(word), "{word}");
    }
    for hidden in ["background", "run-inside", "demo-part"] {
        assert!(!help.contains(hidden), "{hidden}");
    }
    assert!(succeeds(&host.weft(&["up", "--help"])).contains("Examples:"));
    assert!(succeeds(&host.weft(&["--version"])).starts_with("weft "));
    assert!(succeeds(&host.weft(&["help"])).contains("Getting started"));
    assert!(succeeds(&host.weft(&["help", "service", "create"])).contains("--publish"));
    for shell in ["bash", "zsh", "fish"] {
        let script = succeeds(&host.weft(&["completions", shell]));
        assert!(
            script.contains("weft") && script.contains("service"),
            "{shell}"
        );
        for hidden in ["background", "run-inside", "demo-part"] {
            assert!(!script.contains(hidden), "{shell}: {hidden}");
        }
    }
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let host = Host::new();
    let file = host.path("weft.toml");
    std::fs::write(&file, "run-dir = \"/nonexistent/from-file\"\n").unwrap();
    let status = |flag: &[&str], env: bool| {
        let mut args = vec!["status", "--config", file.to_str().unwrap()];
        args.extend(flag);
        let mut command = host.command(&args);
        if !env {
            command.env_remove("WEFT_RUN_DIR");
        }
        one_line(&command.output().unwrap(), 1)
    };
    assert!(status(&[], false).contains("/nonexistent/from-file/weft.sock"));
    assert!(status(&[], true).contains(host.dir.path().to_str().unwrap()));
    assert!(
        status(&["--run-dir", "/nonexistent/flag"], true).contains("/nonexistent/flag/weft.sock")
    );

    let wrong_port = host
        .command(&["up", "--range", "10.0.0.1/8"])
        .env("WEFT_PORT", "abc")
        .output();
    assert_eq!(wrong_port.unwrap().status.code(), Some(2));
    let covered = host
        .command(&["up", "--port", "7000", "--range", "10.0.0.1/8"])
        .env("WEFT_PORT", "abc")
        .output();
    assert!(one_line(&covered.unwrap(), 1).contains("did you mean 10.0.0.0/8"));
}

#[test]
fn a_bad_configuration_file_is_told_by_name_and_line() {
    let host = Host::new();
    let file = host.path("weft.toml");
    std::fs::write(&file, "port = 7000\ncolour = \"blue\"\n").unwrap();
    let text = one_line(&host.weft(&["up", "--config", file.to_str().unwrap()]), 1);
    assert!(text.contains("weft.toml: line 2"), "{text}");
    let text = one_line(
        &host.weft(&["status", "--config", "/nonexistent/x.toml"]),
        1,
    );
    assert!(text.contains("/nonexistent/x.toml"), "{text}");
}

#[test]
fn tokens_are_never_repeated() {
    let host = Host::new();
    let text = one_line(&host.weft(&["up", "--join", "weft1_a secret one"]), 1);
    assert!(!text.contains("secret"), "{text}");
    let text = one_line(&host.weft(&["up", "--join", "@/nonexistent/token"]), 1);
    assert!(text.contains("/nonexistent/token"), "{text}");
    let text = one_line(&host.weft(&["up", "--join", "-"]), 1);
    assert!(text.contains("weft token"), "{text}");
}

#[test]
fn answers_are_shown_in_words_or_as_json() {
    let host = Host::new();
    let daemon = host.daemon();
    let text = succeeds(&host.weft(&["status"]));
    for part in [
        "alpha (abcdefgh)",
        "2 alive of 3",
        "warning: the clock is off",
        "DOCKER-USER",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let json: Value = serde_json::from_str(&succeeds(&host.weft(&["status", "--json"]))).unwrap();
    assert_eq!(json["nodes"], 3);

    assert!(succeeds(&host.weft(&["peers"])).contains("weft token"));
    assert_eq!(succeeds(&host.weft(&["peers", "--json"])).trim(), "[]");
    let ps = succeeds(&host.weft(&["ps"]));
    assert!(
        ps.starts_with("ENDPOINT") && ps.contains("web,www") && ps.contains("tier=front"),
        "{ps}"
    );
    let services = succeeds(&host.weft(&["service", "ls"]));
    assert!(
        services.contains("80:8000/tcp") && services.contains("8080:80/tcp"),
        "{services}"
    );
    assert!(services.contains("by nginx"), "{services}");
    let text = one_line(&host.weft(&["service", "inspect", "nosuch"]), 1);
    assert!(text.contains("no service nosuch"), "{text}");

    assert_eq!(
        succeeds(&host.weft(&["token", "--ttl", "90m", "--uses", "3"])),
        "weft1_thetoken\n"
    );
    assert_eq!(
        daemon.body_of("POST /v1/token"),
        json!({ "ttl_secs": 5400, "uses": 3, "reusable": false })
    );
    succeeds(&host.weft(&["service", "update", "web", "--no-publish"]));
    let body = daemon.body_of("PUT /v1/services/web");
    assert_eq!(body["ports"][0]["publish"], json!([]));
    assert_eq!(body["ports"][0]["target"], 8000);
}

#[test]
fn a_service_is_described_in_one_line() {
    let host = Host::new();
    let daemon = host.daemon();
    let text = "Bücher & more: the shop of all who read, and of some who do not";
    let listed = succeeds(&host.weft(&["service", "ls"]));
    let mut lines = listed.lines();
    assert!(lines.next().unwrap().ends_with("DESCRIPTION"), "{listed}");
    let cut = "Bücher & more: the shop of all who read…";
    assert!(lines.next().unwrap().ends_with(cut), "{listed}");
    assert!(succeeds(&host.weft(&["service", "inspect", "web"])).contains(text));
    let json = succeeds(&host.weft(&["service", "inspect", "web", "--json"]));
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["description"], text);

    host.weft(&["service", "create", "api", "--port", "80"]);
    let body = daemon.body_of("POST /v1/services");
    assert!(body.get("description").is_none(), "{body}");
    host.weft(&[
        "service",
        "create",
        "api",
        "--port",
        "80",
        "--description",
        "x y",
    ]);
    assert_eq!(daemon.body_of("POST /v1/services")["description"], "x y");
    succeeds(&host.weft(&["service", "update", "web", "--no-publish"]));
    assert_eq!(daemon.body_of("PUT /v1/services/web")["description"], text);
    let none = host.weft(&["service", "update", "web", "--description", ""]);
    assert!(succeeds(&none).contains("web") && none.stderr.is_empty());
    assert_eq!(daemon.body_of("PUT /v1/services/web")["description"], "");
}

#[test]
fn the_daemon_s_refusal_is_one_line() {
    let host = Host::new();
    let _daemon = host.daemon();
    let text = one_line(&host.weft(&["service", "create", "web", "--port", "80"]), 1);
    assert_eq!(text, "weft: it is; taken; choose another\n");
}

#[test]
fn attach_and_detach_say_which_namespace() {
    let host = Host::new();
    let daemon = host.daemon();
    let text = one_line(&host.weft(&["attach"]), 1);
    assert!(text.contains("--netns, --pid, --container"), "{text}");
    let text = one_line(&host.weft(&["attach", "--netns", "no-such-netns"]), 1);
    assert!(text.contains("/run/netns/no-such-netns"), "{text}");
    let line =
        "attach --pid 1 --name web --name www --ip 10.32.0.7 --ifname eth3 --label a=b --json";
    let args: Vec<&str> = line.split(' ').collect();
    let attached: Value = serde_json::from_str(&succeeds(&host.weft(&args))).unwrap();
    assert_eq!(attached["leg"], "wv0011223344");
    assert_eq!(
        daemon.body_of("POST /v1/attach"),
        json!({
            "target": { "pid": 1 }, "names": ["web", "www"], "network": null, "ip": "10.32.0.7",
            "ifname": "eth3", "labels": { "a": "b" }, "container_id": null,
            "own_name_servers": true
        })
    );
    let text = succeeds(&host.weft(&["detach", "0011223344556677"]));
    assert!(text.contains("detached 0011223344556677"), "{text}");
    succeeds(&host.weft(&["detach", "--pid", "1"]));
    assert_eq!(
        daemon.body_of("POST /v1/detach"),
        json!({ "which": { "target": [{ "pid": 1 }, "eth0"] } })
    );
}

#[test]
fn hidden_halves_refuse_strangers() {
    let host = Host::new();
    let text = one_line(&host.weft(&["background"]), 1);
    assert!(text.contains("weft up"), "{text}");
    let args = [
        "run-inside",
        "--status-fd",
        "200",
        "--orders-fd",
        "201",
        "--parent",
        "1",
        "--",
        "true",
    ];
    assert!(one_line(&host.weft(&args), 1).contains("weft run"));
}

#[test]
fn networks_are_made_listed_and_those_that_fill_up_are_marked() {
    let host = Host::new();
    let daemon = host.daemon();
    let made = succeeds(&host.weft(&["network", "create", "blue", "--size", "/18"]));
    assert!(
        made.contains("10.33.0.0/20, fd00:0:0:10::/108") && made.contains("4094 endpoints"),
        "{made}"
    );
    let body = daemon.body_of("POST /v1/networks");
    assert_eq!(
        body,
        json!({ "name": "blue", "prefix_len": 18, "subnet": null })
    );
    let list = succeeds(&host.weft(&["network", "ls"]));
    assert!(list.contains("4000 of 4094"), "{list}");
    assert_eq!(list.matches("nearly full").count(), 1, "{list}");
    let rows: Value =
        serde_json::from_str(&succeeds(&host.weft(&["network", "ls", "--json"]))).unwrap();
    assert_eq!(rows[1]["name"], "blue");
    assert_eq!(rows[1]["free_here"], 17);
    let text = one_line(&host.weft(&["network", "rm", "blue"]), 1);
    assert!(text.contains("taken; choose another"), "{text}");
}
