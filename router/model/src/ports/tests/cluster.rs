//! A cluster of three hosts, in which the first one keeps its reservations as a daemon does.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crate::objects::{
    ClosedPorts, ContainerPorts, Endpoint, EndpointKind, Labels, Liveness, Member, PORTS_LABEL,
    PROJECT_LABEL, PUBLISH_LABEL, SERVICE_LABEL, ServiceSpec, declared_selector,
};
use crate::ports::{HostFacts, PortTable, Rejection, Starts, admit, assign, claims, newcomer};
use crate::view::View;
use crate::{AddressPlan, ClusterId, EndpointId, Generation, Label, NodeId, PeerNumber, Proto};

pub(super) const HERE: u8 = 1;
pub(super) const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
pub(super) const FLOATING: IpAddr = address(200);
/// An address of the first host that no claim names.
pub(super) const OTHER: IpAddr = address(100);

pub(super) const fn address(host: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, host))
}

pub(super) fn node(host: u8) -> NodeId {
    NodeId([host; 32])
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Container,
    /// A container of the Compose project with this name.
    Project(&'static str),
    Declared,
    Created,
}

#[derive(Clone, Debug)]
pub(super) struct App {
    pub(super) name: Label,
    pub(super) kind: Kind,
    pub(super) host: u8,
    pub(super) ports: ContainerPorts,
}

pub(super) fn app(name: &str, kind: Kind, host: u8, ports: &str) -> App {
    App {
        name: Label::parse(name).unwrap(),
        kind,
        host,
        ports: ports.parse().unwrap(),
    }
}

impl App {
    fn labels(&self) -> Labels {
        let ports = self.ports.to_string();
        let labels = match self.kind {
            Kind::Container => vec![(PUBLISH_LABEL, ports)],
            Kind::Project(name) => vec![(PUBLISH_LABEL, ports), (PROJECT_LABEL, name.to_owned())],
            Kind::Declared => vec![(PORTS_LABEL, ports), (SERVICE_LABEL, self.name.to_string())],
            Kind::Created => vec![],
        };
        labels
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    }

    pub(super) fn container(&self, view: &View) -> Endpoint {
        newcomer(view, Some(std::slice::from_ref(&self.name)), self.labels())
    }
}

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) view: View,
    pub(super) closed: Vec<ClosedPorts>,
    pub(super) starts: Starts,
    pub(super) running: BTreeMap<Label, App>,
    clock: u8,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let cluster = ClusterId([1; 16]);
        let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
        let mut view = View::empty(node(HERE), cluster, plan);
        for host in 1..=3 {
            view.members.push(Member {
                id: node(host),
                name: Label::parse(&format!("h{host}")).unwrap(),
                generation: Generation(1),
                liveness: Liveness::Alive,
                number: PeerNumber(host.into()),
                prefixes: Vec::new(),
                host_addrs: vec![address(host)],
                mtu: None,
                voters: 1,
            });
            view.endpoints.push(Endpoint {
                kind: EndpointKind::Host,
                ..Endpoint::new(EndpointId([host; 8]), node(host), [10, 32, host, 1].into())
            });
        }

        Self {
            starts: Starts::settled(&view),
            view,
            closed: Vec::new(),
            running: BTreeMap::new(),
            clock: 3,
        }
    }

    pub(super) fn admit(&self, app: &App) -> Result<(), Rejection> {
        let is_here = |ip| ip == LOOPBACK || self.view.members[0].host_addrs.contains(&ip);
        admit(
            &self.view,
            &self.facts(),
            &app.container(&self.view),
            is_here,
        )
    }

    /// Starts an application without admission, as after a race.
    pub(super) fn start(&mut self, app: &App) {
        self.clock += 1;
        let mut container = Endpoint {
            id: EndpointId([self.clock; 8]),
            node: node(app.host),
            ip: [10, 32, app.host, self.clock].into(),
            ..app.container(&self.view)
        };
        container.set_details_revision(self.clock.into());
        self.view.endpoints.push(container);

        if matches!(app.kind, Kind::Declared | Kind::Created) {
            let ports = vec![app.ports.behind(app.ports.target)];
            let mut spec = ServiceSpec::new(app.name.clone(), ports);
            if app.kind == Kind::Declared {
                spec.selector = declared_selector(&app.name);
            }
            let services = &mut self.view.services;
            services.retain(|service| service.spec.name != app.name);
            services.push(Arc::new(spec.at([10, 47, 0, self.clock].into())));
            services.sort_by_key(|service| service.spec.name.clone());
        }
        self.running.insert(app.name.clone(), app.clone());
        self.settle();
    }

    /// Stops the containers. A created service remains.
    pub(super) fn stop(&mut self, name: &str) {
        self.view.endpoints.retain(|e| !e.has_name(name));
        self.view
            .services
            .retain(|s| s.is_created() || s.spec.name.as_str() != name);
        self.running.retain(|running, _| running.as_str() != name);
        self.settle();
    }

    /// Hides a host's containers. Their services remain.
    pub(super) fn lose(&mut self, host: u8) {
        self.view
            .endpoints
            .retain(|e| e.is_host() || e.node != node(host));
        self.running.retain(|_, app| app.host != host);
        self.settle();
    }

    pub(super) fn restart_daemon(&mut self) {
        self.starts = Starts::settled(&self.view);
        self.settle();
    }

    /// Writes the reservations.
    pub(super) fn settle(&mut self) {
        for _ in 0..2 {
            self.view.derive_ports();
            let table = assign(&claims(&self.view), &self.facts());
            self.starts.settle(&self.view, &table);
            let reserved: Vec<_> = table
                .reservations
                .iter()
                .map(|r| (node(HERE), r.clone()))
                .collect();
            drop(table);
            if reserved == self.view.reservations {
                return;
            }
            self.view.reservations = reserved;
        }
        panic!(
            "the reservations keep changing: {:?}",
            self.view.reservations
        );
    }

    pub(super) fn facts(&self) -> HostFacts {
        let mut facts = HostFacts::of(&self.view, node(HERE));
        facts.closed.extend(self.closed.clone());
        facts.starts = self.starts.clone();
        facts
    }

    pub(super) fn table(&self) -> PortTable<'_> {
        assign(&claims(&self.view), &self.facts())
    }

    /// Returns the application that answers on the first host, or an empty text.
    pub(super) fn server(&self, to: IpAddr, port: u16) -> &str {
        server_in(&self.table(), to, port)
    }

    pub(super) fn view_of(&self, host: u8) -> View {
        let mut view = self.view.clone();
        view.me = node(host);
        view.derive_ports();
        view
    }
}

pub(super) fn server_in<'a>(table: &PortTable<'a>, to: IpAddr, port: u16) -> &'a str {
    let claim = table.at(to, Proto::Tcp, port);
    claim.map_or("", |claim| claim.by.service.spec.name.as_str())
}
