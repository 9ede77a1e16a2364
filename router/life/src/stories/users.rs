//! A model of the programs that start and end containers. They don't wait for each other, and
//! sometimes die before they have told weft.

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::SmallRng;
use weft_model::objects::{AttachRequest, Endpoint, Engine, Target, Which, default_network};
use weft_model::{EndpointId, Label};

use super::Violation;
use super::world::World;
use crate::{Action, Namespace, Place, Reply, Request};

pub(super) const CONTAINERS: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Runtime,
    /// Of `weft attach`.
    Engine,
    Docker,
}

pub(super) struct Container {
    kind: Kind,
    /// Number of its namespace, while it runs.
    inode: Option<u64>,
    /// Number of its starts.
    run: u32,
    /// Docker's endpoint for this run, and whether Docker has got its interface.
    endpoint: Option<(EndpointId, bool)>,
}

impl Container {
    pub(super) fn new(random: &mut SmallRng) -> Self {
        let kind = [Kind::Runtime, Kind::Engine, Kind::Docker][random.random_range(0..3)];
        Self {
            kind,
            inode: None,
            run: 0,
            endpoint: None,
        }
    }
}

fn name(nth: usize) -> String {
    format!("c{nth}")
}

impl World {
    pub(super) fn place(&self, nth: usize) -> Place {
        let namespace = self.containers[nth]
            .inode
            .map(|inode| Namespace::new(String::new(), inode));
        Place {
            target: Target::Netns(name(nth)),
            namespace,
        }
    }

    pub(super) fn user_acts(&mut self) {
        // The daemon opens its sockets only afterwards.
        if self
            .requests
            .values()
            .any(|(_, request)| matches!(request, Request::Settle))
        {
            return;
        }

        let nth = self.random.random_range(0..CONTAINERS);
        let Container { kind, inode, .. } = self.containers[nth];
        match (kind, self.random.random_range(0..12)) {
            (_, 0) => self.submit(
                nth,
                Request::Find(Which::Target(self.place(nth).target, "eth0".to_owned())),
            ),
            (Kind::Docker, 1) => self.free_kept(nth),
            _ if inode.is_none() => self.start(nth),
            (_, 2..5) => self.end(nth),
            (Kind::Runtime, 5) => self.attach(nth, "eth1"),
            (Kind::Runtime, _) => self.for_rows(nth, Request::Adapt),
            (Kind::Engine, _) => self.report_start(nth),
            (Kind::Docker, _) => self.continue_in_docker(nth),
        }
    }

    pub(super) fn on_answer(&mut self, nth: usize, request: Request, reply: Option<Reply>) {
        match (request, reply) {
            (_, Some(Reply::Attached(attached))) => self.promise(attached.id, nth),
            (Request::Restart(id, place), Some(_)) if place == self.place(nth) => {
                self.promise(id, nth)
            }
            (_, Some(Reply::Found(ids))) => {
                for id in ids {
                    self.give_up(id);
                    self.submit(nth, Request::Detach(id));
                }
            }
            (_, Some(Reply::Reserved(endpoint))) => {
                let has_address = self
                    .life
                    .endpoint(&endpoint.id)
                    .is_ok_and(|known| known.ip == endpoint.ip);
                self.expect(has_address, Violation::StatesDisagree);
                self.join(nth, endpoint.id);
            }
            (Request::Free { id, container }, Some(_)) => {
                // A later request may have written a new row.
                let has_row = self.rows.get(&id).and_then(|row| row.kept_for()).is_some();
                let is_lent = !has_row && self.life.kept().contains(&(id, container));
                self.expect(!is_lent, Violation::KeptForRemoved);
            }
            (Request::Join { id, .. }, Some(_))
                if self.containers[nth].endpoint == Some((id, false)) =>
            {
                self.containers[nth].endpoint = Some((id, true));
            }
            _ => {}
        }
    }

    fn promise(&mut self, id: EndpointId, nth: usize) {
        let is_inside = self
            .interfaces
            .get(&id)
            .is_some_and(|interface| interface.inside == Some(nth));
        let has_later_request = self.requests.values().any(|(other, _)| *other == nth);
        if is_inside && !has_later_request && !self.given_up.contains(&id) {
            self.promised.insert(id, nth);
        }
    }

    fn rows_of(&self, nth: usize) -> Vec<EndpointId> {
        let target = self.place(nth).target;
        let own = self.rows.all().filter(|row| row.target == target);
        own.map(|row| row.attached.id).collect()
    }

