use std::sync::Arc;

use weft_model::objects::{
    FULL_NAMES_LABEL, ManualName, PROJECT_LABEL, ProjectPart, ProjectService, ServiceSpec,
    ServiceState, default_network,
};
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId};

use super::*;
use crate::zone::{Answer, Data, Kind};

const VIP: [u8; 4] = [10, 47, 0, 2];

/// A cluster in which the project `blog` has a `db` at 10.32.0.9.
fn cluster() -> View {
    let cluster = ClusterId([1; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let mut view = View::empty(NodeId([1; 32]), cluster, plan);
    run(&mut view, "blog", "db", 9);
    view
}

fn run<'a>(view: &'a mut View, project: &str, name: &str, last: u8) -> &'a mut Endpoint {
    let mut endpoint = Endpoint::new(EndpointId([last; 8]), view.me, [10, 32, 0, last].into());
    endpoint.names = Label::parse(name).into_iter().collect();
    endpoint.labels = [(PROJECT_LABEL.to_owned(), project.to_owned())].into();
    view.endpoints.insert(0, endpoint);
    &mut view.endpoints[0]
}

fn ask(view: &View, project: &Project, name: &str) -> Answer {
    let networks = [default_network(), compose_network("meet.jitsi")].into();
    let interfaces = Interfaces {
        networks,
        addresses: Vec::new(),
    };
    let client = ClientKind::Project(interfaces, Arc::new(project.clone()));
    let labels: Vec<&[u8]> = name.split('.').map(str::as_bytes).collect();
    Zone::new(Arc::new(view.clone()), false).answer(&client, &labels, Kind::A, 0)
}

fn at(ip: [u8; 4]) -> Answer {
    Answer::Found(vec![Data::A(ip.into())])
}

#[test]
fn name_of_a_stopped_container_on_any_host_does_not_resolve() {
    let (mut view, shop) = (cluster(), Project::named("shop"));
    assert_eq!(ask(&view, &shop, "db"), at([10, 32, 0, 9]));

    let db = ProjectService {
        name: "DB".to_owned(),
        aliases: Vec::new(),
        state: ServiceState::Exited(0),
        has_volume: false,
    };
    let part = ProjectPart::split("shop", [], [db]).remove(0);
    view.projects.push((NodeId([2; 32]), part));
    for name in ["db", "nearest.db", "db.weft", "all.db", "tasks.db"] {
        assert_eq!(ask(&view, &shop, name), Answer::Absent, "{name}");
    }
    assert_eq!(ask(&view, &shop, "db.weft.internal"), at([10, 32, 0, 9]));
    assert_eq!(ask(&view, &shop, "db.example.com"), Answer::Forward);
}

#[test]
fn name_that_the_project_had_while_the_client_ran_does_not_resolve() {
    let mut shop = Project::named("shop");
    shop.names.insert("db".to_owned());
    assert_eq!(ask(&cluster(), &shop, "db"), Answer::Absent);
}

#[test]
fn service_answers_only_if_it_is_the_project_s_own() {
    let (mut view, shop) = (cluster(), Project::named("shop"));
    run(&mut view, "shop", "db", 5);
    let service = ServiceSpec::new(Label::parse("db").unwrap(), Vec::new());
    view.services.push(Arc::new(service.at(VIP.into())));
    assert_eq!(ask(&view, &shop, "db"), at([10, 32, 0, 5]));

    view.endpoints.retain(|e| e.project() == Some("shop"));
    assert_eq!(ask(&view, &shop, "db"), at(VIP));
}

#[test]
fn docker_s_names_for_a_container_resolve() {
    let (mut view, mut shop) = (cluster(), Project::named("shop"));
    let own = run(&mut view, "shop", "xmpp", 5);
    own.network = compose_network("meet.jitsi");
    own.labels.insert(
        FULL_NAMES_LABEL.to_owned(),
        "dns,gateway,x.example.com".to_owned(),
    );
    shop.links.insert("chat".to_owned(), "xmpp".to_owned());

    for name in [
        "dns",
        "gateway",
        "chat",
        "xmpp.meet.jitsi",
        "x.example.com.meet.jitsi",
    ] {
        assert_eq!(ask(&view, &shop, name), at([10, 32, 0, 5]), "{name}");
    }
    let stranger = Project::named("proxy");
    assert_eq!(ask(&view, &stranger, "xmpp.meet.jitsi"), at([10, 32, 0, 5]));
}

#[test]
fn local_container_resolves_before_its_record_has_names() {
    let (mut view, mut shop) = (cluster(), Project::named("shop"));
    run(&mut view, "shop", "", 5);
    shop.names.insert("db".to_owned());
    shop.local
        .insert("db".to_owned(), vec![[10, 32, 0, 5].into()]);
    assert_eq!(ask(&view, &shop, "db"), at([10, 32, 0, 5]));
}

#[test]
fn container_in_two_networks_has_one_address() {
    let mut view = cluster();
    run(&mut view, "shop", "db", 5).network = compose_network("meet.jitsi");
    run(&mut view, "shop", "db", 4);
    assert_eq!(
        ask(&view, &Project::named("shop"), "db"),
        at([10, 32, 0, 4])
    );
}

#[test]
fn name_of_a_spare_copy_is_absent_for_all_clients() {
    let mut view = cluster();
    view.endpoints[0].is_spare = true;
    for (project, name) in [("blog", "db"), ("proxy", "db"), ("proxy", "db.weft")] {
        assert_eq!(ask(&view, &Project::named(project), name), Answer::Absent);
    }
}

fn shop_with_unstarted_db() -> Project {
    Project {
        in_file: ["db".to_owned()].into(),
        ..Project::named("shop")
    }
}

#[test]
fn name_in_the_file_never_resolves_to_another_project() {
    let (mut view, shop) = (cluster(), shop_with_unstarted_db());
    let service = ServiceSpec::new(Label::parse("db").unwrap(), Vec::new());
    for services in [vec![], vec![Arc::new(service.at(VIP.into()))]] {
        view.services = services;
        for name in ["db", "nearest.db", "db.weft", "all.db", "tasks.db"] {
            assert_eq!(ask(&view, &shop, name), Answer::Absent, "{name}");
        }
        assert!(matches!(
            ask(&view, &shop, "db.weft.internal"),
            Answer::Found(_)
        ));
    }
}

#[test]
fn name_in_the_file_resolves_to_servers_without_a_project() {
    let (mut view, shop) = (cluster(), shop_with_unstarted_db());
    view.names.push(ManualName {
        name: "db".parse().unwrap(),
        ip: [192, 0, 2, 1].into(),
    });
    assert_eq!(ask(&view, &shop, "db"), at([192, 0, 2, 1]));

    run(&mut view, "", "db", 5).labels = [].into();
    assert_eq!(ask(&view, &shop, "db"), at([10, 32, 0, 5]));

    view.endpoints.clear();
    let service = ServiceSpec::new(Label::parse("db").unwrap(), Vec::new());
    view.services.push(Arc::new(service.at(VIP.into())));
    assert_eq!(ask(&view, &shop, "db"), at(VIP));
}
