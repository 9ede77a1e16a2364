//! Host ports that single containers publish, as with `docker run -p`. They are stored in a label
//! of the endpoint: so all versions keep them, and they are removed with the container.
//!
//! Containers that publish the same ports share them if they have a name in common and belong to
//! the same compose project (or to none) and [`PortPool`]. Each such group becomes a service without a record. All
//! these services have one virtual address, which no endpoint and no other service can have.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use super::port_pool::{POOL_KEY, PortPool};
use super::ports::{
    MAX_MOVED, MAX_PER_CONTAINER, PortError, PortFault, parse_addr, parse_span, split_proto,
};
use super::shared_vip::SharedVip;
use super::{Choice, Prefer, Published, Service, ServicePort, ServiceSpec, Span, ports};
use crate::objects::{Application, Endpoint, PROJECT_LABEL, PortReservation};
use crate::{Label, NodeId, Proto};

/// Label with these ports, separated by commas.
pub const PUBLISH_LABEL: &str = "weft.publish";
/// Label with those of these ports that only the container's own host serves, in the same format.
pub const LOCAL_PORTS_LABEL: &str = "weft.publish-local";

/// Consecutive host ports that are forwarded to as many ports of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContainerPorts {
    pub proto: Proto,
    /// Address of the host; `None` for all.
    pub addr: Option<IpAddr>,
    /// First host port.
    pub port: u16,
    /// First port of the container.
    pub target: u16,
    /// Number of ports.
    pub count: u16,
}

impl ContainerPorts {
    pub fn one(proto: Proto, addr: Option<IpAddr>, port: u16, target: u16) -> Self {
        Self {
            proto,
            addr,
            port,
            target,
            count: 1,
        }
    }

    /// The corresponding ports of a service, which start at `port` on its virtual address.
    pub fn behind(self, port: u16) -> ServicePort {
        ServicePort::new(self.proto, port)
            .to(self.target)
            .times(self.count)
            .published(self.addr, self.port)
    }

    /// Its ports on the hosts.
    pub fn span(&self) -> Span {
        Span::new(self.proto, self.port, self.count)
    }

    /// Returns the part with these ports of the hosts.
    pub(super) fn part(self, span: Span) -> Self {
        Self {
            port: span.first,
            target: self.target + (span.first - self.port),
            count: span.count(),
            ..self
        }
    }

    /// Host ports to listen on.
    pub fn host_ports(self) -> Vec<Published> {
        let port = self.behind(self.port);
        let published = ports::published(std::slice::from_ref(&port));
        published.map(|(host_port, _)| host_port).collect()
    }

    fn parse(text: &str) -> Result<Self, PortFault> {
        let (rest, proto) = split_proto(text)?;
        let mut parts = rest.rsplitn(3, ':');
        let target = parts.next().unwrap_or_default();
        let port = parts.next().ok_or(PortFault::NotAMapping)?;
        let addr = parts.next().map(parse_addr).transpose()?;
        // Container engines write 0.0.0.0 or :: for all addresses.
        let addr = addr.filter(|addr| !addr.is_unspecified());

        let (port, ports) = parse_span(port)?;
        let (target, targets) = parse_span(target)?;
        if ports != targets {
            return Err(PortFault::ContainerCount { ports, targets });
        }

        let parsed = Self {
            proto,
            addr,
            port,
            target,
            count: ports,
        };
        if parsed.behind(port).needs_too_many_rules() {
            return Err(PortFault::TooManyRules);
        }
        Ok(parsed)
    }
}

/// Parses `[ADDR:]PORT[-LAST]:TARGET[-LAST][/udp]`.
impl FromStr for ContainerPorts {
    type Err = PortError;

    fn from_str(text: &str) -> Result<Self, PortError> {
        Self::parse(text).map_err(|fault| fault.in_text(text))
    }
}

impl fmt::Display for ContainerPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&ports::address_prefix(self.addr))?;
        let host = Span::new(self.proto, self.port, self.count);
        let container = Span::new(self.proto, self.target, self.count);
        write!(f, "{}:{}", host.numbers(), container.numbers())?;
        match self.proto {
            Proto::Tcp => Ok(()),
            Proto::Udp => write!(f, "/udp"),
        }
    }
}

