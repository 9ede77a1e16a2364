//! An index of the endpoints that services, policy rules and multicast groups select, and of
//! services with published ports. With ten thousand services, scanning all of them each time would
//! take longer than everything else.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};

use super::View;
use crate::Label;
use crate::objects::{Endpoint, Groups, Selector, Service, is_for_all};

/// The index of a view, built when it is first needed. Only the core's views keep it, because
/// nobody changes them. A copy may be changed, so it scans everything.
#[derive(Default)]
pub struct Selection(Option<Found>);

#[derive(Default)]
struct Found {
    endpoints: OnceLock<Index>,
    /// Positions in the list of balanced services.
    publishing: OnceLock<Vec<u32>>,
}

#[derive(Default)]
struct Index {
    by_name: BTreeMap<String, Vec<u32>>,
    by_label: BTreeMap<(String, String), Vec<u32>>,
    by_address: BTreeMap<Ipv4Addr, u32>,
    by_group: BTreeMap<IpAddr, Vec<u32>>,
    /// Containers that get the packets of all groups.
    in_every_group: Vec<u32>,
}

impl Selection {
    /// The index of a view that will not be changed.
    pub fn stored() -> Self {
        Self(Some(Found::default()))
    }

    /// Endpoints that `service` selects, in the order of the view.
    pub(super) fn of<'a>(&self, endpoints: &'a [Endpoint], service: &Service) -> Vec<&'a Endpoint> {
        let Some(index) = &self.0 else {
            return endpoints
                .iter()
                .filter(|endpoint| service.selects(endpoint))
                .collect();
        };
        let index = index.endpoints.get_or_init(|| Index::new(endpoints));
        let places = index.nearest(service);
        let near = places
            .iter()
            .filter_map(|place| endpoints.get(*place as usize));
        near.filter(|endpoint| service.selects(endpoint)).collect()
    }
}

impl View {
    /// Containers that `selector` selects.
    pub fn containers_of(&self, selector: &Selector) -> Vec<&Endpoint> {
        let is_selected = |endpoint: &&Endpoint| self.selects(selector, endpoint);
        let Some(index) = &self.selection.0 else {
            return self.endpoints.iter().filter(is_selected).collect();
        };
        let index = index.endpoints.get_or_init(|| Index::new(&self.endpoints));
        let mut places = match selector {
            Selector::Name(name) => {
                let service = self.service(name.as_str());
                let of_service = service.map_or(&[][..], |service| index.nearest(service));
                let named = index
                    .by_name
                    .get(name.as_str())
                    .map_or(&[][..], Vec::as_slice);
                [named, of_service].concat()
            }
            Selector::Label(key, value) => {
                let label = (key.clone(), value.clone());
                index.by_label.get(&label).cloned().unwrap_or_default()
            }
            Selector::Network(_) | Selector::Unrestricted | Selector::Domain(_) => {
                return self.endpoints.iter().filter(is_selected).collect();
            }
            // Names and labels are sorted first, and have an index.
            Selector::All(all) => {
                let first = all.first().map(|first| self.containers_of(first));
                return first.into_iter().flatten().filter(is_selected).collect();
            }

            Selector::Outside(_) | Selector::Internet | Selector::Host(_) => return Vec::new(),
        };
        places.sort_unstable();
        places.dedup();
        let near = places
            .iter()
            .filter_map(|place| self.endpoints.get(*place as usize));
        near.filter(is_selected).collect()
    }

    /// Containers of all networks that are members of a multicast group.
    pub fn members_of(&self, group: IpAddr) -> Vec<&Endpoint> {
        let is_member = |e: &&Endpoint| e.is_workload() && e.groups().has(group);
        let index = self.selection.0.as_ref().filter(|_| !is_for_all(group));
        let Some(index) = index else {
            return self.endpoints.iter().filter(is_member).collect();
        };
        let index = index.endpoints.get_or_init(|| Index::new(&self.endpoints));
        let listed = index.by_group.get(&group).into_iter().flatten();
        let places = listed.chain(&index.in_every_group);
        let found = places.filter_map(|place| self.endpoints.get(*place as usize));
        found.filter(is_member).collect()
    }

