use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::objects::{
    EndpointKind, Guest, Kind, LIMIT_LABELS, Lineage, Object, OpenPort, Role, label_bytes,
};
use crate::{EndpointId, NodeId, Proto, wire};

fn endpoint(labels: Labels) -> Endpoint {
    Endpoint {
        labels: labels.into(),
        ..Endpoint::new(EndpointId([0; 8]), NodeId([0; 32]), Ipv4Addr::UNSPECIFIED)
    }
}

fn labelled(labels: &[(&str, &str)]) -> Endpoint {
    endpoint(
        labels
            .iter()
            .map(|&(key, value)| (key.into(), value.into()))
            .collect(),
    )
}

/// Returns the endpoint as another host reads it from its record.
fn received(endpoint: &Endpoint) -> Endpoint {
    let object = Object::Endpoint(endpoint.clone());
    let value = object.encode(Lineage::default());
    match Object::decode(Kind::ENDPOINT, &endpoint.node, &object.key(), &value) {
        Some((Object::Endpoint(endpoint), _)) => endpoint,
        other => panic!("{other:?}"),
    }
}

fn without(labels: &Labels, keys: &[&str]) -> Labels {
    let mut labels = labels.clone();
    labels.retain(|key, _| !keys.contains(&key.as_str()));
    labels
}

/// Known and unknown keys, with valid, unusual and unreadable values.
fn any_labels() -> impl Strategy<Value = Labels> {
    let mut known = vec![
        PUBLISH_LABEL,
        SERVICE_LABEL,
        PORTS_LABEL,
        CHECK_LABEL,
        WEIGHT_LABEL,
        SCHEDULER_LABEL,
        SLOW_START_LABEL,
        PROJECT_LABEL,
        ALLOW_LABEL,
        ALLOW_FROM_LABEL,
        NAMES_LABEL,
        DETAILS_LABEL,
    ];
    known.extend(EXTERNAL_LABELS);
    known.extend(REPORT_LABELS);
    known.extend(LIMIT_LABELS);

    let key = prop_oneof![3 => select(known).prop_map(String::from), 1 => r"(weft\.)?x[a-z]{0,5}"];
    let value = r"50 Mbit/s| 80:80 ,|10\.0\.0\.1/8,x|a=odd@1;b=ready@2|[0-9:,/*-]{0,9}|.{0,9}";
    btree_map(key, value, 0..10)
}

fn any_health() -> impl Strategy<Value = Health> {
    let service = "[a-z]{1,8}".prop_map(|name| Label::parse(&name).unwrap());
    let state = (
        select(Condition::ALL.to_vec()),
        option::of("[a-z :=@]{0,20}"),
        any::<u64>(),
    )
        .prop_map(|(condition, why, since)| HealthState {
            result: CheckResult {
                why,
                ..CheckResult::just(condition)
            },
            since: Some(since),
        });
    let listeners = prop_oneof![
        Just(Listeners::Open),
        Just(Listeners::Starting),
        proptest::collection::btree_set(any::<u16>(), 1..=Listeners::MAX_CLOSED)
            .prop_map(Listeners::Closed),
    ];
    (
        any::<[Option<u64>; 2]>(),
        any::<[bool; 2]>(),
        listeners,
        btree_set(any::<u16>(), 0..=Listeners::MAX_CLOSED),
        btree_map(service, state, 0..3),
    )
        .prop_map(
            |([draining, stopping], [ipv4_only, ipv6_only], listeners, stalled, services)| Health {
                draining,
                stopping,
                ipv4_only,
                ipv6_only,
                listeners,
                stalled,
                services,
            },
        )
}

fn any_groups() -> impl Strategy<Value = Groups> {
    let group = any::<[u8; 3]>().prop_map(|[a, b, c]| IpAddr::from([239, a, b, c]));
    prop_oneof![
        Just(Groups::Every),
        btree_set(group, 0..8).prop_map(Groups::Listed)
    ]
}

/// Ports with the same target, so that none are merged into a range.
fn any_ports() -> impl Strategy<Value = Vec<ContainerPorts>> {
    let port = (select(vec![Proto::Tcp, Proto::Udp]), 1..=u16::MAX);
    vec(
        port.prop_map(|(proto, port)| ContainerPorts::one(proto, None, port, 80)),
        0..4,
    )
}

fn any_external() -> impl Strategy<Value = External> {
    let outside = r"[a-z]{1,8}\.example|192\.0\.2\.[1-9]"
        .prop_map(|text| External::Outside(text.parse().unwrap()));
    let lan = (any::<IpAddr>(), 8..=32u8)
        .prop_map(|(ip, length)| External::Lan(vec![IpNet::new_assert(ip, length).trunc()]));
    let device = any::<[u8; 32]>().prop_map(|key| External::Wireguard(PublicKey(key)));
    prop_oneof![outside, lan, device]
}

