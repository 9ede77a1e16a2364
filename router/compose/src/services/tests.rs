use weft_model::compose::DockerNetwork;
use weft_model::objects::{NetworkView, compose_network, default_network};
use weft_model::{AddressPlan, ClusterId};

use super::*;

fn engine() -> EngineState {
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([1; 16])).unwrap();
    EngineState {
        volumes: BTreeSet::new(),
        disconnected: BTreeMap::new(),
        id: String::new(),
        networks: BTreeMap::new(),
        plan,
        default_address: None,
        cluster_networks: vec![NetworkView::new(default_network(), plan.default_network())],
    }
}

/// Examines a project with one network and one service.
fn examined(engine: &EngineState, mut network: Value, mut web: Value) -> (HeldProject, Findings) {
    network["name"] = json!("shop_default");
    if web["networks"].is_null() {
        web["networks"] = json!({"default": null});
    }
    let model = json!({"name": "shop", "networks": {"default": network}, "services": {"web": web}});
    let model = Model::parse(model.to_string().as_bytes()).unwrap();
    examine(&model, engine, &Vec::from_iter(model.services.keys()))
}

fn with_subnet(subnet: &str) -> Value {
    json!({"ipam": {"config": [{"subnet": subnet}]}})
}

#[test]
fn foreign_subnet_gets_an_override_with_all_of_its_addresses() {
    let web = json!({
        "networks": {"default": {"ipv4_address": "172.22.1.3", "ipv6_address": "fd00::3"}},
        "dns": ["172.22.1.254"],
        "environment": {"REDIS": "172.22.1.249", "PASSWORD": "secret"},
    });
    let (project, findings) = examined(&engine(), with_subnet("172.22.1.0/24"), web);
    let wanted = r#"networks:
  default:
    ipam: !override {"config":[{"subnet":"10.33.0.0/24"}]}
services:
  web:
    dns: !override ["10.33.0.254"]
    environment:
      REDIS: "10.33.0.249"
    networks:
      default:
        ipv4_address: "10.33.0.3"
        ipv6_address: !reset null
"#;
    assert_eq!(findings.override_file(), wanted);
    assert_eq!((findings.problems.len(), project.networks.len()), (2, 0));
}

#[test]
fn old_subnet_stays_in_no_key_in_silence() {
    let web = json!({
        "labels": {"proxy.allow": "172.22.1.0/24", "tier": "front"},
        "logging": {"options": {"syslog-address": "udp://172.22.1.9"}},
    });
    let (_, findings) = examined(&engine(), with_subnet("172.22.1.0/24"), web);
    let file = findings.override_file();
    assert!(
        file.ends_with("labels:\n      proxy.allow: \"10.33.0.0/24\"\n"),
        "{file}"
    );
    assert!(
        findings
            .problems
            .iter()
            .any(|text| text.starts_with("logging of service web"))
    );
}

#[test]
fn subnet_needs_a_free_block_or_the_network_s_own() {
    let mut engine = engine();
    let works = |engine: &EngineState, subnet| {
        let (_, findings) = examined(engine, with_subnet(subnet), json!({}));
        findings.problems.is_empty()
    };
    assert!(works(&engine, "10.40.7.0/24") && works(&engine, "10.40.0.0/16"));
    for subnet in ["10.32.7.0/24", "10.47.7.0/24", "10.40.0.0/14"] {
        assert!(!works(&engine, subnet), "{subnet}");
    }

    let own = NetworkView::new(
        compose_network("shop_default"),
        "10.40.0.0/20".parse().unwrap(),
    );
    engine.cluster_networks.push(own);
    assert!(works(&engine, "10.40.7.0/24") && !works(&engine, "10.41.0.0/24"));
}

#[test]
fn no_restriction_of_the_file_is_dropped() {
    let mut engine = engine();
    let bound =
        json!({"driver_opts": {"com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}});
    assert!(!examined(&engine, bound, json!({})).1.problems.is_empty());

    let open = NetworkView::new(
        compose_network("shop_default"),
        "10.40.0.0/20".parse().unwrap(),
    );
    engine.cluster_networks.push(open);
    assert!(
        !examined(&engine, json!({"internal": true}), json!({}))
            .1
            .problems
            .is_empty()
    );
}

#[test]
fn networks_of_other_drivers_and_of_the_cluster_stay() {
    let mut engine = engine();
    let (project, findings) = examined(&engine, json!({"driver": "macvlan"}), json!({}));
    assert!(project.networks.is_empty() && findings.notes.len() == 1);

    let shared = DockerNetwork {
        driver: "weft".to_owned(),
        cluster_name: Some(default_network()),
        ..DockerNetwork::default()
    };
    engine.networks.insert("shop_default".to_owned(), shared);
    let (project, findings) = examined(&engine, json!({"external": true}), json!({}));
    assert!(project.networks.is_empty() && findings.notes.is_empty());
}

#[test]
fn host_gateway_is_answered_with_the_flag_for_its_ports() {
    let web = json!({
        "extra_hosts": ["host.docker.internal=host-gateway"],
        "environment": {"OLLAMA": "http://host.docker.internal:11434/v1"},
    });
    let (_, findings) = examined(&engine(), json!({}), web);
    let note = findings.notes.first().unwrap();
    assert!(note.ends_with("weft up --allow-host 11434"), "{note}");
}

#[test]
fn settings_of_a_present_network_are_not_dropped() {
    let restricted = DockerNetwork {
        driver: "bridge".to_owned(),
        options: [(
            "com.docker.network.bridge.enable_icc".to_owned(),
            "false".to_owned(),
        )]
        .into(),
        ..DockerNetwork::default()
    };
    let held = DockerNetwork {
        driver: "weft".to_owned(),
        cluster_name: Some(compose_network("shop_default")),
        ..DockerNetwork::default()
    };
    for (present, in_file) in [
        (restricted, json!({"external": true})),
        (held, json!({"driver": "macvlan"})),
    ] {
        let mut engine = engine();
        engine.networks.insert("shop_default".to_owned(), present);
        assert_eq!(examined(&engine, in_file, json!({})).1.problems.len(), 1);
    }
}

#[test]
fn each_key_without_effect_gets_a_note() {
    let network = json!({
        "attachable": true, "enable_ipv4": false, "enable_ipv6": true, "x-own": 1, "future": true,
        "ipam": {"options": {"a": "b"}},
    });
    let web = json!({"networks": {"default": {
        "aliases": ["www"], "interface_name": "lan", "link_local_ips": ["169.254.7.7"],
        "driver_opts": {"weft.limit-egress": "1mbit", "colour": "blue"},
    }}});
    let notes = examined(&engine(), network, web).1.notes;

    let keys = [
        "enable_ipv4",
        "future",
        "options",
        "interface_name",
        "link_local_ips",
        "colour",
    ];
    assert_eq!(notes.len(), keys.len(), "{notes:?}");
    for key in keys {
        assert!(notes.iter().any(|note| note.contains(key)), "{key}");
    }
}

#[test]
fn overlay_moves_to_weft_unless_docker_has_it() {
    let held = |engine: &EngineState| examined(engine, json!({"driver": "overlay"}), json!({})).0;
    let mut engine = engine();
    assert_eq!(held(&engine).networks.len(), 1);

    let overlay = DockerNetwork {
        driver: "overlay".to_owned(),
        ..DockerNetwork::default()
    };
    engine.networks.insert("shop_default".to_owned(), overlay);
    assert!(held(&engine).networks.is_empty());
}