    /// The endpoint with this address.
    pub fn endpoint_at(&self, ip: Ipv4Addr) -> Option<&Endpoint> {
        let Some(index) = &self.selection.0 else {
            return self.endpoints.iter().find(|endpoint| endpoint.ip == ip);
        };
        let index = index.endpoints.get_or_init(|| Index::new(&self.endpoints));
        let place = index.by_address.get(&ip)?;
        self.endpoints.get(*place as usize)
    }

    /// Whether a policy rule's selector selects this endpoint.
    pub fn selects(&self, selector: &Selector, endpoint: &Endpoint) -> bool {
        let is_selected = match selector {
            Selector::Name(name) => {
                let service = self.service(name.as_str());
                endpoint.has_name(name.as_str())
                    || service.is_some_and(|service| service.selects(endpoint))
            }
            Selector::Label(key, value) => endpoint.labels.get(key) == Some(value),
            Selector::Network(network) => endpoint.network == *network,
            Selector::All(all) => all.iter().all(|one| self.selects(one, endpoint)),
            Selector::Domain(name) => {
                let is_target = endpoint
                    .outside_name()
                    .is_some_and(|own| name.matches(own.as_str()));
                let own = || (!name.is_wildcard()).then(|| name.in_cluster()).flatten();
                is_target || own().is_some_and(|name| self.selects(&Selector::Name(name), endpoint))
            }
            Selector::Unrestricted => self.closed_network(endpoint.ip).is_none(),
            Selector::Outside(_) | Selector::Internet | Selector::Host(_) => false,
        };
        is_selected && endpoint.is_workload()
    }

    /// Services with published ports, in the order of [`Self::balanced`].
    pub fn publishing(&self) -> impl Iterator<Item = &Service> {
        let find = || {
            let all = (0u32..).zip(self.balanced());
            let publishing = all.filter(|(_, service)| service.spec.published().next().is_some());
            publishing.map(|(place, _)| place).collect()
        };
        let places = match &self.selection.0 {
            Some(found) => found.publishing.get_or_init(find).clone(),
            None => find(),
        };
        let at = |place: u32| {
            let place = place as usize;
            let service = self.services.get(place).map(Arc::as_ref);
            service.or_else(|| self.container_ports.get(place - self.services.len()))
        };
        places.into_iter().filter_map(at)
    }
}

impl Index {
    fn new(endpoints: &[Endpoint]) -> Self {
        let mut index = Self::default();
        let places = (0u32..).zip(endpoints);
        index.by_address = places.map(|(place, e)| (e.ip, place)).collect();
        let containers = (0u32..).zip(endpoints).filter(|(_, e)| e.is_workload());
        for (place, endpoint) in containers {
            let names = endpoint.names.iter().map(Label::as_str);
            for name in names.chain(endpoint.full_names()) {
                let places = index.by_name.entry(name.to_owned()).or_default();
                places.push(place);
            }
            if endpoint.names.is_empty() {
                // The service of its published ports has this name.
                index
                    .by_name
                    .entry(endpoint.id.to_string())
                    .or_default()
                    .push(place);
            }
            for (key, value) in endpoint.labels.iter() {
                let label = (key.clone(), value.clone());
                index.by_label.entry(label).or_default().push(place);
            }
            match endpoint.groups() {
                Groups::Every => index.in_every_group.push(place),
                Groups::Listed(groups) => {
                    for &group in groups {
                        index.by_group.entry(group).or_default().push(place);
                    }
                }
            }
        }
        index
    }

    /// The shortest list that contains all selected endpoints.
    fn nearest(&self, service: &Service) -> &[u32] {
        let spec = &service.spec;
        let of =
            |(key, value): (&String, &String)| self.by_label.get(&(key.clone(), value.clone()));
        let found = if spec.selector.is_empty() || service.is_of_containers() {
            self.by_name.get(spec.name.as_str())
        } else {
            let each = spec.selector.iter().map(of);
            each.min_by_key(|places| places.map_or(0, Vec::len))
                .flatten()
        };
        found.map_or(&[], Vec::as_slice)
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
