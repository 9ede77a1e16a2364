//! An index of the endpoints that services, policy rules and multicast groups select, and of
//! services with published ports. With ten thousand services, scanning all of them each time would
//! take longer than everything else.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};

use super::View;
use crate::Label;
use crate::objects::{
    BoundName, Domain, Endpoint, Groups, PROJECT_LABEL, Selector, Service, is_for_all,
    is_of_network,
};

/// The index of a view, built when it is first needed. Only the core's views keep it, because
/// nobody changes them. A copy may be changed, so it scans everything.
#[derive(Default)]
pub struct Selection(Option<Indexes>);

#[derive(Default)]
struct Indexes {
    endpoints: OnceLock<Index>,
    /// Positions in the list of balanced services.
    publishing: OnceLock<Vec<u32>>,
}

/// Positions in the view's list of endpoints.
#[derive(Default)]
struct Index {
    by_name: BTreeMap<String, Vec<u32>>,
    by_label: BTreeMap<(String, String), Vec<u32>>,
    by_address: BTreeMap<Ipv4Addr, u32>,
    by_group: BTreeMap<IpAddr, Vec<u32>>,
    /// Containers that get the packets of all groups.
    in_every_group: Vec<u32>,
    /// Endpoints that claim to be the second address of a container.
    seconds: Vec<u32>,
}

impl Selection {
    /// The index of a view that will not be changed.
    pub fn stored() -> Self {
        Self(Some(Indexes::default()))
    }

    fn index(&self, endpoints: &[Endpoint]) -> Option<&Index> {
        let indexes = self.0.as_ref()?;
        Some(indexes.endpoints.get_or_init(|| Index::new(endpoints)))
    }

    /// Endpoints that `service` selects, in the order of the view.
    fn of<'a>(&self, endpoints: &'a [Endpoint], service: &Service) -> Vec<&'a Endpoint> {
        let is_selected = |endpoint: &&Endpoint| service.selects(endpoint);
        match self.index(endpoints) {
            Some(index) => at_positions(endpoints, index.candidates(service))
                .filter(is_selected)
                .collect(),
            None => endpoints.iter().filter(is_selected).collect(),
        }
    }
}

fn at_positions<'a>(
    endpoints: &'a [Endpoint],
    positions: &[u32],
) -> impl Iterator<Item = &'a Endpoint> {
    positions
        .iter()
        .filter_map(|&position| endpoints.get(position as usize))
}

fn is_dotted(name: &BoundName) -> bool {
    name.as_str().contains('.')
}

impl View {
    /// All endpoints of `service` in any state, ordered by address. A spare copy gets only ports
    /// that stay on its host.
    pub fn selected(&self, service: &Service) -> Vec<&Endpoint> {
        let mut selected = self.selection.of(&self.endpoints, service);
        // A service without an address forwards nothing here, so it can describe other hosts.
        let is_own_port =
            |e: &Endpoint| service.stays_on_host() && (e.node == self.me || !service.is_routed());
        selected.retain(|e| !e.is_spare || is_own_port(e));
        selected.sort_by_key(|endpoint| endpoint.ip);
        selected
    }

    /// Returns the endpoint with the names and labels of a container that has a second address.
    /// Returns `None` unless `second` is such an address.
    pub fn first_of(&self, second: &Endpoint) -> Option<&Endpoint> {
        let (id, ip) = second.second_of()?;
        self.endpoint_at(ip).filter(|first| {
            (first.id, first.node, &first.network) == (id, second.node, &second.network)
                && first.second_of().is_none()
        })
    }

    /// Returns the second addresses of containers, each after the container's first endpoint.
    pub fn seconds(&self) -> Vec<(&Endpoint, &Endpoint)> {
        let pair = |second| Some((self.first_of(second)?, second));
        match self.selection.index(&self.endpoints) {
            Some(index) => at_positions(&self.endpoints, &index.seconds)
                .filter_map(pair)
                .collect(),
            None => self.endpoints.iter().filter_map(pair).collect(),
        }
    }

    /// Like [`Self::containers_of`], with the second addresses of these containers.
    pub fn endpoints_of(&self, selector: &Selector) -> Vec<&Endpoint> {
        let mut seconds = self.seconds();
        seconds.retain(|(first, _)| self.selects(selector, first));

        let mut endpoints = self.containers_of(selector);
        endpoints.extend(seconds.into_iter().map(|(_, second)| second));
        endpoints
    }

