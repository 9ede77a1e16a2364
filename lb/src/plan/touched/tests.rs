use std::sync::Arc;
use std::time::{Duration, Instant};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use weft_model::Proto;
use weft_model::host::BackendAddr;
use weft_model::objects::{
    Check, Choice, EndpointKind, Health, HealthCheck, NetworkView, PROJECT_LABEL, Prefer,
    ProjectVip, WhenUnready,
};
use weft_model::view::{Selection, drained_nodes};

use super::*;
use crate::plan::tests::{endpoint, label, local, moment, port, service, view};
use crate::plan::{LbPlan, next_plan, plan};

const NAMES: [&str; 3] = ["web", "other", "empty"];
const LABELS: [(&str, &str); 12] = [
    ("tier", "front"),
    (PROJECT_LABEL, "shop"),
    ("weft.health", "starting"),
    ("weft.health", "closed=1080"),
    ("weft.health", "*=draining@9"),
    ("weft.health", "web=ready@1"),
    ("weft.health", "web=failing@1"),
    ("weft.weight", "0"),
    ("weft.weight", "3"),
    ("weft.scheduler", "source"),
    ("weft.publish", "9000:80"),
    ("weft.publish", "9001:53/udp"),
];

#[derive(Clone, Debug)]
enum Step {
    /// Starts or changes a container.
    Container(Endpoint),
    /// Stops the container with this number.
    Stop(u8),
    /// Creates or changes a service.
    Service(Arc<Service>),
    Remove(&'static str),
    // These steps concern the second host.
    Liveness(Liveness),
    Lossy(bool),
    Distance(u64),
    Neighbour(bool),
    HostHealth(Health),
    // These steps concern this host and the network.
    OwnNetwork(bool),
    Suspect(u8),
    Internal(bool),
}

fn container(number: u8, host: u8, name: &str, labels: &[(&str, &str)]) -> Endpoint {
    let mut new = endpoint(host, EndpointKind::Container, name, number);
    let labels = labels
        .iter()
        .map(|&(key, value)| (key.into(), value.into()));
    new.labels.extend(labels);
    new
}

prop_compose! {
    fn any_container()(
        number in 10..16_u8,
        host in 1..4_u8,
        name in select(&NAMES[..]),
        labels in vec(select(&LABELS[..]), 0..4),
        is_spare in proptest::bool::weighted(0.2),
    ) -> Endpoint {
        Endpoint { is_spare, ..container(number, host, name, &labels) }
    }
}

prop_compose! {
    /// There are few addresses, so that services compete for them.
    fn any_service()(
        name in select(&NAMES[..]),
        vip in 2..4_u8,
        tcp_port in 80..82_u16,
        selector in 0..3,
        check in proptest::option::of(select(&[WhenUnready::Use, WhenUnready::Refuse][..])),
        affinity_secs in 0..2_u32,
        prefer in select(&[Prefer::Any, Prefer::Local, Prefer::Near][..]),
    ) -> Arc<Service> {
        let ports = vec![port(Proto::Tcp, tcp_port, &[]), port(Proto::Udp, 53, &[])];
        let mut new = service(name, vip, ports);
        let spec = &mut Arc::make_mut(&mut new).spec;
        match selector {
            0 => spec.selector = [("tier".into(), "front".into())].into(),
            1 => spec.selector = ProjectVip::spec("shop", name, &label("default")).selector,
            _ => {}
        }
        spec.health = check.map(|_| HealthCheck::new(Check::Tcp));
        spec.when_unready = check;
        spec.choice = Some(Choice { affinity_secs, prefer, ..Choice::default() });
        new
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    let liveness = select(&[Liveness::Alive, Liveness::Silent, Liveness::Down][..]);
    let health = any::<[bool; 2]>().prop_map(|[drains, stops]| Health {
        draining: drains.then_some(9),
        stopping: stops.then_some(9),
        ..Health::default()
    });
    prop_oneof![
        12 => any_container().prop_map(Step::Container),
        4 => (10..16_u8).prop_map(Step::Stop),
        6 => any_service().prop_map(Step::Service),
        1 => select(&NAMES[..]).prop_map(Step::Remove),
        1 => liveness.prop_map(Step::Liveness),
        1 => any::<bool>().prop_map(Step::Lossy),
        1 => select(&[1, 90][..]).prop_map(Step::Distance),
        1 => any::<bool>().prop_map(Step::Neighbour),
        2 => health.prop_map(Step::HostHealth),
        1 => any::<bool>().prop_map(Step::OwnNetwork),
        1 => (10..16_u8).prop_map(Step::Suspect),
        1 => proptest::bool::weighted(0.3).prop_map(Step::Internal),
    ]
}

#[derive(Clone)]
struct Host {
    view: View,
    local: LocalFacts,
}

impl Host {
    fn new() -> Self {
        let mut view = view();
        let network = NetworkView::new(label("default"), view.plan.default_network());
        view.networks.push(network);
        view.endpoints
            .push(endpoint(2, EndpointKind::Host, "h2", 0));
        let web = &mut Arc::make_mut(&mut view.services[1]).spec;
        web.choice.get_or_insert_default().prefer = Prefer::Near;
        let local = local(&view);
        Self { view, local }.after([Step::OwnNetwork(true), Step::Neighbour(true)])
    }

    /// Returns the host after steps that the daemon sees as one change.
    fn after(&self, steps: impl IntoIterator<Item = Step>) -> Self {
        let mut next = self.clone();
        steps.into_iter().for_each(|step| next.take(step));

        let view = &mut next.view;
        view.endpoints.sort_by_key(|endpoint| endpoint.id);
        view.services.sort_by_key(|one| one.spec.name.clone());
        view.networks[0].used = view.endpoints.len() as u64;
        view.draining = drained_nodes(&view.endpoints);
        view.derive_ports();
        view.selection = Selection::stored();
        next
    }

    fn take(&mut self, step: Step) {
        let Self { view, local } = self;
        let second = view.members[1].id;
        match step {
            Step::Container(new) => {
                view.endpoints.retain(|old| old.id != new.id);
                view.endpoints.push(new);
            }
            Step::Stop(number) => view.endpoints.retain(|old| old.id.0[0] != number),
            Step::Service(new) => {
                view.services.retain(|old| old.spec.name != new.spec.name);
                view.services.push(new);
            }
            Step::Remove(name) => view.services.retain(|old| old.spec.name.as_str() != name),
            Step::Liveness(liveness) => view.members[1].liveness = liveness,
            Step::Lossy(is_so) => view.lossy = is_so.then_some(second).into_iter().collect(),
            Step::Distance(ms) => view.distances = [(second, Duration::from_millis(ms))].into(),
            Step::Neighbour(is_so) => {
                view.members[1].host_addrs = Vec::from_iter(is_so.then(|| [192, 0, 2, 2].into()));
            }
            Step::HostHealth(health) => view.endpoints[0].set_health(&health, true),
            Step::OwnNetwork(has_one) => {
                local.own_networks = has_one
                    .then(|| "192.0.2.0/24".parse().unwrap())
                    .into_iter()
                    .collect();
            }
            Step::Suspect(number) => {
                let backend = BackendAddr::new([10, 32, 0, number].into(), 1080);
                local.retries.suspected = [backend].into();
            }
            Step::Internal(is_so) => view.networks[0].internal = is_so,
        }
    }

    fn with<'a>(&'a self, plan: &'a LbPlan) -> PreviousPlan<'a> {
        PreviousPlan {
            plan,
            view: &self.view,
            local: &self.local,
            now: moment(Instant::now()),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn a_series_of_incremental_plans_equals_the_complete_ones(
        changes in vec(vec(any_step(), 1..3), 1..30),
    ) {
        let mut host = Host::new();
        let mut current = plan(&host.view, &host.local);
        for steps in changes {
            let next = host.after(steps);
            current = next_plan(&next.view, &next.local, Some(host.with(&current)));
            prop_assert_eq!(&current, &plan(&next.view, &next.local));
            host = next;
        }
    }
}

#[test]
fn a_container_touches_only_its_services_and_its_own_ports() {
    let host = Host::new();
    let current = plan(&host.view, &host.local);
    let touched = |step| {
        let next = host.after([step]);
        let found = frontends(&next.view, &next.local, host.with(&current));
        found.map(|all| all.len())
    };

    assert_eq!(touched(Step::Stop(12)), Some(0));
    assert_eq!(touched(Step::Stop(11)), Some(2), "both ports of web");
    let publishing = container(13, 2, "other", &[("weft.publish", "9000:80")]);
    assert_eq!(touched(Step::Container(publishing)), Some(1));
    assert_eq!(touched(Step::Liveness(Liveness::Silent)), None);
}