#[deny(clippy::wildcard_enum_match_arm)]
fn external_of(endpoint: &Endpoint) -> Option<External> {
    match endpoint.role() {
        Role::Host | Role::Container => None,
        Role::Outside(server) => server.target.clone().map(External::Outside),
        Role::Lan(subnets) => Some(External::Lan(subnets.to_vec())),
        Role::Device(key) => key.map(External::Wireguard),
    }
}

proptest! {
    #[test]
    fn decoded_labels_are_stored_as_they_were_read(labels in any_labels()) {
        let endpoint = received(&endpoint(labels.clone()));
        prop_assert_eq!(endpoint.project(), text(&labels, PROJECT_LABEL));
        prop_assert_eq!(wire::encode(&endpoint.labels), wire::encode(&labels));
    }

    #[test]
    fn fields_are_read_back_and_other_labels_stay(
        labels in any_labels(),
        external in option::of(any_external()),
        health in any_health(),
        groups in any_groups(),
        ports in any_ports(),
    ) {
        let mut written = endpoint(labels.clone());
        // This decodes the labels, so that stale fields would show below.
        prop_assert!(written.is_workload());
        written.set_external(external.as_ref());
        written.set_health(&health, true);
        written.set_groups(&groups);
        written.set_published_ports(&ports);

        let mut changed = vec![HEALTH_LABEL, GROUPS_LABEL, PUBLISH_LABEL, FULL_NAMES_LABEL];
        changed.extend(EXTERNAL_LABELS);
        for read in [received(&written), written] {
            prop_assert_eq!(&external_of(&read), &external);
            prop_assert_eq!(read.health(), &health);
            prop_assert_eq!(read.groups(), &groups);
            prop_assert_eq!(read.published_ports(), &ports);
            prop_assert_eq!(without(&read.labels, &changed), without(&labels, &changed));
        }
    }

    #[test]
    fn host_settings_are_read_back(
        labels in any_labels(),
        ports in btree_set(1..=u16::MAX, 0..4),
        names in vec(r"[a-z]{1,8}\.example:6783", 0..3),
        has_docker_api: bool,
        has_network_policy: bool,
    ) {
        let open = |port| OpenPort { guest: Guest::Hosts, proto: Proto::Udp, port };
        let settings = HostSettings {
            open_ports: ports.into_iter().map(open).collect(),
            names: names.iter().map(|name| name.parse().unwrap()).collect(),
            has_docker_api,
            has_network_policy,
        };
        let mut host = Endpoint { kind: EndpointKind::Host, ..endpoint(labels) };
        host.set_host_settings(&settings);

        let read = received(&host);
        prop_assert_eq!(read.role(), Role::Host);
        prop_assert_eq!(read.host_settings(), &settings);
    }

    #[test]
    fn a_host_without_the_right_publishes_nothing(labels in any_labels()) {
        let mut endpoint = endpoint(labels.clone());
        endpoint.deny_publishing();
        prop_assert_eq!(endpoint.role(), Role::Container);
        prop_assert!(!endpoint.requests_ports() && endpoint.declared_service().is_none());

        let denied = [&EXTERNAL_LABELS[..], &[PUBLISH_LABEL, SERVICE_LABEL]].concat();
        prop_assert_eq!(endpoint.labels.to_map(), without(&labels, &denied));
    }

    #[test]
    fn a_report_fits_its_room(v4: Ipv4Addr, v6: Ipv6Addr, why in ".{0,200}", flag: bool) {
        let mut target = labelled(&[]);
        target.set_target_state(&TargetState {
            addresses: vec![v4.into(), v6.into()],
            probe: Some(Probe::Port(u16::MAX)),
            failure: Some(why),
            is_cut_off: flag,
            is_later: flag,
        });
        let labels = target.labels;
        prop_assert!(label_bytes(&labels) + 2 * labels.len() <= TargetState::MAX_SIZE);
    }
}

#[test]
fn stored_labels_keep_their_meaning() {
    let key = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
    for endpoint in [
        labelled(&[
            ("weft.names", "db.example.com"),
            ("weft.outside", "db.example.com"),
            ("weft.outside.addresses", "192.0.2.1,2001:db8::1"),
            ("weft.outside.probe", "5432"),
            ("weft.outside.failure", "no reply"),
        ]),
        labelled(&[("weft.lan", "192.168.1.0/24,fd00::/64")]),
        labelled(&[("weft.wireguard", key)]),
    ] {
        let mut again = labelled(&[]);
        again.set_external(external_of(&endpoint).as_ref());
        again.set_target_state(endpoint.target_state());
        assert_eq!(again.labels, endpoint.labels);
    }
}

#[test]
fn an_unreadable_value_keeps_the_role() {
    assert!(labelled(&[(OUTSIDE_LABEL, "?")]).is_outside());
    assert_eq!(labelled(&[(LAN_LABEL, "?")]).role(), Role::Lan(&[]));
    assert_eq!(
        labelled(&[(WIREGUARD_LABEL, "?")]).role(),
        Role::Device(None)
    );
}
