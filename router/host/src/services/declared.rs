//! Creates and removes services that containers declare by labels. Every host sees all
//! declarations, but only one acts: the first in order that has such a container.

use std::time::Duration;

use tracing::info;
use weft_model::binding::applications_of;
use weft_model::objects::{
    Binding, Endpoint, HealthCheck, Liveness, ServicePort, ServiceSpec, declared_check,
    declared_selector, declared_services, is_declared,
};
use weft_model::view::View;
use weft_model::{NodeId, ServiceName};

use super::Services;
use crate::error::ApiError;

/// Changes within this time are handled together, because containers of one deployment start on
/// several hosts at once.
const BATCH_WINDOW: Duration = Duration::from_millis(200);

/// Change that this host has to make.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Create(ServiceSpec),
    Update(ServiceSpec),
    Remove(ServiceName),
}

pub async fn watch(services: Services) {
    services.core.may_write().await;
    let mut passes = services.core.passes();
    passes.set_batch_window(BATCH_WINDOW);

    while let Some(view) = passes.next().await {
        for step in steps(&view) {
            if let Err(error) = services.apply(&step).await {
                passes.fail(format!(
                    "can't apply what containers declare ({step:?}): {}",
                    error.0
                ));
            }
        }
    }
}

impl Services {
    async fn apply(&self, step: &Step) -> Result<(), ApiError> {
        match step {
            Step::Create(spec) => {
                self.create_service(spec.clone()).await?;
                info!(service = %spec.name, "created service declared by containers");
                Ok(())
            }
            Step::Update(spec) => self.update_service(spec.clone()).await.map(drop),
            Step::Remove(name) => {
                self.remove_service(name.clone()).await?;
                info!(service = %name, "removed service that no container declares any more");
                Ok(())
            }
        }
    }
}

/// Services that users created are never changed.
fn steps(view: &View) -> Vec<Step> {
    let mut steps: Vec<Step> = declared_services(&view.endpoints)
        .keys()
        .filter(|name| deciding_host(view, name) == Some(view.me))
        .filter_map(|name| step_for(view, name))
        .collect();

    // Containers of hosts that are down may return.
    let all_alive = view.members.iter().all(|m| m.liveness == Liveness::Alive);
    let members = view.members.iter().map(|m| m.id);
    let first = members.filter(|id| view.may_publish(id)).min();
    if all_alive && first == Some(view.me) {
        for spec in view.services.iter().map(|service| &service.spec) {
            let is_backend = |e| declares(e, &spec.name) && spec.is_open_to(e);
            if is_declared(spec) && !view.endpoints.iter().any(is_backend) {
                steps.push(Step::Remove(spec.name.clone()));
            }
        }
    }
    steps
}

/// A new service is bound to the oldest application that declares it. Only that application's
/// containers decide about its ports, its check and its scope.
fn step_for(view: &View, name: &ServiceName) -> Option<Step> {
    let old = view.service(name.as_str()).map(|service| &service.spec);
    let declaring = view.endpoints.iter().filter(|e| declares(e, name));
    let mut containers: Vec<_> = declaring.collect();
    let mut binding = match old {
        Some(spec) => spec.binding.clone(),
        None => {
            let with_ports = containers.iter().copied();
            let with_ports = with_ports.filter(|e| !declared_services([*e]).is_empty());
            Some(applications_of(with_ports.collect()).into_iter().next()?)
        }
    };
    containers.retain(|e| binding.as_ref().is_none_or(|binding| binding.includes(e)));
    if binding.is_some() && containers.iter().any(|e| e.shares_service()) {
        binding = Some(Binding::All);
    }

    let selector = declared_selector(name);
    let ports = declared_services(containers.iter().copied()).remove(name)?;
    let health = declared_check(containers, name).map(HealthCheck::new);
    match old {
        None => Some(Step::Create(ServiceSpec {
            selector,
            binding,
            health,
            ..ServiceSpec::new(name.clone(), ports)
        })),
        Some(spec) if spec.selector != selector => None,
        Some(spec) => {
            let mut next = ServiceSpec {
                binding,
                ..spec.clone()
            };
            if !same_ports(&spec.ports, &ports) {
                next.ports = ports;
            }

            // Users may have changed the check's intervals, or added a check that no container
            // declares.
            if let Some(health) = health
                && spec
                    .health
                    .as_ref()
                    .is_none_or(|known| known.check != health.check)
            {
                next.health = Some(health);
            }
            (next != *spec).then_some(Step::Update(next))
        }
    }
}

fn same_ports(one: &[ServicePort], other: &[ServicePort]) -> bool {
    let sorted = |ports: &[ServicePort]| {
        let mut ports = ports.to_vec();
        ports.sort();
        ports
    };
    sorted(one) == sorted(other)
}

fn declares(endpoint: &Endpoint, name: &ServiceName) -> bool {
    let declared = endpoint.declared_service();
    declared.is_some_and(|declared| declared.eq_ignore_ascii_case(name.as_str()))
}

