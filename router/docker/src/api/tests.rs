use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use weft_model::diagnostics::{DetailsPart, MAX_DIAGNOSTICS, Question};
use weft_model::objects::{Details, Endpoint};
use weft_model::view::Admitted;
use weft_model::{AddressPlan, ClusterId, EndpointId, NodeId};

use super::filters::{Filters, OF_EVENTS, OF_LISTS};
use super::*;

const RESTRICTED: u8 = 3;

/// Returns the list for these endpoints: number of the host, the container's id and name, and the
/// network.
fn list(endpoints: &[(u8, &str, &str)], down: &[u8], before: Option<&List>) -> List {
    let (cluster, node) = (ClusterId([1; 16]), |number| NodeId([number; 32]));
    let mut view = View::empty(
        node(1),
        cluster,
        AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap(),
    );
    let mut details = BTreeMap::new();
    for (number, &(host, name, network)) in (1..).zip(endpoints) {
        view.admissions.insert(
            node(host),
            Admitted {
                by: None,
                may_publish: host != RESTRICTED,
                may_invite: true,
            },
        );
        let mut endpoint = Endpoint::new(
            EndpointId([number; 8]),
            node(host),
            [10, 32, 0, number].into(),
        );
        endpoint.network = network.parse().unwrap();
        let labels = [("app".to_owned(), name.to_owned())].into();
        let own = Details {
            id: name.to_owned(),
            name: name.to_owned(),
            labels,
            ..Details::default()
        };
        details.insert((endpoint.node, endpoint.id), Arc::new(own));
        view.endpoints.push(endpoint);
    }
    List::new(
        &view,
        &details,
        &[],
        &down.iter().copied().map(node).collect(),
        before,
    )
}

#[test]
fn restricted_hosts_are_left_out() {
    let list = list(
        &[(1, "a", "default"), (RESTRICTED, "b", "default")],
        &[],
        None,
    );
    assert_eq!(Vec::from_iter(list.containers.keys()), ["a"]);
}

#[test]
fn only_members_that_may_publish_get_all_labels() {
    let (cluster, member) = (ClusterId([1; 16]), NodeId([2; 32]));
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let mut view = View::empty(NodeId([1; 32]), cluster, plan);
    let containers = Containers::new(Default::default());
    for may_publish in [false, true] {
        view.admissions.insert(
            member,
            Admitted {
                by: None,
                may_publish,
                may_invite: true,
            },
        );
        let answer = fetch::details_for_member(&view, &containers, member, EndpointId([1; 8]), 0);
        assert_eq!(matches!(answer, Err(QueryRefusal::NoRight)), !may_publish);
    }
}

#[test]
fn equal_ids_on_two_hosts_stay_two_containers() {
    assert_eq!(
        list(&[(1, "a", "default"), (2, "a", "default")], &[], None)
            .containers
            .len(),
        2
    );
}

#[test]
fn a_client_sees_the_networks_that_it_reaches() {
    let list = list(
        &[(1, "a", "default"), (1, "a", "blue"), (1, "a", "red")],
        &[],
        None,
    );
    let seen = |own: Option<&[&str]>| {
        let own = own.map(|own| BTreeSet::from_iter(own.iter().map(|name| name.parse().unwrap())));
        Vec::from_iter(
            list.containers["a"]
                .networks_for(&own)
                .iter()
                .map(|name| name.as_str()),
        )
        .join(" ")
    };
    assert_eq!(seen(None), "blue default red");
    assert_eq!(seen(Some(&["blue", "green"])), "blue");
    assert_eq!(seen(Some(&[])), "default");
}

#[test]
fn each_change_has_an_event() {
    let before = list(
        &[
            (1, "a", "default"),
            (2, "b", "default"),
            (1, "c", "default"),
        ],
        &[],
        None,
    );
    let endpoints = [
        (1, "a", "default"),
        (2, "b", "default"),
        (1, "d", "default"),
    ];
    let now = list(&endpoints, &[2], Some(&before));
    let events = now
        .events_since(&before)
        .into_iter()
        .map(|(action, container)| format!("{} {action}", container.id));
    assert_eq!(
        Vec::from_iter(events),
        ["c die", "b health_status: unhealthy", "d start"]
    );
    assert_eq!(list(&endpoints, &[2], Some(&now)).revision, now.revision);
}

#[test]
fn filters_select_as_docker_s_do() {
    let list = list(&[(1, "web-1", "default")], &[], None);
    let matches = |text, known| {
        Filters::parse(text, known)
            .map_err(|error| error.to_string())
            .map(|f| f.matches(&list.containers["web-1"], "health_status: healthy"))
    };
    for (text, wanted) in [
        ("", true),
        (r#"{"label":{"app=web-1":true,"app":true}}"#, true),
        (r#"{"label":["app","tier"]}"#, false),
        (r#"{"name":["db","^/w.b-\\d$"],"network":["weft"]}"#, true),
        (r#"{"name":["^eb"]}"#, false),
        (r#"{"status":["exited"]}"#, false),
    ] {
        assert_eq!(matches(text, OF_LISTS), Ok(wanted), "{text}");
    }
    assert_eq!(
        matches(
            r#"{"type":{"container":true},"event":["health_status"]}"#,
            OF_EVENTS
        ),
        Ok(true)
    );
    assert!(
        matches(r#"{"volume":["a"]}"#, OF_LISTS)
            .unwrap_err()
            .contains("\"volume\"")
    );
    assert!(matches(r#"{"name":["(a{999}){999}"]}"#, OF_LISTS).is_err());
}

#[test]
fn only_subscribers_that_read_lists_hold_up_a_drain() {
    let start = Instant::now();
    let (mut table, later) = (ReaderTable::new(start), start + Duration::from_secs(60));
    let list = |revision| {
        Arc::new(List {
            revision,
            ..List::default()
        })
    };
    assert_eq!(
        table.progress(9, start).oldest,
        Some(0),
        "subscribers may be reconnecting"
    );
    table.on_list(1, list(5), later);
    assert!(table.subscribe(2).is_none());
    assert_eq!(table.progress(9, later).oldest, None);
    assert_eq!(table.subscribe(1).unwrap().revision, 5);
    (3..100).for_each(|pid| table.on_list(pid, list(9), later));
    assert_eq!(table.progress(9, later).oldest, Some(5));
    table.unsubscribe(1);
    assert_eq!(table.progress(9, later).oldest, None);
}

#[test]
fn formats_are_unchanged() {
    crate::vectors::unchanged::<(Details, Question, DetailsPart, Question, Readers)>(
        "details.json",
    );
}

proptest! {
    #[test]
    fn any_labels_arrive_whole_in_datagrams(value in prop::collection::vec(any::<char>(), 0..1500)) {
        let labels = [("key".to_owned(), String::from_iter(value))].into();
        let details = Details { revision: u64::MAX, labels, ..Details::default() };
        let mut assembly = fetch::Assembly::default();
        let arrived = loop {
            let part = fetch::part(&details, assembly.text.len()).unwrap();
            prop_assert!(serde_json::to_vec(&part).unwrap().len() <= MAX_DIAGNOSTICS);
            if let Some(arrived) = assembly.add(&part).unwrap() {
                break arrived;
            }
        };
        prop_assert_eq!(arrived, details);
    }
}
