//! `weft doctor`: before weft runs, while it runs, and with a fault in each case.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use weft_lab::{Host, Lab};

/// Its findings, which must agree with its exit status.
fn examined(host: &Host, flags: &[&str]) -> Value {
    let out = host.weft(&[&["doctor", "--json"], flags].concat());
    let output: Value = serde_json::from_str(&out.stdout).expect("JSON");
    assert_eq!(output["well"], out.is_ok(), "{out}");
    assert_eq!(out.code, i32::from(!out.is_ok()), "{out}");
    output
}

fn codes(output: &Value) -> Vec<&str> {
    let findings = output["findings"].as_array().unwrap();
    findings
        .iter()
        .map(|f| f["code"].as_str().unwrap())
        .collect()
}

#[test]
fn the_doctor_sees_what_keeps_weft_from_starting() {
    let lab = Lab::new("doctor");
    let host = lab.host("h1", &lab.subnet("a"));
    let well = examined(&host, &[]);
    assert_eq!(well["running"], false);

    let wrong = lab.dir().join("wrong.toml");
    fs::write(&wrong, "port = 6783\nqueues = 99\n").unwrap();
    let output = examined(&host, &["--config", wrong.to_str().unwrap()]);
    assert_eq!(codes(&output), ["configuration-invalid"]);

    fs::write(&wrong, "range = \"10.99.0.0/16\"\n").unwrap();
    let flags = ["--config", wrong.to_str().unwrap()];
    host.run(&["ip", "addr", "add", "10.99.7.1/24", "dev", "lo"])
        .ok();
    let output = examined(&host, &flags);
    assert_eq!(codes(&output), ["range-in-use"], "{output:#}");

    let rules = "table inet mine { chain in { type filter hook input priority 0; policy drop; }; }";
    host.run_with(&["nft", "-f", "-"], rules.as_bytes()).ok();
    let output = examined(&host, &[]);
    assert_eq!(codes(&output), ["port-dropped"], "{output:#}");
    let remedy = output["findings"][0]["remedy"].as_str().unwrap();
    host.run(&["sh", "-c", remedy]).ok();
    assert_eq!(examined(&host, &[])["well"], true);

    // A drop for IPv6 alone leaves the port open to most hosts.
    let drop_all = |version: &str| {
        let rule = format!("insert rule inet mine in meta nfproto {version} drop");
        host.run(&["nft", &rule]).ok();
        examined(&host, &[])
    };
    assert_eq!(drop_all("ipv6")["well"], true);
    let only_ipv6 = "flush chain inet mine in; add rule inet mine in meta nfproto ipv6 accept";
    host.run(&["nft", only_ipv6]).ok();
    let output = drop_all("ipv4");
    assert_eq!(codes(&output), ["port-dropped"], "{output:#}");
    let remedy = output["findings"][0]["remedy"].as_str().unwrap();
    host.run(&["sh", "-c", remedy]).ok();
    assert_eq!(examined(&host, &[])["well"], true);

    let mut holder = host.spawn_tool("holder", &["serve", "--name", "holder", "--port", "6783"]);
    holder.wait_for("ready", Duration::from_secs(5));
    let output = examined(&host, &[]);
    assert_eq!(codes(&output), ["port-taken"]);
    assert_eq!(output["findings"][0]["fields"]["port"], "6783");
    let text = output["findings"][0]["text"].as_str().unwrap();
    assert!(text.contains("lab-tool (pid "), "{text}");
}

#[test]
fn the_doctor_sees_a_member_that_is_gone() {
    let lab = Lab::new("doctor-up");
    let [h1, h2] = lab.pair();
    let well = examined(&h1, &[]);
    assert_eq!(well["running"], true);
    h2.kill9();
    let mut output = Value::Null;
    lab.wait("h2 is missed", 20, || {
        output = examined(&h1, &[]);
        codes(&output) == ["peer-down"]
    });
    assert_eq!(output["well"], false);
    assert_eq!(output["findings"][0]["fields"]["node"], "h2");
}
