//! Projects with random combinations of Compose's network keys.

use serde_json::{Value, json};

use super::Dice;
use super::comparison::{Layout, compare};

const SERVICES: [&str; 4] = ["db", "gateway", "web_app", "Admin.ui"];
const NETWORKS: [&str; 3] = ["default", "t2_proxy", "back.end"];

fn network(dice: &mut Dice, nth: usize) -> Value {
    let mut network = json!({"internal": nth > 0 && dice.one_in(3)});
    if nth > 0 && dice.one_in(2) {
        network["name"] = json!(NETWORKS[nth]);
    }
    if dice.one_in(3) {
        network["ipam"] = json!({"config": [{"subnet": format!("10.4{nth}.7.0/24")}]});
    }
    network
}

fn attachment(dice: &mut Dice, service: usize, nth: usize, network: &Value) -> Value {
    let aliases = [
        vec![],
        vec!["shared".to_owned()],
        vec![
            format!("alias_{service}"),
            format!("s{service}.n{nth}.example.com"),
        ],
    ];
    let mut attachment = json!({"aliases": aliases[dice.below(3)], "priority": dice.below(3)});
    if !network["ipam"].is_null() && dice.one_in(2) {
        attachment["ipv4_address"] = json!(format!("10.4{nth}.7.20{service}"));
    }
    attachment
}

fn service(dice: &mut Dice, nth: usize, networks: &Value) -> Value {
    let port = 8000 + nth;
    let ports = [
        json!([]),
        json!(["80"]),
        json!([format!("{port}:80")]),
        json!([format!("127.0.0.1:{port}:80")]),
        json!([format!("{port}:80/udp")]),
        json!([{"target": 80, "published": port.to_string(), "mode": "host"}]),
    ];
    let mut service = json!({"image": "server", "command": SERVICES[nth], "ports": ports[dice.below(ports.len())]});

    let first = dice.below(NETWORKS.len());
    for (number, key) in NETWORKS.iter().enumerate() {
        if number == first || dice.one_in(2) {
            service["networks"][key] = attachment(dice, nth, number, &networks[key]);
        }
    }

    let earlier = SERVICES[dice.below(nth.max(1))];
    for (key, value) in [
        ("container_name", json!(format!("Fixed_{nth}.name"))),
        ("hostname", json!(format!("host{nth}"))),
        ("expose", json!(["81"])),
        ("depends_on", json!([earlier])),
        ("links", json!([format!("{earlier}:linked")])),
    ] {
        if dice.one_in(2) && (nth > 0 || !["depends_on", "links"].contains(&key)) {
            service[key] = value;
        }
    }
    service
}

fn compare_seed(seed: u64) {
    let mut dice = Dice(seed);
    let mut file = json!({});
    for (nth, key) in NETWORKS.iter().enumerate() {
        file["networks"][key] = network(&mut dice, nth);
    }
    for (nth, name) in SERVICES.iter().enumerate() {
        file["services"][name] = service(&mut dice, nth, &file["networks"]);
    }

    println!("{file}");
    compare(&Layout {
        name: &format!("seed{seed}"),
        file: &file.to_string(),
        services: [&SERVICES[..2].join(" "), &SERVICES[2..].join(" ")],
        flags: "",
        needs_override: false,
    });
}

#[test]
fn seed_1() {
    compare_seed(1);
}

#[test]
fn seed_2() {
    compare_seed(2);
}

#[test]
fn seed_3() {
    compare_seed(3);
}

#[test]
fn seed_4() {
    compare_seed(4);
}