    /// Containers that `selector` selects, each once, or hosts for [`Selector::FromHost`].
    pub fn containers_of(&self, selector: &Selector) -> Vec<&Endpoint> {
        let is_selected = |e: &&Endpoint| self.first_of(e).is_none() && self.selects(selector, e);
        let Some(index) = self.selection.index(&self.endpoints) else {
            return self.endpoints.iter().filter(is_selected).collect();
        };

        let mut positions = match selector {
            Selector::Name(name)
            | Selector::Everywhere(name)
            | Selector::InNetwork(name, _)
            | Selector::Defined(name) => {
                let mut positions = index.named(name.as_str()).to_vec();
                if is_dotted(name) {
                    let all = self.endpoints.iter().zip(0..);
                    let targets = all.filter(|(e, _)| e.is_outside() && is_selected(e));
                    positions.extend(targets.map(|(_, at)| at));
                }
                if let Some(service) = self.service(name.as_str()) {
                    positions.extend(index.candidates(service));
                }
                positions
            }
            Selector::Label(key, value) => index.labelled(key, value).to_vec(),
            Selector::Network(_)
            | Selector::Unrestricted
            | Selector::Domain(_)
            | Selector::FromHost(_) => {
                return self.endpoints.iter().filter(is_selected).collect();
            }
            // Names and labels are sorted first, and have an index.
            Selector::All(all) => {
                let first = all.first().map(|first| self.containers_of(first));
                return first.into_iter().flatten().filter(is_selected).collect();
            }
            Selector::Outside(_)
            | Selector::Internet
            | Selector::Host(_)
            | Selector::Unbound(_) => return Vec::new(),
        };

        positions.sort_unstable();
        positions.dedup();
        at_positions(&self.endpoints, &positions)
            .filter(is_selected)
            .collect()
    }

    /// Containers of all networks that are members of a multicast group.
    pub fn members_of(&self, group: IpAddr) -> Vec<&Endpoint> {
        let is_member = |e: &&Endpoint| e.is_workload() && e.groups().has(group);
        if !is_for_all(group)
            && let Some(index) = self.selection.index(&self.endpoints)
        {
            let listed = index.by_group.get(&group).map_or(&[][..], Vec::as_slice);
            at_positions(&self.endpoints, listed)
                .chain(at_positions(&self.endpoints, &index.in_every_group))
                .filter(is_member)
                .collect()
        } else {
            self.endpoints.iter().filter(is_member).collect()
        }
    }

    /// The endpoint with this address.
    pub fn endpoint_at(&self, ip: Ipv4Addr) -> Option<&Endpoint> {
        let Some(index) = self.selection.index(&self.endpoints) else {
            return self.endpoints.iter().find(|endpoint| endpoint.ip == ip);
        };
        let position = *index.by_address.get(&ip)?;
        self.endpoints.get(position as usize)
    }

    /// Whether a policy rule's selector selects this endpoint's container.
    pub fn selects(&self, selector: &Selector, endpoint: &Endpoint) -> bool {
        let endpoint = self.first_of(endpoint).unwrap_or(endpoint);
        let is_selected = match selector {
            Selector::Name(name) | Selector::Everywhere(name) => self.is_meant_by(name, endpoint),
            Selector::InNetwork(name, network) => {
                is_of_network(endpoint, network) && self.is_meant_by(name, endpoint)
            }
            Selector::Defined(name) => self.is_backend_of(name, endpoint),
            Selector::Label(key, value) => endpoint.labels.get(key) == Some(value),
            Selector::Network(network) => endpoint.network == *network,
            Selector::All(all) => return all.iter().all(|one| self.selects(one, endpoint)),
            Selector::FromHost(name) => {
                let own_name = || self.member(&endpoint.node).map(|host| &host.name);
                return endpoint.is_host()
                    && name.as_ref().is_none_or(|name| own_name() == Some(name));
            }
            Selector::Domain(name) => self.has_domain(endpoint, name),
            Selector::Unrestricted => {
                return endpoint.is_host() || self.closed_network(endpoint.ip).is_none();
            }
            Selector::Outside(_)
            | Selector::Internet
            | Selector::Host(_)
            | Selector::Unbound(_) => false,
        };
        is_selected && endpoint.is_workload()
    }

    fn is_meant_by(&self, name: &BoundName, endpoint: &Endpoint) -> bool {
        endpoint.has_name(name.as_str())
            || self.is_backend_of(name, endpoint)
            || (is_dotted(name) && self.has_outside_name(endpoint, |own| own == name.as_str()))
    }

    fn is_backend_of(&self, name: &BoundName, endpoint: &Endpoint) -> bool {
        let service = self.service(name.as_str());
        service.is_some_and(|service| service.selects(endpoint))
    }

    /// Whether the name is that of an outside target, or means the endpoint's name in the cluster.
    fn has_domain(&self, endpoint: &Endpoint, name: &Domain) -> bool {
        if self.has_outside_name(endpoint, |own| name.matches(own)) {
            return true;
        }
        !name.is_wildcard()
            && name
                .in_cluster()
                .is_some_and(|name| self.selects(&Selector::Name(name), endpoint))
    }

    /// Whether an outside target has a matching DNS name on any of its gateways. Connections to
    /// that name may fail over to each of them.
    fn has_outside_name(&self, endpoint: &Endpoint, matches: impl Fn(&str) -> bool) -> bool {
        if !endpoint.is_outside() {
            return false;
        }

        let same = self.outside_targets().filter(|other| {
            other.network == endpoint.network && other.names.first() == endpoint.names.first()
        });
        let mut names = same.chain([endpoint]).filter_map(Endpoint::outside_name);
        names.any(|name| matches(name.as_str()))
    }

