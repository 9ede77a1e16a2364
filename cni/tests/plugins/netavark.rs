//! Starts `weft-netavark` like podman 5.4, with input recorded from it. The tests in `tests/lab`
//! use the real podman.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::daemon::{Request, attached, serve_once};

const NETNS: &str = "/run/netns/netns-f26c0a76-31ad-4a2c-b3b4-e8b4b0d0a1c2";

fn run(run_dir: &Path, args: &[&str], input: &Value) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_weft-netavark"))
        .args(args)
        .env_clear()
        .env("WEFT_RUN_DIR", run_dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The plugin may fail before it has read the whole input.
    let _ = child
        .stdin
        .take()
        .unwrap()
        .write_all(input.to_string().as_bytes());
    child.wait_with_output().unwrap()
}

fn asking(args: &[&str], input: &Value, status: u16, answer: &Value) -> (Output, Request) {
    let dir = tempfile::tempdir().unwrap();
    let daemon = serve_once(&dir.path().join("weft.sock"), status, answer.to_string());
    let output = run(dir.path(), args, input);
    (output, daemon.join().unwrap())
}

fn call() -> Value {
    json!({
        "container_id": "dd00fc98b90c", "container_name": "shop_web",
        "port_mappings": [{ "container_port": 80, "host_ip": "", "host_port": 8080, "protocol": "tcp", "range": 1 }],
        "network": {
            "dns_enabled": true, "driver": "weft", "id": "7114", "internal": false, "ipv6_enabled": false,
            "name": "blue", "network_interface": null, "options": null, "ipam_options": null, "subnets": null,
            "routes": null, "network_dns_servers": null
        },
        "network_options": {
            "aliases": ["db", "dd00fc98b90c"], "interface_name": "eth0", "static_ips": null, "static_mac": null,
            "options": null
        }
    })
}

fn network() -> Value {
    json!({
        "name": "blue", "id": "7114", "driver": "weft", "created": "0001-01-01T00:00:00Z", "ipv6_enabled": false,
        "internal": false, "dns_enabled": true
    })
}

fn printed(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{e}: {output:?}"))
}

fn refused(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    printed(output)["error"].as_str().unwrap().to_owned()
}

#[test]
fn a_container_is_set_up_with_names_ports_and_name_server() {
    let (output, request) = asking(&["setup", NETNS], &call(), 200, &attached());
    assert_eq!(request.line, "POST /v1/attach");
    assert_eq!(
        request.body,
        json!({
            "target": { "netns": NETNS }, "names": ["shop-web", "db", "dd00fc98b90c"], "network": "blue", "ip": null,
            "ifname": "eth0", "labels": { "weft.publish": "8080:80" }, "container_id": "netavark:blue/dd00fc98b90c"
        })
    );
    assert_eq!(
        printed(&output),
        json!({
            "dns_server_ips": ["10.47.0.1"], "dns_search_domains": ["weft.internal"],
            "interfaces": { "eth0": { "mac_address": "02:78:0a:20:00:07", "subnets": [
                { "ipnet": "10.32.0.7/32", "gateway": "169.254.1.1" },
                { "ipnet": "fd00::a20:7/128", "gateway": "fe80::1" }
            ] } }
        })
    );
}

#[test]
fn options_name_allowed_clients_and_limits() {
    let mut call = call();
    call["network_options"]["options"] = json!({ "weft.allow-from": "web:5432 tier=job", "weft.limit-egress": "5mbit", "host_interface_name": "x" });
    let (_, request) = asking(&["setup", NETNS], &call, 200, &attached());
    let labels = json!({ "weft.allow-from": "web:5432,tier=job", "weft.limit-egress": "5mbit", "weft.publish": "8080:80" });
    assert_eq!(request.body["labels"], labels);
}

#[test]
fn a_container_is_torn_down_with_or_without_a_daemon() {
    let (output, request) = asking(&["teardown", NETNS], &call(), 200, &json!({ "ids": [] }));
    assert!(output.status.success() && output.stdout.is_empty());
    let which = json!({ "container": ["netavark:blue/dd00fc98b90c", "eth0"] });
    assert_eq!(request.body, json!({ "which": which }));

    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), &["teardown", NETNS], &call());
    assert!(output.status.success(), "{output:?}");
    let notes = std::fs::read_dir(dir.path().join("left")).unwrap();
    assert_eq!(notes.count(), 1);
}

#[test]
fn an_existing_network_is_returned_unchanged() {
    let known = json!([{ "name": "blue", "net": "10.33.0.0/20", "net6": "fd00::/108", "also": [], "size": 4094,
        "used": 0, "free_here": 0, "low": false, "endpoints": 0 }]);
    let (output, request) = asking(&["create"], &network(), 200, &known);
    assert_eq!(request.line, "GET /v1/networks");
    assert_eq!(printed(&output), network());
    let mut internal = network();
    internal["internal"] = json!(true);
    let (output, _) = asking(&["create"], &internal, 200, &known);
    assert!(refused(&output).contains("is not internal"), "{output:?}");
}

#[test]
fn invalid_requests_are_refused_without_asking_the_daemon() {
    let nowhere = Path::new("/nonexistent/weft");
    for (key, value, words) in [
        (
            "subnets",
            json!([{ "subnet": "10.9.0.0/24" }]),
            "weft network create",
        ),
        ("options", json!({ "mtu": "1400" }), "\"mtu\""),
        ("options", json!({ "network": "a b" }), "option \"network\""),
    ] {
        let mut network = network();
        network[key] = value;
        let error = refused(&run(nowhere, &["create"], &network));
        assert!(error.contains(words), "{error}");
    }
    for (pointer, value, words) in [
        (
            "/network_options/static_mac",
            json!("02:00:00:00:00:01"),
            "MAC",
        ),
        (
            "/network_options/static_ips",
            json!(["fd00::1"]),
            "derives the IPv6",
        ),
        ("/port_mappings/0/protocol", json!("sctp"), "8080/sctp"),
    ] {
        let mut call = call();
        *call.pointer_mut(pointer).unwrap() = value;
        let error = refused(&run(nowhere, &["setup", NETNS], &call));
        assert!(error.contains(words), "{error}");
    }
    let error = refused(&run(nowhere, &["setup", NETNS], &json!({})));
    assert!(error.contains("decoded"), "{error}");
    let error = refused(&run(nowhere, &["setup", NETNS], &call()));
    assert!(error.contains("weft up"), "{error}");
}

#[test]
fn info_returns_the_version() {
    let info = printed(&run(Path::new("/"), &["info"], &Value::Null));
    assert_eq!(info["api_version"], "1.0.0");
    let output = run(Path::new("/"), &[], &Value::Null);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("podman network create -d weft"));
}
