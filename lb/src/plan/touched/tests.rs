use std::sync::Arc;
use std::time::Instant;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use weft_model::Proto;
use weft_model::host::BackendAddr;
use weft_model::objects::{Choice, EndpointKind, Health, Prefer};
use weft_model::view::drained_nodes;

use super::*;
use crate::plan::tests::{endpoint, local, moment, port, service, view};
use crate::plan::{LbPlan, next_plan, plan};

const NAMES: [&str; 3] = ["web", "other", "empty"];
const LABELS: [(&str, &str); 8] = [
    ("tier", "front"),
    ("weft.health", "starting"),
    ("weft.health", "closed=1080"),
    ("weft.health", "*=draining@9"),
    ("weft.weight", "3"),
    ("weft.scheduler", "source"),
    ("weft.publish", "9000:80"),
    ("weft.publish", "9001:53/udp"),
];

type Label = (&'static str, &'static str);

#[derive(Clone, Debug)]
enum Step {
    /// Starts or changes the container with this number, on this host.
    Container(u8, u8, &'static str, Vec<Label>),
    Stop(u8),
    /// Creates or changes a service, at one of few addresses, so that services compete for them.
    Service {
        name: &'static str,
        vip: u8,
        has_selector: bool,
        choice: Choice,
    },
    Remove(&'static str),
    Liveness(Liveness),
    Lossy(bool),
    Suspect(u8),
    HostHealth(Health),
}

fn step() -> impl Strategy<Value = Step> {
    let (number, name) = (10..16_u8, select(&NAMES[..]));
    let container = (
        number.clone(),
        1..4_u8,
        name.clone(),
        vec(select(&LABELS[..]), 0..3),
    );
    let prefer = select(&[Prefer::Any, Prefer::Local, Prefer::Near][..]);
    let service = (name.clone(), 2..4_u8, any::<bool>(), 0..2_u32, prefer);
    let liveness = select(&[Liveness::Alive, Liveness::Silent, Liveness::Down][..]);
    prop_oneof![
        8 => container.prop_map(|(n, host, name, labels)| Step::Container(n, host, name, labels)),
        3 => number.clone().prop_map(Step::Stop),
        4 => service.prop_map(|(name, vip, has_selector, affinity_secs, prefer)| Step::Service {
            name,
            vip,
            has_selector,
            choice: Choice { affinity_secs, prefer, ..Choice::default() },
        }),
        1 => name.prop_map(Step::Remove),
        1 => liveness.prop_map(Step::Liveness),
        1 => any::<bool>().prop_map(Step::Lossy),
        1 => number.prop_map(Step::Suspect),
        2 => any::<[bool; 2]>().prop_map(|[drains, stops]| Step::HostHealth(Health {
            draining: drains.then_some(9),
            stopping: stops.then_some(9),
            ..Health::default()
        })),
    ]
}

#[derive(Clone)]
struct Host {
    view: View,
    local: LocalFacts,
}

impl Host {
    fn new() -> Self {
        let view = view();
        let local = local(&view);
        Self { view, local }
    }

    fn after(&self, step: Step) -> Self {
        let mut view = self.view.clone();
        let mut retries = self.local.retries.clone();
        match step {
            Step::Container(number, host, name, labels) => {
                let mut new = endpoint(host, EndpointKind::Container, name, number);
                let labels = labels.into_iter().map(|(k, v)| (k.into(), v.into()));
                new.labels.extend(labels);
                view.endpoints.retain(|old| old.id != new.id);
                view.endpoints.push(new);
            }
            Step::Stop(number) => view.endpoints.retain(|old| old.id.0[0] != number),
            Step::Service {
                name,
                vip,
                has_selector,
                choice,
            } => {
                let ports = vec![port(Proto::Tcp, 80, &[]), port(Proto::Udp, 53, &[])];
                let mut new = service(name, vip, ports);
                let spec = &mut Arc::make_mut(&mut new).spec;
                spec.choice = Some(choice);
                let selector = has_selector.then(|| ("tier".into(), "front".into()));
                spec.selector.extend(selector);
                view.services.retain(|old| old.spec.name.as_str() != name);
                view.services.push(new);
            }
            Step::Remove(name) => view.services.retain(|old| old.spec.name.as_str() != name),
            Step::Liveness(liveness) => view.members[1].liveness = liveness,
            Step::Lossy(is_lossy) => {
                view.lossy = is_lossy.then_some(view.members[1].id).into_iter().collect()
            }
            Step::Suspect(number) => {
                retries.suspected = [BackendAddr::new([10, 32, 0, number].into(), 1080)].into();
            }
            Step::HostHealth(health) => view.endpoints[0].set_health(&health, true),
        }

        view.endpoints.sort_by_key(|endpoint| endpoint.id);
        view.services.sort_by_key(|one| one.spec.name.clone());
        view.draining = drained_nodes(&view.endpoints);
        view.derive_ports();
        let local = LocalFacts {
            retries,
            ..local(&view)
        };
        Self { view, local }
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
    #[test]
    fn a_series_of_incremental_plans_equals_the_complete_ones(steps in vec(step(), 1..30)) {
        let mut host = Host::new();
        let mut current = plan(&host.view, &host.local);
        for step in steps {
            let next = host.after(step);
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
        let next = host.after(step);
        let found = frontends(&next.view, &next.local, host.with(&current));
        found.map(|all| all.len())
    };

    assert_eq!(touched(Step::Stop(12)), Some(0));
    assert_eq!(touched(Step::Stop(11)), Some(2), "both ports of web");
    let publishing = vec![("weft.publish", "9000:80")];
    assert_eq!(
        touched(Step::Container(13, 2, "other", publishing)),
        Some(1)
    );
    assert_eq!(touched(Step::Liveness(Liveness::Silent)), None);
}
