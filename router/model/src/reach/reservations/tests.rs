use proptest::prelude::*;

use super::*;
use crate::objects::{DETAILS_LABEL, Endpoint, PUBLISH_LABEL, services_of_containers};
use crate::{AddressPlan, ClusterId, EndpointId, Label, Proto};

const HERE: u8 = 1;

/// This host, with the containers that run in its cluster.
struct Host {
    view: View,
    programs: BTreeMap<Published, String>,
    starts: u8,
}

impl Host {
    fn new() -> Self {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        Self {
            view: View::empty(NodeId([HERE; 32]), cluster, plan),
            programs: BTreeMap::new(),
            starts: 0,
        }
    }

    fn start(&mut self, project: &str, host: u8, ports: &str) {
        self.starts += 1;
        let id = EndpointId([self.starts; 8]);
        let mut db = Endpoint::new(id, NodeId([host; 32]), [10, 32, 0, self.starts].into());
        db.names = vec![Label::parse("db").unwrap()];
        let revision = format!("{:x}", self.starts);
        let labels = [
            (PROJECT_LABEL, project),
            (PUBLISH_LABEL, ports),
            (DETAILS_LABEL, &revision),
        ];
        db.labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        self.view.endpoints.push(db);
        self.settle();
    }

    fn stop(&mut self, project: &str) {
        self.view.endpoints.retain(|e| e.project() != Some(project));
        self.settle();
    }

    fn settle(&mut self) {
        let view = &mut self.view;
        let vip = view.plan.container_ports4();
        view.container_ports =
            services_of_containers(&view.me, vip, &view.endpoints, &view.reservations);
        let reserved = wanted(view, &self.programs, |_| true);
        view.reservations = reserved.iter().map(|r| (view.me, r.clone())).collect();
        assert_eq!(wanted(view, &self.programs, |_| true), reserved);
    }

    /// The project that answers at 127.0.0.1:5432.
    fn server(&self) -> Option<String> {
        let published = reach::published(&self.view);
        let loopback = [127, 0, 0, 1].into();
        let (service, _) = reach::published_at(&published, loopback, Proto::Tcp, 5432)?;
        Some(service.spec.selector[PROJECT_LABEL].clone())
    }
}

#[test]
fn port_of_a_stopped_project_does_not_lead_to_another_one() {
    for (own, other) in [
        ("5432:5432", "5432:5432"),
        ("127.0.0.1:5432:5432", "5432:5432"),
        ("5432:5432", "5432-5433:5432-5433"),
    ] {
        let mut host = Host::new();
        host.start("prod", 2, other);
        host.start("stage", HERE, own);
        assert_eq!(host.server().as_deref(), Some("stage"));
        assert!(withheld(&host.view)[0].is_in_use);

        host.stop("stage");
        assert_eq!(host.server(), None);
        assert!(!withheld(&host.view)[0].is_in_use);

        host.start("stage", 3, "5432:5432");
        assert_eq!(host.server().as_deref(), Some("stage"));
    }
}

#[test]
fn host_without_either_project_stays_with_the_older_one() {
    let mut host = Host::new();
    host.start("zzz", 2, "5432:5432");
    host.start("aaa", 3, "5432:5432");
    assert_eq!(host.server().as_deref(), Some("zzz"));
    host.stop("zzz");
    assert_eq!(host.server(), None);
}

#[test]
fn new_local_publisher_takes_the_reservation_over() {
    let mut host = Host::new();
    host.start("prod", 2, "5432:5432");
    host.start("stage", HERE, "5432:5432");
    host.stop("stage");
    host.stop("prod");
    host.start("test", HERE, "5432:5432");
    host.stop("test");
    host.start("stage", 2, "5432:5432");
    assert_eq!(host.server(), None);
}

#[test]
fn port_that_nobody_contests_follows_its_publisher() {
    let mut host = Host::new();
    host.start("old", HERE, "5432:5432");
    host.start("old", 2, "5432:5432");
    host.stop("old");
    host.start("new", 2, "5432:5432");
    assert_eq!(host.server().as_deref(), Some("new"));
    assert_eq!(host.view.reservations, []);
}

#[test]
fn program_of_the_host_keeps_its_port_while_it_restarts() {
    let mut host = Host::new();
    let port = Published::one(Proto::Tcp, None, 5432);
    host.programs.insert(port, "docker-proxy".to_owned());
    host.start("prod", 2, "5432:5432");
    host.programs.clear();
    host.settle();
    assert_eq!(host.server(), None);
}

proptest! {
    #[test]
    fn no_stop_gives_a_port_to_another_project(
        steps in prop::collection::vec((0..3_u8, any::<bool>()), 0..40),
    ) {
        let mut host = Host::new();
        for (number, starts) in steps {
            let project = format!("p{number}");
            let before = host.server();
            if starts {
                host.start(&project, number + 1, "5432:5432");
                let may_take_over = before.is_none() || number + 1 == HERE;
                prop_assert!(may_take_over || host.server() == before);
            } else {
                host.stop(&project);
                prop_assert!(host.server().is_none() || host.server() == before);
            }
        }
    }
}

#[test]
fn rival_does_not_inherit_the_holder_s_port_of_the_virtual_address() {
    let mut host = Host::new();
    host.start("prod", 2, "5432:5432");
    host.start("stage", HERE, "5432:5432");
    let holders = host.view.container_ports[0].spec.ports[0].port;

    host.stop("stage");
    assert_ne!(host.view.container_ports[0].spec.ports[0].port, holders);
}
