//! Plans for a project without a layout.

use serde_json::json;
use weft_model::compose::{ProjectLayout, ServiceOnHost};
use weft_model::objects::HostPrefix;

use super::*;
use crate::dependencies::awaited;

/// proxy needs web, which needs db and cache. vpn shares the namespace of db.
fn model() -> Model {
    let services = json!({
        "proxy": {"depends_on": {"web": {}}},
        "web": {"depends_on": {"db": {"condition": "service_healthy"}, "cache": {}}},
        "db": {},
        "cache": {},
        "vpn": {"depends_on": {"db": {}}, "network_mode": "service:db"},
    });
    Model::parse(json!({"services": services}).to_string().as_bytes()).unwrap()
}

/// `rows` are services, with a `+` for those on this host.
pub(crate) fn state(rows: &str) -> ProjectState {
    let rows = rows.split_whitespace().map(|row| ServiceOnHost {
        service: row.trim_matches('+').to_owned(),
        node: if row.starts_with('+') {
            "this"
        } else {
            "other"
        }
        .parse()
        .unwrap(),
        local: row.starts_with('+'),
        state: ServiceState::Exited(0),
        has_volume: false,
        spare: false,
        containers: Vec::new(),
    });
    ProjectState {
        services: rows.collect(),
        is_held: false,
        directory: None,
        deploying: BTreeSet::new(),
        has_other_hosts: false,
        layout: ProjectLayout {
            node: "this".parse().unwrap(),
            members: [("this", 1), ("other", 2)]
                .map(|(name, id)| (name.parse().unwrap(), HostPrefix([id; 8])))
                .into(),
            services: Default::default(),
            is_converted: true,
            may_convert: true,
            files: Default::default(),
        },
    }
}

pub(super) fn up<'a>(model: &'a Model, named: &str) -> Request<'a> {
    let is_selected = |name: &&String| match named {
        "" => *name != "vpn",
        _ => named.split(' ').any(|word| word == *name),
    };
    Request {
        kind: StartKind::Up,
        selected: model.services.keys().filter(is_selected).collect(),
        is_named: !named.is_empty(),
        with_dependencies: true,
        scales: BTreeMap::new(),
        on_bridges: BTreeSet::new(),
        leftovers: BTreeSet::new(),
        filled: BTreeSet::new(),
        taken_ports: BTreeMap::new(),
        other_directory: None,
        later_hosts: 0,
        facts: None,
        accepted: BTreeSet::new(),
        new_id: 1,
    }
}

pub(crate) fn placed<'a>(
    model: &'a Model,
    named: &str,
    rows: &str,
) -> Result<Plan<'a>, Impossible> {
    up(model, named).plan(model, &state(rows))
}

fn text(names: &[&String]) -> String {
    Vec::from_iter(names.iter().map(|name| name.as_str())).join(" ")
}

#[test]
fn dependency_that_another_host_has_starts_only_if_it_is_named() {
    let model = model();
    for (named, rows, here) in [
        ("web", "", "db cache web"),
        ("web", "db", "cache web"),
        ("web db", "db", "db cache web"),
        ("web", "db +db cache", "db web"),
        ("proxy", "web", "proxy"),
        ("", "db proxy", "cache web"),
    ] {
        assert_eq!(
            text(&placed(&model, named, rows).unwrap().here),
            here,
            "{named} / {rows}"
        );
    }
}

#[test]
fn sidecar_is_not_separated_from_its_container() {
    assert!(placed(&model(), "vpn", "db").is_err());
}

#[test]
fn service_that_an_awaited_one_needs_starts_first() {
    let model = model();
    let placement = placed(&model, "db proxy", "web cache").unwrap();
    let first = placement.needed_elsewhere(&model);
    assert_eq!(text(&first), "db");
    assert_eq!(
        Vec::from_iter(awaited(&model, &placement.here).into_keys()),
        ["web"]
    );
}