/// Returns the list of an endpoint's ports. If [`PUBLISH_LABEL`] is empty, all of them are local.
pub fn published_ports_text(labels: &BTreeMap<String, String>) -> Option<&str> {
    let published = labels.get(PUBLISH_LABEL)?;
    match labels.get(LOCAL_PORTS_LABEL) {
        Some(local) if published.is_empty() => Some(local),
        _ => Some(published),
    }
}

/// Parses the label.
pub fn read_container_ports(label: &str) -> Result<Vec<ContainerPorts>, PortError> {
    let parts = label.split(',').map(str::trim).filter(|p| !p.is_empty());
    let ports: Vec<ContainerPorts> = parts.map(str::parse).collect::<Result<_, _>>()?;

    let count: usize = ports
        .iter()
        .map(|p| p.behind(p.port).forwarded_ports().count())
        .sum();
    if count > MAX_PER_CONTAINER {
        return Err(PortError::TooMany(count));
    }
    Ok(ports)
}

/// Text of the label. Container engines list each port of a range, some of them the last one first,
/// so consecutive ports are merged again.
pub fn write_container_ports(ports: &[ContainerPorts]) -> String {
    let mut rows: Vec<ContainerPorts> = Vec::new();
    for port in ports {
        match rows.last_mut() {
            Some(row) if follows(row, port) => row.count += port.count,
            Some(row) if follows(port, row) => {
                let count = row.count + port.count;
                *row = ContainerPorts { count, ..*port };
            }
            _ => rows.push(*port),
        }
    }

    let texts: Vec<String> = rows.iter().map(ContainerPorts::to_string).collect();
    texts.join(",")
}

fn follows(row: &ContainerPorts, next: &ContainerPorts) -> bool {
    (row.proto, row.addr) == (next.proto, next.addr)
        && row.port.checked_add(row.count) == Some(next.port)
        && row.target.checked_add(row.count) == Some(next.target)
        && row.count.checked_add(next.count).is_some()
}

/// Whether the endpoint publishes all ports in `wanted`, the value of a service's selector.
pub(super) fn publishes_all(endpoint: &Endpoint, wanted: &str) -> bool {
    let Some(own) = endpoint.valid_published_ports() else {
        return false;
    };
    let Ok(wanted) = read_container_ports(wanted) else {
        return false;
    };
    wanted
        .iter()
        .all(|part| own.iter().any(|range| range.includes(part)))
}

impl ContainerPorts {
    /// Whether only the host of the container serves these ports. Each host has its own loopback
    /// addresses.
    pub(crate) fn stay_on_host_of(&self, container: &Endpoint) -> bool {
        self.addr.is_some_and(|ip| ip.is_loopback())
            || container
                .local_ports()
                .iter()
                .any(|local| local.includes(self))
    }

    /// Equal for ranges that forward the ports which they have in common to the same ones.
    fn mapping(&self) -> (Proto, Option<IpAddr>, u16) {
        (self.proto, self.addr, self.target.wrapping_sub(self.port))
    }

    /// Whether both forward a port of the hosts alike.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.mapping() == other.mapping() && self.span().meets(&other.span()).is_some()
    }

    fn last(&self) -> u16 {
        self.port + (self.count - 1)
    }

    fn includes(&self, part: &Self) -> bool {
        self.mapping() == part.mapping() && self.port <= part.port && part.last() <= self.last()
    }

    /// Splits the range after each of these ports. Its last port must be one of them.
    fn split(self, ends: BTreeSet<u16>) -> impl Iterator<Item = Self> {
        let mut next = self.port;
        ends.into_iter().map(move |last| {
            let port = std::mem::replace(&mut next, last.wrapping_add(1));
            self.part(Span::new(self.proto, port, last - port + 1))
        })
    }
}