    /// Services with published ports, in the order of [`Self::balanced`].
    pub fn publishing(&self) -> impl Iterator<Item = &Service> {
        let positions = match &self.selection.0 {
            Some(indexes) => indexes
                .publishing
                .get_or_init(|| self.publishing_positions())
                .clone(),
            None => self.publishing_positions(),
        };
        positions
            .into_iter()
            .filter_map(|position| self.balanced_at(position as usize))
    }

    fn publishing_positions(&self) -> Vec<u32> {
        (0u32..)
            .zip(self.balanced())
            .filter(|(_, service)| service.spec.published().next().is_some())
            .map(|(position, _)| position)
            .collect()
    }

    fn balanced_at(&self, position: usize) -> Option<&Service> {
        let service = self.services.get(position).map(Arc::as_ref);
        service.or_else(|| self.container_ports.get(position - self.services.len()))
    }
}

impl Index {
    fn new(endpoints: &[Endpoint]) -> Self {
        let mut index = Self {
            by_address: endpoints.iter().map(|e| e.ip).zip(0u32..).collect(),
            ..Self::default()
        };
        for (position, endpoint) in (0u32..).zip(endpoints) {
            if endpoint.is_workload() {
                index.add(position, endpoint);
            }
            if endpoint.second_of().is_some() {
                index.seconds.push(position);
            }
        }
        index
    }

    fn add(&mut self, position: u32, endpoint: &Endpoint) {
        let names = endpoint.names.iter().map(Label::as_str);
        for name in names.chain(endpoint.full_names()) {
            self.by_name
                .entry(name.to_owned())
                .or_default()
                .push(position);
        }
        if endpoint.names.is_empty() {
            // The service of its published ports has this name.
            let name = endpoint.id.to_string();
            self.by_name.entry(name).or_default().push(position);
        }

        for (key, value) in endpoint.labels.iter() {
            let label = (key.clone(), value.clone());
            self.by_label.entry(label).or_default().push(position);
        }

        match endpoint.groups() {
            Groups::Every => self.in_every_group.push(position),
            Groups::Listed(groups) => {
                for &group in groups {
                    self.by_group.entry(group).or_default().push(position);
                }
            }
        }
    }

    fn named(&self, name: &str) -> &[u32] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    fn labelled(&self, key: &str, value: &str) -> &[u32] {
        let label = (key.to_owned(), value.to_owned());
        self.by_label.get(&label).map_or(&[], Vec::as_slice)
    }

    /// The shortest list that contains all endpoints of the service.
    fn candidates(&self, service: &Service) -> &[u32] {
        let spec = &service.spec;
        if spec.selector.is_empty() || service.is_of_containers() {
            return self.named(spec.name.as_str());
        }
        if let Some(vip) = spec.project_vip() {
            return self.labelled(PROJECT_LABEL, vip.project);
        }

        spec.selector
            .iter()
            .map(|(key, value)| self.labelled(key, value))
            .min_by_key(|positions| positions.len())
            .unwrap_or_default()
    }
}

impl Clone for Selection {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// The index adds no information to the endpoints.
impl PartialEq for Selection {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Selection {}

impl fmt::Debug for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Selection")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::ServiceSpec;
    use crate::{EndpointId, NodeId};

    #[test]
    fn the_index_finds_the_same_as_a_scan() {
        let label = |text: &str| Label::parse(text).unwrap();
        let endpoints: Vec<Endpoint> = (0..60u8)
            .map(|n| {
                let mut endpoint =
                    Endpoint::new(EndpointId([n; 8]), NodeId([1; 32]), [10, 32, 0, n].into());
                endpoint.names = vec![label(["web", "db", "api"][usize::from(n % 3)])];
                let labels = [("tier", n % 2), ("ring", n % 5)];
                endpoint.labels = labels.map(|(k, v)| (k.to_owned(), v.to_string())).into();
                endpoint
            })
            .collect();
        let selectors = [
            vec![],
            vec![("tier", "1")],
            vec![("tier", "0"), ("ring", "3")],
            vec![("no", "1")],
        ];
        for (name, selector) in ["web", "nobody"]
            .into_iter()
            .flat_map(|n| selectors.iter().map(move |s| (n, s)))
        {
            let mut spec = ServiceSpec::new(label(name), Vec::new());
            let pairs = selector.iter().map(|(k, v)| (k.to_string(), v.to_string()));
            spec.selector = pairs.collect::<BTreeMap<_, _>>();
            let service = spec.at([10, 47, 0, 2].into());
            let all: Vec<&Endpoint> = endpoints.iter().filter(|e| service.selects(e)).collect();
            assert_eq!(
                Selection::stored().of(&endpoints, &service),
                all,
                "{name} {selector:?}"
            );
        }
    }
}
