use super::*;
use crate::admissions::admissions_of;
use crate::ended_access::ended_access;
use crate::objects::{
    ALLOW_FROM_LABEL, Endpoint, Level, Lineage, ManualName, Object, PROJECT_LABEL,
    REPLICATED_LABEL, ServicePort, UnmatchedRow,
};
use crate::suggestions::{bound_forms, disambiguated};
use crate::view::{Admitted, Away};
use crate::{AddressPlan, ClusterId, EndpointId, NodeId, Proto};

const ME: NodeId = NodeId([1; 32]);

/// Starts the containers in this order. Each is `PROJECT/NAME` or `NAME.NETWORK`.
fn view(containers: &[&str]) -> View {
    let cluster = ClusterId([1; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let mut view = View::empty(ME, cluster, plan);
    for (nth, text) in (1..).zip(containers) {
        let mut container = Endpoint::new(EndpointId([99 - nth; 8]), ME, [10, 32, 0, nth].into());
        if let Some((project, name)) = text.split_once('/') {
            container.names = vec![name.parse().unwrap()];
            container
                .labels
                .insert(PROJECT_LABEL.to_owned(), project.to_owned());
        } else if let Some((name, network)) = text.split_once('.') {
            container.names = vec![name.parse().unwrap()];
            container.network = network.parse().unwrap();
        }
        container.set_details_revision(nth.into());
        view.endpoints.push(container);
    }
    view
}

fn rule(text: &str) -> Rule {
    let (from, to) = text.split_once(' ').unwrap();
    Rule {
        from: from.parse().unwrap(),
        to: to.parse().unwrap(),
    }
}

fn allowed(view: &View, typed: &str) -> Result<Rule, Ambiguity> {
    match bind_rules(view, &[PolicyChange::Allow(rule(typed))])?.pop() {
        Some(PolicyChange::Allow(rule)) => Ok(rule),
        other => panic!("{other:?}"),
    }
}

fn web() -> ServiceSpec {
    ServiceSpec::new(
        "web".parse().unwrap(),
        vec![ServicePort::new(Proto::Tcp, 80)],
    )
}

#[test]
fn bare_name_is_bound_to_the_one_application_that_has_it() {
    let mut view = view(&["shop/web", "shop/web", "db.prod"]);
    view.names.push(ManualName {
        name: "nas".parse().unwrap(),
        ip: [192, 0, 2, 1].into(),
    });
    for (typed, shown) in [
        ("web db:80", "shop/web db@prod:80"),
        ("*/web job", "*/web job"),
        ("web nas", "shop/web nas"),
        ("web,tier=a example.com", "web,tier=a example.com"),
    ] {
        assert_eq!(allowed(&view, typed).unwrap().shown().to_string(), shown);
    }
    let service = bind_service(&view, web()).unwrap();
    assert_eq!(service.selector_words(), ["web,project=shop"]);
}

#[test]
fn name_of_several_applications_is_refused_even_while_one_is_down() {
    let mut view = view(&["shop/web", "web.prod"]);
    view.away.push(Away {
        endpoint: view.endpoints.pop().unwrap(),
        host: "h2".to_owned(),
        is_removed: false,
    });

    let error = allowed(&view, "web db").unwrap_err().to_string();
    assert!(
        error.contains("shop/web or web@prod") && error.contains("*/web"),
        "{error}"
    );
    let error = bind_service(&view, web()).unwrap_err().to_string();
    assert!(error.contains("--select web,network=prod"), "{error}");

    // A rule of an earlier release keeps its meaning.
    view.rules = vec![rule("web db")];
    assert_eq!(allowed(&view, "web db"), Ok(rule("web db")));
}

#[test]
fn unbound_name_goes_to_the_application_that_started_first() {
    let empty = view(&[]);
    let mut view = view(&["shop/web", "blog/web", "web.default"]);
    let service = bind_service(&empty, web()).unwrap();
    view.services = vec![service.at([10, 47, 0, 2].into()).into()];
    view.rules = vec![allowed(&empty, "web db").unwrap()];

    view.bind_names();
    assert_eq!(view.selected(&view.services[0]), [&view.endpoints[0]]);
    assert_eq!(view.rules[0].shown().to_string(), "shop/web db");
    assert_eq!(view.unstored_bindings.len(), 2);
    let others = left_out(&view).into_iter().map(|one| one.other.to_string());
    let others: Vec<_> = others.collect();
    assert_eq!(others, ["project blog", "network default"].repeat(2));
}

#[test]
fn service_of_a_network_leaves_out_the_projects_in_it() {
    let view = view(&["web.default", "shop/web", "web.test"]);
    let spec = ServiceSpec {
        binding: Binding::from_word("web,network=default").map(|(_, binding)| binding),
        ..web()
    };
    let service = spec.at([10, 47, 0, 2].into());
    assert_eq!(view.selected(&service), [&view.endpoints[0]]);
}

#[test]
fn bare_name_removes_only_a_single_rule() {
    let mut view = view(&[]);
    let removed = |view: &View| bind_rules(view, &[PolicyChange::Remove(rule("web db:80"))]);
    for stored in [
        "web db:80",
        "shop/web db@prod:80",
        "shop/web db,weft.unbound=true:80",
    ] {
        view.rules = vec![rule(stored), rule("web db:81"), rule("web,a=b db:80")];
        assert_eq!(removed(&view), Ok(vec![PolicyChange::Remove(rule(stored))]));
    }

    view.rules = vec![rule("shop/web shop/db:80"), rule("blog/web blog/db:80")];
    assert!(matches!(
        removed(&view),
        Err(Ambiguity::SeveralRules { .. })
    ));
}

#[test]
fn name_in_a_label_means_the_own_project_first() {
    let mut view = view(&["shop/db", "shop/web", "blog/web", "ops/backup"]);
    let host = Admitted {
        by: None,
        may_publish: true,
        may_invite: true,
    };
    view.admissions.insert(ME, host);

    for (label, wanted) in [("web", &[2][..]), ("*/web", &[2, 3]), ("backup", &[4])] {
        view.endpoints[0]
            .labels
            .insert(ALLOW_FROM_LABEL.to_owned(), label.to_owned());
        let admissions = admissions_of(&view, &view.endpoints[0]);
        let clients = view.containers_of(&admissions[0].from);
        let clients: Vec<u8> = clients.iter().map(|client| client.ip.octets()[3]).collect();
        assert_eq!(clients, wanted, "{label}");
    }
}

/// Returns the positions of the selected containers, from 1 on.
fn selected(view: &View, selector: &Selector) -> Vec<u8> {
    let containers = view.containers_of(selector).into_iter();
    containers.map(|one| one.ip.octets()[3]).collect()
}

#[test]
fn rule_of_a_network_leaves_out_a_later_project_in_it() {
    let bound = allowed(&view(&["web.default"]), "web tier=db").unwrap();
    let mut view = view(&["web.default", "shop/web"]);
    assert_eq!(selected(&view, &bound.from), [1]);

    view.rules = vec![bound];
    assert_eq!(left_out(&view)[0].other.to_string(), "project shop");
    assert_eq!(
        selected(&view, &rule("web,network=default db").from),
        [1, 2]
    );
}

#[test]
fn name_of_a_service_with_a_selector_means_only_its_backends() {
    let mut view = view(&["blue/front", "blog/web", "green/front"]);
    let tier = ("tier".to_owned(), "front".to_owned());
    view.endpoints[0].labels.extend([tier.clone()]);
    let spec = ServiceSpec {
        selector: [tier.clone()].into(),
        ..web()
    };
    view.services = vec![spec.at([10, 47, 0, 2].into()).into()];
    let bound = allowed(&view, "a=b web:443").unwrap();

    view.endpoints[2].labels.extend([tier]);
    assert_eq!(selected(&view, &bound.to.at), [1, 3]);

    view.rules = vec![bound.clone()];
    let removal = bind_rules(&view, &[PolicyChange::Remove(rule("a=b web:443"))]);
    assert_eq!(removal, Ok(vec![PolicyChange::Remove(bound)]));
}

#[test]
fn added_name_in_a_rule_means_no_container() {
    let mut view = view(&["blog/nas"]);
    let ip = [192, 0, 2, 1].into();
    let name = "nas".parse().unwrap();
    view.names.push(ManualName { name, ip });

    let at = allowed(&view, "a=b nas").unwrap().to.at;
    assert_eq!(named_addresses(&view, &at), [ip]);
    assert!(view.containers_of(&at).is_empty());
}

#[test]
fn record_of_a_narrow_rule_is_the_wider_one_and_a_last_field() {
    let api = Selector::Defined("api".parse().unwrap());
    let narrow = |from: &str| rule("a b:80").with_ends([from.parse().unwrap(), api.clone()]);
    for (narrow, wide, tail) in [
        (narrow("web@prod"), rule("web,network=prod api:80"), [1, 1]),
        (narrow("web"), rule("web api:80"), [0, 1]),
    ] {
        assert_eq!((narrow.kind(), narrow.key()), (wide.kind(), wide.key()));
        let encode = |rule: &Rule| Object::Rule(rule.clone()).encode(Lineage::default());
        assert_eq!(encode(&narrow), [&encode(&wide)[..], &tail].concat());

        for rule in [narrow, wide] {
            let decoded = Object::decode(rule.kind(), &ME, &rule.key(), &encode(&rule));
            assert_eq!(decoded.unwrap().0, Object::Rule(rule));
        }
    }
}

#[test]
fn suggestion_gives_no_other_application_the_recorded_permission() {
    let row = UnmatchedRow {
        rule: rule("web a=b:80"),
        counted_as: None,
        networks: ["prod".parse().unwrap()].into(),
        connections: 1,
        last: 0,
        unnamed: false,
        refused: false,
    };
    for (containers, suggested) in [
        (&["web.prod"][..], "web a=b:80"),
        (&["web.test"], "web@prod a=b:80"),
        (&["blog/web"], "web@prod a=b:80"),
        (&["web.test", "web.prod"], "web@prod a=b:80"),
    ] {
        let view = view(containers);
        assert_eq!(disambiguated(&view, &row), [rule(suggested)]);
        assert!(bound_forms(&view, &row).contains(&allowed(&view, suggested).unwrap()));
    }
}

#[test]
fn container_in_two_networks_is_one_application() {
    let mut view = view(&["web.back", "web.front"]);
    let networks = ["front", "back"].map(|name| name.parse().unwrap());
    for endpoint in &mut view.endpoints {
        endpoint.set_joined(&networks);
    }

    let from = allowed(&view, "web a=b").unwrap().from;
    assert_eq!(from.to_string(), "web@front");
    assert_eq!(selected(&view, &from), [1, 2]);
    let service = bind_service(&view, web()).unwrap();
    assert_eq!(view.selected(&service.at([10, 47, 0, 2].into())).len(), 2);
}

#[test]
fn name_is_not_bound_before_the_engine_has_reported_the_project() {
    let mut view = view(&["web.default"]);
    view.endpoints[0].set_incomplete(true);
    let service = bind_service(&view, web()).unwrap();
    assert_eq!(service.binding, Some(Binding::Unbound));
}

#[test]
fn clients_that_a_label_loses_are_listed_with_a_rule_that_keeps_them() {
    for (containers, keeping) in [
        (
            ["db.prod", "web.prod", "web.test"],
            "web,network=test db,network=prod:5432",
        ),
        (
            ["shop/db", "shop/web", "web.test"],
            "web,network=test shop/db:5432",
        ),
        (
            ["db.prod", "web.prod", "blog/web"],
            "blog/web db,network=prod:5432",
        ),
    ] {
        let mut view = view(&containers);
        let label = (ALLOW_FROM_LABEL.to_owned(), "web:5432".to_owned());
        view.endpoints[0].labels.extend([label]);
        let admissions = admissions_of(&view, &view.endpoints[0]);
        assert_eq!(selected(&view, &admissions[0].from), [2]);

        let ended = |view: &View| Vec::from_iter(ended_access(view, 1, view.endpoints.iter()));
        let rules: Vec<_> = ended(&view).iter().map(|one| one.keeping_rule()).collect();
        assert_eq!(rules, [Some(rule(keeping).command("allow"))]);
        view.rules = vec![rule(keeping)];
        assert_eq!(ended(&view), []);
    }
}

#[test]
fn replicated_container_shares_its_port_with_namesakes_on_hosts_with_0_7_0() {
    let other = NodeId([2; 32]);
    let services = |behind: &[NodeId]| {
        let mut view = view(&["db.default", "db.default"]);
        for container in &mut view.endpoints {
            container.set_published_ports(&["5432:5432".parse().unwrap()]);
        }
        let label = (REPLICATED_LABEL.to_owned(), "true".to_owned());
        view.endpoints[0].labels.extend([label]);
        view.endpoints[1].node = other;
        view.behind = behind
            .iter()
            .map(|id| (*id, Some(Level::PREVIOUS)))
            .collect();
        view.derive_ports();
        view.container_ports.len()
    };
    assert_eq!((services(&[other]), services(&[])), (1, 2));
}