/// Returns the published ports of each container. A range is split where that of a container with
/// the same name begins or ends, because engines don't distinguish a range from consecutive single
/// ports.
fn requests(endpoints: &[Endpoint]) -> Vec<(&Endpoint, ContainerPorts)> {
    let mut whole = Vec::new();
    let mut ends: BTreeMap<_, BTreeSet<u16>> = BTreeMap::new();
    for endpoint in endpoints.iter().filter(|e| e.is_workload()) {
        for &ports in endpoint.published_ports() {
            whole.push((endpoint, ports));
        }

        for ports in endpoint
            .published_ports()
            .iter()
            .chain(endpoint.local_ports())
        {
            for name in &endpoint.names {
                let key = (endpoint.project(), name, ports.mapping());
                ends.entry(key)
                    .or_default()
                    .extend([ports.port - 1, ports.last()]);
            }
        }
    }

    let split = whole.into_iter().flat_map(|(endpoint, ports)| {
        let project = endpoint.project();
        let names = endpoint.names.iter();
        let inside = names.flat_map(|name| {
            ends[&(project, name, ports.mapping())].range(ports.port..ports.last())
        });
        let parts = ports.split(inside.copied().chain([ports.last()]).collect());
        parts.map(move |part| (endpoint, part))
    });
    split
        .filter(|(endpoint, ports)| !endpoint.is_spare || ports.stay_on_host_of(endpoint))
        .collect()
}

/// Orders the containers that want the same port, the oldest first, so that a host without either
/// of them stays with the one that it serves.
pub(crate) fn seniority(container: &Endpoint) -> u64 {
    container.details_revision().unwrap_or(u64::MAX)
}

/// Ports that the same containers share. In the order of the fields, groups get their ports
/// of the virtual address.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    /// If it took the port from its replicas, their clients would be refused while the rules change.
    is_joining: bool,
    is_elsewhere: bool,
    /// [`seniority`] of the oldest container.
    since: u64,
    name: Label,
    /// Text of `ports`.
    label: String,
    project: Option<&'a str>,
    pool: PortPool,
    ports: Vec<ContainerPorts>,
    stays_on_host: bool,
    /// One of the containers is on another host, and is no pod.
    has_remote_container: bool,
}

fn groups<'a>(me: &NodeId, endpoints: &'a [Endpoint]) -> BTreeSet<Group<'a>> {
    let requests = requests(endpoints);
    let mut sharing: BTreeMap<_, usize> = BTreeMap::new();
    for &(endpoint, ports) in &requests {
        for name in &endpoint.names {
            *sharing
                .entry((endpoint.project(), endpoint.port_pool(), name, ports))
                .or_default() += 1;
        }
    }

    let joining = endpoints.iter().filter(|e| e.is_joining()).map(|e| e.id);
    let joining: BTreeSet<_> = joining.collect();
    let mut members: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (endpoint, ports) in requests {
        // Use the name that most containers share, and the first of several such names.
        let names = endpoint.names.iter().rev();
        let pool = endpoint.port_pool();
        let name =
            names.max_by_key(|name| sharing[&(endpoint.project(), pool.clone(), *name, ports)]);
        let key = (
            endpoint.project(),
            pool,
            name.cloned().unwrap_or_else(|| endpoint.called()),
            ports,
            ports.stay_on_host_of(endpoint),
        );
        let is_here = endpoint.node == *me;
        let member = (endpoint.id, is_here, endpoint.is_pod(), seniority(endpoint));
        members.entry(key).or_default().push(member);
    }

    let mut shared: BTreeMap<_, Vec<ContainerPorts>> = BTreeMap::new();
    for ((project, pool, name, ports, stays_on_host), members) in members {
        shared
            .entry((project, pool, name, members, stays_on_host))
            .or_default()
            .push(ports);
    }

    let groups = shared.into_iter().map(
        |((project, pool, name, members, stays_on_host), ports)| Group {
            is_joining: members.iter().all(|(id, ..)| joining.contains(id)),
            is_elsewhere: !members.iter().any(|(_, is_here, ..)| *is_here),
            has_remote_container: members
                .iter()
                .any(|(_, is_here, is_pod, _)| !is_here && !is_pod),
            since: members
                .iter()
                .fold(u64::MAX, |min, (.., since)| min.min(*since)),
            stays_on_host,
            name,
            label: ports
                .iter()
                .map(ContainerPorts::to_string)
                .collect::<Vec<_>>()
                .join(","),
            project,
            pool,
            ports,
        },
    );
    groups.collect()
}

/// The services that stand for the containers' ports.
pub(crate) struct ContainerServices {
    /// Ports that find no room on the virtual address have a service without an address.
    pub(crate) here: Vec<Service>,
    /// See [`View::remote_ports`](crate::view::View).
    pub(crate) remote: Vec<Service>,
}