/// Returns the first host in order that has a container of this service, is up, and may create it.
fn deciding_host(view: &View, name: &ServiceName) -> Option<NodeId> {
    view.endpoints
        .iter()
        .filter(|e| declares(e, name))
        .map(|e| e.node)
        .filter(|id| view.answers(id) && view.may_publish(id))
        .min()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use weft_model::objects::{Member, PORTS_LABEL, PROJECT_LABEL, SCOPE_LABEL, SERVICE_LABEL};
    use weft_model::view::Admitted;
    use weft_model::{AddressPlan, ClusterId, EndpointId, Generation, Label, PeerNumber, Proto};

    use super::*;

    const ONE: NodeId = NodeId([1; 32]);
    const TWO: NodeId = NodeId([2; 32]);

    fn member(id: NodeId, liveness: Liveness) -> Member {
        Member {
            id,
            name: Label::parse("host").unwrap(),
            generation: Generation::default(),
            liveness,
            number: PeerNumber(0),
            prefixes: Vec::new(),
            host_addrs: Vec::new(),
            mtu: None,
            voters: 1,
        }
    }

    fn view(me: NodeId, endpoints: Vec<Endpoint>) -> View {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new("10.32.0.0/12".parse().unwrap(), &cluster).unwrap();
        let admitted = Admitted {
            by: None,
            may_publish: true,
            may_invite: true,
        };
        View {
            admissions: [(ONE, admitted), (TWO, admitted)].into(),
            members: vec![member(ONE, Liveness::Alive), member(TWO, Liveness::Alive)],
            endpoints,
            ..View::empty(me, cluster, plan)
        }
    }

    fn web(node: NodeId) -> Endpoint {
        let id = EndpointId([node.0[0]; 8]);
        let mut endpoint = Endpoint::new(id, node, [10, 32, 0, node.0[0]].into());
        let labels = [(SERVICE_LABEL, "web"), (PORTS_LABEL, "80")];
        endpoint.labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        endpoint
    }

    #[test]
    fn one_host_creates_what_several_declare() {
        let both = || vec![web(ONE), web(TWO)];
        assert!(matches!(&steps(&view(ONE, both()))[..], [Step::Create(_)]));
        assert_eq!(steps(&view(TWO, both())), []);
        assert!(matches!(
            &steps(&view(TWO, vec![web(TWO)]))[..],
            [Step::Create(_)]
        ));
    }

    #[test]
    fn service_belongs_to_the_application_that_declared_it() {
        let of = |node, labels: [(&str, &str); 2]| {
            let mut container = web(node);
            container
                .labels
                .extend(labels.map(|(k, v)| (k.to_owned(), v.to_owned())));
            container
        };
        let shop = of(ONE, [(PROJECT_LABEL, "shop"), (PORTS_LABEL, "8080:80")]);
        let mut view = view(ONE, vec![shop]);
        let [Step::Create(spec)] = &steps(&view)[..] else {
            panic!("{:?}", steps(&view))
        };
        let store = |view: &mut View, spec: &ServiceSpec| {
            view.services = vec![spec.clone().over(None).at([10, 47, 0, 2].into()).into()];
        };
        store(&mut view, spec);

        // A later application gets no clients, adds no port, and can't open the service.
        view.endpoints
            .push(of(TWO, [(PROJECT_LABEL, "blog"), (SCOPE_LABEL, "all")]));
        assert_eq!(view.selected(&view.services[0]), [&view.endpoints[0]]);
        assert_eq!(steps(&view), []);

        let mut without_shop = view.clone();
        without_shop.endpoints.remove(0);
        assert_eq!(steps(&without_shop), [Step::Remove(spec.name.clone())]);

        let scope = (SCOPE_LABEL.to_owned(), "all".to_owned());
        view.endpoints[0].labels.extend([scope]);
        let [Step::Update(opened)] = &steps(&view)[..] else {
            panic!("{:?}", steps(&view))
        };
        store(&mut view, opened);
        assert_eq!(view.selected(&view.services[0]).len(), 2);
        assert_eq!(steps(&view), []);
    }

    #[test]
    fn no_duty_falls_to_a_worker() {
        let mut view = view(TWO, vec![web(ONE), web(TWO)]);
        view.admissions.get_mut(&ONE).unwrap().may_publish = false;
        let [Step::Create(spec)] = &steps(&view)[..] else {
            panic!("{:?}", steps(&view))
        };

        view.services = vec![spec.clone().at([10, 47, 0, 2].into()).into()];
        view.endpoints.clear();
        assert_eq!(steps(&view), [Step::Remove(spec.name.clone())]);
        view.me = ONE;
        assert_eq!(steps(&view), []);
    }

    #[test]
    fn health_check_is_taken_from_the_containers_label() {
        let mut checked = web(ONE);
        let label = ("weft.check".to_owned(), "http:/ready".to_owned());
        checked.labels.extend([label]);
        let mut view = view(ONE, vec![checked]);
        let [Step::Create(spec)] = &steps(&view)[..] else {
            panic!("{:?}", steps(&view))
        };
        let health = spec.health.clone().unwrap();
        assert_eq!(health.check.to_string(), "http:/ready");
        view.services = vec![spec.clone().at([10, 47, 0, 2].into()).into()];
        assert_eq!(steps(&view), []);
        Arc::make_mut(&mut view.services[0]).spec.health = None;
        assert_eq!(steps(&view), [Step::Update(spec.clone())]);
    }

    #[test]
    fn service_remains_until_its_last_container_is_gone_for_sure() {
        let name = Label::parse("web").unwrap();
        let ports = vec![ServicePort::new(Proto::Tcp, 80)];
        let declared = ServiceSpec {
            selector: declared_selector(&name),
            ..ServiceSpec::new(name.clone(), ports.clone())
        };
        let mut view = view(ONE, vec![web(ONE)]);
        view.services = vec![declared.clone().at([10, 47, 0, 2].into()).into()];
        assert_eq!(steps(&view), []);
        view.endpoints.clear();
        assert_eq!(steps(&view), [Step::Remove(name.clone())]);
        view.members[1].liveness = Liveness::Down;
        assert_eq!(steps(&view), []);
        // Services that users created are not removed.
        view.members[1].liveness = Liveness::Alive;
        let by_hand = ServiceSpec {
            selector: BTreeMap::new(),
            ..declared
        };
        view.services = vec![by_hand.at([10, 47, 0, 2].into()).into()];
        assert_eq!(steps(&view), []);
    }
}