    fn for_rows(&mut self, nth: usize, request: impl Fn(EndpointId) -> Request) {
        for id in self.rows_of(nth) {
            self.submit(nth, request(id));
        }
    }

    fn start(&mut self, nth: usize) {
        self.print(&("start", nth));
        let container = &mut self.containers[nth];
        container.run += 1;
        // The kernel reuses the numbers of namespaces.
        container.inode = Some(2 * nth as u64 + self.random.random_range(0..2));

        match (container.kind, self.rows.kept_for(&name(nth)).first()) {
            (Kind::Engine, _) if !self.rows_of(nth).is_empty() => self.report_start(nth),
            (Kind::Engine | Kind::Runtime, _) => self.attach(nth, "eth0"),
            // Older versions don't always say which container is starting.
            (Kind::Docker, Some(kept)) if self.random.random() => {
                self.submit(nth, Request::Reuse(kept.attached.id))
            }
            (Kind::Docker, _) => self.submit(
                nth,
                Request::Reserve {
                    network: default_network(),
                    ip: None,
                },
            ),
        }
    }

    fn attach(&mut self, nth: usize, ifname: &str) {
        let Place { target, namespace } = self.place(nth);
        let request = Arc::new(AttachRequest {
            target,
            names: vec![Label::parse(&name(nth)).unwrap()],
            network: None,
            ip: None,
            ifname: ifname.to_owned(),
            labels: Default::default(),
            container_id: Some(name(nth)),
            own_name_servers: false,
            engine: (self.containers[nth].kind == Kind::Engine).then_some(Engine::Podman),
        });
        self.submit(
            nth,
            Request::Attach {
                request,
                namespace,
                details: Arc::default(),
            },
        );
    }

    fn report_start(&mut self, nth: usize) {
        let place = self.place(nth);
        self.for_rows(nth, |id| Request::Restart(id, place.clone()));
    }

    fn end(&mut self, nth: usize) {
        self.print(&("end", nth));
        self.promised.retain(|_, other| *other != nth);
        self.containers[nth].inode = None;
        self.remove_interfaces(|_, interface| interface.inside == Some(nth));

        if let Some((id, _)) = self.containers[nth].endpoint.take()
            && !self.has_fault()
        {
            self.submit(
                nth,
                Request::Ended {
                    id,
                    docker_id: self.docker_id(nth),
                },
            );
            // A late inspection.
            self.describe(nth, id);
        }
    }

    fn docker_id(&self, nth: usize) -> String {
        format!("{nth}-{}", self.containers[nth].run)
    }

    fn join(&mut self, nth: usize, id: EndpointId) {
        if self.has_fault() {
            return;
        }
        if self.containers[nth].inode.is_none() || self.containers[nth].endpoint.is_some() {
            return self.submit(nth, Request::Unreserve(id));
        }

        self.containers[nth].endpoint = Some((id, false));
        let docker_id = self.docker_id(nth);
        self.input(|world| drop(world.life.assign(&id, docker_id)));
        self.submit(
            nth,
            Request::Join {
                id,
                sandbox: name(nth),
            },
        );
    }

    /// Moves the interface into the container, which the driver then inspects.
    fn continue_in_docker(&mut self, nth: usize) {
        let Some((id, true)) = self.containers[nth].endpoint else {
            return;
        };
        if let Some(interface) = self.interfaces.get_mut(&id) {
            interface.inside = Some(nth);
        }
        if self.life.assigned(&self.docker_id(nth)) == Some(id) {
            self.promise(id, nth);
        }

        self.report_start(nth);
        self.describe(nth, id);
    }

    fn describe(&mut self, nth: usize, id: EndpointId) {
        // One of the containers has `--rm`.
        let keeps_address = nth > 0;
        let add_name =
            |record: &mut Endpoint| record.names = vec![Label::parse(&name(nth)).unwrap()];
        self.input(|world| {
            world.life.set_container(id, &name(nth), keeps_address);
            if let Ok(Some(record)) = world.life.describe(&id, add_name) {
                world.attempt(Action::Describe(record));
            }
        });
    }

    /// The driver's list of kept addresses can be outdated, so this names all of the container's.
    fn free_kept(&mut self, nth: usize) {
        for kept in self.rows.kept_for(&name(nth)) {
            self.give_up(kept.attached.id);
        }
        self.for_rows(nth, |id| Request::Free {
            id,
            container: name(nth),
        });
    }
}