/// `reservations` are those of this host.
pub(crate) fn services_of_containers(
    me: &NodeId,
    vip: Ipv4Addr,
    endpoints: &[Endpoint],
    reservations: &[&PortReservation],
) -> ContainerServices {
    let mut groups = groups(me, endpoints);
    let remote = groups.iter().filter_map(Group::remote_service).collect();
    groups.retain(|group| !(group.is_elsewhere && group.stays_on_host));

    let mut shared = SharedVip::default();
    let mut parts = Vec::new();
    for group in &groups {
        let mut placed = Vec::new();
        let mut moving = Vec::new();
        for &ports in &group.ports {
            let avoided = group.avoided(ports, reservations);
            moving.extend(shared.keep_numbers(ports, avoided, &mut placed));
        }
        parts.push((group, placed, moving));
    }

    let mut services = Vec::new();
    for (group, mut placed, moving) in parts {
        let mut left = Vec::new();
        for ports in moving {
            let pool = group.pool.in_selector().unwrap_or_default();
            let owner = format!("{}/{}{pool}", group.project.unwrap_or_default(), group.name);
            match shared.relocate(ports, &owner) {
                Some(port) => placed.push(port),
                None => left.push(ports.behind(ports.port)),
            }
        }

        for (ports, vip) in [(placed, vip), (left, Ipv4Addr::UNSPECIFIED)] {
            if !ports.is_empty() {
                services.push(group.spec(ports).at(vip));
            }
        }
    }
    ContainerServices {
        here: services,
        remote,
    }
}

/// Returns the service that a container would have without any other containers.
pub(crate) fn service_of_container(container: &Endpoint, vip: Ipv4Addr) -> Service {
    let ports = container.published_ports();
    let group = Group {
        is_joining: false,
        is_elsewhere: false,
        since: seniority(container),
        name: container.called(),
        label: write_container_ports(ports),
        project: container.project(),
        pool: container.port_pool(),
        ports: ports.to_vec(),
        stays_on_host: false,
        has_remote_container: false,
    };
    let ports = ports.iter().map(|ports| ports.behind(ports.port));
    group.spec(ports.collect()).at(vip)
}

