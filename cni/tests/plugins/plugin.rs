//! Starts the plugin like a runtime, and checks variables, input, JSON and exit status. The daemon
//! is simulated by a socket that records requests and sends prepared responses. The tests in
//! `tests/lab` use a real one.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::daemon::{Request, attached, serve_once};

const ID: &str = "dd89f32ec006";

struct Plugin {
    dir: tempfile::TempDir,
    variables: Vec<(String, String)>,
}

impl Plugin {
    fn new(command: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut plugin = Self {
            dir,
            variables: Vec::new(),
        };
        plugin.set(
            "WEFT_RUN_DIR",
            plugin.dir.path().to_str().unwrap().to_owned(),
        );
        for (name, value) in [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", ID),
            ("CNI_NETNS", "/proc/self/ns/net"),
            ("CNI_IFNAME", "eth0"),
            ("CNI_PATH", "/opt/cni/bin"),
        ] {
            plugin.set(name, value.to_owned());
        }
        plugin
    }

    fn set(&mut self, name: &str, value: impl Into<String>) -> &mut Self {
        self.variables.retain(|(known, _)| known != name);
        self.variables.push((name.to_owned(), value.into()));
        self
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("weft.sock")
    }

    fn run(&self, input: &[u8]) -> Output {
        let mut child = Command::new(env!("CARGO_BIN_EXE_weft-cni"))
            .env_clear()
            .envs(self.variables.iter().map(|(k, v)| (k, v)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The plugin may fail before it has read the whole input.
        let _ = child.stdin.take().unwrap().write_all(input);
        child.wait_with_output().unwrap()
    }

    fn conf(&self, conf: &Value) -> Output {
        self.run(conf.to_string().as_bytes())
    }

    /// Runs the plugin against a daemon that responds with `answer`. Returns its output and the
    /// request.
    fn asking(&self, conf: &Value, status: u16, answer: &Value) -> (Output, Request) {
        let daemon = serve_once(&self.socket(), status, answer.to_string());
        let output = self.conf(conf);
        (output, daemon.join().unwrap())
    }
}

fn conf(version: &str) -> Value {
    json!({ "cniVersion": version, "name": "weft", "type": "weft-cni", "network": "default" })
}

fn printed(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{e}: {output:?}"))
}

fn fails_with(output: &Output, code: u32, words: &str) {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let error = printed(output);
    assert_eq!(error["code"], code, "{error}");
    assert!(error["cniVersion"].is_string(), "{error}");
    let text = error["msg"].as_str().unwrap();
    assert!(text.contains(words), "{text}");
    assert!(!text.contains('\n'), "{text}");
}

fn succeeds_silently(output: &Output) {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
}

#[test]
fn version_accepts_any_input() {
    // The input of podman 4.3.1.
    let mut plugin = Plugin::new("VERSION");
    plugin.set("CNI_NETNS", "dummy").set("CNI_IFNAME", "dummy");
    let output = plugin.run(br#"{"cniVersion":"1.0.0"}"#);
    assert_eq!(output.status.code(), Some(0));
    let answer = printed(&output);
    assert_eq!(answer["cniVersion"], "1.0.0");
    assert_eq!(
        answer["supportedVersions"],
        json!([
            "0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"
        ])
    );
    for input in [&b""[..], b"nonsense", br#"{"cniVersion":"9.9.9"}"#] {
        let output = plugin.run(input);
        assert_eq!(printed(&output)["cniVersion"], "1.1.0");
    }
}

#[test]
fn a_request_of_podman_attaches_with_names_and_address() {
    let mut plugin = Plugin::new("ADD");
    plugin.set(
        "CNI_ARGS",
        "IgnoreUnknown=1;K8S_POD_NAMESPACE=p1;K8S_POD_NAME=Web_1;IP=10.32.77.9;ODD=1",
    );
    let conf = json!({
        "capabilities": { "aliases": true, "portMappings": true }, "cniVersion": "1.0.0", "custom": { "a": 1 }, "name": "weft",
        "runtimeConfig": {
            "aliases": { "weft": ["db", "db", ID] },
            "portMappings": [{ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" }]
        },
        "type": "weft-cni", "network": "default", "prevResult": null
    });
    let (output, request) = plugin.asking(&conf, 200, &attached());
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(request.line, "POST /v1/attach");
    assert_eq!(
        request.body,
        json!({
            "target": { "netns": "/proc/self/ns/net" }, "names": ["web-1", "db", ID], "network": "default",
            "ip": "10.32.77.9", "ifname": "eth0", "labels": { "weft.publish": "8080:80" }, "container_id": format!("weft/{ID}")
        })
    );
    assert_eq!(
        printed(&output),
        json!({
            "cniVersion": "1.0.0",
            "interfaces": [{ "name": "eth0", "mac": "02:78:0a:20:00:07", "sandbox": "/proc/self/ns/net" }],
            "ips": [
                { "address": "10.32.0.7/32", "gateway": "169.254.1.1", "interface": 0 },
                { "address": "fd00::a20:7/128", "gateway": "fe80::1", "interface": 0 }
            ],
            "routes": [{ "dst": "0.0.0.0/0", "gw": "169.254.1.1" }, { "dst": "::/0", "gw": "fe80::1" }],
            "dns": { "nameservers": ["10.47.0.1"], "domain": "weft.internal", "search": ["weft.internal"] }
        })
    );
}

#[test]
fn labels_and_annotations_name_allowed_clients() {
    let mut conf = conf("1.1.0");
    let labels = |conf: &Value| {
        let (output, request) = Plugin::new("ADD").asking(conf, 200, &attached());
        assert!(output.status.success(), "{output:?}");
        request.body["labels"].clone()
    };
    let clients = json!({ "key": "weft.allow-from", "value": "web:5432, tier=job" });
    conf["args"] =
        json!({ "cni": { "labels": [{ "key": "tier", "value": "data" }, clients, { "key": 1 }] } });
    let wanted = json!({ "tier": "data", "weft.allow-from": "web:5432, tier=job" });
    assert_eq!(labels(&conf), wanted);
    // A pod's own annotation replaces the label of the configuration.
    let annotations = json!({ "weft.allow-from": "web", "example.com/note": "x" });
    conf["runtimeConfig"] = json!({ "io.kubernetes.cri.pod-annotations": annotations });
    assert_eq!(labels(&conf)["weft.allow-from"], "web");
    for ignored in [json!(null), json!("app"), json!({ "app": "web" })] {
        conf["args"]["cni"]["labels"] = ignored;
        conf["runtimeConfig"] = json!({ "io.kubernetes.cri.pod-annotations": null });
        assert_eq!(labels(&conf), json!({}));
    }
}

#[test]
fn bandwidth_of_the_runtime_becomes_limits() {
    let mut conf = conf("1.1.0");
    // Kubelet and containerd write the keys differently.
    for bandwidth in [
        json!({ "ingressRate": 50_000_000, "ingressBurst": 4_294_967_295_u32, "egressRate": 0, "egressBurst": 0 }),
        json!({ "IngressRate": 50_000_000, "IngressBurst": 4_294_967_295_u32, "EgressRate": 0, "EgressBurst": 0 }),
    ] {
        conf["runtimeConfig"] = json!({ "bandwidth": bandwidth });
        let (_, request) = Plugin::new("ADD").asking(&conf, 200, &attached());
        let wanted = json!({ "weft.limit-ingress": "50mbit" });
        assert_eq!(request.body["labels"], wanted);
    }
    conf["runtimeConfig"] = json!({ "bandwidth": null });
    let (_, request) = Plugin::new("ADD").asking(&conf, 200, &attached());
    assert_eq!(request.body["labels"], json!({}));
    conf["runtimeConfig"] = json!({ "bandwidth": { "egressRate": 8 } });
    fails_with(&Plugin::new("ADD").conf(&conf), 7, "between 100kbit");
}

#[test]
fn names_are_taken_from_each_runtime_s_fields() {
    let long = format!("K8S_POD_NAME={}", "x".repeat(64));
    for (id, args, names) in [
        // nerdctl only passes the host name.
        (
            "default-6ad1",
            "IgnoreUnknown=1;NERDCTL_CNI_DHCP_HOSTNAME=shop_web",
            json!(["shop-web"]),
        ),
        // A pod of the CRI, whose name servers are set by kubelet.
        (
            ID,
            "IgnoreUnknown=1;K8S_POD_NAME=web;K8S_POD_INFRA_CONTAINER_ID=6ad1",
            json!(["web"]),
        ),
        // `ctr run` passes no name, but the user has chosen the ID.
        ("default-web", "", json!(["web"])),
        ("k8s.io-db", "", json!(["k8s-io-db"])),
        (ID, "", json!([])),
        (ID, &long, json!([])),
    ] {
        let mut plugin = Plugin::new("ADD");
        plugin.set("CNI_CONTAINERID", id).set("CNI_ARGS", args);
        let (output, request) = plugin.asking(&conf("1.0.0"), 200, &attached());
        assert_eq!(request.body["names"], names, "{id} {args}");
        // These runtimes ignore the name servers in the result.
        let is_without = args.is_empty() || args.contains("INFRA");
        let is_beside = request.body["own_name_servers"] == true;
        assert_eq!(is_beside, is_without, "{id} {args}");
        // A name that can't be used is reported in the runtime's log.
        assert_eq!(output.stderr.is_empty(), args != long, "{output:?}");
    }
}

#[test]
fn results_of_the_first_versions_have_one_address_per_ip_version() {
    let mut without = conf("");
    without.as_object_mut().unwrap().remove("cniVersion");
    for (conf, version) in [
        (without, "0.1.0"),
        (conf(""), "0.1.0"),
        (conf("0.1.0"), "0.1.0"),
        (conf("0.2.0"), "0.2.0"),
    ] {
        let (output, _) = Plugin::new("ADD").asking(&conf, 200, &attached());
        assert_eq!(
            printed(&output),
            json!({
                "cniVersion": version,
                "ip4": { "ip": "10.32.0.7/32", "gateway": "169.254.1.1",
                    "routes": [{ "dst": "0.0.0.0/0", "gw": "169.254.1.1" }] },
                "ip6": { "ip": "fd00::a20:7/128", "gateway": "fe80::1",
                    "routes": [{ "dst": "::/0", "gw": "fe80::1" }] },
                "dns": { "nameservers": ["10.47.0.1"], "domain": "weft.internal", "search": ["weft.internal"] }
            })
        );
    }
}

#[test]
fn results_use_the_requested_version_and_extend_those_of_a_chain() {
    let (output, _) = Plugin::new("ADD").asking(&conf("0.3.1"), 200, &attached());
    let result = printed(&output);
    assert_eq!(result["ips"][0]["version"], "4");
    assert_eq!(result["ips"][1]["version"], "6");

    let mut chained = conf("1.1.0");
    chained["prevResult"] = json!({
        "cniVersion": "1.1.0", "interfaces": [{ "name": "lo" }],
        "ips": [{ "address": "127.0.0.1/8", "interface": 0 }], "dns": { "search": ["corp.example"] }
    });
    let (output, _) = Plugin::new("ADD").asking(&chained, 200, &attached());
    let result = printed(&output);
    assert_eq!(result["interfaces"][0]["name"], "lo");
    assert_eq!(result["interfaces"][1]["mtu"], 9000);
    assert_eq!(result["ips"][1]["interface"], 1);
    assert_eq!(
        result["dns"]["search"],
        json!(["weft.internal", "corp.example"])
    );
}

#[test]
fn invalid_requests_are_refused_without_asking_the_daemon() {
    for (key, value, words) in [
        (
            "runtimeConfig",
            json!({ "mac": "02:00:00:00:00:01" }),
            "MAC",
        ),
        (
            "args",
            json!({ "cni": { "mac": "02:00:00:00:00:01" } }),
            "MAC",
        ),
        (
            "runtimeConfig",
            json!({ "portMappings": [{ "hostPort": 1, "containerPort": 2, "protocol": "sctp" }] }),
            "1/sctp",
        ),
        (
            "runtimeConfig",
            json!({ "ips": ["fd00::1/64"] }),
            "derives the IPv6",
        ),
        (
            "runtimeConfig",
            json!({ "ips": ["10.32.0.1", "10.32.0.2"] }),
            "one IPv4 address",
        ),
        (
            "args",
            json!({ "cni": { "ips": ["x"] } }),
            "not an IPv4 address",
        ),
        ("name", json!(""), "\"name\""),
        ("name", json!("../x"), "\"name\""),
        ("network", json!("a_b"), "letters, digits and hyphens"),
        ("socket", json!("weft.sock"), "absolute"),
    ] {
        let mut conf = conf("1.1.0");
        conf[key] = value;
        fails_with(&Plugin::new("ADD").conf(&conf), 7, words);
    }
    let mut plugin = Plugin::new("ADD");
    plugin.set("CNI_ARGS", "MAC=44:33:22:11:00:99");
    fails_with(&plugin.conf(&conf("1.0.0")), 7, "MAC");
}

#[test]
fn invalid_variables_return_code_four() {
    for (name, value, words) in [
        ("CNI_CONTAINERID", "", "CNI_CONTAINERID"),
        ("CNI_CONTAINERID", "../x", "CNI_CONTAINERID"),
        ("CNI_CONTAINERID", "a/b", "CNI_CONTAINERID"),
        ("CNI_IFNAME", "", "CNI_IFNAME"),
        ("CNI_IFNAME", "sixteencharacter", "CNI_IFNAME"),
        ("CNI_IFNAME", "a/b", "CNI_IFNAME"),
        ("CNI_IFNAME", "..", "CNI_IFNAME"),
        ("CNI_NETNS", "", "CNI_NETNS"),
        ("CNI_NETNS", "relative", "CNI_NETNS"),
        ("CNI_ARGS", "novalue", "KEY=VALUE"),
        ("CNI_ARGS", "ODD=1", "does not support ODD"),
        ("CNI_COMMAND", "FROB", "FROB"),
    ] {
        let mut plugin = Plugin::new("ADD");
        plugin.set(name, value);
        fails_with(&plugin.conf(&conf("1.1.0")), 4, words);
    }
}

#[test]
fn invalid_input_returns_the_matching_code() {
    let plugin = Plugin::new("ADD");
    fails_with(&plugin.run(b""), 6, "decoded");
    fails_with(&plugin.run(b"{"), 6, "decoded");
    fails_with(&plugin.run(br#"{"cniVersion":1}"#), 6, "decoded");
    fails_with(&plugin.run(&vec![b' '; (1 << 20) + 1]), 6, "1 MiB");
    fails_with(&plugin.conf(&conf("2.0.0")), 1, "2.0.0");
    fails_with(&Plugin::new("CHECK").conf(&conf("0.3.1")), 1, "0.4.0");
    fails_with(&Plugin::new("STATUS").conf(&conf("1.0.0")), 1, "1.1.0");
    fails_with(&Plugin::new("GC").conf(&conf("1.0.0")), 1, "1.1.0");
}

#[test]
fn without_a_daemon_the_runtime_is_told_to_try_again() {
    fails_with(&Plugin::new("ADD").conf(&conf("1.1.0")), 11, "weft up");
    fails_with(&Plugin::new("STATUS").conf(&conf("1.1.0")), 50, "weft up");
    let mut rootless = Plugin::new("ADD");
    rootless.set("_CONTAINERS_ROOTLESS_UID", "1000");
    fails_with(&rootless.conf(&conf("1.1.0")), 11, "sudo weft attach --pid");
}

#[test]
fn add_waits_for_a_daemon_that_is_starting() {
    let plugin = Plugin::new("ADD");
    std::thread::scope(|scope| {
        let added = scope.spawn(|| plugin.conf(&conf("1.1.0")));
        // The plugin does not report that it is waiting. This is much longer than it needs to
        // begin.
        std::thread::sleep(std::time::Duration::from_millis(300));
        assert!(!added.is_finished(), "{:?}", added.join());
        let daemon = serve_once(&plugin.socket(), 200, attached().to_string());
        let output = added.join().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(daemon.join().unwrap().line, "POST /v1/attach");
    });
}

#[test]
fn a_container_that_ends_without_a_daemon_is_recorded_for_the_next() {
    let plugin = Plugin::new("DEL");
    succeeds_silently(&plugin.conf(&conf("1.1.0")));
    let notes = std::fs::read_dir(plugin.dir.path().join("left")).unwrap();
    let notes: Vec<_> = notes.map(|note| note.unwrap().path()).collect();
    assert_eq!(notes.len(), 1, "{notes:?}");
    let note: Value = serde_json::from_slice(&std::fs::read(&notes[0]).unwrap()).unwrap();
    let which = json!({ "which": { "container": [format!("weft/{ID}"), "eth0"] } });
    assert_eq!(note, which);

    // No daemon has run since the host booted, so nothing is attached.
    let mut plugin = Plugin::new("DEL");
    plugin.set("WEFT_RUN_DIR", "/nonexistent/weft");
    succeeds_silently(&plugin.conf(&conf("1.1.0")));
}

#[test]
fn status_reports_whether_the_network_has_a_free_address() {
    let network = |name: &str, used: u64| {
        json!([{ "name": name, "net": "10.33.0.0/20", "net6": "fd00::/108", "also": [], "size": 4094,
            "used": used, "free_here": 0, "low": true, "endpoints": 0 }])
    };
    for (networks, words) in [
        (network("default", 4093), None),
        (network("default", 4094), Some("in use")),
        (network("blue", 0), Some("weft network create default")),
    ] {
        let (output, request) = Plugin::new("STATUS").asking(&conf("1.1.0"), 200, &networks);
        assert_eq!(request.line, "GET /v1/networks");
        match words {
            None => succeeds_silently(&output),
            Some(words) => fails_with(&output, 50, words),
        }
    }
}

#[test]
fn del_needs_neither_namespace_nor_result() {
    let mut plugin = Plugin::new("DEL");
    plugin.set("CNI_NETNS", "");
    let (output, request) = plugin.asking(&conf("1.0.0"), 200, &json!({ "ids": [] }));
    succeeds_silently(&output);
    assert_eq!(request.line, "POST /v1/detach");
    assert_eq!(
        request.body,
        json!({ "which": { "container": [format!("weft/{ID}"), "eth0"] } })
    );
}

#[test]
fn check_compares_with_the_result_of_add() {
    fails_with(&Plugin::new("CHECK").conf(&conf("1.1.0")), 7, "prevResult");
    let mut valid = conf("1.1.0");
    valid["prevResult"] =
        json!({ "ips": [{ "address": "10.32.0.7/32" }, { "address": "fd00::a20:7/128" }] });
    let (output, request) = Plugin::new("CHECK").asking(&valid, 200, &attached());
    succeeds_silently(&output);
    assert_eq!(request.line, "POST /v1/check");

    let mut other = valid.clone();
    other["prevResult"] = json!({ "ips": [{ "address": "10.32.0.8/32" }] });
    let (output, _) = Plugin::new("CHECK").asking(&other, 200, &attached());
    fails_with(&output, 100, "10.32.0.7");

    let gone = json!({ "error": "no such attachment", "kind": "not-found" });
    let (output, _) = Plugin::new("CHECK").asking(&valid, 404, &gone);
    fails_with(&output, 3, "no such attachment");
}

#[test]
fn garbage_collection_is_limited_to_one_configuration() {
    fails_with(
        &Plugin::new("GC").conf(&conf("1.1.0")),
        7,
        "valid-attachments",
    );
    let mut conf = conf("1.1.0");
    conf["cni.dev/valid-attachments"] = json!([{ "containerID": ID, "ifname": "eth0" }]);
    let (output, request) = Plugin::new("GC").asking(&conf, 200, &json!({ "ids": [] }));
    succeeds_silently(&output);
    assert_eq!(
        request.body,
        json!({ "which": { "all-containers-but": ["weft/", [[format!("weft/{ID}"), "eth0"]]] } })
    );
    // Runtimes written in Go encode an empty list as null.
    conf["cni.dev/valid-attachments"] = Value::Null;
    let (output, request) = Plugin::new("GC").asking(&conf, 200, &json!({ "ids": [] }));
    succeeds_silently(&output);
    let all = json!({ "which": { "all-containers-but": ["weft/", []] } });
    assert_eq!(request.body, all);
}

#[test]
fn the_daemon_s_errors_are_translated_to_cni_codes() {
    for (kind, status, code) in [
        ("invalid", 400, 7),
        ("not-found", 404, 3),
        ("conflict", 409, 100),
        ("unavailable", 503, 11),
        ("internal", 500, 5),
    ] {
        let error = json!({ "error": format!("it is {kind}"), "kind": kind });
        let (output, _) = Plugin::new("ADD").asking(&conf("1.1.0"), status, &error);
        fails_with(&output, code, kind);
    }
    let (output, _) = Plugin::new("ADD").asking(&conf("1.1.0"), 200, &json!({ "odd": 1 }));
    fails_with(&output, 101, "not understood");
}

#[test]
fn a_user_who_starts_the_plugin_gets_an_explanation() {
    let output = Command::new(env!("CARGO_BIN_EXE_weft-cni"))
        .env_clear()
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(0));
    assert!(String::from_utf8_lossy(&output.stderr).contains("/etc/cni/net.d"));
}