impl Group<'_> {
    /// Returns the ports that other hosts serve for their own containers, and that this host's
    /// containers can reach. Only a NetworkPolicy restricts the `hostPort` of a pod.
    fn remote_service(&self) -> Option<Service> {
        if !self.stays_on_host || !self.has_remote_container {
            return None;
        }

        let reachable = self
            .ports
            .iter()
            .filter(|ports| !ports.addr.is_some_and(|ip| ip.is_loopback()));
        let ports: Vec<_> = reachable.map(|ports| ports.behind(ports.port)).collect();
        (!ports.is_empty()).then(|| self.spec(ports).at(Ipv4Addr::UNSPECIFIED))
    }

    /// Returns the numbers on the virtual address that this group leaves to others. The host's
    /// rules and the balancer change one after the other. In between, the port of an application
    /// that stops must not lead to its rival.
    fn avoided(&self, ports: ContainerPorts, reservations: &[&PortReservation]) -> Vec<Span> {
        if !self.is_elsewhere {
            return Vec::new();
        }

        // A holder at one address may be served beside a rival at all others.
        let is_beside_rival = ports.addr.is_some() && ports.count == 1;
        // A long range can't move, so it gives way only where it is not served.
        let can_give_way = |r: &PortReservation| ports.count <= MAX_MOVED || r.addr == ports.addr;
        let others = reservations
            .iter()
            .filter(|r| is_beside_rival || (!self.is(&r.holder) && can_give_way(r)));
        others.map(|reservation| reservation.ports).collect()
    }

    fn is(&self, application: &Application) -> bool {
        match application {
            Application::Project(name) => self.project == Some(name),
            Application::Containers(names) => {
                self.project.is_none() && names.contains(&self.name) && self.pool.fits(names)
            }
            Application::Service(_) | Application::Program(_) => false,
        }
    }

    fn spec(&self, ports: Vec<ServicePort>) -> ServiceSpec {
        let mut spec = ServiceSpec::new(self.name.clone(), ports);
        spec.selector
            .insert(PUBLISH_LABEL.to_owned(), self.label.clone());
        if let Some(project) = self.project {
            spec.selector
                .insert(PROJECT_LABEL.to_owned(), project.to_owned());
        }

        spec.selector.extend(
            self.pool
                .in_selector()
                .map(|pool| (POOL_KEY.to_owned(), pool)),
        );

        if self.stays_on_host {
            spec.choice = Some(Choice {
                prefer: Prefer::Local,
                ..Choice::default()
            });
        }
        spec
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EndpointId;

    const ME: NodeId = NodeId([1; 32]);
    const OTHER: NodeId = NodeId([2; 32]);
    const VIP: Ipv4Addr = Ipv4Addr::new(10, 47, 255, 255);

    fn container(id: u8, node: NodeId, name: &str, ports: &str) -> Endpoint {
        let mut endpoint = Endpoint::new(EndpointId([id; 8]), node, [10, 32, 0, id].into());
        endpoint.names = vec![Label::parse(name).unwrap()];
        let label = (PUBLISH_LABEL.to_owned(), ports.to_owned());
        endpoint.labels = [label].into();
        endpoint
    }

    #[test]
    fn ports_are_parsed_and_printed_alike() {
        for text in [
            "8080:80",
            "5353:53/udp",
            "192.0.2.1:8080:80",
            "[2001:db8::1]:8080:80",
            "8000-8010:9000-9010",
            "8080:80,8443:443,53:53/udp",
        ] {
            let ports = read_container_ports(text).unwrap();
            assert_eq!(write_container_ports(&ports), text);
        }
        assert_eq!(read_container_ports(" 80:80 , ").unwrap().len(), 1);
        for any in ["0.0.0.0:8080:80", "[::]:8080:80", "8080:80/TCP"] {
            let read = read_container_ports(any).unwrap();
            assert_eq!(write_container_ports(&read), "8080:80", "{any}");
        }
        for bad in [
            "80",
            "1-3:1-2",
            "9-8:9-8",
            "0:80",
            "80:0",
            "1-999:2-1000",
            "a:b",
            "x:80:80",
            "1.2.3:80:80",
        ] {
            assert!(read_container_ports(bad).is_err(), "{bad}");
        }
        let last_first = read_container_ports("82:82,81:81,80:80,443:443").unwrap();
        assert_eq!(write_container_ports(&last_first), "80-82:80-82,443:443");
        let many = ["1-200:2-201"; 2].join(",");
        assert!(read_container_ports(&many).is_err());
        assert!(read_container_ports("10000-20000:10000-20000/udp").is_ok());
    }

    #[test]
    fn containers_with_the_same_name_share_their_ports() {
        let endpoints = [
            container(1, ME, "web", "8080:80"),
            container(2, OTHER, "web", "8080:80"),
            container(3, OTHER, "web", "9090:80"),
        ];
        let services = services_of_containers(&ME, VIP, &endpoints, &[]).here;
        let behind = |service: &Service| {
            let chosen = endpoints.iter().filter(|e| service.selects(e));
            chosen.map(|e| e.id.0[0]).collect::<Vec<_>>()
        };
        assert_eq!(
            services.iter().map(behind).collect::<Vec<_>>(),
            [vec![1, 2], vec![3]]
        );
    }

    #[test]
    fn only_containers_of_one_network_without_data_share_a_port_by_name() {
        let groups = |containers: [(&str, bool, bool); 2]| {
            let mut endpoints =
                [ME, OTHER].map(|node| container(node.0[0], node, "db", "5432:5432"));
            for (endpoint, (network, has_data, is_replicated)) in
                endpoints.iter_mut().zip(containers)
            {
                endpoint.network = network.parse().unwrap();
                endpoint.set_has_data(has_data);
                endpoint
                    .labels
                    .insert("weft.replicated".to_owned(), is_replicated.to_string());
            }
            let services = services_of_containers(&ME, VIP, &endpoints, &[]).here;
            let sizes = services
                .iter()
                .map(|s| endpoints.iter().filter(|e| s.selects(e)).count());
            sizes.collect::<Vec<_>>()
        };
        assert_eq!(groups([("a", false, false); 2]), [2]);
        assert_eq!(groups([("a", true, true), ("b", true, true)]), [2]);
        assert_eq!(groups([("a", false, false), ("b", false, false)]), [1, 1]);
        assert_eq!(groups([("default", true, false); 2]), [1, 1]);
        assert_eq!(
            groups([("default", true, false), ("default", false, false)]),
            [1, 1]
        );
    }

    #[test]
    fn a_port_is_shared_beside_ports_of_their_own() {
        let endpoints = [
            container(1, ME, "web", "8080-8081:80-81"),
            container(2, OTHER, "web", "9002:82,8080:80,65535:1"),
        ];
        let services = services_of_containers(&ME, VIP, &endpoints, &[]).here;
        let behind = |service: &Service| {
            let chosen = endpoints.iter().filter(|e| service.selects(e));
            let ports = service.spec.published().map(|(place, _)| place.port);
            (
                ports.collect::<Vec<_>>(),
                chosen.map(|e| e.id.0[0]).collect::<Vec<_>>(),
            )
        };
        assert_eq!(
            services.iter().map(behind).collect::<Vec<_>>(),
            [
                (vec![8080], vec![1, 2]),
                (vec![8081], vec![1]),
                (vec![9002, 65535], vec![2])
            ]
        );
    }

    #[test]
    fn replicas_of_one_compose_service_share_their_ports() {
        let replica = |id, names: [&str; 2], project: &str| {
            let mut endpoint = container(id, ME, names[0], "8080:80");
            endpoint.names.push(Label::parse(names[1]).unwrap());
            let label = (PROJECT_LABEL.to_owned(), project.to_owned());
            endpoint.labels.extend([label]);
            endpoint
        };
        let endpoints = [
            replica(1, ["shop-web-1", "web"], "shop"),
            replica(2, ["shop-web-2", "web"], "shop"),
            replica(3, ["blog-web-1", "web"], "blog"),
            container(4, ME, "web", "8080:80"),
        ];
        let services = services_of_containers(&ME, VIP, &endpoints, &[]).here;
        let behind = |service: &Service| {
            let chosen = endpoints.iter().filter(|e| service.selects(e));
            chosen.map(|e| e.id.0[0]).collect::<Vec<_>>()
        };
        let sets: BTreeSet<Vec<u8>> = services.iter().map(behind).collect();
        assert_eq!(sets, [vec![1, 2], vec![3], vec![4]].into());
    }

    #[test]
    fn a_loopback_port_is_published_only_on_the_container_s_host() {
        let endpoints = [container(1, ME, "web", "127.0.0.1:8081:80,8080:80")];
        let open = |host| {
            let services = services_of_containers(&host, VIP, &endpoints, &[]).here;
            services.iter().flat_map(|s| s.spec.published()).count()
        };
        assert_eq!((open(ME), open(OTHER)), (2, 1));
    }

    #[test]
    fn local_port_within_a_range_stays_on_its_host() {
        let mut web = container(1, ME, "web", "80-81:80-81");
        web.set_local_ports(&["81:81".parse().unwrap()]);
        let endpoints = [web];
        let open = |host| -> Vec<(u16, bool)> {
            let services = services_of_containers(&host, VIP, &endpoints, &[]).here;
            let services = services.iter();
            services
                .map(|s| (s.spec.ports[0].port, s.spec.choice.is_some()))
                .collect()
        };
        assert_eq!(open(ME), [(80, false), (81, true)]);
        assert_eq!(open(OTHER), [(80, false)]);
    }

    #[test]
    fn local_containers_come_first_and_ports_of_the_virtual_address_are_unique() {
        let endpoints = [
            container(1, OTHER, "a", "8080:80"),
            container(2, ME, "b", "8080:81,192.0.2.1:8080:82"),
        ];
        let services = services_of_containers(&ME, VIP, &endpoints, &[]).here;
        let first = &services[0];
        assert_eq!(first.spec.name.as_str(), "b");
        let inside: BTreeSet<u16> = services
            .iter()
            .flat_map(|s| s.spec.ports.iter().map(|p| p.port))
            .collect();
        assert_eq!(inside.len(), 3);
        let elsewhere = services_of_containers(&OTHER, VIP, &endpoints, &[]).here;
        assert_eq!(elsewhere[0].spec.name.as_str(), "a");
    }
}
